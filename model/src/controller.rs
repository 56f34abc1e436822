//! The state machine of the cluster's metadata: nodes, topics, placement, configs and producer-id blocks.
//!
//! Every accepted command creates a new version of the metadata image, while readers keep their old versions. The
//! versions share their unchanged parts (`crate::shared`), and in-memory indexes avoid searches. Tasks that follow the
//! image visit only the partitions that `Image::changed_since` returns. They rescan all partitions after a snapshot is
//! installed, after a policy changes, or when they have fallen 4,096 changes behind.
//!
//! Invariants: commands carry all random values and times, and a rejected command changes nothing.

pub mod annotations;
pub mod capacity;
pub mod configs;
pub mod describe;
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
use crate::controller::topology::streams;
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
pub use operations::{Duty, Operate, Operation, OperationKind, OperationState, Progress};
pub use partitions::{CreatePartitions, MorePartitions};
pub use placement::{Placing, Terms};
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

/// A command of the controller. Variants are only ever added at the end: their order is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the cluster id, which the founder draws at random. Later attempts get the existing id.
    Found {
        /// Kafka's cluster id.
        cluster_id: String,
        /// The number of founding nodes. They count for the default replication factor even before they register.
        founders: u32,
    },
    /// A node registers its addresses, on every start.
    RegisterNode(Registration),
    /// A registered node has new addresses.
    UpdateNode(Registration),
    CreateTopics(CreateTopics),
    DeleteTopics(DeleteTopics),
    CreatePartitions(CreatePartitions),
    /// Kafka's AlterConfigs: what is not given returns to its default.
    AlterConfigs(AlterConfigs),
    /// Kafka's IncrementalAlterConfigs (KIP-339).
    IncrementalAlterConfigs(IncrementalAlterConfigs),
    /// A block of producer ids for one node (KIP-730).
    AllocateProducerIds(AllocateProducerIds),
    /// A command that places replicas, with the proposing leader's [`Terms`]. The plain forms use default terms.
    Place {
        terms: Terms,
        what: Placing,
    },
    /// The leader of a partition reports its voters.
    ReportReplicas(ReportReplicas),
    /// Starts, steers or advances a long-running operation.
    Operate(Operate),
    /// Kafka's UpdateFeatures (KIP-584).
    UpdateFeatures(UpdateFeatures),
    /// Exchanges, queues and bindings.
    Topology(Box<TopologyCommand>),
    /// An UpdateFeatures that may name `storage.version`, which storage level 1 does not know.
    /// Proposed when all nodes know the new level.
    Upgrade(UpdateFeatures),
    /// Proposed by the founders of a new cluster, in place of its first upgrade.
    Begin(Named<FirstLevel>),
    /// Users, the CA and the switches.
    Secure(Named<Vec<SecurityChange>>),
    SwitchStreams(Named<StreamSwitch>),
    SetArchive(Named<ArchiveSettings>),
    SetQuotas(Named<Vec<QuotaChange>>),
    Migrate(Named<Box<MigrationCommand>>),
}

/// The reply to the proposer of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The version of the image after the command. A caller waits for this version to see the effect.
    pub version: u64,
    /// One result per item of the command, in its order.
    pub outcome: Outcome,
}

/// The results of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Of Found: the cluster's id.
    Cluster(String),
    /// Of RegisterNode, UpdateNode, ReplaceStore and RemoveNode: the node's epoch (the version in which it was first
    /// registered).
    Node(Result<u64, Error>),
    /// Of CreateTopics.
    Created(Vec<Result<CreatedTopic, Error>>),
    /// Of DeleteTopics.
    Deleted(Vec<Result<DeletedTopic, Error>>),
    /// Of CreatePartitions, AlterConfigs, IncrementalAlterConfigs, AlterReplicas, ReportReplicas, UpdateFeatures,
    /// Upgrade, Begin, Secure, SwitchStreams, SetArchive, SetQuotas and Migrate.
    Each(Vec<Result<(), Error>>),
    /// Of AllocateProducerIds.
    ProducerIds(Result<ProducerIdBlock, Error>),
    /// Of Operate: the operation's number; 0 if the command concerns no operation.
    Operation(Result<u64, Error>),
    /// Of Topology.
    Topology(Result<(), TopologyError>),
}

/// A rejection: a Kafka error code and a message for the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    /// Names the rejected value.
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
    /// POLICY_VIOLATION: a limit of the cluster.
    PolicyViolation = 44,
    TopicDeletionDisabled = 73,
    NoReassignmentInProgress = 85,
    /// INVALID_UPDATE_VERSION: the placement has changed since, or a feature has no such level.
    InvalidUpdateVersion = 95,
    UnknownTopicId = 100,
    /// DUPLICATE_BROKER_REGISTRATION: the node id belongs to another data directory.
    DuplicateRegistration = 101,
    NodeNotRegistered = 102,
    ResourceNotFound = 91,
    DuplicateResource = 92,
    UnacceptableCredential = 93,
}

impl Code {
    /// The number on Kafka's wire.
    pub const fn kafka(self) -> i16 {
        self as i16
    }
}

/// The replicated machine of the controller group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerMachine {
    image: Arc<Image>,
}

impl ControllerMachine {
    /// The machine of a cluster without nodes.
    pub fn new() -> Self {
        Self::default()
    }

    pub fn apply(&mut self, at: At, command: Command, out: &mut Out) -> Reply {
        let before = self.image.version;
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

    /// The metadata as of the last applied command. Cheap; later commands do not change what was returned.
    pub fn image(&self) -> Arc<Image> {
        self.image.clone()
    }

    /// Everything, for a Raft snapshot.
    pub fn snapshot(&self) -> Snapshot {
        self.image.snapshot()
    }

    /// Restores the machine from `snapshot`.
    pub fn restore(snapshot: Snapshot) -> Self {
        let image = Image::restore(snapshot);
        image.check_indexes();
        ControllerMachine { image: Arc::new(image) }
    }
}

impl Command {
    /// Turns an update of `storage.version` into [`Command::Upgrade`]. Other updates keep the form that builds of
    /// storage level 1 can decode.
    #[must_use]
    pub fn in_its_form(self) -> Self {
        match self {
            Command::UpdateFeatures(update) if update.storage_version().is_some() => Command::Upgrade(update),
            other => other,
        }
    }

    /// Attaches the proposing leader's `terms` to a command that places replicas.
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

    /// Applies the command to a private copy of the image, to learn what the controller would do.
    pub fn try_on(self, draft: &mut Image) -> Outcome {
        match draft.require(self.level()) {
            Ok(()) => apply(draft, self, 0).1,
            Err(too_low) => self.refused(&too_low.to_string()),
        }
    }

    /// Whether the command only asks whether it would be accepted.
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

/// Applies a command to this draft; tells whether anything changed.
fn apply(image: &mut Image, command: Command, now_ms: i64) -> (bool, Outcome) {
    match command {
        Command::Found { cluster_id, founders } => {
            let (changed, name) = nodes::found(image, cluster_id, founders);
            (changed, Outcome::Cluster(name))
        }
        Command::RegisterNode(registration) => nodes::register_node(image, registration),
        Command::UpdateNode(registration) => nodes::update_node(image, registration),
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
        Command::Begin(Named(first)) => (features::begin(image, first), Outcome::Each(vec![Ok(())])),
        Command::Secure(Named(changes)) => any_ok(security::secure(image, changes), Outcome::Each),
        Command::SwitchStreams(Named(switch)) => (streams::switch_streams(image, switch), Outcome::Each(vec![Ok(())])),
        Command::SetArchive(Named(settings)) => (sections::set_archive(image, settings), Outcome::Each(vec![Ok(())])),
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

fn any_ok<T>(
    results: Vec<Result<T, Error>>,
    outcome: impl FnOnce(Vec<Result<T, Error>>) -> Outcome,
) -> (bool, Outcome) {
    (results.iter().any(Result::is_ok), outcome(results))
}

#[cfg(test)]
mod tests;
