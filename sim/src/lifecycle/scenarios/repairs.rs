//! The scenarios in which a repair meets one more obstacle. A quarter of the larger clusters get one of them, late in
//! the schedule, so that the automation is often left alone with it.

use rand::RngExt;

use super::{AT_ONCE, Generator};
use crate::lifecycle::action::Action;
use crate::lifecycle::tuning::{BALLAST_PARTITIONS, SCENARIOS_END_MS};

pub(super) fn add(generator: &mut Generator) {
    if generator.nodes.len() < 4 || !generator.chance(25) {
        return;
    }
    generator.scenario = "a difficult repair".to_owned();
    generator.at_ms = generator.rng.random_range(SCENARIOS_END_MS / 2..SCENARIOS_END_MS);
    match generator.rng.random_range(0..3) {
        0 => lose_beside_crowded_disks(generator),
        1 => strand_partition(generator),
        _ => crash_repeatedly(generator),
    }
}

/// The disks have room for at most two ballast partitions, and later for all. With three racks, a node's rack mate is
/// the only target.
fn lose_beside_crowded_disks(generator: &mut Generator) {
    let node = generator.any_node();
    let room_kib = generator.rng.random_range(16..250);
    generator.then_for(AT_ONCE, 16_000..22_000, Action::CrowdDisks { room_kib });
    generator.then(3_000..4_000, Action::Lose { node });
    generator.then_for(AT_ONCE, 15_000..25_000, Action::Wait);
}

/// A node is lost with the only replica of a partition, and another node follows after its repair.
fn strand_partition(generator: &mut Generator) {
    let nodes = generator.some_nodes(2);
    let partition = generator.rng.random_range(1..=BALLAST_PARTITIONS as usize);
    let repair_ms = generator.delays().repair_ms;
    generator.then(AT_ONCE, Action::Move { partition, to: vec![nodes[0]] });
    generator.then(3_000..5_000, Action::Lose { node: nodes[0] });
    generator.then(repair_ms + 4_000..repair_ms + 10_000, Action::Lose { node: nodes[1] });
    generator.then_for(AT_ONCE, 10_000..26_000, Action::Wait);
}

fn crash_repeatedly(generator: &mut Generator) {
    let node = generator.any_node();
    let restart_ms = generator.rng.random_range(200..3_000);
    generator.then_for(AT_ONCE, 10_000..38_000, Action::CrashLoop { node, restart_ms });
}
