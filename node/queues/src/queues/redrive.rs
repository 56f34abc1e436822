//! Moves dead letters from a dead-letter queue back to their original queues, or to another queue (a *redrive*).
//!
//! A redrive is an ordinary consumer of the source queue. It publishes each message directly to the target queue, and
//! acknowledges the message only after the target has committed it. A failure can therefore duplicate a message, but
//! never lose it. A message that cannot be moved stays unacknowledged, so that the redrive does not receive it again,
//! and returns to the source queue when the redrive ends. A redrive ends early if it runs too long (`REDRIVE_TIME`), or
//! if too many messages cannot be moved (`HELD_MAX`).
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use node_base::memory::{Holder, Share};
use node_base::message::unpacker::Unpacker;
use node_base::message::{Content, view};
use node_base::retry::Retry;
use node_cluster::access::{Caller, Forbidden, Permit, Read, Write};
use node_delivery::{ConsumerAccounts, require_cursor};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use utoipa::ToSchema;
use wire::kafka::batch::{BatchError, Record};

use super::{
    ConsumeError, ConsumerSpec, Delivered, Message, PublishError, PublishOptions, QueueCounts, QueueEvent, Queues,
    Subscription,
};

/// The prefetch limit of the consumer that moves messages out of a dead-letter queue. A message that cannot be moved
/// stays unacknowledged, so the consumer stops after this many failures.
const HELD_MAX: u64 = 256;
/// The maximum time for which one request moves messages out of a dead-letter queue. The operator is waiting for the
/// response, so the remaining messages are left for another request.
const REDRIVE_TIME: Duration = Duration::from_secs(15);
/// Moving messages out of a dead-letter queue stops if the queue delivers none for this long. Other consumers have
/// probably taken the remaining messages.
const SILENCE: Duration = Duration::from_secs(2);
/// After messages have been moved out of a dead-letter queue, how long to wait for the queue's message count to drop
/// before reporting that count to the operator.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The result of a redrive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Redriven {
    /// The queue's counts before the change.
    pub before: QueueCounts,
    /// The queue's counts after the change.
    pub after: QueueCounts,
    /// The number of messages that were moved.
    pub moved: u64,
    /// The number of messages that could not be moved, by reason.
    pub stayed: BTreeMap<String, u64>,
}

/// The reason why a message could not be moved out of a dead-letter queue. Scripts depend on these error texts, because
/// the API's response counts the failures by text.
#[derive(Debug, thiserror::Error)]
enum NotMoved {
    #[error("the message cannot be read")]
    Unreadable,
    #[error("the message is not a dead letter: specify a target queue")]
    NoOrigin,
    #[error("the original queue {0} no longer exists")]
    OriginDeleted(String),
    #[error("the target queue is the same as the source queue")]
    SameQueue,
    #[error(transparent)]
    TooLarge(#[from] BatchError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
}

struct Redrive<'a> {
    queues: &'a Queues,
    caller: &'a Caller,
    from: &'a Permit<Read, Arc<Queue>>,
    to: Option<&'a Arc<Queue>>,
    moved: u64,
    stayed: BTreeMap<String, u64>,
}

impl Queues {
    /// Moves up to `limit` ready messages out of the queue `from`. Each message goes to the queue `to`, or, if that is
    /// `None`, to the queue that dead-lettered it. `max_rate` limits the number of messages per second.
    pub async fn redrive(
        &self,
        caller: &Caller,
        from: &Permit<Read, Arc<Queue>>,
        to: Option<&Permit<Write, Arc<Queue>>>,
        limit: u64,
        max_rate: Option<u32>,
    ) -> Result<Redriven, ConsumeError> {
        require_cursor(from)?;
        let before = self.delivery().queues().counts(from).await?;

        let mut redrive =
            Redrive { queues: self, caller, from, to: to.map(|to| &**to), moved: 0, stayed: BTreeMap::new() };
        let wanted = limit.min(before.ready);
        if wanted > 0 {
            redrive.run(wanted, max_rate).await?;
        }

        let Redrive { moved, stayed, .. } = redrive;
        let after = self.settled_counts(from, before, moved).await?;
        Ok(Redriven { before, after, moved, stayed })
    }

    /// Polls a dead-letter queue until its message count has dropped by `moved`, or until a timeout, and returns the
    /// latest numbers. Polling is necessary because the queue's leader does not confirm acknowledgements.
    async fn settled_counts(
        &self,
        queue: &Arc<Queue>,
        before: QueueCounts,
        moved: u64,
    ) -> Result<QueueCounts, ConsumeError> {
        let all = |counts: QueueCounts| counts.ready + counts.unacked;
        let mut retry = Retry::REQUEST.within(SETTLE_TIME);
        loop {
            let now = self.delivery().queues().counts(queue).await?;
            let is_settled = all(now) + moved <= all(before) && now.unacked <= before.unacked;
            if is_settled || !retry.again().await {
                return Ok(now);
            }
        }
    }
}

impl Redrive<'_> {
    /// Consumes up to `wanted` messages from the dead-letter queue, and republishes each to its target queue. Stops
    /// early if no more messages arrive, time runs out, or too many messages cannot be moved.
    async fn run(&mut self, wanted: u64, max_rate: Option<u32>) -> Result<(), ConsumeError> {
        let credit = u32::try_from(wanted.min(HELD_MAX)).unwrap_or(u32::MAX);
        let waiting = self.queues.memory.account(Share::Responses, Holder::Task("redrive"));
        let accounts = Some(ConsumerAccounts { waiting, output: None, acknowledges: true });
        let spec = ConsumerSpec { credit, max_rate, accounts, ..ConsumerSpec::default() };
        let (events, mut inbox) = mpsc::channel(1);
        let subscription = self.queues.delivery().queues().consume(self.from, spec, events).await?;

        let until = Instant::now() + REDRIVE_TIME;
        let mut seen = 0;
        while seen < wanted && self.stayed.values().sum::<u64>() < HELD_MAX {
            let next = timeout_at(until, timeout(SILENCE, inbox.recv())).await;
            let Ok(Ok(Some(QueueEvent::Delivered(mut messages)))) = next else { break };
            messages.truncate(usize::try_from(wanted - seen).unwrap_or(usize::MAX));
            seen += messages.len() as u64;

            let mut rest = &messages[..];
            while !rest.is_empty() && Instant::now() < until {
                rest = &rest[self.take(&subscription, rest).await..];
            }
        }
        Ok(())
    }

    /// Republishes the first dead letters in `messages` to their target queues, as many as can be decompressed within a
    /// memory limit. Returns how many were attempted, including those that failed.
    async fn take(&mut self, subscription: &Subscription, messages: &[Delivered]) -> usize {
        let mut unpacker = Unpacker::default();
        let mut moves = Vec::new();
        while let Some(message) = messages.get(moves.len()).filter(|_| !unpacker.is_spent()) {
            moves.push(self.send(&message.record, unpacker.record(&message.record, message.offset)));
        }
        drop(unpacker);

        let count = moves.len();
        for (message, outcome) in messages.iter().zip(join_all(moves).await) {
            match outcome {
                Ok(()) => {
                    subscription.settle(message.offset, Verdict::Accept);
                    self.moved += 1;
                }
                Err(why) => *self.stayed.entry(why.to_string()).or_default() += 1,
            }
        }
        count
    }

    /// Starts to publish a message to its target queue. The returned future waits for the target's confirmation.
    fn send(&self, stored: &[u8], record: Option<Record>) -> impl Future<Output = Result<(), NotMoved>> + use<> {
        let publishing = self
            .prepare(stored, record)
            .map(|(target, message)| self.queues.delivery().queues().publish_to(target, message));
        async move { Ok(publishing?.await?) }
    }

    /// Chooses the queue to which a dead letter is moved, and builds the message to publish. Permissions are checked
    /// for every message, because they can be revoked at any time, and because a publisher can forge the `x-death`
    /// header that names the original queue.
    fn prepare(&self, stored: &[u8], record: Option<Record>) -> Result<(Permit<Write, Arc<Queue>>, Message), NotMoved> {
        let access = self.queues.access();
        access.authorize(self.caller, Read, &**self.from)?;
        let record = record.filter(|record| !view::has_outsize_headers(record)).ok_or(NotMoved::Unreadable)?;
        let (content, origin) = Content::from_stored(stored, record, &self.from.name).revived();

        let target = match (self.to, origin) {
            (Some(to), _) => to.clone(),
            (None, None) => return Err(NotMoved::NoOrigin),
            (None, Some(name)) => {
                let found = self.queues.topology().queue(&self.from.vhost, &name);
                found.ok_or(NotMoved::OriginDeleted(name))?
            }
        };
        if target.partition_group == self.from.partition_group {
            return Err(NotMoved::SameQueue);
        }

        let target = access.authorize(self.caller, Write, target)?;
        let batch = content.to_batch(self.queues.clock().stamp_ms())?;
        let priority = content.properties.read().priority;
        // If the target queue is full and rejects the message, the message stays in the queue that it came from.
        // `is_kept` tells the target not to dead-letter it as well, which would create a duplicate.
        let options = PublishOptions { priority, is_kept: true, ..PublishOptions::default() };
        Ok((target, Message { batch, options, unconfirmed: false, allows_duplicate: false }))
    }
}
