//! Decides on the metadata of a real controller machine. This file has the fixture, the policy, and the priority of a
//! repair over a rebalance.

mod leftovers;
mod newcomers;
mod rebalance;
mod repair;
mod spread;

use super::*;
use crate::balance::{Carrier, DiskSpace, Disks, Piece, Shortage, Why};
use crate::controller::{
    AlterConfigs, AlterReplicas, Automate, Command, ConfigResource, ControllerMachine, CreateTopics, Duty,
    FeatureUpdate, FirstLevel, NewTopic, Operate, Outcome, Placing, Progress, Registration, ReplicaChange,
    ReportReplicas, STORAGE_VERSION, Terms, UpdateFeatures, Wanted,
};
use crate::ids::{PartitionIndex, StoreId, TopicId};
use crate::level::Level;
use crate::machine::{At, Out};
use crate::named::Named;

const MIB: u64 = 1 << 20;
const PARTITION_BYTES: u64 = 100 * MIB;
const HOUR: u64 = 3_600;
const SLOW: Presence = Presence::Heard { working_for: Some(secs(HOUR)), healthy_for: None };
const FAILED: Presence = Presence::Heard { working_for: None, healthy_for: None };

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn healthy(seconds: u64) -> Presence {
    Presence::Heard { working_for: Some(secs(seconds)), healthy_for: Some(secs(seconds)) }
}

fn silent(seconds: u64) -> Presence {
    Presence::Silent(secs(seconds))
}

fn nodes<T: FromIterator<NodeId>>(ids: &[u32]) -> T {
    ids.iter().copied().map(NodeId).collect()
}

/// A move of the topic `t` that copies one replica.
fn copy(index: i32, from: [u32; 3], to: [u32; 3]) -> Move {
    let index = PartitionIndex(index);
    Move { topic: "t".to_owned(), index, from: nodes(&from), to: nodes(&to), bytes: PARTITION_BYTES }
}

/// The guard that says why partition 0 alone cannot move.
fn no_plan(why: Why) -> Guard {
    Guard::NoPlan { count: 1, example: Stay { topic: "t".to_owned(), index: PartitionIndex(0), why } }
}

/// A cluster, and what the controller's leader observes of it. Every command must succeed.
#[derive(Clone)]
struct World {
    machine: ControllerMachine,
    seen: Observation,
}

impl World {
    /// Healthy nodes with ids from 1. Each character of `racks` is the rack of a node, or `-` for none.
    fn new(level: Level, racks: &str) -> Self {
        let seen = Observation { now_ms: 1 << 40, controller_led_for: secs(HOUR), ..Observation::default() };
        let first =
            FirstLevel { level: level.number(), security: Vec::new(), streams: false, configs: Default::default() };
        let mut world = World { machine: ControllerMachine::new(), seen }.apply(Command::Begin(Named(first)));
        for (id, rack) in (1..).zip(racks.chars()) {
            world = world.register(id, (rack != '-').then(|| rack.to_string()));
        }
        world
    }

    /// Four nodes, of which node 1 has been silent for exactly `repair.after.ms`.
    fn with_lost_node() -> Self {
        World::new(Level::V7, "----").topic(&[[1, 2, 3], [2, 3, 4]]).seeing(1, silent(900))
    }

    /// Three nodes with four partitions, and the empty node 4, which has been healthy for exactly `rebalance.after.ms`.
    fn with_newcomer() -> Self {
        let partitions = [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]];
        World::new(Level::V7, "---").topic(&partitions).register(4, None).seeing(4, healthy(600))
    }

    fn apply(mut self, command: Command) -> Self {
        let at = At { index: self.machine.image().version + 1, term: 1, leader_ts: self.seen.now_ms };
        let outcome = self.machine.apply(at, command, &mut Out::default()).outcome;
        let is_ok = match &outcome {
            Outcome::Node(result) | Outcome::Operation(result) => result.is_ok(),
            Outcome::Created(results) => results.iter().all(Result::is_ok),
            Outcome::Each(results) => results.iter().all(Result::is_ok),
            _ => false,
        };
        assert!(is_ok, "{outcome:?}");
        self
    }

    fn register(self, id: u32, rack: Option<String>) -> Self {
        let registration = Registration { id: NodeId(id), store: StoreId(id.into()), listeners: BTreeMap::new(), rack };
        self.apply(Command::RegisterNode(registration)).seeing(id, healthy(HOUR))
    }

    /// Creates the topic `t` on these nodes, without pins.
    fn topic(self, partitions: &[[u32; 3]]) -> Self {
        self.named_topic("t", partitions)
    }

    /// The first letter of `name` must be unique.
    fn named_topic<const REPLICAS: usize>(self, name: &str, partitions: &[[u32; REPLICAS]]) -> Self {
        let assignments = (0..).zip(partitions).map(|(index, on)| (index, nodes(on))).collect();
        let topics = vec![NewTopic { assignments, ..NewTopic::named(name, TopicId([name.as_bytes()[0]; 16])) }];
        let world = self.apply(Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false }));
        let pins = world.machine.image().automation().pins.clone();
        world.automate(Automate::Unpin(pins))
    }

    fn set(self, key: &str, value: &str) -> Self {
        let mut configs = self.machine.image().settings.cluster.clone();
        configs.insert(key.to_owned(), value.to_owned());
        let changes = vec![(ConfigResource::Cluster, configs)];
        self.apply(Command::AlterConfigs(AlterConfigs { changes, validate_only: false }))
    }

    fn finalize(self) -> Self {
        let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: Level::V7.number(), may_lower: false };
        self.apply(Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }))
    }

    fn automate(self, command: Automate) -> Self {
        self.apply(Command::Operate(Operate::Automate(Named(command))))
    }

    fn manual(self, kind: OperationKind, moves: Vec<Move>) -> Self {
        let token = self.machine.image().version;
        self.apply(Command::Operate(Operate::Start { token, kind, moves, total: 0 }))
    }

    fn drain(self, node: u32) -> Self {
        self.manual(OperationKind::Drain(NodeId(node)), Vec::new())
    }

    fn decommission(self, node: u32) -> Self {
        self.manual(OperationKind::Decommission(NodeId(node)), Vec::new())
    }

    fn steer(self, id: u64, to: OperationState) -> Self {
        self.apply(Command::Operate(Operate::Steer { id, to, note: String::new() }))
    }

    fn withdraw(self, id: u64) -> Self {
        let withdrawal = self.machine.image().operations[&id].withdrawal(String::new());
        self.apply(Command::Operate(withdrawal))
    }

    /// Starts the reassignment of a move, as the controller's leader does.
    fn reassign(self, one: &Move) -> Self {
        self.alter(one.index, Wanted::On(one.to.clone()))
    }

    fn alter(self, index: PartitionIndex, to: Wanted) -> Self {
        let revision = self.machine.image().topic("t").unwrap().partition(index).map(|known| known.revision);
        let change = ReplicaChange { topic: "t".to_owned(), index, revision, to };
        let what = Placing::AlterReplicas(AlterReplicas { changes: vec![change], may_change_count: false });
        self.apply(Command::Place { terms: Terms::default(), what })
    }

    /// Starts the operation that the automation has decided on.
    fn start(self) -> Self {
        let token = self.machine.image().version;
        match self.decide() {
            Decision::Start(Task::Repair(node), moves) => self.automate(Automate::Repair { token, node, moves }),
            Decision::Start(Task::Rebalance(newcomers), moves) => {
                self.automate(Automate::Rebalance { token, newcomers, moves })
            }
            other => panic!("nothing starts: {other:?}"),
        }
    }

    /// Carries out all moves of an operation, and ends it.
    fn finish(mut self, id: u64) -> Self {
        let operation = self.machine.image().operations[&id].clone();
        for one in &operation.moves {
            self = self.reassign(one);
            let image = self.machine.image();
            let partition = image.topic("t").unwrap().partition(one.index).unwrap();
            let voters = partition.wanted().collect();
            let report = ReportReplicas { group: partition.group, revision: partition.revision, voters };
            self = self.apply(Command::ReportReplicas(report));
        }

        let progress = Progress { id, done: (0..operation.total).collect(), ..Progress::default() };
        self.apply(Command::Operate(Operate::Progress(progress))).steer(id, OperationState::Finished)
    }

    fn seeing(mut self, node: u32, presence: Presence) -> Self {
        self.seen.nodes.insert(NodeId(node), presence);
        self
    }

    fn led_for(mut self, seconds: u64) -> Self {
        self.seen.controller_led_for = secs(seconds);
        self
    }

    fn upgrading(mut self) -> Self {
        self.seen.is_upgrading = true;
        self
    }

    /// Changes only the wall clock.
    fn later(mut self, seconds: i64) -> Self {
        self.seen.now_ms += seconds * 1_000;
        self
    }

    /// The fleet in which the replicas of all working nodes are in sync, and the disks have no limits.
    fn fleet(&self) -> Fleet {
        let image = self.machine.image();
        let works = |node: &NodeId| matches!(self.seen.nodes[node], Presence::Heard { working_for: Some(_), .. });
        let mut fleet = Fleet::default();
        for (id, node) in &image.nodes {
            let duty = image.duty(*id);
            let leaves = duty == Some(Duty::Leaving);
            fleet
                .nodes
                .insert(*id, Carrier { rack: node.rack.clone(), takes: works(id), leaves, leads: duty.is_none() });
        }

        for topic in image.topics.values() {
            for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                let replicas: Vec<NodeId> = partition.wanted().map(|replica| replica.node()).collect();
                fleet.pieces.push(Piece {
                    topic: topic.name.clone(),
                    index,
                    bytes: PARTITION_BYTES,
                    well: replicas.iter().copied().filter(works).collect(),
                    replicas,
                    is_changing: partition.is_changing,
                    is_pinned: image.automation().pins.contains(&partition.group),
                    ..Piece::default()
                });
            }
        }
        fleet
    }

    fn decide(&self) -> Decision {
        self.decide_with(|_| {})
    }

    /// Decides in two steps, as the controller's leader does. `change` edits the fleet of the second step.
    fn decide_with(&self, change: impl FnOnce(&mut Fleet)) -> Decision {
        let image = self.machine.image();
        let situation = Situation::new(&image, &self.seen);
        let first = situation.decide(None);
        if !matches!(first, Decision::NeedsFleet(_)) {
            return first;
        }

        let mut fleet = self.fleet();
        change(&mut fleet);
        situation.decide(Some(&fleet))
    }

    /// Decides while node 4 has a disk of 1,000 MiB, with this much free space and a reserve of 10 MiB.
    fn decide_with_free_mib(&self, free_mib: u64) -> Decision {
        let disk = DiskSpace {
            free_bytes: free_mib * MIB,
            size_bytes: 1_000 * MIB,
            reserve_bytes: 10 * MIB,
            ..DiskSpace::default()
        };
        self.decide_with(|fleet| fleet.disks = Disks::new(BTreeMap::from([(NodeId(4), disk)])))
    }

    /// The restraint of the first operation.
    fn restraint(&self) -> Option<Restraint> {
        let image = self.machine.image();
        Situation::new(&image, &self.seen).restraint(&image.operations[&1])
    }
}

/// Why one partition does not fit on node 4.
fn no_space(free_mib: u64, reserve_mib: u64) -> Why {
    Why::NoSpace(Shortage {
        node: NodeId(4),
        needed_bytes: PARTITION_BYTES,
        free_bytes: free_mib * MIB,
        reserve_bytes: reserve_mib * MIB,
    })
}

#[test]
fn the_automation_is_on_in_a_new_cluster_and_off_in_an_upgraded_one() {
    let new = || World::new(Level::V7, "---");
    let old = || World::new(Level::V6, "---");
    let cases = [
        ("new", new(), true),
        ("new and paused", new().set(AUTOMATION, "false"), false),
        ("not finalized", old(), false),
        ("finalized", old().finalize(), false),
        ("finalized and enabled", old().finalize().set(AUTOMATION, "true"), true),
    ];
    for (name, world, is_enabled) in cases {
        let expected = Policy { is_enabled, repair_after: secs(900), rebalance_after: secs(600) };
        assert_eq!(Policy::of(&world.machine.image()), expected, "{name}");
    }
}

#[test]
fn the_delays_accept_one_second_and_more() {
    let image = World::new(Level::V7, "---").set(REPAIR_AFTER, "1000").set(REBALANCE_AFTER, "2000").machine.image();
    assert_eq!(Policy::of(&image), Policy { is_enabled: true, repair_after: secs(1), rebalance_after: secs(2) });

    for key in [REPAIR_AFTER, REBALANCE_AFTER] {
        let changes = vec![(ConfigResource::Cluster, BTreeMap::from([(key.to_owned(), "999".to_owned())]))];
        let alter = Command::AlterConfigs(AlterConfigs { changes, validate_only: false });
        let outcome = alter.try_on(&mut Image::clone(&image));
        assert!(matches!(&outcome, Outcome::Each(results) if results[0].is_err()), "{key}: {outcome:?}");
    }
}

#[test]
fn the_fleet_is_requested_only_for_a_task_that_passes_its_guards() {
    let without_fleet = |world: World| Situation::new(&world.machine.image(), &world.seen).decide(None);
    let repair = || Task::Repair(NodeId(1));
    assert_eq!(without_fleet(World::with_lost_node()), Decision::NeedsFleet(repair()));
    assert_eq!(without_fleet(World::with_lost_node().upgrading()), Decision::Wait(repair(), Guard::Upgrade));
    assert_eq!(without_fleet(World::with_lost_node().seeing(1, healthy(0))), Decision::Idle);
    assert_eq!(without_fleet(World::with_newcomer()), Decision::NeedsFleet(Task::Rebalance(nodes(&[4]))));
}

#[test]
fn a_repair_that_can_start_preempts_an_automatic_rebalance() {
    let balancing = World::with_newcomer().start();
    let early = balancing.clone().seeing(1, silent(899));
    assert_eq!(early.decide(), Decision::Wait(Task::Repair(NodeId(1)), Guard::Delay(secs(1))));
    assert_eq!(early.restraint(), Some(Restraint::Wait(Guard::Unhealthy(NodeId(1)))));

    let due = balancing.seeing(1, silent(900));
    assert_eq!(due.decide(), Decision::Preempt(1, NodeId(1)));

    let repairing = due.withdraw(1).start();
    assert_eq!(repairing.machine.image().operations[&2].kind, OperationKind::Repair(NodeId(1)));
    assert_eq!(repairing.decide(), Decision::Running(2));
}

#[test]
fn only_one_automatic_operation_runs_and_a_retry_gets_the_same_one() {
    let image = World::with_lost_node().start().machine.image();
    let answer = |command| {
        let outcome = Command::Operate(Operate::Automate(Named(command))).try_on(&mut Image::clone(&image));
        let Outcome::Operation(result) = outcome else { panic!("{outcome:?}") };
        result.map_err(|error| error.message)
    };
    let token = image.operations[&1].token;
    let moves = || vec![copy(0, [1, 2, 3], [4, 2, 3])];
    let rejected = Err("the automatic operation 1 is in progress".to_owned());

    assert_eq!(answer(Automate::Repair { token, node: NodeId(1), moves: moves() }), Ok(1));
    assert_eq!(answer(Automate::Repair { token: token + 1, node: NodeId(2), moves: moves() }), rejected);
    assert_eq!(answer(Automate::Rebalance { token: token + 1, newcomers: nodes(&[4]), moves: moves() }), rejected);
}

#[test]
fn a_cancellation_holds_back_the_same_task_for_an_hour() {
    for world in [World::with_lost_node(), World::with_newcomer()] {
        let start = world.decide();
        let Decision::Start(task, _) = start.clone() else { panic!("{start:?}") };
        let held = |seconds| Decision::Wait(task.clone(), Guard::Cancelled(secs(seconds)));
        let running = world.start();
        let cancelled = || running.clone().steer(1, OperationState::Cancelled);

        assert_eq!(cancelled().decide(), held(HOUR));
        assert_eq!(cancelled().later(3_599).decide(), held(1));
        assert_eq!(cancelled().later(3_600).decide(), start);
        assert_eq!(cancelled().later(-3_600).decide(), start, "a wrong clock recorded the cancellation");
        assert_eq!(cancelled().automate(Automate::LiftHolds).decide(), start);
        assert_eq!(running.clone().withdraw(1).decide(), start);
    }
}

#[test]
fn the_delay_begins_again_after_a_failure() {
    for (world, delay) in [(World::with_lost_node(), 900), (World::with_newcomer(), 600)] {
        let start = world.decide();
        let Decision::Start(task, _) = start.clone() else { panic!("{start:?}") };
        let failed = world.start().steer(1, OperationState::Failed);
        assert_eq!(failed.decide(), Decision::Wait(task, Guard::Failed(1, secs(delay))));
        assert_eq!(failed.later(delay as i64).decide(), start);
    }
}

#[test]
fn a_cancellation_does_not_hold_back_other_tasks() {
    let holds = |world: World| {
        let image = world.steer(1, OperationState::Cancelled).machine.image();
        (image.automation().repair_cancelled_ms, image.automation().rebalance_cancelled_ms)
    };
    assert_eq!(holds(World::with_lost_node().start()), (Some(1 << 40), None));
    assert_eq!(holds(World::with_newcomer().start()), (None, Some(1 << 40)));
    assert_eq!(holds(World::with_newcomer().manual(OperationKind::Rebalance, Vec::new())), (None, None));
}
