//! The requests that a node sends again, or must not, when their response is lost. The client gets the response of the
//! first attempt, or an error that says that the outcome is unknown. `node_peer::rpc::log_requests` has the rules.
pub mod lossy;

use harness::nats::{Message, Nats};
use model::GroupId;
use serde_json::{Value, json};
use wire::amqp::Table;
use wire::amqp::method::{Method, basic, confirm, queue, tx};
use wire::kafka::ErrorCode;
use wire::kafka::messages::create_topics::CreatableTopic;
use wire::kafka::messages::{CreateTopicsRequest, DeleteTopicsRequest};

use self::lossy::LossyCluster;
use crate::amqp::frames::{Frames, short};
use crate::support::node::{Node, until};
use crate::unsent::redis::run;

const UNKNOWN: &str = "the outcome is unknown";

async fn log_of(cluster: &LossyCluster, name: &str) -> GroupId {
    until("the log", async || Some(cluster.nodes[0].handles().queues.topology().queue("/", name)?.partition_group))
        .await
}

/// Each row has a command, a part of its reply, and a second command with a part of its reply that shows the effect.
async fn check_redis(cluster: &LossyCluster, log: GroupId, table: &[(&str, &str, &str, &str)]) {
    for (command, reply, check, effect) in table {
        println!("{command}");
        let replies = cluster.losing_response(log, async |gateway| run(gateway, command)).await;
        assert!(replies.contains(reply), "{command}: {replies}");
        let replies = run(&cluster.nodes[0], check);
        assert!(replies.contains(effect), "{command}, and then {check}: {replies}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_strings() {
    let cluster = LossyCluster::start().await;
    run(&cluster.nodes[0], "SET a 1;SET b 1;SET c 1;SET d 1");
    let log = cluster.nodes[0].handles().queues.streams().strings_log().unwrap().group();
    let table = [
        ("GETDEL a", UNKNOWN, "EXISTS a", ":0"),
        ("DEL b", UNKNOWN, "EXISTS b", ":0"),
        ("DELEX c IFEQ 1", UNKNOWN, "EXISTS c", ":0"),
        ("EXPIRE d 1000 NX", ":1", "EXPIRE d 1000 NX", ":0"),
        ("PERSIST d", ":1", "TTL d", ":-1"),
        ("FLUSHDB", "+OK\r\n+OK", "EXISTS d", ":0"),
    ];
    check_redis(&cluster, log, &table).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_streams() {
    let cluster = LossyCluster::start().await;
    let entries: Vec<String> = (1..=7).map(|id| format!("XADD s {id}-0 field value")).collect();
    run(&cluster.nodes[0], &entries.join(";"));
    let table = [
        ("XGROUP CREATE s g 0", "+OK\r\n+OK", "XPENDING s g", ":0"),
        ("XGROUP CREATECONSUMER s g ann", UNKNOWN, "XGROUP CREATECONSUMER s g ann", ":0"),
        ("XREADGROUP GROUP g ann COUNT 4 STREAMS s >", "1-0", "XPENDING s g", ":4"),
        ("XCLAIM s g bob 0 4-0", "4-0", "XPENDING s g - + 9 bob", ":2\r\n"),
        ("XAUTOCLAIM s g bob 0 3-0 COUNT 1", "3-0", "XPENDING s g 3-0 3-0 9 bob", ":2\r\n"),
        ("XACK s g 1-0", UNKNOWN, "XPENDING s g", ":3"),
        ("XACKDEL s g IDS 1 2-0", UNKNOWN, "XLEN s", ":6"),
        ("XGROUP DELCONSUMER s g bob", UNKNOWN, "XPENDING s g", ":0"),
        ("XGROUP SETID s g 5-0", "+OK\r\n+OK", "XREADGROUP GROUP g ann COUNT 1 STREAMS s >", "6-0"),
        ("XGROUP DESTROY s g", ":1", "XPENDING s g", "NOGROUP"),
        ("XDEL s 3-0", UNKNOWN, "XLEN s", ":5"),
        ("XDELEX s IDS 1 4-0", UNKNOWN, "XLEN s", ":4"),
        ("XTRIM s MAXLEN 3", UNKNOWN, "XLEN s", ":3"),
        ("XSETID s 9-0", "+OK\r\n+OK", "XADD s 9-0 field value", "equal or smaller"),
        ("EXPIRE s 1000 NX", ":1", "EXPIRE s 1000 NX", ":0"),
    ];
    check_redis(&cluster, log_of(&cluster, "s").await, &table).await;
}

fn nats(node: &Node) -> Nats {
    Nats::anonymous(node.running.nats_address().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jetstream() {
    let cluster = LossyCluster::start().await;
    let mut client = nats(&cluster.nodes[0]);
    client.ask("STREAM.CREATE.jobs", &json!({"subjects": ["jobs.*"]}));
    for subject in ["jobs.a", "jobs.a", "jobs.b", "jobs.c"] {
        client.request(Message::new(subject, "job")).unwrap();
    }
    let log = log_of(&cluster, "jobs").await;

    // Each row ends with a part of the reply, and the numbers of messages and consumers afterwards.
    let consumer = json!({"config": {"durable_name": "c", "ack_policy": "explicit"}});
    let table = [
        ("CONSUMER.CREATE.jobs.c", consumer, r#""num_pending":4"#, (4, 1)),
        ("CONSUMER.MSG.NEXT.jobs.c", json!({"batch": 1}), "$JS.ACK.jobs.c.1.1.1.", (4, 1)),
        ("CONSUMER.DELETE.jobs.c", json!({}), r#""success":true"#, (4, 0)),
        ("STREAM.MSG.DELETE.jobs", json!({"seq": 1}), r#""success":true"#, (3, 0)),
        ("STREAM.PURGE.jobs", json!({"filter": "jobs.b"}), UNKNOWN, (2, 0)),
        ("STREAM.PURGE.jobs", json!({}), UNKNOWN, (0, 0)),
    ];
    for (api, body, expected, (messages, consumers)) in table {
        let request = Message::new(&format!("$JS.API.{api}"), &body.to_string());
        let reply = cluster.losing_response(log, async |gateway| nats(gateway).request(request).unwrap()).await;
        assert!(reply.body.contains(expected) || reply.reply.contains(expected), "{api}: {reply:?}");
        let state = &client.ask("STREAM.INFO.jobs", &Value::Null)["state"];
        assert_eq!((&state["messages"], &state["consumer_count"]), (&json!(messages), &json!(consumers)), "{api}");
    }

    // The same leader cannot recognize a publish again, so the publisher learns that the outcome is unknown.
    let publish = async |gateway: &Node| nats(gateway).request(Message::new("jobs.a", "job")).unwrap().json();
    assert_eq!(cluster.losing_response(log, publish).await["error"]["err_code"], 10008);
    assert_eq!(client.ask("STREAM.INFO.jobs", &Value::Null)["state"]["messages"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn amqp() {
    let cluster = LossyCluster::start().await;
    let mut client = Frames::channel(&cluster.nodes[0]).await;
    client.declare("jobs", Table::default()).await;
    let log = log_of(&cluster, "jobs").await;
    // The leader opens the queue with an entry of its own, which must not start a loss.
    client.ask(1, queue::Purge { queue: short("jobs"), ..Default::default() }).await;

    let confirmed = async |gateway: &Node| {
        let mut client = Frames::channel(gateway).await;
        client.ask(1, confirm::Select { no_wait: false }).await;
        client.publish_to("jobs", b"job").await;
        client.method(1).await
    };
    assert!(matches!(cluster.losing_response(log, confirmed).await, Method::Basic(basic::Method::Nack(_))));
    assert_eq!(client.declare("jobs", Table::default()).await.message_count, 1);

    let committed = async |gateway: &Node| {
        let mut client = Frames::channel(gateway).await;
        client.ask(1, tx::Select {}).await;
        client.publish_to("jobs", b"job").await;
        client.send(1, tx::Commit {}).await;
        client.channel_closed(406).await
    };
    assert!(cluster.losing_response(log, committed).await.contains("may have been stored"));
    assert_eq!(client.declare("jobs", Table::default()).await.message_count, 2);

    let purged = async |gateway: &Node| {
        let mut client = Frames::channel(gateway).await;
        client.send(1, queue::Purge { queue: short("jobs"), ..Default::default() }).await;
        client.channel_closed(404).await
    };
    assert!(cluster.losing_response(log, purged).await.contains(UNKNOWN));
    assert_eq!(client.declare("jobs", Table::default()).await.message_count, 0);
}

/// Kafka clients send all other requests to the leader themselves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_topics() {
    let cluster = LossyCluster::start().await;
    let topic =
        CreatableTopic { name: "t".to_owned().into(), num_partitions: 1, replication_factor: 3, ..Default::default() };
    let create = CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
    let created = async |gateway: &Node| gateway.client().await.call(7, &create).await.topics[0].error_code;
    assert_eq!(cluster.losing_response(GroupId::CONTROLLER, created).await, 0);

    let delete =
        DeleteTopicsRequest { topic_names: vec!["t".to_owned().into()], timeout_ms: 10_000, ..Default::default() };
    let deleted = async |gateway: &Node| gateway.client().await.call(5, &delete).await.responses[0].error_code;
    assert_eq!(cluster.losing_response(GroupId::CONTROLLER, deleted).await, ErrorCode::RequestTimedOut.code());
}
