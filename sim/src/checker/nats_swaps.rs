//! S24: of the writers that expect the same revision of a key, at most one wins. A winner's value has one revision and
//! a loser's has none, and a read gets no revision older than one that was confirmed before it began.

use std::collections::BTreeMap;

use crate::history::History;
use crate::history::nats::Swap;

pub fn check(history: &History) -> Vec<String> {
    let swaps = &history.nats.swaps;
    let mut violations = Vec::new();
    let mut winners = BTreeMap::new();
    for swap in swaps {
        if !swap.revisions.is_empty()
            && let Some(other) = winners.insert((swap.key, swap.expected), swap)
        {
            violations.push(format!("both {other:?} and {swap:?} have won"));
        }
        if swap.revisions.len() > usize::from(!swap.is_refused) {
            violations.push(format!("{swap:?} is stored too often"));
        }

        let is_missed = |newer: &&Swap| {
            let is_earlier = newer.confirmed.is_some_and(|confirmed| confirmed < swap.asked);
            newer.key == swap.key && is_earlier && newer.revisions.first() > Some(&swap.expected)
        };
        violations.extend(swaps.iter().find(is_missed).map(|newer| format!("the read of {swap:?} missed {newer:?}")));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, nats};

    #[test]
    fn a_second_winner_a_stored_loser_and_a_stale_read_are_seen() {
        let mut history = nats();
        history.nats.swaps.push(Swap { is_refused: true, ..Swap::default() });
        assert!(check(&history).is_empty());

        history.nats.swaps[1].asked = at(50);
        assert_eq!(check(&history).len(), 1);
        history.nats.swaps[1].revisions.insert(2);
        assert_eq!(check(&history).len(), 3);
    }
}
