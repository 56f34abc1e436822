//! Delivers messages for every door, in two ways (ADR 022). In `queue`, the leader pushes and remembers who holds a
//! message; in `named`, consumers take, and who holds a message is replicated. Each has a `leader`, and a `gateway` on
//! the client's node. They share appends, dead letters and order by key. Never names a protocol.
mod acquired;
mod address;
mod administration;
mod components;
mod consumer;
mod dead_letters;
mod delivery_size;
mod dispatch;
mod key_order;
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

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::GroupId;
use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::AckSet;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};

use self::queue::gateway::{Link, LinkKey};
use self::served_log::{CURSOR, Handle};
use crate::base::Base;
use crate::cluster::Cluster;
use crate::log::Log;
use crate::message::{Content, Death};

pub use crate::rpc::cursors::{
    CursorBound, CursorDeliveries, CursorFigures, CursorMessage, CursorMessageState, ReachedBound, StringsState,
};
pub use crate::rpc::streams::{
    ByteLimit, ClaimRequest, ClaimTarget, CursorStart, Delivery, Leased, Lifetime, LoadStep, PendingQuery, PullError,
    RangeBound, ReadRange, ReadWatermark, StreamCounters, SubjectCount, SubjectCounts, TakeRequest, TrimRequest,
    TrimStrategy,
};
pub use crate::rpc::streams::{IdleClaim, IdleMessage};
pub use acquired::{Acquired, AcquiredRange};
pub use address::{NamedCursor, StreamHandle};
pub use administration::{CursorAddress, CursorConsumer, CursorError, CursorMove, CursorRedriven, NamedCursorDetail};
pub use consumer::advisories::{Advisory, ConsumerEvent, Termination};
pub use consumer::gateway::handover::Handover;
pub use consumer::lease_renewal::HeldLeases;
pub use maintenance::Offers;
pub use page::{Page, StreamEntry};
pub use queue::gateway::{GetResult, Subscription, require_cursor};
pub use queue::quota::{Acknowledgers, MeteredCredit};
pub use reader::gateway::ReaderPull;
pub use reader::gateway::watchers::KnownReader;
pub use reports::active_consumers::{BlockedRead, GroupConsumer};
pub use reports::named_cursors::{LogReports, NamedCursorReport, ReportDepth};
pub use reports::queue_view::QueueConsumer;
pub use share_group::gateway::{AcquireRequest, ShareOutcome};
pub use stream::gateway::keyed::FoundKey;
pub use stream::gateway::{NewEntry, StreamError, digest};
pub use stream::subscription::{HeaderFilter, ReaderSpec, ReaderStart};
pub use types::*;
pub use wait_queue::gateway::LinePlace;

/// A queue that is missing from the image for this long counts as deleted: the image is assumed to lag less.
const STRAY: Duration = Duration::from_secs(10);

/// What the leader of a queue needs to know of exchanges and policies. The room `queues` supplies it.
pub trait Topology: Send + Sync {
    /// The queue's own arguments, merged with its policy's.
    fn arguments(&self, queue: &Queue) -> Arguments;

    /// The queues that get a dead message, by this node's image.
    fn route_letter(&self, queue: &Queue, rules: &Arguments, death: &Death<'_>, content: &Content) -> Vec<Arc<Queue>>;

    /// Brings this node's image up to date. Returns whether it is.
    fn refresh(&self) -> BoxFuture<'_, bool>;

    /// Deletes a queue that is not used any more. Returns whether it is gone.
    fn delete(&self, queue: Arc<Queue>) -> BoxFuture<'_, bool>;
}

/// What the keeper is asked to do.
enum Work {
    Run(BoxFuture<'static, ()>),
    /// Serve a partition that has no queue, since a gateway has asked for it.
    Serve(GroupId),
}

/// A handle on this room; cheap to clone.
#[derive(Clone)]
pub struct Cursors(Arc<Inner>);

/// This node's links and leader loops.
struct Inner {
    log: Log,
    cluster: Cluster,
    session: u64,
    links: Mutex<BTreeMap<LinkKey, Arc<Link>>>,
    leaders: Mutex<BTreeMap<GroupId, Arc<Handle>>>,
    times: Mutex<reports::named_cursors::Times>,
    key_places: key_order::KeyPlaces,
    lines: wait_queue::gateway::Lines,
    watched: reader::gateway::WatchedLogs,
    blocked: reports::active_consumers::BlockedReads,
    /// The places for the takes that are being given back.
    giving_back: Semaphore,
    offers: watch::Sender<Offers>,
    advisory_listener: Mutex<Option<mpsc::Sender<Advisory>>>,
    work: mpsc::UnboundedSender<Work>,
    begun: Mutex<Option<mpsc::UnboundedReceiver<Work>>>,
}

impl Deref for Cursors {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.log
    }
}

impl Cursors {
    pub(crate) fn new(log: Log, cluster: Cluster) -> Self {
        let (work, begun) = mpsc::unbounded_channel();
        Self(Arc::new(Inner {
            log,
            cluster,
            session: rand::random(),
            links: Mutex::default(),
            leaders: Mutex::default(),
            key_places: key_order::KeyPlaces::default(),
            times: Mutex::default(),
            lines: wait_queue::gateway::Lines::default(),
            watched: reader::gateway::WatchedLogs::default(),
            blocked: reports::active_consumers::BlockedReads::default(),
            giving_back: Semaphore::new(consumer::gateway::handover::GIVEN_BACK_MAX),
            offers: watch::Sender::default(),
            advisory_listener: Mutex::default(),
            work,
            begun: Mutex::new(Some(begun)),
        }))
    }

    /// Hands a task to the keeper, which aborts it when the node stops. A panic ends the node: a link that started
    /// again would repeat the numbers of its publishes, and the leader would take new messages for repeats.
    pub(crate) fn work(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let _stopping = self.0.work.send(Work::Run(self.tasks.finite(name, work)));
    }

    /// Waits for publishes whose publisher has gone, so that they keep their share of the budget until they are done.
    pub fn finish_publishes(&self, publishes: impl Future<Output = ()> + Send + 'static) {
        self.work("orphaned publishes", publishes);
    }

    /// Reads the cursor of a queue as its replica here has it, for operators.
    pub fn read_cursor<R>(&self, group: GroupId, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        let local = self.router.local(group)?;
        local.raft().partition(|machine| machine.cursor(CURSOR).map(read)).flatten()
    }
}
