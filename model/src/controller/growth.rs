//! Limits the size of the metadata, which every node keeps in memory and which must fit into a Raft snapshot.
//!
//! Before the controller's leader proposes a command, it estimates an upper bound of the bytes that the command adds,
//! and rejects the command if the metadata would exceed its limit. Commands that a full cluster needs in order to
//! recover have a higher limit. Applying a command never checks the size, because replicas that run different releases
//! could compute different estimates and diverge.
//!
//! Invariant: node registrations, and commands that add nothing, are always admitted.

use super::{
    AlterReplicas, Automate, Code, Command, ConfigOp, ConfigResource, CreatePartitions, CreateTopics, Error, Image,
    IncrementalChange, NewTopic, OpKind, Operate, Outcome, Partition, Placing, Progress, TopologyCommand,
    TopologyError, Wanted,
};
use crate::balance::Move;
use crate::config::{RECLAIM_HISTORY, RETENTION_KEYS};
use crate::controller::internal::{STRINGS_TOPIC, is_internal};
use crate::controller::placement::{DEFAULT_REPLICATION, configured_replication};
use crate::controller::topology::{NewStream, Policy, TopologyChange, Vhost};
use crate::controller::{annotations, desired, internal};
use crate::exchange::Args;
use crate::ids::{GroupId, NodeId};
use crate::limits::{IMAGE_BYTES_LAST, IMAGE_BYTES_MAX, NAME_BYTES_MAX};
use crate::named::Named;
use crate::size::stored;
use crate::tally::Tally;

/// The bytes that the size estimate allows for the fixed-size fields of one metadata object, such as a topic, queue or
/// exchange. Names and partitions are counted separately.
const FRAME_BYTES: usize = 256;
/// The most bytes that one replica adds to the metadata during a reassignment: its id, of up to 9 bytes, can appear in
/// the partition's three lists `replicas`, `adding` and `removing`.
const REPLICA_BYTES: usize = 3 * 9;

/// The most bytes that one id or timestamp takes in the JSON that stores the state of automatic repairs and rebalances.
const JSON_NUMBER_BYTES: usize = 24;

/// The extra bytes of metadata that a stream needs compared with a queue: its topic's configs, and the entry that marks
/// it as a stream.
const STREAM_BYTES: usize = 128;

/// Estimates the bytes that the cluster's metadata takes in a Raft snapshot, and how many bytes a command can add.
#[derive(Clone, Copy)]
pub struct MetadataSize<'a> {
    image: &'a Image,
}

impl Image {
    pub fn size(&self) -> MetadataSize<'_> {
        MetadataSize { image: self }
    }
}

impl MetadataSize<'_> {
    /// Checks that the metadata has room for a command, before the command enters the Raft log. Returns an upper bound
    /// of the bytes that the command adds.
    ///
    /// # Errors
    /// The command would exceed the size limit. The error is the rejection to send to the client.
    pub fn admit(self, command: &Command, tally: &mut Tally) -> Result<usize, Outcome> {
        let growth = self.growth(command);
        let max = if self.is_remedy(command) { IMAGE_BYTES_LAST } else { IMAGE_BYTES_MAX };
        match tally.admit(growth, max, || self.stored_bytes()) {
            true => Ok(growth),
            false => Err(command.refused(&format!(
                "the change would exceed the cluster's metadata limit of {} MiB: delete unused topics, queues, \
                 bindings or configs",
                max >> 20
            ))),
        }
    }

    /// Whether the command may exceed the normal size limit of the metadata, up to a higher one. A cluster at the
    /// normal limit must still be able to move replicas, shorten retention and create `__consumer_offsets`.
    fn is_remedy(self, command: &Command) -> bool {
        let frees = |key: &str| RETENTION_KEYS.contains(&key) || key == RECLAIM_HISTORY;
        match command {
            Command::Operate(_) | Command::Place { what: Placing::AlterReplicas(_), .. } => true,
            Command::Place { what: Placing::CreateTopics(create), .. } => {
                create.topics.iter().all(|topic| is_internal(&topic.name))
            }
            Command::IncrementalAlterConfigs(alter) => {
                let mut ops = alter.changes.iter().flat_map(|change| &change.ops);
                ops.all(|op| op.kind == OpKind::Delete || frees(&op.key))
            }
            Command::AlterConfigs(alter) => alter.changes.iter().all(|(resource, configs)| {
                let current = self.image.configs().configs_of(resource).ok();
                configs.iter().all(|(key, value)| frees(key) || current.and_then(|all| all.get(key)) == Some(value))
            }),
            _ => false,
        }
    }

    /// An upper bound of the bytes that the cluster's metadata takes in a Raft snapshot. Scans all metadata.
    pub fn stored_bytes(self) -> usize {
        let nodes: usize = self.image.nodes.values().map(|node| stored(&**node)).sum();
        let topics: usize = self.image.topics.values().map(|topic| stored(&**topic)).sum();
        let operations: usize = self.image.operations.values().map(|operation| stored(&**operation)).sum();
        let vhosts = self.image.topology.vhosts.iter().map(|(name, vhost)| stored(&**name) + vhost.stored_bytes());
        let appended = stored(&annotations::annotations(self.image)) + stored(&Named(&*self.image.settings.sections));
        let others =
            stored(&*self.image.settings) + stored(&self.image.duties) + stored(&*self.image.retired) + appended;
        FRAME_BYTES
            + self.image.cluster_id.len()
            + nodes
            + topics
            + operations
            + vhosts.sum::<usize>()
            + others
            + self.image.deleted_bytes()
    }

    /// An upper bound of the bytes that the command would add to the cluster's metadata.
    pub(super) fn growth(self, command: &Command) -> usize {
        match command {
            Command::CreateTopics(create) => self.topics_growth(create),
            Command::CreatePartitions(create) => self.partitions_growth(create),
            Command::Topology(command) => self.topology_growth(command),
            Command::Place { what, .. } => match what {
                Placing::CreateTopics(create) => self.topics_growth(create),
                Placing::CreatePartitions(create) => self.partitions_growth(create),
                Placing::Topology(command) => self.topology_growth(command),
                Placing::AlterReplicas(alter) => replicas_growth(self.image, alter),
                Placing::ReplaceStore(_) | Placing::RemoveNode(_) => 0,
            },
            Command::AlterConfigs(alter) => {
                let grows = |(resource, configs): &(ConfigResource, _)| {
                    self.entry_growth(resource)
                        + stored(configs).saturating_sub(self.image.configs().configs_of(resource).map_or(0, stored))
                };
                alter.changes.iter().map(grows).sum()
            }
            Command::IncrementalAlterConfigs(alter) => {
                alter.changes.iter().map(|change| self.configs_growth(change)).sum()
            }
            Command::Operate(operate) => self.operation_growth(operate),
            Command::SwitchStreams(_) => NAME_BYTES_MAX,
            Command::SetArchive(Named(settings)) => {
                if settings.is_on {
                    NAME_BYTES_MAX
                } else {
                    0
                }
            }
            Command::SetQuotas(Named(changes)) => changes
                .iter()
                .filter(|change| change.sets_any())
                .map(|change| FRAME_BYTES + stored(&Named(change)))
                .sum(),
            // A command for a migration from another broker lists only the names of topics and groups, but the metadata
            // also stores a state for each. Four times the command's size covers that.
            Command::Migrate(migrate) if migrate.0.grows() => 2 * FRAME_BYTES + 4 * stored(migrate),
            Command::Found { cluster_id, .. } => cluster_id.len(),
            // The commands below are estimated at 0 bytes, so the metadata's size limit never rejects them. The cluster
            // cannot work without them, and other limits, such as the maximum number of nodes, bound their data.
            Command::RegisterNode(_)
            | Command::UpdateNode(_)
            | Command::DeleteTopics(_)
            | Command::AllocateProducerIds(_)
            | Command::ReportReplicas(_)
            | Command::UpdateFeatures(_)
            | Command::Upgrade(_)
            | Command::Begin(_)
            | Command::Migrate(_)
            | Command::Secure(_) => 0,
        }
    }

    fn operation_growth(self, operate: &Operate) -> usize {
        // Most commands for rebalances and other operations can also add node ids to the list of nodes that the next
        // automatic rebalance must give replicas to. Allow room for every node in that list.
        let newcomers = FRAME_BYTES + self.image.nodes.len() * JSON_NUMBER_BYTES;
        match operate {
            Operate::Start { moves, .. }
            | Operate::Automate(Named(
                Automate::Repair { moves, .. }
                | Automate::Rebalance { moves, .. }
                | Automate::SpreadTraffic { moves, .. },
            )) => FRAME_BYTES + newcomers + moves_growth(moves) + moves.len() * 2 * JSON_NUMBER_BYTES,
            Operate::Progress(Progress { done, changed, more, note, .. }) => {
                newcomers + stored(done) + stored(changed) + stored(note) + moves_growth(more)
            }
            Operate::Steer { note, .. } | Operate::Automate(Named(Automate::Withdraw { note, .. })) => {
                newcomers + stored(note)
            }
            Operate::Automate(Named(Automate::Pin(groups))) => FRAME_BYTES + groups.len() * JSON_NUMBER_BYTES,
            Operate::Automate(Named(Automate::Unpin(_))) => newcomers,
            Operate::Automate(Named(Automate::LiftHolds)) => 0,
            Operate::Drain(_) => FRAME_BYTES,
            Operate::Restore(_) | Operate::ForgetFounders => NAME_BYTES_MAX,
        }
    }

    fn topics_growth(self, create: &CreateTopics) -> usize {
        if create.validate_only {
            return 0;
        }
        create.topics.iter().map(|new| self.topic_growth(new)).sum()
    }

    fn topic_growth(self, new: &NewTopic) -> usize {
        if self.image.topic(&new.name).is_some() {
            return 0;
        }
        let partitions = match new.partitions {
            -1 => internal::default_partitions_of(self.image, &new.name),
            given => given,
        };
        let replicas = match new.replication {
            -1 => internal::default_replication_of(self.image, &new.name),
            given => usize::try_from(given).unwrap_or(0),
        };
        let placed = match new.assignments.is_empty() {
            true => usize::try_from(partitions).unwrap_or(0) * partition_bytes(replicas),
            false => new.assignments.values().map(|nodes| partition_bytes(nodes.len()) + JSON_NUMBER_BYTES).sum(),
        };
        let is_capped = new.replication == -1 && replicas < configured_replication(self.image, DEFAULT_REPLICATION);
        let desired = if is_capped { usize::try_from(partitions).unwrap_or(0) * JSON_NUMBER_BYTES } else { 0 };
        FRAME_BYTES + stored(&new.name) + stored(&new.configs) + placed + desired
    }

    fn partitions_growth(self, create: &CreatePartitions) -> usize {
        if create.validate_only {
            return 0;
        }
        let grows = |more: &super::MorePartitions| {
            let Some(topic) = self.image.topic(&more.topic) else { return 0 };
            let new = usize::try_from(more.count).unwrap_or(0).saturating_sub(topic.partitions.len());
            let replicas = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
            let pins = if more.assignments.is_some() { FRAME_BYTES + new * JSON_NUMBER_BYTES } else { 0 };
            let is_capped = |first: &Partition| desired::lacks_replicas(self.image, first);
            let desired = if topic.partitions.first().is_some_and(is_capped) { new * JSON_NUMBER_BYTES } else { 0 };
            new * partition_bytes(replicas) + pins + desired
        };
        create.topics.iter().map(grows).sum()
    }

    fn configs_growth(self, change: &IncrementalChange) -> usize {
        let Ok(configs) = self.image.configs().configs_of(&change.resource) else { return 0 };
        let grows = |op: &ConfigOp| {
            let (given, known) = (op.value.as_ref().map_or(0, stored), configs.get(&op.key));
            match (op.kind, known) {
                (OpKind::Delete | OpKind::Subtract, Some(_)) | (OpKind::Delete, None) => 0,
                (OpKind::Set, Some(known)) => given.saturating_sub(stored(known)),
                // The 4 extra bytes allow for a longer length prefix after items are appended to the config's value.
                (OpKind::Append, Some(_)) => given + 4,
                (_, None) => {
                    let inherited =
                        change.resource.key(&op.key).map(|key| self.image.configs().inherited(&change.resource, key));
                    stored(&op.key) + given + inherited.map_or(0, |value| stored(&value))
                }
            }
        };
        self.entry_growth(&change.resource) + change.ops.iter().map(grows).sum::<usize>()
    }

    /// The bytes that the metadata grows by, besides the config itself, when a node, a group or a client metrics
    /// subscription gets its first config.
    fn entry_growth(self, resource: &ConfigResource) -> usize {
        match resource {
            ConfigResource::Node(node) if !self.image.settings.nodes.contains_key(node) => 2 * stored(node),
            ConfigResource::Group(_) | ConfigResource::ClientMetrics(_)
                if !self.image.settings.named.contains_key(resource) =>
            {
                FRAME_BYTES + stored(resource)
            }
            _ => 0,
        }
    }

    fn topology_growth(self, command: &TopologyCommand) -> usize {
        let vhost = self.image.topology.vhost(&command.vhost);
        match (&command.change, vhost) {
            (TopologyChange::AddVhost, None) => 2 * (FRAME_BYTES + stored(&command.vhost)),
            (TopologyChange::AddVhostAs(metadata), _) => 3 * (FRAME_BYTES + stored(&command.vhost)) + stored(metadata),
            (TopologyChange::PutStrings(Named(put)), _) => {
                let topic = NewTopic { partitions: 1, ..NewTopic::named(STRINGS_TOPIC, put.topic) };
                3 * (FRAME_BYTES + stored(command)) + STREAM_BYTES + self.topic_growth(&topic)
            }
            (TopologyChange::AdoptAsRedisStream(_), _) => 2 * (FRAME_BYTES + NAME_BYTES_MAX) + STREAM_BYTES,
            (_, None) => 0,
            (
                TopologyChange::DeclareQueue(new)
                | TopologyChange::DeclareQueueAs(new, _)
                | TopologyChange::DeclareQueueApart(new, _)
                | TopologyChange::DeclareStream(NewStream { queue: new, .. }),
                Some(vhost),
            ) if vhost.queue(&new.name).is_none() => {
                let topic = NewTopic::named(String::new(), new.topic);
                let topic = NewTopic { partitions: 1, ..topic };
                let names = stored(&new.name) + NAME_BYTES_MAX;
                let as_stream =
                    if matches!(command.change, TopologyChange::DeclareStream(_)) { STREAM_BYTES } else { 0 };
                FRAME_BYTES + stored(command) + names + as_stream + self.topic_growth(&topic)
            }
            (
                TopologyChange::DeclareExchange { name, .. } | TopologyChange::DeclareExchangeAs(name, ..),
                Some(vhost),
            ) if vhost.exchange(name).is_none() => FRAME_BYTES + stored(name) + stored(&command.change),
            (TopologyChange::PutStream(Named(put)), Some(_)) => {
                let topic = NewTopic { partitions: 1, ..NewTopic::named(String::new(), put.topic) };
                let bindings = put.stream.subjects.len() * (FRAME_BYTES + stored(&put.name));
                3 * (FRAME_BYTES + stored(command)) + STREAM_BYTES + bindings + self.topic_growth(&topic)
            }
            (TopologyChange::AddSubjectsExchange, Some(_)) => FRAME_BYTES,
            (TopologyChange::Bind(binding), Some(vhost)) => {
                let has = vhost.exchange(&binding.source).is_some_and(|source| source.bindings.has(binding));
                if has { 0 } else { stored(binding) }
            }
            (TopologyChange::SetPolicy { name, policy }, Some(vhost)) => {
                let known = vhost.policies.get(name.as_str()).map_or(0, |known| stored(name) + stored(&**known));
                (stored(name) + stored(policy)).saturating_sub(known)
            }
            (TopologyChange::SetPolicyAs(name, policy, declared), Some(vhost)) => {
                let bytes = |policy: &Policy, declared: Option<&Args>| {
                    stored(name) + stored(policy) + declared.map_or(0, |declared| stored(name) + stored(declared))
                };
                let known = vhost.policies.get(name.as_str()).map_or(0, |known| bytes(known, known.declared.as_ref()));
                bytes(policy, Some(declared)).saturating_sub(known)
            }
            (
                TopologyChange::SetPolicySparingClassic(name, policy, declared)
                | TopologyChange::PutPolicy(name, policy, declared),
                Some(_),
            ) => {
                let section = stored(&Named(("policies_sparing_classic", &command.vhost, name)));
                2 * stored(name) + stored(policy) + stored(declared) + 2 * section
            }
            _ => 0,
        }
    }
}

fn partition_bytes(replicas: usize) -> usize {
    let nodes: [NodeId; 0] = [];
    stored(&Partition::new(GroupId::FIRST_PARTITION, &nodes)) + replicas * 9
}

fn replicas_growth(image: &Image, alter: &AlterReplicas) -> usize {
    let grows = |change: &super::ReplicaChange| match &change.to {
        Wanted::On(nodes) => {
            // Count at least the partition's current replicas, because the reassignment may add each of them to the
            // list of replicas to remove.
            let present = image.any_topic(&change.topic).and_then(|topic| topic.partition(change.index));
            let pin = if change.revision.is_none() { 2 * JSON_NUMBER_BYTES } else { 0 };
            nodes.len().max(present.map_or(0, |partition| partition.replicas.len())) * REPLICA_BYTES + pin
        }
        Wanted::Before => 0,
        Wanted::Renewed(_) => REPLICA_BYTES,
    };
    alter.changes.iter().map(grows).sum()
}

fn moves_growth(moves: &[Move]) -> usize {
    moves.iter().map(|one| stored(one) + stored(&u32::MAX)).sum()
}

impl Vhost {
    /// An upper bound of the size of the virtual host in a snapshot.
    fn stored_bytes(&self) -> usize {
        let queues: usize = self.queues.values().map(|queue| stored(&**queue)).sum();
        let exchanges = self.exchanges.values().map(|exchange| {
            let (source, spec) = (stored(&exchange.name), stored(&exchange.spec));
            let bindings = exchange
                .bindings
                .iter()
                .map(|(key, destination, arguments)| source + stored(key) + stored(destination) + stored(arguments));
            source + spec + bindings.sum::<usize>()
        });
        let policies = self.policies.iter().map(|(name, policy)| stored(&**name) + stored(&**policy));
        // `4 * 5` bytes cover the length prefixes of the lists of queues, exchanges, bindings and policies.
        4 * 5 + queues + exchanges.sum::<usize>() + policies.sum::<usize>()
    }
}

impl Command {
    /// Builds the reply to a command that is rejected before it enters the Raft log. Each item of the command, such as
    /// each topic, gets an error with the message `why`.
    pub fn refused(&self, why: &str) -> Outcome {
        let error = || Error::new(Code::PolicyViolation, why);
        let each = |count: usize| Outcome::Each((0..count).map(|_| Err(error())).collect());
        let topics = |create: &CreateTopics| Outcome::Created(create.topics.iter().map(|_| Err(error())).collect());
        let topology = || Outcome::Topology(Err(TopologyError::Limit(why.to_owned())));
        match self {
            Command::CreateTopics(create) => topics(create),
            Command::CreatePartitions(create) => each(create.topics.len()),
            Command::Topology(_) => topology(),
            Command::Place { what, .. } => match what {
                Placing::CreateTopics(create) => topics(create),
                Placing::CreatePartitions(create) => each(create.topics.len()),
                Placing::AlterReplicas(alter) => each(alter.changes.len()),
                Placing::Topology(_) => topology(),
                Placing::ReplaceStore(_) | Placing::RemoveNode(_) => Outcome::Node(Err(error())),
            },
            Command::AlterConfigs(alter) => each(alter.changes.len()),
            Command::IncrementalAlterConfigs(alter) => each(alter.changes.len()),
            Command::ReportReplicas(_)
            | Command::Begin(_)
            | Command::SwitchStreams(_)
            | Command::SetArchive(_)
            | Command::Migrate(_) => each(1),
            Command::Secure(Named(changes)) => each(changes.len()),
            Command::SetQuotas(Named(changes)) => each(changes.len()),
            Command::UpdateFeatures(update) | Command::Upgrade(update) => each(update.updates.len()),
            Command::DeleteTopics(delete) => Outcome::Deleted(delete.topics.iter().map(|_| Err(error())).collect()),
            Command::Operate(_) => Outcome::Operation(Err(error())),
            Command::AllocateProducerIds(_) => Outcome::ProducerIds(Err(error())),
            Command::RegisterNode(_) | Command::UpdateNode(_) => Outcome::Node(Err(error())),
            Command::Found { .. } => Outcome::Cluster(String::new()),
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
