//! The only replica of a partition is lost while it is being moved, so that only a half-made copy survives.

use super::{AT_ONCE, Generator};
use crate::lifecycle::action::Action;

/// The first partition of the ballast, whose throttled copy takes about five seconds.
const PARTITION: usize = 1;

/// Adds the scenario to some schedules, after their other actions have begun.
pub(super) fn draw(generator: &mut Generator) {
    if generator.nodes.len() >= 3 && generator.chance(10) {
        generator.scenario = "lose the source of a copy".to_owned();
        generator.at_ms = generator.acts.iter().map(|act| act.at_ms).max().unwrap_or(0);
        let nodes = generator.some_nodes(2);
        add(generator, nodes[0], nodes[1]);
    }
}

pub fn add(generator: &mut Generator, source: u32, target: u32) {
    generator.then(AT_ONCE, Action::Move { partition: PARTITION, to: vec![source] });
    generator.then(3_000..3_500, Action::Throttle);
    generator.then(500..800, Action::Move { partition: PARTITION, to: vec![target] });
    generator.then(1_500..3_500, Action::Lose { node: source });
    generator.recover();
}
