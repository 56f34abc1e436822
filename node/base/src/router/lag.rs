//! Which followers are in sync, by Kafka's rule (`replica.lag.time.max.ms`): those that recently held the leader's
//! whole log. The distance in entries does not count, since under load every follower is a few behind.
//! A follower that is new to its leader, or has been silent, gets no such allowance for a large backlog: it is out of
//! sync if it still lacks entries that were committed at the previous check.
//! Pure. Callers check separately whether a node is alive.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::planted::{self, Bug};
use model::{NodeId, ReplicaId};
use tokio::time::Instant;

/// A follower that has not responded for this long must show again that it keeps up.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a leader remembers of its followers, for one term.
#[derive(Default)]
pub struct Lag {
    term: u64,
    /// The commit index at the previous check.
    committed: Option<u64>,
    followers: BTreeMap<NodeId, Follower>,
}

struct Follower {
    /// The end of the leader's log at an earlier check, and the time of that check. The follower must reach it next.
    goal: (u64, Instant),
    /// When the follower held all that the leader had.
    caught_up: Instant,
    /// Whether the follower has been without a backlog in this term, and since it was last silent.
    has_kept_up: bool,
}

impl Lag {
    pub fn is_of(&self, term: u64) -> bool {
        self.term == term
    }

    /// Updates the followers' progress, and returns those that are out of sync. `max` is the time that they may lag.
    pub fn update(
        &mut self,
        metrics: &raft::Metrics,
        now: Instant,
        max: Duration,
        is_far_behind: impl Fn(ReplicaId) -> bool,
    ) -> BTreeSet<NodeId> {
        if self.term != metrics.status.term || !metrics.status.is_leader {
            *self = Lag { term: metrics.status.term, ..Lag::default() };
        }
        let end = metrics.last.unwrap_or(0);
        let leader = metrics.status.leader;
        let followers = metrics.matched.iter().filter(|(replica, _)| Some(replica.node()) != leader);
        let followers: BTreeMap<NodeId, _> = followers.map(|(replica, at)| (replica.node(), (replica, *at))).collect();
        self.followers.retain(|node, _| followers.contains_key(node));
        let committed_before = std::mem::replace(&mut self.committed, metrics.committed);
        let mut with_backlog = Vec::new();
        for (node, (replica, matched)) in followers {
            let new = Follower { goal: (end, now), caught_up: now, has_kept_up: false };
            let follower = self.followers.entry(node).or_insert(new);
            let (goal, set) = follower.goal;
            let ago = metrics.heard_ago.get(replica).copied().flatten();
            let heard = ago.and_then(|ago| now.checked_sub(ago)).unwrap_or(follower.caught_up);
            if matched.unwrap_or(0) >= goal {
                let reached = if matched.unwrap_or(0) >= end { now } else { set };
                follower.caught_up = follower.caught_up.max(reached.min(heard));
                follower.goal = (end, now);
            }

            if ago.is_none_or(|ago| ago >= SILENCE_TIMEOUT) {
                follower.has_kept_up = false;
            } else if !follower.has_kept_up && committed_before.is_some() {
                follower.has_kept_up = matched >= committed_before || !is_far_behind(*replica);
                if !follower.has_kept_up && !planted::is(Bug::BacklogIgnored) {
                    with_backlog.push(node);
                }
            }
        }
        let late = |follower: &Follower| now.duration_since(follower.caught_up) > max;
        let late = self.followers.iter().filter(|(_, follower)| late(follower)).map(|(node, _)| *node);
        // Learners are still catching up.
        late.chain(with_backlog).chain(metrics.status.learners.iter().map(|learner| learner.node())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: Duration = Duration::from_secs(30);

    /// Node 1 leads `term` with a log that ends at `end`; nodes 2 and 3 hold so much of it.
    fn metrics(term: u64, end: u64, second: u64, third: u64) -> raft::Metrics {
        let replica = |node| ReplicaId::new(NodeId(node), 1);
        let status = raft::Status { leader: Some(NodeId(1)), term, is_leader: true, ..raft::Status::default() };
        let matched = [(1, 0), (2, second), (3, third)].map(|(node, at)| (replica(node), Some(at)));
        let heard_ago = [1, 2, 3].map(|node| (replica(node), Some(Duration::ZERO))).into();
        raft::Metrics { status, last: Some(end), matched: matched.into(), heard_ago, ..raft::Metrics::default() }
    }

    #[test]
    fn always_a_little_behind_is_in_sync_and_standing_still_is_not() {
        let mut lag = Lag::default();
        let start = Instant::now();
        for second in 0..100 {
            let end = 1_000 * (second + 1);
            let behind =
                lag.update(&metrics(7, end, end - 900, 500), start + Duration::from_secs(second), MAX, |_| false);
            let expected = if second > 30 { vec![NodeId(3)] } else { vec![] };
            assert_eq!(behind.into_iter().collect::<Vec<_>>(), expected, "second {second}");
        }
    }

    #[test]
    fn a_follower_that_falls_back_more_and_more_is_not_in_sync() {
        let mut lag = Lag::default();
        let start = Instant::now();
        let behind: Vec<_> = (0..100)
            .map(|second| {
                lag.update(
                    &metrics(7, 1_000 * second, 500 * second, 1_000 * second),
                    start + Duration::from_secs(second),
                    MAX,
                    |_| false,
                )
            })
            .collect();
        assert!(behind[30].is_empty() && behind[99] == BTreeSet::from([NodeId(2)]), "{behind:?}");
    }

    #[test]
    fn a_silent_follower_is_not_in_sync_though_the_log_is_idle() {
        let mut lag = Lag::default();
        let start = Instant::now();
        assert!(lag.update(&metrics(7, 50, 50, 50), start, MAX, |_| false).is_empty());
        let later = start + Duration::from_secs(40);
        let mut silent = metrics(7, 50, 50, 50);
        silent.heard_ago.insert(ReplicaId::new(NodeId(2), 1), Some(Duration::from_secs(35)));
        silent.heard_ago.insert(ReplicaId::new(NodeId(3), 1), None);
        assert_eq!(lag.update(&silent, later, MAX, |_| false), BTreeSet::from([NodeId(2), NodeId(3)]));
        assert!(lag.update(&metrics(7, 50, 50, 50), later, MAX, |_| false).is_empty());
    }

    #[test]
    fn a_follower_that_catches_up_is_in_sync_again_and_stays_so_on_an_idle_log() {
        let mut lag = Lag::default();
        let start = Instant::now();
        let mut update = |second, metrics| lag.update(&metrics, start + Duration::from_secs(second), MAX, |_| false);
        assert!(update(0, metrics(7, 50, 10, 50)).is_empty());
        assert_eq!(update(60, metrics(7, 50, 49, 50)), BTreeSet::from([NodeId(2)]));
        assert!(update(61, metrics(7, 50, 50, 50)).is_empty());
        assert!(update(1_000, metrics(7, 50, 50, 50)).is_empty());
        assert!(update(1_001, metrics(8, 90, 50, 50)).is_empty(), "a new term begins anew");
    }

    #[test]
    fn a_backlog_counts_early_only_after_an_election_or_a_silence() {
        let mut lag = Lag::default();
        let now = Instant::now();
        let mut is_behind = |end: u64, third: u64, silence: Duration| {
            let mut metrics = raft::Metrics { committed: Some(end), ..metrics(7, end, end, third) };
            metrics.heard_ago.insert(ReplicaId::new(NodeId(3), 1), Some(silence));
            lag.update(&metrics, now, MAX, |_| true).contains(&NodeId(3))
        };
        assert!(!is_behind(100, 10, Duration::ZERO), "one check cannot tell a backlog from load");
        assert!(is_behind(200, 90, Duration::ZERO));
        assert!(!is_behind(300, 200, Duration::ZERO), "the follower has reached the previous commit index");
        assert!(!is_behind(400, 210, Duration::ZERO), "ordinary lag");
        assert!(!is_behind(500, 210, SILENCE_TIMEOUT));
        assert!(is_behind(600, 220, Duration::ZERO));
    }
}
