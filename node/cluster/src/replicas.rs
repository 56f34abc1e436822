//! Reports on this node's replicas, detects replicas that have diverged, and repairs damaged ones.
//!
//! Raft assumes that stored data stays intact and that all replicas compute the same state. This component handles the
//! cases in which those assumptions fail. This file only reads: `LocalReplicas` describes the local Raft groups, their
//! disk usage and their in-sync replicas, for operators, metrics and other components.
//!
//! A replica whose stored data is unreadable gives up its leadership. As soon as the other replicas can do without it,
//! it is *quarantined* (stops taking part in Raft) and rebuilt from them (`repair`, ADR 067).
//!
//! Each partition keeps a running checksum of its log, and a replica whose checksum differs from its leader's is
//! rebuilt. The controller and the partitions of `__consumer_offsets` instead checksum their state, on request and,
//! when they are busy, at fixed log indexes. Every node compares these checksums (`digests`). A difference is only
//! reported, because a checksum cannot tell which replica is correct.
mod digests;
pub mod repair;

use std::collections::BTreeSet;
use std::sync::Arc;

use model::controller::{Image, Partition, Topic};
use model::{GroupId, NodeId, PartitionIndex, ReplicaId};
use node_base::memory::{Holder, Share};
use node_base::router::Led;
use node_peer::peer::rejection::RemoteError;

use crate::{Base, DirEntry, GroupReport, LogDir, PartitionReport};

pub use digests::{Difference, Digests};

/// Reports the Raft role, disk usage and in-sync state of this node's replicas, for the admin API and the metrics.
#[derive(Clone)]
pub struct LocalReplicas {
    base: Arc<Base>,
}

impl LocalReplicas {
    pub(crate) fn new(base: Arc<Base>) -> Self {
        Self { base }
    }

    /// Describes each Raft group that has a replica on this node, starting with the controller.
    pub fn groups(&self) -> Vec<GroupReport> {
        let controller = self.base.router.controller().map(|group| report(&group, "controller".to_owned()));
        let partitions = self.base.router.locals().into_iter().map(|local| report(local.raft(), local.name()));
        controller.into_iter().chain(partitions).chain(self.unopened()).collect()
    }

    /// Returns the size on disk, the offsets and the Raft role of each partition replica on this node.
    pub fn partitions(&self) -> Vec<PartitionReport> {
        let report = |local: Arc<node_base::router::LocalPartition>| {
            let placement = local.placement();
            let space = local.raft().space().unwrap_or_default();
            PartitionReport {
                topic: placement.topic.to_string(),
                partition: placement.index,
                node: self.base.node_id(),
                role: report(local.raft(), String::new()).role,
                bytes: space.bytes,
                log_start: space.log_start,
                high_watermark: space.next_offset,
                clean_end: space.clean_end,
                purged: space.purged,
                checkpoint: space.checkpoint,
                retained_bytes: space.retained,
                pinned_by: space.pinned_by(),
            }
        };
        self.base.router.locals().into_iter().map(report).collect()
    }

    /// Describes this node's replicas that are too damaged to open. They have no running Raft instance, so their term
    /// and log indexes are reported as zero.
    fn unopened(&self) -> Vec<GroupReport> {
        let image = self.base.image();
        let closed = image.groups_of_node(self.base.node_id()).filter(|(_, _, partition)| {
            let group = partition.group;
            self.base.router.local(group).is_none() && self.base.router.quarantined(group).is_some()
        });
        let report = |(topic, index, partition): (&Arc<Topic>, PartitionIndex, &Partition)| GroupReport {
            group: partition.group,
            name: format!("{}-{index}", topic.name),
            leader: self.base.router.leader(partition.group).node,
            term: 0,
            role: "quarantined".to_owned(),
            asleep: false,
            last_index: 0,
            committed: 0,
            applied: 0,
            voters: partition.nodes(),
            learners: Vec::new(),
        };
        closed.map(report).collect()
    }

    /// Returns this node's Raft groups, starting with the controller, for observers such as the simulation.
    #[doc(hidden)]
    pub fn raft_groups(&self) -> Vec<raft::Group> {
        let partitions = self.base.router.locals();
        self.base.router.controller().into_iter().chain(partitions.iter().map(|local| local.raft().clone())).collect()
    }

    /// Returns the Raft groups whose replica on this node is still starting: the metadata assigns the replica to this
    /// node, but it is not running yet and has not failed to open.
    pub fn opening(&self, image: &Image, running: &[raft::Group]) -> BTreeSet<GroupId> {
        let running: BTreeSet<GroupId> = running.iter().map(raft::Group::id).collect();
        let placed = image.groups_of_node(self.base.node_id()).map(|(_, _, partition)| partition.group);
        placed.filter(|group| !running.contains(group) && self.base.router.unopened(*group).is_none()).collect()
    }

    /// Returns the total size of the writes in flight: those that this node has accepted for its logs, and that have
    /// neither committed nor failed yet.
    pub fn admitted_bytes(&self) -> usize {
        let holders = self.base.memory.usage(Share::Appends).holders;
        holders.iter().filter(|usage| matches!(usage.holder, Holder::Log(_))).map(|usage| usage.bytes).sum()
    }

    /// Describes this node's only log directory, for Kafka's DescribeLogDirs.
    pub fn log_dirs(&self) -> Vec<LogDir> {
        let entry = |local: &std::sync::Arc<node_base::router::LocalPartition>| {
            let placement = local.placement();
            let metrics = local.raft().metrics();
            let behind = metrics.committed.unwrap_or(0).saturating_sub(metrics.applied.unwrap_or(0));
            DirEntry {
                topic: placement.topic.to_string(),
                index: placement.index,
                bytes: self.base.log_reader.group_bytes(local.group()),
                lag: i64::try_from(behind).unwrap_or(i64::MAX),
            }
        };
        let space = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (total_bytes, usable_bytes) = match self.base.log_reader.disk_usage() {
            Ok(usage) => (space(usage.used.saturating_add(usage.free)), space(usage.free)),
            Err(_) => (-1, -1),
        };
        let replicas = self.base.router.locals().iter().map(entry).collect();
        vec![LogDir { path: self.base.config.data.display().to_string(), total_bytes, usable_bytes, replicas }]
    }

    /// Counts the damaged replicas that the metadata assigns to this node and that are quarantined (taken out of Raft).
    pub fn count_quarantined(&self) -> i64 {
        let image = self.base.image();
        let me = self.base.node_id();
        let is_placed_here = |group: &GroupId| image.placed(*group).is_some_and(|partition| partition.is_on(me));
        let out = self.base.router.all_quarantined().into_iter().filter(is_placed_here);
        i64::try_from(out.count()).unwrap_or(i64::MAX)
    }

    /// Counts this node's replicas of the controller and of `__consumer_offsets` whose state is too large for a Raft
    /// snapshot. Their logs cannot be truncated, and keep growing.
    pub fn count_outgrown(&self) -> i64 {
        let shards = self.base.router.locals();
        let shards = shards.iter().filter(|local| local.shard().is_some() && local.raft().outgrown().is_some());
        let controller = self.base.router.controller().is_some_and(|group| group.outgrown().is_some());
        i64::try_from(shards.count()).unwrap_or(i64::MAX) + i64::from(controller)
    }

    /// Returns the live nodes whose replica of `group` is out of sync. Such a replica has not reached the end of its
    /// leader's log within `raft.replica_lag_max`, or has a large backlog after downtime or an election.
    pub fn behind(&self, group: GroupId) -> BTreeSet<NodeId> {
        self.base.router.behind(group)
    }

    /// Updates the in-sync replicas of the partitions that this node leads.
    pub fn update_in_sync(&self) {
        self.base.router.update_in_sync(self.base.config.raft.replica_lag_max);
    }

    /// Counts the under-replicated partitions that this node leads: those with a replica that is down or out of sync.
    pub fn count_under_replicated(&self) -> i64 {
        let image = self.base.image();
        let router = &self.base.router;
        // If all nodes are alive, which is the usual case, skip the search for a dead node in each partition.
        let all_live = image.nodes.keys().all(|node| router.is_alive(*node));
        let under = |(group, led): &&(GroupId, Led)| {
            let has_dead = |partition: &Partition| partition.nodes().iter().any(|node| !router.is_alive(*node));
            image.placed(*group).is_some_and(|placed| !led.behind.is_empty() || !all_live && has_dead(placed))
        };
        i64::try_from(router.leads().iter().filter(under).count()).unwrap_or(i64::MAX)
    }

    pub(super) fn raft(&self, group: GroupId) -> Result<raft::Group, RemoteError> {
        self.base.router.raft(group).ok_or_else(|| not_leader(group))
    }
}

fn report(group: &raft::Group, name: String) -> GroupReport {
    let metrics = group.metrics();
    let status = metrics.status;
    let me = group.replica();
    let role = match () {
        () if group.quarantined().is_some() => "quarantined",
        () if status.stopped.is_some() => "stopped",
        () if status.is_leader => "leader",
        () if status.learners.contains(&me) => "learner",
        () if status.leader.is_some() => "follower",
        () => "candidate",
    };
    let nodes = |replicas: &BTreeSet<ReplicaId>| replicas.iter().map(|one| one.node()).collect();
    let id: GroupId = group.id();
    GroupReport {
        group: id,
        name,
        leader: status.leader,
        term: status.term,
        role: role.to_owned(),
        asleep: group.is_asleep(),
        last_index: metrics.last.unwrap_or(0),
        committed: metrics.committed.unwrap_or(0),
        applied: metrics.applied.unwrap_or(0),
        voters: nodes(&status.voters),
        learners: nodes(&status.learners),
    }
}

pub(crate) fn not_leader(group: GroupId) -> RemoteError {
    if group == GroupId::CONTROLLER { RemoteError::NotController } else { RemoteError::NotLeader }
}
