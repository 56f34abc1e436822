//! Deletes the exclusive queues whose connections no longer exist.
//!
//! A node normally deletes an exclusive queue when the owning connection closes, but cannot do so if it crashes or
//! loses contact with the cluster. Every node therefore checks periodically for queues that were left behind. A
//! restarted node deletes the exclusive queues that its clients declared before the restart. The controller's leader
//! deletes those of crashed nodes, and of unhealthy nodes that have closed their client connections. A failed deletion
//! is retried at the next check.
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::NodeId;
use model::controller::Image;
use model::controller::topology::{Queue, TopologyChange};
use node_cluster::access::{Caller, Permit};
use tokio::time::sleep;

use crate::queues::QueueTopology;

/// The interval between two searches for exclusive queues whose connections no longer exist.
const OWNER_CHECK: Duration = Duration::from_secs(1);
/// The number of exclusive queues of disconnected clients that are deleted concurrently.
const DELETIONS_MAX: usize = 64;

impl QueueTopology {
    /// Periodically deletes the exclusive queues whose connections no longer exist. Runs until the node stops.
    #[doc(hidden)]
    pub async fn delete_orphans(self) {
        let mut checked_version = None;
        loop {
            let earlier = self.cluster.image();
            sleep(OWNER_CHECK).await;
            let image = self.cluster.image();

            // Only a controller leader that is in contact with its quorum may delete the exclusive queues of other
            // nodes. A leader that has lost its quorum, or whose process was just paused, has missed heartbeats and
            // would mistake healthy nodes for dead ones.
            let has_quorum = self.cluster.router.controller().is_some_and(|controller| controller.status_now().leads());
            let leads = has_quorum && self.cluster.router.tick().is_none();
            // Skip the search for abandoned exclusive queues if the cluster metadata has not changed since the last
            // search. The controller's leader never skips it, because another node can crash without a change to the
            // metadata.
            if checked_version == Some(image.version) && !leads {
                continue;
            }
            checked_version = Some(image.version);

            // Delete the exclusive queues that this node's clients declared before the node last restarted.
            let node = self.cluster.node_id();
            let but = Some(self.owner(0).boot);
            for vhost in self.orphaned(&image) {
                let dropped = self.change(&Caller::owner(), &vhost, TopologyChange::DropOwned { node, but }).await;
                match dropped {
                    Ok(()) => {
                        tracing::info!(node = node.0, vhost, "deleted the exclusive queues of closed connections")
                    }
                    Err(error) => {
                        tracing::info!(
                            node = node.0,
                            vhost,
                            %error,
                            "failed to delete the exclusive queues of closed connections; retrying"
                        );
                        checked_version = None;
                    }
                }
            }

            if leads {
                self.delete_all(&self.disconnected(&earlier)).await;
            }
        }
    }

    /// Returns the virtual hosts that contain exclusive queues that this node's clients declared before the node last
    /// restarted.
    fn orphaned(&self, image: &Image) -> Vec<String> {
        let here = self.owner(0);
        let mut orphaned = Vec::new();
        for (name, vhost) in image.topology.vhosts.iter() {
            if vhost.owning_processes().any(|(node, boot)| node == here.node && boot != here.boot) {
                orphaned.push(name.to_string());
            }
        }
        orphaned
    }

    /// Returns the exclusive queues whose clients are gone, because their node has stopped sending heartbeats or
    /// reports that it has closed all AMQP connections. An application that embeds the server stays connected, but it
    /// declares no exclusive queues.
    ///
    /// The metadata snapshot `earlier` must be older than the nodes' latest heartbeats, so that it cannot contain a
    /// queue that a client declared after its node recovered.
    fn disconnected(&self, earlier: &Image) -> Vec<Arc<Queue>> {
        let has_disconnected = |node: NodeId| {
            self.cluster.router.is_gone(node)
                || (self.cluster.is_alive(node) && self.cluster.verdicts().of(node).disconnects_clients)
        };
        let mut found = Vec::new();
        for vhost in earlier.topology.vhosts.values() {
            if vhost.owning_processes().any(|(node, _)| has_disconnected(node)) {
                let is_orphaned =
                    |queue: &&Arc<Queue>| queue.spec.exclusive.is_some_and(|owner| has_disconnected(owner.node));
                found.extend(vhost.queues.values().filter(is_orphaned).cloned());
            }
        }
        found
    }

    /// Deletes the given exclusive queues of disconnected clients, with one controller command each, and stops after a
    /// failure. A single command to delete all exclusive queues of a node would be unsafe: it could commit after that
    /// node has recovered, and delete the queues of its new clients.
    async fn delete_all(&self, orphans: &[Arc<Queue>]) {
        for chunk in orphans.chunks(DELETIONS_MAX) {
            // Skip an exclusive queue that is already gone or now belongs to another connection. A client may have
            // declared it again since it was found to be abandoned.
            let image = self.cluster.image();
            let mut deletions = Vec::new();
            for queue in chunk {
                if image.queue_of_topic(queue.topic).is_none_or(|now| now.spec.exclusive != queue.spec.exclusive) {
                    continue;
                }
                let queue = Permit::node(queue.clone());
                deletions.push(async move { self.delete_this_queue(&queue).await });
            }
            if let Some(error) = join_all(deletions).await.into_iter().find_map(Result::err) {
                tracing::info!(%error, "failed to delete the exclusive queues of disconnected clients; retrying");
                return;
            }
        }
        if !orphans.is_empty() {
            tracing::info!(count = orphans.len(), "deleted the exclusive queues of disconnected clients");
        }
    }
}
