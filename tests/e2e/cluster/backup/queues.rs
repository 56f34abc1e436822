//! A queue returns with its waiting messages, and a RabbitMQ stream with its offsets. No restore hands data to a limit
//! unless the operator agrees.

use harness::Servers;
use serde_json::Value;

use super::{config, ok, page, python, records, run, started};
use crate::together;

const HASTY_RETENTION: &str = "storage.retention_check=100ms";
const CHOICE: &str = "add --keep-expired to keep it, or --drop-expired";

#[test]
fn a_restored_queue_has_its_waiting_messages_however_old() {
    let _room = together();
    let source = started(Servers::new(1, &[HASTY_RETENTION]));
    ok(&source, "queue declare jobs -a x-max-priority=5", "");
    ok(&source, "topic alter jobs --set retention.ms=1000", "");
    // More messages than one step of the restore carries.
    client(&source, "age jobs 600");
    client(&source, "mix jobs");
    let before = newest(&source, "jobs", 600);
    ok(&source, "backup copy", "");

    fails(&source, "restore copy --topic jobs", "choose another name with --as NAME");
    fails(&source, "restore copy --topic jobs --as plain --as-topic", CHOICE);
    ok(&source, "restore copy --topic jobs --as spare", "");
    ok(&source, "queue delete jobs", "");
    ok(&source, "restore copy --topic jobs --dry-run", "");
    let said = ok(&source, "restore copy --topic jobs", "");
    assert!(said.contains("jobs, 602 messages") && said.contains("1 settled message"), "{said}");

    let after = newest(&source, "jobs", 599);
    assert_eq!((before.len(), after.len()), (3, 3));
    for (old, new) in before.iter().zip(&after) {
        for field in ["body", "properties", "exchange", "routing_key", "published_ms", "state"] {
            assert_eq!(old[field], new[field], "{field}");
        }
        // The time that a message takes to reach the queue's leader is added.
        for field in ["not_before_ms", "expires_ms"] {
            let ms = |message: &Value| message[field].as_i64().unwrap_or(0);
            assert!((0..60_000).contains(&(ms(new) - ms(old))), "{old} became {new}");
        }
    }
    assert!(after[0]["not_before_ms"].is_i64() && after[1]["expires_ms"].is_i64(), "{after:?}");
    assert_eq!(config(&source, "jobs", "retention.ms"), "1000");
    let bindings = page(&source, "/v1/bindings");
    assert_eq!(Vec::from_iter(bindings.as_array().unwrap().iter().map(|one| &one["destination"])), ["jobs"]);

    let mut expected = vec!["urgent".to_owned()];
    expected.extend((0..600).filter(|number| *number != 1).map(|number| format!("old-{number}")));
    expected.push("timed".to_owned());
    assert_eq!(Vec::from_iter(client(&source, "drain jobs").lines()), expected);
}

#[test]
fn a_queue_on_a_shared_topic_returns_with_that_topic_and_its_consumer_groups() {
    let _room = together();
    let source = started(Servers::new(1, &[HASTY_RETENTION]));
    ok(&source, "topic create orders --partitions 1", "");
    // The topic is never marked, and the restore needs no mark.
    ok(&source, "queue declare orders -a x-message-ttl=600000", "");
    ok(&source, "topic produce orders", "a\nb\n");
    ok(&source, "queue purge orders", "");
    client(&source, "age orders 2");
    ok(&source, "group reset billing --topic orders --to 1", "");
    ok(&source, "backup copy", "");

    ok(&source, "topic rm orders", "");
    ok(&source, "restore copy --topic orders", "");
    assert_eq!(records(&source, "orders").len(), 4);
    assert_eq!(page(&source, "/v1/groups/billing")["partitions"][0]["committed"], 1);
    assert_eq!(client(&source, "drain orders"), "old-0\nold-1\n");
}

#[test]
fn a_limit_that_would_delete_restored_messages_needs_a_choice() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    ok(&source, "vhost create shop", "");
    ok(&source, "queue declare brief --vhost shop -a x-message-ttl=600000", "");
    let described: Value = serde_json::from_str(&ok(&source, "queue describe brief --vhost shop -o json", "")).unwrap();
    ok(&source, &format!("topic produce {}", described["queue"]["topic"].as_str().unwrap()), "a\nb\nc\n");
    ok(&source, "backup copy", "");
    ok(&source, "policy set small ^small max-length=1 --vhost shop", "");

    fails(&source, "restore copy --topic brief --as kept", "queue kept (x-message-ttl=600000) loses up to 3 messages");
    fails(&source, "restore copy --topic brief --as small --keep-expired", "cannot override a policy");
    ok(&source, "restore copy --topic brief --as kept --keep-expired", "");
    ok(&source, "restore copy --topic brief --as timed --drop-expired", "");
    for (queue, has_ttl) in [("kept", false), ("timed", true)] {
        let messages = peek(&source, &format!("{queue} --vhost shop"));
        assert_eq!(Vec::from_iter(messages.iter().map(|message| message["expires_ms"].is_i64())), [has_ttl; 3]);
    }

    ok(&source, "policy set strict ^strict max-length=2 overflow=reject-publish --vhost shop", "");
    ok(&source, "restore copy --topic brief --as strict --drop-expired", "");
    assert_eq!(peek(&source, "strict --vhost shop").len(), 2);
}

#[test]
fn a_restored_cluster_keeps_what_the_limits_of_queues_and_streams_would_delete() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    ok(&source, "queue declare dropping -a x-message-ttl=600000", "");
    ok(&source, "queue declare passing -a x-message-ttl=600000 -a x-dead-letter-exchange=amq.fanout", "");
    ok(&source, "queue declare unbound -a x-message-ttl=600000 -a x-dead-letter-exchange=amq.direct", "");
    ok(&source, "queue declare dead", "");
    ok(&source, "queue bind amq.fanout dead", "");
    for stream in ["own", "ruled"] {
        ok(&source, &format!("queue declare {stream} -a x-queue-type=stream -a x-max-age=10m"), "");
    }
    ok(&source, "policy set short ^ruled max-age=20m", "");
    for name in ["dropping", "passing", "unbound", "own", "ruled"] {
        client(&source, &format!("publish {name}"));
    }
    ok(&source, "backup copy", "");

    let restored = Servers::new(1, &[]);
    let restore = format!("restore copy {}", restored.home.path().display());
    for words in
        ["topic own (retention.ms=600000)", "topic ruled (retention.ms=1200000)", "queues: dropping, unbound\n"]
    {
        fails(&source, &restore, words);
    }
    ok(&source, &format!("{restore} --keep-expired"), "");

    let restored = started(restored);
    let extension_ms = |queue| {
        let end_ms = |servers| peek(servers, queue)[0]["expires_ms"].as_i64().unwrap();
        end_ms(&restored) - end_ms(&source)
    };
    assert!(extension_ms("dropping").min(extension_ms("unbound")) > 365 * 86_400_000);
    assert_eq!(extension_ms("passing"), 0);
    let policies = ok(&restored, "policy ls", "");
    assert!(policies.contains("keep-expired") && policies.matches("max-age=100Y").count() == 2, "{policies}");
}

#[test]
fn a_rabbitmq_stream_returns_with_its_arguments_bindings_and_offsets() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    let declare = |name: &str, limits: &str| {
        ok(&source, format!("queue declare {name} --vhost shop -a x-queue-type=stream {limits}").trim_end(), "");
    };
    let topic_of = |name: &str| {
        let described = ok(&source, &format!("queue describe {name} --vhost shop -o json"), "");
        serde_json::from_str::<Value>(&described).unwrap()["queue"]["topic"].as_str().unwrap().to_owned()
    };
    let [lasting, brief] = ["-a x-max-age=7D -a x-max-length-bytes=1000000", "-a x-max-age=10m"];
    ok(&source, "vhost create shop", "");
    for (name, limits) in [("events", lasting), ("brief", brief)] {
        declare(name, limits);
        ok(&source, &format!("topic produce {}", topic_of(name)), "a\nb\nc\n");
    }
    ok(&source, "queue bind amq.fanout events --vhost shop", "");
    client(&source, &format!("trim {} 1", topic_of("events")));
    ok(&source, "backup copy", "");

    fails(&source, "restore copy --topic events", "choose another name with --as NAME");
    ok(&source, "restore copy --topic events --as spare --keep-expired", "");
    ok(&source, "restore copy --topic events --as plain --as-topic", "");
    assert_eq!(records(&source, "plain").len(), 2);
    ok(&source, "queue delete events --vhost shop", "");
    ok(&source, "restore copy --topic events --dry-run", "");
    let said = ok(&source, "restore copy --topic events --vhost shop", "");
    assert!(said.contains("RabbitMQ stream events") && said.contains("events, 2 records"), "{said}");
    for name in ["events", "spare"] {
        assert_eq!(ok(&source, &format!("topic consume {} --exit -f %o%s", topic_of(name)), ""), "1b2c");
        declare(name, lasting);
    }
    let bindings = page(&source, "/v1/bindings");
    assert_eq!(Vec::from_iter(bindings.as_array().unwrap().iter().map(|one| &one["destination"])), ["events"]);

    fails(&source, "restore copy --topic brief --as kept", CHOICE);
    ok(&source, "restore copy --topic brief --as kept --keep-expired", "");
    ok(&source, "restore copy --topic brief --as timed --drop-expired", "");
    declare("kept", "");
    declare("timed", brief);
}

/// Runs a command that must fail with `words`.
fn fails(servers: &Servers, line: &str, words: &str) {
    let done = run(servers, line, "");
    assert!(done.code == 1 && done.errors.contains(words), "{line}: {}", done.errors);
}

fn client(servers: &Servers, arguments: &str) -> String {
    let done = python("backup_waiting.py", servers).args(arguments.split(' ')).output().unwrap();
    assert!(done.status.success(), "{arguments}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

fn peek(servers: &Servers, arguments: &str) -> Vec<Value> {
    serde_json::from_str(&ok(servers, &format!("queue peek {arguments} --body -o json"), "")).unwrap()
}

fn newest(servers: &Servers, queue: &str, from: i64) -> Vec<Value> {
    peek(servers, &format!("{queue} --from {from}"))
}
