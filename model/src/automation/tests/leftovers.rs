//! The replicas that a repair leaves on its node, and the advice about that node.

use super::*;

/// Node 5 of five is lost and repaired, except for the only replica of `scratch`.
fn stranded() -> World {
    let world = World::new(Level::V7, "-----").topic(&[[1, 2, 5], [2, 3, 4]]).named_topic("scratch", &[[5]]);
    world.seeing(5, silent(HOUR)).start().finish(1)
}

/// Node 1 of five is lost and repaired, except for partition 1, for which node 4 had no room. Node 5 is not ready.
fn partly_repaired(level: Level) -> World {
    let world = World::new(level, "-----").topic(&[[1, 2, 3], [1, 2, 3], [2, 3, 5]]).seeing(1, silent(HOUR));
    let decision = world.decide_with(|fleet| {
        let disk = DiskSpace { free_bytes: 300 * MIB, size_bytes: 1_000 * MIB, ..DiskSpace::default() };
        fleet.disks = Disks::new(BTreeMap::from([(NodeId(4), disk)]));
        fleet.nodes.get_mut(&NodeId(5)).unwrap().takes = false;
    });
    let moves = vec![copy(0, [1, 2, 3], [4, 2, 3])];
    assert_eq!(decision, Decision::Start(Task::Repair(NodeId(1)), moves.clone()));
    world.automate(Automate::Repair { token: 1, node: NodeId(1), moves }).finish(1)
}

fn started(world: &World) -> Task {
    match world.decide() {
        Decision::Start(task, _) => task,
        other => panic!("nothing starts: {other:?}"),
    }
}

fn removal(world: &World) -> Option<Removal> {
    Situation::new(&world.machine.image(), &world.seen).removal()
}

#[test]
fn a_stranded_partition_is_reported_and_holds_up_no_later_repair() {
    let example = Stay { topic: "scratch".to_owned(), index: PartitionIndex(0), why: Why::NoMajority };
    assert_eq!(stranded().decide(), Decision::Wait(Task::Repair(NodeId(5)), Guard::NoPlan { count: 1, example }));

    let second = |seconds| stranded().seeing(4, silent(seconds));
    assert_eq!(second(899).decide(), Decision::Wait(Task::Repair(NodeId(4)), Guard::Delay(secs(1))));
    assert_eq!(started(&second(900)), Task::Repair(NodeId(4)));
    let running = second(900).start();
    let image = running.machine.image();
    assert_eq!(Situation::new(&image, &running.seen).restraint(&image.operations[&2]), None);
}

#[test]
fn a_node_without_a_repairable_replica_is_a_failure_only_during_its_delay() {
    let world = World::with_lost_node().register(5, None).named_topic("scratch", &[[4, 5]]);
    let mass_failure = Decision::Wait(Task::Repair(NodeId(1)), Guard::MassFailure(nodes(&[5])));
    assert_eq!(world.clone().seeing(5, silent(899)).decide(), mass_failure);
    assert_eq!(started(&world.seeing(5, silent(900))), Task::Repair(NodeId(1)));
}

#[test]
fn a_stranded_partition_holds_up_no_rebalance() {
    let world = stranded().register(6, None);
    assert_eq!(started(&world), Task::Rebalance(nodes(&[6])));

    let running = world.start();
    let image = running.machine.image();
    assert!(image.operations[&2].moves.iter().all(|one| one.topic == "t"));
    assert_eq!(running.decide(), Decision::Running(2));
    assert_eq!(Situation::new(&image, &running.seen).restraint(&image.operations[&2]), None);
}

#[test]
fn the_rest_of_a_repair_is_reported_and_follows_when_there_is_room() {
    let world = partly_repaired(Level::V7).drain(5);
    let example = Stay { topic: "t".to_owned(), index: PartitionIndex(1), why: no_space(200, 150) };
    let blocked = Decision::Wait(Task::Repair(NodeId(1)), Guard::NoPlan { count: 1, example });
    assert_eq!(world.decide_with_free_mib(200), blocked);

    let rest = vec![copy(1, [1, 2, 3], [4, 2, 3])];
    assert_eq!(world.decide_with_free_mib(250), Decision::Start(Task::Repair(NodeId(1)), rest));
}

#[test]
fn the_rest_of_a_repair_holds_up_no_later_repair() {
    assert_eq!(started(&partly_repaired(Level::V7).seeing(5, silent(900))), Task::Repair(NodeId(5)));
}

#[test]
fn the_history_of_operations_keeps_the_repair_of_a_lost_node_from_level_8_on() {
    for (level, is_kept) in [(Level::V7, false), (Level::V8, true)] {
        let mut world = partly_repaired(level);
        for id in (2..).take(crate::limits::OPERATIONS_KEPT + 2) {
            let moves = vec![copy(2, [2, 3, 5], [2, 3, 4])];
            world = world.manual(OperationKind::Rebalance, moves).steer(id, OperationState::Cancelled);
        }

        let image = world.machine.image();
        assert!(!image.operations.contains_key(&2));
        assert_eq!(image.operations.contains_key(&1), is_kept);
        assert_eq!(Situation::new(&image, &world.seen).depends_on(NodeId(1)), !is_kept);
    }
}

#[test]
fn the_advised_removal_is_the_mildest_that_can_work() {
    let decommission = |node, is_forced| Some(Removal::Decommission { node: NodeId(node), is_forced });
    let lost_in = |racks: &str| World::new(Level::V7, racks).topic(&[[1, 2, 3]]).seeing(1, silent(900));
    let moving = World::with_lost_node().reassign(&copy(0, [1, 2, 3], [1, 2, 4]));
    let cases = [
        ("no node is down", World::with_newcomer(), None),
        ("a spare node", lost_in("----"), decommission(1, false)),
        ("no spare node", lost_in("---"), decommission(1, true)),
        ("a spare node in a used rack", lost_in("abcc"), decommission(1, true)),
        ("no majority", lost_in("----").seeing(2, silent(5)), Some(Removal::Recovery(nodes(&[1, 2])))),
        ("a move that waits for the node", moving, Some(Removal::Recovery(nodes(&[1])))),
        ("a single replica", stranded(), Some(Removal::Recovery(nodes(&[5])))),
    ];
    for (name, world, expected) in cases {
        assert_eq!(removal(&world), expected, "{name}");
    }
}
