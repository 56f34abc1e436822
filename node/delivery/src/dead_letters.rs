//! Sends the dead letters of queues and named cursors to other logs, exactly once.
//!
//! A message is *dead* when it is rejected, expires, or exceeds a delivery or length limit. Its *dead letter* is the
//! copy that a target log receives. Source and target are separate Raft groups, so no single entry can move the
//! message. Instead, the source's cursor keeps dead messages in a replicated *outbox*, which the leader empties in two
//! steps:
//!
//! 1. The leader routes the message once, and commits the targets with `Command::Resolve`. The dead letter gets a
//!    sequence number for each target.
//! 2. The leader sends the dead letters to each target in order, and commits the progress with `Command::Sent`.
//!
//! A *round* does a limited amount of both steps (`ROUND_MAX`), and returns the commands for its caller to commit.
//! `dead_letters/queue.rs` and `dead_letters/named_cursor.rs` supply the routing and the message format.
//!
//! After a failover, the new leader resends whatever the outbox still contains, and each target ignores the sequence
//! numbers that it has seen. Only a queue's targets beyond `DEAD_TARGETS_MAX` bypass the outbox and may get duplicates.
mod named_cursor;
mod queue;

use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use model::cursor::ackset::{AckSet, Command, CursorId, Sending};
use model::pauses::Pauses;
use model::planted::{self, Bug};
use node_base::memory::Holder;
use node_cluster::PeerCallError;
use node_peer::rpc::log_requests::queues::AppendDeadLetters;
use node_peer::rpc::queues::DeadLetter;

pub(crate) use self::named_cursor::{accepts_dead_letters, send_cursor_dead_letters, share_target};
pub(crate) use self::queue::QueueOutbox;
use crate::push_memory::charge_found;
use crate::records::Visibility;
use crate::served_log::{CURSOR, ServedLog};
use crate::{MISSING_QUEUE_TIMEOUT, PublishOptions};

/// The delays before retrying after consecutive failures to route or send dead letters.
pub(crate) const BACKOFF: Pauses = Pauses::doubling(Duration::from_millis(5), Duration::from_millis(200));
/// The maximum number of dead messages that one round routes, and of dead letters that it sends to each target.
pub(crate) const ROUND_MAX: usize = 256;
/// The approximate limit on the bytes of dead messages that are read from the log at once.
pub(crate) const ROUND_BYTES: usize = 4 << 20;

/// The result of one pass over a cursor's dead messages.
#[derive(Default)]
pub(crate) struct Round {
    /// The commands that record the round's progress in the cursor. The caller must commit them.
    pub(crate) commands: Vec<Command>,
    /// Part of the round failed and must be retried.
    pub(crate) failed: bool,
}

/// Gives access to a cursor's dead messages, and defines how their dead letters are routed and encoded.
pub(crate) trait Outbox {
    /// Returns the number that identifies the source cursor within its log.
    fn number(&self) -> u32;

    /// Applies `read` to the cursor's acknowledgement state. Returns `None` if the cursor does not exist.
    fn set<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R>;

    /// Returns `false` if routing is currently impossible, which saves reading the dead messages from the log.
    fn can_address(&self) -> bool {
        true
    }

    /// Returns which records may be read as dead messages. The default reaches beyond the last stable offset, because a
    /// message that a full queue rejects is dead immediately, even while an earlier transaction is open.
    fn visible(&self) -> Visibility {
        Visibility::Unaborted
    }

    /// Returns the targets of the dead message at `offset`. An empty list means that no dead letter is sent; `None`
    /// means that routing must be retried later.
    fn targets(&mut self, batch: &Bytes, offset: i64) -> impl Future<Output = Option<Vec<CursorId>>> + Send;

    /// Saves up to `ROUND_MAX` of the messages that must not be dropped with their dead letters to the deleted
    /// `target`, and records the progress in `round`. Returns `false` if there is no such message.
    fn rescue(&self, _target: CursorId, _round: &mut Round) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Encodes the dead message at `offset` as a record batch for the log `target`. Returns `None` if the message
    /// cannot be decoded or encoded.
    fn dead_letter(&self, batch: &Bytes, offset: i64, target: GroupId) -> Option<(Bytes, PublishOptions)>;
}

/// Routes new dead messages, and sends the dead letters whose targets are already committed.
pub(crate) async fn round(log: &ServedLog, mut outbox: impl Outbox + Send + Sync) -> Round {
    let mut round = Round::default();
    round.failed = !outbox.can_address() || resolve(log, &mut outbox, &mut round.commands).await.is_none();

    for target in outbox.set(|set| Vec::from_iter(set.targets())).unwrap_or_default() {
        if is_gone(log, outbox.number(), target).await {
            if outbox.rescue(target, &mut round).await {
                continue;
            }
            let letters = outbox.set(|set| set.sendings(target).count()).unwrap_or(0);
            if letters > 0 {
                tracing::warn!(
                    queue = log.queue.name,
                    letters,
                    "dropping dead letters because their target queue or topic no longer exists"
                );
            }
            round.commands.push(Command::ForgetTarget(target));
            continue;
        }
        let sendings = outbox.set(|set| Vec::from_iter(set.sendings(target).take(ROUND_MAX))).unwrap_or_default();
        if !sendings.is_empty() {
            send_dead_letters(log, &outbox, target, &sendings, &mut round).await;
        }
    }
    round
}

/// Routes dead messages that have no targets yet, and adds a `Resolve` command for each. Returns `None` if reading or
/// routing failed and must be retried; the commands added until then remain valid.
async fn resolve(log: &ServedLog, outbox: &mut (impl Outbox + Send), commands: &mut Vec<Command>) -> Option<()> {
    let offsets = outbox.set(|set| Vec::from_iter(set.unresolved().take(ROUND_MAX))).unwrap_or_default();
    let found = log.context.records().records_among(outbox.visible(), &log.local, &offsets, ROUND_BYTES).await.ok()?;
    for offset in offsets.into_iter().filter(|offset| *offset < found.upto) {
        let targets = match found.batches.get(&offset) {
            Some((_, batch)) => outbox.targets(batch, offset).await?,
            None => Vec::new(),
        };
        commands.push(Command::Resolve { offset, targets });
    }
    Some(())
}

/// Sends dead letters to the leader of `target` in sequence order, and records in `round` how far the target accepted
/// them.
async fn send_dead_letters(
    log: &ServedLog,
    outbox: &(impl Outbox + Sync),
    target: CursorId,
    sendings: &[Sending],
    round: &mut Round,
) {
    let mut charge = Box::pin(log.context.push_memory().reserve(Holder::Task("dead letters"))).await;
    let Some((letters, batches)) = letters(log, outbox, target.group, sendings).await else {
        round.failed = true;
        return;
    };
    charge_found(&mut charge, &batches);

    // An unreadable dead letter is marked as sent, because it would otherwise block all later ones.
    if let (true, Some(first)) = (letters.is_empty(), sendings.first()) {
        tracing::warn!(
            queue = log.queue.name,
            offset = first.offset,
            "cannot dead-letter a message because it is no longer in the log"
        );
        round.commands.push(Command::Sent { target, through: first.number });
        return;
    }

    let numbers: Vec<u64> = letters.iter().map(|letter| letter.number).collect();
    let request = AppendDeadLetters { log: target.group, letters, batches };
    let response = match log.context.router.leader(target.group).node {
        Some(leader) => log.context.send_to_leader(leader, request).await,
        None => Err(PeerCallError::NoLeader),
    };
    let arrived = match response {
        Ok(outcomes) => outcomes.unwrap_or_default().iter().take_while(|outcome| outcome.is_ok()).count(),
        Err(_) if planted::is(Bug::DeadLetterOnce) => numbers.len(),
        Err(_) => 0,
    };
    round.failed |= arrived < numbers.len();
    let through = arrived.checked_sub(1).and_then(|last| numbers.get(last).copied());
    round.commands.extend(through.map(|through| Command::Sent { target, through }));
}

/// Returns whether a target of dead letters has been deleted.
///
/// The target of a queue must itself be a queue. If the metadata image has the target's topic but no queue, the image
/// may be stale, so the target counts as deleted only if the controller confirms that after `MISSING_QUEUE_TIMEOUT`.
async fn is_gone(log: &ServedLog, source: u32, target: CursorId) -> bool {
    let image = log.context.image();
    // A group id at or above `next_group` is newer than this image, rather than deleted.
    let Some((topic, _)) = image.partition_of_group(target.group) else { return target.group < image.next_group };
    source == CURSOR
        && log.is_missing_for(MISSING_QUEUE_TIMEOUT, target, image.queue_of_topic(topic.id).is_none())
        && Box::pin(log.context.is_confirmed_without_queue(target.group)).await
}

/// Builds the metadata and the record batch of each dead letter, stopping at the first message that cannot be read.
/// Empty lists mean that the first message is missing or undecodable. `None` means that the read failed or stopped
/// before that message, and must be retried.
async fn letters(
    log: &ServedLog,
    outbox: &(impl Outbox + Sync),
    target: GroupId,
    sendings: &[Sending],
) -> Option<(Vec<DeadLetter>, Vec<Bytes>)> {
    let mut offsets: Vec<i64> = sendings.iter().map(|sending| sending.offset).collect();
    let first = *offsets.first()?;
    offsets.sort_unstable();
    let records = log.context.records();
    let mut found = records.records_among(outbox.visible(), &log.local, &offsets, ROUND_BYTES).await.ok()?;
    if first >= found.upto {
        // Messages that failed later but lie earlier in the log have used up the read, and would do so in every round.
        offsets.retain(|offset| *offset >= first);
        found = records.records_among(outbox.visible(), &log.local, &offsets, ROUND_BYTES).await.ok()?;
    }

    let source = CursorId { group: log.local.group(), queue: outbox.number() };
    let mut letters = Vec::new();
    let mut batches = Vec::new();
    // Stop at the first gap, because the target must receive dead letters in sequence order.
    for sending in sendings.iter().take_while(|sending| sending.offset < found.upto) {
        let letter =
            found.batches.get(&sending.offset).and_then(|(_, batch)| outbox.dead_letter(batch, sending.offset, target));
        let Some((batch, options)) = letter else { break };
        letters.push(DeadLetter { source, number: sending.number, lowest: sending.lowest, options });
        batches.push(batch);
    }
    (first < found.upto).then_some((letters, batches))
}
