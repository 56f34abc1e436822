//! Limits the rate of appends to learners over all groups of a node, so that catching up leaves room for clients.
//! Appends to voters and the controller's appends are never throttled. If no limit is configured, the copies of
//! automatic repairs and rebalances still share a default limit.
//! Invariant: requests pass in their order of arrival.

use std::collections::BTreeSet;
use std::time::Duration;

use model::GroupId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// After a pause, this much unused time may be spent at once.
const BURST: Duration = Duration::from_millis(50);
/// One request carries the bytes of this much time. A larger write would delay other commits on the learner's disk.
const STEP: Duration = Duration::from_millis(10);
/// A smaller request is not worth its sync.
const STEP_BYTES_MIN: u64 = 64 << 10;

/// A node's limits on the appends to learners.
pub(crate) struct Throttles {
    pub(crate) configured: Throttle,
    automatic: Throttle,
    /// The groups that an automatic repair or rebalance moves.
    automatic_groups: Mutex<BTreeSet<GroupId>>,
}

impl Throttles {
    /// `node_limit` is the limit in the node's settings; 0 is no limit.
    pub(crate) fn new(node_limit: u64) -> Self {
        Self { configured: Throttle::new(node_limit), automatic: Throttle::new(0), automatic_groups: Mutex::default() }
    }

    pub(crate) fn limit_automatic(&self, groups: BTreeSet<GroupId>, bytes_per_second: u64) {
        self.automatic.limit(bytes_per_second);
        *self.automatic_groups.lock() = groups;
    }

    /// The throttle that applies to the learners of `group`.
    pub(crate) fn of(&self, group: GroupId) -> &Throttle {
        let is_automatic =
            self.configured.bytes_per_second().is_none() && self.automatic_groups.lock().contains(&group);
        if is_automatic { &self.automatic } else { &self.configured }
    }
}

/// A rate that several learners share.
pub(crate) struct Throttle {
    /// The limit in the node's settings; 0 is no limit.
    node_limit: u64,
    /// The limit in the cluster's configs; 0 is no limit.
    cluster_limit: watch::Sender<u64>,
    /// The time until which earlier requests have used up the rate.
    spent_until: Mutex<Instant>,
}

impl Throttle {
    /// A `bytes_per_second` of 0 is no limit.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Throttle {
            node_limit: bytes_per_second,
            cluster_limit: watch::Sender::new(0),
            spent_until: Mutex::new(Instant::now()),
        }
    }

    /// Sets the cluster's limit; the lower of the two limits applies. A change releases all waiting requests, since
    /// their wait under the old limit could last days.
    pub(crate) fn limit(&self, bytes_per_second: u64) {
        self.cluster_limit.send_if_modified(|cluster_limit| {
            let is_new = *cluster_limit != bytes_per_second;
            if is_new {
                *cluster_limit = bytes_per_second;
                *self.spent_until.lock() = Instant::now();
            }
            is_new
        });
    }

    fn bytes_per_second(&self) -> Option<u64> {
        [self.node_limit, *self.cluster_limit.borrow()].into_iter().filter(|limit| *limit > 0).min()
    }

    /// The size limit of one request; `None` without a rate limit.
    pub(crate) fn step_bytes(&self) -> Option<usize> {
        let step = |limit: u64| (limit / (1_000 / STEP.as_millis() as u64)).max(STEP_BYTES_MIN);
        self.bytes_per_second().map(|limit| usize::try_from(step(limit)).unwrap_or(usize::MAX))
    }

    /// Waits until `bytes` more may be sent.
    pub(crate) async fn pass(&self, bytes: usize) {
        let mut cluster_limit = self.cluster_limit.subscribe();
        if let Some(bytes_per_second) = self.bytes_per_second().filter(|_| bytes > 0) {
            let turn = self.reserve(bytes, bytes_per_second);
            let _ = timeout_at(turn, cluster_limit.changed()).await;
        }
    }

    fn reserve(&self, bytes: usize, bytes_per_second: u64) -> Instant {
        let takes = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
        let now = Instant::now();
        let mut spent_until = self.spent_until.lock();
        let begin = (*spent_until).max(now.checked_sub(BURST).unwrap_or(now));
        *spent_until = begin + takes;
        begin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_throttle_keeps_its_rate_and_does_not_save_up_a_pause() {
        let throttle = Throttle::new(1_000_000);
        let start = Instant::now();
        for _ in 0..101 {
            throttle.pass(50_000).await;
        }
        let took = start.elapsed().as_secs_f64();
        assert!((4.9..5.1).contains(&took), "{took}");
        tokio::time::sleep(Duration::from_secs(60)).await;
        let start = Instant::now();
        for _ in 0..21 {
            throttle.pass(50_000).await;
        }
        assert!(start.elapsed() > Duration::from_millis(900), "a pause is not saved up");
    }

    #[tokio::test(start_paused = true)]
    async fn the_lower_of_two_limits_holds() {
        let throttle = Throttle::new(1_000_000);
        throttle.limit(100_000);
        let start = Instant::now();
        for _ in 0..11 {
            throttle.pass(50_000).await;
        }
        assert!((4.9..5.1).contains(&start.elapsed().as_secs_f64()), "{:?}", start.elapsed());
        throttle.limit(1);
        throttle.pass(50_000).await;
        let waits = async { tokio::join!(throttle.pass(50_000), async { throttle.limit(0) }) };
        tokio::time::timeout(Duration::from_secs(1), waits)
            .await
            .expect("a new limit holds for who waits under the old one");
        let start = Instant::now();
        for _ in 0..11 {
            throttle.pass(50_000).await;
        }
        assert!((0.4..1.1).contains(&start.elapsed().as_secs_f64()), "{:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_is_a_hundredth_of_a_second_but_worth_its_sync() {
        let steps = [0, 1_000, 100 << 20].map(|limit| Throttle::new(limit).step_bytes());
        assert_eq!(steps, [None, Some(64 << 10), Some(1 << 20)]);
    }

    #[tokio::test(start_paused = true)]
    async fn automatic_copies_have_a_default_limit_that_a_configured_one_replaces() {
        let throttles = Throttles::new(0);
        throttles.limit_automatic([GroupId(7)].into(), 1_000);
        let limits = || [7, 8].map(|group| throttles.of(GroupId(group)).bytes_per_second());
        assert_eq!(limits(), [Some(1_000), None]);
        throttles.configured.limit(5_000);
        assert_eq!(limits(), [Some(5_000); 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttle_without_a_limit_never_waits() {
        let start = Instant::now();
        Throttle::new(0).pass(usize::MAX).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
