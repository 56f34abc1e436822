//! How far the nodes' times were from the world's. The excuses for a time that is early or late rest on these readings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The manual's minute, within which a node goes by its own clock.
const TOLERANCE_MS: i64 = 60_000;

/// The times of one node, each in ms ahead of the world's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    pub node: u32,
    /// The machine's wall clock, and the node's own clock, which follows it gradually.
    pub machine_ms: i64,
    pub own_ms: i64,
    /// What the node expires by, and what it stamps by.
    pub earliest_ms: i64,
    pub latest_ms: i64,
}

impl Reading {
    pub fn is_off(&self) -> bool {
        is_wrong(self.earliest_ms) || is_wrong(self.latest_ms)
    }

    /// Whether a leader with these times makes something expire more than a minute early.
    pub fn expires_early(&self) -> bool {
        self.earliest_ms > TOLERANCE_MS || self.latest_ms < -TOLERANCE_MS
    }
}

fn is_wrong(ahead_ms: i64) -> bool {
    ahead_ms.abs() > TOLERANCE_MS
}

#[derive(Default)]
pub struct Clocks {
    /// For each second of the run, the least and the most that a time within the tolerance was ahead.
    tolerated: BTreeMap<u64, (i64, i64)>,
    /// The nodes that have had a wrong clock.
    wrong: BTreeSet<u32>,
    /// Whether a node has started with a wrong clock. A running node follows a jump too slowly for a run to show it.
    is_misled: bool,
    half_wrong_since: Option<Duration>,
    /// When a leader without a majority's time last stamped by a fast clock, and when one last expired by a slow one.
    pub stamped_late_at: Option<Duration>,
    pub expired_late_at: Option<Duration>,
    /// Whether any node without a majority's time has had a fast clock to stamp its clients' records by.
    pub has_fast_stamps: bool,
}

impl Clocks {
    /// Notes the times of a running node. `leads` is needed only for a reading that is off.
    pub fn note(&mut self, at: Duration, reading: Reading, leads: bool) {
        let Reading { node, machine_ms, own_ms, earliest_ms, latest_ms } = reading;
        for ahead_ms in [earliest_ms, latest_ms].into_iter().filter(|ahead_ms| !is_wrong(*ahead_ms)) {
            let (least, most) = self.tolerated.entry(at.as_secs()).or_insert((ahead_ms, ahead_ms));
            *least = ahead_ms.min(*least);
            *most = ahead_ms.max(*most);
        }

        self.is_misled |= is_wrong(own_ms);
        if is_wrong(machine_ms) || is_wrong(own_ms) {
            self.wrong.insert(node);
        }
        if self.is_misled && self.wrong.len() >= 2 {
            self.half_wrong_since.get_or_insert(at);
        }

        self.has_fast_stamps |= earliest_ms < latest_ms && is_wrong(latest_ms);
        if leads && earliest_ms < latest_ms {
            if is_wrong(latest_ms) {
                self.stamped_late_at = Some(at);
            }
            if is_wrong(earliest_ms) {
                self.expired_late_at = Some(at);
            }
        }
    }

    /// How much two nodes' times differed in this span, within the tolerance.
    pub fn difference(&self, from: Duration, until: Duration) -> Duration {
        let seconds = self.tolerated.range(from.as_secs()..).take_while(|(second, _)| **second <= until.as_secs());
        let ends = seconds.map(|(_, ends)| *ends).reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        Duration::from_millis(ends.map_or(0, |(least, most)| most.abs_diff(least)))
    }

    /// Whether nothing is promised by this time: a node has taken a wrong clock, and a second of at most four is wrong
    /// too.
    pub fn are_half_wrong(&self, by: Duration) -> bool {
        self.half_wrong_since.is_some_and(|since| since <= by)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, reading};

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn only_times_within_the_tolerance_count_as_a_difference() {
        let mut clocks = Clocks::default();
        for (second, node, ahead_ms) in [(1, 1, 0), (1, 2, -HOUR_MS), (2, 3, -3_000), (3, 1, 0)] {
            clocks.note(at(second), reading(node, ahead_ms, ahead_ms), true);
        }
        assert_eq!(clocks.difference(at(0), at(1)), at(0));
        assert_eq!(clocks.difference(at(1), at(2)), at(3));
        assert_eq!(clocks.difference(at(3), at(9)), at(0));
    }

    #[test]
    fn half_of_the_clocks_are_wrong_once_two_are_and_a_node_has_taken_one() {
        let set = |node| Reading { node, machine_ms: HOUR_MS, ..Reading::default() };
        let taken = |node| Reading { own_ms: HOUR_MS, ..set(node) };
        for (readings, expected) in
            [([set(1), set(2)], false), ([taken(1), taken(1)], false), ([taken(1), set(2)], true)]
        {
            let mut clocks = Clocks::default();
            readings.into_iter().for_each(|reading| clocks.note(at(5), reading, false));
            assert_eq!((clocks.are_half_wrong(at(4)), clocks.are_half_wrong(at(5))), (false, expected));
        }
    }
}
