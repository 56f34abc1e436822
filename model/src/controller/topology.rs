//! The topology: RabbitMQ's virtual hosts, with their exchanges, queues, bindings and policies.
//!
//! A queue is stored in a topic with one partition, so it is placed and replicated like any other partition. A stream
//! is a queue whose consumers only read. A [`TopologyCommand`] makes one change in one virtual host. As in AMQP,
//! declaring an existing object succeeds if the settings are equivalent, so a declaration can be retried.
//!
//! The way a log was created determines its *kind*: topic, queue, RabbitMQ stream, Redis stream, JetStream stream or
//! bucket (`kinds`). One table says which operations apply to which kind (`operations`). Shared code consults that
//! table, and each protocol only translates a rejection into its own error.
//!
//! Redis strings are one more kind, and are all stored in one hidden log (`strings`, ADR 030). `Image::topic` omits its
//! topic, and its stream belongs to no virtual host, so no client can find the log by name. Code that manages replicas
//! uses `Image::any_topic`.
//!
//! Invariant: both ends of a binding and the topic of a queue exist. Deleting an object also removes everything that
//! refers to it.

mod arguments;
mod declared;
mod error;
mod exchanges;
mod kinds;
mod name;
mod operations;
mod order;
mod policies;
pub(crate) mod queues;
mod retry;
mod route;
mod stream_arguments;
pub(crate) mod streams;
pub(crate) mod strings;
mod subjects;
#[cfg(test)]
mod tests;
pub(crate) mod vhosts;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::check;
use crate::controller::image::is_checked_in_full;
use crate::controller::placement::Terms;
use crate::controller::{Image, Outcome};
use crate::exchange::{Args, Binding, Destination, ExchangeKind, HashOn, Table};
use crate::ids::{GroupId, NodeId, TopicId};
use crate::limits::{LEVEL5_POLICIES_MAX, POLICIES_MAX};
use crate::named::Named;
use crate::shared::{SharedMap, SharedMultiMap};

pub use arguments::{Arguments, Overflow, Requeue, max_rate};
pub use declared::Declared;
pub use error::{EntityKind, TopologyError};
pub use kinds::{BUCKET_PREFIX, LogKind};
pub use name::{is_topic_name, topic_name};
pub use operations::{KindRejection, LogOperation};
pub use policies::{AppliesTo, Policy};
pub(super) use queues::reject_if_queue;
pub use retry::TypedRetry;
pub use route::{NoExchange, Route};
pub use stream_arguments::{RetentionArguments, age_ms};
pub use streams::TOPIC_CONFIGS as STREAM_CONFIGS;
pub use streams::{NewStream, Origin, StreamCatalog, StreamSwitch};
pub use strings::PutStrings;
pub use subjects::{PutStream, SUBJECTS_EXCHANGE, SubjectStream};
pub use vhosts::VhostMetadata;

/// The default virtual host, which cannot be deleted.
pub const DEFAULT_VHOST: &str = "/";
/// The prefix that is reserved for the names of server-defined queues and exchanges.
pub const RESERVED: &str = "amq.";
/// The prefix of a server-generated queue name. A random id follows it.
pub const GENERATED: &str = "amq.gen-";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyCommand {
    pub vhost: String,
    pub change: TopologyChange,
}

/// One change of the topology. Add new variants only at the end, because the Raft log stores a variant's position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopologyChange {
    DeclareQueue(NewQueue),
    DeleteQueue {
        name: String,
        /// If set, the queue is deleted only if it is stored in this topic. This protects a newer queue with the same
        /// name.
        topic: Option<TopicId>,
    },
    DeclareExchange {
        name: String,
        spec: ExchangeSpec,
    },
    DeleteExchange {
        name: String,
        /// If set, the deletion is rejected while the exchange is the source of a binding.
        if_unused: bool,
    },
    Bind(Binding),
    Unbind(Binding),
    /// Deletes the exclusive queues of a node.
    DropOwned {
        node: NodeId,
        /// If set, keeps the exclusive queues of the node's process with this boot id, which identifies one run of the
        /// node.
        but: Option<u64>,
    },
    AddVhost,
    /// Deletes a virtual host with everything in it.
    DropVhost,
    SetPolicy {
        name: String,
        policy: Policy,
    },
    DropPolicy {
        name: String,
    },
    /// [`TopologyChange::DeclareQueue`] with the arguments as the client sent them. Requires storage level 3
    /// (`storage.version`).
    DeclareQueueAs(NewQueue, Args),
    /// [`TopologyChange::DeclareExchange`] with the arguments as the client sent them. Requires storage level 3
    /// (`storage.version`).
    DeclareExchangeAs(String, ExchangeSpec, Args),
    /// [`TopologyChange::SetPolicy`] with the definition as the client sent it. Requires storage level 3
    /// (`storage.version`).
    SetPolicyAs(String, Policy, Args),
    /// Creates a virtual host if it is missing, and sets its metadata. Requires storage level 3 (`storage.version`).
    AddVhostAs(VhostMetadata),
    /// [`TopologyChange::SetPolicyAs`] with a delivery limit that does not apply to classic queues. An existing policy
    /// that is set again unchanged keeps its behavior. Requires storage level 4 (`storage.version`).
    SetPolicySparingClassic(String, Policy, Args),
    /// [`TopologyChange::DeclareQueueAs`] that is rejected if the new queue would use an existing topic. Requires
    /// storage level 4 (`storage.version`).
    DeclareQueueApart(NewQueue, Args),
    /// Creates a stream unless it exists. Requires storage level 4 (`storage.version`).
    DeclareStream(NewStream),
    /// Creates or updates a NATS stream. Requires storage level 4 (`storage.version`).
    PutStream(Named<PutStream>),
    /// Creates [`SUBJECTS_EXCHANGE`] if it is missing. Requires storage level 4 (`storage.version`).
    AddSubjectsExchange,
    /// Creates or updates the log of Redis strings, and ignores the command's virtual host. Requires storage level 5
    /// (`storage.version`).
    PutStrings(Named<PutStrings>),
    /// Sets a policy, and allows more policies per virtual host than the older variants do. A delivery limit does not
    /// apply to classic queues, as with [`TopologyChange::SetPolicySparingClassic`]. Requires storage level 6
    /// (`storage.version`).
    PutPolicy(String, Policy, Args),
}

/// A queue to create unless it exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewQueue {
    pub name: String,
    pub spec: QueueSpec,
    /// The id for the queue's topic, if one must be created. The proposer chooses it at random.
    pub topic: TopicId,
    /// Whether the server generated the name, which may then begin with [`RESERVED`].
    pub server_named: bool,
}

/// The declared settings of a queue. A repeated declaration must have equivalent settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSpec {
    /// AMQP's `durable` flag, as declared. It does not affect how the queue is stored.
    pub durable: bool,
    /// The only connection that may use the queue. The queue is deleted when that connection closes.
    pub exclusive: Option<Owner>,
    /// The queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    pub arguments: Arguments,
    /// The arguments as the client sent them, including unknown ones. The state machine ignores them when it compares
    /// declarations. `None` if the queue was declared below storage level 3 (`storage.version`).
    #[serde(skip)]
    pub declared: Option<Args>,
    /// For a stream, the protocol that created it. A stream is a queue whose consumers read messages without removing
    /// them. The comparison of declarations ignores this field.
    #[serde(skip)]
    pub stream: Option<Origin>,
}

/// The connection that owns an exclusive queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    pub node: NodeId,
    /// The boot id of the process that holds the connection. It differs each time the node starts.
    pub boot: u64,
    pub connection: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    pub vhost: String,
    pub name: String,
    pub spec: QueueSpec,
    pub topic: TopicId,
    /// The Raft group of the topic's one partition.
    pub partition_group: GroupId,
    /// Whether the topic was created for the queue. If so, deleting the queue deletes the topic.
    pub made_topic: bool,
}

/// The declared settings of an exchange. A repeated declaration must have equivalent settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExchangeSpec {
    pub kind: ExchangeKind,
    /// Whether messages may state a delay before they reach a queue (`x-delayed-message`).
    pub delayed: bool,
    /// AMQP's `durable` flag, as declared. It does not affect how the exchange is stored.
    pub durable: bool,
    /// The exchange is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether clients are forbidden to publish directly to the exchange.
    pub internal: bool,
    /// The exchange that gets the messages that match no binding.
    pub alternate: Option<String>,
    /// The part of a message that a consistent-hash exchange hashes.
    pub hash_on: HashOn,
    /// The arguments as the client sent them, including unknown ones. The comparison of declarations ignores them.
    /// `None` if the exchange was declared below storage level 3 (`storage.version`).
    #[serde(skip)]
    pub declared: Option<Args>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchange {
    pub name: String,
    pub spec: ExchangeSpec,
    pub bindings: Table,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vhost {
    /// The description, tags and default queue type. They are empty below storage level 3 (`storage.version`).
    pub metadata: Arc<VhostMetadata>,
    /// Queues by name.
    pub queues: SharedMap<Arc<str>, Arc<Queue>>,
    /// Exchanges by name. The default exchange, which routes by queue name, has no entry.
    pub exchanges: SharedMap<Arc<str>, Arc<Exchange>>,
    /// Policies by name.
    pub policies: SharedMap<Arc<str>, Arc<Policy>>,
    /// The bindings of all exchanges, by their destination.
    bindings: SharedMultiMap<Destination, Arc<Binding>>,
    /// The names of the exclusive queues, by the node id and boot id of the process that holds their connection.
    exclusive: SharedMultiMap<(NodeId, u64), String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// Virtual hosts by name.
    pub vhosts: SharedMap<Arc<str>, Arc<Vhost>>,
    by_topic: SharedMap<TopicId, Arc<Queue>>,
}

/// A virtual host without its indexes, as stored in a Raft snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostSnapshot {
    pub name: String,
    pub queues: Vec<Queue>,
    pub exchanges: Vec<(String, ExchangeSpec)>,
    pub bindings: Vec<Binding>,
    pub policies: Vec<(String, Policy)>,
}

impl Default for Topology {
    fn default() -> Self {
        let vhosts = SharedMap::from_iter([(Arc::from(DEFAULT_VHOST), Arc::new(Vhost::founded()))]);
        Topology { vhosts, by_topic: SharedMap::default() }
    }
}

impl Vhost {
    /// Creates a virtual host with RabbitMQ's predeclared exchanges.
    fn founded() -> Self {
        let predeclared = [
            ("amq.direct", ExchangeKind::Direct),
            ("amq.topic", ExchangeKind::Topic),
            ("amq.fanout", ExchangeKind::Fanout),
            ("amq.headers", ExchangeKind::Headers),
            ("amq.match", ExchangeKind::Headers),
        ];
        let mut vhost = Vhost::default();
        for (name, kind) in predeclared {
            vhost.put_exchange(name, ExchangeSpec { kind, durable: true, ..ExchangeSpec::default() });
        }
        vhost
    }

    pub fn queue(&self, name: &str) -> Option<&Arc<Queue>> {
        self.queues.get(name)
    }

    /// Finds an exchange by name. Returns `None` for the default exchange, which is implicit.
    pub fn exchange(&self, name: &str) -> Option<&Arc<Exchange>> {
        self.exchanges.get(name)
    }

    /// All bindings, without the default exchange's.
    pub fn bindings(&self) -> impl Iterator<Item = Binding> {
        self.exchanges.values().flat_map(|exchange| exchange.bindings.bindings()).cloned()
    }

    /// The bindings whose destination is `destination`.
    pub fn bindings_to<'a>(&'a self, destination: &Destination) -> impl Iterator<Item = &'a Arc<Binding>> + use<'a> {
        self.bindings.sets().get(destination).into_iter().flatten()
    }

    fn put_exchange(&mut self, name: &str, spec: ExchangeSpec) {
        let bindings = Table::new(spec.kind, spec.hash_on.clone());
        self.exchanges.insert(Arc::from(name), Arc::new(Exchange { name: name.to_owned(), spec, bindings }));
    }

    fn has(&self, destination: &Destination) -> bool {
        match destination {
            Destination::Queue(name) => self.queues.contains_key(name.as_str()),
            Destination::Exchange(name) => self.exchanges.contains_key(name.as_str()),
        }
    }

    fn snapshot(&self, name: &str) -> VhostSnapshot {
        VhostSnapshot {
            name: name.to_owned(),
            queues: self.queues.values().map(|queue| (**queue).clone()).collect(),
            exchanges: self.exchanges.values().map(|known| (known.name.clone(), known.spec.clone())).collect(),
            bindings: self.bindings().collect(),
            policies: self.policies.iter().map(|(name, policy)| (name.to_string(), (**policy).clone())).collect(),
        }
    }

    fn restore(snapshot: VhostSnapshot) -> Self {
        let policies = snapshot.policies.into_iter().map(|(name, one)| (Arc::from(name), Arc::new(one))).collect();
        let mut vhost = Vhost { policies, ..Vhost::default() };
        snapshot.queues.into_iter().for_each(|queue| vhost.put_queue(Arc::new(queue)));
        snapshot.exchanges.into_iter().for_each(|(name, spec)| vhost.put_exchange(&name, spec));
        snapshot.bindings.iter().for_each(|binding| _ = vhost.bind(binding));
        vhost
    }
}

impl Topology {
    pub fn vhost(&self, name: &str) -> Option<&Arc<Vhost>> {
        self.vhosts.get(name)
    }

    /// The queue or stream that is stored in `topic`, if any.
    pub fn queue_of_topic(&self, topic: TopicId) -> Option<&Arc<Queue>> {
        self.by_topic.get(&topic)
    }

    pub(super) fn snapshot(&self) -> Vec<VhostSnapshot> {
        self.vhosts.iter().map(|(name, vhost)| vhost.snapshot(name)).collect()
    }

    pub(super) fn restore(snapshot: Vec<VhostSnapshot>) -> Self {
        let restored = |one: VhostSnapshot| (Arc::from(one.name.as_str()), Arc::new(Vhost::restore(one)));
        let vhosts: SharedMap<Arc<str>, Arc<Vhost>> = snapshot.into_iter().map(restored).collect();
        let queues = vhosts.values().flat_map(|vhost| vhost.queues.values());
        let by_topic = queues.map(|queue| (queue.topic, queue.clone())).collect();
        Topology { vhosts, by_topic }
    }

    fn vhost_mut(&mut self, name: &str) -> Result<&mut Vhost, TopologyError> {
        let none = || TopologyError::none(EntityKind::Vhost, name, name);
        self.vhosts.get_mut(name).map(Arc::make_mut).ok_or_else(none)
    }
}

impl Image {
    /// The queue or stream that is stored in `topic`, if any.
    pub fn queue_of_topic(&self, topic: TopicId) -> Option<&Arc<Queue>> {
        self.topology.queue_of_topic(topic)
    }

    /// Applies a change to a private copy of the image, to learn what the controller would do. Returns whether anything
    /// changed.
    ///
    /// # Errors
    /// The change is rejected, and the copy stays as it was.
    pub fn try_topology(&mut self, command: TopologyCommand, terms: &Terms) -> Result<bool, TopologyError> {
        self.require(command.change.level()).map_err(|rejection| TopologyError::Limit(rejection.to_string()))?;

        let mut draft = self.clone();
        let (changed, outcome) = change_topology(&mut draft, command, terms);
        if let Outcome::Topology(Err(error)) = outcome {
            return Err(error);
        }
        *self = draft;
        Ok(changed)
    }
}

/// Applies a topology command. Returns whether the image changed, and the outcome for the proposer.
pub(super) fn change_topology(image: &mut Image, command: TopologyCommand, terms: &Terms) -> (bool, Outcome) {
    let TopologyCommand { vhost, change } = command;
    let result = match change {
        TopologyChange::DeclareQueue(new) => queues::declare_queue(image, &vhost, new, terms),
        TopologyChange::DeleteQueue { name, topic } => queues::delete_queue(image, &vhost, &name, topic),
        TopologyChange::DeclareExchange { name, spec } => exchanges::declare_exchange(image, &vhost, &name, spec),
        TopologyChange::DeleteExchange { name, if_unused } => {
            exchanges::delete_exchange(image, &vhost, &name, if_unused)
        }
        TopologyChange::Bind(binding) => exchanges::bind(image, &vhost, &binding),
        TopologyChange::Unbind(binding) => exchanges::unbind(image, &vhost, &binding),
        TopologyChange::DropOwned { node, but } => queues::delete_exclusive_queues(image, &vhost, node, but),
        TopologyChange::AddVhost => vhosts::add_vhost(image, &vhost),
        TopologyChange::AddVhostAs(metadata) => vhosts::add_vhost_as(image, &vhost, metadata),
        TopologyChange::DropVhost => vhosts::drop_vhost(image, &vhost),
        TopologyChange::SetPolicy { name, policy } => {
            policies::set_policy(image, &vhost, &name, policy, LEVEL5_POLICIES_MAX)
        }
        TopologyChange::DropPolicy { name } => policies::drop_policy(image, &vhost, &name),
        TopologyChange::DeclareQueueApart(new, _) if image.would_take_topic(&vhost, &new.name) => {
            Err(TopologyError::AccessRefused(format!("topic '{}' exists already", new.name)))
        }
        TopologyChange::DeclareQueueAs(mut new, declared) | TopologyChange::DeclareQueueApart(mut new, declared) => {
            new.spec.declared = Some(declared);
            queues::declare_queue(image, &vhost, new, terms)
        }
        TopologyChange::DeclareStream(new) => streams::declare_stream(image, &vhost, new, terms),
        TopologyChange::PutStream(Named(put)) => subjects::put_stream(image, &vhost, put, terms),
        TopologyChange::PutStrings(Named(put)) => strings::put_strings(image, put, terms),
        TopologyChange::AddSubjectsExchange => {
            Arc::make_mut(&mut image.topology).vhost_mut(&vhost).map(Vhost::add_subjects_exchange)
        }
        TopologyChange::DeclareExchangeAs(name, spec, declared) => {
            exchanges::declare_exchange(image, &vhost, &name, ExchangeSpec { declared: Some(declared), ..spec })
        }
        TopologyChange::SetPolicyAs(name, policy, declared) => policies::set_policy(
            image,
            &vhost,
            &name,
            Policy { declared: Some(declared), ..policy },
            LEVEL5_POLICIES_MAX,
        ),
        TopologyChange::PutPolicy(name, policy, declared) => {
            let policy = Policy { declared: Some(declared), ..policy };
            if policy.definition.delivery_limit.is_some() {
                policies::set_policy_sparing_classic(image, &vhost, &name, policy, POLICIES_MAX)
            } else {
                policies::set_policy(image, &vhost, &name, policy, POLICIES_MAX)
            }
        }
        TopologyChange::SetPolicySparingClassic(name, policy, declared) => policies::set_policy_sparing_classic(
            image,
            &vhost,
            &name,
            Policy { declared: Some(declared), ..policy },
            LEVEL5_POLICIES_MAX,
        ),
    };
    check_topology(image, &vhost);
    (matches!(result, Ok(true)), Outcome::Topology(result.map(drop)))
}

/// Asserts in debug builds that every binding has its destination and every queue its topic.
pub(super) fn check_topology(image: &Image, vhost: &str) {
    let Some(vhost) = image.topology.vhost(vhost) else { return };
    if !is_checked_in_full(vhost.queues.len().max(vhost.exchanges.len()).max(vhost.bindings.len())) {
        return;
    }
    let counted: usize = vhost.exchanges.values().map(|exchange| exchange.bindings.len()).sum();
    let mut ends = vhost.exchanges.values().flat_map(|exchange| exchange.bindings.iter());
    let whole = ends.all(|(_, destination, _)| vhost.has(destination))
        && vhost.queues.values().all(|queue| {
            let topic = image.topic_by_id(queue.topic).and_then(|topic| topic.partitions.first());
            topic.is_some_and(|partition| partition.group == queue.partition_group)
                && image.topology.queue_of_topic(queue.topic) == Some(queue)
        });
    let indexed = vhost.bindings.len();
    check!(whole && counted == indexed, TopologyWhole, "{counted} bindings of {indexed}");
}

/// The approximate size of the arguments' names and values, in bytes.
fn size_of(arguments: &Args) -> usize {
    arguments.iter().map(|(name, value)| name.len() + value.size()).sum()
}
