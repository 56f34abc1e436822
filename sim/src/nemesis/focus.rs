//! Draws a short, dense schedule from a few named scenarios, for the search for a planted bug.
//! The caller chooses scenarios that together satisfy the rules for schedules (`rules.rs`).

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::scenarios::ALL;
use super::{SALT, every, play};
use crate::draw::Workloads;
use crate::fault::{Fault, StoreFault};
use crate::plan::{BEGIN_MS, HEAL_MS, NODES};
use crate::schedule::{Act, Schedule, Setup};

/// Between two scenarios of a lane: about an election.
const PAUSE_MS: std::ops::Range<u64> = 300..1_500;
/// Some faults outlast the timeouts of clients and checkers, which are up to three seconds.
const LENGTH_MS: std::ops::Range<u64> = 500..4_500;

/// The names of scenarios that follow each other at random, or the name of one that fills a run.
pub type Lane = &'static [&'static str];

/// A schedule in which the `lanes` run side by side for about `length_ms`, and which heals when they are over.
pub fn schedule(seed: u64, workloads: Workloads, lanes: &[Lane], length_ms: u64) -> Schedule {
    let mut rng = SmallRng::seed_from_u64(seed ^ SALT);
    let until_ms = BEGIN_MS + length_ms;
    let mut acts = Vec::new();
    for &lane in lanes {
        acts.extend(play_lane(lane, until_ms, &mut rng));
    }

    let heal_ms = (end_ms(&acts) + 1).max(until_ms).min(HEAL_MS);
    Schedule { setup: Setup { workloads, heal_ms: Some(heal_ms), ..Setup::default() }, ..Schedule::new(acts) }
}

/// A schedule in which each node in turn is not heard, and gets the answers to its last requests once it is replaced.
pub fn late_answers(seed: u64, workloads: Workloads) -> Schedule {
    let mut rng = SmallRng::seed_from_u64(seed ^ SALT);
    let mut acts = Vec::new();
    for (round, node) in (0..6).zip((1..=NODES).cycle()) {
        let at_ms = BEGIN_MS + round * 3_200 + rng.random_range(0..500);
        let until_ms = Some(at_ms + 2_400);
        // The node must be replaced while it still believes in its quorum, so the cut follows the delay closely.
        let cut_ms = at_ms + rng.random_range(20..200);
        let delay_ms = rng.random_range(700..1_400);

        let act =
            |at_ms, fault| Act { scenario: "a node hears late and is not heard".to_owned(), at_ms, until_ms, fault };
        for other in (1..=NODES).filter(|other| *other != node) {
            acts.push(act(at_ms, Fault::Slow { from: other, to: node, delay_ms, loss: 0 }));
            acts.push(act(cut_ms, Fault::Cut { from: node, to: other }));
        }
    }
    Schedule { setup: Setup { workloads, ..Setup::default() }, ..Schedule::new(acts) }
}

/// A schedule in which the archiver is isolated, and stores a partial point with entries that new leaders overrule.
/// Their nodes die before they have archived much, so that the next points follow the partial one.
pub fn overruled_archiver(seed: u64, workloads: Workloads) -> Schedule {
    let mut rng = SmallRng::seed_from_u64(seed ^ SALT);
    let cut_ms = BEGIN_MS + rng.random_range(PAUSE_MS);
    let kill_ms = cut_ms + rng.random_range(1_400..2_200);
    let heal_ms = cut_ms + 7_000;

    let scenario = "the archiver is left alone";
    let act = |at_ms, fault| Act { scenario: scenario.to_owned(), at_ms, until_ms: Some(heal_ms), fault };
    let mut acts = Vec::new();
    for node in 2..=NODES {
        acts.push(act(cut_ms, Fault::Cut { from: 1, to: node }));
        acts.push(act(cut_ms, Fault::Cut { from: node, to: 1 }));
        acts.push(act(kill_ms, Fault::Kill { node }));
    }
    Schedule { setup: Setup { workloads, heal_ms: Some(heal_ms), ..Setup::default() }, ..Schedule::new(acts) }
}

/// A schedule in which all links lose packets, so that the messages of one connection overtake those of another.
pub fn lossy_links(workloads: Workloads) -> Schedule {
    let mut acts = Vec::new();
    for from in 1..=NODES {
        for to in (1..=NODES).filter(|to| *to != from) {
            let scenario = "all links lose packets".to_owned();
            let fault = Fault::Slow { from, to, delay_ms: 0, loss: 10 };
            acts.push(Act { scenario, at_ms: BEGIN_MS, until_ms: Some(HEAL_MS), fault });
        }
    }
    Schedule { setup: Setup { workloads, ..Setup::default() }, ..Schedule::new(acts) }
}

/// A schedule in which only the archive's object store has a fault.
pub fn faulty_store(workloads: Workloads, fault: StoreFault) -> Schedule {
    Schedule { setup: Setup { workloads, store_fault: Some(fault), ..Setup::default() }, acts: Vec::new() }
}

fn play_lane(lane: Lane, until_ms: u64, rng: &mut SmallRng) -> Vec<Act> {
    let mut acts = Vec::new();
    let mut at = BEGIN_MS + rng.random_range(PAUSE_MS);
    while at < until_ms {
        let name = *lane.choose(rng).expect("a lane names a scenario");
        let scenario = every().find(|scenario| scenario.name == name).expect("a scenario has this name");
        let fills_the_run = ALL.iter().all(|free| free.name != name);
        if fills_the_run {
            play(scenario, BEGIN_MS, until_ms, NODES, rng, &mut acts);
            break;
        }

        let over = at + rng.random_range(LENGTH_MS);
        play(scenario, at, over, NODES, rng, &mut acts);
        at = at.max(end_ms(&acts)) + rng.random_range(PAUSE_MS);
    }
    acts
}

fn end_ms(acts: &[Act]) -> u64 {
    acts.iter().map(|act| act.until_ms.unwrap_or(act.at_ms)).max().unwrap_or_default()
}
