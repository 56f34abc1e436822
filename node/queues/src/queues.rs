//! Implements RabbitMQ's model (virtual hosts, exchanges, queues, streams, bindings and policies) on top of replicated
//! logs, for every protocol.
//!
//! A queue is a topic with one partition, and that partition is a Raft group. The crate `node_delivery` appends the
//! messages of a queue and delivers them; its glossary also applies here. This module decides which queues exist, and
//! which of them receive a published message. The type `Queue` also describes every kind of stream: a RabbitMQ stream,
//! a Redis stream, a JetStream stream, or a NATS key-value bucket.
//!
//! The controller stores all definitions, and each node has a copy of them in its *metadata image*. A node therefore
//! routes messages without a request to another node. Because the image can lag behind the controller, the node checks
//! with the controller before it reports a message as unroutable.
//!
//! # Components
//!
//! [`Queues`] creates these components and gives access to them:
//!
//! - [`QueueTopology`] (`topology`) declares, finds and deletes virtual hosts, exchanges, queues, bindings and
//!   policies.
//! - [`QueueReports`] (`topology::report`) lists and declares the same objects in the types of the HTTP API.
//! - [`QueueDeletion`] (`deletion`) deletes a queue for a client, with the conditions `if-unused` and `if-empty`.
//! - [`StreamLogs`] (`streams`) finds, creates and deletes the logs that store Redis keys.
//! - [`QueueHistory`] (`history`) deletes already consumed messages when an operator asks for it or disk space is low.
//! - [`QueueInspection`] (`inspection`) shows messages to operators without consuming them.
//! - [`StreamRestore`] (`restore`) creates a stream or a queue, and loads it from a backup.
//!
//! The remaining operations are methods of [`Queues`] itself:
//!
//! - `publication` validates, routes and sends a published message. `headers` lets exchanges read its headers.
//! - `replies` implements RabbitMQ's direct reply-to.
//! - `purge_and_seek` purges a queue or replays it from an offset, and `redrive` moves dead letters back to their
//!   queues.
//! - `delivery_hooks` connects this module to `node_delivery`, and serves the requests of other nodes.
//!
//! # Disk space
//!
//! A message is *settled* when it must not be delivered again, for example after an acknowledgement. A queue's *cursor*
//! records which of its messages are settled. Retention never deletes an unsettled message. Kafka's DeleteRecords does,
//! and thereby settles the message. So that one old unsettled message cannot keep the whole log on disk, the log
//! compaction in `node_cluster` relocates the unsettled messages once that frees half of the log's bytes.
mod deletion;
mod delivery_hooks;
pub mod headers;
mod history;
mod inspection;
pub mod publication;
mod purge_and_seek;
mod redrive;
pub mod replies;
mod restore;
mod streams;
mod topology;

use std::ops::Deref;
use std::sync::Arc;

pub use node_cluster::Rules;
use node_cluster::access::Access;
use node_cluster::log::Log;
use node_cluster::{Base, Cluster};
use node_delivery::Delivery;

pub use deletion::{DeleteIf, NotDeleted, QueueDeletion};
pub use history::{NotTrimmed, QueueHistory, Trimmed};
pub use inspection::{
    EntryForm, EntryPage, EntryQuery, EntryReport, MessageReport, QueueInspection, config_in_words, stream_config,
};
pub use node_delivery::{
    CREDIT_MAX, ConsumeError, ConsumerSpec, Deaths, Delivered, Events, GetResult, Message, MessagesLost, PEEK_MAX,
    PeekState, PublishError, PublishOptions, QueueConsumer, QueueCounts, QueueEvent, QueueStats, QueueTraffic, SeekTo,
    Subscription,
};
pub use node_peer::rpc::tools::{MessageView, QueueCursorView, StateCounts, Stretch};
pub use purge_and_seek::{NotSought, QueueChange};
pub use redrive::Redriven;
pub use restore::{
    NotRestored, QueueRestorePlan, QueueRestoreRequest, RestorePlan, RestoreRequest, RestoredMessage, RestoredStream,
    StreamRestore,
};
pub use streams::{KeyError, StreamLogs};
pub use topology::{
    ArgumentError, ArgumentsOf, BindingReport, Declaration, DeclaredQueue, DestinationKind, Draft, ExchangeDeclaration,
    ExchangeReport, PolicyDeclaration, PolicyReport, QueueDeclaration, QueueKind, QueueReport, QueueReports,
    QueueTopology, STREAM_IN_NAME_ONLY, Scalar, StreamDeclaration, TopologyFailure, Values, VhostReport,
    await_first_leader,
};

/// The RabbitMQ version that the server reports to clients and tools. Some of them require a minimum version, or choose
/// their features by the version.
pub const RABBITMQ_VERSION: &str = "4.3.0";

/// A node's entry point for RabbitMQ-style operations, such as declaring a queue or publishing to an exchange. Cheap to
/// clone.
#[derive(Clone)]
pub struct Queues(Arc<Inner>);

struct Inner {
    log: Log,
    cluster: Cluster,
    delivery: Delivery,
    topology: QueueTopology,
    deletion: QueueDeletion,
    streams: StreamLogs,
    history: QueueHistory,
    reports: QueueReports,
    inspection: QueueInspection,
    restore: StreamRestore,
    replies: replies::Replies,
}

impl Deref for Queues {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.log
    }
}

impl Queues {
    pub fn new(log: Log, cluster: Cluster) -> Self {
        let delivery = Delivery::new(log.clone(), cluster.clone());
        let topology = QueueTopology::new(cluster.clone(), delivery.clone());
        let deletion = QueueDeletion::new(cluster.clone(), delivery.clone(), topology.clone());
        let streams = StreamLogs::new(cluster.clone(), log.clone(), delivery.clone(), topology.clone());
        let history = QueueHistory::new(cluster.clone(), log.clone(), delivery.clone());
        let reports = QueueReports::new(cluster.clone(), delivery.clone(), topology.clone(), history.clone());
        let inspection = QueueInspection::new(cluster.clone(), delivery.clone());
        let restore = StreamRestore::new(cluster.clone(), delivery.clone(), topology.clone(), streams.clone());
        Self(Arc::new(Inner {
            log,
            cluster,
            delivery,
            topology,
            deletion,
            streams,
            history,
            reports,
            inspection,
            restore,
            replies: replies::Replies::default(),
        }))
    }

    pub fn delivery(&self) -> &Delivery {
        &self.0.delivery
    }

    pub fn topology(&self) -> &QueueTopology {
        &self.0.topology
    }

    pub fn deletion(&self) -> &QueueDeletion {
        &self.0.deletion
    }

    pub fn streams(&self) -> &StreamLogs {
        &self.0.streams
    }

    pub fn history(&self) -> &QueueHistory {
        &self.0.history
    }

    pub fn reports(&self) -> &QueueReports {
        &self.0.reports
    }

    pub fn inspection(&self) -> &QueueInspection {
        &self.0.inspection
    }

    pub fn restore(&self) -> &StreamRestore {
        &self.0.restore
    }

    pub(crate) fn access(&self) -> &Access {
        self.0.cluster.access()
    }
}
