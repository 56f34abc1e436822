//! Decides which deliveries get the redelivered flag.
//!
//! Invariant: every message that any leader may have delivered is in this history.
use model::cursor::ackset::{OffsetSet, Ranges};

/// The most ranges that a leader passes to its successor. Beyond that, the last range covers the gaps too.
const RANGES_MAX: usize = 4_096;

/// The messages that may have been delivered.
#[derive(Default)]
pub(super) struct DeliveryHistory {
    /// All messages below this offset have been settled, and count as redelivered if a seek restores them.
    settled_below: i64,
    /// The ascending ranges that earlier leaders may have delivered.
    inherited: Vec<(i64, i64)>,
    /// The offsets that this leader has delivered.
    pub(super) own: OffsetSet,
}

impl DeliveryHistory {
    pub(super) fn inherit(&mut self, ranges: Vec<(i64, i64)>) {
        self.inherited = ranges;
    }

    pub(super) fn note_floor(&mut self, floor: i64) {
        if floor > self.settled_below {
            self.settled_below = floor;
            self.own.remove(0, floor);
        }
    }

    /// Records a delivery, and returns whether the message may have been delivered before.
    pub(super) fn note_delivery(&mut self, offset: i64) -> bool {
        let range = self.inherited.get(self.inherited.partition_point(|(_, end)| *end <= offset));
        let is_inherited = range.is_some_and(|(first, _)| *first <= offset);
        self.own.insert(offset, offset + 1) == 0 || is_inherited || offset < self.settled_below
    }

    /// Returns the whole history, for the next leader.
    pub(super) fn ranges(&self) -> Ranges {
        let own = std::iter::successors(self.own.next_run(0), |(_, end)| self.own.next_run(*end));
        let mut all: Vec<(i64, i64)> =
            own.chain(self.inherited.iter().copied()).chain([(0, self.settled_below)]).collect();
        all.sort_unstable();

        let mut joined: Vec<(i64, i64)> = Vec::new();
        for (first, end) in all {
            let is_full = joined.len() >= RANGES_MAX;
            match joined.last_mut() {
                Some(last) if first <= last.1 || is_full => last.1 = last.1.max(end),
                _ => joined.push((first, end)),
            }
        }
        Ranges::of(joined)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn successor(history: &DeliveryHistory) -> DeliveryHistory {
        DeliveryHistory { inherited: history.ranges().within(i64::MAX).unwrap(), ..DeliveryHistory::default() }
    }

    #[test]
    fn the_history_survives_several_transfers() {
        let mut first = DeliveryHistory::default();
        assert_eq!([0, 1, 2, 7, 7].map(|offset| first.note_delivery(offset)), [false, false, false, false, true]);
        first.note_floor(2);
        let mut second = successor(&first);
        assert!(!second.note_delivery(5));

        let mut third = successor(&second);
        let flagged: Vec<i64> = (0..10).filter(|offset| third.note_delivery(*offset)).collect();
        assert_eq!(flagged, [0, 1, 2, 5, 7]);
    }

    #[test]
    fn too_many_ranges_are_joined_and_none_is_dropped() {
        let mut history = DeliveryHistory::default();
        let end = 4 * RANGES_MAX as i64;
        (1..end).step_by(2).for_each(|offset| _ = history.note_delivery(offset));

        let mut next = successor(&history);
        assert!(next.inherited.len() <= RANGES_MAX);
        assert!((1..end).step_by(2).all(|offset| next.note_delivery(offset)));
        assert!(!next.note_delivery(2) && !next.note_delivery(end));
    }
}
