//! Logs this node's health for operators: why it is not ready yet, which nodes are down, whether the controller has a
//! quorum, which topics have only two replicas, and why queues reject messages. The warnings about readiness and about
//! a lost quorum are repeated once a minute.
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use model::NodeId;
use node_base::log_limit::LogLimit;
use tokio::time::sleep;

use super::Health;
use crate::metadata::two_replicas::{RAISE_REPLICAS, two_replicas_warning};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Health {
    /// Checks this node's readiness, the other nodes and the controller quorum once a second, and logs the changes.
    /// Runs until the node stops.
    pub async fn log_health(self) {
        let waits = LogLimit::default();
        let mut down = BTreeSet::new();
        let mut minority = None;
        let mut was_ready = false;
        let mut images = self.base.image_watch();
        let mut with_two_replicas = BTreeSet::new();
        images.mark_changed();
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.base.is_stopping() {
                continue;
            }
            // A readiness check visits every replica, which is too costly to repeat each second once the node is ready.
            was_ready = was_ready || self.log_readiness(&waits);

            // Called only for its side effect: it records when the controller last had a leader, so that a readiness
            // check can tell a short election from a lasting loss of the leader.
            let _noted = self.controller_fault();
            self.stale_metadata.lock().check(&self.base);
            self.log_nodes(&mut down);
            self.log_majority(&down, &mut minority);
            if images.has_changed().unwrap_or(false) {
                images.mark_unchanged();
                with_two_replicas = self.log_two_replicas(with_two_replicas);
            }
        }
    }

    /// Warns once about each topic that has only two replicas, because such a topic is unavailable while either is
    /// down. `known` holds the topics that were already reported, and the result replaces it in the next call.
    fn log_two_replicas(&self, known: BTreeSet<String>) -> BTreeSet<String> {
        let all = self.metadata.topics_with_replicas(2);
        let new: Vec<String> = all.iter().filter(|topic| !known.contains(*topic)).cloned().collect();
        if !new.is_empty() {
            tracing::warn!("{}. {RAISE_REPLICAS}", two_replicas_warning(&new));
        }
        all.into_iter().collect()
    }

    /// Logs, at a limited rate, that a queue has rejected a publisher's message.
    pub fn log_nack(&self, why: &dyn Display) {
        if let Some(messages) = self.nacks.count(&why.to_string()) {
            tracing::warn!(%why, messages, "a queue is rejecting messages: publishers with confirms get basic.nack");
        }
    }

    fn log_readiness(&self, waits: &LogLimit) -> bool {
        let readiness = self.readiness();
        match waits.count(&readiness.reason) {
            _ if readiness.ready => tracing::info!("this node is ready"),
            Some(1) => tracing::info!(reason = readiness.reason, "this node is not ready yet"),
            Some(_) => tracing::warn!(reason = readiness.reason, "this node is still not ready"),
            None => {}
        }
        readiness.ready
    }

    fn log_nodes(&self, down: &mut BTreeSet<NodeId>) {
        let router = &self.base.router;
        for member in self.base.peers.directory().members() {
            let node = member.node;
            // A node that has just joined has sent no heartbeat yet, and is not down.
            let was_seen = router.heard_last(node).is_some() || self.base.controller().is_none();
            if router.is_presumed_alive(node) {
                if down.remove(&node) {
                    tracing::info!(node = node.0, "a node is reachable again");
                }
            } else if was_seen && router.is_given_up(node) && down.insert(node) {
                match router.peer(node).is_some_and(|peer| peer.stopping) {
                    true => tracing::info!(node = node.0, "a node has shut down cleanly"),
                    false => tracing::warn!(node = node.0, address = member.address, "a node is down or unreachable"),
                }
            }
        }
    }

    /// Logs when this node loses contact with a majority of the controller's voters, and when it regains contact. The
    /// warning needs at least one unreachable voter that was already logged as down. `minority` limits how often the
    /// warning repeats, and is `None` while there is nothing to warn about.
    fn log_majority(&self, down: &BTreeSet<NodeId>, minority: &mut Option<LogLimit>) {
        let missing = self.missing_majority().filter(|missing| missing.iter().any(|node| down.contains(node)));
        let missing: Vec<u32> = missing.iter().flatten().map(|node| node.0).collect();
        if missing.is_empty() {
            if minority.take().is_some() {
                tracing::info!("controller quorum is restored");
            }
        } else if minority.get_or_insert_default().count("minority").is_some() {
            tracing::warn!(
                ?missing,
                "controller quorum is lost: writes that need the unreachable nodes fail until those nodes return"
            );
        }
    }
}
