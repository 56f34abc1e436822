//! Collects the cluster state needed to plan rebalances and decommissions, and checks whether a node can stop safely.
//!
//! The planning algorithms are pure functions in `model::balance`. This file supplies their input: the nodes with their
//! disk space, and the partitions with their sizes and in-sync replicas. It changes nothing in the cluster. If a node
//! does not respond, the partition sizes that other nodes report are used.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::balance::{self, Carrier, Disks, Fleet, Move, Piece, Plan, Risk};
use model::controller::operations::MoveState;
use model::controller::{Duty, Image};
use model::planted::{self, Bug};
use model::{GroupId, NodeId, PartitionIndex, limits};
use node_peer::rpc::requests::{Sizes, Traffic};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::traffic::TrafficMeter;
use crate::leadership::backlog::{self, CutLinks, Measurement};
use crate::metadata::placement::is_exclusive;
use crate::{Base, Leaders, LocalReplicas, Nodes};

/// Kafka's name for the controller's log. Operators see this name if stopping a node would cost the controller its
/// majority.
const CONTROLLER: &str = "__cluster_metadata";
/// How long the sizes of the logs are reused to tell small moves from large ones.
const SIZES_LIFETIME: Duration = Duration::from_secs(2);

/// The bytes of each log, as last collected.
struct RecentSizes {
    collected_at: Instant,
    bytes: Arc<BTreeMap<GroupId, u64>>,
}

/// What a manual rebalance evens out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rebalancing {
    /// The replicas and their bytes, and then the number of preferred leaders.
    Replicas,
    /// Only the number of preferred leaders, which copies no data.
    Leaders,
    /// The bytes per second that each node receives as a leader, which copies no data.
    Traffic,
    /// The replicas, by the rules of an automatic rebalance, so that an operator can see its plan in advance.
    AsAutomatic,
}

fn group_of(image: &Image, piece: &Piece) -> Option<GroupId> {
    match image.any_topic(&piece.topic) {
        Some(topic) => Some(topic.partition(piece.index)?.group),
        None => (piece.topic == CONTROLLER).then_some(GroupId::CONTROLLER),
    }
}

/// Returns the replica copies that will still consume disk space, so that a new plan does not count that space as free:
/// running reassignments and rebuilds, and reassignments that an operator has planned but that have not started.
fn unfinished_copies(image: &Image) -> Vec<Move> {
    let mut moves = Vec::new();
    for topic in image.topics.values() {
        for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
            if partition.is_changing {
                let kept = partition.wanted().filter(|replica| !partition.adding.contains(replica));
                let from = kept.map(|replica| replica.node()).collect();
                let to = partition.wanted().map(|replica| replica.node()).collect();
                moves.push(Move { topic: topic.name.clone(), index, from, to, bytes: 0 });
            }
        }
    }

    let manual = image.open_operations().filter(|operation| !operation.kind.is_automatic());
    for (_, one) in manual.flat_map(|operation| operation.left()) {
        if image.move_state(one) == MoveState::Waiting {
            moves.push(one.clone());
        }
    }
    moves
}

/// Returns the Raft groups of the partitions that an automatic repair or rebalance is copying now.
fn automatic_copies(image: &Image) -> BTreeSet<GroupId> {
    let moves = image.automatic_operation().into_iter().flat_map(|operation| operation.left()).map(|(_, one)| one);
    let copying = moves.filter(|one| image.move_state(one) == MoveState::Copying);
    copying.filter_map(|one| Some(image.any_topic(&one.topic)?.partition(one.index)?.group)).collect()
}

/// Computes which replicas and leaderships should move to spread them evenly over the nodes, and which partitions would
/// lose their majority if a node stopped. Changes nothing.
#[derive(Clone)]
pub struct Planner {
    base: Arc<Base>,
    nodes: Nodes,
    replicas: LocalReplicas,
    leaders: Leaders,
    traffic: TrafficMeter,
    recent_sizes: Arc<Mutex<Option<RecentSizes>>>,
}

impl Planner {
    pub(crate) fn new(base: Arc<Base>, nodes: Nodes, replicas: LocalReplicas, leaders: Leaders) -> Self {
        Self { traffic: TrafficMeter::new(base.clone()), base, nodes, replicas, leaders, recent_sizes: Arc::default() }
    }

    pub fn traffic(&self) -> &TrafficMeter {
        &self.traffic
    }

    /// Collects each node's rack and disk space, and each partition's size and in-sync replicas, to plan replica moves
    /// from. A running node with a hung disk or a broken network counts as down. A partition that an automatic
    /// operation is copying counts as already moved, so that a manual plan may move it again.
    pub async fn fleet(&self) -> Fleet {
        let image = self.base.image();
        let sizes = self.sizes().await;
        let works = |node: &NodeId| self.base.is_alive(*node) && !self.base.router.verdicts().of(*node).has_failed();
        let alive: BTreeSet<NodeId> = image.nodes.keys().copied().filter(works).collect();
        let carrier = |node: &model::controller::Node| {
            let duty = image.duty(node.id);
            let rack = node.rack.clone();
            let takes = alive.contains(&node.id);
            Carrier { rack, takes, leaves: duty == Some(Duty::Leaving), leads: duty.is_none() }
        };
        let nodes = image.nodes.values().map(|node| (node.id, carrier(node))).collect();

        let automatic = automatic_copies(&image);
        let now_ms = self.base.clock.wall_ms();
        let mut pieces = Vec::new();
        for topic in image.topics.values() {
            for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                let replicas: Vec<NodeId> = partition.wanted().map(|replica| replica.node()).collect();
                let behind = self.replicas.behind(partition.group);
                let is_automatic = automatic.contains(&partition.group);
                let is_copy = |node: NodeId| is_automatic && partition.adding.iter().any(|new| new.node() == node);
                let well = |node: &NodeId| alive.contains(node) && (!behind.contains(node) || is_copy(*node));
                pieces.push(Piece {
                    topic: topic.name.clone(),
                    index,
                    bytes: sizes.get(&partition.group).copied().unwrap_or(0),
                    well: replicas.iter().copied().filter(well).collect(),
                    replicas,
                    is_changing: partition.is_changing && !is_automatic,
                    traffic: 0,
                    is_pinned: image.automation().pins.contains(&partition.group),
                    was_moved_for_traffic: image.automation().was_moved_for_traffic(partition.group, now_ms),
                });
            }
        }

        let mut fleet =
            Fleet { nodes, pieces, disks: Disks::new(self.base.disk_spaces()), replicas_per_node_max: None };
        fleet.count_copies(&unfinished_copies(&image));
        fleet
    }

    /// Asks all nodes for the sizes of their replicas, and returns the largest size in bytes for each Raft group. A
    /// smaller replica may just be lagging.
    async fn sizes(&self) -> BTreeMap<GroupId, u64> {
        let mut sizes = BTreeMap::new();
        for (group, bytes) in self.base.call_all(Sizes {}).await.into_iter().flatten() {
            let known = sizes.entry(group).or_insert(0);
            *known = bytes.max(*known);
        }
        sizes
    }

    /// Like [`Self::sizes`], for a caller that asks several times a second.
    pub(super) async fn recent_sizes(&self) -> Arc<BTreeMap<GroupId, u64>> {
        if let Some(recent) = self.recent_sizes.lock().as_ref()
            && recent.collected_at.elapsed() < SIZES_LIFETIME
        {
            return recent.bytes.clone();
        }

        let bytes = Arc::new(self.sizes().await);
        *self.recent_sizes.lock() = Some(RecentSizes { collected_at: Instant::now(), bytes: bytes.clone() });
        bytes
    }

    /// Computes the reassignments that spread replicas, leaders or traffic evenly over the nodes, without starting
    /// them.
    pub async fn plan_rebalance(&self, what: Rebalancing) -> Plan {
        let (mut fleet, traffic) = tokio::join!(self.lasting_fleet(), self.base.call_all(Traffic {}));
        let traffic: BTreeMap<GroupId, u64> = traffic.into_iter().flatten().collect();
        let image = self.base.image();
        for piece in &mut fleet.pieces {
            piece.traffic = group_of(&image, piece).and_then(|group| traffic.get(&group)).copied().unwrap_or(0);
        }

        let mut plan = match what {
            Rebalancing::Replicas => balance::plan(&fleet),
            Rebalancing::Leaders => balance::plan_leaders(&fleet),
            Rebalancing::AsAutomatic => return balance::plan_automatic(&fleet),
            Rebalancing::Traffic => return balance::plan_traffic(&fleet),
        };
        // So far the plan assumes that each partition is led by its preferred leader. After a restart or a drain that
        // is not true, so add the transfers back to the preferred leaders.
        let handovers = self.handovers(&plan.moves);
        plan.moves.extend(handovers);
        for node in self.nodes.list() {
            plan.before.entry(node.id).or_default().leaders = node.leads;
        }
        plan
    }

    /// Plans a leadership transfer for each partition whose preferred leader is ready to lead but does not. Skips
    /// partitions that are being reassigned or are in `planned`.
    fn handovers(&self, planned: &[Move]) -> Vec<Move> {
        let image = self.base.image();
        let planned: BTreeSet<_> = planned.iter().map(|one| (&one.topic, one.index)).collect();
        let mut moves = Vec::new();
        for topic in image.topics.values() {
            for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                let is_moving = partition.is_changing || planned.contains(&(&topic.name, index));
                if is_moving || self.leaders.better_leader(&image, partition).is_none() {
                    continue;
                }
                let leader = self.base.leader(partition.group).node;
                let to = partition.nodes();
                let mut from = to.clone();
                from.sort_by_key(|node| Some(*node) != leader);
                moves.push(Move { topic: topic.name.clone(), index, from, to, bytes: 0 });
            }
        }
        moves
    }

    /// Returns the running reassignments that are not part of a rebalance, partition move or decommission, such as
    /// those started with Kafka's AlterPartitionReassignments.
    pub async fn external_moves(&self) -> Vec<Move> {
        let fleet = self.fleet().await;
        let image = self.base.image();
        let of_operations = image.open_operations().flat_map(|operation| operation.left());
        let of_operations: BTreeSet<_> = of_operations.map(|(_, one)| (&one.topic, one.index)).collect();
        let is_other = |piece: &&Piece| piece.is_changing && !of_operations.contains(&(&piece.topic, piece.index));
        let as_move = |piece: &Piece| {
            let partition = image.any_topic(&piece.topic)?.partition(piece.index)?;
            let from = partition.before().map(|replica| replica.node()).collect();
            let bytes = piece.bytes * partition.adding.difference(&partition.removing).count() as u64;
            Some(Move { topic: piece.topic.clone(), index: piece.index, from, to: piece.replicas.clone(), bytes })
        };
        fleet.pieces.iter().filter(is_other).filter_map(as_move).collect()
    }

    /// Returns the partitions, including the controller's log, that would lose their majority if `node` stopped now. A
    /// replica does not count toward the majority if it lags far behind its leader, or if its node is stopping, has
    /// failed, is not ready or does not respond. Nor does a replica on a drained node, which may stop at any time.
    pub async fn stop_risks(&self, node: NodeId) -> Vec<Risk> {
        let (mut fleet, controller, nodes) =
            tokio::join!(self.lasting_fleet(), self.controller_piece(), self.nodes.list_with_state());
        fleet.pieces.extend(controller);

        let image = self.base.image();
        let mut remaining = BTreeSet::new();
        let mut cuts = CutLinks::new();
        for other in nodes {
            let is_ready = other.state.is_some_and(|state| state.not_ready.is_none());
            let may_stop = other.id == node || image.duty(other.id) == Some(Duty::Drained);
            if !may_stop && is_ready && !self.base.router.verdicts().of(other.id).has_failed() {
                remaining.insert(other.id);
            }
            cuts.insert(other.id, other.cut_from);
        }

        // If the node to be stopped has a hung disk or a broken network, skip the check for lagging followers. It may
        // still be their leader, and cannot be relied on to report their progress.
        let verdict = self.base.router.verdicts().of(node);
        let checks_backlogs = !verdict.has_failed() && !planted::is(Bug::BacklogIgnored);
        self.restore_voters(&image, &mut fleet);
        let mut measurements = Vec::new();
        fleet.pieces.retain(|piece| piece.replicas.contains(&node));
        for piece in &mut fleet.pieces {
            piece.well = backlog::connected(&(&piece.well & &remaining), &cuts);
            // An idle Raft group sleeps (stops its heartbeats) only while all its live replicas have the whole log, so
            // a sleeping group has no backlog to measure.
            if checks_backlogs
                && backlog::has_majority(piece)
                && let Some(group) = group_of(&image, piece)
                && self.base.router.raft(group).is_none_or(|raft| !raft.is_asleep())
            {
                measurements.push(Measurement::new(group, piece));
            }
        }
        backlog::measure(measurements, &cuts, |group| self.leaders.quorum(group)).await;

        // A node that has taken itself out of service after a failure already helps no partition to commit, so waiting
        // for other replicas before it stops would protect nothing.
        let mut risks = balance::quorum_lost(&fleet, node);
        risks.retain(|risk| risk.is_unavoidable || !verdict.is_out_of_service);
        risks
    }

    /// Describes each partition that an automatic operation is copying by its original replicas. Those form its
    /// majority until the new replicas have caught up.
    fn restore_voters(&self, image: &Image, fleet: &mut Fleet) {
        let copying = automatic_copies(image);
        for piece in &mut fleet.pieces {
            let group = group_of(image, piece).filter(|group| copying.contains(group));
            if let Some(partition) = group.and_then(|group| image.placed(group)) {
                piece.replicas = partition.before().map(|replica| replica.node()).collect();
                piece.well =
                    &piece.replicas.iter().copied().collect::<BTreeSet<_>>() - &self.replicas.behind(partition.group);
            }
        }
    }

    /// Collects the nodes and partitions to plan an automatic repair or rebalance. A node receives no replicas if it is
    /// not ready to serve clients, or is near `limits.partitions_max`.
    pub(crate) async fn ready_fleet(&self) -> Fleet {
        let (mut fleet, nodes) = tokio::join!(self.lasting_fleet(), self.nodes.list_with_state());
        // A tenth of the limit stays free, so that clients can still create topics and queues.
        let limit = self.base.config.limits.partitions_max.min(limits::REPLICAS_PER_NODE_MAX);
        fleet.replicas_per_node_max = Some(limit - limit / 10);
        for node in nodes {
            if let Some(carrier) = fleet.nodes.get_mut(&node.id) {
                carrier.takes &= node.state.is_some_and(|state| state.not_ready.is_none());
            }
        }
        fleet
    }

    /// Collects the nodes and partitions to plan with, except exclusive AMQP queues. Those never move to another node,
    /// and are deleted when their client disconnects.
    async fn lasting_fleet(&self) -> Fleet {
        let mut fleet = self.fleet().await;
        let image = self.base.image();
        fleet.pieces.retain(|piece| !is_exclusive(&image, &piece.topic));
        fleet
    }

    /// Describes the controller's Raft group as if it were a partition, so that the same check tells whether stopping a
    /// node costs it its majority. If its leader does not respond, no replica counts as in sync.
    async fn controller_piece(&self) -> Option<Piece> {
        let known = self.base.router.controller()?.status_now();
        let quorum = self.leaders.quorum(GroupId::CONTROLLER).await.ok();
        let voters = quorum.iter().flat_map(|quorum| &quorum.members).filter(|member| member.votes);
        let well: BTreeSet<NodeId> =
            voters.clone().filter(|member| self.base.is_alive(member.node)).map(|member| member.node).collect();
        let reported: Vec<NodeId> = voters.map(|member| member.node).collect();
        let replicas =
            if reported.is_empty() { known.voters.iter().map(|voter| voter.node()).collect() } else { reported };
        let topic = CONTROLLER.to_owned();
        let index = PartitionIndex(0);
        Some(Piece { topic, index, replicas, well, ..Piece::default() })
    }
}
