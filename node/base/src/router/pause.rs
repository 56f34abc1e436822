//! Detects that this process was paused (SIGSTOP, a stalled machine). After a pause it has not read the other nodes'
//! heartbeats yet, so their silence proves nothing. A node that keeps pausing gets slack: others wait longer for it.
//! Only the timing of elections depends on this, never their outcome.
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use model::NodeId;
use tokio::time::Instant;

use super::{Liveness, Router};

/// Shorter pauses get no line in the log.
const LOGGED_FROM: Duration = Duration::from_secs(1);
/// This many pauses within `CALM` mean a busy machine, and not a single hiccup.
const PAUSES_MIN: usize = 3;
const CALM: Duration = Duration::from_secs(20);
/// The most that slack adds to `raft.node_dead_after`, and so to the failover from a node that falls silent.
const SLACK_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Pauses {
    ticked: Option<Instant>,
    /// The pauses that ended within `CALM` of the last tick, oldest first.
    recent: VecDeque<Range<Instant>>,
}

impl Router {
    /// Records that this process runs; called for each heartbeat that it sends. If a pause has just ended, returns its
    /// start.
    pub fn tick(&self) -> Option<Instant> {
        let mut pauses = self.pauses.lock();
        let now = Instant::now();
        let before = pauses.ticked.replace(now)?;
        let gap = now - before;
        pauses.recent.retain(|pause| now - pause.end < CALM);
        // Heartbeats are at most a third of `dead_after` apart.
        if gap > self.dead_after / 2 {
            pauses.recent.push_back(before..now);
            if gap >= LOGGED_FROM {
                tracing::warn!(
                    "this node stalled for {:.1} s: the process was suspended or got no CPU time. If such pauses are \
                     normal in your environment, raise raft.node_dead_after on all nodes",
                    gap.as_secs_f64()
                );
            }
        }
        pauses.recent.back().filter(|pause| now - pause.end < self.dead_after).map(|pause| pause.start)
    }

    /// How much longer than `raft.node_dead_after` a silence may last, because this node keeps standing still.
    pub fn slack(&self) -> Duration {
        let pauses = self.pauses.lock();
        let longest = pauses.recent.iter().map(|pause| pause.end - pause.start).max();
        longest.filter(|_| pauses.recent.len() >= PAUSES_MIN).map_or(Duration::ZERO, |pause| SLACK_MAX.min(2 * pause))
    }

    /// Whether this process has just stood still, and so has not read the latest heartbeats.
    pub(super) fn has_just_paused(&self) -> bool {
        let pauses = self.pauses.lock();
        pauses.ticked.is_some_and(|ticked| ticked.elapsed() > self.dead_after / 2)
            || pauses.recent.back().is_some_and(|pause| pause.end.elapsed() < self.dead_after)
    }

    /// Whether `node` is alive, or was when this process began a pause that has just ended.
    pub fn is_presumed_alive(&self, node: NodeId) -> bool {
        let lived_at = |then| self.peers.read().get(&node).is_some_and(|peer| peer.lives_at(then, self.dead_after));
        self.is_alive(node) || self.tick().is_some_and(lived_at)
    }

    /// Whether `node` is presumed alive, or silent so briefly that it may only be paused.
    pub fn is_alive_or_paused(&self, node: NodeId) -> bool {
        self.is_presumed_alive(node) || self.liveness(node) == Liveness::Paused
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

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_may_be_paused_for_five_seconds_unless_its_process_has_ended() {
        let router = Router::new(NodeId(1), Duration::from_millis(500));
        let after_tenths = async |tenths: u32| {
            for _ in 0..tenths {
                advance(Duration::from_millis(100)).await;
                router.tick();
            }
            [2, 3].map(|node| router.is_alive_or_paused(NodeId(node)))
        };
        router.heard(NodeId(2), PeerState::default(), None);
        router.heard(NodeId(3), PeerState::default(), None);
        assert_eq!(after_tenths(10).await, [true, true]);

        router.refused(NodeId(3), Instant::now());
        assert_eq!(after_tenths(0).await, [true, false]);
        assert_eq!(after_tenths(39).await, [true, false]);
        assert_eq!(after_tenths(1).await, [false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_keeps_standing_still_waits_longer_until_it_is_calm() {
        const PAUSE: Duration = Duration::from_secs(1);
        let router = Router::new(NodeId(1), Duration::from_millis(500));
        let outlives_a_pause = async || {
            router.tick();
            router.heard(NodeId(2), PeerState::default(), None);
            advance(PAUSE).await;
            router.is_alive(NodeId(2))
        };
        for _ in 0..PAUSES_MIN {
            assert!(!outlives_a_pause().await);
        }
        assert!(outlives_a_pause().await && router.cluster_view().is_patient);

        for _ in 0..=CALM.as_millis() / 100 {
            router.tick();
            advance(Duration::from_millis(100)).await;
        }
        assert!(!outlives_a_pause().await && !router.cluster_view().is_patient);
    }
}
