//! The ack-set cursors of a partition, its dead-letter inbox and its deduplication keys.
//! Owns no records. Cursors learn of an append or a new log start while the entry that causes it is applied.
//! Invariants: every cursor ends where the log ends; the rows restore the cursors, or name a broken invariant.

use std::collections::BTreeMap;

use super::{OffsetGaps, Out, PartitionMachine, Write};
use crate::append::AppendError;
use crate::apply::At;
use crate::cursor::ackset::{
    AckSet, AckSetRejection, Command, Config, CursorId, Fact, Inbox, Key, Ranges, Reason, Reply, Row, Settlement,
    Taking, Value, Verdict,
};
use crate::cursor::{Batch, CursorCommand, CursorRejection, DeadLetterMeta, MessageMeta, Once, Recent, WholeBatch};
use crate::invariants::InvariantId;
use crate::planted::{self, Bug};
use crate::stream::Extent;
use crate::{check, limits};

/// The outcome of one command.
pub(super) type Outcome = Result<Reply, CursorRejection>;

/// The cursors of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursors {
    open: BTreeMap<u32, AckSet>,
    inbox: Inbox,
    recent: Recent,
    /// The invariant that the restored rows broke, if any.
    pub(super) broken: Option<InvariantId>,
}

fn written(cursor: u32, rows: Vec<Row>, out: &mut Out) {
    out.writes.extend(rows.into_iter().map(|row| Write::Cursor { cursor, row }));
}

impl Cursors {
    /// Whether the message is a duplicate. `pending` earlier messages of its entry also need memory in the cursors.
    ///
    /// # Errors
    /// The message cannot be appended yet: an earlier dead letter is missing, or a cursor is full.
    pub(super) fn is_known(&self, at: At, meta: &MessageMeta, pending: usize) -> Result<bool, AppendError> {
        let taking = meta.letter.map(|letter| self.inbox.judge(letter.source, letter.number, letter.lowest));
        match taking {
            Some(Taking::Duplicate) => return Ok(!planted::is(Bug::DeadLetterAgain)),
            Some(Taking::Early) => return Err(AppendError::EarlyLetter),
            Some(Taking::New) | None => {}
        }
        if meta.once.is_some_and(|once| self.recent.knows(once.key, at.leader_ts)) {
            return Ok(true);
        }
        let full = meta.needs_room() && self.open.values().any(|cursor| cursor.has_room(pending + 1).is_err());
        if full { Err(AppendError::QueueFull) } else { Ok(false) }
    }

    /// Whether every cursor has memory for a producer's batch of `records`, after `pending` other messages.
    pub(super) fn have_room(&self, whole_batch: WholeBatch, records: i32, pending: usize) -> bool {
        self.open.values().all(|cursor| whole_batch.fits(records, cursor, pending))
    }

    /// Records the dead-letter number and the deduplication key of an appended message. Returns the keys that are
    /// forgotten for it.
    pub(super) fn take(&mut self, at: At, meta: &MessageMeta, out: &mut Out) -> Vec<u128> {
        if let Some(letter) = meta.letter {
            let DeadLetterMeta { source, number, lowest } = letter;
            let taking = self.inbox.take(source, number, lowest);
            let taking = if planted::is(Bug::DeadLetterAgain) { Taking::New } else { taking };
            check!(taking == Taking::New, DeadLetterOnce, "{letter:?} was judged new and is {taking:?}");
            out.writes.push(Write::Inbox { source, number });
        }
        // A message that overflowed may be published again, so its key is not recorded.
        let Some(once) = meta.once.filter(|_| !meta.surplus) else { return Vec::new() };
        let gone = self.recent.take(once, at.leader_ts);
        out.writes.push(Write::Recent(once));
        out.writes.extend(gone.iter().copied().map(Write::RecentGone));
        gone
    }

    /// Drops some expired deduplication keys, and returns them.
    pub(super) fn forget_expired(&mut self, at: At, out: &mut Out) -> Vec<u128> {
        let gone = self.recent.evict(at.leader_ts, limits::FORGET_PER_APPLY_MAX);
        out.writes.extend(gone.iter().copied().map(Write::RecentGone));
        gone
    }

    pub(super) fn recent_keys(&self) -> impl Iterator<Item = Once> + '_ {
        self.recent.all()
    }

    pub(super) fn message_id_count(&self, now_ms: i64) -> usize {
        self.recent.id_count(now_ms)
    }

    pub(super) fn put_recent_keys(&mut self, keys: Vec<Once>, out: &mut Out) {
        for once in keys {
            self.recent.put(once);
            out.writes.push(Write::Recent(once));
        }
    }

    pub(super) fn reserve(&mut self, bytes: usize) {
        self.open.values_mut().for_each(|cursor| cursor.reserve(bytes));
    }

    /// Tells every cursor that the log has grown to `next`. [`Self::is_known`] has checked that `facts` fit.
    pub(super) fn publish(&mut self, at: At, next: i64, facts: &[Fact], out: &mut Out) {
        for (number, cursor) in &mut self.open {
            let mut rows = Vec::new();
            let done = cursor.apply(at, Command::Publish { next, facts: facts.to_vec() }, &mut rows);
            if !check!(done.is_ok(), CursorIndexes, "{} facts up to {next}: {done:?}", facts.len()) {
                rows.clear();
                let _without_facts = cursor.apply(at, Command::Publish { next, facts: Vec::new() }, &mut rows);
            }
            written(*number, rows, out);
        }
    }

    /// Rejects the messages that overflow the queue. [`Self::is_known`] has checked that they fit the outbox.
    pub(super) fn reject_surplus(&mut self, at: At, surplus: Vec<(i64, i64)>, out: &mut Out) {
        if !surplus.is_empty() {
            self.settle_all(at, Verdict::Reject(Reason::Overflow), surplus, out);
        }
    }

    /// Applies a queue's TTL and length limit to the new records `from..to` of a producer's batch. [`Self::have_room`]
    /// has checked that they fit.
    pub(super) fn limit_batch(&mut self, at: At, from: i64, to: i64, whole_batch: WholeBatch, out: &mut Out) {
        let kept_end = (to - i64::from(whole_batch.surplus)).max(from);
        if let Some(time) = whole_batch.expires_at {
            for (number, cursor) in &mut self.open {
                let mut rows = Vec::new();
                cursor.expire_at(from, kept_end, time, &mut rows);
                written(*number, rows, out);
            }
        }
        if kept_end < to {
            self.settle_all(at, Verdict::Reject(Reason::Overflow), [(kept_end, to)], out);
        }
    }

    /// Records below `start` are gone.
    pub(super) fn move_start(&mut self, at: At, start: i64, out: &mut Out) {
        for (number, cursor) in &mut self.open {
            let mut rows = Vec::new();
            let done = cursor.apply(at, Command::LogStart(start), &mut rows);
            check!(done.is_ok(), CursorFloor, "log start {start}: {done:?}");
            written(*number, rows, out);
        }
    }

    /// Settles the offsets that hold no message: markers, and the records that a relocation dropped.
    pub(super) fn settle_gaps(&mut self, at: At, gaps: &[(i64, i64)], out: &mut Out) {
        self.settle_all(at, Verdict::Accept, gaps.iter().copied(), out);
    }

    /// Settles these messages in every cursor. A rejection breaks an invariant.
    fn settle_all(&mut self, at: At, verdict: Verdict, ranges: impl IntoIterator<Item = (i64, i64)>, out: &mut Out) {
        let settlement = Settlement { verdict, ranges: Ranges::of(ranges) };
        for (number, cursor) in &mut self.open {
            let mut rows = Vec::new();
            let done = cursor.apply(at, Command::Settle(vec![settlement.clone()]), &mut rows);
            let settled = matches!(&done, Ok(Reply::Settled(each)) if each.iter().all(Result::is_ok));
            check!(settled, CursorFloor, "{settlement:?}: {done:?}");
            written(*number, rows, out);
        }
    }

    /// Applies the commands of an entry in order. A new cursor or a seek never makes messages of the log's `gaps`.
    pub(super) fn run(
        &mut self,
        at: At,
        extent: Extent,
        gaps: &OffsetGaps,
        batch: Batch,
        out: &mut Out,
    ) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(batch.0.len());
        for command in batch.0 {
            let may_unsettle = matches!(
                command,
                CursorCommand::Open { .. } | CursorCommand::Run { command: Command::Seek { .. }, .. }
            );
            outcomes.push(self.command(at, extent, command, out));
            if may_unsettle && !gaps.is_empty() {
                self.settle_gaps(at, gaps.ranges(), out);
            }
        }
        outcomes
    }

    fn command(&mut self, at: At, extent: Extent, command: CursorCommand, out: &mut Out) -> Outcome {
        match command {
            CursorCommand::Open { cursor, config } if self.open.contains_key(&cursor) => {
                self.apply(at, cursor, Command::Configure(config), out)
            }
            CursorCommand::Open { cursor, config } => self.begin(at, extent, cursor, config, out),
            CursorCommand::Close { cursor } => {
                let gone = self.open.remove(&cursor).ok_or(CursorRejection::NoCursor)?;
                let rows = gone.rows().into_iter().map(|row| Row { value: None, ..row });
                written(cursor, rows.collect(), out);
                Ok(Reply::Changed(0))
            }
            CursorCommand::Run { cursor, command } => self.apply(at, cursor, within(extent, command)?, out),
            CursorCommand::ForgetSource(source) => {
                let known = self.inbox.forget(source);
                if known {
                    out.writes.push(Write::InboxGone(source));
                }
                Ok(Reply::Changed(known.into()))
            }
        }
    }

    fn begin(&mut self, at: At, Extent { start, next }: Extent, cursor: u32, config: Config, out: &mut Out) -> Outcome {
        if self.open.len() >= limits::CURSORS_PER_LOG_MAX {
            return Err(AckSetRejection::TooMany.into());
        }
        let mut begun = AckSet::default();
        for command in
            [Command::Publish { next, facts: Vec::new() }, Command::LogStart(start), Command::Configure(config)]
        {
            begun.apply(at, command, &mut Vec::new())?;
        }
        written(cursor, begun.rows(), out);
        self.open.insert(cursor, begun);
        Ok(Reply::Changed((next - start) as u64))
    }

    fn apply(&mut self, at: At, cursor: u32, command: Command, out: &mut Out) -> Outcome {
        let set = self.open.get_mut(&cursor).ok_or(CursorRejection::NoCursor)?;
        let mut rows = Vec::new();
        let reply = set.apply(at, command, &mut rows);
        written(cursor, rows, out);
        Ok(reply?)
    }

    /// Every row as it is.
    pub(super) fn rows(&self) -> impl Iterator<Item = Write> + '_ {
        let rows = |(cursor, set): (&u32, &AckSet)| {
            let cursor = *cursor;
            set.rows().into_iter().map(move |row| Write::Cursor { cursor, row })
        };
        let letters = self.inbox.sources().map(|(source, number)| Write::Inbox { source, number });
        self.open.iter().flat_map(rows).chain(letters).chain(self.recent.all().map(Write::Recent))
    }

    /// The first invariant that does not hold with a log of this extent.
    pub(super) fn breach(&self, Extent { start, next }: Extent) -> Option<InvariantId> {
        let fits = |cursor: &AckSet| cursor.state().next == next && cursor.state().start <= start;
        let fit = self.open.len() <= limits::CURSORS_PER_LOG_MAX && self.open.values().all(fits);
        self.broken.or((!fit).then_some(InvariantId::CursorFloor))
    }
}

/// Bounds a command by the log's real extent, which its proposer may not have known.
fn within(extent: Extent, command: Command) -> Result<Command, AckSetRejection> {
    match command {
        Command::Publish { facts, .. } => Ok(Command::Publish { next: extent.next, facts }),
        Command::LogStart(start) if start > extent.start => Err(AckSetRejection::OutOfRange),
        other => Ok(other),
    }
}

/// Collects rows to restore the cursors from. The last row of each key counts.
#[derive(Debug, Default)]
pub(super) struct Restored {
    rows: BTreeMap<(u32, Key), Option<Value>>,
    letters: BTreeMap<CursorId, Option<u64>>,
    recent: BTreeMap<u128, Option<i64>>,
}

impl Restored {
    /// Takes a row of a cursor, the inbox or a deduplication key. Returns any other row.
    pub(super) fn put(&mut self, row: Write) -> Option<Write> {
        match row {
            Write::Cursor { cursor, row } => drop(self.rows.insert((cursor, row.key), row.value)),
            Write::Inbox { source, number } => drop(self.letters.insert(source, Some(number))),
            Write::InboxGone(source) => drop(self.letters.insert(source, None)),
            Write::Recent(Once { key, until }) => drop(self.recent.insert(key, Some(until))),
            Write::RecentGone(key) => drop(self.recent.insert(key, None)),
            other => return Some(other),
        }
        None
    }

    pub(super) fn finish(self) -> Cursors {
        let mut cursors = Cursors::default();
        let mut of_each: BTreeMap<u32, Vec<Row>> = BTreeMap::new();
        for ((cursor, key), value) in self.rows.into_iter().filter(|(_, value)| value.is_some()) {
            of_each.entry(cursor).or_default().push(Row { key, value });
        }
        for (cursor, rows) in of_each {
            match AckSet::from_rows(rows) {
                Ok(set) => drop(cursors.open.insert(cursor, set)),
                Err(broken) => cursors.broken = Some(broken),
            }
        }
        let letters = self.letters.into_iter().filter_map(|(source, number)| Some((source, number?)));
        cursors.inbox = Inbox::from_sources(letters);
        let recent = self.recent.into_iter().filter_map(|(key, until)| Some(Once { key, until: until? }));
        recent.for_each(|once| cursors.recent.put(once));
        cursors
    }
}

impl PartitionMachine {
    pub fn cursor(&self, cursor: u32) -> Option<&AckSet> {
        self.cursors.open.get(&cursor)
    }

    pub fn cursors(&self) -> impl Iterator<Item = (u32, &AckSet)> {
        self.cursors.open.iter().map(|(cursor, set)| (*cursor, set))
    }

    /// Whether a message with this deduplication key would be a duplicate at `now_ms`.
    pub fn knows(&self, key: u128, now_ms: i64) -> bool {
        self.cursors.recent.knows(key, now_ms)
    }

    /// The last dead-letter number accepted from each source.
    pub fn inbox(&self) -> &Inbox {
        &self.cursors.inbox
    }

    /// The lowest offset whose record some cursor still needs: age and size do not move the log start beyond it.
    /// None without a queue, unless a named cursor pins a record.
    pub fn needed_from(&self) -> Option<i64> {
        let named = self.stream.cursors.pinned(self.extent()).map(|(from, _)| from);
        self.cursors.open.values().map(AckSet::needed_from).chain(named).min()
    }

    /// The records of from..to that a relocation must keep for the cursors.
    pub fn needed(&self, from: i64, to: i64) -> Vec<(i64, i64)> {
        let pinned = self.cursors.open.values().flat_map(|cursor| cursor.pinned(from, to));
        self.with_last(from, to, pinned.chain(self.pinned_by_name(from, to)))
    }

    /// The records of from..to that a relocation must keep in a stream.
    pub fn present(&self, from: i64, to: i64) -> Vec<(i64, i64)> {
        self.with_last(from, to, self.stream.present(from, to))
    }

    /// The ranges in order; and the last stable record, so that a reader's position can reach the end of the log.
    fn with_last(&self, from: i64, to: i64, ranges: impl Iterator<Item = (i64, i64)>) -> Vec<(i64, i64)> {
        let last = self.last_stable_offset() - 1;
        let last = (from..to).contains(&last).then_some((last, last + 1));
        let mut all: Vec<(i64, i64)> = ranges.chain(last).collect();
        all.sort_unstable();
        all.dedup_by(|next, before| {
            let joined = next.0 <= before.1;
            before.1 = if joined { before.1.max(next.1) } else { before.1 };
            joined
        });
        all
    }

    /// How many records of from..to are needed, those that two cursors need counted twice.
    pub fn needed_in(&self, from: i64, to: i64) -> u64 {
        let named = self.pinned_by_name(from, to).map(|(from, to)| from.abs_diff(to));
        self.cursors.open.values().map(|cursor| cursor.needed_in(from, to)).chain(named).sum()
    }

    fn pinned_by_name(&self, from: i64, to: i64) -> impl Iterator<Item = (i64, i64)> + '_ {
        let within = self.stream.cursors.pinned(self.extent()).map(move |(first, end)| (first.max(from), end.min(to)));
        within.filter(|(first, end)| first < end)
    }
}

#[cfg(test)]
mod tests;
