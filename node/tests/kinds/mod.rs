//! What one protocol does to the logs of another, where that depends on more than the verb and the kind. The clients of
//! Redis and NATS block the test's own thread, and the node runs on the runtime's others.
use std::collections::BTreeMap;

use harness::nats::{Message, Nats};
use model::controller::ConfigResource;
use model::controller::topology::VhostMetadata;
use model::stream::Outline;
use node::access::Caller;
use node::cluster::Policies;
use node::config::Extras;
use node::queues::{Declaration, RestoreRequest, RestoredStream, StreamDeclaration};
use serde_json::json;
use wire::amqp::method::{Method, basic, queue};
use wire::amqp::{Table, Value};
use wire::kafka::messages::alter_configs::{AlterConfigsResource, AlterableConfig};
use wire::kafka::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use wire::kafka::messages::{AlterConfigsRequest, DeleteRecordsRequest};
use wire::kafka::{ErrorCode, Str};

use crate::amqp::frames::{Frames, listening, rules, short};
use crate::support::free_address;
use crate::support::node::{Node, start_with_extras, try_config, until};
use crate::unsent::redis::{run, send};

async fn start() -> Node {
    let mut extras = Extras::default();
    extras.redis.bind = Some(free_address());
    extras.nats.bind = Some(free_address());
    start_with_extras(extras, listening).await
}

/// Makes the JetStream stream `orders`, with one message and the consumer `billing`.
fn add_orders(node: &Node) {
    let mut nats = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    nats.ask("STREAM.CREATE.orders", &json!({"subjects": ["orders"]}));
    nats.request(Message::new("orders", "book")).unwrap();
    let config = json!({"durable_name": "billing", "ack_policy": "explicit"});
    nats.ask("CONSUMER.CREATE.orders.billing", &json!({"config": config}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_meets_a_jetstream_consumer_takes_from_no_key_and_halts_its_transaction() {
    let node = start().await;
    add_orders(&node);
    run(&node, "XADD jobs * task pay;XGROUP CREATE jobs billing 0");

    for command in ["XGROUP CREATE orders billing 0", "XREADGROUP GROUP billing ann STREAMS jobs orders > >"] {
        let reply = run(&node, command);
        assert!(reply.starts_with("-ERR JetStream stream 'orders' has a JetStream consumer"), "{reply}");
    }
    let replies = run(&node, "MULTI;XREADGROUP GROUP billing ann STREAMS orders >;DEL jobs;EXEC");
    assert!(replies.contains("has a JetStream consumer") && replies.contains("-ERR not run"), "{replies}");

    assert!(run(&node, "XGROUP CREATE jobs billing 0").starts_with("-BUSYGROUP"));
    assert!(run(&node, "XREADGROUP GROUP billing ann STREAMS jobs >").contains("pay"));
}

/// A channel that may read streams.
async fn with_prefetch(node: &Node) -> Frames {
    let mut client = Frames::channel(node).await;
    client.ask(1, basic::Qos { prefetch_count: 10, ..Default::default() }).await;
    client
}

async fn assert_consumes(client: &mut Frames, name: &str, arguments: Table) {
    let answer = client.ask(1, basic::Consume { queue: short(name), arguments, ..Default::default() }).await;
    assert!(matches!(answer, Method::Basic(basic::Method::ConsumeOk(_))), "{name}: {answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_connection_that_takes_a_stream_for_a_queue_must_say_where_it_starts() {
    let node = start().await;
    add_orders(&node);
    run(&node, "XADD jobs * task pay");

    for (name, default_type) in [("jobs", None), ("orders", None), ("jobs", Some("stream"))] {
        let metadata = VhostMetadata { default_queue_type: default_type.map(str::to_owned), ..Default::default() };
        node.handles().queues.topology().put_vhost(&Caller::owner(), "/", metadata).await.unwrap();
        let mut worker = Frames::channel(&node).await;
        worker.declare(name, Table::default()).await;
        // The second rejection is on a channel that has declared nothing.
        for no_ack in [false, true] {
            worker.send(1, basic::Consume { queue: short(name), no_ack, ..Default::default() }).await;
            assert!(worker.channel_closed(406).await.contains("consume with x-stream-offset"));
        }
        worker.ask(1, basic::Qos { prefetch_count: 10, ..Default::default() }).await;
        assert_consumes(&mut worker, name, rules(&[("x-stream-offset", Value::text("next"))])).await;

        let mut reader = with_prefetch(&node).await;
        reader.ask(1, queue::Declare { queue: short(name), passive: true, ..Default::default() }).await;
        reader.declare(name, rules(&[("x-queue-type", Value::text("stream"))])).await;
        assert_consumes(&mut reader, name, Table::default()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_many_policies_is_accepted_and_matches_only_its_own_name() {
    let node = start().await;
    Frames::channel(&node).await.declare("jobs.101", Table::default()).await;
    let queues = &node.handles().queues;
    for number in 0..103 {
        let wanted = json!({
            "name": format!("p{number}"), "pattern": format!(r"^jobs\.{number}$"), "apply-to": "all", "priority": 0,
            "definition": {"max-length-bytes": 100_000},
        });
        queues.topology().set_policy(&Caller::owner(), serde_json::from_value(wanted).unwrap()).await.unwrap();
    }

    let in_use = queues.topology().policy_reports().into_iter().filter(|report| report.queues > 0);
    assert_eq!(Vec::from_iter(in_use.map(|report| report.policy.name)), ["p101"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_policy_limits_a_redis_or_jetstream_stream() {
    let node = start().await;
    add_orders(&node);
    run(&node, "XADD jobs * task pay");
    let handles = node.handles();
    let set = async |name: &str, apply_to: &str, priority: i32, bytes: i64| {
        let wanted = json!({
            "name": name, "pattern": ".*", "apply-to": apply_to, "priority": priority,
            "definition": {"max-length-bytes": bytes},
        });
        handles.queues.topology().set_policy(&Caller::owner(), serde_json::from_value(wanted).unwrap()).await.unwrap();
    };
    let retention = |name: &str| {
        let image = handles.image();
        Policies::default().retention(&image, image.topic(name).unwrap(), None)
    };
    let unlimited = [retention("jobs"), retention("orders")];

    for (priority, apply_to) in (1..).zip(["all", "queues", "streams"]) {
        set(apply_to, apply_to, priority, 1_000).await;
        assert_eq!([retention("jobs"), retention("orders")], unlimited, "{apply_to}");
        let reports = handles.queues.topology().policy_reports();
        assert!(reports.iter().all(|report| report.queues == 0), "{reports:?}");
        let winner = reports.iter().find(|report| report.policy.name == apply_to).unwrap();
        assert_eq!(winner.spared_redis_streams, ["jobs"]);
    }
}

async fn await_consumers(node: &Node, name: &str, count: u64) {
    until("the count of consumers", || async {
        let reports = node.handles().queues.reports().queues().await;
        let stats = reports.into_iter().find(|report| report.name == name)?.stats?;
        (stats.counts.consumers == count).then_some(())
    })
    .await;
}

async fn assert_not_deleted(node: &Node, name: &str, if_unused: bool, words: &str) {
    let mut client = Frames::channel(node).await;
    client.send(1, queue::Delete { queue: short(name), if_unused, ..Default::default() }).await;
    let rejection = client.channel_closed(406).await;
    assert!(rejection.contains(words), "{rejection}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_is_in_use_while_a_consumer_of_any_protocol_holds_or_waits() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    add_orders(&node);
    await_consumers(&node, "orders", 1).await;

    client.declare("mail", Table::default()).await;
    run(&node, "XADD mail * to ann;XGROUP CREATE mail audit 0;XREADGROUP GROUP audit ann STREAMS mail >");
    await_consumers(&node, "mail", 0).await;
    assert_not_deleted(&node, "mail", true, "in use").await;
    assert_eq!(client.declare("mail", Table::default()).await.consumer_count, 0, "nobody takes the queue's messages");

    run(&node, "XADD jobs 1-1 task pay;XGROUP CREATE jobs crew 0;XREADGROUP GROUP crew ann STREAMS jobs >");
    await_consumers(&node, "jobs", 1).await;
    let worker = send(&node, "XREADGROUP GROUP crew ann BLOCK 0 STREAMS jobs >");
    let reader = send(&node, "XREAD BLOCK 0 STREAMS jobs $");
    await_consumers(&node, "jobs", 2).await;
    run(&node, "XACK jobs crew 1-1");
    await_consumers(&node, "jobs", 2).await;
    drop(reader);
    await_consumers(&node, "jobs", 1).await;
    drop(worker);
    await_consumers(&node, "jobs", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_owner_deletes_or_trims_a_stream() {
    let node = start().await;
    add_orders(&node);
    run(&node, "XADD jobs * task pay;XGROUP CREATE orders crew 0");

    assert_not_deleted(&node, "jobs", false, "belongs to Redis").await;
    assert_not_deleted(&node, "orders", false, "belongs to NATS").await;
    for command in [
        "DEL orders",
        "XTRIM orders MAXLEN 0",
        "XDEL orders 1-1",
        "XDELEX orders IDS 1 1-1",
        "XACKDEL orders crew IDS 1 1-1",
        "XADD orders MAXLEN 0 * item lamp",
    ] {
        let reply = run(&node, command);
        assert!(reply.contains("belongs to NATS"), "{command}: {reply}");
    }
    assert!(run(&node, "XLEN orders;XLEN jobs").starts_with(":1\r\n:1\r\n"));
}

async fn set_topic_config(node: &Node, topic: &str, key: &str, value: &str) -> Result<(), String> {
    let resource = ConfigResource::Topic(topic.to_owned());
    let set = BTreeMap::from([(key.to_owned(), value.to_owned())]);
    let settings = node.handles().cluster.settings();
    let changed = settings.change_configs(&Caller::owner(), resource, set, Vec::new(), false).await;
    changed.map(drop).map_err(|error| error.to_string())
}

/// The JetStream options that forbid a trim.
const PROTECTIONS: [&str; 2] = ["deny_purge", "sealed"];

/// Makes a JetStream stream with one message and with `option`, which is also its name.
fn add_stream_with(node: &Node, option: &str) {
    let mut nats = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    let mut config = json!({"name": option, "subjects": [option]});
    nats.ask(&format!("STREAM.CREATE.{option}"), &config);
    nats.request(Message::new(option, "signed in")).unwrap();
    config[option] = json!(true);
    nats.ask(&format!("STREAM.UPDATE.{option}"), &config);
}

fn retention_of_one_hour(topic: &str) -> AlterConfigsResource {
    let value = Some(Str::from_static("3600000"));
    let configs = vec![AlterableConfig { name: Str::from_static("retention.ms"), value, ..Default::default() }];
    AlterConfigsResource { resource_type: 2, resource_name: topic.to_owned().into(), configs, ..Default::default() }
}

/// The error codes of DeleteRecords for the first record, and of AlterConfigs with a retention of one hour.
async fn trim_through_kafka(node: &Node, topic: &str) -> [i16; 2] {
    let mut kafka = node.client().await;
    let partitions = vec![DeleteRecordsPartition { offset: 1, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: topic.to_owned().into(), partitions, ..Default::default() }];
    let deleted = kafka.call(2, &DeleteRecordsRequest { topics, ..Default::default() }).await;

    let resources = vec![retention_of_one_hour(topic)];
    let altered = kafka.call(2, &AlterConfigsRequest { resources, ..Default::default() }).await;
    [deleted.topics[0].partitions[0].error_code, altered.responses[0].error_code]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seal_or_deny_purge_keeps_an_operator_from_trimming() {
    let node = start().await;
    add_stream_with(&node, "deny_delete");
    assert_eq!(trim_through_kafka(&node, "deny_delete").await, [0, 0]);

    let mut kafka = node.client().await;
    for name in PROTECTIONS {
        add_stream_with(&node, name);
        assert_eq!(trim_through_kafka(&node, name).await, [ErrorCode::PolicyViolation.code(); 2], "{name}");
        let rejection = try_config(&mut kafka, 2, name, &[("retention.bytes", "1")]).await.unwrap_err();
        assert!(rejection.contains("but not trim it"), "{rejection}");
        let rejection = set_topic_config(&node, name, "retention.ms", "1").await.unwrap_err();
        assert!(rejection.contains("but not trim it"), "{rejection}");

        assert_eq!(set_topic_config(&node, name, "max.message.bytes", "2000").await, Ok(()));
        assert!(run(&node, &format!("XLEN {name}")).starts_with(":1\r\n"), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_protected_stream_rejects_only_its_own_part_of_a_request() {
    let node = start().await;
    node.topic("plain", 1).await;
    add_stream_with(&node, "sealed");

    let resources = Vec::from(["missing", "sealed", "plain"].map(retention_of_one_hour));
    let altered = node.client().await.call(2, &AlterConfigsRequest { resources, ..Default::default() }).await;
    let codes: Vec<i16> = altered.responses.iter().map(|response| response.error_code).collect();
    assert_eq!(codes, [ErrorCode::UnknownTopicOrPartition.code(), ErrorCode::PolicyViolation.code(), 0]);

    let image = node.handles().image();
    let has_changed = |name: &str| image.topic(name).unwrap().configs.values().any(|value| value == "3600000");
    assert_eq!(["sealed", "plain"].map(has_changed), [false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_gives_a_protected_stream_the_retention_of_its_backup() {
    let node = start().await;
    let handles = node.handles();
    for name in PROTECTIONS {
        add_stream_with(&node, name);
        let original = handles.queues.topology().queue("/", name).unwrap();
        let declaration = StreamDeclaration::of(&handles.image(), &original).unwrap();
        let copy = format!("{name}-copy");
        let request = RestoreRequest {
            cluster_id: handles.image().cluster_id.clone(),
            stream: RestoredStream::RedisOrNats(StreamDeclaration { name: copy.clone(), ..declaration }),
            outline: Outline { start: 0, next: 1, max_timestamp: 1, max_timestamp_offset: 0 },
            retention: BTreeMap::from([("retention.ms".to_owned(), "3600000".to_owned())]),
            dry_run: false,
        };
        Box::pin(handles.queues.restore().begin(&Caller::owner(), request)).await.unwrap();
        assert_eq!(handles.image().topic(&copy).unwrap().configs["retention.ms"], "3600000");

        // The command ends by setting all configs of the backup again.
        assert_eq!(set_topic_config(&node, &copy, "retention.ms", "3600000").await, Ok(()));
        assert!(set_topic_config(&node, &copy, "retention.ms", "3599999").await.is_err(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_takes_a_topic_with_records_only_once_it_is_marked() {
    let node = start().await;
    node.topic("payments", 1).await;
    run(&node, "XADD payments * value old;XADD shipments * order 1");

    let mut client = Frames::channel(&node).await;
    client.send(1, queue::Declare { queue: short("payments"), durable: true, ..Default::default() }).await;
    assert!(client.channel_closed(406).await.ends_with("set the topic config queue.declare.enable=true"));

    let topology = node.handles().queues.topology();
    let mut draft = topology.draft().await.unwrap();
    for (name, words) in [("payments", "has had records"), ("shipments", "is not a queue")] {
        let wanted = Declaration::Queue(serde_json::from_value(json!({"name": name})).unwrap());
        let rejection = Box::pin(topology.declare_drafted(&mut draft, wanted)).await.unwrap_err().to_string();
        assert!(rejection.contains(words), "{rejection}");
    }
    assert!(draft.image().would_take_topic("/", "payments"), "the draft has no such queue");

    assert_eq!(set_topic_config(&node, "payments", "queue.declare.enable", "true").await, Ok(()));
    Frames::channel(&node).await.declare("payments", Table::default()).await;
    assert!(topology.queue("/", "payments").is_some_and(|queue| !queue.made_topic));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_list_of_cursors_has_each_cursor_once() {
    let node = start().await;
    let names: Vec<String> = (0..130).map(|number| format!("group-{number:03}")).collect();
    let commands: Vec<String> = names.iter().map(|name| format!("XGROUP CREATE jobs {name} 0 MKSTREAM")).collect();
    run(&node, &commands.join(";"));

    let listed = run(&node, "XINFO GROUPS jobs");
    assert!(names.iter().all(|name| listed.matches(name.as_str()).count() == 1), "{listed}");
}
