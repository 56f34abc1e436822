//! Sends a link's publishes, and decides for each message whether to confirm, fail or resend it.
use model::NodeId;
use model::controller::topology::Overflow;
use model::planted::{self, Bug};
use node_cluster::PeerCallError;
use node_peer::rpc::log_requests::queues::Publish;
use node_peer::rpc::queues::{Appended, PublishedMessage, Unpublished};
use tokio::time::{Instant, timeout};

use super::Link;
use super::in_flight::InFlight;
use super::window::SentRequest;
use crate::context::Attempt;
use crate::queue::gateway::state::{Doubt, QueuedPublish, State, bytes_of};
use crate::queue::gateway::{LEADER_TIMEOUT, publish_timeout};
use crate::types::PublishError;

/// The error for a resent message that the leader neither stores nor confirms.
const FIRST_COPY_UNKNOWN: &str =
    "the leader changed, and the new leader cannot determine whether the record was stored";

impl Link {
    /// Fails the publishes that no leader has accepted within `LEADER_TIMEOUT`.
    pub(super) fn expire(&self, state: &mut State, now: Instant) {
        let expired = state.take_expired(now, LEADER_TIMEOUT);
        let lost = expired.iter().filter(|waiting| waiting.message.unconfirmed).count();
        if lost > 0 {
            tracing::warn!(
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

    /// Sends as many publish requests as the window allows. Returns the end of the wait if the remaining messages wait
    /// for more to fill their request, as with Kafka's `linger.ms`.
    pub(super) fn publish_all(
        &self,
        state: &mut State,
        leader: NodeId,
        term: u64,
        in_flight: &mut InFlight,
    ) -> Option<Instant> {
        let now = Instant::now();
        while state.publish_bytes() > 0 && in_flight.window.is_open(leader, term, now) {
            let is_due = match in_flight.publishes.is_empty() {
                true => state.publish_bytes() >= in_flight.linger.wanted(now),
                false => in_flight.linger.until().is_some_and(|until| now >= until),
            };
            if !is_due && !state.has_full_request() {
                return in_flight.linger.until();
            }
            self.send_publishes(state.take_publishes(), leader, term, in_flight);
        }
        None
    }

    fn send_publishes(&self, messages: Vec<QueuedPublish>, leader: NodeId, term: u64, in_flight: &mut InFlight) {
        let sent_at = Instant::now();
        let round_trips = &self.context.peers.round_trips;
        let to_leader = round_trips.of_node(leader).unwrap_or_default();
        // This node's own distances serve as an estimate of the leader's distance from its quorum.
        let mut to_quorum = to_leader;
        if let Some(local) = self.context.router.local(self.queue.partition_group) {
            let committed = local.raft().partition(|machine| machine.high_watermark());
            in_flight.floor = in_flight.floor.max(committed.unwrap_or(0));
            to_quorum = round_trips.of_quorum(&local.raft().status().borrow().voters);
        }
        in_flight.linger.proposed(bytes_of(&messages));
        in_flight.linger.pipeline(to_leader + to_quorum, sent_at);

        let appends_in_rounds = self.queue.spec.arguments.overflow != Overflow::DropHead;
        let sequence = (!appends_in_rounds).then(|| in_flight.window.next_sequence());
        let describe = |one: &QueuedPublish| PublishedMessage {
            options: one.message.options,
            id: one.id,
            floor: one.floor,
            allows_duplicate: one.message.allows_duplicate,
        };
        let request = Publish {
            log: self.queue.partition_group,
            term: (!planted::is(Bug::PublishOmitsTerm)).then_some(term),
            sequence,
            messages: messages.iter().map(describe).collect(),
            batches: messages.iter().map(|one| one.message.batch.clone()).collect(),
        };

        let answer = self.context.send_to_leader(leader, request);
        in_flight.window.push(SentRequest { messages, leader, term, sequence, floor: in_flight.floor, sent_at });
        let limit = publish_timeout(in_flight.window.bytes());
        in_flight.publishes.push_back(Box::pin(async move {
            timeout(limit, answer).await.unwrap_or(Err(PeerCallError::OutcomeUnknown(leader)))
        }));
    }

    /// Handles the response to the oldest publish request in flight.
    pub(super) fn publish_completed(&self, answer: Attempt<Vec<Appended>>, in_flight: &mut InFlight) {
        let Some(request) = in_flight.window.pop() else { return };
        let SentRequest { messages, term, sequence, mut floor, sent_at, .. } = request;
        let now = Instant::now();
        let mut state = self.state.lock();
        in_flight.linger.decided(bytes_of(&messages), now - sent_at, state.publish_bytes(), now);

        // A dead leader is detected by this time, so a leader that still leads then is alive.
        let until = now + self.context.config().raft.node_dead_after * 2;
        let again = published(messages, answer, &mut floor, |why| Doubt { term, until, why });
        in_flight.floor = in_flight.floor.max(floor);
        if again.is_empty() {
            in_flight.pauses.reset();
        }

        let again = in_flight.window.resend(sequence, again);
        if !again.is_empty() {
            in_flight.wait();
            state.publish_again(again);
        }
    }
}

/// Reports each outcome of a publish request to its publisher. Returns the messages to resend, because they were not
/// appended or their outcome is unknown. Also raises the link's `floor` above the confirmed records, since a node
/// without a replica cannot read the log's high watermark.
fn published(
    mut waiting: Vec<QueuedPublish>,
    answer: Attempt<Vec<Appended>>,
    floor: &mut i64,
    doubt: impl Fn(String) -> Doubt,
) -> Vec<QueuedPublish> {
    let sent_floor = *floor;
    let outcomes = match answer {
        Ok(Ok(outcomes)) => outcomes,
        Ok(Err(_)) | Err(PeerCallError::Unreachable(_)) => return waiting,
        Err(PeerCallError::Refused(why)) => vec![Err(Unpublished::Failed(why.to_string())); waiting.len()],
        Err(lost) => {
            for one in &mut waiting {
                one.doubt = Some(doubt(lost.to_string()));
                one.note_floor(sent_floor);
            }
            return waiting;
        }
    };
    let mut again = Vec::new();
    let silent = || Err(Unpublished::Failed("the queue's leader returned no result for the message".to_owned()));
    let outcomes = outcomes.into_iter().chain(std::iter::repeat_with(silent));
    for (mut one, outcome) in waiting.into_iter().zip(outcomes) {
        if outcome == Err(Unpublished::MaybeAppended) {
            one.note_floor(sent_floor);
        }
        let outcome = match outcome {
            Ok(position) => {
                *floor = position.map_or(0, |position| position.offset + 1).max(*floor);
                Ok(position)
            }
            Err(Unpublished::NotHere | Unpublished::Early | Unpublished::MaybeAppended) => {
                again.push(one);
                continue;
            }
            // A publisher without confirms cannot be told of the failure, so the link keeps trying.
            Err(Unpublished::Failed(_)) if one.message.unconfirmed => {
                again.push(one);
                continue;
            }
            Err(Unpublished::Id(rejection)) => Err(PublishError::Id(rejection)),
            Err(Unpublished::Full) => Err(PublishError::Rejected),
            Err(Unpublished::Failed(why)) => Err(PublishError::Unavailable(why)),
            Err(Unpublished::FirstCopyUnknown) => Err(PublishError::Unavailable(FIRST_COPY_UNKNOWN.to_owned())),
        };
        let _gone = one.responder.send(outcome);
    }
    again
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use model::stream::{Id, Position, WantedId};
    use tokio::sync::oneshot;

    use super::*;
    use crate::queue::gateway::state::Published;
    use crate::types::{Message, PublishOptions};

    type Outcome = oneshot::Receiver<Published>;

    fn waiting(unconfirmed: bool) -> (QueuedPublish, Outcome) {
        let (responder, outcome) = oneshot::channel();
        let message = Message {
            batch: Bytes::from_static(b"x"),
            options: PublishOptions::default(),
            unconfirmed,
            allows_duplicate: unconfirmed,
        };
        (QueuedPublish::new(message, responder), outcome)
    }

    const LEADS_ON: Duration = Duration::from_secs(1);

    /// Returns a state with two publishes of term 3 whose outcome is unknown, and their receivers. Only the first
    /// publish has a confirm.
    fn in_doubt() -> (State, Outcome, Outcome) {
        let ((confirmed, nack), (plain, nothing)) = (waiting(false), waiting(true));
        let doubt = |why| Doubt { term: 3, until: Instant::now() + LEADS_ON, why };
        let again = published(vec![confirmed, plain], Err(PeerCallError::OutcomeUnknown(NodeId(2))), &mut 0, doubt);
        let mut state = State::default();
        state.publish_again(again);
        (state, nack, nothing)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_record_that_may_be_appended_gets_a_floor_and_keeps_its_first() {
        let records = (0..3).map(|_| QueuedPublish { id: Some(WantedId::Next), ..waiting(false).0 }).collect();
        let doubt = |why| Doubt { term: 3, until: Instant::now(), why };
        let stored = Ok(Some(Position { offset: 8, id: Id::ZERO }));
        let outcomes = vec![stored, Err(Unpublished::MaybeAppended), Err(Unpublished::NotHere)];
        let mut floor = 5;
        let again = published(records, Ok(Ok(outcomes)), &mut floor, doubt);
        assert_eq!([again[0].floor, again[1].floor], [Some(5), None]);

        let again = published(again, Err(PeerCallError::OutcomeUnknown(NodeId(2))), &mut floor, doubt);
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
