//! The scenario in which the cluster's secret changes by three rounds of restarts, and a node joins at any point of it.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::Stage;
use crate::fault::Fault;
use crate::plan::{JOINER, MACHINES, SECRETS};

/// How long a node is down, and the pause before its turn. Twelve turns fit into the time of faults.
const DOWN_MS: std::ops::Range<u64> = 100..700;
const PAUSE_MS: std::ops::Range<u64> = 400..950;
/// No node joins this close to the end.
const LAST_MS: u64 = 3_000;

/// Ends with only the new secret on every machine.
pub(super) fn play(stage: &mut Stage<'_>) {
    let joins = stage.rng.random_range(stage.from_ms..stage.until_ms - LAST_MS);
    stage.once(joins, Fault::Join { node: JOINER });

    let mut nodes: Vec<u32> = (1..=MACHINES).collect();
    let mut at = stage.from_ms;
    for round in 1..SECRETS.len() {
        nodes.shuffle(stage.rng);
        for &node in &nodes {
            at += stage.rng.random_range(PAUSE_MS);
            let until = at + stage.rng.random_range(DOWN_MS);
            let down = if stage.rng.random_bool(0.3) { Fault::Kill { node } } else { Fault::Stop { node } };
            stage.once(at, Fault::Rekey { node, round });
            stage.during(at, until, down);
            at = until;
        }
    }
}
