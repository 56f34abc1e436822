//! How long a topic keeps records: where the log start may move to, and how far apart checkpoints should be.
//! The unit is what lies between two checkpoints, which is to Flotilla what a segment is to Kafka: deleted whole or
//! not. Invariant: no record is chosen that is younger than `retention.ms`, and the newest `retention.bytes` stay.
//! Nor is a record from the last stable offset on, which committed readers could not read yet.

use crate::limits;
use crate::partition::{Mark, NO_TIMESTAMP, PartitionMachine, State};
use crate::planted::{self, Bug};
use crate::stream::{StreamState, mirror};

/// The retention configs of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// `retention.ms`; none is for ever.
    pub ms: Option<i64>,
    /// The same without the limits of [`Self::within`].
    pub topic_ms: Option<i64>,
    /// `retention.bytes`; none is no limit.
    pub bytes: Option<u64>,
    /// How far apart checkpoints should be.
    pub segment: Segment,
}

/// The distance of two checkpoints: whichever is reached first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Bytes of entries.
    pub bytes: u64,
    /// Time between the first and the last entry by the leaders' clocks, ms.
    pub ms: i64,
}

impl Default for Segment {
    fn default() -> Self {
        Segment { bytes: limits::SEGMENT_BYTES_MAX, ms: i64::MAX }
    }
}

impl Rules {
    /// Takes the four configs as Kafka writes them, with -1 for no limit. Segments shrink to an eighth of the retention
    /// limits, within fixed bounds, so that the log exceeds those limits only a little.
    pub fn new(retention_ms: i64, retention_bytes: i64, segment_ms: i64, segment_bytes: i64) -> Self {
        let ms = Some(retention_ms).filter(|ms| *ms >= 0);
        let bytes = u64::try_from(retention_bytes).ok();
        let eighth = |limit: u64| limit / 8;
        let segment_bytes = u64::try_from(segment_bytes).unwrap_or(u64::MAX).min(bytes.map_or(u64::MAX, eighth));
        let segment_ms = segment_ms.min(ms.map_or(i64::MAX, |ms| ms / 8));
        let segment = Segment {
            bytes: segment_bytes.clamp(limits::SEGMENT_BYTES_MIN, limits::SEGMENT_BYTES_MAX),
            ms: segment_ms.max(limits::SEGMENT_MS_MIN),
        };
        Rules { ms, topic_ms: ms, bytes, segment }
    }

    /// These rules with further limits in time and in bytes. The lower limit counts.
    #[must_use]
    pub fn within(self, ms: Option<i64>, bytes: Option<i64>) -> Self {
        let lower = |own: Option<i64>, other: Option<i64>| own.into_iter().chain(other).min().unwrap_or(-1);
        let bytes = lower(self.bytes.map(u64::cast_signed), bytes);
        let lowered = Self::new(lower(self.ms, ms), bytes, self.segment.ms, self.segment.bytes.cast_signed());
        Self { topic_ms: self.topic_ms, ..lowered }
    }

    /// These rules without the stream's own age while it uses TTLs: only its leader can spare the records that never
    /// expire, and write markers.
    #[must_use]
    pub fn for_stream(self, stream: &StreamState) -> Self {
        if stream.uses_ttls() { Self { ms: self.topic_ms, ..self } } else { self }
    }

    /// The offset up to which age and size delete a log at `now_ms`, unless a cursor needs its records. `marks` are the
    /// checkpoints of the log, oldest first.
    pub fn expired<'a>(
        &self,
        now_ms: i64,
        machine: &PartitionMachine,
        marks: impl Iterator<Item = &'a Mark>,
    ) -> Option<i64> {
        // A compacted log has a mark for each relocated range, and usually no limit that would need those marks.
        let rules = self.for_stream(machine.stream());
        if rules.ms.is_none() && rules.bytes.is_none() {
            return None;
        }

        let marks = machine.retention_marks(marks);
        let expired = rules.log_start(now_ms, machine.state(), marks.iter())?;
        Some(expired.min(machine.last_stable_offset()).min(mirror::retention_hold(machine.stream())))
    }

    /// Where the log start should move to at `now_ms`, if it should: a mark's offset, or the end when everything is too
    /// old. `marks` are the checkpoints of the log, oldest first.
    pub fn log_start<'a>(
        &self,
        now_ms: i64,
        state: &State,
        marks: impl DoubleEndedIterator<Item = &'a Mark>,
    ) -> Option<i64> {
        let oldest = self.ms.map_or(i64::MIN, |ms| now_ms.saturating_sub(ms));
        if state.next_offset > state.log_start && state.max_timestamp != NO_TIMESTAMP && state.max_timestamp < oldest {
            return Some(state.next_offset);
        }
        let expired = |mark: &Mark| mark.newest().is_some_and(|newest| newest < oldest);
        let surplus = |mark: &Mark| {
            let kept = state.log_bytes.saturating_sub(mark.position);
            let slack = if planted::is(Bug::RetentionBoundary) { self.segment.bytes } else { 0 };
            self.bytes.is_some_and(|bytes| kept + slack >= bytes)
        };
        let new = |mark: &&Mark| mark.next_offset > state.log_start;
        // Among checkpoints at the same offset only the newest counts, because the log would be purged up to it.
        let mut newer = None;
        let whole = |mark: &&Mark| newer.replace(mark.next_offset) != Some(mark.next_offset);
        let mut places = marks.rev().take_while(new).filter(whole);
        places.find(|mark| expired(mark) || surplus(mark)).map(|mark| mark.next_offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::At;
    use crate::command::Payload;
    use crate::partition::{MovedBatch, Out, Relocation};
    use crate::record::{NO_HORIZON, sample_batch, sample_facts, thinned_batch};
    use crate::testing::open_from;

    fn marks() -> Vec<Mark> {
        let mark = |n: i64| Mark {
            index: n as u64 * 10,
            next_offset: n * 100,
            max_timestamp: n * 1_000,
            position: n as u64 * 1_000,
            ..Mark::default()
        };
        (1..=5).map(mark).collect()
    }

    fn state() -> State {
        State { next_offset: 550, max_timestamp: 5_500, log_bytes: 5_500, ..State::default() }
    }

    fn start(rules: Rules, now_ms: i64, log_start: i64) -> Option<i64> {
        rules.log_start(now_ms, &State { log_start, ..state() }, marks().iter())
    }

    #[test]
    fn time_deletes_what_is_older_and_nothing_else() {
        let rules = Rules::new(1_000, -1, i64::MAX, i64::MAX);
        assert_eq!(start(rules, 2_000, 0), None, "just as old as allowed");
        assert_eq!(start(rules, 2_001, 0), Some(100));
        assert_eq!(start(rules, 4_500, 0), Some(300));
        assert_eq!(start(rules, 4_500, 300), None, "done already");
        assert_eq!(start(rules, 6_500, 0), Some(500));
        assert_eq!(start(rules, 6_501, 0), Some(550), "everything");
        assert_eq!(start(rules, 6_501, 550), None, "nothing is left");
    }

    #[test]
    fn size_keeps_at_least_what_it_says() {
        let bytes = |bytes| start(Rules::new(-1, bytes, i64::MAX, i64::MAX), i64::MAX, 0);
        assert_eq!(bytes(5_000), None);
        assert_eq!(bytes(4_500), Some(100));
        assert_eq!(bytes(4_499), Some(100));
        assert_eq!(bytes(3_500), Some(200));
        assert_eq!(bytes(0), Some(500), "the newest part stays, as Kafka's active segment does");
        assert_eq!(bytes(-1), None);
    }

    #[test]
    fn bytes_written_only_by_retries_do_not_count_as_retained() {
        let mut marks = marks();
        let retries = Mark { position: 3_000, ..marks[1] };
        marks.insert(2, retries);
        let rules = Rules::new(-1, 3_000, i64::MAX, i64::MAX);
        assert_eq!(rules.log_start(0, &state(), self::marks().iter()), Some(200));
        assert_eq!(
            rules.log_start(0, &state(), marks.iter()),
            Some(100),
            "2,500 bytes would be left behind the retries"
        );
    }

    #[test]
    fn the_stricter_limit_counts() {
        let rules = Rules::new(1_000, 3_500, i64::MAX, i64::MAX);
        assert_eq!(start(rules, 0, 0), Some(200));
        assert_eq!(start(rules, 5_500, 0), Some(400));
    }

    #[test]
    fn batches_without_a_time_age_by_the_leaders_clock() {
        let rules = Rules::new(1_000, -1, i64::MAX, i64::MAX);
        let mark = Mark { max_timestamp: NO_TIMESTAMP, leader_ts: 7_000, next_offset: 3, ..Mark::default() };
        let state = State { max_timestamp: NO_TIMESTAMP, next_offset: 9, ..State::default() };
        assert_eq!(rules.log_start(8_000, &state, [mark].iter()), None);
        assert_eq!(rules.log_start(8_001, &state, [mark].iter()), Some(3));
    }

    /// A log with a mark behind each record.
    #[derive(Default)]
    struct Log {
        machine: PartitionMachine,
        marks: Vec<Mark>,
    }

    impl Log {
        /// One record for each timestamp, written at 100, 200, ...
        fn of(times: &[i64]) -> Self {
            let mut log = Log::default();
            for (now, time) in (100..).step_by(100).zip(times) {
                log.apply(Payload::append(now, vec![sample_batch(&sample_facts(1, *time), 0)]));
                log.marks.push(Mark::of(log.machine.state(), now));
            }
            log
        }

        fn apply(&mut self, payload: Payload) {
            let at = At { index: self.machine.applied().0 + 1, term: 1, leader_ts: 0 };
            self.machine.apply(at, &payload, &mut Out::default());
        }

        /// Where the log start should move to at each of these times, when records are kept for 1,000 ms.
        fn starts<const N: usize>(&self, times: [i64; N]) -> [Option<i64>; N] {
            let rules = Rules::new(1_000, -1, i64::MAX, i64::MAX);
            times.map(|now_ms| rules.expired(now_ms, &self.machine, self.marks.iter()))
        }
    }

    #[test]
    fn a_record_from_the_future_that_was_deleted_keeps_nothing() {
        let mut log = Log::of(&[100, i64::MAX, 300, 390]);
        assert_eq!(log.starts([9_000]), [Some(1)], "the record is there, and young");
        log.apply(Payload::log_start(0, 2));
        assert_eq!(log.starts([1_300, 1_301, 1_400, 1_401]), [None, Some(3), Some(3), Some(4)]);
    }

    #[test]
    fn age_and_size_stop_at_an_open_transaction() {
        let mut log = Log::of(&[100, 200, 300, 400]);
        log.machine = open_from(2, &log.machine);
        assert_eq!(log.starts([1_101, 1_301, 9_000]), [Some(1), Some(2), Some(2)]);
        assert_eq!(Rules::new(-1, 0, i64::MAX, i64::MAX).expired(0, &log.machine, log.marks.iter()), Some(2));
    }

    #[test]
    fn moved_records_without_a_time_are_as_old_as_the_checkpoint_behind_them() {
        let mut log = Log::of(&[NO_TIMESTAMP; 4]);
        let moved = |base| MovedBatch {
            bytes: thinned_batch(&sample_facts(1, NO_TIMESTAMP), base, 1, 0),
            horizon_ms: NO_HORIZON,
        };
        log.apply(Relocation { after: 0, from: 0, to: 2, batches: vec![moved(0), moved(1)] }.payload(0));
        log.marks.remove(1);
        assert_eq!(log.starts([1_300, 1_301, 1_401]), [None, Some(3), Some(4)]);
        log.marks.clear();
        assert_eq!(log.starts([i64::MAX]), [None], "the age is unknown");
    }

    #[test]
    fn moved_records_stay_until_the_newer_records_reach_the_size_limit() {
        let mut log = Log::of(&[100; 5]);
        let record_bytes = log.marks[0].position.cast_signed();
        let moved = MovedBatch { bytes: thinned_batch(&sample_facts(1, 100), 2, 1, 0), horizon_ms: NO_HORIZON };
        log.apply(Relocation { after: 0, from: 0, to: 3, batches: vec![moved] }.payload(0));

        let start = |bytes| Rules::new(-1, bytes, i64::MAX, i64::MAX).expired(0, &log.machine, log.marks.iter());
        assert_eq!(start(2 * record_bytes + 1), None);
        assert_eq!(start(2 * record_bytes), Some(3));
    }

    #[test]
    fn the_replaced_part_of_a_moved_range_does_not_count_as_retained() {
        let mut log = Log::default();
        for _ in 0..5 {
            log.apply(Payload::append(100, vec![sample_batch(&sample_facts(1, 100), 10_000)]));
            log.marks.push(Mark::of(log.machine.state(), 100));
        }
        let moved =
            |base| MovedBatch { bytes: thinned_batch(&sample_facts(1, 100), base, 1, 10_000), horizon_ms: NO_HORIZON };
        log.apply(Relocation { after: 0, from: 0, to: 4, batches: (0..4).map(moved).collect() }.payload(0));
        log.apply(Relocation { after: 1, from: 0, to: 3, batches: (0..3).map(moved).collect() }.payload(0));

        let start = |bytes| Rules::new(-1, bytes, i64::MAX, i64::MAX).expired(0, &log.machine, log.marks.iter());
        assert_eq!(start(25_000), None, "only about 20,000 bytes follow offset 3");
        assert_eq!(start(1), Some(4));
    }

    #[test]
    fn hints_stay_within_an_eighth_of_the_limits() {
        let segment = |ms, bytes, segment_ms, segment_bytes| Rules::new(ms, bytes, segment_ms, segment_bytes).segment;
        assert_eq!(segment(-1, -1, 604_800_000, 1 << 30), Segment { bytes: 16 << 20, ms: 604_800_000 });
        assert_eq!(segment(80_000, 80 << 20, 604_800_000, 1 << 30), Segment { bytes: 10 << 20, ms: 10_000 });
        assert_eq!(segment(0, 0, 0, 0), Segment { bytes: limits::SEGMENT_BYTES_MIN, ms: limits::SEGMENT_MS_MIN });
        assert_eq!(segment(-1, -1, 5_000, 1 << 20), Segment { bytes: 1 << 20, ms: 5_000 });
    }
}
