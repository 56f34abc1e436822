//! Serves the NATS client protocol and the JetStream API. Each connection runs as one task, which translates the
//! client's operations into calls to the services in [`NatsHandles`].
//!
//! Those services keep the messages, consumers and pending deliveries, and this crate reaches them in no other way. It
//! depends on no other protocol.
#![forbid(unsafe_code)]

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use node_base::config;
use node_base::metrics::{ApiMetrics, ListenerLabel};
use node_base::platform::{Listener, Stop};
use node_base::tasks::Task;
use node_cluster::listening::ClientListener;
use node_cluster::{Base, Cluster};
use node_queues::subjects::Subjects;
use node_services::ListenerContext;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

mod acks;
mod allowance;
mod api;
mod burst;
mod carried;
mod client;
mod connection;
mod consumer;
mod failure;
mod flow;
mod headers;
mod info;
mod input;
mod json;
mod login;
mod order;
mod ping;
mod publish;
mod pull;
mod push;
mod quota;
mod receipt;
mod source;
mod stream;
mod subscriber;
mod trace;

/// The metric label of this listener.
const LISTENER: ListenerLabel = ListenerLabel { listener: "nats" };
/// The pulls that wait on one node.
const PULLS_MAX: usize = 100_000;

/// The services that NATS clients may use.
#[derive(Clone)]
pub struct NatsHandles {
    pub subjects: Subjects,
    pub cluster: Cluster,
}

/// This protocol's entry of [`node_services::Protocols`].
pub fn run_listener(context: ListenerContext) -> Task {
    let ListenerContext { handles, extras, listener, stop } = context;
    let handles = NatsHandles { subjects: handles.subjects, cluster: handles.cluster };
    Box::pin(serve(handles, extras.nats, listener, stop))
}

/// Serves NATS clients on `listener` until `stop`; returns once every connection is closed.
pub async fn serve(handles: NatsHandles, config: config::Nats, listener: Box<dyn Listener>, stop: Stop) {
    let listening = ClientListener {
        listener,
        label: LISTENER,
        cluster: handles.cluster.clone(),
        needs_log: false,
        stop_delay: std::time::Duration::ZERO,
    };
    let api = |name| handles.cluster.metrics().api(LISTENER, name);
    let apis =
        Apis { publish: api("publish"), ack: api("ack"), pull: api("consumer_next"), direct_get: api("direct_get") };
    let shared = Arc::new(Shared {
        situation: watch::Sender::new(info::Situation::of(&handles.cluster)),
        handles,
        config,
        apis,
        moved_at: Mutex::default(),
        pulls: Semaphore::new(PULLS_MAX),
        answered: AtomicU64::new(0),
        failed: AtomicU64::new(0),
    });

    let connection = |stream, registered| connection::serve(stream, registered, shared.clone(), stop.clone(), true);
    let rejection =
        |stream, registered| Some(connection::serve(stream, registered, shared.clone(), stop.clone(), false));
    tokio::select! {
        biased;
        () = listening.serve_or_reject(stop.clone(), connection, rejection) => {}
        () = info::follow(&shared) => {}
        () = shared.handles.subjects.keep_advising() => {}
    }
}

/// What all connections of a node share.
struct Shared {
    handles: NatsHandles,
    config: config::Nats,
    apis: Apis,
    situation: watch::Sender<info::Situation>,
    /// When a drain last closed a connection that was older than the drain.
    moved_at: Mutex<Option<Instant>>,
    pulls: Semaphore,
    /// The requests of JetStream that this node has answered, and those of them with an error.
    answered: AtomicU64,
    failed: AtomicU64,
}

/// The metrics of the requests that come with every message.
struct Apis {
    publish: ApiMetrics,
    ack: ApiMetrics,
    pull: ApiMetrics,
    direct_get: ApiMetrics,
}

impl Deref for Shared {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.handles.cluster
    }
}
