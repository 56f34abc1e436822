//! Reassigns the replicas of a partition, with the fields of KRaft's PartitionRecord (replicas, adding, removing).
//! The partition's leader changes its Raft membership and reports the result, which finishes the reassignment.
//! Invariants: a replica id is given once in a group; no replica is dropped before the change that removes it is
//! finished.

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
    /// Its Raft group.
    pub group: GroupId,
    /// Placement revision: 1 at creation, one more with every change of the replicas that is asked for.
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
    /// Whether a change was ever finished: until then the first replicas may still have to found the group.
    pub is_settled: bool,
}

impl Partition {
    /// A new partition on `nodes`.
    pub fn new(group: GroupId, nodes: &[NodeId]) -> Self {
        let replicas = nodes.iter().map(|node| ReplicaId::new(*node, 1)).collect();
        let (adding, removing) = (BTreeSet::new(), BTreeSet::new());
        Partition { group, revision: 1, replicas, adding, removing, is_changing: false, is_settled: false }
    }

    /// The nodes that hold it, the preferred leader first; Kafka's `replicas`, which names those being removed too.
    pub fn nodes(&self) -> Vec<NodeId> {
        distinct(self.replicas.iter().copied())
    }

    /// The target replicas.
    pub fn wanted(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().copied().filter(|replica| !self.removing.contains(replica))
    }

    /// The replicas that there were before the change under way; asking for these again cancels it.
    pub fn before(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().copied().filter(|replica| !self.adding.contains(replica))
    }

    /// Whether a replica is, or may still be, on `node`.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|replica| replica.node() == node)
    }

    /// The replica that `node` should run: the newest, since an older one there is beyond repair.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas.iter().copied().filter(|replica| replica.node() == node).max()
    }

    /// The replicas that initialize the Raft group; `None` once a change has finished.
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

    /// The id of a new replica on `node`, in the next revision.
    fn fresh(&self, node: NodeId) -> ReplicaId {
        let revision = if planted::is(Bug::ReplicaIdReused) { 1 } else { self.revision + 1 };
        let replica = ReplicaId::new(node, revision);
        let is_new = self.replicas.iter().all(|old| old.revision() < revision) || planted::is(Bug::ReplicaIdReused);
        check!(is_new, ReplicaIdNeverReused, "{replica} in {:?}", self.replicas);
        replica
    }

    /// The replicas on `nodes`, new ones where there is none.
    fn on(&self, nodes: &[NodeId]) -> Vec<ReplicaId> {
        nodes.iter().map(|node| self.replica_on(*node).unwrap_or_else(|| self.fresh(*node))).collect()
    }

    /// Replaces the wanted replica on `node` by a new one on the same node. False if none is wanted there.
    pub(super) fn renew(&mut self, node: NodeId) -> bool {
        let mut wanted: Vec<ReplicaId> = self.wanted().collect();
        let Some(replica) = wanted.iter_mut().find(|replica| replica.node() == node) else { return false };
        *replica = self.fresh(node);
        self.want(wanted);
        true
    }

    /// Whether the original replicas keep a majority without `node` and without the replicas that are being renewed.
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

/// The command: Kafka's AlterPartitionReassignments (KIP-455), and repairs.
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
    /// Its voters; there are no other members.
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
    replace(image, &topic, change.index, partition);
    Ok(())
}

/// Puts a changed placement in the place of the old one.
pub(super) fn replace(image: &mut Image, topic: &Topic, index: PartitionIndex, partition: Partition) {
    let holders: BTreeSet<&ReplicaId> = partition.replicas.iter().collect();
    check!(holders.len() == partition.replicas.len(), PlacementDistinct, "{partition:?}");
    let mut changed = Topic::clone(topic);
    if let Some(place) = usize::try_from(index.0).ok().and_then(|index| changed.partitions.get_mut(index)) {
        *place = partition;
    }
    image.put_topic(changed);
}

/// Whether the report finished a change.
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
    replace(image, &topic, index, finished);
    true
}
