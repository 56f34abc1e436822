//! Measures the round-trip time to each other node, with a ping that accompanies every heartbeat.
//! The estimate is the shortest recent sample, which is the one that load on the two nodes has delayed least.
//! It decides how appends are batched (`log::linger`). The slowest recent sample tells the node's verdict whether a
//! link is congested. No guarantee depends on either.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use model::{NodeId, ReplicaId};
use parking_lot::RwLock;
use tokio::time::{Instant, timeout};

use super::Peers;
use super::frame::{Frame, Kind, Service};

/// The number of recent pings that count.
const SAMPLES: usize = 8;
const PING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct RoundTrips(RwLock<BTreeMap<NodeId, Pings>>);

/// The recent pings of one node.
#[derive(Default)]
struct Pings {
    /// Newest first. A failed ping is `None`.
    samples: [Option<Duration>; SAMPLES],
    recorded_at: Option<Instant>,
}

impl RoundTrips {
    fn record(&self, node: NodeId, sample: Option<Duration>) {
        let mut nodes = self.0.write();
        let pings = nodes.entry(node).or_default();
        pings.samples.rotate_right(1);
        pings.samples[0] = sample;
        pings.recorded_at = Some(Instant::now());
    }

    /// The round-trip time to `node`; `None` for this node, and for a node that answers no pings.
    pub fn of_node(&self, node: NodeId) -> Option<Duration> {
        self.0.read().get(&node)?.samples.iter().flatten().min().copied()
    }

    /// The slowest of the recent pings of `node`. `None` if one has failed, or if none was answered `within` this time.
    pub fn slowest(&self, node: NodeId, within: Duration) -> Option<Duration> {
        let nodes = self.0.read();
        let pings = nodes.get(&node)?;
        if pings.recorded_at?.elapsed() > within || pings.samples.contains(&None) {
            return None;
        }
        pings.samples.iter().flatten().max().copied()
    }

    /// The time that a leader on this node needs to reach a majority of `voters`; zero if that is not known.
    pub fn of_quorum(&self, voters: &BTreeSet<ReplicaId>) -> Duration {
        let mut followers: Vec<Duration> = voters.iter().filter_map(|voter| self.of_node(voter.node())).collect();
        followers.sort_unstable();
        followers.into_iter().take(voters.len() / 2).max().unwrap_or_default()
    }
}

/// Sends a ping, which is a probe without padding, during the call. The future records the result.
pub(super) fn ping(peers: &Peers, node: NodeId) -> impl Future<Output = ()> + Send {
    let request =
        Frame { kind: Kind::Request, service: Service::Probe, id: 0, group: 0, head: Bytes::new(), body: Vec::new() };
    let pair = peers.pair(node);
    let sent_at = Instant::now();
    let response = pair.control.is_up().then(|| pair.control.request(request));
    async move {
        let is_answered = match response {
            Some(response) => matches!(timeout(PING_TIMEOUT, response).await, Ok(Ok(_))),
            None => false,
        };
        peers.round_trips.record(node, is_answered.then(|| sent_at.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: Duration = Duration::from_millis(1);
    const FAR: Duration = Duration::from_millis(30);

    #[test]
    fn the_nearest_majority_that_responds_decides_and_slow_samples_do_not() {
        let voters = |count: u32| -> BTreeSet<_> { (1..=count).map(|node| ReplicaId::new(NodeId(node), 1)).collect() };
        let round_trips = RoundTrips::default();
        assert_eq!(round_trips.of_quorum(&voters(3)), Duration::ZERO);

        for (node, sample) in [(2, NEAR), (2, 9 * FAR), (3, FAR), (4, 2 * FAR), (5, 2 * FAR)] {
            round_trips.record(NodeId(node), Some(sample));
        }
        assert_eq!([1, 3, 5].map(|count| round_trips.of_quorum(&voters(count))), [Duration::ZERO, NEAR, FAR]);

        for _ in 0..SAMPLES {
            round_trips.record(NodeId(2), None);
        }
        assert_eq!(round_trips.of_quorum(&voters(3)), FAR);
    }

    #[tokio::test(start_paused = true)]
    async fn the_slowest_ping_is_known_only_while_all_pings_are_answered() {
        let round_trips = RoundTrips::default();
        let slowest = || round_trips.slowest(NodeId(2), PING_TIMEOUT / 2);
        for _ in 1..SAMPLES {
            round_trips.record(NodeId(2), Some(NEAR));
        }
        assert_eq!(slowest(), None, "the link is too new");
        round_trips.record(NodeId(2), Some(FAR));
        assert_eq!(slowest(), Some(FAR));

        tokio::time::advance(PING_TIMEOUT).await;
        assert_eq!(slowest(), None, "the latest pings have not returned");
        round_trips.record(NodeId(2), None);
        round_trips.record(NodeId(2), Some(NEAR));
        assert_eq!(slowest(), None, "a ping has failed");
    }
}
