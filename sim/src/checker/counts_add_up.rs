//! S22: on every replica, each message of a named cursor is waiting, in flight, acknowledged, skipped, removed, dead or
//! lost. This covers Redis groups, JetStream consumers and share groups. `queue_keeps`, `queue_dead_letters` and
//! `queues_drain` follow each message of a queue, and `group_covers` each record of a Kafka consumer group.

use std::time::Duration;

use model::partition::PartitionMachine;
use model::stream::MessageCounts;

use crate::cluster::View;
use crate::history::History;

/// An account that does not add up stays so, so occasional checks find it.
const EVERY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct CountsAddUp {
    next: Duration,
}

impl CountsAddUp {
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        if at < self.next || !history.violations.is_empty() {
            return;
        }
        self.next = at + EVERY;
        for view in views {
            for group in view.handles.iter().flat_map(|handles| handles.cluster.replicas().raft_groups()) {
                if let Some(words) = group.partition(miscounted).flatten() {
                    history
                        .violate(at, format!("S22 CountsAddUp: group {} on node {}: {words}", group.id(), view.node));
                }
            }
        }
    }
}

fn miscounted(machine: &PartitionMachine) -> Option<String> {
    let stream = Some(machine.stream()).filter(|stream| stream.ledger.head().is_started)?;
    stream.cursors().find_map(|(which, cursor)| match MessageCounts::of(stream, which, machine.extent()) {
        Some(counts) if counts.adds_up() => None,
        counts => Some(format!("cursor {} has {counts:?}", cursor.name())),
    })
}
