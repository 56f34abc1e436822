//! Detects that this process was paused (SIGSTOP, a stalled machine). After a pause it has not read the other nodes'
//! heartbeats yet, so their silence proves nothing.
//! Only responses to clients and log lines depend on this; elections and leases never do.
use std::ops::Range;
use std::time::Duration;

use model::NodeId;
use tokio::time::Instant;

use super::Router;

/// Shorter pauses get no line in the log.
const LOGGED_FROM: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Pauses {
    ticked: Option<Instant>,
    last: Option<Range<Instant>>,
}

impl Router {
    /// Records that this process runs; called for each heartbeat that it sends. If a pause has just ended, returns its
    /// start.
    pub fn tick(&self) -> Option<Instant> {
        let mut pauses = self.pauses.lock();
        let now = Instant::now();
        let before = pauses.ticked.replace(now)?;
        let gap = now - before;
        // Heartbeats are at most a third of `dead_after` apart.
        if gap > self.dead_after / 2 {
            pauses.last = Some(before..now);
            if gap >= LOGGED_FROM {
                tracing::warn!(
                    "this node stood still for {:.1} s: it was suspended, or got no processor time",
                    gap.as_secs_f64()
                );
            }
        }
        pauses.last.as_ref().filter(|pause| now - pause.end < self.dead_after).map(|pause| pause.start)
    }

    /// Whether `node` is alive, or was when this process began a pause that has just ended.
    pub fn is_presumed_alive(&self, node: NodeId) -> bool {
        let lived_at = |then| self.peers.read().get(&node).is_some_and(|peer| peer.lives_at(then, self.dead_after));
        self.is_alive(node) || self.tick().is_some_and(lived_at)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::router::PeerState;

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_this_node_is_not_the_death_of_the_others() {
        let router = Router::new(NodeId(1), Duration::from_millis(500));
        let run_a_second = async || {
            for _ in 0..10 {
                advance(Duration::from_millis(100)).await;
                router.tick();
            }
        };
        let hear = |node| router.heard(NodeId(node), PeerState::default(), None);
        hear(3);
        run_a_second().await;
        hear(2);
        advance(Duration::from_secs(3)).await;
        assert!(router.is_presumed_alive(NodeId(2)));
        assert!(!router.is_presumed_alive(NodeId(3)), "node 3 was dead before the pause");
        run_a_second().await;
        assert!(!router.is_presumed_alive(NodeId(2)), "node 2 stays silent after the pause");
    }
}
