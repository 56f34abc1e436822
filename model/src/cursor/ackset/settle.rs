//! Applies the commands that publish, settle, requeue and dead-letter messages.
//! Invariants: a late settlement never changes a settled or dead message; a rejected settlement changes nothing; an
//! acknowledgement is never rejected for lack of memory, because it frees memory in the end.

use super::AckSet;
use super::command::{AckSetRejection, CursorId, Fact, Ranges, Reason, Settlement, Verdict};
use super::rows::Key;
use crate::apply::At;
use crate::{check, limits};

impl AckSet {
    pub(super) fn publish(&mut self, at: At, next: i64, facts: &[Fact]) -> Result<u64, AckSetRejection> {
        let next = next.max(self.state.next);
        let ascend = facts.is_sorted_by(|a, b| a.offset < b.offset);
        let within =
            facts.first().is_none_or(|first| first.offset >= 0) && facts.last().is_none_or(|last| last.offset < next);
        if !ascend || !within {
            return Err(AckSetRejection::Facts);
        }
        if facts.len() > limits::CURSOR_FACTS_MAX {
            return Err(AckSetRejection::TooMany);
        }
        self.has_room(facts.len())?;
        self.state.next = next;
        let live: Vec<&Fact> = facts.iter().filter(|fact| self.is_live(fact.offset)).collect();
        live.iter().for_each(|fact| self.learn(at, fact));
        Ok(live.len() as u64)
    }

    /// Records a message's metadata. A message keeps the priority that it has and, if it has failed, its retry time.
    fn learn(&mut self, at: At, fact: &Fact) {
        let offset = fact.offset;
        let known = self.priorities.values().any(|set| set.contains(offset));
        if let Some(priority) = fact.priority.filter(|_| !known) {
            self.priorities.entry(priority).or_default().insert(offset, offset + 1);
        }
        let not_before = fact.not_before.filter(|time| *time > at.leader_ts && !self.failures.contains_key(&offset));
        not_before.into_iter().for_each(|time| self.due.insert(offset, time));
        fact.expires_at.into_iter().for_each(|time| self.expiry.insert(offset, time));
    }

    pub(super) fn settle(&mut self, at: At, settlement: &Settlement) -> Result<u64, AckSetRejection> {
        let ranges = settlement.ranges.within(self.state.next).ok_or(AckSetRejection::Ranges)?;
        match settlement.verdict {
            Verdict::Accept => Ok(ranges.iter().map(|(from, to)| self.finish(*from, *to)).sum()),
            Verdict::Reject(reason) if !self.config.dead_letters => {
                let gone = ranges.iter().map(|(from, to)| self.finish(*from, *to)).sum();
                self.count_dead(reason, gone);
                Ok(gone)
            }
            Verdict::Reject(reason) => {
                let live = self.live_of(&ranges)?;
                self.has_room(live.len())?;
                live.iter().for_each(|offset| self.kill(*offset, reason));
                Ok(live.len() as u64)
            }
            Verdict::Release { counted, delay_ms } => {
                let live = self.live_of(&ranges)?;
                self.has_room(if counted || delay_ms.is_some() { live.len() } else { 0 })?;
                live.iter().for_each(|offset| self.release(at, *offset, counted, delay_ms));
                Ok(live.len() as u64)
            }
            Verdict::Expire => {
                let over = self.expiry.passed_in(&ranges, at.leader_ts);
                self.has_room(if self.config.dead_letters { over.len() } else { 0 })?;
                over.iter().for_each(|offset| self.kill(*offset, Reason::Expired));
                Ok(over.len() as u64)
            }
        }
    }

    fn release(&mut self, at: At, offset: i64, counted: bool, delay_ms: Option<i64>) {
        let failures = self.failures.get(&offset).copied().unwrap_or_default().saturating_add(counted.into());
        if counted {
            self.failures.insert(offset, failures);
            self.touched.insert(Key::Failures(offset));
            if self.config.failures_max > 0 && failures >= self.config.failures_max {
                return self.kill(offset, Reason::Failed);
            }
        }
        let by_rule = self.config.backoff.filter(|_| counted).map(|backoff| backoff.delay_ms(failures));
        match delay_ms.or(by_rule) {
            Some(delay) if delay > 0 => self.due.insert(offset, at.leader_ts.saturating_add(delay)),
            _ => self.due.remove(offset, offset + 1),
        }
    }

    fn kill(&mut self, offset: i64, reason: Reason) {
        self.count_dead(reason, 1);
        if !self.config.dead_letters {
            self.finish(offset, offset + 1);
            return;
        }
        let failures = self.failures.get(&offset).copied().unwrap_or_default();
        self.forget(offset, offset + 1);
        self.outbox.kill(offset, reason, failures);
        self.touched.insert(Key::Dead(offset));
    }

    fn count_dead(&mut self, reason: Reason, count: u64) {
        let counter = &mut self.state.dead[reason as usize];
        *counter = counter.saturating_add(count);
    }

    /// Settles the live messages in `from..to`, skipping dead ones. Returns their number.
    pub(super) fn finish(&mut self, from: i64, to: i64) -> u64 {
        let (mut from, to) = (from.max(self.state.floor), to.min(self.state.next));
        if from >= to {
            return 0;
        }
        let dead: Vec<i64> = self.outbox.dead.range(from..to).map(|(offset, _)| *offset).collect();
        let mut settled = 0;
        for stop in dead.into_iter().chain([to]) {
            settled += if from < stop { self.finish_all(from, stop) } else { 0 };
            from = stop.saturating_add(1);
        }
        settled
    }

    fn finish_all(&mut self, from: i64, to: i64) -> u64 {
        self.forget(from, to);
        let before = self.done.count(from, to);
        // Settling in log order, the usual case, only moves the floor.
        if from == self.state.floor {
            self.done.remove(from, to);
            self.state.floor = to;
        } else {
            self.done.insert(from, to);
        }
        check!(self.state.floor <= self.state.next, CursorFloor, "{} of {}", self.state.floor, self.state.next);
        (to - from) as u64 - before
    }

    /// Drops the failure counts, priorities and times of `from..to`.
    fn forget(&mut self, from: i64, to: i64) {
        let failed: Vec<i64> = self.failures.range(from..to).map(|(offset, _)| *offset).collect();
        for offset in failed {
            self.failures.remove(&offset);
            self.touched.insert(Key::Failures(offset));
        }
        for set in self.priorities.values_mut() {
            set.remove(from, to);
        }
        self.due.remove(from, to);
        self.expiry.remove(from, to);
    }

    pub(super) fn resolve(
        &mut self,
        at: At,
        offset: i64,
        targets: &[CursorId],
    ) -> Result<Vec<super::DeadLetter>, AckSetRejection> {
        // A full cursor with no dead letter to send must still resolve, or its outbox would never drain.
        let room = self.bytes() < limits::CURSOR_BYTES_MAX || self.outbox.letters() == 0;
        if !room {
            return Err(AckSetRejection::Full);
        }
        let letters = self.outbox.resolve(at.index, offset, targets)?;
        self.touched.insert(Key::Dead(offset));
        self.touched.extend(letters.iter().map(|letter| Key::Last(letter.target)));
        self.settle_sent([offset]);
        Ok(letters)
    }

    pub(super) fn sent(&mut self, target: CursorId, through: u64) -> Result<u64, AckSetRejection> {
        if self.outbox.last(target).is_none_or(|last| through > last) {
            return Err(AckSetRejection::Number);
        }
        let sent = self.outbox.sent(target, through);
        Ok(self.settle_sent(sent))
    }

    pub(super) fn forget_target(&mut self, target: CursorId) -> u64 {
        let sent = self.outbox.forget(target);
        self.touched.insert(Key::Last(target));
        self.settle_sent(sent)
    }

    /// Marks these dead messages as changed, and settles those with nothing left to send.
    /// Returns the number of `offsets`.
    fn settle_sent(&mut self, offsets: impl IntoIterator<Item = i64>) -> u64 {
        let mut changed = 0;
        for offset in offsets {
            changed += 1;
            self.touched.insert(Key::Dead(offset));
            if self.outbox.is_over(offset) {
                self.outbox.drop_dead(offset);
                self.finish(offset, offset + 1);
            }
        }
        changed
    }

    pub(super) fn purge(&mut self, to: i64, keep: &Ranges) -> Result<u64, AckSetRejection> {
        let keep = keep.within(self.state.next).ok_or(AckSetRejection::Ranges)?;
        if !(0..=self.state.next).contains(&to) {
            return Err(AckSetRejection::OutOfRange);
        }
        let (mut from, mut purged) = (self.state.floor, 0);
        for (kept, end) in keep.into_iter().filter(|(kept, _)| *kept < to).chain([(to, to)]) {
            purged += self.finish(from, kept);
            from = end;
        }
        Ok(purged)
    }

    pub(super) fn seek(&mut self, to: i64) -> Result<u64, AckSetRejection> {
        if !(0..=self.state.next).contains(&to) {
            return Err(AckSetRejection::OutOfRange);
        }
        let to = to.max(self.state.start);
        let skipped = self.finish(self.state.floor, to);
        let again = self.done.remove(to, self.state.next) + (self.state.floor - to).max(0) as u64;
        self.state.floor = self.state.floor.min(to);
        check!(self.state.floor >= self.state.start, CursorFloor, "{} before {}", self.state.floor, self.state.start);
        Ok(skipped + again)
    }

    pub(super) fn move_start(&mut self, start: i64) -> Result<u64, AckSetRejection> {
        if !(0..=self.state.next).contains(&start) {
            return Err(AckSetRejection::OutOfRange);
        }
        self.state.start = self.state.start.max(start);
        let start = self.state.start;
        let dead: Vec<i64> = self.outbox.dead.range(..start).map(|(offset, _)| *offset).collect();
        for offset in dead {
            self.outbox.drop_dead(offset);
            self.touched.insert(Key::Dead(offset));
        }
        let gone = self.finish(self.state.floor, start);
        check!(self.state.floor >= start, CursorFloor, "{} before the log's start {start}", self.state.floor);
        Ok(gone)
    }

    /// The offsets of `ranges` that are neither settled nor dead.
    fn live_of(&self, ranges: &[(i64, i64)]) -> Result<Vec<i64>, AckSetRejection> {
        let span = ranges.iter().map(|(from, to)| (to - from) as u64).fold(0, u64::saturating_add);
        if span > limits::CURSOR_SETTLE_MAX as u64 {
            return Err(AckSetRejection::TooMany);
        }
        let open = ranges.iter().flat_map(|(from, to)| self.done.gaps((*from).max(self.state.floor), *to));
        Ok(open.flat_map(|(from, to)| from..to).filter(|offset| !self.outbox.dead.contains_key(offset)).collect())
    }

    /// Checks that there is memory for the metadata of `messages` more messages.
    /// An append asks before it assigns offsets.
    ///
    /// # Errors
    /// [`AckSetRejection::Full`].
    pub fn has_room(&self, messages: usize) -> Result<(), AckSetRejection> {
        let after = self.bytes().saturating_add(messages.saturating_mul(limits::CURSOR_MESSAGE_BYTES));
        if messages > 0 && after > limits::CURSOR_BYTES_MAX { Err(AckSetRejection::Full) } else { Ok(()) }
    }
}
