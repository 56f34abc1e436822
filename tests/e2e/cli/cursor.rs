//! Named cursors on a running cluster: the commands, their figures in metrics and console, dead letters and retention.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use harness::{Options, http, redis};
use serde_json::{Value, json};

use crate::shell::Shell;

/// One node that looks at retention often. Its Redis port supplies the consumers.
fn with_consumers() -> (Shell, SocketAddr) {
    let settings = &["storage.retention_check=100ms"];
    let sh = Shell::with(Options { nodes: 1, redis: true, settings, ..Options::default() });
    let port = sh.cluster.redis().parse().expect("an address");
    (sh, port)
}

fn parsed(sh: &Shell, command: &str) -> Value {
    sh.out(&format!("flotilla cursor {command} -o json")).parse().expect("JSON")
}

/// Waits until the cursor has these figures.
#[track_caller]
fn has(sh: &Shell, cursor: &str, figures: &[(&str, u64)]) {
    for (name, number) in figures {
        let line = format!("flotilla cursor describe {cursor} -o json | sed -n '/figures/,/}}/p'");
        sh.awaits(&line, &format!("\"{name}\": {number},"));
    }
}

/// The offset and the state of each message.
fn states(sh: &Shell, cursor: &str) -> String {
    let Value::Array(messages) = parsed(sh, &format!("peek {cursor}")) else { panic!("a list") };
    let each = messages.iter().map(|it| format!("{} {}", it["offset"], it["state"].as_str().expect("a state")));
    each.collect::<Vec<_>>().join(", ")
}

fn page(sh: &Shell, node: usize, path: &str) -> String {
    http::ask(sh.cluster.nodes[node].admin.trim_start_matches("http://").parse().expect("an address"), path).1
}

#[test]
fn a_cursor_is_created_moved_and_removed_through_any_node() {
    let mut sh = Shell::start(3);
    sh.out("flotilla topic create orders -p 2; seq 30 | flotilla topic produce orders -p 1");
    sh.awaits("flotilla leader transfer orders 1 --to 2", "node 2 leads");

    sh.rejects("flotilla cursor create orders billing", "topic orders has 2 partitions");
    sh.rejects("flotilla cursor create orders billing -p 2", "orders has no partition 2");
    sh.rejects("flotilla cursor create absent billing", "stream or topic absent does not exist");
    sh.rejects("flotilla cursor create orders billing -p 1 --from 31", "past the end");
    sh.rejects("flotilla cursor create orders $(seq -s '' 400) -p 1", "must be 1 to 1024 bytes");
    sh.says("flotilla cursor create orders billing -p 1 --from 10", "at offset 10, with 20 unread messages");
    sh.rejects("flotilla cursor create orders billing -p 1", "already exists");
    sh.says("flotilla cursor create orders 'a/b?' -p 1 --from latest", "at offset 30, with 0 unread messages");

    sh.awaits("flotilla cursor ls orders | tr -s ' '", "\norders 1 a/b? 0 0 0.0 0 0 0 -\norders 1 billing 20 0 ");
    assert!(parsed(&sh, "describe orders billing -p 1")["figures"]["lag_seconds"].as_f64() > Some(0.0));
    assert_eq!(states(&sh, "orders billing -p 1 --from 28"), "28 unread, 29 unread");
    assert_eq!(parsed(&sh, "peek orders billing -p 1 -n 1")[0]["record"]["value"], "11");
    let unread = "flotilla_cursor_messages_unread{cursor=\"billing\",topic=\"orders\",partition=\"1\"} 20\n";
    assert_eq!([0, 1, 2].map(|node| page(&sh, node, "/metrics").contains(unread)), [false, true, false]);

    let moved = |offset, before, after| json!({ "offset": offset, "unread_before": before, "unread_after": after });
    sh.says("flotilla cursor seek orders billing -p 1 --to latest --dry-run", "would skip 20 unread messages");
    assert_eq!(parsed(&sh, "seek orders billing -p 1 --to 25"), moved(25, 20, 5));
    assert_eq!(parsed(&sh, "seek orders billing -p 1 --to 1h"), moved(0, 5, 30));
    sh.rejects("flotilla cursor seek orders billing -p 1 --to -5", "negative offsets are not supported");
    sh.rejects("flotilla cursor seek orders absent -p 1 --to 0", "orders has no cursor \"absent\"");

    let set = |rules: &str| format!("flotilla cursor set orders billing -p 1 {rules}");
    sh.says(&set("pins=true dead.letter.topic=failed"), "warning: there is no topic \"failed\" yet");
    sh.rejects(&set("pins= delivery.limit=0"), "a positive integer");
    sh.rejects(&set("colour=red"), "unknown cursor setting colour");
    sh.rejects(&set("dead.letter.topic=orders"), "a topic that is not the cursor's own");
    sh.rejects(&set("dead.letter.topic='a b'"), "the name of a topic that is not");
    sh.says(&set("dead.letter.topic= delivery.limit=3"), "rules of billing: delivery.limit=3 pins=true\n");

    sh.says("flotilla cursor rm orders 'a/b?' -p 1 --dry-run", "would delete a/b?");
    sh.says("flotilla cursor rm orders 'a/b?' -p 1", "deleted a/b?");
    sh.rejects("flotilla cursor describe orders 'a/b?' -p 1", "orders has no cursor");

    // The node that is left takes itself for the leader, and knows the last figures.
    sh.awaits("flotilla leader transfer orders 1 --to 1", "node 1 leads");
    has(&sh, "orders billing -p 1", &[("unread", 30)]);
    sh.cluster.kill(2);
    sh.cluster.kill(3);
    sh.awaits("flotilla cursor ls | tr -s ' '", "\norders 1 billing ? ? ? ? ? ? delivery.limit=3 pins=true\n");
    sh.says("flotilla cursor ls || echo exit $?", "of 2 partitions; see `flotilla cluster health`\nexit 3");
    sh.rejects("flotilla cursor describe orders billing -p 1", "is unavailable");
    assert!(!page(&sh, 0, "/metrics").contains("cursor=\"billing\""));
    assert!(page(&sh, 0, "/console/cursors").contains("Cursors may be missing"));
    sh.cluster.stop();
}

#[test]
fn dead_letters_wait_for_their_topic_and_a_redrive_serves_one_cursor() {
    let (sh, port) = with_consumers();
    redis::run(port, "XADD jobs 1-1 to ann; XADD jobs 1-2 to bob; XADD jobs 1-3 to cyd");
    sh.out("flotilla cursor create jobs mail; flotilla cursor create jobs audit");
    sh.out("flotilla cursor set jobs mail delivery.limit=2 dead.letter.topic=failed");
    redis::run(
        port,
        "XREADGROUP GROUP audit one NOACK STREAMS jobs >; XREADGROUP GROUP mail one COUNT 2 STREAMS jobs >",
    );
    redis::run(port, "XCLAIM jobs mail two 0 1-1");
    assert_eq!(states(&sh, "jobs mail"), "0 pending, 1 pending, 2 unread");
    sh.says("flotilla cursor peek jobs mail | tr -s ' '", "\n0 1-1 pending two 2 - ann ");
    sh.says("flotilla cursor describe jobs mail | tr -s ' '", "\ntwo 1 ");

    redis::run(port, "XCLAIM jobs mail one 0 1-1");
    has(&sh, "jobs mail", &[("dead", 1), ("dead_waiting", 1), ("revivable", 0), ("pending", 1)]);
    assert_eq!(states(&sh, "jobs mail"), "0 dead, 1 pending, 2 unread");
    sh.says(
        "flotilla cursor redrive jobs mail",
        "0 unread again\n1 not redriven: the messages are waiting to be dead-lettered to topic failed",
    );
    let waiting = "flotilla_cursor_dead_letters_waiting{cursor=\"mail\",topic=\"jobs\",partition=\"0\"} 1\n";
    assert!(page(&sh, 0, "/metrics").contains(waiting));
    assert!(
        page(&sh, 0, "/console/cursor?stream=jobs&cursor=mail").contains("1 dead letter</b> cannot be forwarded yet")
    );

    sh.out("flotilla topic create failed -p 1");
    has(&sh, "jobs mail", &[("dead_waiting", 0), ("revivable", 1)]);
    let letters = sh.out(r"flotilla topic consume failed -s earliest -e -f '%s %h\n'");
    assert!(letters.starts_with("ann ") && letters.lines().count() == 1, "{letters}");
    for header in ["topic=jobs", "partition=0", "offset=0", "group=mail", "delivery.count=2"] {
        assert!(letters.contains(&format!("__dlq.errors.{header}")), "{letters}");
    }

    // A message that dies behind the cursor's position is redriven all the same.
    sh.out("flotilla cursor seek jobs mail --to latest");
    redis::run(port, "XCLAIM jobs mail two 0 1-2; XCLAIM jobs mail two 0 1-2");
    has(&sh, "jobs mail", &[("dead", 2), ("revivable", 2)]);
    sh.says("flotilla cursor redrive jobs mail --dry-run", "2 would be unread again");
    sh.says("flotilla cursor redrive jobs mail --limit 1", "1 unread again\n1 not redriven: the message limit of this");
    sh.says("flotilla cursor redrive jobs mail", "1 unread again");
    let again = redis::run(port, "XREADGROUP GROUP mail one STREAMS jobs >");
    assert!(again.contains("ann") && again.contains("bob") && !again.contains("cyd"), "{again}");
    assert_eq!(redis::run(port, "XREADGROUP GROUP audit one STREAMS jobs >; XLEN jobs"), "(nil)\n(integer) 3\n");

    redis::run(port, "XCLAIM jobs mail two 0 1-1; XCLAIM jobs mail two 0 1-1");
    has(&sh, "jobs mail", &[("dead", 3), ("revivable", 1), ("dead_without_record", 0)]);
    redis::run(port, "XTRIM jobs MAXLEN 0");
    has(&sh, "jobs mail", &[("revivable", 0), ("dead_without_record", 1), ("pending_without_record", 1), ("lost", 0)]);
    sh.says(
        "flotilla cursor redrive jobs mail",
        "1 not redriven: the records were deleted from the log; look for copies in the dead-letter topic",
    );
    sh.says("flotilla cursor peek jobs mail", "(the record was deleted from the log)");
    sh.cluster.stop();
}

#[test]
fn retention_spares_what_is_pinned_and_counts_what_it_takes() {
    let (sh, port) = with_consumers();
    for topic in ["pinned", "dying", "plain"] {
        sh.out(&format!("flotilla topic create {topic} -p 1; seq 5 | flotilla topic produce {topic}"));
        sh.out(&format!("flotilla cursor create {topic} slow"));
        redis::run(port, &format!("XREADGROUP GROUP slow one COUNT 1 STREAMS {topic} >"));
    }
    sh.out("flotilla cursor set pinned slow pins=true");
    sh.out("flotilla cursor set dying slow delivery.limit=1 dead.letter.topic=absent");
    redis::run(port, "XAUTOCLAIM dying slow two 0 0");
    sh.out("for topic in pinned dying plain; do flotilla topic alter $topic --set retention.ms=1; done");

    // The check that takes the last topic's records has looked at the others too.
    has(&sh, "plain slow", &[("lost", 4), ("unread", 0), ("pending_without_record", 1)]);
    has(&sh, "pinned slow", &[("lost", 0), ("unread", 4), ("pending_without_record", 0)]);
    has(&sh, "dying slow", &[("lost", 0), ("dead_waiting", 1)]);
    let lost = "flotilla_cursor_lost_total{cursor=\"slow\",topic=\"plain\",partition=\"0\"} 4\n";
    assert!(page(&sh, 0, "/metrics").contains(lost));

    // The warnings leave the exit code alone, and a seek clears them.
    sh.says("flotilla cluster health", "cursor slow of plain-0 has lost 4 messages");
    sh.says("flotilla cluster health", "cursor slow of dying-0 has 1 dead message");
    assert!(page(&sh, 0, "/").contains("slow of plain-0 has lost 4 messages"));
    sh.out("flotilla cursor seek plain slow --to latest");
    assert!(!page(&sh, 0, "/v1/health").contains("slow of plain-0"));

    sh.out("flotilla cursor set pinned slow pins=; flotilla cursor set dying slow dead.letter.topic=");
    has(&sh, "pinned slow", &[("lost", 4)]);
    has(&sh, "dying slow", &[("lost", 4), ("dead_waiting", 0), ("dead_without_record", 1)]);
    sh.cluster.stop();
}

#[test]
fn what_retention_takes_behind_a_pinned_entry_leaves_the_length_and_is_lost() {
    let (sh, port) = with_consumers();
    redis::run(port, "XGROUP CREATE jobs pinning 0 MKSTREAM;XGROUP CREATE jobs late 0;XADD jobs * body pinned");
    sh.out("flotilla cursor set jobs pinning pins=true; flotilla topic alter jobs --set retention.bytes=20000");
    redis::run(port, "XREADGROUP GROUP pinning one STREAMS jobs >");
    let length = || -> usize {
        redis::run(port, "XLEN jobs").trim().trim_start_matches("(integer) ").parse().expect("a number")
    };

    let deadline = Instant::now() + Duration::from_secs(60);
    let adds = format!("XADD jobs * body {};", "x".repeat(1_000)).repeat(20);
    let mut added = 1;
    while length() == added {
        assert!(Instant::now() < deadline, "XLEN counts all {added} entries");
        redis::run(port, &format!("{adds}XREADGROUP GROUP pinning one NOACK STREAMS jobs >"));
        added += 20;
    }

    // Further passes may run between the three looks.
    loop {
        let present = redis::run(port, "XRANGE jobs - +").matches("\"body\"").count();
        let lost = parsed(&sh, "describe jobs late")["figures"]["lost"].as_u64();
        if length() == present && lost == Some((added - present) as u64) {
            break;
        }
        assert!(Instant::now() < deadline, "of {added} entries, {present} are there and {lost:?} are lost");
    }
    has(&sh, "jobs pinning", &[("lost", 0), ("pending_without_record", 0)]);
    sh.cluster.stop();
}
