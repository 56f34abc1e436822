//! The times at which faults may delay or lose the traffic of each node's clients. Faults of disks and of single
//! partitions count against no node: it must serve its clients in spite of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::fault::Fault;

/// How long after a fault the nodes may still consider each other down.
const AFTERMATH: Duration = Duration::from_secs(3);

struct Trouble {
    nodes: Option<[u32; 2]>,
    from: Duration,
    /// `None` while the fault lasts.
    until: Option<Duration>,
    /// The fault that ends this one.
    ending: Option<Fault>,
    /// The fault sets a wall clock.
    is_jump: bool,
}

#[derive(Default)]
pub struct Troubles {
    all: Vec<Trouble>,
    /// A node is damaged for good.
    has_lost_node: bool,
    /// The nodes whose wall clock has jumped, and by how many milliseconds in all.
    jumped: BTreeMap<u32, i64>,
    /// Those of them that started while it was wrong, and so took it as it was.
    misled: BTreeSet<u32>,
}

impl Troubles {
    /// A fault took effect.
    pub fn note(&mut self, at: Duration, fault: &Fault) {
        let over =
            self.all.iter_mut().filter(|trouble| trouble.until.is_none() && trouble.ending.as_ref() == Some(fault));
        over.for_each(|trouble| trouble.until = Some(at));
        self.has_lost_node |= fault.damages().is_some();
        match *fault {
            Fault::ClockJump { node, by_ms } => *self.jumped.entry(node).or_default() += by_ms,
            Fault::Start { node } if self.jumped.get(&node).is_some_and(|ms| *ms != 0) => _ = self.misled.insert(node),
            _ => {}
        }
        let ending = fault.ending();
        let until = ending.is_none().then_some(at);
        let is_jump = matches!(fault, Fault::ClockJump { .. });
        self.all.push(Trouble { nodes: nodes(fault), from: at, until, ending, is_jump });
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
        let meets = |trouble: &Trouble| trouble.meets(from, until);
        self.all.iter().any(|trouble| trouble.nodes.is_some_and(|nodes| nodes.contains(&node)) && meets(trouble))
    }

    /// Whether the right clocks may lack a majority: one has jumped and a node is lost, or two nodes go by wrong ones.
    pub fn has_undecided_clocks(&self) -> bool {
        (self.has_lost_node && !self.jumped.is_empty()) || self.misled.len() >= 2
    }

    /// Whether a time may have been set by one leader and judged by the next, whose clock differs: a clock has jumped,
    /// and another fault falls into this time.
    pub fn may_change_clocks(&self, from: Duration, until: Duration) -> bool {
        let has_jumped = self.all.iter().any(|trouble| trouble.is_jump && trouble.from <= until);
        has_jumped && self.all.iter().any(|trouble| !trouble.is_jump && trouble.meets(from, until))
    }

    /// Whether nothing at all was wrong in this time.
    pub fn none(&self, from: Duration, until: Duration) -> bool {
        !self.all.iter().any(|trouble| trouble.meets(from, until))
    }
}

impl Trouble {
    fn meets(&self, from: Duration, until: Duration) -> bool {
        self.from <= until && self.until.is_none_or(|over| over + AFTERMATH >= from)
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

    #[test]
    fn a_trouble_lasts_until_a_while_after_its_end() {
        let at = Duration::from_secs;
        let mut troubles = Troubles::default();
        troubles.note(at(5), &Fault::Kill { node: 2 });
        assert!(troubles.of(2, at(90), at(99)) && !troubles.of(1, at(0), at(99)) && !troubles.of(2, at(1), at(4)));
        troubles.note(at(8), &Fault::Start { node: 2 });
        assert!(troubles.of(2, at(10), at(10)) && !troubles.of(2, at(12), at(20)));
        troubles.note(at(20), &Fault::Reset { one: 1, other: 3 });
        assert!(troubles.of(1, at(22), at(24)) && troubles.of(3, at(0), at(20)) && !troubles.of(3, at(24), at(30)));
    }

    #[test]
    fn clocks_are_undecided_once_two_nodes_start_with_wrong_ones() {
        let at = Duration::ZERO;
        let mut troubles = Troubles::default();
        for (node, by_ms) in [(1, 9_000), (2, 9_000), (3, 9_000), (3, -9_000)] {
            troubles.note(at, &Fault::ClockJump { node, by_ms });
        }
        troubles.started(at, 1);
        troubles.started(at, 3);
        assert!(!troubles.has_undecided_clocks(), "node 2 ran through its jump, and node 3 was set right");
        troubles.started(at, 2);
        assert!(troubles.has_undecided_clocks());
    }
}
