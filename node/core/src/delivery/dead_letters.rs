//! Routes each dead letter once, then sends it until its targets have it. The replicated outbox of its cursor records
//! both steps, and targets ignore numbers that they have seen. A round reads the outbox once and yields commands for
//! the cursor. Bounded by `ROUND_MAX`.
mod named_cursor;
mod queue;

use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use model::cursor::ackset::{AckSet, Command, CursorId, Sending};
use model::pauses::Pauses;
use model::planted::{self, Bug};

pub(crate) use self::named_cursor::{accepts_dead_letters, send_cursor_dead_letters, share_target};
pub(crate) use self::queue::QueueOutbox;
use super::records::Visibility;
use super::served_log::{CURSOR, ServedLog};
use super::{MISSING_QUEUE_TIMEOUT, PublishOptions};
use crate::rpc::queues::{DeadLetter, Request, Response};

/// The pauses after failed rounds.
pub(crate) const BACKOFF: Pauses = Pauses::doubling(Duration::from_millis(5), Duration::from_millis(200));
/// Messages that a round routes, and dead letters that it sends to one target.
const ROUND_MAX: usize = 256;
/// Bytes of letters in one go.
const ROUND_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Round {
    pub(crate) commands: Vec<Command>,
    /// Part of the round failed and must be retried.
    pub(crate) failed: bool,
}

/// A cursor with dead messages, and its way to address and write their letters.
pub(crate) trait Outbox {
    /// The cursor's number in its log.
    fn number(&self) -> u32;

    fn set<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R>;

    /// Whether it is worth reading dead messages to find their targets.
    fn can_address(&self) -> bool {
        true
    }

    /// A message that a full queue refuses is dead at once, also behind an open transaction.
    fn visible(&self) -> Visibility {
        Visibility::Unaborted
    }

    /// Where the dead message at `offset` goes; `None` if that cannot be decided now.
    fn targets(&mut self, batch: &Bytes, offset: i64) -> impl Future<Output = Option<Vec<CursorId>>> + Send;

    /// The dead message as the log of `target` gets it; `None` if it cannot be read.
    fn dead_letter(&self, batch: &Bytes, offset: i64, target: GroupId) -> Option<(Bytes, PublishOptions)>;
}

pub(crate) async fn round(log: &ServedLog, mut outbox: impl Outbox + Send + Sync) -> Round {
    let mut round = Round::default();
    round.failed = !outbox.can_address() || resolve(log, &mut outbox, &mut round.commands).await.is_none();

    for target in outbox.set(|set| Vec::from_iter(set.targets())).unwrap_or_default() {
        if is_gone(log, outbox.number(), target) {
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

/// Decides where dead messages go. `None` if some must wait.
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

/// Sends letters to one target, in order.
async fn send_dead_letters(
    log: &ServedLog,
    outbox: &(impl Outbox + Sync),
    target: CursorId,
    sendings: &[Sending],
    round: &mut Round,
) {
    let Some((letters, batches)) = letters(log, outbox, target.group, sendings).await else {
        round.failed = true;
        return;
    };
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
    let answer = match log.context.router.leader(target.group).node {
        Some(leader) => log.context.send_request(leader, target.group, Request::Letters(letters), batches).await,
        None => Ok((Response::NotHere, Vec::new())),
    };
    let arrived = match answer {
        Ok((Response::Published(each), _)) => each.iter().take_while(|outcome| outcome.is_ok()).count(),
        _ if planted::is(Bug::DeadLetterOnce) => numbers.len(),
        _ => 0,
    };
    round.failed |= arrived < numbers.len();
    let through = arrived.checked_sub(1).and_then(|last| numbers.get(last).copied());
    round.commands.extend(through.map(|through| Command::Sent { target, through }));
}

/// Whether the target is deleted. A queue's target is a queue; a topic without it may only mean a stale image, so
/// that must last for `MISSING_QUEUE_TIMEOUT`.
fn is_gone(log: &ServedLog, source: u32, target: CursorId) -> bool {
    let image = log.context.image();
    let Some((topic, _)) = image.partition_of_group(target.group) else { return target.group < image.next_group };
    source == CURSOR && log.is_missing_for(MISSING_QUEUE_TIMEOUT, target, image.queue_of_topic(topic.id).is_none())
}

/// The letters as they are sent, up to one whose message cannot be read.
async fn letters(
    log: &ServedLog,
    outbox: &(impl Outbox + Sync),
    target: GroupId,
    sendings: &[Sending],
) -> Option<(Vec<DeadLetter>, Vec<Bytes>)> {
    let mut offsets: Vec<i64> = sendings.iter().map(|sending| sending.offset).collect();
    offsets.sort_unstable();
    let found = log.context.records().records_among(outbox.visible(), &log.local, &offsets, ROUND_BYTES).await.ok()?;

    let source = CursorId { group: log.local.group(), queue: outbox.number() };
    let mut letters = Vec::new();
    let mut batches = Vec::new();
    // A later letter is not sent before an earlier one.
    for sending in sendings.iter().take_while(|sending| sending.offset < found.upto) {
        let letter =
            found.batches.get(&sending.offset).and_then(|(_, batch)| outbox.dead_letter(batch, sending.offset, target));
        let Some((batch, options)) = letter else { break };
        letters.push(DeadLetter { source, number: sending.number, lowest: sending.lowest, options });
        batches.push(batch);
    }
    let is_later = sendings.first().is_some_and(|first| first.offset >= found.upto);
    (!is_later).then_some((letters, batches))
}
