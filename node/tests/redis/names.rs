//! Redis keys that have the name of another protocol's log.
use model::controller::topology::Arguments;

use crate::queues::declare;
use crate::support::node::{Node, start_with_protocols};
use crate::unsent::redis::run;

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
