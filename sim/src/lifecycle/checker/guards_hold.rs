//! C9: the automation starts no operation and no move against one of its guards. In particular, no outage shorter than
//! `repair.after.ms` copies anything if the node then stays up, and a rebalance needs a new or returned node, unless it
//! only spreads partitions across racks.
//!
//! The product learns of a change with a delay, so a step breaks this promise only if the *prohibition* that it ignores
//! has held for [`REACTION_TIME`]. Nothing is judged for that long after a change of the controller's leader or the
//! start of a process, because a command that was decided earlier may be committed then.

mod absences;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::automation::Policy;
use model::balance::{Move, RackLayout};
use model::controller::{OperationKind, OperationState};
use model::{GroupId, NodeId};

use self::absences::Absences;
use super::automatic_moves_safe::Step;
use super::loss_repaired::has_only_stranded_replicas;
use crate::lifecycle::tuning::{CONTROLLER_OUTAGE, POLL_INTERVAL, REACTION_TIME, SILENCE_TOLERANCE};
use crate::lifecycle::world::World;

const NAME: &str = "C9 GuardsHold";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Prohibition {
    Disabled,
    Upgrade,
    RepairCancelled,
    RebalanceCancelled,
    /// The controller was without a leader less than `repair.after.ms` ago.
    ControllerWasDown,
    /// The node has been down for less than `repair.after.ms`.
    NotLost(NodeId),
    ReplacementWaits(NodeId),
    OutOfService(NodeId),
    /// The node is silent and holds replicas, and its repair has not ended.
    Down(NodeId),
    /// The node's disk is more than 80% full.
    DiskFull(NodeId),
    /// No new or returned node has run for `rebalance.after.ms`.
    NoNewcomer,
}

#[derive(Default)]
pub struct GuardsHold {
    next_poll: Duration,
    /// Since when each prohibition has held.
    prohibitions: BTreeMap<Prohibition, Duration>,
    /// When each host last heard a node, directly or through another node.
    last_heard: BTreeMap<u32, BTreeMap<NodeId, Duration>>,
    absences: Absences,
    /// The host that leads the controller, and since when it has done so.
    leader: Option<(u32, Duration)>,
    /// When any node last knew a working leader of the controller.
    last_led: Duration,
    controller_returned: Option<Duration>,
    /// The nodes that may lack their share. The epoch tells a new node from a removed one with the same id.
    newcomers: BTreeSet<NodeId>,
    known_epochs: BTreeSet<u64>,
    /// The tokens of the automatic operations whose end has been seen.
    ended: BTreeSet<u64>,
}

impl GuardsHold {
    pub fn look(&mut self, world: &mut World, steps: &[Step]) {
        for step in steps {
            if let Some(ignored) = self.ignored_prohibition(world, step).filter(|_| self.is_steady(world)) {
                let Step { operation, started } = step;
                world.violate(format!("{NAME}: {:?} starts {started:?} despite {ignored:?}", operation.kind));
            }
        }

        let now = world.now();
        if now < self.next_poll || world.layout.delays.is_none() {
            return;
        }
        self.next_poll = now + POLL_INTERVAL;
        self.follow_nodes(world);
        self.follow_newcomers(world);
        let current = self.current_prohibitions(world).into_iter();
        self.prohibitions = current.map(|one| (one, self.prohibitions.get(&one).copied().unwrap_or(now))).collect();
    }

    fn is_steady(&self, world: &World) -> bool {
        let is_old = |since: Duration| world.now() >= since + REACTION_TIME;
        let mut starts =
            world.gateways().into_iter().filter_map(|host| Some(world.host(host).run.as_ref()?.running_since));
        self.leader.is_some_and(|(_, since)| is_old(since)) && starts.all(is_old) && !world.recovery.is_unfinished
    }

    fn ignored_prohibition(&self, world: &World, step: &Step) -> Option<Prohibition> {
        use Prohibition::*;
        let rack = |node: NodeId| world.image.nodes.get(&node).map(|node| node.rack.clone());
        let is_new = step.started.is_none();
        let applies = |prohibition: Prohibition| match (step.operation.kind, prohibition) {
            (_, Disabled | Upgrade) => true,
            (OperationKind::Repair(lost), NotLost(node) | ReplacementWaits(node) | OutOfService(node)) => node == lost,
            (OperationKind::Repair(lost), Down(node)) => {
                let mut rack_mates = world.image.nodes.keys().filter(|mate| rack(**mate) == rack(lost));
                let is_rack_lost = rack_mates.all(|mate| self.down_for(world, *mate) > Duration::ZERO);
                node != lost && !(is_rack_lost && rack(node) == rack(lost))
            }
            (OperationKind::Repair(_), ControllerWasDown | RepairCancelled) => true,
            (OperationKind::AutomaticRebalance, Down(_) | RebalanceCancelled) => true,
            (OperationKind::AutomaticRebalance, NoNewcomer) => {
                is_new && !step.operation.moves.iter().all(|one| spreads(world, one))
            }
            (OperationKind::AutomaticRebalance, DiskFull(node)) => {
                is_new && step.operation.moves.iter().any(|one| one.targets().any(|target| target == node))
            }
            _ => false,
        };
        let lasting = self.prohibitions.iter().filter(|(_, since)| world.now() >= **since + REACTION_TIME);
        lasting.map(|(prohibition, _)| *prohibition).find(|prohibition| applies(*prohibition))
    }

    fn follow_nodes(&mut self, world: &World) {
        let now = world.now();
        let mut hears: BTreeMap<u32, BTreeSet<NodeId>> = BTreeMap::new();
        let mut is_led = false;
        for host in world.gateways() {
            world.host(host).machine.view().on_its_clock(|handles| {
                hears.insert(host, world.image.nodes.keys().copied().filter(|node| handles.is_alive(*node)).collect());
                is_led |= handles.controller().is_some();
            });
        }
        self.absences.follow(world, &hears);
        for (host, direct) in &hears {
            let witnesses = direct.iter().filter_map(|node| hears.get(&world.host_of(node.0)?));
            let heard = witnesses.flatten().chain(direct);
            self.last_heard.entry(*host).or_default().extend(heard.map(|node| (*node, now)));
        }

        let leader = world.leader_of(GroupId::CONTROLLER).filter(|_| is_led);
        self.leader = leader.map(|host| self.leader.filter(|(known, _)| *known == host).unwrap_or((host, now)));
        if is_led {
            if now >= self.last_led + CONTROLLER_OUTAGE && !self.last_led.is_zero() {
                self.controller_returned = Some(now);
            }
            self.last_led = now;
        }
    }

    /// How long the controller's leader has not heard of `node`.
    fn silence(&self, world: &World, node: NodeId) -> Duration {
        let heard = self.leader.and_then(|(host, _)| self.last_heard.get(&host)?.get(&node));
        (world.now() - heard.copied().unwrap_or_default()).saturating_sub(POLL_INTERVAL)
    }

    fn down_for(&self, world: &World, node: NodeId) -> Duration {
        self.absences.down_for(world.now(), node, self.silence(world, node))
    }

    fn follow_newcomers(&mut self, world: &World) {
        let image = &world.image;
        for node in image.nodes.values() {
            // A recovery can bring back an older version of the metadata.
            let is_new = self.known_epochs.insert(node.epoch) && !image.topics.is_empty();
            if is_new || world.recovery.is_unfinished {
                self.newcomers.insert(node.id);
            }
        }

        for operation in image.operations.values().filter(|operation| !self.ended.contains(&operation.token)) {
            let targets = operation.moves.iter().flat_map(|one| one.targets());
            let is_complete = operation.state == OperationState::Finished && operation.note.is_empty();
            match operation.kind {
                OperationKind::Repair(node) => self.newcomers.extend([node]),
                OperationKind::AutomaticRebalance if is_complete => {
                    self.newcomers = &self.newcomers - &targets.collect()
                }
                OperationKind::AutomaticRebalance => self.newcomers.extend(targets),
                _ => {}
            }
        }
        self.ended.extend(image.operations.values().filter(|one| one.state.is_end()).map(|one| one.token));
    }

    fn current_prohibitions(&self, world: &World) -> Vec<Prohibition> {
        let image = &world.image;
        let policy = Policy::of(image);
        let is_within = |time: Duration, limit: Duration| time + SILENCE_TOLERANCE < limit;
        let uptime = |node: &NodeId| Some(world.now() - world.host(world.host_of(node.0)?).run.as_ref()?.running_since);
        let is_due = |node: &NodeId| uptime(node).is_some_and(|time| !is_within(time, policy.rebalance_after));
        let levels =
            world.gateways().into_iter().filter_map(|host| Some(world.handles(host)?.peers.directory().formats()));

        let mut facts = vec![
            (Prohibition::Disabled, !policy.is_enabled),
            (Prohibition::Upgrade, levels.map(|formats| formats.storage).collect::<BTreeSet<_>>().len() > 1),
            (Prohibition::RepairCancelled, image.automation().repair_cancelled_ms.is_some()),
            (Prohibition::RebalanceCancelled, image.automation().rebalance_cancelled_ms.is_some()),
            (
                Prohibition::ControllerWasDown,
                self.controller_returned.is_some_and(|since| is_within(world.now() - since, policy.repair_after)),
            ),
            (Prohibition::NoNewcomer, !self.newcomers.iter().any(is_due)),
        ];
        for node in image.nodes.keys().copied().filter(|_| self.leader.is_some()) {
            let silence = self.silence(world, node);
            let is_lost = !is_within(self.down_for(world, node), policy.repair_after);
            let is_given_up = is_lost && has_repair_ended(world, node);
            let host = world.host_of(node.0);
            let unready = host.filter(|_| !silence.is_zero()).and_then(|host| world.unready_reason(host));
            let disk = host.and_then(|host| world.handles(host)?.disk_space());
            facts.extend([
                (Prohibition::NotLost(node), !is_lost),
                (
                    Prohibition::ReplacementWaits(node),
                    unready.is_some_and(|why| why.contains("still being moved away")),
                ),
                (Prohibition::OutOfService(node), image.duty(node).is_some()),
                (Prohibition::Down(node), !silence.is_zero() && image.is_used(node) && !is_given_up),
                (Prohibition::DiskFull(node), disk.and_then(|disk| disk.used_percent()) > Some(80)),
            ]);
        }
        facts.into_iter().filter(|(_, holds)| *holds).map(|(prohibition, _)| prohibition).collect()
    }
}

fn spreads(world: &World, one: &Move) -> bool {
    let layout = RackLayout::new(world.image.nodes.values().map(|node| (node.id, node.rack.as_deref())));
    layout.crowding(&one.to) < layout.crowding(&one.from)
}

fn has_repair_ended(world: &World, node: NodeId) -> bool {
    let mut ended = world.image.operations.values().rev().filter(|operation| operation.state.is_end());
    let last = ended.find(|operation| operation.kind == OperationKind::Repair(node));
    // A repair from before the node got its share back belongs to another outage.
    let last = last.filter(|_| world.image.automation().newcomers.contains(&node));
    last.is_some_and(|repair| matches!(repair.state, OperationState::Finished | OperationState::Failed))
        || has_only_stranded_replicas(world, node)
}
