//! Delivers the messages of replicated logs to consumers, and tracks their acknowledgements (ADR 022).
//!
//! Every message is a Kafka record in a partition, and every partition is a Raft group. A plain Kafka consumer tracks
//! its own offset. Other clients expect the server to choose their messages, and to redeliver those that they do not
//! acknowledge. This crate does that work for all protocols; the protocol crates translate their commands into calls
//! to the components of `Delivery`.
//!
//! There are two delivery models. The leader of a *queue* pushes messages, and keeps only in memory which consumer
//! holds which message. After a failover, the new leader asks the gateways what their consumers hold. The consumers of
//! a *named cursor* request messages, and the owner of each pending message is replicated. After a failover, the
//! gateway retries its request with the same token, by which the state machine recognizes a duplicate. Share groups are
//! the exception: the new leader recalls all records that their consumers hold.
//!
//! # Glossary
//!
//! - *Gateway*: the node that the client is connected to. *Leader*: the Raft leader of the log, possibly the same node.
//! - *Metadata image*: a node's copy of the controller's metadata, which may lag behind the controller.
//! - *Cursor*: the replicated state that records which messages of a log remain to be delivered.
//! - *Queue*: a log with one unnamed cursor, for whose messages all consumers compete. A *stream* has no such cursor.
//! - *Named cursor*: a Redis consumer group, a JetStream consumer, or a Kafka share group in one partition. Any
//!   partition can have named cursors. A cursor's *generation* distinguishes it from earlier cursors of the same name.
//! - *Reader*: a consumer that acknowledges nothing and only has a position, such as the watcher of a NATS bucket.
//! - *Rules*: the settings of a cursor, a queue or a stream.
//! - *Take*: a request for the next messages of a named cursor.
//! - *Pending*: delivered and not yet acknowledged. A consumer *settles* a message by acknowledging or rejecting it.
//! - *Lease*: the time for which a consumer may hold a pending message. Afterward, the message is *due* for redelivery,
//!   or *exhausted* if it has reached the delivery limit.
//! - *Dead letter*: the copy of a rejected, expired, dropped or exhausted message that is sent to another log.
//! - *Waiter*: a blocked consumer in a cursor's *wait queue*. Its *allotment* is its part of the available messages.
//!
//! # Components
//!
//! Each of these components has a `gateway` side and a `leader` side:
//!
//! - `queue` appends messages, and pushes them to the consumers of queues.
//! - `stream` writes, reads, trims and expires streams.
//! - `consumer` serves Redis consumer groups and JetStream consumers.
//! - `reader` serves readers.
//! - `share_group` serves Kafka share groups.
//! - `wait_queue` decides which blocked consumer is woken next.
//!
//! The components rely on these modules:
//!
//! - `loops` creates a `served_log` and its `components` for a replica. The partition's actor runs their loops.
//! - `gateway_tasks` owns the tasks that work for this node's clients.
//! - `context` sends the requests of `node_peer::rpc::log_requests`, and `dispatch` has their handlers.
//! - `proposals` queues a log's takes and commands, and `proposer` commits each batch of them as one Raft entry.
//! - `maintenance` and `dead_letters` do the leader's background work.
//! - `subject_index` finds messages by NATS subject, and `key_order` delivers one message of each key at a time.
//! - `cursor_news` finds the cursors that a write affects, with the index of subject filters in `patterns`.
//! - `records` reads records by offset; `page` and `acquired` carry them to the consumer.
//! - `excerpts` separates single records from large Kafka batches.
//!
//! Operators inspect cursors through `reports`, and change them through `administration`.
//!
//! # The path of a share fetch
//!
//! 1. The client sends ShareFetch to the partition's leader. The Kafka crate's `api/share_fetch.rs` passes the request
//!    through `shares/fetch.rs` in `node_queues` to `share_group/gateway.rs`, which finds the local log.
//! 2. `share_group/leader/fetch.rs` queues a take in `proposals.rs`.
//! 3. `proposer.rs` lets `share_group/leader/plan.rs` choose the records, and commits the take together with the
//!    request's acknowledgements.
//! 4. The batches return as an `Acquired`. A fetch that acquires nothing waits in `wait_queue/gateway.rs`, and retries.
//!
//! # The path of a JetStream pull
//!
//! 1. The client sends the pull to any node. The NATS crate's `source.rs` calls `consumer/gateway/pull.rs`, which sends
//!    a request to the leader.
//! 2. On the leader, the request passes through `dispatch.rs` and `dispatch/cursor_calls.rs` to
//!    `consumer/leader/pull.rs`, which applies the subject filter and queues a take in `proposals.rs`.
//! 3. `proposer.rs` lets `consumer/leader/plan.rs` choose the messages, and commits the take.
//! 4. The messages return as a `Page`. If the gateway does not send them to the client, `consumer/gateway/handover.rs`
//!    releases them. A pull that finds nothing waits in `wait_queue/gateway.rs`, and retries.
#![forbid(unsafe_code)]

mod accounting;
mod acquired;
mod address;
mod administration;
mod components;
mod consumer;
mod consumer_memory;
mod context;
mod cursor_news;
mod dead_letters;
mod delivery_size;
mod dispatch;
mod excerpts;
mod gateway_tasks;
#[cfg(test)]
#[path = "../../../tests/golden.rs"]
mod golden;
mod key_order;
mod leases;
mod loops;
mod maintenance;
pub mod mirrors;
mod page;
mod patterns;
mod proposals;
mod proposer;
mod push_memory;
mod queue;
mod reader;
mod records;
mod reports;
mod served_log;
mod share_group;
mod stream;
mod subject_index;
mod types;
mod wait_queue;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::controller::topology::{Arguments, Queue};
use node_base::message::{Content, Death};
use node_base::tasks::Task;
use node_cluster::log::Log;
use node_cluster::{Base, Cluster};
use node_peer::peer::handlers::Handlers;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};

use self::components::LogRegistry;
use self::consumer::advisories::AdvisoryListener;
use self::context::DeliveryContext;
use self::served_log::{CURSOR, ServedLog};

pub use acquired::{Acquired, AcquiredRange};
pub use address::{NamedCursor, StreamHandle, digest};
pub use administration::{
    CursorAddress, CursorAdministration, CursorConsumer, CursorError, CursorMove, CursorRedriven, NamedCursorDetail,
};
pub use consumer::advisories::{Advisory, ConsumerEvent, Termination};
pub use consumer::gateway::ConsumerGateway;
pub use consumer::gateway::handover::Handover;
pub use consumer::lease_renewal::HeldLeases;
pub use loops::LogRegistration;
pub use maintenance::Offers;
pub use node_peer::rpc::cursors::{
    CursorBound, CursorDeliveries, CursorFigures, CursorMessage, CursorMessageState, CursorTotals, ReachedBound,
    StringsState,
};
pub use node_peer::rpc::streams::{
    ByteLimit, ClaimRequest, ClaimTarget, CursorStart, DeliveryNumbers, IdleClaim, IdleMessage, Leased, Lifetime,
    LoadStep, PendingQuery, PullError, RangeBound, ReadRange, ReadWatermark, StreamCounters, SubjectCount,
    SubjectCounts, TakeRequest, TrimRequest, TrimStrategy,
};
pub use page::{Page, StreamEntry};
pub use queue::gateway::{GetResult, LEADER_TIMEOUT, QueueGateway, Subscription, require_cursor};
pub use queue::quota::{Acknowledgers, MeteredCredit};
pub use reader::gateway::watchers::KnownReader;
pub use reader::gateway::{ReaderGateway, ReaderPull};
pub use reports::DeliveryReports;
pub use reports::active_consumers::{BlockedRead, GroupConsumer};
pub use reports::named_cursors::{LogReports, NamedCursorReport, ReportDepth};
pub use reports::queue_view::QueueConsumer;
pub use share_group::gateway::{ShareGroupGateway, ShareOutcome};
pub use share_group::leader::fetch::AcquireRequest;
pub use stream::gateway::keyed::FoundKey;
pub use stream::gateway::{NewEntry, StreamError, StreamGateway, Unavailability, without_count};
pub use stream::subscription::{HeaderFilter, StreamSubscriptionSpec, SubscriptionStart};
pub use types::*;
pub use wait_queue::gateway::{WaitQueueGateway, Waiter};

/// How long a queue must be missing from the metadata image before it counts as deleted. A stale image may lack a new
/// queue, but the image is assumed to lag by less than this timeout.
const MISSING_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of replicas that build their subject index concurrently. Each holds a few MiB of its log in
/// memory, and spends part of its time waiting for the disk.
const INDEXING_MAX: usize = 2;

/// Gives a queue's leader access to exchanges and bindings. The crate `node_queues` implements this trait.
pub trait Topology: Send + Sync {
    /// Returns the queues to which the dead-letter exchange routes a dead message, according to this node's metadata
    /// image.
    fn route_dead_letter(
        &self,
        queue: &Queue,
        rules: &Arguments,
        death: &Death<'_>,
        content: &Content,
    ) -> Vec<Arc<Queue>>;

    /// Brings this node's metadata image up to date with the controller. Returns whether the refresh succeeded.
    fn refresh(&self) -> BoxFuture<'_, bool>;

    /// Deletes an expired or auto-delete queue that is unused. Returns whether the queue is gone.
    fn delete(&self, queue: Arc<Queue>) -> BoxFuture<'_, bool>;
}

/// Assembles the delivery components of a node, and gives access to them. Cheap to clone.
#[derive(Clone)]
pub struct Delivery(Arc<Inner>);

struct Inner {
    context: DeliveryContext,
    registry: LogRegistry,
    queues: QueueGateway,
    streams: StreamGateway,
    wait_queues: WaitQueueGateway,
    consumers: ConsumerGateway,
    readers: ReaderGateway,
    share_groups: ShareGroupGateway,
    reports: DeliveryReports,
    administration: CursorAdministration,
    offers: watch::Sender<Offers>,
    advisories: AdvisoryListener,
    /// Limits the number of replicas that build their subject index concurrently.
    indexing: Semaphore,
    /// The tasks that wait to be spawned. `None` once `run_gateway_tasks` has started.
    work: Mutex<Option<mpsc::UnboundedReceiver<Task>>>,
}

impl Deref for Delivery {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.context
    }
}

impl Delivery {
    pub fn new(log: Log, cluster: Cluster) -> Self {
        let registry = LogRegistry::default();
        let (context, work) = DeliveryContext::new(log, cluster);
        let queues = QueueGateway::new(context.clone());
        let streams = StreamGateway::new(context.clone(), queues.clone());
        let consumers = ConsumerGateway::new(streams.clone());
        let reports = DeliveryReports::new(context.clone(), registry.clone(), consumers.clone());
        Self(Arc::new(Inner {
            wait_queues: WaitQueueGateway::new(streams.clone()),
            readers: ReaderGateway::new(streams.clone()),
            share_groups: ShareGroupGateway::new(streams.clone(), registry.clone()),
            administration: CursorAdministration::new(streams.clone(), consumers.clone(), reports.clone()),
            context,
            registry,
            queues,
            streams,
            consumers,
            reports,
            offers: watch::Sender::default(),
            advisories: AdvisoryListener::default(),
            indexing: Semaphore::new(INDEXING_MAX),
            work: Mutex::new(Some(work)),
        }))
    }

    pub fn queues(&self) -> &QueueGateway {
        &self.0.queues
    }

    pub fn streams(&self) -> &StreamGateway {
        &self.0.streams
    }

    pub fn wait_queues(&self) -> &WaitQueueGateway {
        &self.0.wait_queues
    }

    pub fn consumers(&self) -> &ConsumerGateway {
        &self.0.consumers
    }

    pub fn readers(&self) -> &ReaderGateway {
        &self.0.readers
    }

    pub fn share_groups(&self) -> &ShareGroupGateway {
        &self.0.share_groups
    }

    pub fn reports(&self) -> &DeliveryReports {
        &self.0.reports
    }

    pub fn administration(&self) -> &CursorAdministration {
        &self.0.administration
    }

    /// Runs `work` as a background task, which is aborted when the node stops. A panic in the task stops the node.
    pub fn work(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.0.context.work(name, work);
    }

    /// Registers the handlers of the requests between gateways and leaders.
    #[doc(hidden)]
    pub fn add_handlers(&self, handlers: &mut Handlers) {
        dispatch::add_handlers(&self.0.context, &self.0.queues, &self.0.registry, handlers);
    }

    /// Watches the JetStream push consumers of the logs that this node leads.
    pub fn offers(&self) -> watch::Receiver<Offers> {
        self.0.offers.subscribe()
    }

    /// Subscribes to the JetStream advisories (consumer events) of the logs that this node leads. There is only one
    /// listener, so each call replaces the previous subscription.
    #[doc(hidden)]
    pub fn listen_for_advisories(&self) -> mpsc::Receiver<Advisory> {
        self.0.advisories.listen_for_advisories()
    }

    /// Returns how many consumers connected to this node are waiting for messages of `cursor`.
    pub fn waiting_for(&self, cursor: &NamedCursor) -> usize {
        self.0.wait_queues.waiting(cursor) + self.0.readers.waiting(cursor)
    }
}
