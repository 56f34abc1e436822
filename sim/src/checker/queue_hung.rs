//! S10: a consumer past its timeout gets no message until it answers, whichever node leads.

use crate::history::History;
use crate::history::probes::Hang;

pub fn check(history: &History) -> Vec<String> {
    let mut violations = Vec::new();
    for Hang { node, from, fed } in &history.queues.probes.hangs {
        // A leader cannot tell a delivery that is long on its way from one that is lost.
        if let Some(fed) = fed.filter(|fed| !history.queues.troubles.of(*node, *from, *fed)) {
            violations.push(format!("a consumer of node {node} that hangs since {from:?} got a message at {fed:?}"));
        }
    }
    violations
}
