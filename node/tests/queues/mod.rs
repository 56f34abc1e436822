//! Queues through `Queues`: any node is a gateway to any queue, whoever leads it.
mod batches;
mod deadlines;
mod history;
pub mod named;
mod order;
mod transfers;
mod unused;
mod verbs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::support::node::{Node, start, start_three, until};
use bytes::Bytes;
use futures::future::join_all;
use model::controller::topology::{Arguments, ExchangeSpec, Queue, QueueSpec};
use model::cursor::ackset::Verdict;
use model::exchange::{Binding, Destination, ExchangeKind};
use node::access::{Caller, Permit};
use node::handles::NodeHandles;
use node::message::Content;
use node::queues::{
    ConsumeError, ConsumerSpec, Delivered, Message, PublishError, PublishOptions, QueueEvent, QueueStats, Subscription,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use wire::amqp::{Properties, ShortStr};

const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
pub const AGAIN: Verdict = Verdict::Release { counted: true, delay_ms: None };

pub fn message(text: &str) -> Message {
    let content = Content {
        exchange: ShortStr::default(),
        routing_key: ShortStr::shortened("größe"),
        properties: Properties::default().to_raw(),
        key: None,
        body: Bytes::copy_from_slice(text.as_bytes()),
        new_deaths: None,
        blind_keys: Vec::new(),
        other_headers: Default::default(),
        is_converted: false,
        ignores_cc: false,
    };
    let batch = content.to_batch(1).expect("a small message");
    Message { batch, options: PublishOptions::default(), unconfirmed: false, allows_duplicate: false }
}

pub fn says(options: PublishOptions, text: &str) -> Message {
    Message { options, ..message(text) }
}

pub fn content(delivered: &Delivered) -> Content {
    Content::from_batch(&delivered.record, delivered.offset, "q").expect("a message")
}

pub fn text(delivered: &Delivered) -> String {
    String::from_utf8(content(delivered).body.to_vec()).expect("text")
}

pub async fn declare(handles: &NodeHandles, name: &str, arguments: Arguments) -> Arc<Queue> {
    let spec = QueueSpec { durable: true, arguments, ..QueueSpec::default() };
    until("the controller", || async {
        handles.queues.topology().declare_queue(&Caller::owner(), "/", name, spec.clone()).await.ok()
    })
    .await
}

/// Creates an ordinary queue that has the type `stream`, as 0.5.0 could.
pub async fn declare_stream_in_name_only(handles: &NodeHandles, name: &str) {
    let topology = handles.queues.topology();
    let wanted = serde_json::json!({ "name": name, "arguments": { "x-queue-type": "stream" } });
    let wanted = node_queues::Declaration::OrdinaryQueue(serde_json::from_value(wanted).unwrap());
    let mut draft = until("the controller", || async { topology.draft().await.ok() }).await;
    let command = draft.declare(wanted).unwrap().expect("a new queue");
    Box::pin(topology.commit_drafted(&Caller::owner(), &command)).await.unwrap();
}

pub async fn publish(handles: &NodeHandles, queue: &Arc<Queue>, texts: impl IntoIterator<Item = String>) {
    let outcomes = texts
        .into_iter()
        .map(|text| handles.queues.delivery().queues().publish_to(Permit::node(queue.clone()), message(&text)));
    for outcome in join_all(outcomes.collect::<Vec<_>>()).await {
        outcome.expect("a confirmed message");
    }
}

/// A consumer and what it has received.
pub struct Consumer {
    subscription: Subscription,
    events: mpsc::Receiver<QueueEvent>,
    heard: std::collections::VecDeque<Delivered>,
}

fn spec(credit: u32) -> ConsumerSpec {
    ConsumerSpec { credit, ..ConsumerSpec::default() }
}

impl Consumer {
    pub async fn of(handles: &NodeHandles, queue: &Arc<Queue>, credit: u32) -> Self {
        let (told, events) = mpsc::channel(4);
        let subscription = handles
            .queues
            .delivery()
            .queues()
            .consume(&Permit::node(queue.clone()), spec(credit), told)
            .await
            .expect("a subscription");
        Self { subscription, events, heard: Default::default() }
    }

    pub async fn next(&mut self) -> Delivered {
        while self.heard.is_empty() {
            match timeout(WAIT_TIMEOUT, self.events.recv()).await.expect("a message in time") {
                Some(QueueEvent::Delivered(delivered)) => self.heard.extend(delivered),
                other => panic!("{other:?}"),
            }
        }
        self.heard.pop_front().expect("a delivery has arrived")
    }

    pub async fn take(&mut self, count: usize) -> Vec<Delivered> {
        let mut taken = Vec::new();
        for _ in 0..count {
            taken.push(self.next().await);
        }
        taken
    }

    pub fn settle(&self, delivered: &Delivered, verdict: Verdict) {
        self.subscription.settle(delivered.offset, verdict);
    }

    pub async fn hears_nothing(&mut self) {
        assert!(self.heard.is_empty(), "{:?}", self.heard);
        let heard = timeout(Duration::from_millis(200), self.events.recv()).await;
        assert!(heard.is_err(), "{heard:?}");
    }
}

pub fn texts(delivered: &[Delivered]) -> Vec<String> {
    delivered.iter().map(text).collect()
}

pub fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// The node that leads the queue, and one that does not.
pub async fn leader_and_other<'a>(nodes: &'a [Node], queue: &Queue) -> (&'a Node, &'a Node) {
    let leads = |node: &&Node| node.handles().leader(queue.partition_group).node.map(|id| id.0 as i32) == Some(node.id);
    let leader = until("a leader", || async { nodes.iter().find(leads) }).await;
    (leader, nodes.iter().find(|node| node.id != leader.id).expect("three nodes"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_come_in_order_and_back_to_their_places() {
    let node = start().await;
    let handles = node.handles();
    let queue = declare(handles, "orders", Arguments::default()).await;
    publish(handles, &queue, numbers(0..20)).await;
    let mut one = Consumer::of(handles, &queue, 5).await;
    let first = one.take(5).await;
    assert_eq!(texts(&first), numbers(0..5));
    assert!(first.iter().all(|delivered| !delivered.redelivered && delivered.failures == 0));
    one.hears_nothing().await;
    one.settle(&first[1], AGAIN);
    one.settle(&first[3], Verdict::Accept);
    // Other messages may arrive before the release is committed.
    let later = loop {
        let next = one.next().await;
        if next.offset <= 1 {
            break next;
        }
        one.settle(&next, Verdict::Accept);
    };
    assert_eq!((later.offset, later.redelivered, later.failures), (1, true, 1));
    drop(one);
    let queues = handles.queues.delivery().queues();
    // A consumer that subscribes before all messages are requeued would get later messages first.
    until("all back", || async { queues.counts(&queue).await.ok().filter(|counts| counts.unacked == 0) }).await;
    let mut two = Consumer::of(handles, &queue, 100).await;
    let counts = until("all", || async { queues.counts(&queue).await.ok().filter(|counts| counts.ready == 0) }).await;
    assert_eq!(counts.consumers, 1);
    let rest = two.take(counts.unacked as usize).await;
    assert_eq!(text(&rest[0]), "0");
    assert!(rest[0].redelivered && rest.is_sorted_by_key(|delivered| delivered.offset));
    rest.iter().for_each(|delivered| two.settle(delivered, Verdict::Accept));
    until("an empty queue", || async { queues.counts(&queue).await.ok().filter(|counts| counts.unacked == 0) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_is_a_gateway() {
    let nodes = start_three().await;
    let queue = declare(nodes[0].handles(), "jobs", Arguments::default()).await;
    let (leader, other) = leader_and_other(&nodes, &queue).await;
    publish(other.handles(), &queue, numbers(0..50)).await;
    let mut far = Consumer::of(other.handles(), &queue, 10).await;
    let mut near = Consumer::of(leader.handles(), &queue, 10).await;
    let mut seen = BTreeSet::new();
    while seen.len() < 50 {
        let (consumer, delivered) = tokio::select! {
            delivered = far.next() => (&far, delivered),
            delivered = near.next() => (&near, delivered),
        };
        assert!(!delivered.redelivered && seen.insert(delivered.offset), "{delivered:?}");
        consumer.settle(&delivered, Verdict::Accept);
    }
    let counts = until("an end", || async {
        other.handles().queues.delivery().queues().counts(&queue).await.ok().filter(|c| c.unacked == 0)
    })
    .await;
    assert_eq!((counts.ready, counts.consumers), (0, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_lets_consumers_keep_what_they_hold() {
    let mut nodes = start_three().await;
    let queue = declare(nodes[0].handles(), "work", Arguments::default()).await;
    let (leader, other) = leader_and_other(&nodes, &queue).await;
    let (leader, other) = (leader.id, other.id);
    let place = |nodes: &[Node], id| nodes.iter().position(|node| node.id == id).expect("the node is there");
    let gateway = place(&nodes, other);
    let gateway = nodes.remove(gateway);
    publish(gateway.handles(), &queue, numbers(0..30)).await;
    let mut holds = Consumer::of(gateway.handles(), &queue, 10).await;
    let held = holds.take(10).await;
    nodes.remove(place(&nodes, leader));
    let began = Instant::now();
    held[..5].iter().for_each(|delivered| holds.settle(delivered, Verdict::Accept));
    let mut eager = Consumer::of(gateway.handles(), &queue, 100).await;
    let mut seen = BTreeSet::new();
    while seen.len() < 20 {
        let (consumer, delivered) = tokio::select! {
            delivered = holds.next() => (&holds, delivered),
            delivered = eager.next() => (&eager, delivered),
        };
        let fresh = delivered.offset >= 10 && delivered.failures == 0;
        assert!(fresh && seen.insert(delivered.offset), "{delivered:?}");
        consumer.settle(&delivered, Verdict::Accept);
    }
    eprintln!("all was delivered {:?} after the leader went", began.elapsed());
    held[5..].iter().for_each(|delivered| holds.settle(delivered, Verdict::Accept));
    let counts = until("an end", || async {
        gateway.handles().queues.delivery().queues().counts(&queue).await.ok().filter(|c| c.unacked == 0)
    })
    .await;
    assert_eq!((counts.ready, counts.consumers), (0, 2));
    holds.hears_nothing().await;
    eager.hears_nothing().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_wait_expire_and_come_by_priority() {
    let node = start().await;
    let handles = node.handles();
    let arguments = Arguments { max_priority: Some(5), ..Arguments::default() };
    let queue = declare(handles, "timed", arguments).await;
    let late = says(PublishOptions { delay_ms: Some(400), ..PublishOptions::default() }, "late");
    let short = says(PublishOptions { ttl_ms: Some(50), ..PublishOptions::default() }, "short");
    let high = says(PublishOptions { priority: Some(9), ..PublishOptions::default() }, "high");
    let queues = handles.queues.delivery().queues();
    for message in [message("plain"), late, short, high] {
        queues.publish_to(Permit::node(queue.clone()), message).await.expect("confirmed");
    }
    sleep(Duration::from_millis(100)).await;
    let mut consumer = Consumer::of(handles, &queue, 1).await;
    let mut came = Vec::new();
    for _ in 0..3 {
        let delivered = consumer.next().await;
        came.push(text(&delivered));
        consumer.settle(&delivered, Verdict::Accept);
    }
    assert_eq!(came, ["high", "plain", "late"]);
    let counts = until("an end", || async { queues.counts(&queue).await.ok().filter(|c| c.unacked == 0) }).await;
    assert_eq!((counts.ready, counts.delayed, counts.dead_pending), (0, 0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_queues_drop_or_reject() {
    let node = start().await;
    let handles = node.handles();
    let bounded = Arguments { max_length: Some(3), ..Arguments::default() };
    let drops = declare(handles, "drops", bounded.clone()).await;
    publish(handles, &drops, numbers(0..10)).await;
    let queues = handles.queues.delivery().queues();
    until("three", || async { queues.counts(&drops).await.ok().filter(|counts| counts.ready == 3) }).await;
    let mut consumer = Consumer::of(handles, &drops, 9).await;
    assert_eq!(texts(&consumer.take(3).await), numbers(7..10));
    let overflow = model::controller::topology::Overflow::RejectPublish;
    let rejects = declare(handles, "refuses", Arguments { overflow, ..bounded }).await;
    publish(handles, &rejects, numbers(0..3)).await;
    assert_eq!(
        queues.publish_to(Permit::node(rejects.clone()), message("one too many")).await,
        Err(PublishError::Rejected)
    );
    let readable = Permit::node(rejects.clone());
    assert_eq!(queues.purge(&readable).await, Ok(3));
    publish(handles, &rejects, numbers(3..4)).await;
    let got = queues.get(&readable).await.expect("an answer").expect("a message");
    assert_eq!((text(&got.delivered), got.remaining), ("3".to_owned(), 0));
    assert!(queues.get(&readable).await.expect("an answer").is_none());
    drop(got);
    let again = until("it back", || async { queues.get(&readable).await.expect("an answer") }).await;
    assert!(again.delivered.redelivered);
    again.subscription.settle(again.delivered.offset, Verdict::Accept);
    drop(again);
    let empty = until("an end", || async { queues.counts(&rejects).await.ok().filter(|c| c.unacked == 0) }).await;
    assert_eq!(empty.ready, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_arrive_once_with_their_history() {
    let nodes = start_three().await;
    let handles = nodes[0].handles();
    let exchange = ExchangeSpec { kind: ExchangeKind::Fanout, durable: true, ..ExchangeSpec::default() };
    until("the controller", || async {
        handles.queues.topology().declare_exchange(&Caller::owner(), "/", "dlx", exchange.clone()).await.ok()
    })
    .await;
    let graves = [
        declare(handles, "grave-1", Arguments::default()).await,
        declare(handles, "grave-2", Arguments::default()).await,
    ];
    for grave in &graves {
        let binding = Binding {
            source: "dlx".to_owned(),
            destination: Destination::Queue(grave.name.clone()),
            key: String::new(),
            arguments: Default::default(),
        };
        handles.queues.topology().bind(&Caller::owner(), "/", binding).await.expect("bound");
    }
    let arguments =
        Arguments { dead_letter_exchange: Some("dlx".to_owned()), delivery_limit: Some(1), ..Arguments::default() };
    let queue = declare(handles, "mortal", arguments).await;
    let (leader, _) = leader_and_other(&nodes, &queue).await;
    publish(leader.handles(), &queue, numbers(0..40)).await;
    let mut consumer = Consumer::of(leader.handles(), &queue, 100).await;
    for delivered in consumer.take(40).await {
        let verdict = match delivered.offset % 2 {
            0 => Verdict::Reject(model::cursor::ackset::Reason::Rejected),
            _ => AGAIN,
        };
        consumer.settle(&delivered, verdict);
    }
    for again in consumer.take(20).await {
        assert_eq!(again.failures, 1);
        consumer.settle(&again, AGAIN);
    }
    for grave in &graves {
        let mut mourner = Consumer::of(handles, grave, 100).await;
        let dead = mourner.take(40).await;
        assert_eq!(texts(&dead).into_iter().collect::<BTreeSet<_>>().len(), 40, "each once");
        for delivered in &dead {
            let headers = content(delivered).properties.read().headers.expect("headers");
            let first = headers.get("x-first-death-queue");
            assert!(matches!(first, Some(wire::amqp::Value::Str(name)) if name == "mortal"));
        }
        mourner.hears_nothing().await;
    }
    let counts = until("an end", || async {
        handles.queues.delivery().queues().counts(&queue).await.ok().filter(|c| c.dead_pending == 0)
    })
    .await;
    assert_eq!((counts.ready, counts.unacked), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_end_by_their_own_rules() {
    let node = start().await;
    let handles = node.handles();
    let spec = QueueSpec { auto_delete: true, ..QueueSpec::default() };
    let queue = until("one", || async {
        handles.queues.topology().declare_queue(&Caller::owner(), "/", "brief", spec.clone()).await.ok()
    })
    .await;
    let first = Consumer::of(handles, &queue, 1).await;
    let mut second = Consumer::of(handles, &queue, 1).await;
    drop(first);
    second.hears_nothing().await;
    drop(second);
    until("its end", || async { handles.queues.topology().queue("/", "brief").is_none().then_some(()) }).await;
    let (told, _events) = mpsc::channel(1);
    let queues = handles.queues.delivery().queues();
    let refused = queues.consume(&Permit::node(queue.clone()), self::spec(1), told).await;
    assert_eq!(refused.err(), Some(ConsumeError::NotFound));

    let idle = declare(handles, "idle", Arguments { expires_ms: Some(2_000), ..Arguments::default() }).await;
    let mut consumer = Consumer::of(handles, &idle, 1).await;
    sleep(Duration::from_millis(2_500)).await;
    consumer.hears_nothing().await;
    drop(consumer);
    until("its end", || async { handles.queues.topology().queue("/", "idle").is_none().then_some(()) }).await;

    let limited = Arguments { expires_ms: Some(2_000), max_length_bytes: Some(100), ..Arguments::default() };
    let fed = declare(handles, "fed", limited).await;
    until("its end, since publishing is no use", || async {
        let published = queues.publish_to(Permit::node(fed.clone()), message("more")).await;
        (published == Err(PublishError::NotFound)).then_some(())
    })
    .await;

    let gone = declare(handles, "gone", Arguments::default()).await;
    let mut consumer = Consumer::of(handles, &gone, 1).await;
    handles.queues.topology().delete_queue(&Caller::owner(), "/", "gone").await.expect("deleted");
    let heard = timeout(WAIT_TIMEOUT, consumer.events.recv()).await.expect("in time");
    assert!(matches!(heard, Some(QueueEvent::Cancelled(_))), "{heard:?}");
    assert_eq!(queues.publish_to(Permit::node(gone.clone()), message("late")).await, Err(PublishError::NotFound));
}

/// A publish to an exchange is reported as lost only if a queue that still exists did not get the message.
#[tokio::test]
async fn a_publish_during_the_deletion_of_its_queue_fails_with_not_found() {
    let nodes = start_three().await;
    let handles = nodes[0].handles();
    for name in numbers(0..10) {
        let queue = declare(handles, &name, Arguments::default()).await;
        publish(handles, &queue, ["first".to_owned()]).await;
        let refused = async |node: &Node| loop {
            if let Err(error) = node
                .handles()
                .queues
                .delivery()
                .queues()
                .publish_to(Permit::node(queue.clone()), message("again"))
                .await
            {
                return error;
            }
        };
        let publishing = join_all(nodes.iter().cycle().take(30).map(refused));
        let owner = Caller::owner();
        let (errors, deleted) = futures::join!(publishing, handles.queues.topology().delete_queue(&owner, "/", &name));
        deleted.expect("deleted");
        assert!(errors.iter().all(|error| *error == PublishError::NotFound), "{errors:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_tells_how_a_queue_stands() {
    let mut nodes = start_three().await;
    let queue = declare(nodes[0].handles(), "seen", Arguments::default()).await;
    let (leader, other) = leader_and_other(&nodes, &queue).await;
    let handles = other.handles().clone();
    publish(&handles, &queue, numbers(0..10)).await;
    handles
        .queues
        .delivery()
        .queues()
        .publish_to(
            Permit::node(queue.clone()),
            says(PublishOptions { delay_ms: Some(60_000), ..PublishOptions::default() }, "late"),
        )
        .await
        .expect("confirmed");
    let mut consumer = Consumer::of(&handles, &queue, 4).await;
    let first = consumer.next().await;
    consumer.settle(&first, Verdict::Reject(model::cursor::ackset::Reason::Rejected));
    consumer.take(4).await;
    // The committed state and the leader's counts are updated one after the other, so wait for both.
    let dropped = |stats: &QueueStats| stats.dead.rejected == 1 && stats.counts.ready == 5;
    let reports = handles.queues.delivery().reports();
    let stats = until("one dead", || async { reports.queue_stats(&queue).await.filter(dropped) }).await;
    let counts = stats.counts;
    assert_eq!((counts.unacked, counts.delayed, counts.consumers, counts.dead_pending), (4, 1, 1, 0));
    assert_eq!((stats.dead.all(), stats.traffic.published), (1, 11));
    assert_eq!((stats.traffic.delivered, stats.traffic.redelivered), (5, 0));
    sleep(Duration::from_millis(50)).await;
    let all = reports.all_queue_stats().await;
    let oldest = all[&queue.partition_group].counts.oldest_unacked_ms.expect("the consumer holds four");
    assert!((50..15_000).contains(&oldest), "{oldest} ms");

    until("a rate", || async {
        publish(&handles, &queue, numbers(0..1)).await;
        reports.queue_stats(&queue).await.filter(|stats| stats.traffic.publish_rate > 0.1)
    })
    .await;
    drop(consumer);
    let free = |stats: &QueueStats| stats.counts.unacked == 0 && stats.counts.oldest_unacked_ms.is_none();
    let before = until("all back", || async { reports.queue_stats(&queue).await.filter(free) }).await;
    let leader = leader.id;
    nodes.retain(|node| node.id != leader);
    let after = until("another leader", || async { reports.queue_stats(&queue).await }).await;
    assert_eq!((after.counts.ready, after.dead), (before.counts.ready, before.dead), "replicated counts stay");
}

#[tokio::test]
async fn the_rejection_of_a_topic_with_several_partitions_names_a_remedy() {
    let node = start().await;
    node.topic("jobs", 2).await;
    let declared =
        node.handles().queues.topology().declare_queue(&Caller::owner(), "/", "jobs", QueueSpec::default()).await;
    assert!(declared.unwrap_err().to_string().ends_with("Use another name or virtual host"));
}
