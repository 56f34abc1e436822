//! Delivers messages for every door, in two ways (ADR 022). In `queue`, the leader pushes and remembers who holds a
//! message; in `named`, consumers take, and who holds a message is replicated. Each has a `leader`, and a `gateway` on
//! the client's node. They share appends, dead letters and order by key. Never names a protocol.
mod acquired;
mod address;
mod administration;
mod components;
mod consumer;
mod context;
mod dead_letters;
mod delivery_size;
mod dispatch;
mod key_order;
mod leases;
mod maintenance;
mod page;
mod proposals;
mod proposer;
mod queue;
mod reader;
mod records;
mod reports;
mod served_log;
mod share_group;
mod stream;
mod subject_index;
mod supervisor;
mod types;
mod wait_queue;

use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::controller::topology::{Arguments, Queue};
use model::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use self::components::LogRegistry;
use self::consumer::advisories::AdvisoryListener;
use self::context::{DeliveryContext, RequestHandler, Served, Work};
use self::dispatch::Dispatcher;
use self::served_log::{CURSOR, ServedLog};
use self::supervisor::Supervisor;
use crate::base::Base;
use crate::cluster::Cluster;
use crate::log::Log;
use crate::message::{Content, Death};
use crate::peer::link::Failure;
use crate::rpc::queues::{Request, Response};

pub use crate::rpc::cursors::{
    CursorBound, CursorDeliveries, CursorFigures, CursorMessage, CursorMessageState, ReachedBound, StringsState,
};
pub use crate::rpc::streams::{
    ByteLimit, ClaimRequest, ClaimTarget, CursorStart, DeliveryNumbers, Leased, Lifetime, LoadStep, PendingQuery,
    PullError, RangeBound, ReadRange, ReadWatermark, StreamCounters, SubjectCount, SubjectCounts, TakeRequest,
    TrimRequest, TrimStrategy,
};
pub use crate::rpc::streams::{IdleClaim, IdleMessage};
pub use acquired::{Acquired, AcquiredRange};
pub use address::{NamedCursor, StreamHandle, digest};
pub use administration::{
    CursorAddress, CursorAdministration, CursorConsumer, CursorError, CursorMove, CursorRedriven, NamedCursorDetail,
};
pub use consumer::advisories::{Advisory, ConsumerEvent, Termination};
pub use consumer::gateway::ConsumerGateway;
pub use consumer::gateway::handover::Handover;
pub use consumer::lease_renewal::HeldLeases;
pub use maintenance::Offers;
pub use page::{Page, StreamEntry};
pub use queue::gateway::{GetResult, QueueGateway, Subscription, require_cursor};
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
pub use stream::gateway::{NewEntry, StreamError, StreamGateway};
pub use stream::subscription::{HeaderFilter, StreamSubscriptionSpec, SubscriptionStart};
pub use types::*;
pub use wait_queue::gateway::{WaitQueueGateway, Waiter};

/// A queue that is missing from the image for this long counts as deleted: the image is assumed to lag less.
const MISSING_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the leader of a queue needs to know of exchanges and policies. The room `queues` supplies it.
pub trait Topology: Send + Sync {
    /// The queue's own arguments, merged with its policy's.
    fn arguments(&self, queue: &Queue) -> Arguments;

    /// The queues that get a dead message, by this node's image.
    fn route_dead_letter(
        &self,
        queue: &Queue,
        rules: &Arguments,
        death: &Death<'_>,
        content: &Content,
    ) -> Vec<Arc<Queue>>;

    /// Brings this node's image up to date. Returns whether it is.
    fn refresh(&self) -> BoxFuture<'_, bool>;

    /// Deletes a queue that is not used any more. Returns whether it is gone.
    fn delete(&self, queue: Arc<Queue>) -> BoxFuture<'_, bool>;
}

/// Assembles the delivery components of a node, and gives access to them. Cheap to clone.
#[derive(Clone)]
pub struct Delivery(Arc<Inner>);

struct Inner {
    context: DeliveryContext,
    registry: LogRegistry,
    dispatcher: Arc<Dispatcher>,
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
    /// The supervisor takes this receiver when it starts.
    work: Mutex<Option<mpsc::UnboundedReceiver<Work>>>,
}

impl Deref for Delivery {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.context
    }
}

impl Delivery {
    pub(crate) fn new(log: Log, cluster: Cluster) -> Self {
        let registry = LogRegistry::default();
        // The context passes requests for its own node to the dispatcher, which needs the context in turn.
        let mut built = None;
        let dispatcher = Arc::new_cyclic(|handler: &Weak<Dispatcher>| {
            let (context, work) = DeliveryContext::new(log, cluster, handler.clone());
            let queues = QueueGateway::new(context.clone());
            built = Some((context.clone(), queues.clone(), work));
            Dispatcher::new(context, queues, registry.clone())
        });
        let (context, queues, work) = built.expect("`new_cyclic` calls its closure");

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
            dispatcher,
            queues,
            streams,
            consumers,
            reports,
            offers: watch::Sender::default(),
            advisories: AdvisoryListener::default(),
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

    /// Runs the supervisor until the node stops.
    pub(crate) async fn supervise(self, topology: Arc<dyn Topology>) {
        let work = self.0.work.lock().take();
        let Some(mut work) = work else { return };
        let Inner { queues, streams, registry, advisories, offers, .. } = &*self.0;
        Supervisor::new(
            topology,
            queues.clone(),
            streams.clone(),
            registry.clone(),
            advisories.clone(),
            offers.clone(),
        )
        .run(&mut work)
        .await;
    }

    /// Hands a task to the supervisor, which aborts it when the node stops. A panic ends the node.
    pub(crate) fn work(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.0.context.work(name, work);
    }

    /// Sends a request about the log of `group`, to this node too.
    pub(crate) fn send_request(
        &self,
        to: NodeId,
        group: GroupId,
        request: Request,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(Response, Vec<Bytes>), Failure>> {
        self.0.context.send_request(to, group, request, parts)
    }

    pub(crate) fn serve_request(&self, from: NodeId, group: GroupId, request: Request, parts: Vec<Bytes>) -> Served {
        self.0.dispatcher.serve_request(from, group, request, parts)
    }

    pub fn offers(&self) -> watch::Receiver<Offers> {
        self.0.offers.subscribe()
    }

    /// The advisories of the logs that are led here. A later listener replaces an earlier one.
    pub(crate) fn listen_for_advisories(&self) -> mpsc::Receiver<Advisory> {
        self.0.advisories.listen_for_advisories()
    }

    /// How many consumers of this node wait for the cursor.
    pub fn waiting_for(&self, cursor: &NamedCursor) -> usize {
        self.0.wait_queues.waiting(cursor) + self.0.readers.waiting(cursor)
    }
}
