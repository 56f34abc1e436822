//! Reassigns the replicas of a partition, with the fields of KRaft's PartitionRecord (replicas, adding, removing).
//!
//! The controller decides where the replicas belong, but only the partition's leader can change its Raft membership. A
//! reassignment therefore has three steps:
//!
//! 1. [`AlterReplicas`] records the target replicas, and keeps the old replicas in the placement.
//! 2. The partition's leader sees the new placement, and changes the membership of its Raft group.
//! 3. The leader sends [`ReportReplicas`]. If its voters are the targets, the controller drops the other replicas.
//!
//! A replica id consists of the node id and the placement revision that added the replica. A replica that is rebuilt on
//! the same node is thus a new Raft member, and is not mistaken for the one whose log was lost.
//!
//! Invariants: a replica id is never reused in a group, and a replica stays until its removal has finished.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::check;
use crate::controller::placement::{Loads, Terms};
use crate::controller::topics::unknown_topic;
use crate::controller::{Code, Error, Image, Topic};
use crate::ids::{GroupId, NodeId, PartitionIndex, ReplicaId};
use crate::planted::{self, Bug};

/// Placement of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The Raft group that replicates the partition.
    pub group: GroupId,
    /// The version of this placement. It starts at 1, and increases with every requested change of the replicas.
    pub revision: u32,
    /// Every replica: the preferred leader, then the other target replicas, then the replicas being removed.
    pub replicas: Vec<ReplicaId>,
    /// The replicas added since the last finished change.
    pub adding: BTreeSet<ReplicaId>,
    /// The replicas that are dropped when the change finishes.
    pub removing: BTreeSet<ReplicaId>,
    /// Whether a change is in progress. A cancelled change stays in progress until the leader reports, since the leader
    /// may already have changed the membership.
    pub is_changing: bool,
    /// Whether a reassignment has ever finished. Until then, the initial replicas may still have to bootstrap the
    /// group.
    pub is_settled: bool,
}

impl Partition {
    /// A new partition on `nodes`.
    pub fn new(group: GroupId, nodes: &[NodeId]) -> Self {
        let replicas = nodes.iter().map(|node| ReplicaId::new(*node, 1)).collect();
        let (adding, removing) = (BTreeSet::new(), BTreeSet::new());
        Partition { group, revision: 1, replicas, adding, removing, is_changing: false, is_settled: false }
    }

    /// The nodes that hold the partition, the preferred leader first. Like Kafka's `replicas`, the list includes the
    /// nodes that are being removed.
    pub fn nodes(&self) -> Vec<NodeId> {
        distinct(self.replicas.iter().copied())
    }

    /// The target replicas: all replicas of the partition except those that are being removed.
    pub fn wanted(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().copied().filter(|replica| !self.removing.contains(replica))
    }

    /// The replicas from before the reassignment in progress. Making them the targets cancels the reassignment.
    pub fn before(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().copied().filter(|replica| !self.adding.contains(replica))
    }

    /// Whether the partition has a replica on `node`, including a replica that is still being removed.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|replica| replica.node() == node)
    }

    /// The replica that `node` should run. If the node has two, this is the newer one, which replaces the broken one.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas.iter().copied().filter(|replica| replica.node() == node).max()
    }

    /// The replicas that bootstrap the partition's Raft group, or `None` once a reassignment has finished.
    pub fn founders(&self) -> Option<Vec<ReplicaId>> {
        (!self.is_settled).then(|| self.before().filter(|replica| replica.revision() == 1).collect())
    }

    /// Sets the target replicas. The other replicas stay until the change finishes.
    fn want(&mut self, wanted: Vec<ReplicaId>) {
        let before: BTreeSet<ReplicaId> = self.before().collect();
        let others: Vec<ReplicaId> = self.replicas.iter().copied().filter(|old| !wanted.contains(old)).collect();
        self.removing = others.iter().copied().collect();
        self.replicas = wanted.into_iter().chain(others).collect();
        self.adding = self.replicas.iter().copied().filter(|replica| !before.contains(replica)).collect();
        self.is_changing |= !self.adding.is_empty() || !self.removing.is_empty();
        self.revision += 1;
    }

    /// The id of a new replica on `node`, which carries the next revision of the partition's placement.
    fn fresh(&self, node: NodeId) -> ReplicaId {
        let revision = if planted::is(Bug::ReplicaIdReused) { 1 } else { self.revision + 1 };
        let replica = ReplicaId::new(node, revision);
        let is_new = self.replicas.iter().all(|old| old.revision() < revision) || planted::is(Bug::ReplicaIdReused);
        check!(is_new, ReplicaIdNeverReused, "{replica} in {:?}", self.replicas);
        replica
    }

    /// The target replicas for `nodes`: a node's existing replica, or else a new one.
    fn on(&self, nodes: &[NodeId]) -> Vec<ReplicaId> {
        nodes.iter().map(|node| self.replica_on(*node).unwrap_or_else(|| self.fresh(*node))).collect()
    }

    /// Replaces the target replica on `node` with a new replica on the same node. Returns false if `node` is not a
    /// target.
    pub(super) fn renew(&mut self, node: NodeId) -> bool {
        let mut wanted: Vec<ReplicaId> = self.wanted().collect();
        let Some(replica) = wanted.iter_mut().find(|replica| replica.node() == node) else { return false };
        *replica = self.fresh(node);
        self.want(wanted);
        true
    }

    /// Whether the replicas from before the reassignment keep a majority without `node`, and without the replicas that
    /// are being rebuilt.
    pub(super) fn outlives(&self, node: NodeId) -> bool {
        let is_there = |replica: &ReplicaId| self.replica_on(replica.node()) == Some(*replica);
        let others = self.before().filter(|replica| replica.node() != node && is_there(replica));
        others.count() > self.before().count() / 2
    }

    /// Whether `node` holds a replica but is not among the targets.
    pub(super) fn leaves(&self, node: NodeId) -> bool {
        self.is_on(node) && self.wanted().all(|replica| replica.node() != node)
    }
}

fn distinct(replicas: impl Iterator<Item = ReplicaId>) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    replicas.map(ReplicaId::node).for_each(|node| {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    });
    nodes
}

/// Starts or cancels reassignments, as Kafka's AlterPartitionReassignments does (KIP-455), or rebuilds replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterReplicas {
    pub changes: Vec<ReplicaChange>,
    /// Whether the number of replicas may change (KIP-860).
    pub may_change_count: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    pub topic: String,
    pub index: PartitionIndex,
    /// If given, the change is rejected unless the placement has this revision.
    pub revision: Option<u32>,
    pub to: Wanted,
}

/// The requested change of a partition's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// One replica on each of these nodes, the preferred leader first. Replaces a change in progress.
    On(Vec<NodeId>),
    /// Cancels the change in progress.
    Before,
    /// Replaces the broken replica on this node with a new replica on the same node.
    Renewed(NodeId),
}

/// A partition's leader reports its committed voters. If they are the target replicas, the change finishes. Otherwise
/// nothing changes, and the reply names the image version that the leader must wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportReplicas {
    /// The partition's Raft group.
    pub group: GroupId,
    /// The placement revision that the leader acted on.
    pub revision: u32,
    /// The committed voters. The leader reports only when the group has no other members.
    pub voters: BTreeSet<ReplicaId>,
}

pub(super) fn alter_replicas(image: &mut Image, alter: AlterReplicas, terms: &Terms) -> Vec<Result<(), Error>> {
    let AlterReplicas { changes, may_change_count } = alter;
    changes.iter().map(|change| alter_partition(image, change, may_change_count, &Loads::of(image, terms))).collect()
}

fn alter_partition(
    image: &mut Image,
    change: &ReplicaChange,
    may_change_count: bool,
    loads: &Loads,
) -> Result<(), Error> {
    let topic = image.any_topic(&change.topic).ok_or_else(|| unknown_topic(&change.topic))?.clone();
    let unknown = || {
        let message = format!("Topic '{}' has no partition {}.", change.topic, change.index);
        Error::new(Code::UnknownTopic, message)
    };
    let mut partition = topic.partition(change.index).ok_or_else(unknown)?.clone();
    if let Some(seen) = change.revision.filter(|seen| *seen != partition.revision) {
        let message = format!("The placement has revision {}, not {seen}.", partition.revision);
        return Err(Error::new(Code::InvalidUpdateVersion, message));
    }
    match &change.to {
        Wanted::On(nodes) => {
            loads.check_wanted(nodes, &partition.nodes())?;
            let (count, known) = (nodes.len(), partition.before().count());
            if !may_change_count && count != known {
                let message = format!("The partition has {known} replica(s), but {count} were requested.");
                return Err(Error::new(Code::InvalidReplicationFactor, message));
            }
            let wanted = partition.on(nodes);

            // A repeated request keeps the revision, so that it does not invalidate the leader's report.
            if partition.wanted().eq(wanted.iter().copied()) {
                return Ok(());
            }
            partition.want(wanted);
        }
        Wanted::Before if !partition.is_changing => {
            let message = "No reassignment of the partition is in progress.";
            return Err(Error::new(Code::NoReassignmentInProgress, message));
        }
        Wanted::Before => {
            let before: Vec<ReplicaId> = partition.before().collect();
            if let Some(lost) = before.iter().find(|old| partition.replica_on(old.node()) != Some(**old)) {
                let message = format!("Replica {lost} no longer exists, so its replacement cannot be canceled.");
                return Err(Error::new(Code::InvalidReplicaAssignment, message));
            }
            if partition.wanted().eq(before.iter().copied()) {
                return Ok(());
            }
            partition.want(before);
        }
        Wanted::Renewed(node) => {
            if !partition.outlives(*node) || !partition.renew(*node) {
                let message = format!("Node {node} has no replica that can be rebuilt from the other replicas.");
                return Err(Error::new(Code::InvalidReplicaAssignment, message));
            }
        }
    }
    put_partition(image, &topic, change.index, partition);
    Ok(())
}

/// Stores the new placement of one partition in the image.
pub(super) fn put_partition(image: &mut Image, topic: &Topic, index: PartitionIndex, partition: Partition) {
    let holders: BTreeSet<&ReplicaId> = partition.replicas.iter().collect();
    check!(holders.len() == partition.replicas.len(), PlacementDistinct, "{partition:?}");
    let mut changed = Topic::clone(topic);
    if let Some(place) = usize::try_from(index.0).ok().and_then(|index| changed.partitions.get_mut(index)) {
        *place = partition;
    }
    image.put_topic(changed);
}

/// Finishes a reassignment if the leader reports the target replicas for the current revision. Returns whether it did.
pub(super) fn report_replicas(image: &mut Image, report: &ReportReplicas) -> bool {
    let Some((topic, index)) = image.partition_of_group(report.group) else { return false };
    let (topic, Some(partition)) = (topic.clone(), topic.partition(index)) else { return false };
    let reached = partition.wanted().collect::<BTreeSet<_>>() == report.voters;
    if !partition.is_changing || partition.revision != report.revision || !reached {
        return false;
    }
    let replicas = partition.wanted().collect();
    let (adding, removing) = (BTreeSet::new(), BTreeSet::new());
    let (is_changing, is_settled) = (false, true);
    let finished = Partition { replicas, adding, removing, is_changing, is_settled, ..partition.clone() };
    put_partition(image, &topic, index, finished);
    true
}
