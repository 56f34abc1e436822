//! Which commands pin a partition, and how long the pin lasts.

use super::*;
use crate::balance::Move;
use crate::controller::automation::AutomationState;
use crate::controller::topology::{DEFAULT_VHOST, NewQueue, Owner, QueueSpec, TopologyChange};
use crate::level::Level;

/// Four nodes and the topic `t`, whose two partitions the controller has placed.
fn founded_at(level: Level) -> ControllerMachine {
    let mut machine = cluster(4);
    let first = FirstLevel { level: level.number(), security: Vec::new(), streams: false, configs: Default::default() };
    apply(&mut machine, Command::Begin(Named(first)));
    after(machine, vec![create(vec![NewTopic { partitions: 2, replication: 3, ..topic("t", 1) }])])
}

/// Applies commands that must all succeed, at the time 0.
fn after(mut machine: ControllerMachine, commands: Vec<Command>) -> ControllerMachine {
    for command in commands {
        let at = At { index: 1, term: 1, leader_ts: 0 };
        let version = machine.image().version;
        let reply = counted(&mut machine, at, command, &mut Out::default());
        assert_eq!(reply.version, version + 1, "{reply:?}");
    }
    machine
}

/// The names of the pinned partitions, separated by spaces.
fn pins(machine: &ControllerMachine) -> String {
    let image = machine.image();
    let name = |group: &GroupId| {
        let (topic, index) = image.partition_of_group(*group).expect("a pinned partition exists");
        format!("{}-{index}", topic.name)
    };
    image.automation().pins.iter().map(name).collect::<Vec<_>>().join(" ")
}

fn nodes(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The Raft group of a partition of `t`.
fn group(index: u32) -> GroupId {
    GroupId(GroupId::FIRST_PARTITION.0 + index)
}

/// Creates the topic `m` on nodes that the client has chosen.
fn create_assigned() -> Command {
    let assignments = BTreeMap::from([(0, nodes(&[3, 1, 2])), (1, nodes(&[2, 3, 4]))]);
    create(vec![NewTopic { assignments, ..topic("m", 2) }])
}

fn grow(assignments: Option<Vec<Vec<NodeId>>>) -> Command {
    let more = MorePartitions { topic: "t".to_owned(), count: 3, assignments };
    Command::CreatePartitions(CreatePartitions { topics: vec![more], validate_only: false })
}

/// Reassigns `t-0`, which is on the nodes 1, 2 and 3. Only Kafka clients send no revision.
fn reassign(revision: Option<u32>, to: Wanted) -> Command {
    let changes = vec![ReplicaChange { topic: "t".to_owned(), index: PartitionIndex(0), revision, to }];
    let what = Placing::AlterReplicas(AlterReplicas { changes, may_change_count: true });
    Command::Place { terms: Terms::default(), what }
}

fn move_first(to: &[u32]) -> Vec<Move> {
    vec![Move { topic: "t".to_owned(), index: PartitionIndex(0), from: nodes(&[1, 2, 3]), to: nodes(to), bytes: 0 }]
}

fn start(kind: OperationKind) -> Command {
    Command::Operate(Operate::Start { token: 1, kind, moves: move_first(&[1, 2, 4]), total: 0 })
}

fn automate(command: Automate) -> Command {
    Command::Operate(Operate::Automate(Named(command)))
}

#[test]
fn a_manual_placement_pins_its_partitions_from_level_7_on() {
    let on = |ids: &[u32]| Wanted::On(nodes(ids));
    let cases = [
        (create(vec![topic("u", 2)]), ""),
        (create_assigned(), "m-0 m-1"),
        (grow(None), ""),
        (grow(Some(vec![nodes(&[4, 3, 2])])), "t-2"),
        (reassign(None, on(&[1, 2, 4])), "t-0"),
        (reassign(None, on(&[3, 2, 1])), "t-0"),
        (reassign(None, on(&[1, 2, 3])), "t-0"),
        (reassign(None, on(&[1, 2, 3, 4])), ""),
        (reassign(None, on(&[1])), ""),
        (reassign(Some(1), on(&[1, 2, 4])), ""),
        (reassign(None, Wanted::Renewed(NodeId(1))), ""),
        (start(OperationKind::Move), "t-0"),
        (start(OperationKind::Rebalance), ""),
        (start(OperationKind::Decommission(NodeId(3))), ""),
    ];
    for (command, pinned) in cases {
        assert_eq!(pins(&after(founded_at(Level::V7), vec![command.clone()])), pinned, "{command:?}");
        let old = after(founded_at(Level::V6), vec![command.clone()]).image();
        assert_eq!(old.automation(), &AutomationState::default(), "{command:?}");
    }
}

#[test]
fn a_rejected_reassignment_pins_nothing_although_its_request_changes_the_metadata() {
    let change = |index, to: &[u32]| ReplicaChange {
        topic: "t".to_owned(),
        index: PartitionIndex(index),
        revision: None,
        to: Wanted::On(nodes(to)),
    };
    let changes = vec![change(0, &[1, 2, 9]), change(1, &[2, 3, 4])];
    let what = Placing::AlterReplicas(AlterReplicas { changes, may_change_count: true });
    assert_eq!(pins(&after(founded_at(Level::V7), vec![Command::Place { terms: Terms::default(), what }])), "t-1");
}

#[test]
fn an_automatic_move_does_not_start_if_manual_work_was_committed_just_before() {
    let moves = || move_first(&[1, 2, 4]);
    let rebalance = automate(Automate::Rebalance { token: 2, newcomers: [NodeId(4)].into(), moves: moves() });
    let repair = automate(Automate::Repair { token: 2, node: NodeId(3), moves: moves() });
    let pin = |index| automate(Automate::Pin([group(index)].into()));
    let manual =
        |kind, to: &[u32]| Command::Operate(Operate::Start { token: 1, kind, moves: move_first(to), total: 0 });

    // The automatic operation, the operator's command, the revision in the reassignment, and whether that starts.
    let cases = [
        (&rebalance, pin(0), Some(1), false),
        (&rebalance, pin(1), Some(1), true),
        (&rebalance, pin(0), None, true),
        (&repair, pin(0), Some(1), true),
        (&rebalance, manual(OperationKind::Move, &[4, 2, 3]), Some(1), false),
        (&rebalance, manual(OperationKind::Rebalance, &[4, 2, 3]), Some(1), false),
        (&repair, manual(OperationKind::Move, &[4, 2, 3]), Some(1), false),
        (&rebalance, manual(OperationKind::Move, &[1, 2, 4]), Some(1), true),
    ];
    for (automatic, command, revision, starts) in cases {
        let mut machine = after(founded_at(Level::V7), vec![automatic.clone(), command.clone()]);
        apply(&mut machine, reassign(revision, Wanted::On(nodes(&[1, 2, 4]))));
        let is_changing = machine.image().topic("t").unwrap().partitions[0].is_changing;
        assert_eq!(is_changing, starts, "{automatic:?}, {command:?}, {revision:?}");
    }
}

#[test]
fn an_exclusive_queue_is_no_manual_placement() {
    let spec = QueueSpec { exclusive: Some(Owner { node: NodeId(1), boot: 1, connection: 1 }), ..QueueSpec::default() };
    let queue = NewQueue { name: "q".to_owned(), spec, topic: TopicId([2; 16]), server_named: false };
    let declare = TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change: TopologyChange::DeclareQueue(queue) };
    assert_eq!(pins(&after(founded_at(Level::V7), vec![Command::Topology(Box::new(declare))])), "");
}

#[test]
fn a_pin_lasts_until_it_is_released_or_its_topic_is_deleted() {
    let pin = automate(Automate::Pin([group(0), group(1), group(99)].into()));
    let machine = after(founded_at(Level::V7), vec![pin, create_assigned()]);
    assert_eq!(pins(&machine), "t-0 t-1 m-0 m-1");

    let machine = after(machine, vec![reassign(Some(1), Wanted::On(nodes(&[1, 2, 4])))]);
    assert_eq!(pins(&machine), "t-0 t-1 m-0 m-1");

    let machine = after(machine, vec![automate(Automate::Unpin([group(0)].into()))]);
    assert_eq!(pins(&machine), "t-1 m-0 m-1");

    let delete = Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Name("m".to_owned())] });
    assert_eq!(pins(&after(machine, vec![delete])), "t-1");
}

#[test]
fn a_move_for_traffic_is_remembered_for_an_hour_and_is_no_pin() {
    let spread = automate(Automate::SpreadTraffic { token: 1, moves: move_first(&[2, 1, 3]) });
    let machine = after(founded_at(Level::V7), vec![spread]);
    assert_eq!(pins(&machine), "");

    let image = machine.image();
    let was_moved = |index, now_ms| image.automation().was_moved_for_traffic(group(index), now_ms);
    assert_eq!([was_moved(0, 3_599_999), was_moved(0, 3_600_000), was_moved(1, 0)], [true, false, false]);
}

/// A cluster in which `m` is pinned, and a cancelled repair has left node 3 as a newcomer.
fn with_cancelled_repair() -> ControllerMachine {
    let repair = automate(Automate::Repair { token: 1, node: NodeId(3), moves: move_first(&[1, 2, 4]) });
    let cancel = Command::Operate(Operate::Steer { id: 1, to: OperationState::Cancelled, note: String::new() });
    after(founded_at(Level::V7), vec![create_assigned(), repair, cancel])
}

#[test]
fn a_snapshot_keeps_the_state_of_the_automation() {
    let machine = with_cancelled_repair();
    let restored = ControllerMachine::restore(machine.snapshot());
    let expected = AutomationState {
        pins: [group(2), group(3)].into(),
        newcomers: [NodeId(3)].into(),
        repair_cancelled_ms: Some(0),
        ..AutomationState::default()
    };
    assert_eq!(restored.image().automation(), &expected);
    assert_eq!(restored, machine);
}

#[test]
fn a_restored_backup_keeps_only_the_pins_whose_nodes_all_exist() {
    let transplanted = |count: u32, deleted: &[GroupId]| {
        let stores = (1..=count).map(|id| (NodeId(id), StoreId(u64::from(id) + 10))).collect();
        let deleted = deleted.iter().copied().collect();
        let snapshot = with_cancelled_repair().snapshot().transplant("new".to_owned(), &stores, &deleted).unwrap();
        Image::restore(snapshot).automation().clone()
    };
    let only =
        |pins: &[GroupId]| AutomationState { pins: pins.iter().copied().collect(), ..AutomationState::default() };
    assert_eq!(transplanted(4, &[]), only(&[group(2), group(3)]));
    assert_eq!(transplanted(3, &[]), only(&[group(2)]));
    assert_eq!(transplanted(2, &[]), only(&[]));
    assert_eq!(transplanted(4, &[group(2)]), only(&[]));
}
