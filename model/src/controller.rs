//! The controller: the replicated state machine that holds the cluster's metadata, as Kafka's KRaft controller does.
//!
//! All nodes must agree on the cluster's nodes, topics, replica placement, configs, queues and users. One Raft group
//! orders the commands that change this metadata. Every replica of the group applies them to its own [`Image`], from
//! which the rest of the node reads.
//!
//! # The path of a command
//!
//! 1. The *proposer*, which is the node that requests the change, builds a [`Command`]. The command carries every
//!    random value that it needs, such as the id of a new topic. The proposer checks that the cluster's storage level
//!    allows the command, and sends it to the controller's leader.
//! 2. The leader attaches its [`Terms`], which list the dead nodes, to a command that places replicas. The leader
//!    rejects a command that would exceed the size limit of the metadata. Otherwise, it appends the command to the Raft
//!    log.
//! 3. Once the entry is committed, each replica *applies* it: [`ControllerMachine::apply`] clones the image, and passes
//!    this *draft* to a function in the module of the command's subject.
//! 4. If that function reports a change, the draft becomes the next version of the image. The draft is discarded if the
//!    command changed nothing, was rejected, or only asked for validation.
//! 5. The proposer receives a [`Reply`] with the results and the new version. The proposer then waits until its local
//!    image has that version, so that its client can read its own write.
//!
//! # Structure
//!
//! `image` defines the data, and depends on no command. Each subject has a module with its commands, its rules and its
//! queries:
//!
//! - Nodes: `nodes` registers them, and `retired` removes them.
//! - Topics: `topics`, `partitions` and `internal`.
//! - Replicas: `placement` chooses their nodes, `replicas` reassigns them, and `operations` tracks long-running work
//!   such as a rebalance. `automation` holds the state of automatic repairs and rebalances, and `desired` remembers
//!   the replicas for which the cluster is too small.
//! - Configs: `configs` changes them, and `describe` and `share_settings` find the values that apply.
//! - Virtual hosts, exchanges, queues, streams and policies: `topology`.
//! - Users and their limits: `security` and `quotas`.
//! - Stored formats: `features`, `annotations` and `sections`.
//! - Commands that only older releases propose: `replay`.
//! - The size of the metadata: `growth` and `capacity`.
//! - Disaster recovery: `recovery` continues without lost nodes, and `transplant` restores a backup.
//! - `producer_ids` allocates producer ids, and `migrations` records migrations from other brokers.
//!
//! # Invariants
//!
//! - Applying a command is deterministic. It reads no clock and draws no random value.
//! - During a rolling upgrade, different releases apply the same log and must reach the same result. New behavior
//!   therefore depends on the *storage level*, the cluster-wide version of the stored formats (see `features`).
//! - A rejected command changes nothing. If a command has several items, such as topics, each item has its own result.

pub mod annotations;
pub mod automation;
pub mod capacity;
pub mod configs;
pub mod describe;
pub mod desired;
pub mod features;
mod growth;
pub mod image;
mod indexes;
pub mod internal;
mod journal;
pub mod migrations;
pub mod nodes;
pub mod operations;
pub mod partitions;
mod placement;
pub mod producer_ids;
pub mod quotas;
pub mod recovery;
mod replay;
pub mod replicas;
pub mod retired;
pub mod sections;
pub mod security;
mod share_settings;
pub mod topics;
pub mod topology;
mod transplant;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::apply::{At, Effect};
use crate::check;
use crate::ids::NodeId;
use crate::named::Named;
use crate::partition::Out;
pub use configs::{
    AlterConfigs, ConfigChange, ConfigOp, ConfigResource, IncrementalAlterConfigs, IncrementalChange, OpKind,
};
pub use describe::{Described, EffectiveConfigs, Source, Synonym};
pub use features::{FEATURES, Feature, FeatureUpdate, FirstLevel, STORAGE_VERSION, UpdateFeatures};
pub use growth::MetadataSize;
pub use image::{Image, Node, Snapshot, Topic};
pub use journal::Changed;
use migrations::MigrationCommand;
pub use nodes::{Endpoint, Registration};
pub use operations::{Automate, Duty, Operate, Operation, OperationKind, OperationState, Progress};
pub use partitions::{CreatePartitions, MorePartitions};
pub use placement::Terms;
pub use producer_ids::{AllocateProducerIds, ProducerIdBlock};
use quotas::QuotaChange;
pub use replicas::{AlterReplicas, Partition, ReplicaChange, ReportReplicas, Wanted};
pub use retired::Retirements;
pub use sections::ArchiveSettings;
use security::SecurityChange;
pub use share_settings::ShareSettings;
pub use topics::{CreateTopics, CreatedTopic, DeleteTopics, DeletedTopic, NewTopic, TopicRef};
use topology::StreamSwitch;
pub use topology::{TopologyCommand, TopologyError};

/// A command of the controller. Add new variants only at the end, because the Raft log stores a variant's position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Bootstraps the cluster by storing its randomly drawn id. If the cluster already has an id, the command only
    /// returns that id.
    Found {
        /// Kafka's cluster id.
        cluster_id: String,
        /// The number of nodes that the cluster starts with. The default replication factor is capped at the number of
        /// nodes, and these nodes count even before they register.
        founders: u32,
    },
    /// Registers a node and its addresses. Every node sends this command each time it starts.
    RegisterNode(Registration),
    /// Updates the addresses of a node that is already registered. Replay only.
    UpdateNode(Registration),
    CreateTopics(CreateTopics),
    DeleteTopics(DeleteTopics),
    CreatePartitions(CreatePartitions),
    /// Kafka's AlterConfigs. A key that the command omits returns to its default.
    AlterConfigs(AlterConfigs),
    /// Kafka's IncrementalAlterConfigs (KIP-339), which changes single config keys and keeps the others.
    IncrementalAlterConfigs(IncrementalAlterConfigs),
    /// Allocates a block of producer ids to one node (KIP-730).
    AllocateProducerIds(AllocateProducerIds),
    /// A command that chooses nodes for replicas, such as CreateTopics, with the list of nodes that the controller's
    /// leader considers dead. Without this wrapper, such a command treats every node as alive.
    Place {
        terms: Terms,
        what: Placing,
    },
    /// The leader of a partition reports the voters of its Raft group, so that the controller can finish a
    /// reassignment.
    ReportReplicas(ReportReplicas),
    /// Starts, pauses, resumes or ends a rebalance, partition move, drain or decommission, or records its progress.
    Operate(Operate),
    /// Kafka's UpdateFeatures (KIP-584), which sets cluster-wide feature levels such as `group.version`.
    UpdateFeatures(UpdateFeatures),
    /// Changes a virtual host, or one of its exchanges, queues, bindings or policies.
    Topology(Box<TopologyCommand>),
    /// Like Kafka's UpdateFeatures, but may also raise `storage.version`, the version of the on-disk formats. Releases
    /// that support only version 1 do not know that feature, so this command is sent only when all nodes support the
    /// new version.
    Upgrade(UpdateFeatures),
    /// Sets the version of the on-disk formats (`storage.version`) that a new cluster starts with.
    Begin(Named<FirstLevel>),
    /// Changes users, ACLs, grants, the certificate authority, or the requirements for TLS and authentication.
    Secure(Named<Vec<SecurityChange>>),
    /// Replay only.
    SwitchStreams(Named<StreamSwitch>),
    SetArchive(Named<ArchiveSettings>),
    SetQuotas(Named<Vec<QuotaChange>>),
    Migrate(Named<Box<MigrationCommand>>),
}

/// The commands that place replicas, or depend on which nodes are alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placing {
    /// Creates topics, either for Kafka's CreateTopics or automatically because a client used a missing topic.
    CreateTopics(CreateTopics),
    CreatePartitions(CreatePartitions),
    /// Moves partitions to other nodes, as Kafka's AlterPartitionReassignments does.
    AlterReplicas(AlterReplicas),
    /// Lets a node that has lost its disk rejoin with an empty data directory.
    ReplaceStore(Registration),
    /// Removes a node that is decommissioned and dead.
    RemoveNode(NodeId),
    /// Changes a virtual host, exchange, queue or binding. A new queue needs replicas, because a topic stores its
    /// messages.
    Topology(Box<TopologyCommand>),
}

/// The controller's reply to the node that requested a metadata change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The version of the metadata after the command. To read its own write, the requesting node waits until its copy
    /// of the metadata has reached this version.
    pub version: u64,
    /// Success or an error for each item of the command, such as each topic of a CreateTopics, in request order.
    pub outcome: Outcome,
}

/// The results of a controller command. The variant depends on the type of the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The cluster's id, in reply to the command that bootstraps the cluster.
    Cluster(String),
    /// The node's broker epoch, in reply to a command that registers, updates or removes a node, or replaces its data
    /// directory.
    Node(Result<u64, Error>),
    Created(Vec<Result<CreatedTopic, Error>>),
    Deleted(Vec<Result<DeletedTopic, Error>>),
    /// The results of every command that returns only success or an error for each item, such as AlterConfigs.
    Each(Vec<Result<(), Error>>),
    ProducerIds(Result<ProducerIdBlock, Error>),
    /// The id of the rebalance, move, drain or decommission that the command started or changed, or 0 if there is none.
    Operation(Result<u64, Error>),
    /// The result of a command that changes a virtual host, an exchange, a queue, a binding or a policy.
    Topology(Result<(), TopologyError>),
}

/// A rejection: a Kafka error code and a message for the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    /// The error message for the client, such as "Topic 'orders' already exists."
    pub message: String,
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Error { code, message: message.into() }
    }
}

/// The Kafka error codes a controller command can be rejected with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[repr(i16)]
pub enum Code {
    UnknownTopic = 3,
    InvalidTopic = 17,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidReplicaAssignment = 39,
    InvalidConfig = 40,
    InvalidRequest = 42,
    /// POLICY_VIOLATION: the command would exceed a limit of the cluster, such as the maximum number of topics.
    PolicyViolation = 44,
    TopicDeletionDisabled = 73,
    NoReassignmentInProgress = 85,
    /// INVALID_UPDATE_VERSION: a requested feature level is not allowed, or a conditional update failed because another
    /// command changed the same partition or migration first.
    InvalidUpdateVersion = 95,
    UnknownTopicId = 100,
    /// DUPLICATE_BROKER_REGISTRATION: for example, the node id is already registered with another data directory.
    DuplicateRegistration = 101,
    NodeNotRegistered = 102,
    ResourceNotFound = 91,
    DuplicateResource = 92,
    UnacceptableCredential = 93,
}

impl Code {
    /// The error code in Kafka's protocol.
    pub const fn kafka(self) -> i16 {
        self as i16
    }
}

/// The state machine of the controller's Raft group. It holds the cluster's current metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerMachine {
    image: Arc<Image>,
}

impl ControllerMachine {
    /// Creates the state machine of a cluster that has no nodes yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a committed command. If the command changes the metadata, increments the metadata's version and reports
    /// the new version in `out`.
    pub fn apply(&mut self, at: At, command: Command, out: &mut Out) -> Reply {
        let before = self.image.version;

        // The command changes a clone of the metadata, so readers never see a partial change, and a dry run or a
        // rejection needs no rollback. Cloning is cheap, because the clone shares all unchanged parts with the
        // original.
        let mut draft = (*self.image).clone();
        let dry = command.is_dry();
        let (changed, outcome) = apply(&mut draft, command, at.leader_ts);
        if changed && !dry {
            draft.version += 1;
            draft.check_indexes();
            out.effects.push(Effect::Metadata { version: draft.version });
            self.image = Arc::new(draft);
        }
        let version = self.image.version;
        check!(version == before || version == before + 1, ImageVersionMonotonic, "{before} -> {version}");
        Reply { version, outcome }
    }

    /// The metadata as of the last applied command. The call is cheap, and later commands do not change the result.
    pub fn image(&self) -> Arc<Image> {
        self.image.clone()
    }

    /// The controller's whole state, for a Raft snapshot.
    pub fn snapshot(&self) -> Snapshot {
        self.image.snapshot()
    }

    /// Restores the controller's state machine from a Raft snapshot.
    pub fn restore(snapshot: Snapshot) -> Self {
        let image = Image::restore(snapshot);
        image.check_indexes();
        ControllerMachine { image: Arc::new(image) }
    }
}

impl Command {
    /// Converts an UpdateFeatures that sets `storage.version` into the command `Upgrade`, which alone may set that
    /// feature. Other commands stay unchanged, so that older releases can still decode them.
    #[must_use]
    pub fn in_its_form(self) -> Self {
        match self {
            Command::UpdateFeatures(update) if update.storage_version().is_some() => Command::Upgrade(update),
            other => other,
        }
    }

    /// Attaches the list of dead nodes (`terms`) to a command that places replicas, such as CreateTopics. Every replica
    /// of the controller then avoids the same nodes.
    #[must_use]
    pub fn on(self, terms: Terms) -> Self {
        match self {
            Command::CreateTopics(create) => Command::Place { terms, what: Placing::CreateTopics(create) },
            Command::CreatePartitions(create) => Command::Place { terms, what: Placing::CreatePartitions(create) },
            Command::Topology(command) => Command::Place { terms, what: Placing::Topology(command) },
            Command::Place { terms: _, what } => Command::Place { terms, what },
            other => other,
        }
    }

    /// A dry run: applies the command to `draft`, the caller's copy of the metadata, and returns what the controller
    /// would reply. After a rejection, `draft` may be partly changed.
    pub fn try_on(self, draft: &mut Image) -> Outcome {
        match self.level().map_or(Ok(()), |level| draft.require(level)) {
            Ok(()) => apply(draft, self, 0).1,
            Err(too_low) => self.refused(&too_low.to_string()),
        }
    }

    /// Whether the command only asks for validation (Kafka's `validate_only`).
    fn is_dry(&self) -> bool {
        match self {
            Command::CreateTopics(create) | Command::Place { what: Placing::CreateTopics(create), .. } => {
                create.validate_only
            }
            Command::CreatePartitions(create) | Command::Place { what: Placing::CreatePartitions(create), .. } => {
                create.validate_only
            }
            Command::AlterConfigs(alter) => alter.validate_only,
            Command::IncrementalAlterConfigs(alter) => alter.validate_only,
            Command::UpdateFeatures(update) | Command::Upgrade(update) => update.validate_only,
            _ => false,
        }
    }
}

/// Applies a command to `image`, a working copy of the metadata. Returns whether the copy has changed, and the results
/// for the client.
fn apply(image: &mut Image, command: Command, now_ms: i64) -> (bool, Outcome) {
    match command {
        Command::Found { cluster_id, founders } => {
            let (changed, name) = nodes::bootstrap_cluster(image, cluster_id, founders);
            (changed, Outcome::Cluster(name))
        }
        Command::RegisterNode(registration) => nodes::register_node(image, registration),
        Command::UpdateNode(registration) => replay::update_node(image, registration),
        Command::CreateTopics(create) => place(image, Placing::CreateTopics(create), &Terms::default()),
        Command::CreatePartitions(create) => place(image, Placing::CreatePartitions(create), &Terms::default()),
        Command::Topology(command) => place(image, Placing::Topology(command), &Terms::default()),
        Command::Place { terms, what } => place(image, what, &terms),
        Command::DeleteTopics(delete) => any_ok(topics::delete_topics(image, delete), Outcome::Deleted),
        Command::AlterConfigs(alter) => any_ok(configs::alter_configs(image, alter, now_ms), Outcome::Each),
        Command::IncrementalAlterConfigs(alter) => {
            any_ok(configs::incremental_alter_configs(image, alter, now_ms), Outcome::Each)
        }
        Command::UpdateFeatures(update) => any_ok(features::update_features(image, update, false), Outcome::Each),
        Command::Upgrade(update) => any_ok(features::update_features(image, update, true), Outcome::Each),
        Command::Begin(Named(first)) => (features::set_first_level(image, first), Outcome::Each(vec![Ok(())])),
        Command::Secure(Named(changes)) => any_ok(security::secure(image, changes), Outcome::Each),
        Command::SwitchStreams(Named(switch)) => (replay::switch_streams(image, switch), Outcome::Each(vec![Ok(())])),
        Command::SetArchive(Named(settings)) => (image::set_archive(image, settings), Outcome::Each(vec![Ok(())])),
        Command::SetQuotas(Named(changes)) => any_ok(quotas::set_quotas(image, changes), Outcome::Each),
        Command::Migrate(Named(command)) => any_ok(vec![command.apply(image, now_ms)], Outcome::Each),
        Command::ReportReplicas(report) => (replicas::report_replicas(image, &report), Outcome::Each(vec![Ok(())])),
        Command::Operate(operate) => {
            let result = operations::operate(image, operate, now_ms);
            (result.is_ok(), Outcome::Operation(result))
        }
        Command::AllocateProducerIds(allocate) => {
            let block = producer_ids::allocate_producer_ids(image, allocate);
            (block.is_ok(), Outcome::ProducerIds(block))
        }
    }
}

/// Applies a command whose result depends on which nodes are alive.
fn place(image: &mut Image, what: Placing, terms: &Terms) -> (bool, Outcome) {
    match what {
        Placing::CreateTopics(create) => any_ok(topics::create_topics(image, create, terms), Outcome::Created),
        Placing::CreatePartitions(create) => any_ok(partitions::create_partitions(image, create, terms), Outcome::Each),
        Placing::ReplaceStore(registration) => nodes::replace_store(image, registration, terms),
        Placing::RemoveNode(node) => retired::remove_node(image, node, terms),
        Placing::AlterReplicas(alter) => any_ok(replicas::alter_replicas(image, alter, terms), Outcome::Each),
        Placing::Topology(command) => topology::change_topology(image, *command, terms),
    }
}

/// Builds the reply to a command with several items, such as topics. The returned flag says that the metadata has
/// changed, which is assumed if at least one item succeeded.
fn any_ok<T>(
    results: Vec<Result<T, Error>>,
    outcome: impl FnOnce(Vec<Result<T, Error>>) -> Outcome,
) -> (bool, Outcome) {
    (results.iter().any(Result::is_ok), outcome(results))
}

#[cfg(test)]
mod tests;
