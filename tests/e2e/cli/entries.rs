//! Redis streams, JetStream streams and buckets, as the commands, `/v1` and the console name and show them.

use harness::nats::{Message, Nats};
use harness::{Options, http, redis};
use serde_json::{Value, json};

use crate::shell::Shell;

/// The Redis stream `orders`, the JetStream stream `SHOP` and the bucket `KV_settings`.
fn with_each_kind() -> Shell {
    let sh = Shell::with(Options { nodes: 1, redis: true, nats: true, ..Options::default() });
    let commands = "XADD orders 1-1 item book count 2; XADD orders 2-1 item erased count 1; XDEL orders 2-1; \
        XGROUP CREATE orders packers 0; XREADGROUP GROUP packers ann STREAMS orders >";
    redis::run(sh.cluster.redis().parse().expect("an address"), commands);

    let mut nats = Nats::anonymous(sh.cluster.nats().parse().expect("an address")).expect("a client");
    nats.ask("STREAM.CREATE.SHOP", &json!({ "subjects": ["shop.>"], "max_age": 7_200_000_000_000_i64 }));
    nats.ask("STREAM.CREATE.KV_settings", &json!({ "subjects": ["$KV.settings.>"], "max_msgs_per_subject": 5 }));
    for (subject, body) in [
        ("shop.eu", "one"),
        ("shop.us", "two"),
        ("$KV.settings.colour", "red"),
        ("$KV.settings.size", "9"),
        ("$KV.settings.colour", "blue"),
    ] {
        nats.request(Message::new(subject, body)).expect("a receipt");
    }
    nats.request(Message::new("$KV.settings.size", "").with_headers("KV-Operation: DEL")).expect("a receipt");
    sh
}

fn get(sh: &Shell, path: &str) -> String {
    http::ask(sh.cluster.nodes[0].admin.trim_start_matches("http://").parse().expect("an address"), path).1
}

/// The subject, the id and the operation of each entry, from pages of one entry.
fn paged(sh: &Shell, name: &str, query: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut from = String::new();
    loop {
        let text = get(sh, &format!("/v1/queues/{name}/entries?limit=1{query}{from}"));
        let page: Value = text.parse().expect("JSON");
        for entry in page["entries"].as_array().expect(&text) {
            all.push(["subject", "id", "operation"].map(|field| entry[field].as_str().unwrap_or("-")).join(" "));
        }
        let Some(next) = page["next"].as_i64() else { return all };
        from = format!("&from={next}");
    }
}

#[test]
fn each_kind_of_stream_is_named_and_shown_in_the_words_of_its_clients() {
    let sh = with_each_kind();
    for (name, kind, key) in [
        ("orders", "Redis stream", "redis_stream"),
        ("SHOP", "JetStream stream", "jetstream_stream"),
        ("KV_settings", "bucket", "bucket"),
    ] {
        for noun in ["queue", "topic"] {
            sh.says(&format!("flotilla {noun} ls | grep ^{name}"), kind);
            sh.says(&format!("flotilla {noun} describe {name}"), kind);
            assert!(get(&sh, &format!("/v1/{noun}s")).contains(&format!("\"log_kind\":\"{key}\"")));
        }
        sh.says(&format!("flotilla queue describe {name} -o json"), "\"kind\": \"stream\"");
    }

    sh.says("flotilla queue peek orders | grep ^1-1", "item=book count=2");
    sh.says("flotilla queue peek orders -o json", "\"id\": \"1-1\"");
    sh.awaits("flotilla queue describe orders | tr -s ' '", "GROUP UNREAD PENDING DEAD\npackers 0 1 0");
    sh.rejects("flotilla queue peek orders --key a", "filtering by subject or key is not supported");
    assert_eq!(paged(&sh, "orders", ""), ["- 1-1 -"]);
    for page in ["queue?queue=orders", "records?topic=orders", "records?topic=orders&header=item"] {
        let html = get(&sh, &format!("/console/{page}"));
        assert!(html.contains("item=book count=2") && !html.contains("erased"), "{page}: {html}");
    }

    sh.says("flotilla queue describe SHOP | tr -s ' '", "subjects shop.>\n");
    sh.says("flotilla queue describe SHOP | tr -s ' '", "max_age 2h\n");
    assert_eq!(paged(&sh, "SHOP", "&filter=*.us"), ["shop.us 2 -"]);
    let html = get(&sh, "/console/exchange?exchange=amq.nats");
    assert!(html.contains("shop.&gt;") && !html.contains("Unbind") && !html.contains("delete-exchange"), "{html}");

    assert_eq!(paged(&sh, "KV_settings", ""), ["colour 3 put", "size 4 delete"]);
    assert_eq!(paged(&sh, "KV_settings", "&newest_first=true"), ["size 4 delete", "colour 3 put"]);
    assert_eq!(paged(&sh, "KV_settings", "&filter=colour&newest_first=true"), ["colour 3 put", "colour 1 put"]);
    sh.says("flotilla queue peek KV_settings --key size | tr -s ' '", "size 4 delete");
    assert!(get(&sh, "/console/search?find=pack").contains("cursor=packers"));
    sh.cluster.stop();
}
