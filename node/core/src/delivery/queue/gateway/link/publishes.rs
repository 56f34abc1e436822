//! Sends a link's publishes, and decides for each message whether to confirm, fail or resend it.
use bytes::Bytes;
use model::NodeId;
use tokio::time::{Instant, timeout};

use super::in_flight::{Completed, InFlight, RpcResult};
use super::{LOG_TARGET, Link};
use crate::delivery::queue::gateway::state::{Doubt, QueuedPublish, State, bytes_of};
use crate::delivery::queue::gateway::{LEADER_TIMEOUT, publish_timeout};
use crate::delivery::queue::responses::MAYBE_APPENDED;
use crate::delivery::queue::sync_state;
use crate::delivery::types::PublishError;
use crate::peer::link::Failure;
use crate::rpc::queues::{Request, Response, Unpublished};

impl Link {
    /// Fails the publishes that no leader has accepted within `LEADER_TIMEOUT`.
    pub(super) fn expire(&self, state: &mut State, now: Instant) {
        let expired = state.take_expired(now, LEADER_TIMEOUT);
        let lost = expired.iter().filter(|waiting| waiting.message.unconfirmed).count();
        if lost > 0 {
            tracing::warn!(
                target: LOG_TARGET,
                queue = self.queue.name,
                lost,
                "dropped messages that were published without confirms: the publisher has disconnected, and the \
                 queue did not accept them in time"
            );
        }

        for waiting in expired {
            let reason = format!("no leader of the queue accepted the message within {} s", LEADER_TIMEOUT.as_secs());
            let _gone = waiting.responder.send(Err(PublishError::Unavailable(reason)));
        }
    }

    pub(super) fn publish_all(&self, state: &mut State, leader: NodeId, term: u64, in_flight: &mut InFlight) {
        let waiting = state.take_publishes();
        in_flight.publishing = Some(Instant::now());
        in_flight.linger.proposed(bytes_of(&waiting));

        let has_ids = waiting.iter().any(|waiting| waiting.id.is_some());
        if has_ids && let Some(local) = self.context.router.local(self.queue.partition_group) {
            let committed = local.raft().partition(|machine| machine.high_watermark());
            in_flight.floor = in_flight.floor.max(committed.unwrap_or(0));
        }

        // Older releases do not know `Append`, so it is used only when a message needs an id.
        let request = match has_ids {
            true => Request::Append(waiting.iter().map(|waiting| (waiting.message.options, waiting.id)).collect()),
            false => Request::Publish(waiting.iter().map(|waiting| waiting.message.options).collect()),
        };
        let mut parts: Vec<Bytes> = waiting.iter().map(|waiting| waiting.message.batch.clone()).collect();
        if waiting.iter().any(|waiting| waiting.floor.is_some()) {
            parts.extend(sync_state::to_parts(Vec::from_iter(waiting.iter().map(|waiting| waiting.floor))));
        }
        let answer = self.send(leader, request, parts);
        in_flight.all.push(Box::pin(async move {
            let late = || Failure::Broken("the queue's leader did not respond in time".to_owned());
            let limit = publish_timeout(bytes_of(&waiting));
            let answer = timeout(limit, answer).await.unwrap_or_else(|_elapsed| Err(late()));
            Completed::Published(waiting, term, answer)
        }));
    }
}

/// Reports each outcome of a publish request to its publisher. Returns the messages to resend, because they were not
/// appended or their outcome is unknown. Also raises the link's `floor` above the confirmed records, since a node
/// without a replica cannot read the log's high watermark.
pub(super) fn published(
    mut waiting: Vec<QueuedPublish>,
    answer: RpcResult,
    floor: &mut i64,
    doubt: impl Fn(String) -> Doubt,
) -> Vec<QueuedPublish> {
    let sent_floor = *floor;
    let outcomes = match answer {
        Ok((Response::Appended(outcomes), _)) => outcomes,
        Ok((Response::Published(outcomes), _)) => outcomes.into_iter().map(|outcome| outcome.map(|()| None)).collect(),
        Ok(_) | Err(Failure::Unreachable(_)) => return waiting,
        Err(Failure::Broken(why)) => {
            for one in &mut waiting {
                one.doubt = Some(doubt(why.clone()));
                one.note_floor(sent_floor);
            }
            return waiting;
        }
        Err(Failure::Refused(why)) => vec![Err(Unpublished::Failed(why.to_string())); waiting.len()],
    };
    let mut again = Vec::new();
    let silent = || Err(Unpublished::Failed("the queue's leader returned no result for the message".to_owned()));
    let outcomes = outcomes.into_iter().chain(std::iter::repeat_with(silent));
    for (mut one, outcome) in waiting.into_iter().zip(outcomes) {
        if outcome == Err(MAYBE_APPENDED) {
            one.note_floor(sent_floor);
        }
        let outcome = match outcome {
            Ok(position) => {
                *floor = position.map_or(0, |position| position.offset + 1).max(*floor);
                Ok(position)
            }
            Err(Unpublished::NotHere | Unpublished::Early) => {
                again.push(one);
                continue;
            }
            // A publisher without confirms cannot be told of the failure, so the link keeps trying.
            Err(Unpublished::Failed(_)) if one.message.unconfirmed => {
                again.push(one);
                continue;
            }
            Err(Unpublished::Id(refusal)) => Err(PublishError::Id(refusal)),
            Err(Unpublished::Full) => Err(PublishError::Rejected),
            Err(Unpublished::Failed(why)) => Err(PublishError::Unavailable(why)),
        };
        let _gone = one.responder.send(outcome);
    }
    again
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::stream::{Id, Position, WantedId};
    use tokio::sync::oneshot;

    use super::*;
    use crate::delivery::queue::gateway::state::Published;
    use crate::delivery::types::{Message, PublishOptions};

    type Outcome = oneshot::Receiver<Published>;

    fn waiting(unconfirmed: bool) -> (QueuedPublish, Outcome) {
        let (responder, outcome) = oneshot::channel();
        let message = Message { batch: Bytes::from_static(b"x"), options: PublishOptions::default(), unconfirmed };
        (QueuedPublish { message, id: None, since: Instant::now(), responder, doubt: None, floor: None }, outcome)
    }

    const LEADS_ON: Duration = Duration::from_secs(1);

    /// Returns a state with two publishes of term 3 whose outcome is unknown, and their receivers. Only the first
    /// publish has a confirm.
    fn in_doubt() -> (State, Outcome, Outcome) {
        let ((confirmed, nack), (plain, nothing)) = (waiting(false), waiting(true));
        let doubt = |why| Doubt { term: 3, until: Instant::now() + LEADS_ON, why };
        let again =
            published(vec![confirmed, plain], Err(Failure::Broken("its leader died".to_owned())), &mut 0, doubt);
        let mut state = State::default();
        state.publish_again(again);
        (state, nack, nothing)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_record_that_may_be_appended_gets_a_floor_and_keeps_its_first() {
        let records = (0..3).map(|_| QueuedPublish { id: Some(WantedId::Next), ..waiting(false).0 }).collect();
        let doubt = |why| Doubt { term: 3, until: Instant::now(), why };
        let stored = Ok(Some(Position { offset: 8, id: Id::ZERO }));
        let response = Response::Appended(vec![stored, Err(MAYBE_APPENDED), Err(Unpublished::NotHere)]);
        let mut floor = 5;
        let again = published(records, Ok((response, Vec::new())), &mut floor, doubt);
        assert_eq!([again[0].floor, again[1].floor], [Some(5), None]);

        let again = published(again, Err(Failure::Broken("its leader died".to_owned())), &mut floor, doubt);
        assert_eq!([again[0].floor, again[1].floor], [Some(5), Some(9)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_publish_in_doubt_is_sent_again_to_the_next_leader() {
        let (mut state, mut nack, mut nothing) = in_doubt();
        assert!(!state.settle_doubts(3, Instant::now()), "the leader is not yet known to be dead");
        assert!(state.settle_doubts(4, Instant::now()));
        assert_eq!(state.take_publishes().len(), 2);
        assert!(nack.try_recv().is_err() && nothing.try_recv().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_publish_in_doubt_is_nacked_if_the_same_leader_stays_unless_it_has_no_confirm() {
        let (mut state, mut nack, mut nothing) = in_doubt();
        tokio::time::advance(LEADS_ON).await;
        assert!(state.settle_doubts(3, Instant::now()));
        assert!(matches!(nack.try_recv(), Ok(Err(PublishError::Unavailable(_)))));
        assert!(nothing.try_recv().is_err());
        let left = state.take_publishes();
        assert_eq!(
            left.iter().map(|one| one.message.unconfirmed).collect::<Vec<_>>(),
            [true],
            "no nack can report a loss"
        );
    }
}
