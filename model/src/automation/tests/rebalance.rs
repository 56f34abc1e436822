//! When an automatic rebalance starts, waits and stops.

use super::*;

fn waits(guard: Guard) -> Decision {
    Decision::Wait(Task::Rebalance(nodes(&[4])), guard)
}

/// The rebalance for node 4 in [`World::with_newcomer`].
fn starts() -> Decision {
    let moves = vec![copy(0, [1, 2, 3], [2, 1, 4]), copy(1, [2, 3, 1], [4, 3, 1]), copy(2, [3, 1, 2], [3, 4, 2])];
    Decision::Start(Task::Rebalance(nodes(&[4])), moves)
}

/// A move of the partition that the rebalance leaves alone.
fn other_move() -> Move {
    copy(3, [1, 2, 3], [1, 2, 4])
}

#[test]
fn a_rebalance_starts_for_a_healthy_newcomer_and_ignores_unusable_empty_nodes() {
    let joined = World::with_newcomer;
    let cases = [
        ("at the end of the delay", joined()),
        ("after a shorter delay", joined().set(REBALANCE_AFTER, "5000").seeing(4, healthy(5))),
        ("beside a silent node", joined().register(5, None).seeing(5, silent(HOUR))),
        ("beside a failed node", joined().register(5, None).seeing(5, FAILED)),
        ("beside a drained node", joined().register(5, None).drain(5).finish(1)),
    ];
    for (name, world) in cases {
        assert_eq!(world.decide(), starts(), "{name}");
    }
}

#[test]
fn each_guard_makes_a_rebalance_wait() {
    let joined = World::with_newcomer;
    let cases = [
        (joined().set(AUTOMATION, "false"), Guard::Disabled),
        (joined().seeing(4, healthy(599)), Guard::Delay(secs(1))),
        (joined().upgrading(), Guard::Upgrade),
        (joined().drain(2).finish(1), Guard::Maintenance(NodeId(2))),
        (joined().decommission(2), Guard::Maintenance(NodeId(2))),
        (joined().seeing(2, SLOW), Guard::Unhealthy(NodeId(2))),
        (joined().seeing(3, FAILED), Guard::Unhealthy(NodeId(3))),
        (joined().reassign(&other_move()), Guard::ReplicasUnsettled),
        (joined().manual(OperationKind::Move, vec![other_move()]), Guard::ManualOperation(1)),
    ];
    for (case, (world, guard)) in cases.into_iter().enumerate() {
        assert_eq!(world.decide(), waits(guard), "case {case}");
    }
}

#[test]
fn a_rebalance_needs_all_replicas_in_sync_and_a_ready_newcomer_with_space() {
    let world = World::with_newcomer();
    let lagging = world.decide_with(|fleet| fleet.pieces[3].well = nodes(&[1, 2]));
    assert_eq!(lagging, waits(Guard::ReplicasUnsettled));
    let unready = world.decide_with(|fleet| fleet.nodes.get_mut(&NodeId(4)).unwrap().takes = false);
    assert_eq!(unready, waits(Guard::Unhealthy(NodeId(4))));

    assert_eq!(world.decide_with_free_mib(299), waits(no_plan(no_space(299, 200))));
    let one_copy = vec![copy(0, [1, 2, 3], [4, 1, 2])];
    assert_eq!(world.decide_with_free_mib(300), Decision::Start(Task::Rebalance(nodes(&[4])), one_copy));
}

#[test]
fn a_newcomer_that_is_unhealthy_or_drained_starts_no_rebalance() {
    let joined = World::with_newcomer;
    for world in
        [joined().seeing(4, SLOW), joined().seeing(4, FAILED), joined().seeing(4, silent(1)), joined().drain(4)]
    {
        assert_eq!(world.decide(), Decision::Idle, "{:?}", world.seen);
    }
}

#[test]
fn nodes_that_join_together_share_one_plan() {
    let world = World::with_newcomer().register(5, None).seeing(5, healthy(100));
    assert_eq!(world.decide(), Decision::Wait(Task::Rebalance(nodes(&[4, 5])), Guard::Delay(secs(500))));

    let two_copies = |one: Move| Move { bytes: 2 * PARTITION_BYTES, ..one };
    let moves = vec![two_copies(copy(0, [1, 2, 3], [4, 1, 5])), two_copies(copy(1, [2, 3, 1], [2, 5, 4]))];
    assert_eq!(world.seeing(5, healthy(600)).decide(), Decision::Start(Task::Rebalance(nodes(&[4, 5])), moves));
}

#[test]
fn an_upgraded_cluster_is_balanced_only_once_the_automation_is_enabled() {
    let partitions = [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]];
    let old = World::new(Level::V6, "---").topic(&partitions).register(4, None);
    assert_eq!(old.decide(), Decision::Idle);

    let finalized = old.finalize();
    let task = || Task::Rebalance(nodes(&[1, 2, 3, 4]));
    assert_eq!(finalized.decide(), Decision::Wait(task(), Guard::Disabled));

    let Decision::Start(_, moves) = starts() else { unreachable!() };
    assert_eq!(finalized.set(AUTOMATION, "true").decide(), Decision::Start(task(), moves));
}

#[test]
fn a_running_rebalance_obeys_its_guards_and_yields_to_a_manual_plan() {
    let running = || World::with_newcomer().start();
    let wait = |guard| Some(Restraint::Wait(guard));
    let cases = [
        (running(), None),
        (running().manual(OperationKind::Move, vec![other_move()]), None),
        (running().steer(1, OperationState::Paused), wait(Guard::Paused(1))),
        (running().set(AUTOMATION, "false"), wait(Guard::Disabled)),
        (running().upgrading(), wait(Guard::Upgrade)),
        (running().seeing(2, SLOW), wait(Guard::Unhealthy(NodeId(2)))),
        (running().reassign(&copy(0, [1, 2, 3], [2, 1, 4])).seeing(4, SLOW), wait(Guard::Unhealthy(NodeId(4)))),
        (running().drain(2), wait(Guard::Maintenance(NodeId(2)))),
        (running().manual(OperationKind::Rebalance, vec![other_move()]), Some(Restraint::Obsolete)),
        (running().decommission(2), Some(Restraint::Obsolete)),
    ];
    for (case, (world, restraint)) in cases.into_iter().enumerate() {
        assert_eq!((world.decide(), world.restraint()), (Decision::Running(1), restraint), "case {case}");
    }
}

#[test]
fn a_running_rebalance_waits_for_a_slow_target_that_is_still_empty() {
    let world = World::with_newcomer().start().seeing(4, SLOW);
    assert_eq!(world.restraint(), Some(Restraint::Wait(Guard::Unhealthy(NodeId(4)))));
}
