//! Ways in which a message could be lost between two commands, in a disk alarm, or on its way to dead letters.

use std::time::Duration;

use ::node::cluster::PartitionRef;
use ::node::log::AppendRequest;
use model::PartitionIndex;
use model::cursor::ackset::AckSet;
use serde_json::json;
use tokio::time::timeout;
use wire::amqp::method::{Method, basic, channel, confirm, connection, queue, tx};
use wire::amqp::{Array, Properties, ShortStr, Table, Value};
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use crate::amqp::frames::{Frames, listening, rules, short, start};
use crate::amqp::management::{GUEST, import, names, raw};
use crate::amqp::policies::has;
use crate::support::node::{Node, start_three_with, until};

fn buries_in(queue: &str) -> [(&'static str, Value); 2] {
    [("x-dead-letter-exchange", Value::text("")), ("x-dead-letter-routing-key", Value::text(queue))]
}

/// Gets a message that must be there, and returns its delivery tag.
async fn get(client: &mut Frames, queue: &str) -> u64 {
    client.send(1, basic::Get { queue: short(queue), ..Default::default() }).await;
    let (Method::Basic(basic::Method::GetOk(ok)), _) = client.content(1).await else { panic!("no get-ok") };
    ok.delivery_tag
}

async fn count(client: &mut Frames, queue: &str) -> u32 {
    let declare = queue::Declare { queue: short(queue), passive: true, ..Default::default() };
    let Method::Queue(queue::Method::DeclareOk(ok)) = client.ask(1, declare).await else { panic!("no declare-ok") };
    ok.message_count
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_sees_what_its_channel_and_closed_connections_did_before() {
    let nodes = start_three_with(listening).await;
    let delayed = rules(&[("x-delayed-retry-min", Value::I32(60_000))]);
    for (round, node) in nodes.iter().cycle().take(12).enumerate() {
        let name = &format!("jobs-{round}");
        let mut client = Frames::channel(node).await;
        client.declare(name, if round < 9 { Table::default() } else { delayed.clone() }).await;

        let mut publisher = Frames::channel(&nodes[0]).await;
        publisher.publish_to(name, b"job").await;
        assert_eq!(publisher.ask(0, connection::Close::default()).await, connection::CloseOk {}.into());

        let delivery_tag = get(&mut client, name).await;
        client.send(1, basic::Reject { delivery_tag, requeue: true }).await;
        client.send(1, queue::Delete { queue: short(name), if_empty: true, ..Default::default() }).await;
        assert!(client.channel_closed(406).await.contains("is not empty"));

        client.ask(1, queue::Purge { queue: short(name), ..Default::default() }).await;
        client.ask(1, basic::Consume { queue: short(name), consumer_tag: short("me"), ..Default::default() }).await;
        client.send(1, basic::Cancel { consumer_tag: short("me"), no_wait: true }).await;
        let deleted = client.ask(1, queue::Delete { queue: short(name), if_unused: true, ..Default::default() }).await;
        assert_eq!(deleted, queue::DeleteOk { message_count: 0 }.into());
    }
}

async fn raise_alarm(node: &Node) {
    node.disk.set_free(node.handles().config().storage.disk_free_bytes_min / 2);
    until("the alarm", async || node.handles().is_disk_low().then_some(())).await;
}

#[tokio::test]
async fn messages_without_confirms_outlast_a_disk_alarm_and_their_connection() {
    let node = start().await;
    let mut closing = Frames::channel(&node).await;
    let mut vanishing = Frames::channel(&node).await;
    closing.declare("files", Table::default()).await;
    raise_alarm(&node).await;

    for client in [&mut closing, &mut vanishing] {
        for _ in 0..5 {
            client.publish_to("files", b"file").await;
        }
        let Method::Connection(connection::Method::Blocked(_)) = client.method(0).await else { panic!("not blocked") };
    }
    drop(vanishing);
    closing.send(0, connection::Close::default()).await;
    assert!(timeout(Duration::from_secs(5), closing.method(0)).await.is_err(), "close-ok would be a lie");

    node.disk.free();
    while closing.method(0).await != Method::from(connection::CloseOk {}) {}
    has(&node, "files", 10).await;
}

#[tokio::test]
async fn a_dead_letter_is_routed_by_its_blind_copies_which_nobody_sees() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("jobs", rules(&[("x-dead-letter-exchange", Value::text("amq.direct"))])).await;
    client.declare("graves", Table::default()).await;
    let key = ShortStr::new(&b"m\xfcnchen"[..]).expect("short");
    for (queue, exchange) in [("jobs", "amq.topic"), ("graves", "amq.direct")] {
        let routing_key = key.clone();
        client
            .ask(1, queue::Bind { queue: short(queue), exchange: short(exchange), routing_key, ..Default::default() })
            .await;
    }

    let blind = Array::new(&[Value::Str(key.as_bytes().clone())]).expect("flat");
    let properties = Properties { headers: Some(rules(&[("BCC", Value::Array(blind))])), ..Properties::default() };
    let routing_key = ShortStr::new(&b"m\xf6nchen"[..]).expect("short");
    client
        .publish(
            basic::Publish { exchange: short("amq.topic"), routing_key, ..Default::default() },
            &properties,
            b"job",
        )
        .await;
    let delivery_tag = get(&mut client, "jobs").await;
    client.send(1, basic::Reject { delivery_tag, requeue: false }).await;

    client.ask(1, basic::Consume { queue: short("graves"), ..Default::default() }).await;
    let (_, _, letter) = client.delivery().await;
    assert!(!letter.properties.to_raw().as_bytes().windows(key.len()).any(|bytes| *bytes == *key));
}

#[tokio::test]
async fn a_dead_letter_is_routed_by_the_headers_of_its_death() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("jobs", rules(&[("x-dead-letter-exchange", Value::text("amq.headers"))])).await;
    client.declare("rejected", Table::default()).await;
    let arguments = rules(&[("x-match", Value::text("all-with-x")), ("x-last-death-reason", Value::text("rejected"))]);
    let bind =
        queue::Bind { queue: short("rejected"), exchange: short("amq.headers"), arguments, ..Default::default() };
    client.ask(1, bind).await;

    client.publish_to("jobs", b"job").await;
    let delivery_tag = get(&mut client, "jobs").await;
    client.send(1, basic::Reject { delivery_tag, requeue: false }).await;
    has(&node, "rejected", 1).await;
}

#[tokio::test]
async fn large_messages_that_are_rejected_out_of_order_reach_the_dead_letter_queue() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let limited = [("x-max-length", Value::I32(1)), ("x-overflow", Value::text("reject-publish"))];
    client.declare("failed", rules(&limited)).await;
    client.declare("jobs", rules(&buries_in("failed"))).await;
    client.publish_to("failed", &[0]).await;
    has(&node, "failed", 1).await;

    // The first 49 messages are larger than the 4 MiB that the leader reads at a time.
    client.ask(1, basic::Consume { queue: short("jobs"), ..Default::default() }).await;
    for number in 1..=50 {
        client.publish_to("jobs", &vec![number; 100_000]).await;
        client.delivery().await;
    }

    // The target is full, so the dead letters wait in the order of their rejection.
    let queues = &node.handles().queues;
    let group = queues.topology().queue("/", "jobs").unwrap().partition_group;
    let count = |set: &AckSet| set.targets().map(|target| set.sendings(target).count()).sum::<usize>();
    let waiting = || queues.delivery().reports().read_cursor(group, count);
    client.send(1, basic::Reject { delivery_tag: 50, requeue: false }).await;
    until("the first dead letter", async || waiting().filter(|count| *count == 1)).await;
    client.send(1, basic::Nack { delivery_tag: 49, multiple: true, requeue: false }).await;
    until("all dead letters", async || waiting().filter(|count| *count == 50)).await;

    client.ask(1, basic::Consume { queue: short("failed"), no_ack: true, ..Default::default() }).await;
    for number in [0, 50].into_iter().chain(1..50) {
        assert_eq!(client.delivery().await.2.body[0], number);
    }
}

#[tokio::test]
async fn dead_letters_wait_for_room_in_their_target_and_keep_their_queue_from_expiring() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client
        .declare("graves", rules(&[("x-max-length", Value::I32(3)), ("x-overflow", Value::text("reject-publish"))]))
        .await;
    let brief = [("x-message-ttl", Value::I32(0)), ("x-expires", Value::I32(2_000))];
    client.declare("brief", rules(&[brief, buries_in("graves")].concat())).await;
    for body in 0..20 {
        client.publish_to("brief", &[body]).await;
    }
    has(&node, "graves", 3).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(count(&mut client, "graves").await, 3);

    client.ask(1, basic::Consume { queue: short("graves"), no_ack: true, ..Default::default() }).await;
    for body in 0..20 {
        assert_eq!(*client.delivery().await.2.body, [body]);
    }
    until("the end of the source", async || {
        node.handles().queues.topology().queue("/", "brief").is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "test-all: slow"]
async fn a_dead_letter_reaches_more_queues_than_its_outbox_can_name() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let names: Vec<String> = (0..model::limits::DEAD_TARGETS_MAX + 2).map(|number| format!("grave-{number}")).collect();
    for name in &names {
        client.declare(name, Table::default()).await;
        client.ask(1, queue::Bind { queue: short(name), exchange: short("amq.fanout"), ..Default::default() }).await;
    }
    client
        .declare(
            "jobs",
            rules(&[("x-message-ttl", Value::I32(0)), ("x-dead-letter-exchange", Value::text("amq.fanout"))]),
        )
        .await;

    client.publish_to("jobs", b"job").await;
    for name in &names {
        has(&node, name, 1).await;
    }
}

/// Dead letters that cannot leave are the fastest way to fill a cursor.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "test-long: slow"]
async fn a_queue_whose_cursor_is_full_rejects_timed_messages_and_is_drained() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client
        .declare("graves", rules(&[("x-max-length", Value::I32(1)), ("x-overflow", Value::text("reject-publish"))]))
        .await;
    client.declare("jobs", rules(&[&[("x-max-length", Value::I32(10))], &buries_in("graves")[..]].concat())).await;

    assert_eq!(count(&mut client, "jobs").await, 0, "a count waits for the queue's leader");

    let handles = node.handles();
    let queue = handles.queues.topology().queue("/", "jobs").expect("declared");
    let reports = handles.queues.delivery().reports();
    let room = || reports.read_cursor(queue.partition_group, AckSet::room).unwrap_or(usize::MAX);
    let mut batch = BatchBuilder::new(Compression::None);
    (0..100).for_each(|_| batch.push(1, None, None));
    let batches = vec![batch.build().expect("small"); 200];
    while room() > 0 {
        let partition = PartitionRef { topic: queue.topic, index: PartitionIndex(0) };
        let request =
            AppendRequest { partition, batches: batches.clone(), begin: None, timeout: Duration::from_secs(60) };
        handles.log.append(request).await.expect("records without times need no room");
        until("the surplus", async || {
            let ready = handles.queues.delivery().queues().counts(&queue).await.ok()?.ready;
            (ready == 10 || room() == 0).then_some(())
        })
        .await;
    }

    client.ask(1, confirm::Select { no_wait: false }).await;
    let timed = Properties { expiration: Some(short("60000")), ..Properties::default() };
    client.publish(basic::Publish { routing_key: short("jobs"), ..Default::default() }, &timed, b"").await;
    assert_eq!(client.method(1).await, basic::Nack { delivery_tag: 1, ..Default::default() }.into());

    client.ask(1, basic::Qos { prefetch_count: 1, ..Default::default() }).await;
    client.ask(1, basic::Consume { queue: short("jobs"), ..Default::default() }).await;
    let (delivery_tag, ..) = client.delivery().await;
    client.send(1, basic::Reject { delivery_tag, requeue: true }).await;
    for _ in 0..10 {
        let (delivery_tag, ..) = client.delivery().await;
        client.send(1, basic::Ack { delivery_tag, multiple: false }).await;
    }

    let floor = || reports.read_cursor(queue.partition_group, |cursor| cursor.state().floor).unwrap_or(0);
    let mut reader = Frames::channel(&node).await;
    reader.ask(1, basic::Consume { queue: short("graves"), no_ack: true, ..Default::default() }).await;
    until("dead letters to leave", async || (floor() > 100).then_some(())).await;
}

#[tokio::test]
async fn the_delivery_limit_of_a_policy_discards_no_message_of_a_classic_or_untyped_queue() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let [exchange, key] = buries_in("graves");
    let queues = [
        ("classic", rules(&[("x-queue-type", Value::text("classic")), exchange, key]), 1),
        ("untyped", rules(&[("x-queue-type", Value::text("undefined")), ("x-consumer-timeout", Value::I32(0))]), 1),
        ("no-exchange", rules(&[("x-dead-letter-exchange", Value::text("absent"))]), 1),
        ("no-route", rules(&[("x-dead-letter-exchange", Value::text("amq.direct"))]), 1),
        ("circle", rules(&buries_in("circle")), 1),
        ("own", rules(&[("x-delivery-limit", Value::I32(0))]), 0),
        ("quorum", rules(&[("x-queue-type", Value::text("quorum"))]), 0),
    ];
    client.declare("graves", Table::default()).await;
    for (name, arguments, _) in &queues {
        client.declare(name, arguments.clone()).await;
    }

    let policy = json!({ "vhost": "/", "name": "limit", "pattern": ".", "definition": { "delivery-limit": 0 } });
    let (status, _, report) =
        raw(&node, "POST /api/definitions", GUEST, &json!({ "policies": [policy] }).to_string()).await;
    assert_eq!(status, 200);
    assert_eq!(names(&report["delivery_limited"]), ["circle", "no-exchange", "no-route"]);
    assert_eq!(import(&node, &json!({ "policies": [policy] })).await.0, 204, "nothing changes");

    for (name, _, left) in queues {
        client.publish_to(name, b"job").await;
        let delivery_tag = get(&mut client, name).await;
        client.send(1, basic::Reject { delivery_tag, requeue: true }).await;
        assert_eq!(count(&mut client, name).await, left, "{name}");
    }
    assert_eq!(count(&mut client, "graves").await, 0);
}

/// An untyped queue `jobs` that dead-letters to `graves`, under a policy that allows no failure.
async fn limited_by_policy(node: &Node) -> Frames {
    let mut client = Frames::channel(node).await;
    let policy = json!({ "vhost": "/", "name": "limit", "pattern": "^jobs$", "definition": { "delivery-limit": 0 } });
    assert_eq!(import(node, &json!({ "policies": [policy] })).await.0, 204);
    client.declare("jobs", rules(&buries_in("graves"))).await;
    client
}

/// Gets the first message of `jobs`, and requeues it as failed.
async fn fail(client: &mut Frames, body: &[u8]) {
    client.send(1, basic::Get { queue: short("jobs"), ..Default::default() }).await;
    let (Method::Basic(basic::Method::GetOk(ok)), content) = client.content(1).await else { panic!("no get-ok") };
    assert_eq!(&content.body[..], body);
    client.send(1, basic::Reject { delivery_tag: ok.delivery_tag, requeue: true }).await;
}

#[tokio::test]
async fn a_message_over_the_limit_of_a_policy_keeps_its_position_until_a_queue_receives_it() {
    let node = start().await;
    let mut client = limited_by_policy(&node).await;
    client.publish_to("jobs", b"first").await;
    client.publish_to("jobs", b"second").await;
    for _ in 0..3 {
        fail(&mut client, b"first").await;
        assert_eq!(count(&mut client, "jobs").await, 2);
    }

    client.declare("graves", Table::default()).await;
    fail(&mut client, b"first").await;
    has(&node, "graves", 1).await;
    assert_eq!(count(&mut client, "jobs").await, 1);
}

#[tokio::test]
async fn a_message_over_the_limit_of_a_policy_returns_if_its_target_is_deleted_first() {
    let node = start().await;
    let mut client = limited_by_policy(&node).await;
    let full = rules(&[("x-max-length", Value::I32(1)), ("x-overflow", Value::text("reject-publish"))]);
    client.declare("graves", full).await;
    client.publish_to("graves", b"old").await;
    has(&node, "graves", 1).await;

    client.publish_to("jobs", b"job").await;
    fail(&mut client, b"job").await;
    assert_eq!(count(&mut client, "jobs").await, 0);
    client.ask(1, queue::Delete { queue: short("graves"), ..Default::default() }).await;
    has(&node, "jobs", 1).await;
    fail(&mut client, b"job").await;
}

#[tokio::test]
async fn what_rabbitmq_takes_from_odd_clients_is_taken() {
    let node = start().await;
    let mut old = Frames::connect(&node).await;
    old.raw(b"AMQP\x01\x01\x00\x09").await;
    let Method::Connection(connection::Method::Start(_)) = old.method(0).await else { panic!("no start") };

    let mut client = Frames::channel(&node).await;
    for durable in [true, false] {
        let declare = queue::Declare { queue: short("mine"), exclusive: true, durable, ..Default::default() };
        let Method::Queue(queue::Method::DeclareOk(_)) = client.ask(1, declare).await else { panic!("refused") };
    }

    client.ask(1, tx::Select {}).await;
    for _ in 0..5 {
        client.publish_to("mine", &vec![0; 1 << 20]).await;
    }
    assert_eq!(client.ask(1, tx::Commit {}).await, tx::CommitOk {}.into());
    assert_eq!(count(&mut client, "mine").await, 5);
    assert_eq!(client.ask(1, channel::Close::default()).await, channel::CloseOk {}.into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_calls_no_message_unroutable() {
    let mut nodes = start_three_with(listening).await;
    let mut client = Frames::channel(&nodes[0]).await;
    client.ask(1, confirm::Select { no_wait: false }).await;
    client.publish_to("unknown", b"job").await;
    assert!(matches!(client.method(1).await, Method::Basic(basic::Method::Ack(_))));

    for node in nodes.split_off(1) {
        node.running.stop().await;
    }
    // The result of the last check holds for a moment.
    tokio::time::sleep(Duration::from_millis(200)).await;
    client.publish_to("unknown", b"job").await;
    assert!(matches!(client.method(1).await, Method::Basic(basic::Method::Nack(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_answered_only_when_a_majority_has_its_acknowledgements() {
    let mut nodes = start_three_with(listening).await;
    let mut client = Frames::channel(&nodes[0]).await;
    client.declare("jobs", rules(&[])).await;
    client.ask(1, tx::Select {}).await;
    for _ in 0..2 {
        client.publish_to("jobs", b"job").await;
    }
    assert_eq!(client.ask(1, tx::Commit {}).await, tx::CommitOk {}.into());
    let first = get(&mut client, "jobs").await;
    let second = get(&mut client, "jobs").await;
    client.send(1, basic::Ack { delivery_tag: first, multiple: false }).await;
    assert_eq!(client.ask(1, tx::Commit {}).await, tx::CommitOk {}.into());

    for node in nodes.split_off(1) {
        node.running.kill().await;
    }
    client.send(1, basic::Ack { delivery_tag: second, multiple: false }).await;
    let answer = timeout(Duration::from_millis(500), client.ask(1, tx::Commit {})).await;
    assert!(answer.is_err(), "{answer:?}");
}
