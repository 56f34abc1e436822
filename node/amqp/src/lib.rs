//! Serves AMQP 0-9-1, the protocol of RabbitMQ's clients. Each connection and each channel runs as one task, which
//! translates the client's methods into calls to the services in [`AmqpHandles`].
//!
//! This crate reaches queues and messages only through those services, and depends on no other protocol.
#![forbid(unsafe_code)]

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::controller::topology::Queue;
use node_base::memory::{Account, Holder, Share};
use node_base::metrics::{ListenerLabel, Metrics};
use node_base::platform::{Listener, Stop};
use node_base::retry::Retry;
use node_base::tasks::Task;
use node_cluster::access::Access;
use node_cluster::listening::ClientListener;
use node_cluster::{Base, Cluster};
use node_queues::Queues;
use node_services::ListenerContext;
use tokio::sync::{mpsc, watch};

mod alarm;
mod assembly;
mod channel;
mod connection;
mod end;
mod failure;
mod handshake;
mod input;
mod intake;
mod login;
mod output;
mod session;

/// The metric label of this listener.
const LISTENER: ListenerLabel = ListenerLabel { listener: "amqp" };
/// The interval between checks of the nodes' disks.
const DISK_CHECK: Duration = Duration::from_secs(1);

/// The services that AMQP clients may use.
#[derive(Clone)]
pub struct AmqpHandles {
    pub access: Access,
    pub queues: Queues,
    pub cluster: Cluster,
}

impl Deref for AmqpHandles {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.cluster
    }
}

/// This protocol's entry of [`node_services::Protocols`].
pub fn run_listener(context: ListenerContext) -> Task {
    let ListenerContext { handles, listener, stop, .. } = context;
    let handles = AmqpHandles { access: handles.access, queues: handles.queues, cluster: handles.cluster };
    Box::pin(serve(handles, listener, stop))
}

/// Serves AMQP clients on `listener` until `stop`; returns once every connection is closed.
pub async fn serve(handles: AmqpHandles, listener: Box<dyn Listener>, stop: Stop) {
    let (low, disks_low) = watch::channel(false);
    let metrics = handles.metrics().clone();
    let (left_over, queues) = mpsc::unbounded_channel();
    let connections = AtomicU64::new(0);
    let orphans = handles.memory.account(Share::Requests, Holder::Task("publishes of closed AMQP channels"));
    let listening = ClientListener {
        listener,
        label: LISTENER,
        cluster: handles.cluster.clone(),
        needs_log: true,
        stop_delay: std::time::Duration::ZERO,
    };
    let shared = Shared { metrics, handles, disks_low, connections, left_over, orphans };
    let shared = Arc::new(shared);
    let connection = |stream, registered| connection::serve(stream, registered, shared.clone(), stop.clone(), true);
    let rejection =
        |stream, registered| Some(connection::serve(stream, registered, shared.clone(), stop.clone(), false));
    tokio::select! {
        () = listening.serve_or_reject(stop.clone(), connection, rejection) => {}
        () = watch_disks(&shared.handles, low) => {}
        () = clean_up(&shared.handles, queues) => {}
        () = shared.handles.cluster.connections().close_for_deleted_vhosts() => {}
    }
}

/// Publishes whether any node has a disk alarm. Never returns.
async fn watch_disks(handles: &AmqpHandles, low: watch::Sender<bool>) {
    loop {
        let is_low = !handles.disk_alarms().is_empty();
        low.send_if_modified(|low| std::mem::replace(low, is_low) != is_low);
        tokio::time::sleep(DISK_CHECK).await;
    }
}

/// Deletes exclusive queues whose connections ended while the controller was unreachable. Queues that remain when the
/// node stops are deleted at its next start.
async fn clean_up(handles: &AmqpHandles, mut queues: mpsc::UnboundedReceiver<Arc<Queue>>) {
    while let Some(queue) = queues.recv().await {
        while !Box::pin(delete_orphan(handles, &queue)).await {
            tokio::time::sleep(Retry::BACKGROUND.delay()).await;
        }
    }
}

/// Returns whether the exclusive queue is gone.
async fn delete_orphan(handles: &AmqpHandles, queue: &Arc<Queue>) -> bool {
    // A deletion identifies a queue by its name and topic. If the topic outlives the queue, the client may have
    // declared a queue with the same identity through another node.
    if !queue.made_topic {
        if !handles.check_image_now().await {
            return false;
        }
        if handles.image().queue_of_topic(queue.topic).is_none_or(|now| now.spec.exclusive != queue.spec.exclusive) {
            return true;
        }
    }

    let deleted = handles.queues.deletion().delete_exclusive(queue).await;
    if let Err(error) = &deleted {
        tracing::debug!(queue = queue.name, %error, "cannot delete an orphaned exclusive queue; retrying");
    }
    deleted.is_ok()
}

/// What all connections of a node share.
struct Shared {
    handles: AmqpHandles,
    metrics: Arc<Metrics>,
    disks_low: watch::Receiver<bool>,
    /// The number of the next connection.
    connections: AtomicU64,
    /// Exclusive queues that could not be deleted with their connections.
    left_over: mpsc::UnboundedSender<Arc<Queue>>,
    /// Holds the publishes that outlive their channels.
    orphans: Account,
}

impl Shared {
    fn next_connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }
}

/// The only account in a share of the default size.
#[cfg(test)]
fn test_account() -> Account {
    node_base::memory::Memory::new(&Default::default()).account(Share::Requests, Holder::Connection(1))
}
