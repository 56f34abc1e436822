//! Serves the Redis protocol for streams, keys and channels. Each connection runs as one task, which translates the
//! client's commands into calls to the services in [`RedisHandles`].
//!
//! Those services keep the keys, entries, groups and pending messages, and this crate reaches them in no other way. It
//! depends on no other protocol.
#![forbid(unsafe_code)]

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use node_base::config;
use node_base::memory::{Account, Holder, Share};
use node_base::metrics::ListenerLabel;
use node_base::platform::{Listener, Stop};
use node_base::tasks::Task;
use node_cluster::access::Access;
use node_cluster::listening::ClientListener;
use node_cluster::{Base, Cluster};
use node_queues::Queues;
use node_queues::keys::Keys;
use node_queues::subjects::Subjects;
use node_services::ListenerContext;

mod client;
mod commands;
mod connection;
mod entry;
mod failure;
mod input;
mod output;
mod pipeline;
mod quota;
mod socket;
mod stats;
mod transactions;
mod words;

/// The metric label of this listener.
const LISTENER: ListenerLabel = ListenerLabel { listener: "redis" };
/// The release of Redis whose commands for streams are served. Clients choose their commands by it.
const REDIS_VERSION: &str = "7.4.0";
/// The default of `stream-node-max-entries`.
const BLOCK_ENTRIES: u64 = 100;

/// The services that Redis clients may use.
#[derive(Clone)]
pub struct RedisHandles {
    pub access: Access,
    pub queues: Queues,
    pub keys: Keys,
    pub cluster: Cluster,
    pub subjects: Subjects,
}

/// This protocol's entry of [`node_services::Protocols`].
pub fn run_listener(context: ListenerContext) -> Task {
    let ListenerContext { handles, extras, listener, stop } = context;
    let handles = RedisHandles {
        access: handles.access,
        queues: handles.queues,
        keys: handles.keys,
        cluster: handles.cluster,
        subjects: handles.subjects,
    };
    Box::pin(serve(handles, extras.redis, listener, stop))
}

/// Serves Redis clients on `listener` until `stop`; returns once every connection is closed.
pub async fn serve(handles: RedisHandles, config: config::Redis, listener: Box<dyn Listener>, stop: Stop) {
    let listening = ClientListener {
        listener,
        label: LISTENER,
        cluster: handles.cluster.clone(),
        needs_log: false,
        stop_delay: std::time::Duration::ZERO,
    };
    let transactions = handles.cluster.memory.account(Share::Requests, Holder::Task("Redis transactions"));
    let shared = Arc::new(Shared {
        handles,
        config,
        block_entries: AtomicU64::new(BLOCK_ENTRIES),
        stats: stats::Stats::default(),
        running: transactions::Running::default(),
        transactions,
    });
    let connection = |stream, registered| connection::serve(stream, registered, shared.clone(), stop.clone(), true);
    let rejection =
        |stream, registered| Some(connection::serve(stream, registered, shared.clone(), stop.clone(), false));
    listening.serve_or_reject(stop.clone(), connection, rejection).await;
}

/// What all connections of a node share.
pub struct Shared {
    handles: RedisHandles,
    config: config::Redis,
    /// A trim with `~` takes whole blocks of so many entries.
    block_entries: AtomicU64,
    stats: stats::Stats,
    running: transactions::Running,
    /// Holds the commands that wait for EXEC. In a connection's own account they would delay its next request.
    transactions: Account,
}

impl Shared {
    fn block_entries(&self) -> u64 {
        self.block_entries.load(Ordering::Relaxed)
    }
}

impl Deref for Shared {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.handles.cluster
    }
}
