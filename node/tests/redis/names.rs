//! Redis keys that have the name of another protocol's log.
use model::controller::topology::{Arguments, LogKind};

use crate::queues::declare;
use crate::support::node::{Node, ask_for, batch, produce, produced, set_cluster_config, start_with_protocols};
use crate::unsent::redis::{self, run, send};

/// The lines of the replies to `commands`, separated by spaces.
fn replies(node: &Node, commands: &str) -> String {
    let text = run(node, commands).replace("\r\n", " ");
    text.strip_suffix(" +OK ").expect("the reply to QUIT").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_may_have_the_name_of_a_topic_or_a_queue() {
    let node = start_with_protocols().await;
    node.topic("orders", 1).await;
    node.topic("wide", 2).await;
    declare(node.handles(), "jobs", Arguments::default()).await;

    for name in ["orders", "wide", "jobs"] {
        let on_key = |commands: &str| replies(&node, &commands.replace('@', name));
        let probes = "GET @;GETDEL @;DELEX @ IFEQ ann;PTTL @;PERSIST @;EXISTS @;TYPE @;KEYS *;DBSIZE;SCAN 0";
        let absent = "$-1 $-1 :0 :-2 :0 :0 +none *0 :0 *2 $1 0 *0";
        assert_eq!(on_key(probes), absent, "{name}");

        assert_eq!(on_key("SET @ ann NX;SET @ bob NX;GET @;TYPE @;DBSIZE"), "+OK $-1 $3 ann +string :1", "{name}");
        assert_eq!(on_key("TTL @;EXPIRE @ 9000;PERSIST @;DEL @"), ":-1 :1 :1 :1", "{name}");
        assert_eq!(on_key("MULTI;SET @ ann;DELEX @ IFEQ ann;EXEC"), "+OK +QUEUED +QUEUED *2 +OK :1", "{name}");
        assert_eq!(on_key(probes), absent, "{name}");

        for command in ["DEL @", "UNLINK @", "DELEX @", "EXPIRE @ 0"] {
            assert!(on_key(command).starts_with('-'), "{command} on {name}");
        }
        assert!(node.handles().image().topic(name).is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stream_commands_reach_a_topic_that_is_younger_than_its_string() {
    let node = start_with_protocols().await;
    assert_eq!(replies(&node, "SET orders ann;SET other bob"), "+OK +OK");
    assert!(replies(&node, "XADD orders * a 1").starts_with("-WRONGTYPE"));

    node.topic("orders", 1).await;
    assert_eq!(replies(&node, "XADD orders * a 1;GET orders;KEYS ord*"), "$3 0-1 $3 ann *1 $6 orders");
    assert_eq!(replies(&node, "DEL orders;XLEN orders"), ":1 :1");
    assert!(replies(&node, "DEL other orders").starts_with("-ERR"));
    assert_eq!(replies(&node, "EXISTS other"), ":1", "a rejected DEL deletes no key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_automatic_topic_without_records_becomes_a_redis_stream() {
    let node = start_with_protocols().await;
    node.topic("explicit", 1).await;
    let mut kafka = node.client().await;
    set_cluster_config(&mut kafka, &[("num.partitions", "1")]).await;
    assert_eq!(replies(&node, "SET locked ann"), "+OK");
    for name in ["added", "grouped", "read", "written", "locked"] {
        kafka.call(9, &ask_for(name, true)).await;
        node.led(name).await;
    }
    let id = node.led("added").await;
    assert_eq!(produced(&kafka.call(9, &produce("written", 0, batch(&["a"]))).await).error_code, 0);

    assert_eq!(replies(&node, "XADD added MAXLEN 9 5-1 a 1;XADD added 6-1 a 1"), "$3 5-1 $3 6-1");
    assert_eq!(replies(&node, "XGROUP CREATE grouped crew $ MKSTREAM;XGROUP CREATE read crew 0"), "+OK +OK");
    assert_eq!(replies(&node, "XADD written * a 1;XADD written * a 1"), "$3 0-2 $3 0-3");
    assert_eq!(replies(&node, "XADD explicit * a 1;XADD locked * a 1"), "$3 0-1 $3 0-1");

    let image = node.handles().image();
    for name in ["added", "grouped", "read", "written", "locked", "explicit"] {
        let topic = image.topic(name).unwrap();
        let is_stream = matches!(name, "added" | "grouped");
        assert_eq!(image.kind_of(topic), if is_stream { LogKind::RedisStream } else { LogKind::Topic }, "{name}");
        assert_eq!(image.configs().topic_value(topic, "retention.ms", None) == "-1", is_stream, "{name}");
    }

    // Kafka clients still have the same topic.
    assert_eq!(node.led("added").await, id);
    let response = kafka.call(9, &produce("added", 0, batch(&["a"]))).await;
    assert_eq!((produced(&response).error_code, produced(&response).base_offset), (0, 2));
    assert_eq!(replies(&node, "XLEN added;TYPE added;DEL added"), ":3 +stream :1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_entries_all_get_the_ids_of_a_stream() {
    const WRITERS: usize = 6;
    let node = start_with_protocols().await;
    let mut kafka = node.client().await;
    set_cluster_config(&mut kafka, &[("num.partitions", "1")]).await;

    for name in ["first", "second", "third", "fourth"] {
        kafka.call(9, &ask_for(name, true)).await;
        node.led(name).await;
        assert_eq!(replies(&node, &format!("XGROUP CREATE {name} crew $")), "+OK");

        // A plain topic rejects these ids.
        let writers: Vec<_> = (0..WRITERS).map(|_| send(&node, &format!("XADD {name} 7-* a 1;QUIT"))).collect();
        let mut ids: Vec<_> = writers.into_iter().map(redis::replies).collect();
        ids.sort_unstable();
        let expected: Vec<_> = (0..WRITERS).map(|sequence| format!("$3\r\n7-{sequence}\r\n+OK\r\n")).collect();
        assert_eq!(ids, expected);

        let read = replies(&node, &format!("XREADGROUP GROUP crew ann STREAMS {name} >"));
        assert_eq!(read.matches(" 7-").count(), WRITERS, "the topic's group reads the stream: {read}");
    }
}
