//! Runs operations on a real controller machine while their target nodes pause, fill up or die.

use super::*;
use crate::balance::{Carrier, Piece};
use crate::controller::{
    AlterReplicas, Automate, Command, ControllerMachine, CreateTopics, DeleteTopics, FeatureUpdate, NewTopic, Operate,
    OperationState, Placing, Registration, ReplicaChange, ReportReplicas, STORAGE_VERSION, Terms, TopicRef,
    UpdateFeatures, Wanted,
};
use crate::ids::{PartitionIndex, StoreId, TopicId};
use crate::level::Level;
use crate::limits::SMALL_MOVES_AT_ONCE;
use crate::machine::{At, Out};
use crate::named::Named;

const PARTITIONS: i32 = 20;
const LARGE_BYTES: u64 = SMALL_MOVE_BYTES_MAX + 1;
const REPAIR: OperationKind = OperationKind::Repair(NodeId(3));

/// Five nodes. The first three hold all partitions of the topic `t`.
struct World {
    machine: ControllerMachine,
    index: u64,
    states: BTreeMap<u32, TargetState>,
    directive: Directive,
    /// The bytes that each move of the next operation copies.
    move_bytes: u64,
    throttle: Option<u64>,
}

impl World {
    fn new() -> Self {
        World::with_partitions(PARTITIONS)
    }

    fn with_partitions(partitions: i32) -> Self {
        let mut world = World {
            machine: ControllerMachine::new(),
            index: 0,
            states: BTreeMap::new(),
            directive: Directive::Proceed,
            move_bytes: LARGE_BYTES,
            throttle: None,
        };
        (1..=5).for_each(|id| world.register(id));
        world.create(TopicId([1; 16]), partitions);
        world
    }

    fn create(&mut self, id: TopicId, partitions: i32) {
        let assignments = (0..partitions).map(|index| (index, nodes([1, 2, 3]))).collect();
        let topic = NewTopic { assignments, ..NewTopic::named("t", id) };
        self.apply(Command::CreateTopics(CreateTopics { topics: vec![topic], validate_only: false, auto: false }));
    }

    /// The same cluster after an upgrade, so that no partition is pinned.
    fn at_level7() -> Self {
        World::new().upgraded(Level::V7)
    }

    fn upgraded(mut self, level: Level) -> Self {
        let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: level.number(), may_lower: false };
        self.apply(Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));
        self
    }

    fn register(&mut self, id: u32) {
        let store = StoreId(u64::from(id));
        let registration = Registration { id: NodeId(id), store, listeners: BTreeMap::new(), rack: None };
        self.apply(Command::RegisterNode(registration));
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
            bytes: self.move_bytes,
        };
        let moves = indexes.map(one).collect();
        self.apply(Command::Operate(Operate::Start { token: self.index, kind, moves, total: 0 }));
    }

    fn reassign(&mut self, index: PartitionIndex, to: Vec<NodeId>) {
        self.alter(index, Wanted::On(to));
    }

    fn alter(&mut self, index: PartitionIndex, to: Wanted) {
        let revision = self.machine.image().topic("t").unwrap().partition(index).map(|partition| partition.revision);
        let changes = vec![ReplicaChange { topic: "t".to_owned(), index, revision, to }];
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
        scheduler.directive = self.directive.clone();
        scheduler.throttle = self.throttle;
        let operation = &image.operations[&id];
        let fleet = scheduler.needs_fleet(operation).then(|| self.fleet());
        let round = scheduler.round(operation, fleet);

        for one in round.starts.values() {
            self.reassign(one.index, one.to.clone());
        }
        self.apply(Command::Operate(Operate::Progress(Progress { id, ..round.progress.clone() })));
        let budgets: BTreeSet<bool> = image.open_operations().map(|open| open.kind.is_automatic()).collect();
        let has_small = image.open_operations().flat_map(|open| &open.moves).any(|one| one.bytes < LARGE_BYTES);
        let limit = if has_small { MOVES_AT_ONCE + SMALL_MOVES_AT_ONCE } else { MOVES_AT_ONCE };
        assert!(self.changing() <= budgets.len() * limit, "{round:?}");
        round
    }

    /// Carries out one round, and returns the partitions whose moves have started.
    fn started(&mut self, id: u64) -> Vec<i32> {
        self.round(id).starts.values().map(|one| one.index.0).collect()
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
fn from_level_8_a_deletion_overtakes_the_moves_of_its_topic() {
    for (level, overtaken) in [(Level::V7, 0), (Level::V8, 10)] {
        let mut world = World::new().upgraded(level);
        world.start(OperationKind::Rebalance, 0..10, |_| 4);
        world.round(1);
        world.apply(Command::Operate(Operate::Steer { id: 1, to: OperationState::Paused, note: String::new() }));

        world.apply(Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Name("t".to_owned())] }));
        world.create(TopicId([2; 16]), PARTITIONS);
        let operation = world.machine.image().operations[&1].clone();
        assert_eq!(operation.moves.iter().filter(|one| one.to.is_empty()).count(), overtaken, "{level:?}");
        assert_eq!((operation.state, operation.left().count()), (OperationState::Paused, 10 - overtaken));
    }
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

#[test]
fn a_node_receives_two_automatic_copies_at_a_time() {
    for kind in [REPAIR, OperationKind::AutomaticRebalance] {
        let mut world = World::at_level7();
        world.start(kind, 0..PARTITIONS, |index| if index < 10 { 4 } else { 5 });
        assert_eq!(world.started(1), [0, 1, 10, 11]);
        assert_eq!(world.round(1), Round::default());

        world.finish_copies();
        assert_eq!(world.started(1), [2, 3, 12, 13]);
        assert_eq!(world.run(1), Standing::Complete(String::new()));
        assert_eq!([3, 4, 5].map(|node| world.replicas_on(node)), [0, 10, 10]);
    }
}

#[test]
fn automatic_and_manual_moves_each_have_their_own_limit() {
    for order in [[1, 2], [2, 1]] {
        let mut world = World::at_level7();
        (6..=8).for_each(|id| world.register(id));
        world.start(REPAIR, 0..10, |index| 4 + index.unsigned_abs() % 5);
        world.start(OperationKind::Rebalance, 10..PARTITIONS, |_| 4);
        assert_eq!(order.map(|id| world.started(id).len()), [MOVES_AT_ONCE; 2], "{order:?}");
        assert_eq!(order.map(|id| world.started(id).len()), [0; 2], "{order:?}");
    }
}

#[test]
fn small_moves_run_in_larger_numbers_unless_a_throttle_is_low() {
    let one_second = SMALL_MOVE_BYTES_MAX * SMALL_MOVES_AT_ONCE as u64;
    let cases = [
        (OperationKind::Rebalance, None, SMALL_MOVES_AT_ONCE),
        (OperationKind::AutomaticRebalance, None, SMALL_MOVES_AT_ONCE),
        (REPAIR, Some(one_second), SMALL_MOVES_AT_ONCE),
        (OperationKind::Rebalance, Some(one_second - 1), MOVES_AT_ONCE),
        (REPAIR, Some(one_second - 1), 2),
    ];
    for (kind, throttle, expected) in cases {
        let world = World::with_partitions(150).upgraded(Level::V7);
        let mut world = World { move_bytes: SMALL_MOVE_BYTES_MAX, throttle, ..world };
        world.start(kind, 0..150, |_| 4);
        assert_eq!([world.started(1).len(), world.started(1).len()], [expected, 0], "{kind:?}, {throttle:?}");

        world.finish_copies();
        assert_eq!(world.started(1).len(), expected, "{kind:?}, {throttle:?}");
    }
}

#[test]
fn a_move_is_large_if_its_log_has_grown_or_its_size_is_unknown() {
    let mut world = World { move_bytes: 0, ..World::new() };
    world.start(OperationKind::Rebalance, 0..PARTITIONS, |_| 4);
    let image = world.machine.image();
    let operation = &image.operations[&1];
    assert!(Scheduler::needs_sizes(operation));

    let partitions = &image.topic("t").unwrap().partitions;
    let cases =
        [(Some(SMALL_MOVE_BYTES_MAX), partitions.len()), (Some(LARGE_BYTES), MOVES_AT_ONCE), (None, MOVES_AT_ONCE)];
    for (bytes, expected) in cases {
        let sizes = partitions.iter().filter_map(|partition| Some((partition.group, bytes?))).collect();
        let mut scheduler = Scheduler::new(&image, |_| TargetState::Ready);
        scheduler.sizes = Some(Arc::new(sizes));
        assert_eq!(scheduler.round(operation, None).starts.len(), expected, "{bytes:?}");
    }
}

#[test]
fn manual_operations_share_their_limits_within_one_check_and_small_moves_pass_large_ones() {
    let mut world = World::new();
    world.start(OperationKind::Move, 0..5, |_| 4);
    world.start(OperationKind::Move, 5..10, |_| 4);
    world.move_bytes = 0;
    world.start(OperationKind::Move, 10..PARTITIONS, |_| 4);

    let image = world.machine.image();
    let mut scheduler = Scheduler::new(&image, |_| TargetState::Ready);
    let started = [1, 2, 3].map(|id| scheduler.round(&image.operations[&id], None).starts.len());
    assert_eq!(started, [5, MOVES_AT_ONCE - 5, 10]);
}

#[test]
fn small_moves_to_a_lost_target_end_the_operation_only_if_they_block_the_others() {
    for (to_lost, expected) in [(20, 50), (64, 0)] {
        let mut world = World { move_bytes: 0, ..World::with_partitions(70) };
        world.start(OperationKind::Rebalance, 0..70, |index| if index < to_lost { 4 } else { 5 });
        world.round(1);
        world.states.insert(4, TargetState::Lost);

        assert_eq!(world.round(1).standing == Standing::Unfinished, expected > 0);
        assert!(matches!(world.run(1), Standing::Failed(_)));
        assert_eq!(world.replicas_on(5), expected);
    }
}

#[test]
fn the_directive_to_wait_lets_copies_finish_and_starts_no_others() {
    let mut world = World::at_level7();
    world.start(OperationKind::AutomaticRebalance, 0..4, |_| 4);
    world.round(1);
    world.directive = Directive::Wait("node 2 is slow".to_owned());
    world.finish_copies();

    let note = "waiting because node 2 is slow".to_owned();
    let progress = Progress { done: BTreeSet::from([0, 1]), note, ..Progress::default() };
    assert_eq!(world.round(1), Round { progress, ..Round::default() });

    world.directive = Directive::Proceed;
    assert_eq!(world.started(1), [2, 3]);
}

#[test]
fn the_directive_to_drop_keeps_only_the_copies_in_progress() {
    let mut world = World::at_level7();
    world.start(REPAIR, 0..4, |_| 4);
    world.round(1);
    world.directive = Directive::Drop;

    let changed = BTreeMap::from([(2, Vec::new()), (3, Vec::new())]);
    let progress = Progress { done: BTreeSet::from([2, 3]), changed, ..Progress::default() };
    assert_eq!(world.round(1), Round { progress, ..Round::default() });

    let note = "2 partition(s) were left alone because node 3 returned, an operator took over, or they have no \
                majority: t-2, t-3";
    assert_eq!(world.run(1), Standing::Complete(note.to_owned()));
    assert_eq!(world.replicas_on(4), 2);
}

#[test]
fn a_repair_leaves_the_partitions_without_a_majority_and_copies_the_others() {
    let mut world = World::at_level7();
    world.start(REPAIR, 0..5, |_| 4);
    // Node 2 rebuilds its replicas of three partitions, of which two then start to move.
    for index in (0..3).map(PartitionIndex) {
        world.alter(index, Wanted::Renewed(NodeId(2)));
    }
    world.reassign(PartitionIndex(0), nodes([1, 2, 4]));
    world.reassign(PartitionIndex(1), nodes([1, 2, 4]));

    assert_eq!(world.round(1).progress.done, BTreeSet::from([0, 1, 2]));
    assert_eq!(world.started(1), [3, 4]);
}

#[test]
fn a_manual_operation_ignores_the_directive() {
    for directive in [Directive::Wait("node 2 is slow".to_owned()), Directive::Drop] {
        let mut world = World { directive, ..World::at_level7() };
        world.start(OperationKind::Rebalance, 0..3, |_| 4);
        let round = world.round(1);
        assert_eq!((round.starts.len(), round.progress), (3, Progress::default()));
    }
}

#[test]
fn an_automatic_move_yields_to_an_older_or_newer_manual_operation() {
    let mut older = World::at_level7();
    older.start(OperationKind::Rebalance, 0..1, |_| 5);
    older.start(OperationKind::AutomaticRebalance, 0..2, |_| 4);
    let mut newer = World::at_level7();
    newer.start(OperationKind::AutomaticRebalance, 0..2, |_| 4);
    newer.start(OperationKind::Rebalance, 0..1, |_| 5);

    for (mut world, automatic, manual) in [(older, 2, 1), (newer, 1, 2)] {
        assert_eq!(world.started(automatic), [1]);
        assert_eq!(world.started(manual), [0]);
        let note = "1 partition(s) were left to a manual operation or a later plan: t-0";
        assert_eq!(world.run(automatic), Standing::Complete(note.to_owned()));
        assert_eq!([4, 5].map(|node| world.replicas_on(node)), [1, 1]);
        assert_eq!(world.machine.image().automation().rebalance_cancelled_ms, None);
    }
}

#[test]
fn a_manual_move_does_not_yield_to_a_newer_automatic_one() {
    let mut world = World::at_level7();
    world.start(OperationKind::Move, 0..1, |_| 5);
    world.start(REPAIR, 0..1, |_| 4);
    assert_eq!(world.started(1), [0]);
}

#[test]
fn a_pin_after_planning_stops_only_the_move_of_an_automatic_rebalance() {
    for (kind, expected) in
        [(OperationKind::AutomaticRebalance, &[1][..]), (REPAIR, &[0, 1][..]), (OperationKind::Rebalance, &[0, 1][..])]
    {
        let mut world = World::at_level7();
        world.start(kind, 0..2, |_| 4);
        let first = world.machine.image().topic("t").unwrap().partitions[0].group;
        world.apply(Command::Operate(Operate::Automate(Named(Automate::Pin(BTreeSet::from([first]))))));
        assert_eq!(world.started(1), expected, "{kind:?}");
    }
}

#[test]
fn an_automatic_operation_with_a_lost_target_fails_and_needs_no_operator() {
    let mut world = World::at_level7();
    world.start(REPAIR, 0..1, |_| 4);
    world.states.insert(4, TargetState::Lost);
    let note = "skipped 1 move(s) because node 4 has been down for 5 minutes: t-0. The cluster retries this \
                automatically";
    assert_eq!(world.round(1).standing, Standing::Failed(note.to_owned()));
}

#[test]
fn a_missing_replica_is_not_added_to_a_pinned_partition_or_a_full_disk() {
    let mut world = World::at_level7();
    let one = |index, target| Move {
        topic: "t".to_owned(),
        index: PartitionIndex(index),
        from: nodes([1, 2, 3]),
        to: [1, 2, 3, target].map(NodeId).to_vec(),
        bytes: 1,
    };
    let moves = vec![one(0, 4), one(1, 4), one(2, 5)];
    world.apply(Command::Operate(Operate::Start { token: 1, kind: OperationKind::Rebalance, moves, total: 0 }));
    let pinned = world.machine.image().topic("t").unwrap().partitions[0].group;
    world.apply(Command::Operate(Operate::Automate(Named(Automate::Pin([pinned].into())))));

    let image = world.machine.image();
    let mut scheduler = Scheduler::new(&image, |_| TargetState::Ready);
    scheduler.full_disks.insert(NodeId(5));
    let round = scheduler.round(&image.operations[&1], None);
    assert_eq!(Vec::from_iter(round.starts.into_keys()), [1]);
    assert_eq!(round.progress.done, BTreeSet::from([0, 2]));
}
