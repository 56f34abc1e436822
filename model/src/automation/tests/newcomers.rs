//! Which nodes wait for their share of the replicas.

use super::*;

const NONE: [u32; 0] = [];

fn newcomers(world: World) -> Vec<u32> {
    world.machine.image().automation().newcomers.iter().map(|node| node.0).collect()
}

#[test]
fn a_node_is_a_newcomer_from_joining_after_the_first_topic_until_its_rebalance_or_removal() {
    assert_eq!(newcomers(World::new(Level::V7, "---").register(4, None).topic(&[[1, 2, 3]])), NONE);
    assert_eq!(newcomers(World::with_newcomer()), [4]);
    assert_eq!(newcomers(World::with_newcomer().register(1, Some("a".to_owned()))), [4], "node 1 has only restarted");
    assert_eq!(newcomers(World::with_newcomer().start()), NONE);

    let terms = Terms { dead: nodes(&[4]), ..Terms::default() };
    let remove = Command::Place { terms, what: Placing::RemoveNode(NodeId(4)) };
    assert_eq!(newcomers(World::with_newcomer().decommission(4).finish(1).apply(remove)), NONE);
}

#[test]
fn a_finished_rebalance_is_not_repeated() {
    let balanced = World::with_newcomer().start().finish(1);
    assert_eq!(balanced.decide(), Decision::Idle);
    assert_eq!(newcomers(balanced.register(4, None)), NONE, "node 4 has only restarted");
}

#[test]
fn a_rebalance_without_moves_clears_its_newcomers_and_is_no_operation() {
    let world = World::with_newcomer();
    let all = world.machine.image().topic("t").unwrap().partitions.iter().map(|partition| partition.group).collect();
    let pinned = world.automate(Automate::Pin(all));
    assert_eq!(pinned.decide(), Decision::Start(Task::Rebalance(nodes(&[4])), Vec::new()));

    let done = pinned.start();
    assert_eq!((done.decide(), done.machine.image().operations.len()), (Decision::Idle, 0));
}

#[test]
fn from_level_8_releasing_a_pin_gives_a_rebalance_to_the_nodes_that_lack_the_partition() {
    for (level, expected) in [(Level::V7, &[][..]), (Level::V8, &[4_u32][..])] {
        let world = World::new(level, "---").topic(&[[1, 2, 3]; 4]).register(4, None);
        let image = world.machine.image();
        let all: BTreeSet<_> = image.topic("t").unwrap().partitions.iter().map(|partition| partition.group).collect();
        let still_empty = world.automate(Automate::Pin(all.clone())).start();
        assert_eq!(still_empty.decide(), Decision::Idle);

        let released = still_empty.automate(Automate::Unpin(all));
        let has_moves = matches!(released.decide(), Decision::Start(_, moves) if moves.len() >= 3);
        assert_eq!(has_moves, level == Level::V8);
        assert_eq!(newcomers(released), expected);
    }
}

#[test]
fn the_target_of_an_abandoned_move_is_a_newcomer_again() {
    let running = || World::with_newcomer().start();
    assert_eq!(newcomers(running().steer(1, OperationState::Cancelled)), [4]);
    assert_eq!(newcomers(running().steer(1, OperationState::Failed)), [4]);
    assert_eq!(newcomers(running().withdraw(1)), [4]);
    assert_eq!(newcomers(running().steer(1, OperationState::Paused)), NONE);
    assert_eq!(newcomers(running().register(5, None).finish(1)), [5], "node 5 has joined after the plan was made");

    let done = Progress { id: 1, done: BTreeSet::from([0, 1, 2]), ..Progress::default() };
    let dropped = Progress { changed: BTreeMap::from([(1, Vec::new())]), ..done.clone() };
    let ended = |progress, state| running().apply(Command::Operate(Operate::Progress(progress))).steer(1, state);
    assert_eq!(newcomers(ended(dropped, OperationState::Finished)), [4]);
    assert_eq!(newcomers(ended(done, OperationState::Cancelled)), NONE, "every copy has arrived");
}

#[test]
fn a_repaired_node_gets_its_share_when_it_returns() {
    let repaired = World::with_lost_node().start().finish(1);
    assert_eq!(newcomers(repaired.clone()), [1]);
    let waiting = Decision::Wait(Task::Rebalance(nodes(&[1])), Guard::Delay(secs(500)));
    assert_eq!(repaired.seeing(1, healthy(100)).decide(), waiting);
}

#[test]
fn the_upgrade_to_level_7_makes_every_node_a_newcomer_if_there_are_topics() {
    let old = || World::new(Level::V6, "---");
    assert_eq!(newcomers(old().topic(&[[1, 2, 3]]).register(4, None)), NONE);
    assert_eq!(newcomers(old().topic(&[[1, 2, 3]]).register(4, None).finalize()), [1, 2, 3, 4]);
    assert_eq!(newcomers(old().finalize()), NONE);
    assert_eq!(newcomers(World::with_newcomer().finalize()), [4], "the cluster already has level 7");
}
