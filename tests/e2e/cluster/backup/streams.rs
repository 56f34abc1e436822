//! A restore has the streams of Redis' and NATS' clients, with their ids, consumers and pending messages.

use std::process::Command;

use harness::nats::{Message, Nats};
use harness::{Servers, binary, redis};
use serde_json::{Value, json};

use super::{ok, run, started};
use crate::together;

const FILL: &str = "XADD shop:eu 5-1 item book; XADD shop:eu 5-2 item lamp; XADD shop:eu * item desk; \
    XADD shop:eu * item sofa; XADD shop:eu * item rug; XADD shop:eu * item vase; \
    XGROUP CREATE shop:eu workers 0; XGROUP CREATE shop:eu late $; \
    XREADGROUP GROUP workers ann COUNT 4 STREAMS shop:eu >; XCLAIM shop:eu workers bob 0 5-2; \
    XACK shop:eu workers 5-1; XDEL shop:eu 5-2; XTRIM shop:eu MINID 5-2";
/// These show the times of deliveries, and no ages.
const SHOW: &str = "XINFO STREAM shop:eu FULL; XINFO GROUPS shop:eu; XPENDING shop:eu workers";

#[test]
fn a_restore_has_streams_groups_and_pending_entries() {
    let _room = together();
    let source = started(Servers::new(1, &[]).with_redis());
    redis::run(source.nodes[0].redis(), FILL);
    let shown = redis::run(source.nodes[0].redis(), SHOW);
    ok(&source, "backup copy", "");

    let restored = Servers::new(1, &[]).with_redis();
    ok(&source, &format!("restore copy {}", restored.home.path().display()), "");
    let restored = started(restored);
    assert_goes_on(&restored, &shown);

    let elsewhere =
        run(&source, &format!("restore copy --topic shop:eu --as plain --admin {}", restored.nodes[0].admin()), "");
    assert!(elsewhere.code == 0 && elsewhere.errors.contains("is restored as a plain topic"), "{}", elsewhere.errors);
    let taken = run(&source, "restore copy --topic shop:eu", "");
    assert!(taken.code == 1 && taken.errors.contains("--as NAME"), "{}", taken.errors);

    redis::run(source.nodes[0].redis(), "DEL shop:eu");
    ok(&source, "restore copy --topic shop:eu --dry-run", "");
    // The node names its admin port.
    let mut restore = Command::new(binary());
    restore.args(["restore", "copy", "--topic", "shop:eu", "--bootstrap", &source.bootstrap()]);
    let restored = restore.current_dir(source.home.path()).env_remove("FLOTILLA_ADMIN").output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    assert_goes_on(&source, &shown);
}

#[test]
fn the_ttl_of_a_stream_returns_unless_it_is_lifted() {
    let _room = together();
    let source = started(Servers::new(1, &[]).with_redis());
    redis::run(source.nodes[0].redis(), "XADD chat * text hi; EXPIRE chat 600; SET lock ann EX 600");
    ok(&source, "backup copy", "");
    let ttl_ms = |servers: &Servers, name: &str| {
        let described = ok(servers, &format!("queue describe {name} -o json"), "");
        serde_json::from_str::<Value>(&described).unwrap()["queue"]["ttl_ms"].as_i64()
    };

    for (command, code) in [
        ("restore copy --dry-run", 0),
        ("restore copy new", 1),
        ("restore copy --topic chat --as timed", 1),
        ("restore copy --topic chat --as timed --drop-expired", 0),
    ] {
        let warned = run(&source, command, "");
        assert!(warned.code == code && warned.errors.contains("a TTL will expire"), "{}", warned.errors);
    }
    ok(&source, "restore copy --topic chat --as kept --keep-expired", "");
    assert!(ttl_ms(&source, "timed").is_some_and(|ms| (1..600_000).contains(&ms)));
    assert_eq!(ttl_ms(&source, "kept"), None);

    // No policy of the cluster limits a Redis stream.
    ok(&source, "policy set short ^ruled max-age=10m", "");
    ok(&source, "restore copy --topic chat --as ruled --keep-expired", "");

    let restored = Servers::new(1, &[]).with_redis();
    let warned = run(&source, &format!("restore copy {} --keep-expired", restored.home.path().display()), "");
    assert!(warned.code == 0 && warned.errors.contains("strings expire even with"), "{}", warned.errors);
    let restored = started(restored);
    let is_timed = |key: &str| !redis::run(restored.nodes[0].redis(), &format!("TTL {key}")).contains('-');
    assert_eq!(["chat", "lock"].map(is_timed), [false, true]);
}

fn assert_goes_on(restored: &Servers, shown: &str) {
    let run = |commands| redis::run(restored.nodes[0].redis(), commands);
    assert_eq!(run(SHOW), shown);

    let items = |printed: String| {
        let all = ["book", "lamp", "desk", "sofa", "rug", "vase", "bed"];
        all.into_iter().filter(|item| printed.contains(item)).collect::<Vec<_>>()
    };
    run("XADD shop:eu * item bed");
    assert_eq!(items(run("XREADGROUP GROUP workers ann STREAMS shop:eu 0")), ["desk", "sofa"]);
    assert_eq!(items(run("XREADGROUP GROUP workers ann STREAMS shop:eu >")), ["rug", "vase", "bed"]);
    assert_eq!(items(run("XREADGROUP GROUP late ann STREAMS shop:eu >")), ["bed"]);
}

#[test]
fn a_jetstream_stream_returns_with_sequences_consumers_and_the_config_in_force() {
    let _room = together();
    let source = started(Servers::new(1, &[]).with_nats());
    let mut nats = Nats::anonymous(source.nodes[0].nats()).unwrap();
    let config = json!({ "subjects": ["shop.*"], "max_msgs_per_subject": 1, "max_age": 86_400_000_000_000_u64 });
    nats.ask("STREAM.CREATE.SHOP", &config);
    for subject in ["shop.a", "shop.b", "shop.c", "shop.a", "shop.c"] {
        publish(&mut nats, subject);
    }
    let consumer = json!({ "durable_name": "billing", "ack_policy": "explicit", "ack_wait": 3_600_000_000_000_u64 });
    nats.ask("CONSUMER.CREATE.SHOP.billing", &json!({ "stream_name": "SHOP", "config": consumer }));
    assert_eq!(pull(&mut nats, "SHOP"), "shop.b");
    let before = shown(&mut nats, "SHOP");
    ok(&source, "backup copy", "");

    let copied = run(&source, "restore copy --topic SHOP --as COPY --keep-expired", "");
    assert!(copied.code == 0 && copied.errors.contains("COPY does not listen to shop.*"), "{}", copied.errors);
    let mut expected = before.clone();
    expected["config"]["name"] = "COPY".into();
    expected["config"]["max_age"] = 0.into();
    expected["config"].as_object_mut().unwrap().remove("subjects");
    assert_eq!(shown(&mut nats, "COPY"), expected);
    let described = ok(&source, "queue describe COPY -o json", "");
    assert_eq!(serde_json::from_str::<Value>(&described).unwrap()["queue"]["config"], expected["config"]);

    nats.ask("STREAM.DELETE.SHOP", &json!({}));
    ok(&source, "restore copy --topic SHOP", "");
    assert_eq!(shown(&mut nats, "SHOP"), before);
    assert_eq!(publish(&mut nats, "shop.a")["seq"], 6);
    assert_eq!([(); 2].map(|()| pull(&mut nats, "SHOP")), ["shop.c", "shop.a"]);
}

fn publish(nats: &mut Nats, subject: &str) -> Value {
    nats.request(Message::new(subject, "sold")).unwrap().json()
}

/// The subject of the consumer's next message, which stays pending.
fn pull(nats: &mut Nats, stream: &str) -> String {
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.billing");
    nats.request(Message::new(&subject, r#"{"batch": 1}"#)).unwrap().subject
}

fn shown(nats: &mut Nats, name: &str) -> Value {
    let stream = nats.ask(&format!("STREAM.INFO.{name}"), &json!({}));
    let consumer = nats.ask(&format!("CONSUMER.INFO.{name}.billing"), &json!({}));
    let newest = nats.ask(&format!("STREAM.MSG.GET.{name}"), &json!({ "last_by_subj": "shop.a" }));
    json!({
        "config": stream["config"], "state": stream["state"], "newest": newest["message"],
        "consumer": [consumer["config"], consumer["delivered"]["stream_seq"], consumer["num_ack_pending"]],
    })
}
