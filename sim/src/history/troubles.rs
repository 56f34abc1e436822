//! The times at which faults may delay or lose the traffic of each node's clients. Faults of disks and of single
//! partitions count against no node: it must serve its clients in spite of them.

use std::time::Duration;

use super::clocks::Clocks;
use crate::fault::Fault;
use crate::plan::{GRACE, heal_time};

/// How long after a fault the nodes may still consider each other down.
const AFTERMATH: Duration = Duration::from_secs(3);
/// How long the consumers of a silent node keep their messages and their places.
const SILENCE: Duration = Duration::from_secs(5);

struct Trouble {
    nodes: Option<[u32; 2]>,
    from: Duration,
    /// `None` while the fault lasts.
    until: Option<Duration>,
    /// The fault that ends this one.
    ending: Option<Fault>,
    /// The fault ends no client's connection, and holds up a node's heartbeats as long as its answers.
    only_silences: bool,
    /// The fault makes a monotonic clock run fast.
    is_fast_drift: bool,
}

#[derive(Default)]
pub struct Troubles {
    all: Vec<Trouble>,
    /// A node is damaged for good.
    has_lost_node: bool,
    pub clocks: Clocks,
}

impl Troubles {
    /// A fault took effect.
    pub fn note(&mut self, at: Duration, fault: &Fault) {
        let over =
            self.all.iter_mut().filter(|trouble| trouble.until.is_none() && trouble.ending.as_ref() == Some(fault));
        over.for_each(|trouble| trouble.until = Some(at));
        self.has_lost_node |= fault.damages().is_some();
        let ending = fault.ending();
        let until = ending.is_none().then_some(at);
        let only_silences = matches!(fault, Fault::Pause { .. } | Fault::Reset { .. });
        let is_fast_drift = matches!(fault, Fault::ClockDrift { per_mille: 1.., .. });
        self.all.push(Trouble { nodes: nodes(fault), from: at, until, ending, only_silences, is_fast_drift });
    }

    /// A node stopped by itself.
    pub fn stopped(&mut self, at: Duration, node: u32) {
        self.note(at, &Fault::Kill { node });
    }

    /// A node that stopped by itself runs again.
    pub fn started(&mut self, at: Duration, node: u32) {
        self.note(at, &Fault::Start { node });
    }

    /// Whether anything was wrong with `node` in this time.
    pub fn of(&self, node: u32, from: Duration, until: Duration) -> bool {
        self.at_node(node).any(|trouble| trouble.meets(from, until))
    }

    /// The first time from `at` on at which nothing is wrong with `node`.
    pub fn calm_from(&self, node: u32, at: Duration) -> Duration {
        self.at_node(node).fold(at, |calm, trouble| if trouble.from <= calm { calm.max(trouble.end()) } else { calm })
    }

    fn at_node(&self, node: u32) -> impl Iterator<Item = &Trouble> {
        self.all.iter().filter(move |trouble| trouble.nodes.is_some_and(|nodes| nodes.contains(&node)))
    }

    /// Like [`Self::of`], without the silences that are too short to cost the node's consumers anything. Faults that
    /// overlap count as one, and each lasts through its aftermath. Beside any other fault of a node or a link, a
    /// silence is not too short: a new leader waits only a second for a node that it still hears, or has never heard.
    pub fn may_lose_consumers(&self, node: u32, from: Duration, until: Duration) -> bool {
        let mut begin = Duration::ZERO;
        let mut end = Duration::ZERO;
        for trouble in self.at_node(node) {
            if trouble.from > end {
                begin = trouble.from;
            }
            end = end.max(trouble.end());
            let is_beside = |other: &Trouble| other.nodes.is_some() && !other.only_silences && other.meets(begin, end);
            let is_grave = end - begin >= SILENCE || self.all.iter().any(is_beside);
            if is_grave && begin <= until && end >= from {
                return true;
            }
        }
        false
    }

    /// Whether a delay that began at `since` or later may outlast the run. A leader without a majority's time has
    /// stamped it by a fast clock, or still judges it by a slow one, for want of a lost node.
    pub fn may_be_late(&self, since: Duration) -> bool {
        let stays_tied = self.has_lost_node && self.clocks.expired_late_at >= Some(heal_time() + GRACE);
        stays_tied || self.clocks.stamped_late_at >= Some(since) || self.clocks.are_half_wrong(Duration::MAX)
    }

    /// How much too early a time may end that was set at `from`. The next leader's clock may differ, if a fault can
    /// have changed the leader.
    pub fn may_be_early_by(&self, from: Duration, until: Duration) -> Duration {
        if self.clocks.are_half_wrong(until) {
            return Duration::MAX;
        }
        if self.none(from, until) { Duration::ZERO } else { self.clocks.difference(from, until) }
    }

    /// Whether the monotonic clock of any node ran fast in this time.
    pub fn has_fast_drift(&self, from: Duration, until: Duration) -> bool {
        self.all.iter().any(|trouble| trouble.is_fast_drift && trouble.meets(from, until))
    }

    /// Whether nothing at all was wrong in this time.
    pub fn none(&self, from: Duration, until: Duration) -> bool {
        !self.all.iter().any(|trouble| trouble.meets(from, until))
    }
}

impl Trouble {
    fn meets(&self, from: Duration, until: Duration) -> bool {
        self.from <= until && self.end() >= from
    }

    /// With its aftermath.
    fn end(&self) -> Duration {
        self.until.map_or(Duration::MAX, |over| over + AFTERMATH)
    }
}

/// The nodes that a fault cuts off.
fn nodes(fault: &Fault) -> Option<[u32; 2]> {
    match *fault {
        Fault::Kill { node }
        | Fault::PowerLoss { node }
        | Fault::Stop { node }
        | Fault::Pause { node }
        | Fault::CutClients { node }
        | Fault::HalfOpen { node } => Some([node, node]),
        Fault::Cut { from, to } | Fault::Slow { from, to, .. } => Some([from, to]),
        Fault::Reset { one, other } => Some([one, other]),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::reading;

    #[test]
    fn a_trouble_lasts_until_a_while_after_its_end() {
        let at = Duration::from_secs;
        let mut troubles = Troubles::default();
        troubles.note(at(5), &Fault::Kill { node: 2 });
        assert!(troubles.of(2, at(90), at(99)) && !troubles.of(1, at(0), at(99)) && !troubles.of(2, at(1), at(4)));
        troubles.note(at(8), &Fault::Start { node: 2 });
        assert!(troubles.of(2, at(10), at(10)) && !troubles.of(2, at(12), at(20)));
        troubles.note(at(20), &Fault::Reset { one: 1, other: 3 });
        assert_eq!([4, 6, 12].map(|second| troubles.calm_from(2, at(second))), [4, 11, 12].map(at));
        assert!(troubles.of(1, at(22), at(24)) && troubles.of(3, at(0), at(20)) && !troubles.of(3, at(24), at(30)));
    }

    #[test]
    fn a_short_silence_costs_no_consumer_its_messages() {
        let at = Duration::from_secs;
        let mut troubles = Troubles::default();
        troubles.note(at(5), &Fault::Pause { node: 2 });
        troubles.note(at(6), &Fault::Resume { node: 2 });
        assert!(!troubles.may_lose_consumers(2, at(0), at(99)));
        troubles.note(at(8), &Fault::Reset { one: 1, other: 2 });
        assert!(troubles.may_lose_consumers(2, at(5), at(5)) && !troubles.may_lose_consumers(1, at(0), at(99)));
        troubles.note(at(9), &Fault::Kill { node: 3 });
        assert!(troubles.may_lose_consumers(3, at(9), at(9)) && troubles.may_lose_consumers(1, at(8), at(8)));
    }

    #[test]
    fn a_time_may_be_late_only_by_a_leader_without_the_time_of_a_majority() {
        let at = Duration::from_secs;
        let mut troubles = Troubles::default();
        troubles.clocks.note(at(9), reading(1, 0, 3_600_000), true);
        troubles.clocks.note(at(20), reading(2, 0, 3_600_000), false);
        assert!(troubles.may_be_late(at(9)) && !troubles.may_be_late(at(10)));

        troubles.clocks.note(heal_time() + GRACE, reading(1, -3_600_000, 0), true);
        assert!(!troubles.may_be_late(at(10)), "all nodes run, so a majority's time must be known");
        troubles.note(at(15), &Fault::Truncate { node: 2 });
        assert!(troubles.may_be_late(at(10)));
    }
}
