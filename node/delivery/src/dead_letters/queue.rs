//! Routes the dead letters of a queue through its dead-letter exchange, and records the cause in the `x-death` header.
//!
//! Invariant: a policy's delivery limit discards no message of a classic queue. The leader rejects such a message only
//! if it has a route (`queue/leader/policy_limit.rs`). If the route or its target disappears afterward, the message is
//! published again to its own queue. A new leader may repeat that publish.
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use model::GroupId;
use model::controller::topology::Queue;
use model::cursor::ackset::{AckSet, Command, CursorId, Reason};
use model::limits::{CURSOR_BYTES_MAX, DEAD_TARGETS_MAX};
use node_base::message::{Content, Death};
use node_cluster::access::Permit;
use tokio::time::sleep;

use super::{BACKOFF, Outbox, ROUND_BYTES, ROUND_MAX, Round};
use crate::queue::gateway::QueueGateway;
use crate::served_log::{CURSOR, ServedLog};
use crate::{Message, PublishError, PublishOptions, Topology};

pub(crate) struct QueueOutbox<'a> {
    pub(crate) gateway: &'a QueueGateway,
    pub(crate) log: &'a ServedLog,
    pub(crate) topology: &'a dyn Topology,
    /// Whether the metadata image has already been refreshed during this pass over the dead messages.
    pub(crate) is_current: bool,
}

impl Outbox for QueueOutbox<'_> {
    fn number(&self) -> u32 {
        CURSOR
    }

    fn set<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.log.cursor(read)
    }

    async fn targets(&mut self, batch: &Bytes, offset: i64) -> Option<Vec<CursorId>> {
        let mut targets = self.route(batch, offset);
        // A stale metadata image may lack a binding, so refresh the image before dropping a message as unroutable.
        if targets.is_empty() && !self.is_current {
            self.is_current = self.topology.refresh().await;
            targets = self.is_current.then(|| self.route(batch, offset))?;
        }
        if targets.is_empty() && self.set(|set| self.must_keep(set, offset))? {
            // If the cursor rejects the `Resolve` command, every further round would publish another copy.
            if self.set(rejects_resolve)? {
                return None;
            }
            Box::pin(self.put_back(batch, offset)).await;
        }

        // The outbox stores a limited number of targets per message. The others get an ordinary publish, in two groups
        // because JetStream streams need a different encoding.
        let further = targets.split_off(targets.len().min(DEAD_TARGETS_MAX));
        let (with_subjects, others): (Vec<_>, Vec<_>) =
            further.into_iter().partition(|target| target.kind().has_subjects());
        self.publish(batch, offset, &with_subjects).await;
        self.publish(batch, offset, &others).await;
        Some(targets.iter().map(|target| CursorId { group: target.partition_group, queue: CURSOR }).collect())
    }

    async fn rescue(&self, target: CursorId, round: &mut Round) -> bool {
        let sendings = self.set(|set| {
            Vec::from_iter(set.sendings(target).filter(|sending| self.must_keep(set, sending.offset)).take(ROUND_MAX))
        });
        let sendings = sendings.unwrap_or_default();

        let records = self.log.context.records();
        let mut through = None;
        for sending in &sendings {
            let wanted = [sending.offset];
            let found = records.records_among(self.visible(), &self.log.local, &wanted, ROUND_BYTES).await.ok();
            let Some(found) = found.filter(|found| sending.offset < found.upto) else {
                round.failed = true;
                break;
            };
            if let Some((_, batch)) = found.batches.get(&sending.offset) {
                Box::pin(self.put_back(batch, sending.offset)).await;
            }
            through = Some(sending.number);
        }
        round.commands.extend(through.map(|through| Command::Sent { target, through }));
        !sendings.is_empty()
    }

    fn dead_letter(&self, batch: &Bytes, offset: i64, target: GroupId) -> Option<(Bytes, PublishOptions)> {
        let (content, death) = self.dead(batch, offset)?;
        let rules = self.log.rules();
        let exchange = rules.dead_letter_exchange.as_deref().unwrap_or_default();
        let mut letter = content.dead(&death, exchange, rules.dead_letter_routing_key.as_deref());

        // A JetStream stream would use the record's key as the subject, instead of the subject by which the dead letter
        // was routed.
        let image = self.log.context.image();
        let queue = image.partition_of_group(target).and_then(|(topic, _)| image.queue_of_topic(topic.id));
        if queue.is_some_and(|queue| queue.kind().has_subjects()) {
            letter.key = None;
        }

        let options = PublishOptions { priority: content.properties.read().priority, ..PublishOptions::default() };
        Some((letter.to_batch(death.at_ms).ok()?, options))
    }
}

impl QueueOutbox<'_> {
    fn dead(&self, batch: &Bytes, offset: i64) -> Option<(Content, Death<'_>)> {
        let queue = &self.log.queue.name;
        let reason = self.set(|set| set.exception(offset).dead)??.reason;
        Some((
            Content::from_batch(batch, offset, queue)?,
            Death { queue, reason, at_ms: self.log.context.clock().stamp_ms() },
        ))
    }

    fn route(&self, batch: &Bytes, offset: i64) -> Vec<Arc<Queue>> {
        let Some((content, death)) = self.dead(batch, offset) else { return Vec::new() };
        self.topology.route_dead_letter(&self.log.queue, &self.log.rules(), &death, &content)
    }

    /// Whether the message is dead only because of a policy's delivery limit that must not discard it.
    fn must_keep(&self, set: &AckSet, offset: i64) -> bool {
        let spec = &self.log.queue.spec;
        let Some(dead) = set.exception(offset).dead else { return false };
        let own_max = spec.arguments.failures_max();
        // A message that no consumer can read is rejected for the same reason, but without a failure.
        let is_by_policy = dead.failures > 0 && (own_max == 0 || dead.failures < own_max);
        spec.is_classic() && dead.reason == Reason::Failed && is_by_policy
    }

    /// Publishes a dead message, unchanged, to the end of its own queue.
    async fn put_back(&self, batch: &Bytes, offset: i64) {
        let Some((content, death)) = self.dead(batch, offset) else { return };
        let Ok(batch) = content.to_batch(death.at_ms) else { return };
        // Without `is_kept`, a full queue with `reject-publish-dlx` would store a dead copy at every retry.
        let priority = content.properties.read().priority;
        let options = PublishOptions { priority, is_kept: true, ..PublishOptions::default() };
        self.publish_batch(batch, options, std::slice::from_ref(&self.log.queue)).await;
    }

    /// Publishes a dead letter directly to targets that do not fit into the replicated outbox. A new leader may
    /// publish the dead letter again. The message is encoded once, so either all of `targets` or none must have
    /// subjects.
    async fn publish(&self, batch: &Bytes, offset: i64, targets: &[Arc<Queue>]) {
        let Some(first) = targets.first() else { return };
        let Some((batch, options)) = self.dead_letter(batch, offset, first.partition_group) else { return };
        self.publish_batch(batch, options, targets).await;
    }

    /// Retries until each target has accepted the message or is deleted.
    async fn publish_batch(&self, batch: Bytes, options: PublishOptions, targets: &[Arc<Queue>]) {
        let message = Message { batch, options, unconfirmed: true, allows_duplicate: true };
        let sent = targets.iter().map(async |target| {
            let publish = || self.gateway.publish_to(Permit::node(target.clone()), message.clone());
            while publish().await.is_err_and(|error| error != PublishError::NotFound) {
                sleep(BACKOFF.longest()).await;
            }
        });
        join_all(sent).await;
    }
}

/// Whether the cursor is full, and accepts no `Resolve` command until some of its dead letters have been sent.
fn rejects_resolve(set: &AckSet) -> bool {
    set.bytes() >= CURSOR_BYTES_MAX && set.targets().any(|target| set.sendings(target).next().is_some())
}

#[cfg(test)]
mod tests {
    use model::At;
    use model::cursor::ackset::{Chunk, Config, Key, Ranges, Row, Settlement, State, Value, Verdict};

    use super::*;

    const TARGET: CursorId = CursorId { group: GroupId(9), queue: CURSOR };

    fn accepts(set: &mut AckSet, command: Command) -> bool {
        set.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Vec::new()).is_ok()
    }

    #[test]
    fn a_message_does_not_return_while_the_cursor_cannot_record_that() {
        let state = State { next: 1 << 40, ..State::default() };
        let config = Config { dead_letters: true, ..Config::default() };
        let mut set = AckSet::from_rows([Row { key: Key::State, value: Some(Value::State(state, config)) }]).unwrap();
        let rejection = Settlement { verdict: Verdict::Reject(Reason::Failed), ranges: Ranges::of([(0, 2)]) };
        assert!(accepts(&mut set, Command::Settle(vec![rejection])));
        assert!(accepts(&mut set, Command::Resolve { offset: 0, targets: vec![TARGET] }));
        assert!(!rejects_resolve(&set));

        // Bitmaps of 8 KiB fill the cursor.
        let bitmap = Value::Chunk(Chunk::Bits(vec![0x5555_5555_5555_5555; 1_024]));
        let chunks = i64::try_from(CURSOR_BYTES_MAX / 8_192).unwrap() + 1;
        let bitmaps = (1..=chunks).map(|chunk| Row { key: Key::Done(chunk), value: Some(bitmap.clone()) });
        let mut full = AckSet::from_rows(bitmaps.chain(set.rows())).unwrap();
        let record_return = || Command::Resolve { offset: 1, targets: Vec::new() };
        assert!(rejects_resolve(&full));
        assert!(!accepts(&mut full, record_return()));

        let through = full.sendings(TARGET).next().unwrap().number;
        assert!(accepts(&mut full, Command::Sent { target: TARGET, through }));
        assert!(!rejects_resolve(&full));
        assert!(accepts(&mut full, record_return()));
    }
}
