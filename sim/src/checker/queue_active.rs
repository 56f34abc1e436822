//! S10: with a single active consumer, no consumer gets a message while an earlier one is there, whichever node leads.
//! A consumer may lose its place when its own node has a fault, other than a short silence.

use crate::history::History;
use crate::history::probes::Waiter;

pub fn check(history: &History) -> Vec<String> {
    let waiters = &history.queues.probes.waiters;
    let mut violations = Vec::new();
    for later in waiters {
        let is_passed_over = |earlier: &&Waiter| {
            let is_there =
                |at| earlier.heard > at && !history.queues.troubles.may_lose_consumers(earlier.node, earlier.asked, at);
            earlier.admitted < later.asked && later.deliveries.iter().any(|at| is_there(*at))
        };
        if let Some(earlier) = waiters.iter().find(is_passed_over) {
            violations.push(format!(
                "the consumer of node {} since {:?} got messages from {:?} on, ahead of that of node {} from {:?} to {:?}",
                later.node, later.asked, later.deliveries[0], earlier.node, earlier.admitted, earlier.heard
            ));
        }
    }
    violations
}
