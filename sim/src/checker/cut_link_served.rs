//! L8: if the only fault is one cut link, the clients of every node get their confirms again within seconds.

use std::time::Duration;

use crate::fault::Fault;
use crate::history::History;

/// The time to notice the cut, move the leaderships, and give up the publishes that were on their way.
const BOUND: Duration = Duration::from_secs(7);

pub fn check(faults: &[(Duration, Fault)], history: &History) -> Vec<String> {
    let [(cut, Fault::Cut { from, to }), (_, back), (healed, Fault::Heal { .. }), _] = faults else {
        return Vec::new();
    };
    if *back != (Fault::Cut { from: *to, to: *from }) {
        return Vec::new();
    }

    let during = history.queues.probes.attempts.iter().filter(|one| one.from >= *cut + BOUND && one.until < *healed);
    let failed = during.filter(|one| !one.is_confirmed);
    failed
        .map(|one| format!("node {} gives no confirm at {:?}, with nodes {from} and {to} apart", one.node, one.from))
        .collect()
}
