//! Order by key in queues: what keeps a message's key, and what holds up other keys.
use std::sync::Arc;

use crate::queues::{Consumer, content, declare, says, text};
use crate::support::node::{Node, produce, produced, start, until};
use futures::future::join_all;
use model::controller::topology::{Arguments, Queue, QueueSpec};
use model::cursor::ackset::{Reason, Verdict};
use model::exchange::{ArgValue, Args};
use model::limits::{KEY_READ_MAX, KEY_WINDOW_MAX};
use node::access::{Caller, Permit};
use node::monitor::Finding;
use node::queues::PublishOptions;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

async fn declare_ordered(node: &Node, name: &str, arguments: Arguments) -> Arc<Queue> {
    let declared = Args::from([("x-ordered-by".to_owned(), ArgValue::Bytes(b"key".to_vec()))]);
    let spec = QueueSpec { durable: true, arguments, declared: Some(declared), ..QueueSpec::default() };
    let queues = &node.handles().queues;
    let queue = until("the controller", || async {
        queues.topology().declare_queue(&Caller::owner(), "/", name, spec.clone()).await.ok()
    })
    .await;
    until("an open queue", || async { queues.delivery().queues().counts(&queue).await.ok() }).await;
    queue
}

/// Writes one batch as a Kafka client. The key of each record is the first letter of its value.
async fn produce_keyed(node: &Node, queue: &Queue, values: &[&str]) {
    let mut batch = BatchBuilder::new(Compression::None);
    for value in values.iter().map(|value| value.as_bytes()) {
        batch.push(1, Some(&value[..1]), Some(value));
    }
    let request = produce(&queue.name, 0, batch.build().expect("a valid batch"));
    let response = node.client().await.call(9, &request).await;
    assert_eq!(produced(&response).error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_and_redriven_messages_keep_their_key() {
    let node = start().await;
    let handles = node.handles();
    let failed = declare(handles, "failed", Arguments::default()).await;
    let arguments = Arguments {
        dead_letter_exchange: Some(String::new()),
        dead_letter_routing_key: Some(failed.name.clone()),
        ..Arguments::default()
    };
    let accounts = declare_ordered(&node, "accounts", arguments).await;
    produce_keyed(&node, &accounts, &["a1", "a2"]).await;

    let mut consumer = Consumer::of(handles, &accounts, 10).await;
    for _ in 0..2 {
        let delivered = consumer.next().await;
        consumer.settle(&delivered, Verdict::Reject(Reason::Rejected));
    }
    until("both letters", || async {
        handles.queues.delivery().queues().counts(&failed).await.ok().filter(|it| it.ready == 2)
    })
    .await;
    let redriven = handles.queues.redrive(&Caller::owner(), &Permit::node(failed.clone()), None, 2, None).await;
    assert_eq!(redriven.expect("a redrive").moved, 2);

    let first = consumer.next().await;
    assert_eq!(text(&first), "a1");
    assert_eq!(content(&first).key.as_deref(), Some(&b"a"[..]));
    consumer.hears_nothing().await;
    consumer.settle(&first, Verdict::Accept);
    assert_eq!(text(&consumer.next().await), "a2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "test-all: slow"]
async fn more_delayed_messages_than_a_window_has_places_stop_no_other_key() {
    let node = start().await;
    let handles = node.handles();
    let queue = declare_ordered(&node, "mail", Arguments::default()).await;
    let tomorrow = PublishOptions { delay_ms: Some(86_400_000), ..PublishOptions::default() };
    for _ in 0..=KEY_WINDOW_MAX / KEY_READ_MAX {
        let publish =
            |_| handles.queues.delivery().queues().publish_to(Permit::node(queue.clone()), says(tomorrow, "later"));
        let outcomes = join_all((0..KEY_READ_MAX).map(publish)).await;
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    }

    produce_keyed(&node, &queue, &["now"]).await;
    let mut consumer = Consumer::of(handles, &queue, 1).await;
    assert_eq!(text(&consumer.next().await), "now");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_hot_keys_are_a_warning_until_their_messages_are_gone() {
    let node = start().await;
    let handles = node.handles();
    let queue = declare_ordered(&node, "hot", Arguments::default()).await;
    let mut consumer = Consumer::of(handles, &queue, 10).await;
    let values: Vec<&str> = ["a", "b", "c"].into_iter().cycle().take(KEY_READ_MAX).collect();
    for _ in 0..=KEY_WINDOW_MAX / KEY_READ_MAX {
        produce_keyed(&node, &queue, &values).await;
    }
    consumer.take(3).await;

    let warning = || async {
        let findings = handles.monitor.health().await;
        findings.iter().find(|finding| finding.kind().name == "bound_reached").map(Finding::what)
    };
    let what = until("the warning", warning).await;
    for part in ["queue hot", r#""a""#, r#""b""#, r#""c""#] {
        assert!(what.contains(part), "{what}");
    }
    let reports = handles.queues.delivery().reports();
    assert!(reports.hot_key(&queue).await.is_some());
    assert_eq!(reports.reached_bounds_here().len(), 1);

    handles.queues.purge_and_report(&Permit::node(queue.clone())).await.expect("a purge");
    until("the end of the warning", || async { warning().await.is_none().then_some(()) }).await;
}
