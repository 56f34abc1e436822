//! Long-running operations: planning, starting and steering them, resuming under a new controller, and waiting for a
//! target node or giving it up.
use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::v1::V1;
use crate::cluster::world::{World, append, eventually, read_all, ready, topic};
use model::balance::Move;
use model::controller::topology::{DEFAULT_VHOST, QueueSpec};
use model::controller::{Command, CreateTopics, Duty, NewTopic, Operate, OperationKind, OperationState, Outcome};
use model::{GroupId, NodeId, PartitionIndex};
use node::Node;
use node::access::{Caller, Permit};
use node::cluster::{Cluster, ClusterAdmin, OperationError, PartitionRef, Rebalancing, TransferError, random_topic_id};
use node::handles::NodeHandles;

pub fn operating(cluster: &Cluster) -> ClusterAdmin {
    ClusterAdmin::node(cluster.clone())
}

fn state(handles: &NodeHandles, id: u64) -> OperationState {
    handles.image().operations[&id].state
}

pub async fn finished(handles: &NodeHandles, id: u64) {
    eventually("the operation has ended", || state(handles, id).is_end()).await;
    let operation = handles.image().operations[&id].clone();
    assert_eq!((operation.state, operation.finished), (OperationState::Finished, operation.total), "{operation:?}");
}

pub fn nodes_of(handles: &NodeHandles, topic: &str, index: i32) -> Vec<u32> {
    let image = handles.image();
    let partition = image.topic(topic).unwrap().partition(PartitionIndex(index)).unwrap();
    assert!(!partition.is_changing);
    partition.nodes().iter().map(|node| node.0).collect()
}

fn replicas(handles: &NodeHandles, node: u32) -> usize {
    handles.image().groups_of_node(NodeId(node)).count()
}

/// Founders and the nodes that join, all ready and known to be alive by all.
async fn cluster(world: &World, count: u32) -> Vec<Node> {
    let mut nodes = world.found().await;
    for id in world.expect + 1..=count {
        let node = world.start(id).await;
        ready(node.handles()).await;
        nodes.push(node);
    }
    for node in &nodes {
        let handles = node.handles();
        eventually("all live", || (1..=count).all(|id| handles.is_alive(NodeId(id)))).await;
    }
    nodes
}

/// Starts node 4 beside the three founders, and waits until they have its disk report.
pub async fn join_fourth(world: &World, founders: &[Node]) -> Node {
    let fourth = world.start(4).await;
    ready(fourth.handles()).await;
    for node in founders {
        eventually("node 4 is heard", || node.handles().disk_spaces().contains_key(&NodeId(4))).await;
    }
    fourth
}

/// Starts to move the last replica of `t-0` to node 4, without the checks of a plan. Returns the operation's id.
pub async fn move_unchecked(handles: &NodeHandles) -> u64 {
    let from: Vec<NodeId> = nodes_of(handles, "t", 0).into_iter().map(NodeId).collect();
    let to = vec![from[0], from[1], NodeId(4)];
    let moves = vec![Move { topic: "t".to_owned(), index: PartitionIndex(0), from, to, bytes: 0 }];
    let start = Operate::Start { token: handles.image().version, kind: OperationKind::Move, moves, total: 0 };
    let reply = handles.cluster.metadata().control(Permit::node(Command::Operate(start))).await.unwrap();
    let Outcome::Operation(Ok(id)) = reply.outcome else { panic!("{reply:?}") };
    id
}

/// Starts a drain. Retries while it is rejected as unsafe, because a replica may lag briefly on a busy machine.
async fn drained(handles: &NodeHandles, node: u32) -> u64 {
    loop {
        match operating(&handles.cluster).drain(NodeId(node), false).await {
            Ok(taken) => return taken.operation.unwrap(),
            Err(OperationError::Quorum(_)) => tokio::time::sleep(Duration::from_millis(100)).await,
            Err(other) => panic!("{other}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_is_filled_while_the_controller_moves_and_nothing_is_lost() {
    let world = World::new(4, 3);
    let mut nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partitions = topic(&brokers, "t", 12, 3).await;
    for partition in &partitions {
        append(&brokers, *partition, "kept").await;
    }
    nodes.push(world.start(4).await);
    ready(nodes[3].handles()).await;
    let handles = nodes[0].handles();
    eventually("node 4 lives", || handles.is_alive(NodeId(4))).await;
    let plan = handles.cluster.planner().plan_rebalance(Rebalancing::Replicas).await;
    assert!(!plan.moves.is_empty() && plan.stays.is_empty(), "{plan:?}");
    let id = operating(&handles.cluster).rebalance(Rebalancing::Replicas).await.unwrap().unwrap();
    assert!(
        matches!(operating(&handles.cluster).rebalance(Rebalancing::Replicas).await, Err(OperationError::Refused(_))),
        "one at a time"
    );
    let leader = handles.controller();
    let other = [1, 2, 3].map(NodeId).into_iter().find(|node| Some(*node) != leader).unwrap();
    // On a busy machine the leader may have changed already, or the transfer may time out.
    drop(operating(&handles.cluster).transfer_group(GroupId::CONTROLLER, other).await);
    finished(handles, id).await;
    for node in 1..=4 {
        assert!((8..=10).contains(&replicas(handles, node)), "node {node} has {}", replicas(handles, node));
    }
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    for partition in &partitions {
        append(&brokers, *partition, "new").await;
        let values: Vec<String> = read_all(&brokers, *partition).await.into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, ["kept", "new"]);
    }
    assert_eq!(model::balance::plan(&handles.cluster.planner().fleet().await).moves, [], "all is level");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_leads_nothing_until_it_is_restored() {
    let world = World::new(3, 3);
    let mut nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partitions = topic(&brokers, "t", 9, 3).await;
    for partition in &partitions {
        append(&brokers, *partition, "a").await;
    }
    let handles = brokers[0];
    let leads = |node: u32| {
        let report = handles.cluster.nodes().list().into_iter().find(|report| report.id.0 == node).unwrap();
        report.leads + usize::from(report.controller)
    };
    let id = drained(handles, 2).await;
    finished(handles, id).await;
    assert_eq!(handles.image().duty(NodeId(2)), Some(Duty::Drained));
    let second = operating(&handles.cluster).drain(NodeId(3), false).await;
    assert!(matches!(&second, Err(OperationError::Quorum(risks)) if risks.len() == 10), "{second:?}");
    assert_eq!(handles.cluster.planner().stop_risks(NodeId(3)).await.len(), 10, "node 2 may stop at any time");
    eventually("it leads nothing", || leads(2) == 0).await;
    for partition in &partitions {
        append(&brokers, *partition, "b").await;
    }
    eventually("it is given nothing", || leads(2) == 0).await;
    operating(&handles.cluster).restore(NodeId(2)).await.unwrap();
    eventually("node 2 leads again", || leads(2) > 0).await;
    assert!(matches!(operating(&handles.cluster).restore(NodeId(2)).await, Err(OperationError::Refused(_))));
    nodes.pop().unwrap().kill().await;
    let handles = nodes[0].handles();
    eventually("node 3 is dead", || !handles.is_alive(NodeId(3))).await;
    let refused = handles.cluster.operations().plan_drain(NodeId(2), false).await;
    let Err(OperationError::Quorum(risks)) = refused else { panic!("{refused:?}") };
    let at_risk: BTreeSet<&str> = risks.iter().map(|risk| risk.topic.as_str()).collect();
    assert_eq!((risks.len(), at_risk.into_iter().collect::<Vec<_>>()), (10, vec!["__cluster_metadata", "t"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_of_three_cannot_be_drained_at_the_same_time() {
    let world = World::new(3, 3);
    let nodes = cluster(&world, 3).await;
    let admin = operating(&nodes[0].handles().cluster);
    let (second, third) = tokio::join!(admin.drain(NodeId(2), false), admin.drain(NodeId(3), false));
    assert!(second.is_err() || third.is_err());
    assert!(nodes[0].handles().image().duties.len() <= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_emptied_if_its_replicas_have_another_place() {
    let world = World::new(4, 3);
    let nodes = cluster(&world, 4).await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partitions = topic(&brokers, "t", 8, 3).await;
    for partition in &partitions {
        append(&brokers, *partition, "kept").await;
    }
    let handles = brokers[0];
    let id = operating(&handles.cluster).decommission(NodeId(2), false).await.unwrap().operation.unwrap();
    finished(handles, id).await;
    assert_eq!((replicas(handles, 2), handles.image().duty(NodeId(2))), (0, Some(Duty::Leaving)));
    eventually("another votes in its place", || {
        let voters = handles.cluster.replicas().raft_groups()[0].status_now().voters;
        voters.len() == 3 && voters.iter().all(|voter| voter.node() != NodeId(2))
    })
    .await;
    for partition in &partitions {
        assert_eq!(read_all(&brokers, *partition).await.len(), 1);
    }
    let refused = operating(&handles.cluster).decommission(NodeId(1), false).await;
    assert!(matches!(&refused, Err(OperationError::NoPlace(stays)) if !stays.is_empty()), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_waits_for_its_target_to_restart_and_a_paused_move_does_not_start() {
    let world = World::new(4, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partition = topic(&brokers, "t", 1, 3).await[0];
    append(&brokers, partition, "kept").await;
    let handles = brokers[0];
    let before = nodes_of(handles, "t", 0);
    let refused = operating(&handles.cluster).move_partition("t", PartitionIndex(0), vec![NodeId(1); 2]).await;
    assert!(matches!(refused, Err(OperationError::Refused(_))), "{refused:?}");

    join_fourth(&world, &nodes).await.kill().await;
    eventually("its death is known", || brokers.iter().all(|handles| !handles.is_alive(NodeId(4)))).await;
    let id = move_unchecked(handles).await;
    eventually("the move waits", || handles.image().operations[&id].note == "waiting because node 4 is down").await;

    operating(&handles.cluster).steer(id, OperationState::Paused).await.unwrap();
    let _fourth = join_fourth(&world, &nodes).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(nodes_of(handles, "t", 0), before);

    operating(&handles.cluster).steer(id, OperationState::Running).await.unwrap();
    finished(handles, id).await;
    assert_eq!(nodes_of(handles, "t", 0), [before[0], before[1], 4]);
    assert_eq!(read_all(&brokers, partition).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_that_gives_up_a_move_fails_and_says_why() {
    let world = World::new(4, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    topic(&brokers, "t", 1, 3).await;
    let handles = brokers[0];
    let before = nodes_of(handles, "t", 0);
    let _fourth = join_fourth(&world, &nodes).await;
    operating(&handles.cluster).decommission(NodeId(4), false).await.unwrap();

    let id = move_unchecked(handles).await;
    let v1 = V1::of(&nodes[1]).await;
    let ended = v1.until(&format!("/v1/operations/{id}"), |operation| operation["state"] != "running").await;
    assert!(ended["state"] == "failed" && ended["finished"] == 0 && ended["moves"][0]["state"] == "skipped", "{ended}");
    let note = ended["note"].as_str().unwrap();
    assert!(note.starts_with("skipped 1 move(s) because node 4 is decommissioned: t-0."), "{note}");
    assert_eq!(nodes_of(handles, "t", 0), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_waits_for_the_first_leader_of_a_new_partition() {
    let world = World::new(3, 3);
    let nodes = cluster(&world, 3).await;
    let handles = nodes[0].handles();
    let new = NewTopic { partitions: 1, replication: 3, ..NewTopic::named("t", random_topic_id()) };
    let partition = PartitionRef { topic: new.id, index: PartitionIndex(0) };
    let create = CreateTopics { topics: vec![new], validate_only: false, auto: false };
    handles.cluster.metadata().control(Permit::node(Command::CreateTopics(create))).await.unwrap();

    let deadline = tokio::time::Instant::now() + crate::cluster::world::WAIT_TIMEOUT;
    let led = operating(&handles.cluster).transfer_waiting(partition, None, deadline).await;
    let (Ok(leader) | Err(TransferError::NotNeeded(leader))) = led else { panic!("{led:?}") };
    assert_eq!(leader.0, nodes_of(handles, "t", 0)[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_order_makes_another_leader_and_what_has_ended_stays_so() {
    let world = World::new(3, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partition = topic(&brokers, "t", 1, 3).await[0];
    let handles = brokers[0];
    append(&brokers, partition, "a").await;
    let turned: Vec<NodeId> = nodes_of(handles, "t", 0).into_iter().rev().map(NodeId).collect();
    let id = operating(&handles.cluster).move_partition("t", PartitionIndex(0), turned.clone()).await.unwrap();
    finished(handles, id).await;
    eventually("the new preferred leader leads", || {
        let led = handles.image().partition_of_group(GroupId::FIRST_PARTITION).is_some();
        led && handles.leader(GroupId::FIRST_PARTITION).node == Some(turned[0])
    })
    .await;
    assert_eq!(handles.image().operations[&id].kind, OperationKind::Move);
    assert_eq!(handles.image().operations[&id].moves[0].to, turned, "an ended operation lists its moves");
    for (verb, to) in [("pause", OperationState::Paused), ("cancel", OperationState::Cancelled)] {
        assert!(
            matches!(operating(&handles.cluster).steer(id, to).await, Err(OperationError::Refused(_))),
            "{verb} after the end"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decommissioned_node_is_removed_when_it_is_dead_and_only_an_empty_directory_comes_back() {
    let mut world = World::new(4, 3);
    let mut nodes = cluster(&world, 4).await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    topic(&brokers, "t", 4, 3).await;
    let handles = nodes[0].handles().clone();
    let against = async |node: u32| match operating(&handles.cluster).remove_node(NodeId(node), true).await {
        Err(OperationError::InUse(_, against)) => against.join(", "),
        other => panic!("{other:?}"),
    };
    let used = against(2).await;
    for reason in ["the node is running", "the node is not decommissioned", "replica(s)", "is a voter"] {
        assert!(used.contains(reason), "{used}");
    }
    let id = operating(&handles.cluster).decommission(NodeId(4), false).await.unwrap().operation.unwrap();
    finished(&handles, id).await;
    assert_eq!(against(4).await, "the node is running, or stopped only a moment ago");
    nodes.pop().unwrap().kill().await;
    eventually("all know of its death", || nodes.iter().all(|node| !node.handles().is_alive(NodeId(4)))).await;
    let removed = async |dry_run: bool| operating(&handles.cluster).remove_node(NodeId(4), dry_run).await;
    let until = tokio::time::Instant::now() + Duration::from_secs(20);
    while removed(true).await.is_err() {
        assert!(tokio::time::Instant::now() < until, "{:?}", removed(true).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(handles.image().nodes.contains_key(&NodeId(4)), "a dry run removes nothing");
    removed(false).await.unwrap();
    let gone = |handles: &NodeHandles| !handles.image().nodes.contains_key(&NodeId(4));
    eventually("all have forgotten it", || nodes.iter().all(|node| gone(node.handles()))).await;
    let member = |handles: &NodeHandles| {
        let status = handles.cluster.replicas().raft_groups()[0].status_now();
        status.voters.iter().chain(&status.learners).any(|replica| replica.node() == NodeId(4))
    };
    eventually("the controller's group has, too", || !member(&handles)).await;

    let mut returned = world.start(4).await;
    let error = tokio::time::timeout(Duration::from_secs(20), returned.failed()).await.expect("the node ends");
    assert!(error.to_string().starts_with("node 4 was removed from the cluster"), "{error}");
    returned.kill().await;
    assert!(gone(&handles));

    world.disks.insert(4, storage::engine::sim::SimDisk::new(44));
    let fresh = world.start(4).await;
    ready(fresh.handles()).await;
    eventually("it is known", || !gone(&handles)).await;
    let registered = handles.image().nodes[&NodeId(4)].clone();
    assert_eq!((registered.incarnation, handles.image().duty(NodeId(4))), (2, None));
    eventually("it is a member of the controller's group", || member(&handles)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebalance_counts_real_leaders_and_gives_leaderships_back() {
    let world = World::new(3, 3);
    let nodes = cluster(&world, 3).await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partition = topic(&brokers, "t", 1, 3).await[0];
    append(&brokers, partition, "a").await;
    let placed = nodes_of(brokers[0], "t", 0);
    let (preferred, handles) = (NodeId(placed[0]), brokers[placed[1] as usize - 1]);
    // On a busy machine a handover can fail, so both are repeated.
    let there_and_back = async {
        while handles.cluster.planner().plan_rebalance(Rebalancing::Leaders).await.before[&handles.node_id()].leaders
            == 0
        {
            drop(operating(&handles.cluster).transfer(partition, Some(handles.node_id())).await);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        while handles.leader(GroupId::FIRST_PARTITION).node != Some(preferred) {
            if let Ok(Some(id)) = operating(&handles.cluster).rebalance(Rebalancing::Leaders).await {
                finished(handles, id).await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(crate::cluster::world::WAIT_TIMEOUT, Box::pin(there_and_back))
        .await
        .expect("the preferred leader leads again");
    assert_eq!(nodes_of(handles, "t", 0), placed);
}

/// Declares an exclusive queue on the node of `handles`, and returns the name of its topic.
async fn reply_queue(handles: &NodeHandles) -> String {
    let spec = QueueSpec { exclusive: Some(handles.queues.topology().owner(1)), ..QueueSpec::default() };
    let queue = handles.queues.topology().declare_queue(&Caller::owner(), DEFAULT_VHOST, "reply", spec).await.unwrap();
    handles.image().topic_by_id(queue.topic).unwrap().name.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exclusive_queue_stays_with_its_connection_through_a_drain_and_a_rebalance() {
    let world = World::new(3, 3);
    let nodes = cluster(&world, 3).await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    topic(&brokers, "t", 3, 3).await;
    let reply = reply_queue(brokers[1]).await;
    let handles = brokers[0];
    assert!(
        handles
            .cluster
            .planner()
            .plan_rebalance(Rebalancing::Replicas)
            .await
            .moves
            .iter()
            .all(|one| one.topic != reply)
    );

    finished(handles, drained(handles, 2).await).await;
    assert_eq!((handles.image().duty(NodeId(2)), nodes_of(handles, &reply, 0)), (Some(Duty::Drained), vec![2]));
    assert!(handles.monitor.health().await.iter().all(|finding| finding.kind().name != "one_replica"));
}

#[tokio::test(flavor = "multi_thread")]
async fn three_founders_shrink_to_one_node_past_a_dead_node_and_an_exclusive_queue() {
    let world = World::new(3, 3);
    let mut nodes = cluster(&world, 3).await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partition = topic(&brokers, "t", 1, 3).await[0];
    append(&brokers, partition, "kept").await;
    reply_queue(brokers[1]).await;
    let handles = nodes[0].handles().clone();

    nodes.pop().unwrap().kill().await;
    let refused = operating(&handles.cluster).decommission(NodeId(3), false).await.unwrap_err().to_string();
    assert!(refused.contains("--force") && !refused.contains("rack"), "{refused}");
    for (node, cost) in [(3, "t-0 keeps 2 of 3 replicas"), (2, "t-0 keeps 1 of 2 replicas")] {
        let taken = until_ok(async || operating(&handles.cluster).decommission(NodeId(node), true).await).await;
        assert_eq!(taken.costs, [cost]);
        finished(&handles, taken.operation.unwrap()).await;
        if node == 2 {
            nodes.pop().unwrap().kill().await;
        }
        until_ok(async || operating(&handles.cluster).remove_node(NodeId(node), false).await).await;
    }

    assert_eq!(read_all(&[&handles], partition).await.len(), 1);
    let new = topic(&[&handles], "new", 1, -1).await[0];
    append(&[&handles], new, "taken").await;
}

async fn until_ok<T>(attempt: impl AsyncFn() -> Result<T, OperationError>) -> T {
    let until = tokio::time::Instant::now() + crate::cluster::world::WAIT_TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(why) => assert!(tokio::time::Instant::now() < until, "{why}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
