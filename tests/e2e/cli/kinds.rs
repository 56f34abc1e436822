//! What the commands say about the kinds of log that they reach.

use harness::nats::Nats;
use harness::program::Program;
use harness::{Options, redis};
use serde_json::json;

use crate::shell::Shell;

/// One node with the Redis stream `jobs` and the queue `mail`.
fn start() -> Shell {
    let sh = Shell::with(Options { nodes: 1, redis: true, nats: true, ..Options::default() });
    redis::run(sh.cluster.redis().parse().expect("an address"), "XGROUP CREATE jobs crew 0 MKSTREAM");
    sh.out("flotilla queue declare mail");
    sh
}

#[test]
fn a_policy_names_what_it_reaches_and_what_it_spares() {
    let sh = start();
    let said = sh.out("flotilla policy set cap . max-length-bytes=1MB 2>&1 >/dev/null");
    assert!(said.contains("it applies to 1 queue: mail\n") && !said.contains("applies to 1 Redis stream"), "{said}");

    for line in ["policy set cap . max-length-bytes=1MB --apply-to streams", "policy ls"] {
        sh.says(&format!("flotilla {line}"), "policy cap does not limit 1 Redis stream: jobs");
    }
    sh.cluster.stop();
}

#[test]
fn the_member_of_a_kafka_group_is_a_consumer_of_the_stream_that_it_reads() {
    let sh = start();
    let consumers = "flotilla queue describe jobs | grep '^consumers' | tr -s ' '";
    sh.awaits(consumers, "consumers 0");
    let member = Program::start(&mut sh.command("exec flotilla topic consume jobs -G readers"));
    sh.awaits(consumers, "consumers 1");
    drop(member);
    sh.cluster.stop();
}

#[test]
fn an_operator_deletes_every_kind_and_is_told_which() {
    let sh = start();
    let mut nats = Nats::anonymous(sh.cluster.nats().parse().expect("an address")).expect("a connection");
    nats.ask("STREAM.CREATE.KV_limits", &json!({"subjects": ["$KV.limits.>"], "max_msgs_per_subject": 1}));
    nats.ask(
        "CONSUMER.CREATE.KV_limits.watch",
        &json!({"config": {"durable_name": "watch", "ack_policy": "explicit"}}),
    );

    let errors = |line: &str| sh.out(&format!("flotilla {line} 2>&1 >/dev/null"));
    assert_eq!(errors("cursor rm KV_limits watch"), "watch is a JetStream consumer\n");
    assert_eq!(errors("cursor rm jobs crew"), "");
    sh.rejects(
        "flotilla queue trim KV_limits",
        "a bucket has no queue history to trim: set its limits with a NATS client",
    );
    assert!(errors("queue rm KV_limits").starts_with("KV_limits was a bucket\n"));
    assert!(errors("topic rm jobs").starts_with("jobs was a Redis stream\n"));
    sh.cluster.stop();
}
