//! Delivers messages for every door, in two ways (ADR 022). In `queue`, the leader pushes and remembers who holds a
//! message; in `named`, consumers take, and who holds a message is replicated. Each has a `leader`, and a `gateway` on
//! the client's node. They share appends, dead letters and order by key. Never names a protocol.
mod acquired;
mod bounds;
mod handle;
mod keeper;
mod keys;
mod letters;
mod named;
mod page;
mod queue;
mod quota;
mod reader;
mod serve;
mod stream;
mod types;
mod usage;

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

use self::handle::{CURSOR, Handle};
use self::queue::gateway::{Link, LinkKey};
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
pub use named::gateway::acquisition::{AcquireRequest, ShareOutcome};
pub use named::gateway::handover::Handover;
pub use named::gateway::held::HeldLeases;
pub use named::gateway::keyed::FoundKey;
pub use named::gateway::lines::LinePlace;
pub use named::gateway::readers::ReaderPull;
pub use named::gateway::watchers::KnownReader;
pub use named::gateway::{NewEntry, StreamError, digest};
pub use named::leader::advisories::{Advisory, ConsumerEvent, Termination};
pub use named::leader::maintenance::Offers;
pub use named::operate::{CursorAddress, CursorConsumer, CursorError, CursorMove, CursorRedriven, NamedCursorDetail};
pub use named::report::{LogReports, NamedCursorReport, ReportDepth};
pub use page::{Page, StreamEntry};
pub use queue::gateway::{GetResult, Subscription, require_cursor};
pub use queue::view::QueueConsumer;
pub use quota::{Acknowledgers, MeteredCredit};
pub use reader::{HeaderFilter, ReaderSpec, ReaderStart};
pub use stream::{NamedCursor, StreamHandle};
pub use types::*;
pub use usage::{BlockedRead, GroupConsumer};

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
    times: Mutex<named::report::Times>,
    key_places: keys::KeyPlaces,
    lines: named::gateway::lines::Lines,
    watched: named::gateway::readers::WatchedLogs,
    blocked: usage::BlockedReads,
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
            key_places: keys::KeyPlaces::default(),
            times: Mutex::default(),
            lines: named::gateway::lines::Lines::default(),
            watched: named::gateway::readers::WatchedLogs::default(),
            blocked: usage::BlockedReads::default(),
            giving_back: Semaphore::new(named::gateway::handover::GIVEN_BACK_MAX),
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
