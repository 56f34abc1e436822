//! Presents virtual hosts, queues, exchanges and bindings to operators, in the types that the HTTP API, the web console
//! and the command line share.
//!
//! The cluster metadata holds only definitions, whereas an operator also wants to see message counts. [`QueueReports`]
//! reads the definitions from this node's copy of the metadata, and asks the leaders of the queues for their
//! statistics. If a leader does not respond, the queue is still reported, without statistics. The `...Declaration`
//! types are the API's requests to create a queue or an exchange.
//!
//! The doc comments on the types that derive `ToSchema` are published in the OpenAPI document.
use std::collections::BTreeMap;
use std::sync::Arc;

use model::controller::topology::{Exchange, ExchangeSpec, LogKind, Queue, QueueSpec, TopologyError, Vhost};
use model::exchange::{Binding, Destination};
use node_cluster::Cluster;
use node_cluster::access::Caller;
use node_delivery::Delivery;
use node_peer::rpc::tools::HotKey;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::policies::definition;
use super::values::{Values, read, shown};
use super::{QueueKind, QueueTopology, TopologyFailure, default_vhost};
use crate::queues::{QueueHistory, QueueStats, Rules, stream_config};

/// A virtual host.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct VhostReport {
    /// The name of the virtual host.
    pub name: String,
    /// The number of queues.
    pub queues: usize,
    /// The number of exchanges, without the default exchange.
    pub exchanges: usize,
}

/// A queue.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct QueueReport {
    /// The name of the virtual host.
    pub vhost: String,
    /// The name of the queue.
    pub name: String,
    /// The topic that stores the queue's messages.
    pub topic: String,
    /// The Raft group of the topic's one partition.
    pub group: u32,
    /// The id of the queue's leader node, if there is a leader.
    pub leader: Option<u32>,
    /// Whether the queue was declared as durable. This does not affect how the queue is stored.
    pub durable: bool,
    /// The queue belongs to one connection and is deleted with it.
    pub exclusive: bool,
    /// The queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// The arguments that the queue was declared with.
    pub arguments: Values,
    /// The name of the policy that applies to the queue, if any.
    pub policy: Option<String>,
    /// The settings of the queue's policy.
    pub policy_definition: Values,
    /// The queue's statistics; null if its leader does not respond.
    #[serde(rename = "standing")]
    pub stats: Option<QueueStats>,
    /// Whether it is a queue or a stream.
    pub kind: QueueKind,
    /// `queue`, `rabbitmq_stream`, `redis_stream`, `jetstream_stream` or `bucket`.
    pub log_kind: String,
    #[serde(flatten)]
    pub details: QueueDetails,
}

/// Additional fields that are reported when a single queue is requested.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct QueueDetails {
    /// The approximate size in bytes of the settled messages that each replica keeps. Null if the leader does not
    /// respond, and in the list of all queues.
    pub history_bytes: Option<u64>,
    /// The config of a JetStream stream or a bucket, as NATS clients see it. Absent for other kinds, and in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, serde_json::Value>>)]
    pub config: Option<BTreeMap<String, serde_json::Value>>,
    /// The key that blocks a queue with `x-ordered-by`. Absent if the leader reports no such key, and in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hot_key: Option<HotKey>,
    /// The time until a Redis stream expires, in ms. Absent if the leader reports no TTL, and in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<i64>,
    /// What the policy's `delivery-limit` does in a classic queue or a queue without a type. Absent if there is no such
    /// limit, and in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery_limit_note: Option<String>,
}

/// An exchange.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ExchangeReport {
    /// The name of the virtual host.
    pub vhost: String,
    /// The name of the exchange.
    pub name: String,
    /// The type: `direct`, `topic`, `fanout`, `headers`, `x-consistent-hash`, `x-modulus-hash` or `x-delayed-message`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the exchange was declared as durable. This does not affect how the exchange is stored.
    pub durable: bool,
    /// The exchange is deleted with its last binding.
    pub auto_delete: bool,
    /// If true, clients cannot publish directly to the exchange.
    pub internal: bool,
    /// The arguments that are set.
    pub arguments: Values,
    /// The number of bindings from this exchange.
    pub bindings: usize,
}

/// The type of a binding's destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DestinationKind {
    /// A queue.
    #[default]
    Queue,
    /// An exchange.
    Exchange,
}

/// A binding from an exchange to a queue or another exchange.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BindingReport {
    /// The virtual host. The default is `/`.
    #[serde(default = "default_vhost")]
    pub vhost: String,
    /// The source exchange.
    pub source: String,
    /// The name of the destination queue or exchange.
    pub destination: String,
    /// The kind of destination. The default is `queue`.
    #[serde(default)]
    pub destination_type: DestinationKind,
    /// The binding key.
    #[serde(default)]
    pub key: String,
    /// The binding's arguments, which a headers exchange matches.
    #[serde(default)]
    pub arguments: Values,
}

/// A queue to declare.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QueueDeclaration {
    /// The virtual host. The default is `/`.
    #[serde(default = "default_vhost")]
    pub vhost: String,
    /// The name of the queue.
    pub name: String,
    /// Whether the queue is durable. The value must match what clients declare. The default is true.
    #[serde(default = "default_durable")]
    pub durable: bool,
    /// The queue is deleted when its last consumer leaves.
    #[serde(default)]
    pub auto_delete: bool,
    /// Queue arguments, such as `x-message-ttl`.
    #[serde(default)]
    pub arguments: Values,
}

/// An exchange to declare.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExchangeDeclaration {
    /// The virtual host. The default is `/`.
    #[serde(default = "default_vhost")]
    pub vhost: String,
    /// The name of the exchange.
    pub name: String,
    /// The type: `direct`, `topic`, `fanout`, `headers`, `x-consistent-hash`, `x-modulus-hash` or `x-delayed-message`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the exchange is durable. The value must match what clients declare. The default is true.
    #[serde(default = "default_durable")]
    pub durable: bool,
    /// The exchange is deleted with its last binding.
    #[serde(default)]
    pub auto_delete: bool,
    /// If true, clients cannot publish directly to the exchange.
    #[serde(default)]
    pub internal: bool,
    /// Exchange arguments, such as `alternate-exchange`.
    #[serde(default)]
    pub arguments: Values,
}

fn default_durable() -> bool {
    true
}

impl From<BindingReport> for Binding {
    fn from(wanted: BindingReport) -> Self {
        let BindingReport { source, destination, destination_type, key, arguments, .. } = wanted;
        let destination = match destination_type {
            DestinationKind::Queue => Destination::Queue(destination),
            DestinationKind::Exchange => Destination::Exchange(destination),
        };
        Binding { source, destination, key, arguments: read(arguments) }
    }
}

impl BindingReport {
    pub fn of(vhost: &str, binding: Binding) -> Self {
        let (destination_type, destination) = match binding.destination {
            Destination::Queue(name) => (DestinationKind::Queue, name),
            Destination::Exchange(name) => (DestinationKind::Exchange, name),
        };
        let arguments = shown(binding.arguments.iter());
        let vhost = vhost.to_owned();
        let source = binding.source;
        let key = binding.key;
        BindingReport { vhost, source, destination, destination_type, key, arguments }
    }
}

impl ExchangeReport {
    pub fn of(vhost: &str, exchange: &Exchange) -> Self {
        let Exchange { name, spec, bindings } = exchange;
        ExchangeReport {
            vhost: vhost.to_owned(),
            name: name.clone(),
            kind: spec.type_name().to_owned(),
            durable: spec.durable,
            auto_delete: spec.auto_delete,
            internal: spec.internal,
            arguments: shown(&spec.as_declared()),
            bindings: bindings.len(),
        }
    }
}

impl QueueDeclaration {
    pub fn of(queue: &Queue) -> Self {
        Self {
            vhost: queue.vhost.clone(),
            name: queue.name.clone(),
            durable: queue.spec.durable,
            auto_delete: queue.spec.auto_delete,
            arguments: shown(&queue.spec.as_declared()),
        }
    }

    pub fn spec(&self) -> Result<QueueSpec, TopologyError> {
        let spec = QueueSpec::parse(read(self.arguments.clone()))?;
        Ok(QueueSpec { durable: self.durable, auto_delete: self.auto_delete, ..spec })
    }
}

impl ExchangeDeclaration {
    pub fn spec(&self) -> Result<ExchangeSpec, TopologyError> {
        let Self { durable, auto_delete, internal, .. } = *self;
        let spec = ExchangeSpec::parse(&self.kind, &read(self.arguments.clone()))?;
        Ok(ExchangeSpec { durable, auto_delete, internal, ..spec })
    }
}

impl QueueReport {
    /// Returns what the report describes: a queue, or a particular kind of stream. Returns `None` for a kind that
    /// only a later release knows.
    pub fn known_kind(&self) -> Option<LogKind> {
        LogKind::of_key(&self.log_kind)
    }
}

impl VhostReport {
    fn of(name: &str, vhost: &Vhost) -> Self {
        Self { name: name.to_owned(), queues: vhost.queues.len(), exchanges: vhost.exchanges.len() }
    }
}

/// Lists virtual hosts, queues, exchanges and bindings for the HTTP API, and declares queues and exchanges from its
/// requests.
#[derive(Clone)]
pub struct QueueReports {
    cluster: Cluster,
    delivery: Delivery,
    topology: QueueTopology,
    history: QueueHistory,
}

impl QueueReports {
    pub(crate) fn new(cluster: Cluster, delivery: Delivery, topology: QueueTopology, history: QueueHistory) -> Self {
        Self { cluster, delivery, topology, history }
    }

    /// Lists all virtual hosts, sorted by name.
    pub fn vhosts(&self) -> Vec<VhostReport> {
        let image = self.cluster.image();
        let of = VhostReport::of;
        let vhosts = image.topology.vhosts.iter();
        vhosts.map(|(name, vhost)| of(name, vhost)).collect()
    }

    /// Lists all queues with their statistics, sorted by virtual host and name.
    pub async fn queues(&self) -> Vec<QueueReport> {
        let all_stats = self.delivery.reports().all_queue_stats().await;
        let image = self.cluster.image();
        let queues = image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values());
        let row = |queue: &Arc<Queue>| {
            self.queue_row(queue, self.topology.rules(queue), all_stats.get(&queue.partition_group).copied())
        };
        queues.map(row).collect()
    }

    /// Lists the name, flags and arguments of every queue, in a form from which the queue can be declared again.
    /// Exclusive queues are omitted.
    pub fn queue_declarations(&self) -> Vec<QueueDeclaration> {
        let image = self.cluster.image();
        let queues = image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values());
        queues.filter(|queue| queue.spec.exclusive.is_none()).map(|queue| QueueDeclaration::of(queue)).collect()
    }

    /// Returns one queue's definition and statistics. Unlike the list of all queues, this includes details that need
    /// extra requests, such as the disk space that consumed messages occupy.
    pub async fn queue(&self, queue: &Queue) -> QueueReport {
        let delivery = &self.delivery;
        let reports = delivery.reports();
        let ttl_ms = Box::pin(delivery.streams().ttl_of(queue));
        let (stats, history_bytes, hot_key, ttl_ms) =
            tokio::join!(reports.queue_stats(queue), self.history.bytes(queue), reports.hot_key(queue), ttl_ms);
        let config =
            self.cluster.image().streams().subject_stream(queue).map(|stream| stream_config(&queue.name, stream));
        let rules = self.topology.rules(queue);
        let delivery_limit_note = rules.delivery_limit_note(queue);
        let details = QueueDetails { history_bytes: history_bytes.ok(), config, hot_key, ttl_ms, delivery_limit_note };
        QueueReport { details, ..self.queue_row(queue, rules, stats) }
    }

    fn queue_row(&self, queue: &Queue, rules: Rules, stats: Option<QueueStats>) -> QueueReport {
        let (policy, policy_definition) = match rules.policy {
            Some((name, policy)) => (Some(name.to_string()), definition(&policy)),
            None => (None, Values::new()),
        };
        QueueReport {
            vhost: queue.vhost.clone(),
            name: queue.name.clone(),
            topic: self.cluster.image().topic_by_id(queue.topic).map(|topic| topic.name.clone()).unwrap_or_default(),
            group: queue.partition_group.0,
            leader: self.cluster.leader(queue.partition_group).node.map(|node| node.0),
            durable: queue.spec.durable,
            exclusive: queue.spec.exclusive.is_some(),
            auto_delete: queue.spec.auto_delete,
            arguments: shown(&queue.spec.as_declared()),
            policy,
            policy_definition,
            stats,
            kind: QueueKind::of(queue),
            log_kind: queue.kind().key().to_owned(),
            details: QueueDetails::default(),
        }
    }

    /// Lists all exchanges except the default exchanges, sorted by virtual host and name.
    pub fn exchanges(&self) -> Vec<ExchangeReport> {
        let image = self.cluster.image();
        let of = |(vhost, exchange): (&str, &Exchange)| ExchangeReport::of(vhost, exchange);
        let vhosts = image.topology.vhosts.iter();
        vhosts.flat_map(|(name, vhost)| vhost.exchanges.values().map(move |one| (&**name, &**one))).map(of).collect()
    }

    /// Lists all bindings, grouped by source exchange. The implicit bindings of the default exchanges are omitted.
    pub fn bindings(&self) -> Vec<BindingReport> {
        let image = self.cluster.image();
        let vhosts = image.topology.vhosts.iter();
        vhosts.flat_map(|(name, vhost)| vhost.bindings().map(move |one| BindingReport::of(name, one))).collect()
    }

    /// Lists the bindings whose destination is the given queue, grouped by source exchange.
    pub fn bindings_of(&self, vhost: &str, queue: String) -> Vec<BindingReport> {
        let image = self.cluster.image();
        let Some(topology) = image.topology.vhost(vhost) else { return Vec::new() };
        let bindings = topology.bindings_to(&Destination::Queue(queue));
        bindings.map(|binding| BindingReport::of(vhost, Binding::clone(binding))).collect()
    }

    /// Declares a queue, and returns its definition and statistics as the HTTP API shows them.
    pub async fn declare_wanted_queue(
        &self,
        caller: &Caller,
        wanted: QueueDeclaration,
    ) -> Result<QueueReport, TopologyFailure> {
        let queue = self.declare_queue_of(caller, wanted).await?;
        Ok(self.queue(&queue).await)
    }

    /// Declares a queue from an operator's request, without asking the queue's leader for statistics.
    pub async fn declare_queue_of(
        &self,
        caller: &Caller,
        wanted: QueueDeclaration,
    ) -> Result<Arc<Queue>, TopologyFailure> {
        let queue = self.topology.declare_queue(caller, &wanted.vhost, &wanted.name, wanted.spec()?).await?;
        // Declaring an existing stream changes nothing, and has checked that the caller may see the stream.
        wanted.check_not_foreign(&self.cluster.image())?;
        Ok(queue)
    }

    /// Declares an exchange, and returns its definition as the HTTP API shows it.
    pub async fn declare_wanted_exchange(
        &self,
        caller: &Caller,
        wanted: ExchangeDeclaration,
    ) -> Result<ExchangeReport, TopologyFailure> {
        let (spec, ExchangeDeclaration { vhost, name, .. }) = (wanted.spec()?, wanted);
        self.topology.declare_exchange(caller, &vhost, &name, spec).await?;
        let gone = || TopologyFailure::Unavailable("the exchange was deleted while it was being declared".to_owned());
        self.topology.exchange(&vhost, &name).map(|exchange| ExchangeReport::of(&vhost, &exchange)).ok_or_else(gone)
    }
}
