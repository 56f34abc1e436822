//! The topology: RabbitMQ's virtual hosts, with their exchanges, queues, bindings and policies.
//!
//! A queue is stored in a topic with one partition, so it is placed and replicated like any other partition. A stream
//! is a queue whose consumers only read. A [`TopologyCommand`] makes one change in one virtual host. As in AMQP,
//! declaring an existing object succeeds if the settings are equivalent, so a declaration can be retried.
//!
//! The way a log was created determines its *kind*: topic, queue, RabbitMQ stream, Redis stream, JetStream stream or
//! NATS key-value bucket (`kinds.rs`). One function decides what each protocol may do to a log (`operations.rs`), so
//! that Redis's DEL cannot delete a Kafka topic, for example. A protocol only translates a rejection into its error.
//!
//! The keys and values that Redis clients write with commands such as SET are all stored in one hidden log, which is
//! one more kind (`strings.rs`, ADR 030). It belongs to no virtual host, and no client can find it by name.
//!
//! Invariant: both ends of a binding and the topic of a queue exist. Deleting an object also removes everything that
//! refers to it.

mod adoption;
mod apply;
mod arguments;
mod declared;
mod error;
mod exchanges;
mod kinds;
pub(super) mod links;
mod name;
mod operations;
mod order;
pub(super) mod policies;
pub(crate) mod queues;
mod retention;
mod retry;
mod route;
mod stream_arguments;
pub(crate) mod streams;
pub(crate) mod strings;
mod subjects;
mod takeover;
#[cfg(test)]
mod tests;
pub(crate) mod vhosts;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::exchange::{Args, Binding, Destination, ExchangeKind, HashOn, Table};
use crate::ids::{GroupId, NodeId, TopicId};
use crate::named::Named;
use crate::shared::{SharedMap, SharedMultiMap};
use crate::stream::StreamLimits;

pub(super) use apply::change_topology;
pub use arguments::{Arguments, Overflow, Requeue, max_rate};
pub use declared::Declared;
pub use error::{EntityKind, TopologyError};
pub use kinds::{BUCKET_PREFIX, LogKind};
pub use name::{is_topic_name, topic_name};
pub use operations::{KindRejection, LogOperation};
pub use policies::{AppliesTo, Policy};
pub(super) use queues::reject_if_queue;
pub use retention::check_retention;
pub use retry::TypedRetry;
pub use route::{NoExchange, Route};
pub use stream_arguments::{RetentionArguments, STREAM_CONFIGS, age_ms};
pub use streams::{NewStream, StreamCatalog, StreamSwitch};
pub use strings::PutStrings;
pub use subjects::{PutStream, SUBJECTS_EXCHANGE};
pub use takeover::Takeover;
pub use vhosts::VhostMetadata;

/// The default virtual host, `/` as in RabbitMQ. It always exists and cannot be deleted.
pub const DEFAULT_VHOST: &str = "/";
/// Clients cannot create a queue or an exchange whose name begins with `amq.`, which AMQP reserves for the server.
pub const RESERVED: &str = "amq.";
/// A queue that a client declares without a name is named with this prefix and a random id.
pub const GENERATED: &str = "amq.gen-";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyCommand {
    pub vhost: String,
    pub change: TopologyChange,
}

/// A change to a virtual host or to its queues, exchanges, bindings or policies, such as declaring a queue. Add new
/// variants only at the end, because the Raft log stores a variant's position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopologyChange {
    DeclareQueue(NewQueue),
    DeleteQueue {
        name: String,
        /// If set, the queue is deleted only if its messages are stored in the topic with this id. A late request then
        /// cannot delete a newer queue with the same name.
        topic: Option<TopicId>,
    },
    DeclareExchange {
        name: String,
        spec: ExchangeSpec,
    },
    DeleteExchange {
        name: String,
        /// AMQP's `if-unused` flag: the exchange is not deleted while any queue or exchange is bound to it.
        if_unused: bool,
    },
    Bind(Binding),
    Unbind(Binding),
    /// Deletes the exclusive queues that a node's client connections declared, for example after a restart of the node
    /// has closed those connections.
    DropOwned {
        node: NodeId,
        /// If set, the exclusive queues that were declared during this run of the node are not deleted. The value is
        /// the node's boot id, which changes at every start.
        but: Option<u64>,
    },
    AddVhost,
    /// Deletes a virtual host with its queues, exchanges, bindings, policies, permissions and limits.
    DropVhost,
    SetPolicy {
        name: String,
        policy: Policy,
    },
    DropPolicy {
        name: String,
    },
    /// Creates a queue unless it exists, and stores its `x-` arguments exactly as the client sent them, including
    /// unknown ones. Requires storage level 3 (`storage.version`).
    DeclareQueueAs(NewQueue, Args),
    /// Creates an exchange unless it exists, and stores its arguments exactly as the client sent them, including
    /// unknown ones. Requires storage level 3 (`storage.version`).
    DeclareExchangeAs(String, ExchangeSpec, Args),
    /// Creates or replaces a RabbitMQ policy, and stores its definition exactly as the client sent it, including
    /// ignored keys such as `ha-mode`. Requires storage level 3 (`storage.version`).
    SetPolicyAs(String, Policy, Args),
    /// Creates a virtual host if it is missing, and sets its description, tags and default queue type. Requires storage
    /// level 3 (`storage.version`).
    AddVhostAs(VhostMetadata),
    /// Creates or replaces a policy, and records a new or changed one in `Sections::policies_sparing_classic`. Requires
    /// storage level 4 (`storage.version`).
    SetPolicySparingClassic(String, Policy, Args),
    /// Creates a queue unless it exists. A new queue normally adopts a Kafka topic of the same name, with its messages;
    /// this variant is rejected instead. Requires storage level 4 (`storage.version`).
    DeclareQueueApart(NewQueue, Args),
    /// Creates a RabbitMQ or Redis stream, whose messages remain after they are consumed, unless it exists. Requires
    /// storage level 4 (`storage.version`).
    DeclareStream(NewStream),
    /// Creates a NATS JetStream stream, or changes its subjects and retention limits. Requires storage level 4
    /// (`storage.version`).
    PutStream(Named<PutStream>),
    /// Creates the topic exchange `amq.nats`, which routes the messages of NATS publishers, if it is missing. Requires
    /// storage level 4 (`storage.version`).
    AddSubjectsExchange,
    /// Creates the hidden topic that stores all keys and values of Redis commands such as SET, or changes its limits.
    /// The cluster has one such topic, outside all virtual hosts. Requires storage level 5 (`storage.version`).
    PutStrings(Named<PutStrings>),
    /// Creates or replaces a RabbitMQ policy. This variant allows 5,000 policies per virtual host instead of 100.
    /// Requires storage level 6 (`storage.version`).
    PutPolicy(String, Policy, Args),
    /// Makes the automatically created topic with this id a Redis stream in the virtual host `/`. Any other topic stays
    /// as it is. Requires storage level 8 (`storage.version`).
    AdoptAsRedisStream(TopicId),
}

/// The name and settings from a client's `queue.declare`. If the queue exists, they are only compared with its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewQueue {
    pub name: String,
    pub spec: QueueSpec,
    /// The id for the topic that is created to store the queue's messages. The requesting node chooses it at random,
    /// because the Raft state machine must be deterministic.
    pub topic: TopicId,
    /// Whether the server generated the queue's name. Only such a name may begin with `amq.`.
    pub server_named: bool,
}

/// The flags and `x-` arguments of a queue. Declaring the queue again with conflicting ones fails, as in RabbitMQ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSpec {
    /// AMQP's `durable` flag, as declared. It does not affect how the queue is stored.
    pub durable: bool,
    /// The only connection that may use the queue. The queue is deleted when that connection closes.
    pub exclusive: Option<Owner>,
    /// The queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    pub arguments: Arguments,
    /// The arguments of `queue.declare` as the client sent them, including unknown ones, which the controller does not
    /// compare when the queue is declared again. `None` for a queue declared below storage level 3 (`storage.version`).
    #[serde(skip)]
    pub declared: Option<Args>,
    /// If this queue is a stream, whose messages remain after they are consumed, the protocol that created it: AMQP,
    /// Redis or NATS. `None` for an ordinary queue.
    #[serde(skip)]
    pub stream: Option<Origin>,
}

/// The protocol whose client created a stream: AMQP, Redis or NATS. It decides which clients may trim or delete it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    Amqp,
    Redis,
    /// A partition of a plain Kafka topic that a consumer of another protocol reads as if it were a stream. This value
    /// is never stored in the metadata.
    Partition,
    Nats,
    /// The cluster's one hidden stream that stores the keys and values of Redis commands such as SET. Requires storage
    /// level 5 (`storage.version`).
    RedisStrings,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectStream {
    /// The NATS subject patterns, such as `orders.*`, whose messages the stream stores. The token `#` is forbidden,
    /// because each pattern becomes an AMQP binding key, where `#` is a wildcard.
    pub subjects: Vec<String>,
    #[serde(rename = "keeping")]
    pub limits: StreamLimits,
    /// The remaining JetStream configuration of the stream, as text that the controller stores but does not interpret.
    pub note: String,
}

/// The connection that owns an exclusive queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    pub node: NodeId,
    /// Identifies one run of the node, so that a connection from before a restart is not mistaken for a new connection
    /// with the same number.
    pub boot: u64,
    pub connection: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    pub vhost: String,
    pub name: String,
    pub spec: QueueSpec,
    pub topic: TopicId,
    /// The Raft group that replicates the queue's messages, which are stored in a topic with one partition.
    pub partition_group: GroupId,
    /// True if the topic that stores the queue's messages was created with the queue, and so is deleted with it. False
    /// if the queue adopted an existing Kafka topic, which outlives the queue.
    pub made_topic: bool,
}

/// The type, flags and arguments of an exchange. Declaring it again with conflicting ones fails, as in RabbitMQ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExchangeSpec {
    pub kind: ExchangeKind,
    /// Whether the exchange has the type `x-delayed-message`, which lets a publisher delay a message's arrival in
    /// queues.
    pub delayed: bool,
    /// AMQP's `durable` flag, as declared. It does not affect how the exchange is stored.
    pub durable: bool,
    /// The exchange is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether clients are forbidden to publish directly to the exchange.
    pub internal: bool,
    /// The exchange that gets the messages that match no binding.
    pub alternate: Option<String>,
    /// What a consistent-hash exchange hashes to choose a queue: the message's routing key, a header or a property.
    pub hash_on: HashOn,
    /// The arguments of `exchange.declare` as the client sent them, including unknown ones, which may differ when the
    /// exchange is declared again. `None` for an exchange declared below storage level 3 (`storage.version`).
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
    /// The virtual host's description, tags and default queue type. They are empty below storage level 3
    /// (`storage.version`).
    pub metadata: Arc<VhostMetadata>,
    pub queues: SharedMap<Arc<str>, Arc<Queue>>,
    /// Exchanges by name. The default exchange, which routes by queue name, has no entry.
    pub exchanges: SharedMap<Arc<str>, Arc<Exchange>>,
    pub policies: SharedMap<Arc<str>, Arc<Policy>>,
    /// All bindings of the virtual host, indexed by the queue or exchange that they route to, so that deleting a queue
    /// finds its bindings without a scan.
    bindings: SharedMultiMap<Destination, Arc<Binding>>,
    /// The names of the exclusive queues, grouped by the node that their client is connected to and by that node's boot
    /// id, so that a restarted node can find the queues left from its previous run.
    exclusive: SharedMultiMap<(NodeId, u64), String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    pub vhosts: SharedMap<Arc<str>, Arc<Vhost>>,
    by_topic: SharedMap<TopicId, Arc<Queue>>,
}

/// A virtual host's queues, exchanges, bindings and policies as plain lists, for the controller's Raft snapshot.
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

    /// All bindings of the virtual host, except the implicit binding of each queue to the default exchange.
    pub fn bindings(&self) -> impl Iterator<Item = Binding> {
        self.exchanges.values().flat_map(|exchange| exchange.bindings.bindings()).cloned()
    }

    /// The bindings that route messages to the given queue or exchange.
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

    /// The queue or stream whose messages are stored in `topic`, or `None` for a plain Kafka topic.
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

/// The approximate size in bytes of the names and values in an AMQP argument table.
fn size_of(arguments: &Args) -> usize {
    arguments.iter().map(|(name, value)| name.len() + value.size()).sum()
}
