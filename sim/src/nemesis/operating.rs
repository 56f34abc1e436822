//! The scenario in which operators rebalance, move, drain, decommission, restart, pause and cancel while nodes fail.
//! No operation begins shortly before healing, so that all can finish soon after it.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::{MOVED, Stage};
use crate::fault::Fault;
use crate::plan::JOINER;

/// No operation begins this close to the end.
const LAST_MS: u64 = 3_000;
/// The time between draining a node and stopping it in a rolling restart.
const TURN_MS: u64 = 1_000;

/// Starts one operation after another, in a cluster of three or four nodes.
pub(super) fn play(stage: &mut Stage<'_>) {
    let mut at = stage.from_ms + stage.rng.random_range(100..1_500);
    if stage.rng.random_bool(0.7) {
        stage.once(at, Fault::Join { node: JOINER });
        at += 1_500;
    }
    while at + LAST_MS < stage.until_ms {
        let until = begin(stage, at);
        if stage.rng.random_bool(0.4) {
            stage.disturb(at);
        }
        at = until + stage.rng.random_range(300..2_000);
    }
}

/// Starts a random operation. Returns when the next one may start.
fn begin(stage: &mut Stage<'_>, at: u64) -> u64 {
    let node = stage.rng.random_range(1..=JOINER);
    let until = at + stage.rng.random_range(500..4_000);
    match stage.rng.random_range(0..12) {
        0..=2 => stage.once(at, Fault::Rebalance),
        3..=4 => {
            let mut to: Vec<u32> = (1..=JOINER).collect();
            to.shuffle(stage.rng);
            to.truncate(3);
            let nth = stage.rng.random_range(1..=MOVED);
            stage.once(at, Fault::Relocate { nth, to });
        }
        5 => stage.during(at, until, Fault::Drain { node }),
        // The node stays drained until the end of the run.
        6..=7 => stage.once(at, Fault::Drain { node }),
        8 => stage.during(at, until, Fault::Decommission { node }),
        9 => stage.during(at, until, Fault::Halt),
        10 => stage.once(at, Fault::Cancel),
        _ => return restart_by_turns(stage, at),
    }
    at
}

/// A careful rolling restart: drain, stop, start and recommission each node.
fn restart_by_turns(stage: &mut Stage<'_>, mut at: u64) -> u64 {
    for node in 1..=stage.nodes {
        let down = at + TURN_MS;
        let up = down + stage.rng.random_range(100..1_000);
        let over = up + stage.rng.random_range(500..1_500);
        stage.during(at, over, Fault::Drain { node });
        stage.during(down, up, Fault::Stop { node });
        at = over;
    }
    at
}
