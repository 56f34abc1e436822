//! Requests that meet the automatic deletion of their queue. The tests pause the controller or the queue's replica, so
//! that the deletion stays in progress for as long as they need.
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use model::controller::topology::{Arguments, Overflow, Queue, QueueSpec};
use model::cursor::ackset::{Reason, Verdict};
use node::access::{Caller, Permit};
use node::handles::NodeHandles;
use node::queues::{ConsumeError, PublishError};
use raft::backup::{Cut, Pause};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{Consumer, declare, leader_and_other, message, numbers, publish, spec};
use crate::support::node::{Node, start, start_three, until};

/// An open queue answers a request within this time.
const RESPONSE_TIME: Duration = Duration::from_millis(500);

fn auto_delete() -> QueueSpec {
    QueueSpec { auto_delete: true, ..QueueSpec::default() }
}

fn expiring() -> QueueSpec {
    QueueSpec { arguments: Arguments { expires_ms: Some(2_000), ..Arguments::default() }, ..QueueSpec::default() }
}

async fn declare_once(handles: &NodeHandles, spec: QueueSpec) -> Arc<Queue> {
    handles.queues.topology().declare_queue(&Caller::owner(), "/", "jobs", spec).await.expect("a declared queue")
}

fn replica(node: &Node, group: GroupId) -> Option<raft::Group> {
    node.handles().cluster.replicas().raft_groups().into_iter().find(|raft| raft.id() == group)
}

/// The replica applies no entry until the result is dropped.
async fn pause(node: &Node, group: GroupId) -> Pause {
    Cut::take(&replica(node, group).expect("a replica")).await.1
}

fn has_deletion_mark(node: &Node, queue: &Queue) -> bool {
    let backoff =
        node.handles().queues.delivery().reports().read_cursor(queue.partition_group, |cursor| cursor.config().backoff);
    backoff.flatten().is_some_and(|backoff| backoff.first_ms < 0)
}

#[tokio::test]
async fn a_declaration_waits_for_the_deletion_and_creates_a_new_queue() {
    for (spec, has_topic) in [(expiring(), false), (auto_delete(), false), (auto_delete(), true)] {
        let node = start().await;
        let handles = node.handles();
        if has_topic {
            node.topic("jobs", 1).await;
        }
        let old = declare_once(handles, spec.clone()).await;
        let consumer = Consumer::of(handles, &old, 1).await;
        let paused = pause(&node, old.partition_group).await;
        drop(consumer);
        let is_closed = || handles.queues.delivery().reports().queues_led_here(Some(old.partition_group)).is_empty();
        until("a closed queue", || async { is_closed().then_some(()) }).await;

        let mut declaring = pin!(declare_once(handles, spec));
        assert!(timeout(RESPONSE_TIME, &mut declaring).await.is_err(), "a closed queue was declared");
        drop(paused);
        let new = declaring.await;
        assert_eq!(new.topic == old.topic, has_topic);
        publish(handles, &new, numbers(0..1)).await;
        Consumer::of(handles, &new, 1).await.next().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_serves_nothing_while_the_deletion_of_its_predecessor_is_in_flight() {
    let nodes = start_three().await;
    let queue = declare(nodes[0].handles(), "jobs", expiring().arguments).await;
    let consumer = Consumer::of(nodes[0].handles(), &queue, 1).await;
    let mut pauses = Vec::new();
    for node in &nodes {
        until("a replica", || async { replica(node, queue.partition_group) }).await;
        pauses.push(pause(node, GroupId::CONTROLLER).await);
    }
    drop(consumer);
    until("the mark", || async { nodes.iter().all(|node| has_deletion_mark(node, &queue)).then_some(()) }).await;

    let (leader, successor) = leader_and_other(&nodes, &queue).await;
    let deposed = replica(leader, queue.partition_group).expect("a replica");
    deposed.transfer_leader(successor.handles().node_id()).await.expect("a transfer");
    until("the new leader", || async { replica(successor, queue.partition_group).filter(raft::Group::knows_end) })
        .await;

    let queues = successor.handles().queues.delivery().queues();
    let readable = Permit::node(queue.clone());
    let (events, _received) = mpsc::channel(1);
    let resume = async move {
        sleep(RESPONSE_TIME).await;
        drop(pauses);
    };
    let (counted, got, consumed, published, ()) = tokio::join!(
        queues.counts(&queue),
        queues.get(&readable),
        queues.consume(&readable, spec(1), events),
        queues.publish_to(Permit::node(queue.clone()), message("late")),
        resume,
    );
    for error in [counted.err(), got.err(), consumed.err()] {
        assert_eq!(error, Some(ConsumeError::NotFound));
    }
    assert_eq!(published, Err(PublishError::NotFound));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declaration_renews_an_auto_delete_queue_that_waits_for_its_dead_letters() {
    let nodes = start_three().await;
    let limited = Arguments { max_length: Some(1), overflow: Overflow::RejectPublish, ..Arguments::default() };
    let target = declare(nodes[0].handles(), "dead", limited).await;
    publish(nodes[0].handles(), &target, numbers(0..1)).await;
    let mut spec = auto_delete();
    spec.arguments.dead_letter_exchange = Some(String::new());
    spec.arguments.dead_letter_routing_key = Some("dead".to_owned());
    let queue = declare_once(nodes[0].handles(), spec.clone()).await;

    let handles = leader_and_other(&nodes, &queue).await.1.handles();
    let queues = handles.queues.delivery().queues();
    let has_letters = async |count: u64| {
        let counts = queues.counts(&queue).await.expect("the queue exists");
        (counts.dead_pending == count).then_some(())
    };
    publish(handles, &queue, numbers(0..1)).await;
    let mut consumer = Consumer::of(handles, &queue, 1).await;
    let delivered = consumer.next().await;
    consumer.settle(&delivered, Verdict::Reject(Reason::Rejected));
    until("a dead letter", || has_letters(1)).await;
    drop(consumer);

    assert_eq!(declare_once(handles, spec).await, queue);
    publish(handles, &queue, numbers(1..2)).await;
    queues.purge(&Permit::node(target)).await.expect("room for the dead letter");
    until("the departure of the dead letter", || has_letters(0)).await;
    Consumer::of(handles, &queue, 1).await.next().await;
    until("the deletion", || async { handles.queues.topology().queue("/", "jobs").is_none().then_some(()) }).await;
}
