//! Draws the layout and the schedule of a seed. A *scenario* is a few related actions, such as a join, a rebalance and
//! a pause of the new node. Scenarios start in quick succession, so they overlap.
//!
//! The generator only assumes that its actions succeed. An action for a node that does not exist is skipped in the run.

pub mod half_made_copy;
mod repairs;

use std::ops::{Range, RangeInclusive};

use node_base::platform::formats::Formats;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::action::{Action, Delays, Layout, Outage};
use super::tuning::{
    AMPLE_SPARE_KIB, HALF_MADE_COPY_EVERY, LINK_DELAYS_MS, LONG_WAIT_EVERY, LONG_WAIT_TICK_MS, NODES_MAX,
    REBALANCE_AFTER_MS, REPAIR_AFTER_MS, SCENARIO_GAP_MS, SCENARIOS_END_MS, SMALL_SPARE_KIB, SPARE_HOSTS, TICK_MS,
};
use crate::entropy::mix;
use crate::fault::Fault;
use crate::schedule::{Act, Schedule, Setup};

/// The gap before an action that follows at once.
pub const AT_ONCE: Range<u64> = 0..300;
/// The gap before an action that must meet the moves of the preceding one.
pub const DURING_MOVES: Range<u64> = 400..1_200;
/// The Raft groups of the setup: the controller, the ballast, the events, the queue and the shard.
const GROUPS: usize = 8;

struct Scenario {
    name: &'static str,
    weight: u32,
    /// The sizes of the cluster at which the scenario can start.
    nodes: RangeInclusive<usize>,
    add: fn(&mut Generator),
}

const SCENARIOS: &[Scenario] = &[
    Scenario { name: "grow", weight: 4, nodes: 1..=NODES_MAX - 1, add: grow },
    Scenario { name: "shrink", weight: 3, nodes: 2..=NODES_MAX, add: shrink },
    Scenario { name: "move", weight: 3, nodes: 2..=NODES_MAX, add: move_partition },
    Scenario { name: "maintenance", weight: 1, nodes: 2..=NODES_MAX, add: maintain },
    Scenario { name: "replace disks", weight: 3, nodes: 2..=NODES_MAX, add: replace_disks },
    Scenario { name: "outage", weight: 2, nodes: 1..=NODES_MAX, add: outages },
    Scenario { name: "lose a node", weight: 3, nodes: 2..=NODES_MAX, add: lose_node },
    Scenario { name: "lose several nodes", weight: 2, nodes: 3..=NODES_MAX, add: lose_several },
    Scenario { name: "no volume", weight: 1, nodes: 2..=NODES_MAX, add: forget_volume },
    Scenario { name: "identity", weight: 4, nodes: 3..=NODES_MAX, add: confuse_identity },
    Scenario { name: "addresses", weight: 2, nodes: 1..=NODES_MAX, add: change_addresses },
    Scenario { name: "read errors", weight: 2, nodes: 3..=NODES_MAX, add: fail_reads },
    Scenario { name: "unattended loss", weight: 4, nodes: 4..=NODES_MAX, add: lose_unattended },
    Scenario { name: "unattended join", weight: 3, nodes: 3..=NODES_MAX - 1, add: join_unattended },
    Scenario { name: "flapping", weight: 1, nodes: 4..=NODES_MAX, add: flap },
    Scenario { name: "split", weight: 2, nodes: 4..=NODES_MAX, add: split },
];

/// Collects the acts of a schedule.
pub struct Generator {
    rng: SmallRng,
    pub layout: Layout,
    acts: Vec<Act>,
    scenario: String,
    at_ms: u64,
    /// The nodes that the cluster has if all actions so far succeed.
    nodes: Vec<u32>,
    /// The ids that a new node can use again.
    removed: Vec<u32>,
    last_id: u32,
}

impl Generator {
    /// Begins with a cluster of `nodes` founders that has fast links, ample disks and a rack for each node.
    pub fn new(seed: u64, nodes: u32) -> Self {
        let layout = Layout {
            nodes,
            founders: nodes,
            racks: NODES_MAX as u32,
            replicas: nodes.min(3),
            storage_level: Formats::OURS.storage,
            tick_ms: TICK_MS,
            link_delay_ms: 0,
            has_long_log: false,
            has_large_ballast: false,
            spare_kib: vec![AMPLE_SPARE_KIB; (nodes + SPARE_HOSTS) as usize],
            delays: None,
        };
        Self {
            rng: SmallRng::seed_from_u64(mix(seed)),
            layout,
            acts: Vec::new(),
            scenario: "single scenario".to_owned(),
            at_ms: 1_500,
            nodes: (1..=nodes).collect(),
            removed: Vec::new(),
            last_id: nodes,
        }
    }

    /// Adds an action at a gap after the previous one.
    pub fn then(&mut self, gap_ms: Range<u64>, action: Action) {
        self.at_ms += self.rng.random_range(gap_ms);
        let fault = Fault::Lifecycle(action);
        self.acts.push(Act { scenario: self.scenario.clone(), at_ms: self.at_ms, until_ms: None, fault });
    }

    /// Adds an action that lasts for a while.
    pub fn then_for(&mut self, gap_ms: Range<u64>, length_ms: Range<u64>, action: Action) {
        self.then(gap_ms, action);
        let until_ms = self.at_ms + self.rng.random_range(length_ms);
        self.acts.last_mut().expect("an act was just added").until_ms = Some(until_ms);
    }

    pub fn finish(self) -> Schedule {
        Schedule { setup: Setup { lifecycle: Some(self.layout), ..Setup::default() }, ..Schedule::new(self.acts) }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_ratio(percent, 100)
    }

    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(&mut self.rng).expect("there is an option")
    }

    fn any_node(&mut self) -> u32 {
        self.some_nodes(1)[0]
    }

    /// Up to `count` distinct nodes, in random order.
    fn some_nodes(&mut self, count: usize) -> Vec<u32> {
        let mut nodes = self.nodes.clone();
        nodes.shuffle(&mut self.rng);
        nodes.truncate(count);
        nodes
    }

    fn new_node(&mut self) -> u32 {
        let reused = if self.chance(50) { self.removed.pop() } else { None };
        self.last_id += u32::from(reused.is_none());
        let node = reused.unwrap_or(self.last_id);
        self.nodes.push(node);
        node
    }

    fn forget(&mut self, node: u32) {
        self.nodes.retain(|other| *other != node);
        self.removed.push(node);
    }

    fn join(&mut self, node: u32) {
        let reuses_address = self.chance(50);
        self.then(AT_ONCE, Action::Join { node, reuses_address });
    }

    fn outage(&mut self, gap_ms: Range<u64>, node: u32) {
        let cause = self.pick(&[Outage::Kill, Outage::PowerLoss, Outage::Stop, Outage::Pause, Outage::Pause]);
        let length_ms = if self.chance(15) { 10_000..20_000 } else { 200..5_000 };
        self.then_for(gap_ms, length_ms, Action::Outage { node, cause });
    }

    /// Loses a node, which returns much later in some cases.
    fn lose(&mut self, node: u32) {
        if self.chance(35) {
            self.then_for(AT_ONCE, 10_000..20_000, Action::Lose { node });
        } else {
            self.then(AT_ONCE, Action::Lose { node });
        }
    }

    fn recover(&mut self) {
        let interrupt_ms = if self.chance(40) { Some(self.rng.random_range(50..1_500)) } else { None };
        self.then(2_000..5_000, Action::Recover { interrupt_ms });
    }

    /// Often gives the automation a reason to wait or to stop, at about the time at which it begins to work on `node`.
    fn disturb_automation(&mut self, node: u32, delay_ms: u64) {
        let before = delay_ms.saturating_sub(3_500)..delay_ms;
        let during = delay_ms..delay_ms + 3_000;
        let other = self.any_node();
        match self.rng.random_range(0..12) {
            0 => self.then_for(before, 4_000..8_000, Action::PauseAutomation),
            1 => self.then_for(before, 4_000..8_000, Action::Upgrade { node: other }),
            2 => self.then_for(AT_ONCE, 6_000..12_000, Action::FillDisk { node: other }),
            3 => self.outage(before, other),
            4 => self.then(during, Action::Rebalance),
            5 => {
                self.at_ms += delay_ms;
                move_partition(self);
            }
            6 | 7 => {
                self.at_ms += delay_ms + 1_000;
                let target = self.pick(&[node, other]);
                self.disturb_moves(target);
            }
            _ => {}
        }
    }

    fn delays(&self) -> Delays {
        self.layout.delays.expect("a drawn layout has delays")
    }

    /// Usually interferes with the moves that have just started, of which `node` is a likely target.
    fn disturb_moves(&mut self, node: u32) {
        match self.rng.random_range(0..10) {
            0..=3 => self.outage(DURING_MOVES, node),
            4 | 5 => self.then(DURING_MOVES, Action::ReplaceDisk { node, is_careful: false }),
            6 => self.then(DURING_MOVES, Action::Cancel),
            7 => self.then_for(DURING_MOVES, 500..4_000, Action::Suspend),
            _ => {}
        }
    }
}

/// The schedule of `seed`.
pub fn schedule(seed: u64) -> Schedule {
    if seed.is_multiple_of(LONG_WAIT_EVERY) {
        return long_wait(seed);
    }
    if seed.is_multiple_of(HALF_MADE_COPY_EVERY) {
        return half_made_copy::schedule(seed);
    }

    let sizes = [1, 2, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7];
    let mut generator = Generator::new(seed, sizes[mix(!seed) as usize % sizes.len()]);
    vary_layout(&mut generator);

    let mut start_ms = generator.at_ms;
    while start_ms < SCENARIOS_END_MS {
        let size = generator.nodes.len();
        let possible: Vec<&Scenario> = SCENARIOS.iter().filter(|scenario| scenario.nodes.contains(&size)).collect();
        let scenario = possible.choose_weighted(&mut generator.rng, |scenario| scenario.weight);
        let scenario = scenario.expect("an outage is always possible");

        // The name must be unique, because the acts of one scenario wait for each other.
        generator.scenario = format!("{} at {start_ms}", scenario.name);
        generator.at_ms = start_ms;
        (scenario.add)(&mut generator);
        start_ms += generator.rng.random_range(SCENARIO_GAP_MS);
    }
    if generator.layout.founders == 1 && generator.last_id > 1 && generator.chance(60) {
        replace_first_disk(&mut generator);
    }
    repairs::add(&mut generator);
    // Clusters of these sizes have a node that is no voter of the controller.
    if matches!(generator.layout.nodes, 4 | 6 | 7) && generator.chance(25) {
        generator.scenario = "throttled moves".to_owned();
        generator.at_ms = 0;
        generator.then_for(AT_ONCE, 3_000..6_000, Action::ThrottledMoves);
    }
    generator.finish()
}

fn vary_layout(generator: &mut Generator) {
    let nodes = generator.layout.nodes;
    let founders = generator.pick(&[1, 3, 3, 3, 5, 5]);
    generator.layout.founders = if founders <= nodes { founders } else { (nodes - 1) | 1 };
    generator.layout.racks = generator.pick(&[1, 2, 3, 3, 7]);
    generator.layout.link_delay_ms = generator.pick(&LINK_DELAYS_MS);
    generator.layout.has_long_log = generator.chance(25);
    let repair_ms = generator.rng.random_range(REPAIR_AFTER_MS);
    generator.layout.delays = Some(Delays { repair_ms, rebalance_ms: generator.rng.random_range(REBALANCE_AFTER_MS) });

    if nodes >= 5 && generator.chance(30) {
        generator.layout.replicas = 5;
    }
    if generator.chance(25) {
        generator.layout.storage_level = Formats::PREVIOUS.storage;
    }
    if generator.chance(35) {
        for host in 0..generator.layout.spare_kib.len() {
            if generator.chance(40) {
                generator.layout.spare_kib[host] = generator.rng.random_range(SMALL_SPARE_KIB);
            }
        }
    }
}

/// A new node is lost while it receives replicas, and the operator waits until the rebalance gives it up.
fn long_wait(seed: u64) -> Schedule {
    let mut generator = Generator::new(seed, 3);
    generator.layout.tick_ms = LONG_WAIT_TICK_MS;
    generator.join(4);
    generator.then(AT_ONCE, Action::Rebalance);
    generator.then(DURING_MOVES, Action::Lose { node: 4 });
    generator.then(1_000..2_000, Action::AwaitOperations);
    generator.finish()
}

fn grow(generator: &mut Generator) {
    let node = generator.new_node();
    generator.join(node);
    generator.then(AT_ONCE, Action::Rebalance);
    generator.disturb_moves(node);
}

fn shrink(generator: &mut Generator) {
    let node = generator.any_node();
    if generator.chance(15) {
        generator.then(AT_ONCE, Action::Remove { node, is_careful: false });
    }

    let force = generator.nodes.len() <= generator.layout.replicas as usize || generator.chance(25);
    generator.then(AT_ONCE, Action::Decommission { node, force });
    let disturbed = generator.any_node();
    generator.disturb_moves(disturbed);
    generator.then(1_000..2_000, Action::Remove { node, is_careful: true });
    generator.forget(node);
}

fn move_partition(generator: &mut Generator) {
    let partition = generator.rng.random_range(1..GROUPS);
    let to = generator.some_nodes(3);
    let target = to[0];
    generator.then(AT_ONCE, Action::Move { partition, to });
    generator.disturb_moves(target);

    // A second move of the same partition can overtake the first.
    if generator.chance(30) {
        let to = generator.some_nodes(3);
        generator.then(AT_ONCE, Action::Move { partition, to });
    }
}

fn maintain(generator: &mut Generator) {
    let node = generator.any_node();
    let force = generator.chance(30);
    generator.then_for(AT_ONCE, 2_000..6_000, Action::Drain { node, force });
    generator.then_for(500..2_000, 200..3_000, Action::Outage { node, cause: Outage::Stop });
}

fn replace_disks(generator: &mut Generator) {
    let count = generator.rng.random_range(1..=3);
    let is_careful = generator.chance(70);
    for node in generator.some_nodes(count) {
        let gap_ms = if is_careful { AT_ONCE } else { 0..8_000 };
        generator.then(gap_ms, Action::ReplaceDisk { node, is_careful });
    }
}

/// The node with which the cluster began has kept its configuration, and loses its disk at any time of the run.
fn replace_first_disk(generator: &mut Generator) {
    generator.scenario = "replace the first disk".to_owned();
    generator.at_ms = 0;
    let is_cut_off = generator.chance(40);
    generator.then(1_000..SCENARIOS_END_MS, Action::ReplaceFirstDisk { is_cut_off });
}

fn outages(generator: &mut Generator) {
    let count = generator.pick(&[1, 1, 2, NODES_MAX]);
    for node in generator.some_nodes(count) {
        generator.outage(AT_ONCE, node);
    }
}

/// Loses one node, and deals with the loss in one of the documented ways.
fn lose_node(generator: &mut Generator) {
    let nodes = generator.some_nodes(2);
    let node = nodes[0];
    generator.lose(node);

    match generator.rng.random_range(0..5) {
        0 => generator.join(node),
        1 => {
            generator.then_for(1_000..5_000, 2_000..12_000, Action::NoVolume { node: nodes[1] });
            generator.join(node);
        }
        2 => {
            generator.recover();
            generator.forget(node);
        }
        _ => {
            let successor = generator.new_node();
            generator.join(successor);
            generator.then(5_000..7_000, Action::Decommission { node, force: true });
            generator.then(1_000..2_000, Action::Remove { node, is_careful: true });
            generator.forget(node);
        }
    }
}

/// Loses one node, and leaves the repair to the cluster. The node may return, or be replaced, during the repair.
fn lose_unattended(generator: &mut Generator) {
    let node = generator.any_node();
    let repair_ms = generator.delays().repair_ms;
    let during_repair = repair_ms..repair_ms + 4_000;
    if generator.chance(30) {
        generator.then(AT_ONCE, Action::Throttle);
    }
    match generator.rng.random_range(0..4) {
        0 => generator.then_for(AT_ONCE, during_repair, Action::Lose { node }),
        1 => {
            generator.then(AT_ONCE, Action::Lose { node });
            generator.then(during_repair, Action::Join { node, reuses_address: true });
        }
        _ => {
            generator.then(AT_ONCE, Action::Lose { node });
            generator.disturb_automation(node, repair_ms);
        }
    }
    generator.then_for(AT_ONCE, 5_000..25_000, Action::Wait);
}

fn join_unattended(generator: &mut Generator) {
    let node = generator.new_node();
    generator.join(node);
    generator.disturb_automation(node, generator.delays().rebalance_ms + 1_000);
}

/// A node is down most of the time, but never for `repair.after.ms` without a break.
fn flap(generator: &mut Generator) {
    let node = generator.any_node();
    for _ in 0..4 {
        generator.then_for(AT_ONCE, 1_500..2_000, Action::Outage { node, cause: Outage::Kill });
        generator.at_ms += 3_000;
    }
}

fn split(generator: &mut Generator) {
    let mut nodes = generator.some_nodes(3);
    let from = nodes.split_off(generator.pick(&[1, 2]));
    let from = if generator.chance(30) { from } else { Vec::new() };
    generator.then_for(AT_ONCE, 5_000..14_000, Action::Split { nodes, from });
}

fn lose_several(generator: &mut Generator) {
    let count = generator.rng.random_range(2..generator.nodes.len());
    let nodes = generator.some_nodes(count + 1);
    let survivor = nodes[count];

    // A survivor that was down has shorter logs and older metadata than the others.
    if generator.chance(40) {
        generator.then_for(AT_ONCE, 2_000..5_000, Action::Outage { node: survivor, cause: Outage::Kill });
        generator.at_ms += 1_500;
    }
    for node in &nodes[..count] {
        generator.lose(*node);
        generator.forget(*node);
    }
    generator.recover();
    if generator.chance(30) {
        generator.outage(0..3_000, survivor);
    }
}

fn forget_volume(generator: &mut Generator) {
    let node = generator.any_node();
    generator.then_for(AT_ONCE, 1_000..12_000, Action::NoVolume { node });
}

fn confuse_identity(generator: &mut Generator) {
    let node = generator.any_node();
    let action = match generator.rng.random_range(0..5) {
        0 => Action::StartClone { node, is_idle: generator.chance(50) },
        1 => Action::DuplicateId { node },
        2 => Action::OldCopy { node },
        3 => Action::CloneBehindCutLink { node },
        _ => Action::WrongMark { node },
    };
    generator.then(AT_ONCE, action);
}

fn change_addresses(generator: &mut Generator) {
    let owner = generator.any_node();
    if generator.nodes.len() < NODES_MAX && generator.chance(50) {
        let node = generator.new_node();
        generator.then(AT_ONCE, Action::WrongAddress { node, owner });
    } else {
        generator.then(AT_ONCE, Action::ChangeAddress { node: owner });
    }
}

fn fail_reads(generator: &mut Generator) {
    let node = generator.any_node();
    match generator.rng.random_range(0..5) {
        0 => {
            let is_io = generator.chance(50);
            generator.then(AT_ONCE, Action::ReadErrors { node, is_io });
        }
        1 => generator.then_for(AT_ONCE, 1_000..6_000, Action::Outage { node, cause: Outage::Unreadable }),
        _ => {
            let partition = generator.rng.random_range(0..GROUPS);
            let replica = generator.pick(&[0, 0, 1, 2]);
            let percent = generator.rng.random_range(0..=100);
            generator.then(AT_ONCE, Action::BadSector { partition, replica, percent });
            if generator.chance(40) {
                generator.outage(AT_ONCE, node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_has_acts_and_survives_its_file() {
        let path = std::env::temp_dir().join(format!("flotilla-lifecycle-{}.jsonl", std::process::id()));
        for seed in 1..=200 {
            let drawn = schedule(seed);
            assert!(!drawn.acts.is_empty(), "seed {seed}");
            drawn.write(&path).unwrap();
            assert_eq!(Schedule::read(&path, seed).unwrap(), drawn);
        }
        std::fs::remove_file(&path).unwrap();
    }
}
