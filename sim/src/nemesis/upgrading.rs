//! The scenario of a rolling upgrade: each node gets this build in turn, and one may be downgraded and upgraded again.
//! An operator keeps requesting the newest level of `storage.version`, mostly too early.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::Stage;
use crate::fault::Fault;

/// The longest pause between the upgrades of two nodes.
const PAUSE_MS_MAX: u64 = 3_000;
/// The longest time that a node is down for its upgrade.
const DOWN_MS_MAX: u64 = 1_500;

/// Ends with this build on every node.
pub(super) fn play(stage: &mut Stage<'_>) {
    let mut turns: Vec<(u32, bool)> = (1..=stage.nodes).map(|node| (node, false)).collect();
    turns.shuffle(stage.rng);
    // A request that all nodes are ready for may succeed at any later moment, so nobody goes back after it.
    let mut first_request = 0;
    if stage.rng.random_bool(0.4) {
        let place = stage.rng.random_range(1..=turns.len());
        let (node, _) = turns[place - 1];
        if place == turns.len() {
            first_request = place + 1;
        }
        turns.insert(place, (node, true));
        turns.push((node, false));
    }
    let mut at = stage.from_ms;
    for (turn, (node, first)) in turns.into_iter().enumerate() {
        at += stage.rng.random_range(200..PAUSE_MS_MAX);
        let until = at + stage.rng.random_range(100..DOWN_MS_MAX);
        let down = if stage.rng.random_bool(0.3) { Fault::Kill { node } } else { Fault::Stop { node } };
        stage.once(at, Fault::Exchange { node, first });
        stage.during(at, until, down);
        for _ in 0..stage.rng.random_range(0..3) {
            let asked = stage.rng.random_range(at..until + PAUSE_MS_MAX);
            if turn >= first_request {
                stage.once(asked, Fault::Finalize);
            }
        }
        at = until;
    }
}
