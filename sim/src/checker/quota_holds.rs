//! S29: in no stretch of time does a node let a client id write, or read, more than its rate and a second's burst,
//! over all protocols and however often its clients reconnect. Only bodies count here, which is less than a node
//! counts.

use std::ops::Range;
use std::time::Duration;

use crate::cluster::View;
use crate::history::History;
use crate::history::quotas::BODIES_PER_SECOND;

/// Two messages of each client may pass before the debt of the other is known.
const UNPAID_BODIES: usize = 4;
/// A monotonic clock may drift by a twentieth.
const FASTEST_CLOCK: f64 = 1.05;

/// Notes which nodes have the quota. One that restarts has new meters, and one that lags may have none.
pub fn look(at: Duration, views: &[View], history: &mut History) {
    let since = &mut history.streams.quotas.since;
    for view in views {
        if view
            .handles
            .as_ref()
            .is_some_and(|handles| handles.image().quotas().iter().any(|(entity, _)| entity.client_id.is_some()))
        {
            since.entry(view.node).or_insert(at);
        } else {
            since.remove(&view.node);
        }
    }
}

pub fn check(history: &History) -> Vec<String> {
    let mut violations = Vec::new();
    for (meter, transfers) in &history.streams.quotas.transfers {
        if let Some(excess) = transfers.iter().find_map(|first| excess_from(first.start, transfers)) {
            violations.push(format!("{excess}, at {BODIES_PER_SECOND} a second: {meter:?}"));
        }
    }
    violations
}

/// Describes the first stretch from `start` on that wholly holds too many transfers.
fn excess_from(start: Duration, transfers: &[Range<Duration>]) -> Option<String> {
    let later = transfers.iter().filter(|transfer| transfer.start >= start);
    (1_usize..).zip(later).find_map(|(count, last)| {
        let seconds = 1.0 + FASTEST_CLOCK * (last.end - start).as_secs_f64();
        let allowed = (seconds * BODIES_PER_SECOND as f64) as usize + UNPAID_BODIES;
        (count > allowed).then(|| format!("{count} messages pass from {start:?} to {:?}", last.end))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, ms};
    use crate::history::quotas::Direction;

    /// Checks thirty messages that pass these nodes in turn.
    fn violations(interval_ms: u64, nodes: &[u32]) -> usize {
        let mut history = History::default();
        let quotas = &mut history.streams.quotas;
        quotas.since.extend([(1, at(0)), (2, at(0))]);
        for (nth, node) in (1..=30).zip(nodes.iter().cycle()) {
            quotas.note(*node, Direction::Write, ms(nth * interval_ms)..ms((nth + 1) * interval_ms));
        }
        check(&history).len()
    }

    #[test]
    fn twice_the_rate_is_seen_on_one_node_that_has_the_quota() {
        assert_eq!(violations(250, &[1]), 0);
        assert_eq!(violations(125, &[1]), 1);
        assert_eq!(violations(125, &[1, 2]), 0);
        assert_eq!(violations(125, &[3]), 0);
    }
}
