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
mod dead_letters;
mod deletion;
mod engine;
mod entries;
pub mod headers;
mod history;
mod operate;
mod peek;
pub mod publication;
mod redrive;
pub mod replies;
mod restore;
mod streams;
mod strings;
mod topology;

use std::ops::Deref;
use std::sync::Arc;

use node_base::Base;
pub use node_base::Rules;
use node_base::log_limit::LogLimit;
use node_cluster::Cluster;
use node_cluster::access::Access;
use node_cluster::log::Log;
use node_delivery::Delivery;

pub use deletion::{DeleteIf, NotDeleted};
pub use entries::{EntryForm, EntryPage, EntryQuery, EntryReport, config_in_words, stream_config};
pub use history::tenants::reclaim_tenant_history;
pub use history::{NotTrimmed, Trimmed};
pub use node_base::rpc::tools::{MessageView, QueueCursorView, StateCounts, Stretch};
pub use node_delivery::{
    CREDIT_MAX, ConsumeError, ConsumerSpec, Deaths, Delivered, Events, GetResult, Message, MessagesLost, PEEK_MAX,
    PeekState, PublishError, PublishOptions, QueueConsumer, QueueCounts, QueueEvent, QueueStats, QueueTraffic, SeekTo,
    Subscription,
};
pub use operate::{NotSought, QueueChange};
pub use peek::MessageReport;
pub use redrive::Redriven;
pub use restore::{NotRestored, RestorePlan, RestoreRequest};

pub use streams::KeyError;
pub use topology::await_first_leader;
pub use topology::{
    ArgumentError, ArgumentsOf, BindingReport, Declaration, DeclaredQueue, DestinationKind, Draft, ExchangeDeclaration,
    ExchangeReport, PolicyDeclaration, PolicyReport, QueueDeclaration, QueueKind, QueueReport, STREAM_IN_NAME_ONLY,
    Scalar, StreamDeclaration, Streams, TopologyFailure, Values, VhostReport,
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
    mistaken_streams: LogLimit,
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
        Self(Arc::new(Inner {
            log,
            cluster,
            delivery,
            mistaken_streams: LogLimit::default(),
            replies: replies::Replies::default(),
        }))
    }

    pub fn delivery(&self) -> &Delivery {
        &self.0.delivery
    }

    pub(crate) fn access(&self) -> &Access {
        self.0.cluster.access()
    }
}
