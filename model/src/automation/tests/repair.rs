//! When a repair starts, waits and stops.

use super::*;

fn waits(guard: Guard) -> Decision {
    Decision::Wait(Task::Repair(NodeId(1)), guard)
}

/// The repair of node 1 in [`World::with_lost_node`].
fn starts() -> Decision {
    Decision::Start(Task::Repair(NodeId(1)), vec![copy(0, [1, 2, 3], [4, 2, 3])])
}

#[test]
fn a_repair_starts_for_a_single_lost_node() {
    let lost = World::with_lost_node;
    let first = lost().machine.image().topic("t").unwrap().partitions[0].group;
    let cases = [
        ("at the end of the delay", lost()),
        ("after a shorter delay", lost().set(REPAIR_AFTER, "5000").seeing(1, silent(5))),
        ("with a leader for just as long", lost().seeing(1, silent(HOUR)).led_for(900)),
        ("beside a slow node", lost().seeing(2, SLOW)),
        ("beside a silent node without replicas", lost().register(5, None).seeing(5, silent(HOUR))),
        ("of a pinned partition", lost().automate(Automate::Pin([first].into()))),
        ("beside a manual move", lost().manual(OperationKind::Move, vec![copy(1, [2, 3, 4], [3, 2, 4])])),
    ];
    for (name, world) in cases {
        assert_eq!(world.decide(), starts(), "{name}");
    }
}

#[test]
fn a_repair_supersedes_a_reassignment_that_keeps_the_lost_node() {
    let world = World::with_lost_node().reassign(&copy(0, [1, 2, 3], [1, 2, 4]));
    assert_eq!(world.decide(), Decision::Start(Task::Repair(NodeId(1)), vec![copy(0, [1, 2, 4], [3, 2, 4])]));
}

#[test]
fn each_guard_makes_a_repair_wait() {
    let lost = World::with_lost_node;
    let lost_in = |level: Level, racks: &str| World::new(level, racks).topic(&[[1, 2, 3]]).seeing(1, silent(900));
    let cases = [
        (lost_in(Level::V6, "----").finalize(), Guard::Disabled),
        (lost().set(AUTOMATION, "false"), Guard::Disabled),
        (lost().seeing(1, silent(899)), Guard::Delay(secs(1))),
        (lost().seeing(1, silent(100)).led_for(200), Guard::Delay(secs(800))),
        (lost().led_for(899), Guard::ControllerInterrupted(secs(1))),
        (lost().seeing(1, silent(200)).led_for(100), Guard::ControllerInterrupted(secs(800))),
        (lost().seeing(4, silent(1)), Guard::MassFailure(nodes(&[4]))),
        (lost().seeing(2, FAILED).seeing(3, FAILED), Guard::MassFailure(nodes(&[2, 3]))),
        (lost().seeing(3, healthy(59)), Guard::MassFailure(nodes(&[3]))),
        (lost().drain(1), Guard::Maintenance(NodeId(1))),
        (lost().decommission(1), Guard::Maintenance(NodeId(1))),
        (lost().upgrading(), Guard::Upgrade),
        (lost().drain(4), Guard::NoSpareNode),
        (lost_in(Level::V7, "---"), Guard::NoSpareNode),
        (lost_in(Level::V7, "---").seeing(1, silent(1)), Guard::NoSpareNode),
        (lost_in(Level::V7, "abcc"), no_plan(Why::NoPlace(NodeId(1)))),
        (lost().manual(OperationKind::Move, vec![copy(0, [1, 2, 3], [1, 2, 4])]), no_plan(Why::Changing)),
        (lost().reassign(&copy(0, [1, 2, 3], [4, 2, 3])), Guard::ReplicasUnsettled),
    ];
    for (case, (world, guard)) in cases.into_iter().enumerate() {
        assert_eq!(world.decide(), waits(guard), "case {case}");
    }
}

#[test]
fn a_repair_needs_a_majority_in_sync_and_a_ready_node_with_space() {
    let world = World::with_lost_node();
    let lagging = world.decide_with(|fleet| fleet.pieces[0].well = nodes(&[2]));
    assert_eq!(lagging, waits(no_plan(Why::NoMajority)));
    let rebuilding = world.clone().alter(PartitionIndex(0), Wanted::Renewed(NodeId(2)));
    assert_eq!(rebuilding.decide(), waits(no_plan(Why::NoMajority)));
    let unready = world.decide_with(|fleet| fleet.nodes.get_mut(&NodeId(4)).unwrap().takes = false);
    assert_eq!(unready, waits(no_plan(Why::NoNode(NodeId(1)))));

    assert_eq!(world.decide_with_free_mib(249), waits(no_plan(no_space(249, 150))));
    assert_eq!(world.decide_with_free_mib(250), starts());
}

#[test]
fn a_node_that_is_heard_or_has_no_replicas_is_not_repaired() {
    assert_eq!(World::with_lost_node().seeing(1, FAILED).decide(), Decision::Idle);
    assert_eq!(World::with_lost_node().start().finish(1).decide(), Decision::Idle);
}

/// Nodes 1 and 2 are silent.
fn two_lost(racks: &str) -> World {
    World::new(Level::V7, racks).topic(&[[1, 3, 5], [2, 4, 6]]).seeing(1, silent(900)).seeing(2, silent(900))
}

#[test]
fn the_nodes_of_a_lost_rack_are_repaired_one_after_the_other() {
    let world = two_lost("aabbccd");
    assert_eq!(world.decide(), Decision::Start(Task::Repair(NodeId(1)), vec![copy(0, [1, 3, 5], [7, 3, 5])]));

    let world = world.start();
    assert_eq!((world.decide(), world.restraint()), (Decision::Running(1), None));

    let world = world.finish(1);
    assert_eq!(world.decide(), Decision::Start(Task::Repair(NodeId(2)), vec![copy(1, [2, 4, 6], [7, 4, 6])]));
    assert_eq!(world.start().finish(2).decide(), Decision::Idle);
}

#[test]
fn two_lost_nodes_are_repaired_only_as_a_whole_rack_that_another_can_replace() {
    let cases = [
        ("no other rack", two_lost("aabbcc"), no_plan(Why::NoPlace(NodeId(1)))),
        ("no racks", two_lost("-------"), Guard::MassFailure(nodes(&[2]))),
        ("different racks", two_lost("aebbccd"), Guard::MassFailure(nodes(&[2]))),
        ("a part of a rack", two_lost("aabbccda"), Guard::MassFailure(nodes(&[2]))),
        ("more than a rack", two_lost("aabbccd").seeing(4, silent(900)), Guard::MassFailure(nodes(&[4]))),
    ];
    for (name, world, guard) in cases {
        assert_eq!(world.decide(), waits(guard), "{name}");
    }
}

#[test]
fn the_last_node_to_return_from_a_split_is_not_taken_for_a_single_failure() {
    let split = World::with_lost_node().seeing(1, silent(HOUR)).seeing(4, silent(HOUR));
    let mass_failure = waits(Guard::MassFailure(nodes(&[4])));
    assert_eq!(split.decide(), mass_failure);
    assert_eq!(split.clone().seeing(4, healthy(0)).seeing(1, healthy(0)).decide(), Decision::Idle);

    // The returned node counts as down for a minute, or for `repair.after.ms` if that is shorter.
    for (repair_after, settled) in [("900000", 60), ("5000", 5)] {
        let after = |seconds| split.clone().set(REPAIR_AFTER, repair_after).seeing(4, healthy(seconds)).decide();
        assert_eq!(after(settled - 1), mass_failure, "{repair_after}");
        assert_eq!(after(settled), starts(), "{repair_after}");
    }
}

#[test]
fn a_running_repair_obeys_its_guards_and_stops_when_its_node_returns() {
    let running = || World::with_lost_node().start();
    let wait = |guard| Some(Restraint::Wait(guard));
    let cases = [
        (running(), None),
        (running().reassign(&copy(0, [1, 2, 3], [4, 2, 3])), None),
        (running().seeing(2, SLOW), None),
        (running().steer(1, OperationState::Paused), wait(Guard::Paused(1))),
        (running().set(AUTOMATION, "false"), wait(Guard::Disabled)),
        (running().seeing(2, silent(1)), wait(Guard::MassFailure(nodes(&[2])))),
        (running().upgrading(), wait(Guard::Upgrade)),
        (running().led_for(10), wait(Guard::ControllerInterrupted(secs(890)))),
        (running().drain(1), Some(Restraint::Obsolete)),
        (running().decommission(1), Some(Restraint::Obsolete)),
    ];
    for (case, (world, restraint)) in cases.into_iter().enumerate() {
        assert_eq!((world.decide(), world.restraint()), (Decision::Running(1), restraint), "case {case}");
    }

    for returned in [running().seeing(1, healthy(0)), running().seeing(1, FAILED)] {
        assert_eq!(
            (returned.decide(), returned.restraint()),
            (Decision::Abandon(1, NodeId(1)), Some(Restraint::Obsolete))
        );
    }
}

#[test]
fn a_running_repair_waits_until_its_node_has_stayed_up() {
    let mut world = World::with_lost_node().start().seeing(1, healthy(1));
    world.seen.on_probation.insert(NodeId(1));
    assert_eq!(world.decide(), Decision::Running(1));
    assert_eq!(world.restraint(), Some(Restraint::Wait(Guard::Returned(NodeId(1)))));
}
