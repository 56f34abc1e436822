//! Decides when the log of a compacted topic is worth a pass, and up to which offset. It follows Kafka's log cleaner,
//! with checkpoints for segments: records after the newest checkpoint are never compacted.
//! Invariant: no record younger than `min.compaction.lag.ms` is chosen, and none from the last stable offset on.

use crate::partition::{Mark, PartitionMachine};
use crate::planted::{self, Bug};
use crate::stream::mirror;

/// A pass that frees this share of the bytes it reads is always worth it. The rest is written again on every replica.
const FREED_SHARE: f64 = 0.5;
/// The assumed size of a message. An average would mislead in a log that consists mostly of acknowledgements.
const MESSAGE_BYTES: u128 = 1_024;

/// The compaction configs of a topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rules {
    /// `min.cleanable.dirty.ratio`.
    pub dirty_ratio_min: f64,
    /// `min.compaction.lag.ms`.
    pub lag_ms_min: i64,
    /// `max.compaction.lag.ms`.
    pub lag_ms_max: i64,
    /// `delete.retention.ms`.
    pub tombstone_ms: i64,
}

/// A part of a log that may be compacted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Work {
    /// The offset after the last record that may be removed.
    /// A batch always stays at the end of the log, so that readers reach the end.
    pub end: i64,
    /// Bytes that were compacted before and must be moved again.
    pub clean_bytes: u64,
    /// Bytes that were never compacted.
    pub dirty_bytes: u64,
    /// Whether the pass must start to meet `max.compaction.lag.ms`, or the bound on aborted transactions.
    pub overdue: bool,
}

impl Work {
    /// Which part of the bytes was never compacted.
    pub fn dirty_ratio(&self) -> f64 {
        self.dirty_bytes as f64 / (self.clean_bytes + self.dirty_bytes).max(1) as f64
    }

    /// Bytes that are read, and freed if nothing of them is kept.
    pub fn bytes(&self) -> u64 {
        self.clean_bytes + self.dirty_bytes
    }
}

/// Whether a pass may end at `mark`. The batch before an open transaction stays in place: readers learn from it where
/// the stable log ends, and it may be aborted, which a moved batch cannot be.
fn is_stable(machine: &PartitionMachine, mark: &Mark) -> bool {
    let last_stable = machine.last_stable_offset();
    let is_held = mark.next_offset > mirror::compaction_hold(machine.stream());
    !is_held && (mark.next_offset < last_stable || last_stable == machine.next_offset())
}

/// A pass drops aborted records. One that only saves space ends by this offset, so that the share groups which read
/// such records lose none. Retention waits only for the groups that pin.
fn spared_from(machine: &PartitionMachine, only_pins: bool) -> i64 {
    if planted::is(Bug::HeldAbortedDropped) {
        return i64::MAX;
    }
    let unfinished = machine.stream().oldest_of_uncommitted(machine.extent(), only_pins);
    unfinished.filter(|oldest| *oldest < machine.transactions().aborted_end()).unwrap_or(i64::MAX)
}

/// The pass that lets a log forget `aborted_min` aborted transactions or more, whatever else it frees. It ends at a
/// marker and not at a checkpoint: in a large log all may follow the newest one, and rejected writers cause no next.
pub fn crowded(aborted_min: usize, machine: &PartitionMachine) -> Option<Work> {
    if machine.transactions().aborted_count() < aborted_min {
        return None;
    }
    let hold = mirror::compaction_hold(machine.stream());
    let markers = || machine.stable_abort_markers().filter(move |offset| *offset <= hold);
    let end = markers().next_back()?;
    let (clean_bytes, dirty_bytes) = (machine.moved().bytes(), machine.in_place_bytes(None));
    let is_enough = markers().count() >= aborted_min;
    is_enough.then_some(Work { end, clean_bytes, dirty_bytes, overdue: true })
}

/// The used offsets from the log start up to `mark`, but at least 1. `None` if the start has reached `mark`.
fn used_offsets(machine: &PartitionMachine, mark: &Mark) -> Option<u128> {
    let begin = machine.log_start();
    (begin < mark.next_offset).then(|| u128::from(machine.gaps.used(begin, mark.next_offset).max(1)))
}

/// For a log that retention would delete up to `expired` if no cursor needed messages there: returns the checkpoint up
/// to which the log can go once those messages are moved, and a low estimate of their bytes.
pub fn held_back<'a>(
    expired: i64,
    machine: &PartitionMachine,
    marks: impl DoubleEndedIterator<Item = &'a Mark>,
) -> Option<(Mark, u64)> {
    machine.needed_from().filter(|needed| *needed < expired)?;
    let end = expired.min(spared_from(machine, true));
    let mark = marks.rev().find(|mark| mark.next_offset <= end && is_stable(machine, mark))?;
    let begin = machine.log_start();
    let offsets = used_offsets(machine, mark)?;
    let needed = u128::from(machine.needed_in(begin, mark.next_offset));
    let bytes = u128::from(machine.moved().bytes() + machine.in_place_bytes(Some(mark)));
    let left = (bytes * needed / offsets).min(needed * MESSAGE_BYTES);
    let left = u64::try_from(left).unwrap_or(u64::MAX);
    (!machine.is_covered_by(mark)).then_some((*mark, left))
}

/// For a log with a stream or named cursors: returns the checkpoint up to which it can go once its present records are
/// moved, and a low estimate of their bytes. That frees removed records and the commands of cursors.
pub fn present<'a>(machine: &PartitionMachine, marks: impl Iterator<Item = &'a Mark>) -> Option<(Mark, u64)> {
    let stream = machine.stream();
    let end = spared_from(machine, false);
    let newest = marks.filter(|mark| mark.next_offset <= end && is_stable(machine, mark)).last();
    let mark = newest.filter(|mark| stream.cost.since(0) > 0 && !machine.is_covered_by(mark))?;
    let begin = machine.log_start();
    let offsets = used_offsets(machine, mark)?;

    let in_place = machine.in_place_bytes(Some(mark)).saturating_sub(stream.cost.since(begin.max(machine.clean().end)));
    let left =
        u128::from(machine.moved().bytes() + in_place) * u128::from(stream.count(begin, mark.next_offset)) / offsets;
    Some((*mark, u64::try_from(left).unwrap_or(u64::MAX)))
}

/// The part of the log that is compacted already. Another pass drops the tombstones that have expired there.
pub fn compacted(machine: &PartitionMachine) -> Option<Work> {
    let end = machine.clean().end;
    let is_movable = end > machine.log_start() && is_stable(machine, &Mark { next_offset: end, ..Mark::default() });
    is_movable.then_some(Work { end, clean_bytes: machine.moved().bytes(), dirty_bytes: 0, overdue: false })
}

/// The log up to `mark`, with the bytes that count toward a disk quota.
pub fn retained_upto(machine: &PartitionMachine, mark: &Mark) -> Work {
    let end = mark.next_offset;
    let clean_bytes = if end >= machine.clean().end {
        machine.moved().bytes()
    } else {
        machine.moved().rows().take_while(|row| row.from < end).map(|row| row.bytes).sum()
    };
    Work { end, clean_bytes, dirty_bytes: machine.in_place_bytes(Some(mark)), overdue: false }
}

impl Rules {
    /// The part of the log that may be compacted at `now_ms`. `marks` are its checkpoints, oldest first.
    pub fn work<'a>(
        &self,
        now_ms: i64,
        machine: &PartitionMachine,
        marks: impl DoubleEndedIterator<Item = &'a Mark>,
    ) -> Option<Work> {
        let begin = machine.log_start().max(machine.clean().end);
        let dirty = |mark: &&Mark| (begin + 1..=machine.next_offset()).contains(&mark.next_offset);
        let oldest = now_ms.saturating_sub(self.lag_ms_min);
        let passed = |mark: &Mark| machine.dated(mark).newest().is_some_and(|newest| newest <= oldest);
        let old = |mark: &&Mark| self.lag_ms_min == 0 || passed(mark);
        let mut dirty = marks.filter(dirty).filter(|mark| is_stable(machine, mark));
        // The records before the first checkpoint are at least as old as it is.
        // Half of the maximum lag is left for the pass.
        let first = dirty.next().filter(old)?;
        let overdue = now_ms.saturating_sub(first.leader_ts) >= self.lag_ms_max / 2;
        let last = dirty.rfind(old).unwrap_or(first);
        let (clean_bytes, dirty_bytes) = (machine.moved().bytes(), machine.in_place_bytes(Some(last)));
        Some(Work { end: last.next_offset, clean_bytes, dirty_bytes, overdue })
    }

    /// The age at which a segment must be closed, so that its records can be compacted within the maximum lag.
    pub fn segment_ms_max(&self) -> i64 {
        self.lag_ms_max / 4
    }

    /// Whether `work` is overdue or dirty enough for a pass.
    pub fn is_due(&self, work: &Work) -> bool {
        work.overdue || work.dirty_ratio() >= self.dirty_ratio_min
    }

    /// The share of a log that a pass must free: half, or the dirty ratio if that is lower.
    pub fn freed_share_min(&self) -> f64 {
        self.dirty_ratio_min.min(FREED_SHARE)
    }

    /// Whether a pass that leaves `left` of `before` bytes frees enough.
    pub fn is_worth_it(&self, before: u64, left: u64) -> bool {
        let freed = before.saturating_sub(left);
        freed as f64 >= before as f64 * self.freed_share_min() && (freed > 0 || before == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::At;
    use crate::command::Payload;
    use crate::partition::{AbortedTransaction, Out, Write};
    use crate::record::{sample_batch, sample_facts};
    use crate::testing::open_from;

    const RULES: Rules = Rules { dirty_ratio_min: 0.5, lag_ms_min: 0, lag_ms_max: i64::MAX, tombstone_ms: 0 };

    /// Ten batches of one record and 1,000 bytes at times 0, 100, ..., with a mark behind each third.
    fn log() -> (PartitionMachine, Vec<Mark>) {
        log_of(|place| place * 100)
    }

    fn log_of(time: fn(i64) -> i64) -> (PartitionMachine, Vec<Mark>) {
        let (mut machine, mut marks) = (PartitionMachine::new(), Vec::new());
        for place in 0..10 {
            let batch = sample_batch(&sample_facts(1, time(place)), 1_000);
            let (at, payload) = (place * 100 + 7, Payload::append(place * 100 + 7, vec![batch]));
            machine.apply(At { index: place as u64 + 1, term: 1, leader_ts: at }, &payload, &mut Out::default());
            if place % 3 == 2 {
                marks.push(Mark::of(machine.state(), at));
            }
        }
        (machine, marks)
    }

    fn end(rules: Rules, now_ms: i64) -> Option<i64> {
        let (machine, marks) = log();
        rules.work(now_ms, &machine, marks.iter()).map(|work| work.end)
    }

    #[test]
    fn everything_up_to_the_newest_checkpoint_that_is_old_enough() {
        assert_eq!(end(RULES, 0), Some(9));
        assert_eq!(end(Rules { lag_ms_min: 300, ..RULES }, 499), None);
        assert_eq!(end(Rules { lag_ms_min: 300, ..RULES }, 500), Some(3));
        assert_eq!(end(Rules { lag_ms_min: 300, ..RULES }, 1_100), Some(9));
    }

    #[test]
    fn a_record_from_the_future_that_was_deleted_holds_nothing_up() {
        let (mut machine, marks) = log_of(|place| if place == 0 { i64::MAX } else { place * 100 });
        let rules = Rules { lag_ms_min: 300, ..RULES };
        let end = |machine: &_, now_ms| rules.work(now_ms, machine, marks.iter()).map(|work| work.end);
        assert_eq!(end(&machine, 9_000), None, "the record is there, and young");
        machine.apply(At { index: 11, term: 1, leader_ts: 0 }, &Payload::log_start(0, 1), &mut Out::default());
        assert_eq!([506, 507, 1_107].map(|now_ms| end(&machine, now_ms)), [None, Some(3), Some(9)]);
    }

    #[test]
    fn a_checkpoint_at_the_end_of_the_log_counts() {
        let (machine, mut marks) = log();
        marks.push(Mark::of(machine.state(), 0));
        assert_eq!(RULES.work(0, &machine, marks.iter()).map(|work| work.end), Some(10));
        let rules = Rules { lag_ms_max: 1_000, ..RULES };
        let is_overdue = |now_ms| rules.work(now_ms, &machine, marks[3..].iter()).unwrap().overdue;
        assert_eq!([499, 500].map(is_overdue), [false, true]);
    }

    #[test]
    fn a_pass_ends_before_the_last_stable_batch() {
        let (machine, marks) = log();
        let end = |last_stable| RULES.work(0, &open_from(last_stable, &machine), marks.iter()).map(|work| work.end);
        assert_eq!([3, 4, 6, 7, 9].map(end), [None, Some(3), Some(3), Some(6), Some(6)]);
    }

    #[test]
    fn many_aborted_transactions_force_a_pass_up_to_the_last_stable_marker() {
        let aborted = [1, 4, 8].map(|marker_offset| {
            Write::Aborted(AbortedTransaction { producer_id: 2, first_offset: marker_offset - 1, marker_offset })
        });
        let mut machine = PartitionMachine::restore(log().0.rows().into_iter().chain(aborted));
        let end = |aborted_min, machine: &PartitionMachine| crowded(aborted_min, machine).map(|work| work.end);
        assert_eq!([3, 4].map(|aborted_min| end(aborted_min, &machine)), [Some(8), None]);
        assert_eq!([2, 3].map(|aborted_min| end(aborted_min, &open_from(5, &machine))), [Some(4), None]);

        machine.apply(At { index: 11, term: 1, leader_ts: 0 }, &Payload::log_start(0, 1), &mut Out::default());
        let aborted = machine.transactions().aborted_count();
        assert_eq!((aborted, end(3, &machine)), (3, None), "a deleted one needs no pass");
    }

    #[test]
    fn half_must_go_or_what_the_ratio_asks_for() {
        let worth = |dirty_ratio_min, left| Rules { dirty_ratio_min, ..RULES }.is_worth_it(1_000, left);
        assert!(worth(0.5, 500) && !worth(0.5, 501));
        assert!(worth(0.9, 500) && !worth(0.9, 501));
        assert!(worth(0.01, 990) && !worth(0.01, 991));
        assert!(worth(0.0, 999) && !worth(0.0, 1_000));
        assert!(RULES.is_worth_it(0, 0), "nothing is left there to be read, and all of it can go");
    }

    #[test]
    fn compaction_is_due_after_the_maximum_lag_regardless_of_the_ratio() {
        let (machine, marks) = log();
        let rules = Rules { dirty_ratio_min: 2.0, lag_ms_max: 1_000, ..RULES };
        let work = |now_ms| rules.work(now_ms, &machine, marks.iter()).unwrap();
        assert!(!rules.is_due(&work(706)) && rules.is_due(&work(707)));
    }

    #[test]
    fn the_ratio_counts_what_was_never_compacted() {
        let (machine, marks) = log();
        let work = RULES.work(0, &machine, marks.iter()).unwrap();
        assert_eq!((work.clean_bytes, work.dirty_ratio()), (0, 1.0));
        assert!((9_000..10_500).contains(&work.dirty_bytes), "{work:?}");
        assert!(!RULES.is_due(&Work { clean_bytes: work.dirty_bytes + 1, ..work }));
    }
}
