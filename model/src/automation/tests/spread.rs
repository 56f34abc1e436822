//! When a rebalance spreads partitions into a rack that has returned.

use super::*;

/// Partition 0 was created while node 4, the only node of rack c, was down.
fn returned(presence: Presence) -> World {
    World::new(Level::V7, "aabc").topic(&[[1, 2, 3], [2, 3, 4]]).seeing(4, presence)
}

fn task() -> Task {
    Task::Rebalance(nodes(&[4]))
}

#[test]
fn a_crowded_partition_is_spread_once_after_the_delay() {
    assert_eq!(returned(healthy(599)).decide(), Decision::Wait(task(), Guard::Delay(secs(1))));

    let due = returned(healthy(600));
    assert_eq!(due.decide(), Decision::Start(task(), vec![copy(0, [1, 2, 3], [1, 4, 3])]));
    assert_eq!(due.start().finish(1).decide(), Decision::Idle);
}

#[test]
fn spreading_obeys_the_guards_of_a_rebalance() {
    let due = || returned(healthy(600));
    assert_eq!(due().set(AUTOMATION, "false").decide(), Decision::Wait(task(), Guard::Disabled));
    assert_eq!(due().seeing(3, SLOW).decide(), Decision::Wait(task(), Guard::Unhealthy(NodeId(3))));
    assert_eq!(due().decide_with_free_mib(299), Decision::Wait(task(), no_plan(no_space(299, 200))));
}

#[test]
fn nothing_is_spread_without_a_better_rack_or_against_a_pin() {
    let first = returned(SLOW).machine.image().topic("t").unwrap().partitions[0].group;
    let cases = [
        ("a slow node", returned(SLOW)),
        ("a drained node", returned(healthy(HOUR)).drain(4)),
        ("a pin", returned(healthy(HOUR)).automate(Automate::Pin([first].into()))),
        ("two racks", World::new(Level::V7, "aabb").topic(&[[1, 2, 3]])),
        ("no racks", World::new(Level::V7, "----").topic(&[[1, 2, 3]])),
    ];
    for (name, world) in cases {
        assert_eq!(world.decide(), Decision::Idle, "{name}");
    }
}
