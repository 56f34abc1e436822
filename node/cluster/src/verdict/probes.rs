//! Tests the link to every other node with a request that is larger than one packet, which detects MTU problems. The
//! response carries that node's report on its own health. A node whose port for inter-node traffic is blocked receives
//! no heartbeats, so these responses are its only source of such reports.
//!
//! Probes are rare while all links work. An overdue response on any link, to a probe or to an append, makes every node
//! test all its links at once.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use model::NodeId;
use model::planted::{self, Bug};
use node_base::router::{ProgressReport, Router};
use node_peer::peer::link::Failure;
use node_peer::peer::messages::decode_progress;
use node_peer::peer::{Peers, Traffic};

use super::ROUND_INTERVAL;
use super::overdue::{Message, Wait};

/// How many health checks (two per second) this node waits after another node's response before it tests that link
/// again, unless a response is overdue on any link.
const PAUSE_ROUNDS: u32 = 3;
/// A node counts as unreachable after this many health checks (two per second) without a response to a probe.
const UNREACHABLE_ROUNDS: u32 = 10;

#[derive(Default)]
pub(super) struct Probes(BTreeMap<NodeId, Probe>);

#[derive(Default)]
struct Probe {
    /// The request that is testing the link to a node. It needs no timeout of its own, because the transport fails all
    /// requests on a connection that stays silent.
    in_flight: Option<BoxFuture<'static, Result<Bytes, Failure>>>,
    silent_rounds: u32,
    /// The sample of the previous health check.
    traffic: Traffic,
    for_response: Wait,
    for_heartbeat: Wait,
}

impl Probes {
    /// Tests the links to the other nodes without blocking, and returns the nodes that have not responded for five
    /// seconds. Call it exactly once per health check, because it measures time by counting its calls.
    pub(super) fn advance(&mut self, peers: &Peers, router: &Router) -> BTreeSet<NodeId> {
        let members: BTreeSet<NodeId> = peers.directory().members().iter().map(|member| member.node).collect();
        self.0.retain(|node, _| members.contains(node));
        for node in members.into_iter().filter(|node| *node != router.node()) {
            self.0.entry(node).or_default().observe(node, peers, router);
        }

        let reports_overdue = |node| router.verdicts().report(node).is_some_and(|report| !report.overdue.is_empty());
        let is_urgent = !self.overdue_responses().is_empty() || self.0.keys().copied().any(reports_overdue);
        for (&node, probe) in &mut self.0 {
            let is_connected = peers.format(node).is_some();
            if is_connected && probe.in_flight.is_none() && (is_urgent || probe.silent_rounds >= PAUSE_ROUNDS) {
                probe.in_flight = Some(peers.probe(node));
            }
        }
        self.0.iter().filter(|(_, probe)| probe.silent_rounds >= UNREACHABLE_ROUNDS).map(|(node, _)| *node).collect()
    }

    /// The nodes whose response is overdue, each with the number of health checks.
    pub(super) fn overdue_responses(&self) -> BTreeMap<NodeId, u32> {
        let waits = self.0.iter().map(|(node, probe)| (*node, probe.for_response.overdue_rounds()));
        waits.filter(|(_, rounds)| *rounds > 0).collect()
    }

    /// The nodes whose heartbeats are overdue, each with the number of health checks.
    pub(super) fn overdue_heartbeats(&self) -> BTreeMap<NodeId, u32> {
        let waits = self.0.iter().map(|(node, probe)| (*node, probe.for_heartbeat.overdue_rounds()));
        waits.filter(|(_, rounds)| *rounds > 0).collect()
    }
}

impl Probe {
    fn observe(&mut self, node: NodeId, peers: &Peers, router: &Router) {
        self.silent_rounds = self.silent_rounds.saturating_add(1);
        if let Some(report) = self.take_response() {
            self.silent_rounds = 0;
            // Use the health report in the probe's response only if the node's heartbeats do not arrive, because they
            // carry a more recent one.
            if !router.is_alive(node) {
                router.verdicts().record(node, report);
            }
        }
        if (planted::is(Bug::LargePacketLossIgnored) && router.reaches(node))
            || (planted::is(Bug::BlockedPortIgnored) && router.is_alive(node))
        {
            self.silent_rounds = 0;
        }

        let ping = peers.round_trips.slowest(node, ROUND_INTERVAL);
        let response = self.check_response(peers.traffic(node));
        self.for_response.advance(response, ping);
        let is_heard = router.is_alive(node) || planted::is(Bug::BlockedPortIgnored);
        self.for_heartbeat.advance(if is_heard { Message::Arrived } else { Message::Missing }, ping);
    }

    /// An append that has waited since the previous health check counts as a missing response. If its cause is a slow
    /// disk, the probe that follows is answered.
    fn check_response(&mut self, traffic: Traffic) -> Message {
        let previous = std::mem::replace(&mut self.traffic, traffic);
        let is_append_late = traffic.oldest_append.is_some() && traffic.oldest_append == previous.oldest_append;
        let is_awaited = is_append_late || self.in_flight.is_some() || self.silent_rounds > PAUSE_ROUNDS;
        // A rate limit can drop the probes of a flooded link without delaying the pings.
        let carries_large_requests = traffic.large_requests_answered > previous.large_requests_answered;

        if self.silent_rounds == 0 {
            Message::Arrived
        } else if is_awaited && !carries_large_requests {
            Message::Missing
        } else {
            Message::NotNeeded
        }
    }

    fn take_response(&mut self) -> Option<ProgressReport> {
        let result = self.in_flight.as_mut()?.now_or_never()?;
        self.in_flight = None;
        decode_progress(&result.ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_missing_if_a_probe_or_an_append_is_late_and_no_large_request_passes() {
        let mut probe = Probe::default();
        let mut check = |silent_rounds, oldest_append, large_requests_answered| {
            probe.silent_rounds = silent_rounds;
            probe.check_response(Traffic { oldest_append, large_requests_answered })
        };
        assert_eq!(check(1, None, 0), Message::NotNeeded);
        assert_eq!(check(2, Some(7), 0), Message::NotNeeded, "the append may have just been sent");
        assert_eq!(check(3, Some(7), 0), Message::Missing);
        assert_eq!(check(0, Some(7), 0), Message::Arrived, "the append waits for a disk");
        assert_eq!(check(PAUSE_ROUNDS + 1, None, 0), Message::Missing);
        assert_eq!(check(PAUSE_ROUNDS + 2, None, 1), Message::NotNeeded);
    }
}
