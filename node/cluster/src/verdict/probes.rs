//! Tests the link to every other node with a request that is larger than one packet, which detects MTU problems. The
//! response carries that node's report on its own health. A node whose port for inter-node traffic is blocked receives
//! no heartbeats, so these responses are its only source of such reports.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use model::NodeId;
use model::planted::{self, Bug};
use node_base::router::{ProgressReport, Router};
use node_peer::peer::link::Failure;
use node_peer::peer::messages::decode_progress;
use node_peer::peer::{LARGE_PROBE_BYTES, Peers, SMALL_PROBE_BYTES};

use super::ROUND_INTERVAL;
use super::overdue::Wait;

/// Each health check (two per second) sends a probe. To save traffic, only one in this many probes is large.
const LARGE_PROBE_EVERY: u64 = 4;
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
    /// Only a response advances to the next size of probe, so small probes cannot hide the loss of large ones.
    responses: u64,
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
            self.0.entry(node).or_default().advance(node, peers, router);
        }
        self.0.iter().filter(|(_, probe)| probe.silent_rounds >= UNREACHABLE_ROUNDS).map(|(node, _)| *node).collect()
    }

    /// The nodes whose response to a probe is overdue, each with the number of health checks.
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
    fn advance(&mut self, node: NodeId, peers: &Peers, router: &Router) {
        self.silent_rounds = self.silent_rounds.saturating_add(1);
        if let Some(report) = self.take_response() {
            self.silent_rounds = 0;
            self.responses += 1;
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
        self.for_response.advance(self.silent_rounds == 0, ping);
        self.for_heartbeat.advance(router.is_alive(node) || planted::is(Bug::BlockedPortIgnored), ping);

        let is_connected = peers.format(node).is_some();
        if is_connected && self.in_flight.is_none() {
            let is_large = self.responses.is_multiple_of(LARGE_PROBE_EVERY);
            self.in_flight = Some(peers.probe(node, if is_large { LARGE_PROBE_BYTES } else { SMALL_PROBE_BYTES }));
        }
    }

    fn take_response(&mut self) -> Option<ProgressReport> {
        let result = self.in_flight.as_mut()?.now_or_never()?;
        self.in_flight = None;
        decode_progress(&result.ok()?).ok()
    }
}
