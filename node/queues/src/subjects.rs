//! Publish and subscribe across nodes for NATS subjects and Redis channels, and JetStream streams (ADRs 024 and 031).
//!
//! # Subscriptions
//! An *interest* says that a node has subscribers for a subject. Each node keeps the interests of all nodes (`table`),
//! and sends a message once to each interested node (`links`). Subscriptions and their messages exist only in memory. A
//! message arrives at most once and in its publisher's order, and this module never waits for a subscriber.
//! `fan_out` bounds the memory of a message with many subscribers.
//!
//! Redis channels use the same links and limits, with a separate table (`channels`, ADR 031). Their messages are pushed
//! into the subscriber's write buffer, which holds them back while a reply is being written.
//!
//! # JetStream
//! A JetStream stream is a stream whose subjects are bindings of the exchange `amq.nats`
//! (`model::controller::topology::subjects`). The partition's state machine enforces the stream's limits and checks the
//! publisher's expectations (`model::stream::retention`). A message's TTL is a deadline (`model::stream::deadlines`).
//!
//! A JetStream consumer is a named cursor with leases. For a push consumer, the leader only announces the consumer with
//! an *offer* in the interest table. The subscriber's node then takes the messages as it does for a pull
//! (`node/nats/src/source.rs`). A consumer that acknowledges nothing, such as a key-value watcher, is a reader instead
//! (`node_delivery::reader`, ADR 029). Searches, filters and counts by subject use `node_delivery::subject_index`.
mod advisories;
mod channel_table;
mod channels;
mod consumers;
mod deleted;
mod fan_out;
pub mod jetstream;
mod links;
mod push_claim;
mod route;
mod search;
mod session;
mod store;
mod streams;
mod table;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use model::NodeId;
use node_base::memory::{Holder, Share};
use node_cluster::access::Access;
use node_cluster::{Base, SharedPool};
use node_delivery::Delivery;
use node_peer::rpc::subjects::Interest;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use crate::queues::Queues;

pub use channel_table::{ChannelMessage, ChannelReceiver};
pub use channels::{ChannelError, ChannelSession, Confirmation};
pub use node_peer::rpc::subjects::{ChannelKind, PushConsumer};
pub use push_claim::PushClaim;
pub use route::RouteResult;
pub use search::PurgeRequest;
pub use session::{
    BoundStream, PublishTargets, Recipients, ReplyInbox, SubjectError, SubjectSession, SubjectSubscription,
    is_requester,
};
pub use store::{StoreOptions, Stored};
pub use streams::StreamFailure;
pub use streams::check_indexing;
pub use table::Receiver;
pub use words::{NATS_VERSION, server_name, time_text};

/// Searches through whole streams at a time, since each may hold many subjects in memory.
const SEARCHES_MAX: usize = 4;
/// The memory of a node's subscriptions and of a session's, and what one counts for each word besides its texts.
const SUBSCRIPTIONS_BYTES_MAX: usize = 256 << 20;
const SESSION_BYTES_MAX: usize = 16 << 20;
const WORD_BYTES: usize = 256;
/// A text is also kept by its interest, by the table and by the other nodes; all of them must fit into one batch.
const TEXT_WEIGHT: usize = 4;

/// A handle on the subjects; cheap to clone.
#[derive(Clone)]
pub struct Subjects(Arc<Inner>);

struct Inner {
    queues: Queues,
    access: Access,
    state: RwLock<State>,
    last_id: AtomicU64,
    searches: Semaphore,
    large_messages: SharedPool,
}

#[derive(Default)]
struct State {
    table: table::Table,
    channels: channel_table::ChannelTable,
    /// How often this node has each interest.
    own: BTreeMap<Arc<Interest>, u32>,
    /// The memory of this node's subscriptions.
    own_bytes: usize,
    /// Counts the changes of `own`.
    version: u64,
    links: BTreeMap<NodeId, Arc<links::Link>>,
    /// The nodes whose interests the table has.
    senders: BTreeSet<NodeId>,
}

impl Deref for Subjects {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.queues
    }
}

impl Subjects {
    pub fn new(queues: Queues, access: Access) -> Self {
        let searches = Semaphore::new(SEARCHES_MAX);
        let last_id = AtomicU64::new(0);
        let account = queues.memory.account(Share::Responses, Holder::Task("large messages for subscribers"));
        let large_messages = SharedPool::new(account);
        Self(Arc::new(Inner { queues, access, state: RwLock::default(), last_id, searches, large_messages }))
    }

    pub fn queues(&self) -> &Queues {
        &self.0.queues
    }

    pub fn delivery(&self) -> &Delivery {
        self.0.queues.delivery()
    }

    /// A number that no other client or subscription of this process has.
    fn new_id(&self) -> u64 {
        self.0.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.0.state.write();
        let changed = change(&mut state);
        self.metrics.traffic.subjects.interests.set(i64::try_from(state.table.len()).unwrap_or(i64::MAX));
        changed
    }
}

impl State {
    /// Counts one interest of this node more or less, and has the links tell the others.
    fn count_own(&mut self, interest: &Arc<Interest>, more: i32) {
        let count = self.own.entry(interest.clone()).or_default();
        *count = count.saturating_add_signed(more);
        if *count == 0 {
            self.own.remove(interest);
        }
        self.version += 1;
        self.links.values().for_each(|link| link.note_change(interest));
    }

    fn forget(&mut self, node: NodeId) {
        if self.senders.remove(&node) {
            self.table.forget(node);
            self.channels.forget(node);
        }
    }
}
