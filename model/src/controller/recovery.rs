//! Plans the recovery of a cluster whose nodes are lost for good (ADR 066).
//!
//! The inputs are the newest metadata that survives and a *survey* of the replicas on the surviving disks. The plan
//! holds the recovered metadata, which every survivor installs as a Raft snapshot of the controller. That metadata
//! lacks the lost nodes, and marks the affected partitions as changing, so that their leaders finish the repair as an
//! ordinary reassignment. A partition that cannot elect a leader is *forced*: one replica becomes its only voter.
//!
//! Invariants: equal inputs give equal plans. The recovered metadata keeps the replica from which a partition
//! continues, and never repeats an id or a version that the lost nodes may have used.

mod placement;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::placement::Placer;
use super::placement::{Loads, Terms};
use super::topology::TopologyChange;
use super::{Duty, Image, Operation, Snapshot, TopologyCommand};
use crate::balance::Move;
use crate::check;
use crate::controller::{desired, operations, retired, topology};
use crate::ids::{GroupId, NodeId, ReplicaId};

pub use survey::{LogPosition, NodeSurvey, RecordsEnd, RecoveryRecord, StoredReplica, Survey};

// The lost nodes may have kept running as a majority of their own, and used ids and Raft terms that the survivors
// never saw. A recovery therefore advances each counter below by more than those nodes can have used.
/// The number of log indexes that a disaster recovery skips in the Raft groups of the controller and of
/// `__consumer_offsets`. These groups use log indexes as version numbers, which must never repeat.
pub const INDEXES_SKIPPED: u64 = 1 << 30;
/// How far a disaster recovery advances a Raft term, to exceed any term that the lost nodes reached. The step is small
/// because terms serve as Kafka's leader epochs, which have only 31 bits.
const TERMS_SKIPPED: u64 = 100_000;
const VERSIONS_SKIPPED: u64 = 1 << 30;
const GROUPS_SKIPPED: u32 = 1 << 20;
const REVISIONS_SKIPPED: u32 = 10_000;
const INCARNATIONS_SKIPPED: u32 = 1_000;
const PRODUCER_IDS_SKIPPED: i64 = 1 << 30;

/// Why a disaster recovery must not start, for example because a node that the operator named as lost is still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("the cluster has never had a node {0}: check the list of lost nodes")]
    UnknownNode(NodeId),
    #[error(
        "node {survivor} still hears node {lost}, so node {lost} is not lost: turn it off and wait a few seconds, or \
         remove it from the list of lost nodes"
    )]
    StillHeard { survivor: NodeId, lost: NodeId },
    #[error(
        "node {0} is still starting, or does not run with the data directory that the cluster has registered for it: \
         try again, or turn the node off and name it as lost"
    )]
    NotRegistered(NodeId),
}

/// The plan for continuing a cluster without its permanently lost nodes: which nodes to remove, what happens to each
/// affected partition, and the resulting metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The permanently lost nodes that the recovery removes from the cluster, except those that were already removed.
    pub lost: BTreeSet<NodeId>,
    pub survivors: BTreeSet<NodeId>,
    /// Whether the recovery has anything to do. False if an earlier recovery has already done all the work.
    pub is_needed: bool,
    /// What the recovery does to each partition that it affects, ordered by Raft group id.
    pub logs: Vec<LogPlan>,
    pub installation: Installation,
    pub metadata: Snapshot,
}

/// How one partition continues after nodes are permanently lost: from which replica's log, and on which nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPlan {
    pub group: GroupId,
    pub outcome: LogOutcome,
    /// The replica whose log the partition keeps after the recovery. `None` if the recovery deletes the partition.
    pub source: Option<ReplicaId>,
    /// Whether `source` is a copy that had not become a voter, so that any part of the log may be missing.
    pub is_source_incomplete: bool,
    /// The nodes that hold the partition's replicas after its lost replicas have been replaced.
    pub nodes: Vec<NodeId>,
    /// The nodes whose damaged replica of this partition the recovery deletes, although that replica may hold log
    /// entries that no other surviving replica has.
    pub discarded: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOutcome {
    /// A majority of the partition's replicas survives, so no acknowledged write is lost.
    Intact,
    /// The partition has lost its majority. It continues from the most up-to-date surviving replica, so its latest
    /// acknowledged writes may be lost.
    Forced,
    /// No surviving node has a readable copy of the partition, so it restarts empty and all its records are lost.
    Empty,
    /// The partition is deleted, because it stored an exclusive queue whose client was connected to a lost node.
    Deleted,
}

/// What every surviving node stores, besides the metadata, to restart the controller after a disaster recovery: the
/// controller's new Raft membership and log position, and which Raft groups may have lost data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The Raft term and index of the snapshot from which the recovered controller starts.
    pub last: LogPosition,
    pub voters: BTreeSet<ReplicaId>,
    pub learners: BTreeSet<ReplicaId>,
    /// The Raft groups that have lost their majority, and so may have lost writes. Each maps to the lowest term that a
    /// leader can have after the recovery.
    pub forced: BTreeMap<GroupId, u64>,
    /// The Raft groups that restart with an empty log, because no surviving node has a readable copy.
    pub emptied: BTreeSet<GroupId>,
    /// The Raft groups that have data on a surviving disk but are missing from the recovered metadata, for example
    /// because they were created later. Their data is kept.
    pub unknown: BTreeSet<GroupId>,
}

/// A surviving replica of a partition that has lost its majority. The recovery makes this replica the only voter, by
/// writing a membership entry with the Raft term `term` to its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedReplica {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub term: u64,
}

impl Plan {
    /// Plans how the cluster continues without the nodes that the operator has `named` as lost. `image` is the newest
    /// metadata that any surviving node has, and `survey` lists the replicas on the surviving nodes' disks.
    ///
    /// # Errors
    /// A named node is unknown or still running, or a surviving node does not run with its registered data directory.
    pub fn new(image: &Image, named: &BTreeSet<NodeId>, survey: &Survey) -> Result<Self, PlanError> {
        let survivors = survey.survivors(image, named);
        let lost: BTreeSet<NodeId> = image.nodes.keys().copied().filter(|node| !survivors.contains(node)).collect();
        check_nodes(image, named, &lost, survey)?;

        let terms = Terms { dead: lost.clone(), ..Terms::default() };
        let mut draft = image.clone();
        release_nodes(&mut draft, &terms);
        let mut logs = deleted_logs(image, &draft);

        let mut metadata = draft.snapshot();
        let mut placer = Placer {
            survey,
            lost: &lost,
            loads: Loads::of(&draft, &terms),
            forced: survey.forced_earlier(),
            emptied_earlier: survey.emptied_earlier(),
            has_changes: false,
        };
        for partition in metadata.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            logs.extend(placer.plan(partition));
        }
        logs.sort_by_key(|log| log.group);

        let Placer { forced, has_changes, .. } = placer;
        let emptied = logs.iter().filter(|log| log.outcome == LogOutcome::Empty).map(|log| log.group).collect();
        let installation = Installation { emptied, ..plan_controller(&draft, &survivors, survey, forced) };
        let is_unfinished = survey.0.values().any(|node| node.record.token.is_some());
        let is_needed = !lost.is_empty() || has_changes || is_unfinished || !installation.forced.is_empty();

        let mut recovered = Image::restore(metadata);
        desired::record_losses(&mut recovered, image);
        retire_nodes(&mut recovered, &terms);
        skip_ids(&mut recovered, &installation.unknown);
        Ok(Self { lost, survivors, is_needed, logs, installation, metadata: recovered.snapshot() })
    }

    /// For each partition that has lost its majority, selects the surviving replica that becomes its only voter.
    /// `survey` must list the replicas on disk after the recovered metadata was installed. A partition that can elect a
    /// leader by then is skipped.
    pub fn forced_replicas(&self, survey: &Survey) -> Vec<ForcedReplica> {
        let mut forced = Vec::new();
        for log in self.logs.iter().filter(|log| log.outcome != LogOutcome::Intact) {
            let replicas = survey.replicas(log.group);
            if let Some(planned) = log.source
                && replicas.electable().is_none()
            {
                let replica = replicas.source().map_or(planned, |source| source.id);
                forced.push(ForcedReplica { group: log.group, replica, term: replicas.forced_term() });
            }
        }
        forced
    }
}

/// How many times a recovery has installed the metadata. An interrupted run counts too.
pub fn installations(image: &Image) -> u64 {
    image.version / VERSIONS_SKIPPED
}

fn check_nodes(
    image: &Image,
    named: &BTreeSet<NodeId>,
    lost: &BTreeSet<NodeId>,
    survey: &Survey,
) -> Result<(), PlanError> {
    for &node in named {
        if !image.nodes.contains_key(&node) && !image.retired.has_node(node) {
            return Err(PlanError::UnknownNode(node));
        }
    }

    for (&survivor, surveyed) in &survey.0 {
        if let Some(&lost) = surveyed.heard.intersection(lost).next() {
            return Err(PlanError::StillHeard { survivor, lost });
        }
    }

    for node in image.nodes.values().filter(|node| !lost.contains(&node.id)) {
        let controller = survey.0.get(&node.id).and_then(|surveyed| surveyed.replicas.get(&GroupId::CONTROLLER));
        if controller.is_none_or(|replica| replica.id != node.controller()) {
            return Err(PlanError::NotRegistered(node.id));
        }
    }
    Ok(())
}

/// Deletes the exclusive queues of clients that were connected to the lost nodes, and cancels the rebalances and other
/// operations that involve those nodes.
fn release_nodes(image: &mut Image, terms: &Terms) {
    let vhosts: Vec<String> = image.topology.vhosts.iter().map(|(name, _)| name.to_string()).collect();
    for vhost in vhosts {
        for &node in &terms.dead {
            let change = TopologyChange::DropOwned { node, but: None };
            topology::change_topology(image, TopologyCommand { vhost: vhost.clone(), change }, terms);
        }
    }

    let is_moved = |one: &Move| one.from.iter().chain(&one.to).any(|node| terms.dead.contains(node));
    let open: Vec<Arc<Operation>> = image.open_operations().cloned().collect();
    for operation in open {
        let is_about_dead_node = operation.kind.node().is_some_and(|node| terms.dead.contains(&node));
        if is_about_dead_node || operation.left().any(|(_, one)| is_moved(one)) {
            let note = "a recovery removed a node that the operation involves".to_owned();
            let cancel = operation.withdrawal(note);
            let _cannot_fail = operations::operate(image, cancel, operation.changed_ms);
        }
    }
}

fn deleted_logs(before: &Image, after: &Image) -> Vec<LogPlan> {
    let deleted = before.topics.values().filter(|topic| after.topic_by_id(topic.id).is_none());
    let plan = |group| LogPlan {
        group,
        outcome: LogOutcome::Deleted,
        source: None,
        is_source_incomplete: false,
        nodes: Vec::new(),
        discarded: Vec::new(),
    };
    deleted.flat_map(|topic| &topic.partitions).map(|partition| plan(partition.group)).collect()
}

/// Chooses the voters and learners of the recovered controller, and the log id of its snapshot. `forced` lists the Raft
/// groups that this recovery, or an earlier unfinished one, reduces to a single voter.
fn plan_controller(
    image: &Image,
    survivors: &BTreeSet<NodeId>,
    survey: &Survey,
    mut forced: BTreeMap<GroupId, u64>,
) -> Installation {
    let replicas = survey.replicas(GroupId::CONTROLLER);
    let last = LogPosition { term: replicas.forced_term(), index: replicas.last_index() + INDEXES_SKIPPED };
    forced.retain(|group, _| *group == GroupId::CONTROLLER || image.placed(*group).is_some());
    if replicas.electable().is_none() {
        forced.entry(GroupId::CONTROLLER).or_insert(last.term);
    }

    let newest = replicas.most_up_to_date();
    let is_voter = |replica: &ReplicaId| newest.is_some_and(|newest| newest.has_voter(*replica));
    let registered = image.nodes.values().filter(|node| survivors.contains(&node.id));
    let mut members: Vec<ReplicaId> = registered.map(|node| node.controller()).collect();
    members.sort_by_key(|member| (!is_voter(member), image.duty(member.node()).is_some()));

    // An even number of voters tolerates no more failures than one voter fewer.
    let mut seats = members.iter().filter(|member| is_voter(member)).count() | 1;
    if seats > members.len() {
        seats = members.len().saturating_sub(1);
    }
    let learners = members.split_off(seats).into_iter().collect();
    let voters = members.into_iter().collect();
    Installation { last, voters, learners, forced, emptied: BTreeSet::new(), unknown: survey.unknown(image) }
}

/// Removes the lost nodes from the metadata. Their replicas must already have been reassigned to surviving nodes.
fn retire_nodes(image: &mut Image, terms: &Terms) {
    for &node in &terms.dead {
        if let Some(registered) = image.nodes.get_mut(&node) {
            Arc::make_mut(registered).incarnation += INCARNATIONS_SKIPPED;
        }
        image.duties.insert(node, Duty::Leaving);
        let (is_removed, outcome) = retired::remove_node(image, node, terms);
        check!(is_removed, PlacementDistinct, "{outcome:?}");
    }
    image.founders = image.founders.min(image.nodes.len() as u32);
}

/// Advances the next Raft group id, the metadata version and the next producer id beyond every value that the lost
/// nodes may have used.
fn skip_ids(image: &mut Image, unknown: &BTreeSet<GroupId>) {
    let highest = unknown.last().map_or(image.next_group, |group| image.next_group.max(*group));
    image.next_group = GroupId(highest.0.saturating_add(GROUPS_SKIPPED));
    image.version += VERSIONS_SKIPPED;
    image.next_producer_id = image.next_producer_id.saturating_add(PRODUCER_IDS_SKIPPED);
}
