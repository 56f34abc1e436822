//! Declares queues, streams, exchanges and policies, and routes published messages, for every protocol. A queue is a
//! topic with one partition. The `delivery` module appends and delivers its messages.
//!
//! # Topology and routing
//! Exchanges, queues and bindings are part of the metadata image (`model::controller::topology`), so every node routes
//! messages locally (`publication`). Because its image may be stale, a node checks with the controller before it
//! reports a message as unroutable. One controller command creates both a queue and its topic.
//!
//! Declaring an existing queue can race with the deletion of that queue as unused (ADR 046). Either the queue's leader
//! renews the queue, or the declaration waits for the deletion and creates a new queue (`topology`).
//!
//! # Disk space
//! Retention never passes a message that the queue's cursor needs, whereas DeleteRecords settles the messages that it
//! deletes. So that one old message cannot pin the whole log, `log::compact` relocates the needed messages once that
//! frees half of the bytes. A node that is low on disk space asks the leaders of its queues to delete their oldest
//! settled messages early (`history`).
//!
//! # Inspection
//! `entries` shows operators a Redis stream, a JetStream stream or a bucket as the clients of that protocol see it.
mod deletion;
mod engine;
pub mod headers;
mod history;
mod inspection;
mod operate;
pub mod publication;
mod redrive;
pub mod replies;
mod restore;
mod streams;
mod topology;

use std::ops::Deref;
use std::sync::Arc;

use node_base::Base;
pub use node_base::Rules;
use node_cluster::Cluster;
use node_cluster::access::Access;
use node_cluster::log::Log;
use node_delivery::Delivery;

pub use deletion::{DeleteIf, NotDeleted, QueueDeletion};
pub use history::{NotTrimmed, QueueHistory, Trimmed};
pub use inspection::{
    EntryForm, EntryPage, EntryQuery, EntryReport, MessageReport, QueueInspection, config_in_words, stream_config,
};
pub use node_base::rpc::tools::{MessageView, QueueCursorView, StateCounts, Stretch};
pub use node_delivery::{
    CREDIT_MAX, ConsumeError, ConsumerSpec, Deaths, Delivered, Events, GetResult, Message, MessagesLost, PEEK_MAX,
    PeekState, PublishError, PublishOptions, QueueConsumer, QueueCounts, QueueEvent, QueueStats, QueueTraffic, SeekTo,
    Subscription,
};
pub use operate::{NotSought, QueueChange};
pub use redrive::Redriven;
pub use restore::{NotRestored, QueueRestore, RestorePlan, RestoreRequest};
pub use streams::{KeyError, StreamLogs};
pub use topology::{
    ArgumentError, ArgumentsOf, BindingReport, Declaration, DeclaredQueue, DestinationKind, Draft, ExchangeDeclaration,
    ExchangeReport, PolicyDeclaration, PolicyReport, QueueDeclaration, QueueKind, QueueReport, QueueReports,
    QueueTopology, STREAM_IN_NAME_ONLY, Scalar, StreamDeclaration, Streams, TopologyFailure, Values, VhostReport,
    await_first_leader,
};

/// The RabbitMQ version that is reported to clients and tools. Some require a minimum, or enable features by it.
pub const RABBITMQ_VERSION: &str = "4.3.0";

/// A handle on the queues, exchanges and bindings; cheap to clone.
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
    restore: QueueRestore,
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
        let streams =
            StreamLogs::new(cluster.clone(), log.clone(), delivery.clone(), topology.clone(), deletion.clone());
        let history = QueueHistory::new(cluster.clone(), log.clone(), delivery.clone());
        let reports = QueueReports::new(cluster.clone(), delivery.clone(), topology.clone(), history.clone());
        let inspection = QueueInspection::new(cluster.clone(), delivery.clone());
        let restore = QueueRestore::new(cluster.clone(), delivery.clone(), topology.clone(), streams.clone());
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

    pub fn restore(&self) -> &QueueRestore {
        &self.0.restore
    }

    pub(crate) fn access(&self) -> &Access {
        self.0.cluster.access()
    }
}
