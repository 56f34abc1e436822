//! What is wrong in the cluster now: nodes, partitions, consumers that are behind, and dead letters. Only reads.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use model::controller::Partition;
use model::controller::topology::Queue;
use serde::Serialize;
use utoipa::ToSchema;

use super::Monitor;
use crate::cluster::{NodeReport, RAISE_REPLICAS, two_replicas_warning};
use crate::groups::{ConsumerGroup, GroupMember, PartitionLag};
use crate::peer::requests::Sizes;
use crate::queues::QueueCounts;

/// A consumer is slow once a record has waited for it this long.
const SLOW_MS: u64 = 60_000;

/// Something that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Finding {
    /// A node sends no heartbeats.
    NodeDown { node: u32 },
    /// A node runs and does not serve.
    NodeUnready { node: u32, reason: String },
    /// The disk of a node is nearly full. `advice` names its largest topics, and how to free space.
    DiskLow { node: u32, advice: String },
    /// The controller has no leader.
    NoController,
    /// This many partitions have no leader.
    Leaderless { partitions: u64 },
    /// This many partitions have a replica that is down or out of sync.
    UnderReplicated { partitions: u64 },
    /// These topics have two replicas, and stop while either is away.
    TwoReplicas { topics: Vec<String> },
    /// A node is drained, and leads nothing.
    Drained { node: u32 },
    /// A record has waited a minute for a group. `slowest` is the client id of the member that is furthest behind, if a
    /// member owns such a partition.
    GroupBehind { group: String, lag: Lag, slowest: Option<String> },
    /// A queue without consumers has taken dead letters, and holds this many messages.
    DeadLetters { vhost: String, queue: String, messages: u64 },
    /// A consumer has held a message for a minute or more.
    Unacknowledged { vhost: String, queue: String, held_ms: u64 },
    /// A queue has this many ready messages and no consumer.
    Unconsumed { vhost: String, queue: String, messages: u64 },
}

pub struct Survey {
    pub nodes: Vec<NodeReport>,
    /// The largest lag first.
    pub groups: Vec<ConsumerGroup>,
    /// The longest first.
    pub queues: Vec<(Arc<Queue>, QueueCounts)>,
    /// The gravest first.
    pub findings: Vec<Finding>,
}

/// The lag of some partitions together; ordered by age first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub struct Lag {
    /// The age of the oldest unread record, in milliseconds.
    pub ms: u64,
    /// The number of unread records.
    pub records: u64,
}

impl Lag {
    pub fn of(rows: &[PartitionLag]) -> Self {
        rows.iter().fold(Self::default(), Self::with)
    }

    pub fn is_slow(self) -> bool {
        self.ms >= SLOW_MS
    }

    fn with(self, row: &PartitionLag) -> Self {
        let ms = (row.lag_seconds.unwrap_or(0.0) * 1_000.0) as u64;
        Self { ms: self.ms.max(ms), records: self.records + row.lag.unwrap_or(0).unsigned_abs() }
    }
}

/// Each member with the lag of its partitions.
pub fn lags_by_member(group: &ConsumerGroup) -> Vec<(&GroupMember, Lag)> {
    let mut lags = BTreeMap::<Option<&String>, Lag>::new();
    for row in &group.partitions {
        let lag = lags.entry(row.owner.as_ref()).or_default();
        *lag = lag.with(row);
    }
    group.members.iter().map(|member| (member, lags.get(&Some(&member.id)).copied().unwrap_or_default())).collect()
}

impl Monitor {
    pub async fn survey(&self) -> Survey {
        let (nodes, mut groups, all_stats, routes) = tokio::join!(
            self.cluster.nodes_with_state(),
            self.groups.consumer_groups(),
            self.queues.all_queue_stats(),
            self.queues.dead_letter_routes(),
        );

        let image = self.image();
        let mut queues = Vec::new();
        for queue in image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values()) {
            if let Some(stats) = all_stats.get(&queue.partition_group) {
                queues.push((queue.clone(), stats.counts));
            }
        }
        queues.sort_by_key(|(_, counts)| Reverse(counts.ready + counts.unacked));
        groups.sort_by_key(|group| Reverse(group.lag));

        let mut findings = self.cluster_findings(&nodes).await;
        findings.extend(groups.iter().filter_map(group_finding));

        let targets: BTreeSet<_> = routes.iter().map(|route| route.target).collect();
        let mut lesser = Vec::new();
        for (queue, counts) in &queues {
            let vhost = queue.vhost.clone();
            let name = queue.name.clone();
            let is_unconsumed = counts.ready > 0 && counts.consumers == 0;
            if is_unconsumed && targets.contains(&queue.partition_group) {
                findings.push(Finding::DeadLetters { vhost, queue: name, messages: counts.ready });
            } else if let Some(held_ms @ SLOW_MS..) = counts.oldest_unacked_ms {
                findings.push(Finding::Unacknowledged { vhost, queue: name, held_ms });
            } else if is_unconsumed {
                lesser.push(Finding::Unconsumed { vhost, queue: name, messages: counts.ready });
            }
        }
        findings.extend(lesser);
        Survey { nodes, groups, queues, findings }
    }

    /// Whether a replica is on a dead node or out of sync.
    pub fn is_under_replicated(&self, partition: &Partition) -> bool {
        partition.nodes().iter().any(|node| !self.is_alive(*node)) || !self.cluster.behind(partition.group).is_empty()
    }

    /// The findings that `flotilla cluster health` shows without failing, in words.
    pub async fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (node, advice) in self.low_disks().await {
            warnings.push(format!("the disk of node {node} is nearly full. {advice}"));
        }

        let topics = self.cluster.topics_with_two_replicas();
        if !topics.is_empty() {
            warnings.push(format!("{}. {RAISE_REPLICAS}", two_replicas_warning(&topics)));
        }
        warnings
    }

    /// The nodes with a disk alarm, each with the advice for it.
    async fn low_disks(&self) -> Vec<(u32, String)> {
        let advised = self.disk_alarms().into_iter().map(async |node| {
            let sizes = self.ask(node, Sizes {}).await.unwrap_or_default();
            (node.0, self.disk_advice(node, sizes))
        });
        join_all(advised).await
    }

    async fn cluster_findings(&self, nodes: &[NodeReport]) -> Vec<Finding> {
        let mut findings = Vec::new();
        if nodes.is_empty() {
            findings.push(Finding::NodeUnready { node: self.node_id().0, reason: self.cluster.readiness().reason });
        } else if self.controller().is_none() {
            findings.push(Finding::NoController);
        }

        for node in nodes {
            if !node.alive {
                findings.push(Finding::NodeDown { node: node.id.0 });
            } else if let Some(reason) = node.state.as_ref().and_then(|state| state.not_ready.clone()) {
                findings.push(Finding::NodeUnready { node: node.id.0, reason });
            } else if node.duty == "drained" {
                findings.push(Finding::Drained { node: node.id.0 });
            }
        }
        findings.extend(self.low_disks().await.into_iter().map(|(node, advice)| Finding::DiskLow { node, advice }));

        let mut leaderless = 0;
        let mut under_replicated = 0;
        for partition in self.image().topics.values().flat_map(|topic| &topic.partitions) {
            if self.leader(partition.group).node.is_none() {
                leaderless += 1;
            } else if self.is_under_replicated(partition) {
                under_replicated += 1;
            }
        }
        if leaderless > 0 {
            findings.push(Finding::Leaderless { partitions: leaderless });
        }
        if under_replicated > 0 {
            findings.push(Finding::UnderReplicated { partitions: under_replicated });
        }

        let topics = self.cluster.topics_with_two_replicas();
        if !topics.is_empty() {
            findings.push(Finding::TwoReplicas { topics });
        }
        findings
    }
}

fn group_finding(group: &ConsumerGroup) -> Option<Finding> {
    let lag = Lag::of(&group.partitions);
    if !lag.is_slow() {
        return None;
    }

    let slowest = lags_by_member(group).into_iter().filter(|(_, lag)| lag.is_slow()).max_by_key(|(_, lag)| *lag);
    let slowest = slowest.map(|(member, _)| member.client_id.clone());
    Some(Finding::GroupBehind { group: group.group.clone(), lag, slowest })
}
