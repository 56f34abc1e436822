//! All that needs attention now: the cluster's health, consumers that are behind, and dead letters. Only reads.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::controller::topology::Queue;

use super::Monitor;
use super::finding::{Backlog, Finding};
use super::lag::{Lag, SLOW_MS, lags_by_member};
use crate::base::Gathered;
use crate::cluster::NodeReport;
use crate::groups::ConsumerGroup;
use crate::queues::QueueCounts;

pub struct Survey {
    pub nodes: Vec<NodeReport>,
    /// The largest lag first.
    pub groups: Gathered<ConsumerGroup>,
    /// The longest first.
    pub queues: Gathered<(Arc<Queue>, QueueCounts)>,
    /// The gravest first.
    pub findings: Vec<Finding>,
    /// The gravest first.
    pub backlogs: Vec<Backlog>,
}

impl Monitor {
    pub fn survey(&self) -> BoxFuture<'_, Survey> {
        Box::pin(async move {
            let (nodes, mut groups, all_stats, routes, reached) = tokio::join!(
                self.cluster.nodes_with_state(),
                self.groups.gather_groups(),
                self.queues.cursors().stats_of_leaders(),
                self.queues.dead_letter_routes(),
                self.queues.cursors().reached_bounds(),
            );

            let image = self.image();
            let mut queues = Vec::new();
            let mut unknown = 0;
            for queue in image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values()) {
                match all_stats.get(&queue.partition_group) {
                    // What a stream retains waits for nobody.
                    Some(_) if queue.is_stream() => {}
                    Some(stats) => queues.push((queue.clone(), stats.counts)),
                    None => unknown += 1,
                }
            }
            queues.sort_by_key(|(_, counts)| Reverse(counts.ready + counts.unacked));
            groups.rows.sort_by_key(|group| Reverse(group.lag));

            let findings = self.health_of(&nodes, reached).await;
            let mut backlogs: Vec<Backlog> = groups.rows.iter().filter_map(group_backlog).collect();

            let targets: BTreeSet<_> = routes.iter().map(|route| route.target).collect();
            for (queue, counts) in &queues {
                let vhost = queue.vhost.clone();
                let name = queue.name.clone();
                let is_unconsumed = counts.ready > 0 && counts.consumers == 0;
                if is_unconsumed && targets.contains(&queue.partition_group) {
                    backlogs.push(Backlog::DeadLetters { vhost, queue: name, messages: counts.ready });
                } else if let Some(held_ms @ SLOW_MS..) = counts.oldest_unacked_ms {
                    backlogs.push(Backlog::Unacknowledged { vhost, queue: name, held_ms });
                } else if is_unconsumed {
                    backlogs.push(Backlog::Unconsumed { vhost, queue: name, messages: counts.ready });
                }
            }
            backlogs.sort_by_key(|backlog| (backlog.kind().severity, backlog.kind().name));

            let lacks = (unknown > 0).then(|| format!("no leader answers for {unknown} of the queues"));
            Survey { nodes, groups, queues: Gathered { rows: queues, lacks }, findings, backlogs }
        })
    }
}

fn group_backlog(group: &ConsumerGroup) -> Option<Backlog> {
    let lag = Lag::of(&group.partitions);
    if !lag.is_slow() {
        return None;
    }

    let slowest = lags_by_member(group).into_iter().filter(|(_, lag)| lag.is_slow()).max_by_key(|(_, lag)| *lag);
    let slowest = slowest.map(|(member, _)| member.client_id.clone());
    Some(Backlog::GroupBehind { group: group.group.clone(), lag, slowest })
}
