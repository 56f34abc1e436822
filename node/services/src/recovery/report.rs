//! The request for a recovery, and the report that describes its plan or its result.
use std::collections::BTreeSet;

use model::controller::Image;
use model::controller::recovery::{LogOutcome, LogPlan, Plan, Survey};
use model::level::Level;
use model::named::is_default;
use model::planted::{self, Bug};
use model::{GroupId, NodeId, ReplicaId};
use node_peer::rpc::recovery::{ClampedOffset, ResolvedTransaction, StepReport};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to repair the cluster without its lost nodes.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoveryRequest {
    /// The ids of the nodes that are lost for good and turned off. It may be empty to finish an interrupted recovery,
    /// or if damaged replicas have cost a partition its majority.
    #[schema(value_type = Vec<u32>)]
    pub lost: BTreeSet<NodeId>,
    /// Return the plan and change nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Restart a partition with an empty log if no surviving node has a readable replica of it.
    #[serde(default)]
    pub allow_empty: bool,
    /// Continue a partition from a half-made copy if no other replica of it survives.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_incomplete: bool,
    /// Delete damaged replicas even if they may hold the last copy of some records.
    #[serde(default)]
    pub discard_damaged: bool,
}

/// The plan or the result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct RecoveryReport {
    /// Whether the recovery is planned, done or unnecessary.
    pub state: RecoveryState,
    /// The nodes that the recovery removes. Nodes that were already removed are not listed.
    #[schema(value_type = Vec<u32>)]
    pub lost: Vec<NodeId>,
    /// The nodes that remain in the cluster.
    #[schema(value_type = Vec<u32>)]
    pub survivors: Vec<NodeId>,
    /// What happens to the cluster's metadata.
    pub metadata: MetadataRecovery,
    /// The affected partitions, ordered by topic and partition. A partition that is not listed has lost nothing.
    pub logs: Vec<RecoveredLog>,
    /// Replicas that the recovered metadata does not know. They stay on disk, and are not served.
    pub unknown_replicas: Vec<UnknownReplica>,
    /// The committed offsets that were moved back. Empty in a plan.
    pub offsets: Vec<ClampedOffset>,
    /// The transactions that were ended. Empty in a plan.
    pub transactions: Vec<ResolvedTransaction>,
    /// Consequences and advice, as sentences for a person.
    pub warnings: Vec<String>,
}

/// `planned` in a dry run, `recovered` after a recovery, and `nothing_to_do` if the cluster needs none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryState {
    Planned,
    Recovered,
    NothingToDo,
}

/// The recovery of the cluster's metadata: its nodes, topics, queues, configs, users and ACLs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct MetadataRecovery {
    /// The node whose copy of the metadata continues.
    #[schema(value_type = Option<u32>)]
    pub source: Option<NodeId>,
    /// Whether the controller has lost its majority, so that recent changes may be undone.
    pub may_have_lost_writes: bool,
    /// The nodes that vote in the controller after the recovery.
    #[schema(value_type = Vec<u32>)]
    pub voters: Vec<NodeId>,
}

/// A partition that a recovery affects.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct RecoveredLog {
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: i32,
    /// What the topic stores, for example `topic`, `queue` or `jetstream_stream`.
    pub kind: String,
    /// The name of the queue or stream that the topic stores. Null for an ordinary topic.
    pub queue: Option<String>,
    /// The vhost of that queue or stream.
    pub vhost: Option<String>,
    /// What happens to the partition.
    pub outcome: RecoveryOutcome,
    /// Whether acknowledged writes may be missing.
    pub may_have_lost_writes: bool,
    /// The node whose replica continues. Null if the partition restarts empty or is deleted.
    #[schema(value_type = Option<u32>)]
    pub source: Option<NodeId>,
    /// Whether that replica is a half-made copy, which had not become a voter. Most records may then be missing.
    #[serde(default)]
    pub source_incomplete: bool,
    /// The offset after the last record that the replica knows to be committed. Null if the replica is not running, or
    /// if its node runs release 0.5.0.
    pub end_offset: Option<i64>,
    /// The time of the replica's newest record, in ms since 1970. Null without `end_offset`, or without a record.
    pub last_record_ms: Option<i64>,
    /// The nodes that hold the partition once its new replicas have caught up.
    #[schema(value_type = Vec<u32>)]
    pub replicas: Vec<NodeId>,
    /// The nodes whose damaged replicas are deleted although they may hold the last copy of some records.
    #[schema(value_type = Vec<u32>)]
    pub discarded: Vec<NodeId>,
}

/// `intact` if a majority survives, `forced` if the log continues from a minority and may lack its last writes, `empty`
/// if no readable replica survives, and `deleted` for an exclusive queue of a lost node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryOutcome {
    Intact,
    Forced,
    Empty,
    Deleted,
}

/// A replica of a partition that was created by a change of the metadata that is lost.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct UnknownReplica {
    /// The node that holds the replica.
    #[schema(value_type = u32)]
    pub node: NodeId,
    /// The id of the replica's Raft group.
    pub group: u32,
}

impl RecoveryReport {
    pub(super) fn new(image: &Image, survey: &Survey, plan: &Plan) -> Self {
        let mut logs = Vec::from_iter(plan.logs.iter().filter_map(|log| describe_log(image, survey, log)));
        logs.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));

        let mut unknown_replicas = Vec::new();
        for (&node, surveyed) in &survey.0 {
            for group in plan.installation.unknown.iter().filter(|group| surveyed.replicas.contains_key(*group)) {
                unknown_replicas.push(UnknownReplica { node, group: group.0 });
            }
        }

        let metadata = MetadataRecovery {
            source: survey.newest_metadata(),
            may_have_lost_writes: plan.installation.forced.contains_key(&GroupId::CONTROLLER),
            voters: plan.installation.voters.iter().copied().map(ReplicaId::node).collect(),
        };
        Self {
            state: if plan.is_needed { RecoveryState::Planned } else { RecoveryState::NothingToDo },
            lost: plan.lost.iter().copied().collect(),
            survivors: plan.survivors.iter().copied().collect(),
            metadata,
            logs,
            unknown_replicas,
            offsets: Vec::new(),
            transactions: Vec::new(),
            warnings: warnings(image, plan),
        }
    }

    pub(super) fn add(&mut self, step: StepReport) {
        self.offsets.extend(step.offsets);
        self.transactions.extend(step.transactions);
    }
}

fn describe_log(image: &Image, survey: &Survey, log: &LogPlan) -> Option<RecoveredLog> {
    let (topic, index) = image.partition_of_group(log.group)?;
    let queue = image.queue_of_topic(topic.id);
    let outcome = match log.outcome {
        LogOutcome::Intact => RecoveryOutcome::Intact,
        LogOutcome::Forced => RecoveryOutcome::Forced,
        LogOutcome::Empty => RecoveryOutcome::Empty,
        LogOutcome::Deleted => RecoveryOutcome::Deleted,
    };
    let source = log.source.filter(|_| outcome != RecoveryOutcome::Empty).map(ReplicaId::node);
    let end = source.and_then(|node| survey.0.get(&node)?.ends.get(&log.group));
    Some(RecoveredLog {
        topic: topic.name.clone(),
        partition: index.0,
        kind: image.kind_of(topic).key().to_owned(),
        queue: queue.map(|queue| queue.name.clone()),
        vhost: queue.map(|queue| queue.vhost.clone()),
        outcome,
        may_have_lost_writes: outcome != RecoveryOutcome::Intact && !planted::is(Bug::RecoveryHidesLoss),
        source,
        source_incomplete: log.is_source_incomplete,
        end_offset: end.map(|end| end.offset),
        last_record_ms: end.and_then(|end| end.newest_ms),
        replicas: log.nodes.clone(),
        discarded: log.discarded.clone(),
    })
}

fn warnings(image: &Image, plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    if plan.installation.forced.contains_key(&GroupId::CONTROLLER) {
        warnings.push(
            "The controller has lost its majority, so recent changes to topics, queues, configs, users and ACLs may \
             be undone. Check that removed users and permissions have not returned.",
        );
    }

    let is_affected_shard = |log: &LogPlan| {
        let is_shard = image.partition_of_group(log.group).is_some_and(|(topic, _)| topic.is_internal());
        is_shard && log.outcome != LogOutcome::Intact
    };
    if plan.logs.iter().any(is_affected_shard) {
        warnings.push(
            "Partitions of __consumer_offsets have lost their majority, so consumer groups may read records again, \
             and transactional producers must restart.",
        );
    }

    let has_fewer_replicas = |log: &LogPlan| {
        let factor = image.placed(log.group).map_or(0, |placed| placed.wanted().count());
        log.outcome != LogOutcome::Deleted && log.nodes.len() < factor
    };
    if plan.logs.iter().any(has_fewer_replicas) {
        warnings.push(if image.settings.has(Level::V8) {
            "Too few nodes remain, so some partitions get fewer replicas. They regain them when you add nodes."
        } else {
            "Too few nodes remain, so some partitions get a lower replication factor. After you have added nodes, \
             raise it with `flotilla topic alter NAME --replication N`."
        });
    }

    let has_lost_offsets = |log: &LogPlan| {
        let has_records = image.partition_of_group(log.group).is_some_and(|(topic, _)| !topic.is_internal());
        has_records && matches!(log.outcome, LogOutcome::Forced | LogOutcome::Empty)
    };
    if plan.logs.iter().any(has_lost_offsets) {
        warnings.push(if image.settings.has(Level::V8) {
            "Partitions that may have lost writes skip millions of offsets, so that no new message gets the offset or \
             the sequence number of a lost one."
        } else {
            "The storage.version is below 8, so new messages get the offsets and sequence numbers of lost ones. Stop \
             the clients of partitions that may have lost writes before the recovery, and discard the offsets that \
             they have stored."
        });
    }
    warnings.into_iter().map(str::to_owned).collect()
}
