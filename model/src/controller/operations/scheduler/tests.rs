//! Runs operations on a real controller machine while their target nodes pause, fill up or die.

use super::*;
use crate::balance::{Carrier, Piece};
use crate::controller::{
    AlterReplicas, Command, ControllerMachine, CreateTopics, DeleteTopics, NewTopic, Operate, OperationState, Placing,
    Registration, ReplicaChange, ReportReplicas, Terms, TopicRef, Wanted,
};
use crate::ids::{PartitionIndex, StoreId, TopicId};
use crate::machine::{At, Out};

const PARTITIONS: i32 = 20;

/// Five nodes. The first three hold all partitions of the topic `t`.
struct World {
    machine: ControllerMachine,
    index: u64,
    states: BTreeMap<u32, TargetState>,
}

impl World {
    fn new() -> Self {
        let mut world = World { machine: ControllerMachine::new(), index: 0, states: BTreeMap::new() };
        for id in 1..=5 {
            let store = StoreId(u64::from(id));
            let registration = Registration { id: NodeId(id), store, listeners: BTreeMap::new(), rack: None };
            world.apply(Command::RegisterNode(registration));
        }
        let assignments = (0..PARTITIONS).map(|index| (index, nodes([1, 2, 3]))).collect();
        let topic = NewTopic { assignments, ..NewTopic::named("t", TopicId([1; 16])) };
        world.apply(Command::CreateTopics(CreateTopics { topics: vec![topic], validate_only: false, auto: false }));
        world
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        self.machine.apply(At { index: self.index, term: 1, leader_ts: 0 }, command, &mut Out::default());
    }

    /// Starts an operation that moves each of these partitions from node 3 to `target`.
    fn start(&mut self, kind: OperationKind, indexes: std::ops::Range<i32>, target: impl Fn(i32) -> u32) {
        let one = |index: i32| Move {
            topic: "t".to_owned(),
            index: PartitionIndex(index),
            from: nodes([1, 2, 3]),
            to: nodes([1, 2, target(index)]),
            bytes: 1,
        };
        let moves = indexes.map(one).collect();
        self.apply(Command::Operate(Operate::Start { token: self.index, kind, moves, total: 0 }));
    }

    fn reassign(&mut self, index: PartitionIndex, to: Vec<NodeId>) {
        let changes = vec![ReplicaChange { topic: "t".to_owned(), index, revision: None, to: Wanted::On(to) }];
        let what = Placing::AlterReplicas(AlterReplicas { changes, may_change_count: true });
        self.apply(Command::Place { terms: Terms::default(), what });
    }

    fn fleet(&self) -> Fleet {
        let image = self.machine.image();
        let mut fleet = Fleet::default();
        for node in image.nodes.keys() {
            let takes = !self.states.contains_key(&node.0);
            fleet.nodes.insert(*node, Carrier { rack: None, takes, leaves: image.duty(*node).is_some(), leads: true });
        }
        for index in (0..PARTITIONS).map(PartitionIndex) {
            let replicas = nodes([1, 2, 3]);
            let well = replicas.iter().copied().collect();
            fleet.pieces.push(Piece { topic: "t".to_owned(), index, bytes: 1, replicas, well, ..Piece::default() });
        }
        fleet
    }

    /// Carries out one round with a new scheduler, as a new leader of the controller would.
    fn round(&mut self, id: u64) -> Round {
        let image = self.machine.image();
        let state_of = |node: NodeId| self.states.get(&node.0).copied().unwrap_or(TargetState::Ready);
        let mut scheduler = Scheduler::new(&image, state_of);
        let operation = &image.operations[&id];
        let fleet = scheduler.needs_fleet(operation).then(|| self.fleet());
        let round = scheduler.round(operation, fleet);

        for one in round.starts.values() {
            self.reassign(one.index, one.to.clone());
        }
        self.apply(Command::Operate(Operate::Progress(Progress { id, ..round.progress.clone() })));
        assert!(self.changing() <= MOVES_AT_ONCE, "{round:?}");
        round
    }

    fn changing(&self) -> usize {
        let image = self.machine.image();
        image.topics.values().flat_map(|topic| &topic.partitions).filter(|partition| partition.is_changing).count()
    }

    /// Finishes the reassignments whose nodes are all ready.
    fn finish_copies(&mut self) {
        let image = self.machine.image();
        for partition in image.topics.values().flat_map(|topic| &topic.partitions) {
            if partition.wanted().all(|replica| !self.states.contains_key(&replica.node().0)) {
                let voters = partition.wanted().collect();
                let report = ReportReplicas { group: partition.group, revision: partition.revision, voters };
                self.apply(Command::ReportReplicas(report));
            }
        }
    }

    /// Runs the operation for longer than its moves need.
    fn run(&mut self, id: u64) -> Standing {
        for _ in 0..PARTITIONS {
            self.round(id);
            self.finish_copies();
        }
        self.round(id).standing
    }

    fn replicas_on(&self, node: u32) -> usize {
        self.machine.image().groups_of_node(NodeId(node)).count()
    }
}

fn nodes(ids: [u32; 3]) -> Vec<NodeId> {
    ids.map(NodeId).to_vec()
}

#[test]
fn a_move_needs_a_majority_of_its_new_nodes_to_start() {
    let mut world = World::new();
    world.start(OperationKind::Decommission(NodeId(3)), 0..1, |_| 4);
    world.states.extend([(1, TargetState::Down), (2, TargetState::Down)]);
    assert_eq!(world.round(1).progress.note, "waiting because node 2 is down");

    world.states.insert(2, TargetState::Leaving);
    let note = "skipped 1 move(s) because node 2 is decommissioned: t-0. Start the operation again for a new plan";
    assert_eq!(world.round(1).standing, Standing::Failed(note.to_owned()));
}

#[test]
fn moves_wait_for_a_target_that_is_down_or_full_and_then_continue() {
    for (state, why) in [(TargetState::Down, "is down"), (TargetState::Full, "has too little disk space")] {
        let mut world = World::new();
        world.start(OperationKind::Rebalance, 0..PARTITIONS, |_| 4);
        assert_eq!(world.round(1).starts.len(), MOVES_AT_ONCE);

        world.states.insert(4, state);
        let progress = Progress { note: format!("waiting because node 4 {why}"), ..Progress::default() };
        assert_eq!(world.round(1), Round { progress, ..Round::default() });

        world.states.clear();
        assert_eq!(world.run(1), Standing::Complete(String::new()));
        assert_eq!(world.replicas_on(4), 20);
    }
}

#[test]
fn a_rebalance_finishes_its_other_moves_and_names_those_to_a_lost_target() {
    let mut world = World::new();
    world.start(OperationKind::Rebalance, 0..PARTITIONS, |index| if index % 10 == 0 { 4 } else { 5 });
    world.round(1);
    world.states.insert(4, TargetState::Lost);

    let note = "skipped 2 move(s) because node 4 has been down for 5 minutes: t-0, t-10. Start the operation again \
                for a new plan";
    assert_eq!(world.run(1), Standing::Failed(note.to_owned()));
    assert_eq!(world.replicas_on(5), 18);
    assert_eq!(world.machine.image().operations[&1].finished, 18);
}

#[test]
fn an_operation_fails_when_copies_to_a_lost_target_block_all_others() {
    let mut world = World::new();
    world.start(OperationKind::Rebalance, 0..9, |index| if index < 8 { 4 } else { 5 });
    world.round(1);
    world.states.insert(4, TargetState::Lost);

    let Standing::Failed(note) = world.round(1).standing else { panic!("the operation continues") };
    assert!(note.contains("skipped 1 move(s) because no further move could start: t-8"), "{note}");
    assert!(note.contains("skipped 8 move(s) because node 4"), "{note}");
}

#[test]
fn a_decommission_replaces_a_lost_target_within_the_limit_on_moves() {
    let mut world = World::new();
    world.start(OperationKind::Decommission(NodeId(3)), 0..PARTITIONS, |_| 4);
    world.round(1);
    world.states.insert(4, TargetState::Lost);

    assert_eq!(world.round(1).starts.len(), MOVES_AT_ONCE);
    assert_eq!(world.run(1), Standing::Complete(String::new()));
    assert_eq!([3, 4, 5].map(|node| world.replicas_on(node)), [0, 0, 20]);
}

#[test]
fn the_copies_of_a_paused_operation_count_toward_the_limit() {
    let mut world = World::new();
    world.start(OperationKind::Rebalance, 0..5, |_| 4);
    world.round(1);
    world.apply(Command::Operate(Operate::Steer { id: 1, to: OperationState::Paused, note: String::new() }));

    world.start(OperationKind::Move, 5..PARTITIONS, |_| 5);
    assert_eq!(world.round(2).starts.len(), MOVES_AT_ONCE - 5);
}

#[test]
fn reassigned_and_deleted_partitions_are_listed_and_are_no_failure() {
    let mut world = World::new();
    world.start(OperationKind::Rebalance, 0..2, |_| 4);
    world.reassign(PartitionIndex(1), nodes([1, 2, 5]));
    assert_eq!(world.round(1).standing, Standing::Unfinished);

    world.apply(Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Name("t".to_owned())] }));
    let note = "2 partition(s) were deleted or reassigned meanwhile: t-0, t-1";
    assert_eq!(world.round(1).standing, Standing::Complete(note.to_owned()));
}

#[test]
fn a_move_yields_to_a_later_operation_that_undoes_it() {
    let mut world = World::new();
    world.start(OperationKind::Rebalance, 0..1, |_| 4);
    world.round(1);
    let back = Move {
        topic: "t".to_owned(),
        index: PartitionIndex(0),
        from: nodes([1, 2, 4]),
        to: nodes([1, 2, 3]),
        bytes: 1,
    };
    world.apply(Command::Operate(Operate::Start { token: 99, kind: OperationKind::Move, moves: vec![back], total: 0 }));
    world.round(2);

    let note = "1 partition(s) were deleted or reassigned meanwhile: t-0".to_owned();
    assert_eq!(world.round(1).standing, Standing::Complete(note));
    assert_eq!(world.run(2), Standing::Complete(String::new()));
    assert_eq!(world.replicas_on(4), 0);
}
