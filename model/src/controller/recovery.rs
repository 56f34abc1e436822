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
use super::{Duty, Image, Operate, Operation, OperationState, Snapshot, TopologyCommand};
use crate::balance::Move;
use crate::check;
use crate::controller::{operations, retired, topology};
use crate::ids::{GroupId, NodeId, ReplicaId};

pub use survey::{LogPosition, NodeSurvey, RecoveryRecord, StoredReplica, Survey};

// The lost nodes may have continued as a majority of their own. A recovery therefore advances each counter below by
// more than those nodes can have used.
/// The number of Raft indexes that a recovery skips in the controller and in a coordinator shard, whose commands use
/// the index as a version.
pub const INDEXES_SKIPPED: u64 = 1 << 30;
/// Raft terms skip less than the other counters, because they serve as Kafka's leader epochs, which have only 31 bits.
const TERMS_SKIPPED: u64 = 100_000;
const VERSIONS_SKIPPED: u64 = 1 << 30;
const GROUPS_SKIPPED: u32 = 1 << 20;
const REVISIONS_SKIPPED: u32 = 10_000;
const INCARNATIONS_SKIPPED: u32 = 1_000;
const PRODUCER_IDS_SKIPPED: i64 = 1 << 30;

/// Why a recovery must not start.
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

/// The plan of a recovery: the nodes to remove, the outcome of each affected partition, and the recovered metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The nodes to remove. Nodes that were already removed are left out.
    pub lost: BTreeSet<NodeId>,
    pub survivors: BTreeSet<NodeId>,
    /// Whether the recovery has anything to do. False if an earlier recovery has already done all the work.
    pub is_needed: bool,
    /// The affected partitions, in the order of their Raft groups.
    pub logs: Vec<LogPlan>,
    pub installation: Installation,
    pub metadata: Snapshot,
}

/// The recovery plan for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPlan {
    pub group: GroupId,
    pub outcome: LogOutcome,
    /// The replica from whose log the partition continues. `None` if the partition is deleted.
    pub source: Option<ReplicaId>,
    /// The nodes that hold the partition once it is repaired.
    pub nodes: Vec<NodeId>,
    /// The nodes whose damaged replicas are deleted although they may hold the last copy of some entries.
    pub discarded: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOutcome {
    /// A majority survives, so no acknowledged write is lost.
    Intact,
    /// The log continues from the most up-to-date survivor, and may lack its last writes.
    Forced,
    /// No survivor can read the log, so it restarts empty.
    Empty,
    /// The log belongs to an exclusive queue of a lost node.
    Deleted,
}

/// The Raft state of the recovered controller, and the Raft groups that the recovery affects. Every surviving node
/// installs this together with the recovered metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The last log id of the controller's snapshot.
    pub last: LogPosition,
    pub voters: BTreeSet<ReplicaId>,
    pub learners: BTreeSet<ReplicaId>,
    /// The Raft groups that have lost their majority, and so may have lost writes. See [`RecoveryRecord::forced`].
    pub forced: BTreeMap<GroupId, u64>,
    /// The Raft groups that restart with an empty log. See [`RecoveryRecord::emptied`].
    pub emptied: BTreeSet<GroupId>,
    /// The Raft groups on surviving disks that the metadata does not know. See [`RecoveryRecord::unknown`].
    pub unknown: BTreeSet<GroupId>,
}

/// A replica that the recovery makes the only voter of its partition, by writing a membership entry with the Raft term
/// `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedReplica {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub term: u64,
}

impl Plan {
    /// Plans the removal of the `named` nodes. `image` is the metadata of [`Survey::newest_metadata`], and `survey`
    /// covers the nodes of [`Survey::survivors`].
    ///
    /// # Errors
    /// See [`PlanError`].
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
        retire_nodes(&mut recovered, &terms);
        skip_ids(&mut recovered, &installation.unknown);
        Ok(Self { lost, survivors, is_needed, logs, installation, metadata: recovered.snapshot() })
    }

    /// Selects the replicas that become the only voters of their partitions. `survey` lists the replicas on the
    /// surviving disks, and must be taken after the recovered metadata was installed. A partition gets such a voter
    /// only if it lacks a majority both in this survey and in the survey that the plan was made from.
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

/// Deletes the exclusive queues of the dead nodes, and cancels the operations that involve those nodes.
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
            let cancel = Operate::Steer { id: operation.id, to: OperationState::Cancelled, note };
            let _cannot_fail = operations::operate(image, cancel, operation.changed_ms);
        }
    }
}

fn deleted_logs(before: &Image, after: &Image) -> Vec<LogPlan> {
    let deleted = before.topics.values().filter(|topic| after.topic_by_id(topic.id).is_none());
    let plan =
        |group| LogPlan { group, outcome: LogOutcome::Deleted, source: None, nodes: Vec::new(), discarded: Vec::new() };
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

/// Removes the dead nodes, which hold no replica any more.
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

/// Advances the next Raft group id, the image version and the next producer id beyond every value that the lost nodes
/// may have used.
fn skip_ids(image: &mut Image, unknown: &BTreeSet<GroupId>) {
    let highest = unknown.last().map_or(image.next_group, |group| image.next_group.max(*group));
    image.next_group = GroupId(highest.0.saturating_add(GROUPS_SKIPPED));
    image.version += VERSIONS_SKIPPED;
    image.next_producer_id = image.next_producer_id.saturating_add(PRODUCER_IDS_SKIPPED);
}
