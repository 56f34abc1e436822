//! The only replica of a partition is lost while it is being moved, so that only a half-made copy survives.
//!
//! The partition must be too large for one append. The throttle then lets the first records arrive after almost a
//! minute, which the timeouts of the other scenarios do not allow for.

use super::{AT_ONCE, Generator};
use crate::lifecycle::action::Action;
use crate::schedule::Schedule;

/// The first partition of the ballast.
const PARTITION: usize = 1;

pub fn schedule(seed: u64) -> Schedule {
    let mut generator = Generator::new(seed, 3);
    generator.layout.has_large_ballast = true;
    let nodes = generator.some_nodes(2);
    let (source, target) = (nodes[0], nodes[1]);

    generator.then(AT_ONCE, Action::Move { partition: PARTITION, to: vec![source] });
    generator.then(5_000..5_500, Action::Throttle);
    generator.then(500..800, Action::Move { partition: PARTITION, to: vec![target] });
    generator.then(58_000..62_000, Action::Lose { node: source });
    generator.recover();
    generator.finish()
}
