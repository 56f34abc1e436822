//! Exactly-once dead-lettering. The source numbers its dead letters for each target and sends them in order; the
//! target's [`Inbox`] ignores numbers that it has seen, so any leader may send a dead letter again.
//! Invariants: a message leaves the outbox when all its targets have it; a target never gets one number for two dead
//! letters, even from a cursor that was closed and reopened ([`before`]).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::command::{AckSetRejection, CursorId, DeadLetter, Reason};
use crate::check;
use crate::limits;

/// The memory of a dead message, and of each of its dead letters: two tree entries each.
const DEAD_BYTES: usize = 128;
const LETTER_BYTES: usize = 96;

/// A dead message that has not reached all its targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dead {
    pub reason: Reason,
    /// How often the message had failed.
    pub failures: u32,
    /// The dead letters still to send; `None` until the targets are resolved.
    pub letters: Option<Vec<DeadLetter>>,
}

/// The number after which the entry at `index` starts counting for a new target. No earlier entry has used a higher
/// number, because each numbers fewer than 65,536 dead letters per target.
fn before(index: u64) -> u64 {
    index.saturating_sub(1) << 16
}

/// The letters to one target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sequence {
    last: u64,
    pending: BTreeMap<u64, i64>,
}

/// A dead letter to send, with the numbers by which the target detects duplicates and gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sending {
    pub offset: i64,
    pub number: u64,
    /// The lowest number that is still to be sent: those below have arrived, or will never be sent.
    pub lowest: u64,
}

/// The dead messages of a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Outbox {
    pub(super) dead: BTreeMap<i64, Dead>,
    unresolved: BTreeSet<i64>,
    sequences: BTreeMap<CursorId, Sequence>,
    letters: usize,
}

impl Outbox {
    pub(super) fn kill(&mut self, offset: i64, reason: Reason, failures: u32) {
        let before = self.dead.insert(offset, Dead { reason, failures, letters: None });
        check!(before.is_none(), DeadLetterOnce, "{offset} was dead already: {before:?}");
        self.unresolved.insert(offset);
    }

    /// Numbers a letter for each target in the entry at `index`, unless that was done before.
    pub(super) fn resolve(
        &mut self,
        index: u64,
        offset: i64,
        targets: &[CursorId],
    ) -> Result<Vec<DeadLetter>, AckSetRejection> {
        let dead = self.dead.get_mut(&offset).ok_or(AckSetRejection::NotDead)?;
        if let Some(letters) = &dead.letters {
            return Ok(letters.clone());
        }
        let distinct: BTreeSet<&CursorId> = targets.iter().collect();
        let new = targets.iter().filter(|target| !self.sequences.contains_key(target)).count();
        let fits = targets.len() <= limits::DEAD_TARGETS_MAX && self.sequences.len() + new <= limits::TARGETS_MAX;
        if distinct.len() < targets.len() || !fits {
            return Err(AckSetRejection::Targets);
        }
        let number = |target: &CursorId| {
            let begun = || Sequence { last: before(index), pending: BTreeMap::new() };
            let sequence = self.sequences.entry(*target).or_insert_with(begun);
            sequence.last += 1;
            let before = sequence.pending.insert(sequence.last, offset);
            check!(before.is_none(), DeadLetterOnce, "two letters {} to {target:?}", sequence.last);
            DeadLetter { target: *target, number: sequence.last }
        };
        let letters: Vec<DeadLetter> = targets.iter().map(number).collect();
        dead.letters = Some(letters.clone());
        self.letters += letters.len();
        self.unresolved.remove(&offset);
        Ok(letters)
    }

    /// Drops the dead letters to `target` up to number `through`. Returns the offsets of their messages.
    pub(super) fn sent(&mut self, target: CursorId, through: u64) -> Vec<i64> {
        let Some(sequence) = self.sequences.get_mut(&target) else { return Vec::new() };
        let later = through.checked_add(1).map(|next| sequence.pending.split_off(&next)).unwrap_or_default();
        let sent: Vec<i64> = std::mem::replace(&mut sequence.pending, later).into_values().collect();
        for offset in &sent {
            let letters = self.dead.get_mut(offset).and_then(|dead| dead.letters.as_mut());
            let before = letters.as_ref().map_or(0, |letters| letters.len());
            let after = letters.map_or(0, |letters| {
                letters.retain(|letter| letter.target != target);
                letters.len()
            });
            check!(before == after + 1, DeadLetterOnce, "{offset} had {before} letters, and now {after}");
            self.letters -= before - after;
        }
        sent
    }

    /// Whether the message is dead and has no dead letter left to send.
    pub(super) fn is_over(&self, offset: i64) -> bool {
        let letters = self.dead.get(&offset).and_then(|dead| dead.letters.as_ref());
        letters.is_some_and(Vec::is_empty)
    }

    /// Removes a dead message and its unsent dead letters.
    pub(super) fn drop_dead(&mut self, offset: i64) {
        self.unresolved.remove(&offset);
        for DeadLetter { target, number } in self.dead.remove(&offset).and_then(|dead| dead.letters).unwrap_or_default()
        {
            let held = self.sequences.get_mut(&target).and_then(|sequence| sequence.pending.remove(&number));
            check!(held == Some(offset), DeadLetterOnce, "letter {number} to {target:?} is of {held:?}, not {offset}");
            self.letters -= 1;
        }
    }

    pub(super) fn forget(&mut self, target: CursorId) -> Vec<i64> {
        let sent = self.sent(target, u64::MAX);
        self.sequences.remove(&target);
        sent
    }

    pub(super) fn last(&self, target: CursorId) -> Option<u64> {
        self.sequences.get(&target).map(|sequence| sequence.last)
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = CursorId> + '_ {
        self.sequences.keys().copied()
    }

    pub(super) fn unresolved(&self) -> impl Iterator<Item = i64> + '_ {
        self.unresolved.iter().copied()
    }

    pub(super) fn letters(&self) -> usize {
        self.letters
    }

    pub(super) fn sendings(&self, target: CursorId) -> impl Iterator<Item = Sending> + '_ {
        let pending = self.sequences.get(&target).map(|sequence| &sequence.pending).into_iter().flatten();
        let lowest = self.sequences.get(&target).and_then(|sequence| Some(*sequence.pending.first_key_value()?.0));
        pending.map(move |(number, offset)| Sending {
            offset: *offset,
            number: *number,
            lowest: lowest.unwrap_or(*number),
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.dead.len() * DEAD_BYTES + (self.letters + self.sequences.len()) * LETTER_BYTES
    }

    /// Restores a dead message. Returns false if its offset or one of its numbers is in use.
    pub(super) fn put_dead(&mut self, offset: i64, dead: Dead) -> bool {
        match &dead.letters {
            None => drop(self.unresolved.insert(offset)),
            Some(letters) => {
                self.letters += letters.len();
                for DeadLetter { target, number } in letters {
                    let sequence = self.sequences.entry(*target).or_default();
                    if sequence.pending.insert(*number, offset).is_some() {
                        return false;
                    }
                }
            }
        }
        self.dead.insert(offset, dead).is_none()
    }

    /// Restores a target's last number. Returns false if it is 0 or was set before.
    pub(super) fn put_last(&mut self, target: CursorId, last: u64) -> bool {
        last > 0 && std::mem::replace(&mut self.sequences.entry(target).or_default().last, last) == 0
    }

    /// Whether every pending number was given out, and every resolved message has dead letters left, to distinct
    /// targets.
    pub(super) fn is_sound(&self) -> bool {
        let numbered = |sequence: &Sequence| {
            let first = sequence.pending.first_key_value().is_none_or(|(number, _)| *number > 0);
            first && sequence.last > 0 && sequence.pending.last_key_value().is_none_or(|(n, _)| *n <= sequence.last)
        };
        let some = |dead: &Dead| {
            let Some(letters) = &dead.letters else { return true };
            let targets: BTreeSet<CursorId> = letters.iter().map(|letter| letter.target).collect();
            !letters.is_empty() && targets.len() == letters.len()
        };
        self.sequences.values().all(numbered) && self.dead.values().all(some)
    }
}

/// The last dead-letter number that a target has accepted from each source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inbox {
    last: BTreeMap<CursorId, u64>,
}

/// What the target does with a letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Taking {
    /// Append the dead letter.
    New,
    /// The dead letter is in the log already: report success.
    Duplicate,
    /// An earlier dead letter is missing, or the inbox has too many sources. The source must retry.
    Early,
}

impl Inbox {
    /// Restores an inbox from the last number of each source.
    pub(crate) fn from_sources(sources: impl Iterator<Item = (CursorId, u64)>) -> Self {
        Inbox { last: sources.collect() }
    }

    /// Judges dead letter `number` without recording it. `lowest` is the lowest number that `source` still has to send.
    pub fn judge(&self, source: CursorId, number: u64, lowest: u64) -> Taking {
        let last = self.last.get(&source).copied().unwrap_or_default();
        if number <= last {
            return Taking::Duplicate;
        }
        let next = last.saturating_add(1).max(lowest);
        let full = last == 0 && self.last.len() >= limits::SOURCES_MAX;
        if number > next || full { Taking::Early } else { Taking::New }
    }

    /// Judges a dead letter, and records its number if it is new.
    pub fn take(&mut self, source: CursorId, number: u64, lowest: u64) -> Taking {
        let taking = self.judge(source, number, lowest);
        if taking == Taking::New {
            let before = self.last.insert(source, number);
            check!(
                before.is_none_or(|last| last < number),
                DeadLetterOnce,
                "letter {number} of {source:?} after {before:?}"
            );
        }
        taking
    }

    /// Forgets a deleted source, and returns whether it was known.
    /// A dead letter still in flight from it could arrive twice.
    pub fn forget(&mut self, source: CursorId) -> bool {
        self.last.remove(&source).is_some()
    }

    /// The last number taken of each source.
    pub fn sources(&self) -> impl Iterator<Item = (CursorId, u64)> + '_ {
        self.last.iter().map(|(source, last)| (*source, *last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;

    #[test]
    fn numbers_go_up_though_a_cursor_is_closed_and_opened_again() {
        let [source, target] = [7, 8].map(|group| CursorId { group: GroupId(group), queue: 0 });
        let mut inbox = Inbox::default();
        for index in [5, 6] {
            let mut outbox = Outbox::default();
            (0..3).for_each(|offset| outbox.kill(offset, Reason::Rejected, 0));
            (0..3).for_each(|offset| drop(outbox.resolve(index, offset, &[target]).unwrap()));
            for Sending { number, lowest, .. } in outbox.sendings(target) {
                assert_eq!(inbox.take(source, number, lowest), Taking::New, "{number} of the entry at {index}");
            }
        }
    }
}
