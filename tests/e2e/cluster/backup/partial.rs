//! Backups while nodes are dead, among exclusive queues and topics of one and two replicas.

use std::fs;

use harness::program::Program;
use harness::{Servers, http};
use serde_json::Value;

use super::{ok, python, records, run, started};
use crate::{READY_WITHIN, together, within};

#[test]
fn a_dead_node_is_named_before_any_pause_and_a_partial_backup_restores_the_rest() {
    let _room = together();
    let mut source = started(Servers::new(3, &[]));
    for (topic, nodes) in [("orders", "1,2,3"), ("pairs", "1,3"), ("scratch", "3"), ("work", "3")] {
        ok(&source, &format!("topic create {topic} --partitions 1 --replication {}", nodes.split(',').count()), "");
        ok(&source, &format!("partition move {topic} 0 --to {nodes} --watch"), "");
    }
    for topic in ["orders", "pairs", "scratch"] {
        ok(&source, &format!("topic produce {topic}"), "a\nb\n");
    }
    let mut queues = Program::start(&mut python("backup_queues.py", &source));
    for count in 1..=3 {
        assert_eq!(queues.ask(&format!("reject amqp://{} {count}", source.nodes[0].amqp())), "ok");
    }
    ok(&source, "backup whole --partial", "");

    source.node(3).kill();
    let pauses = |servers: &Servers| servers.nodes[0].said(0).matches("backup started").count();
    let before = pauses(&source);
    let refused = run(&source, "backup copy", "");
    assert_eq!(refused.code, 1);
    for words in [
        "3 partitions cannot be copied completely",
        "pairs-0: its 2 replicas have no quorum: node 3 is down",
        "scratch-0, work-0: its only replica is unavailable: node 3 is down",
        "--partial",
    ] {
        assert!(refused.errors.contains(words), "{words}: {}", refused.errors);
    }
    assert!(before > 0 && pauses(&source) == before, "the cluster was paused in vain");

    let partial = run(&source, "backup copy --partial", "");
    assert_eq!(partial.code, 3, "{}", partial.errors);
    assert_eq!(left_out(&source, "copy"), ["pairs-0", "scratch-0", "work-0"]);
    let (restored, said) = restore(&source, "copy");
    for missing in ["possibly the newest writes of pairs-0", "may contain unacknowledged writes", "all of scratch-0"] {
        assert!(partial.output.contains(missing) && said.contains(missing), "{}{said}", partial.output);
    }
    assert_eq!(["orders", "pairs", "scratch"].map(|topic| records(&restored, topic).len()), [2, 2, 0]);
    // The queue that was left out must not number its dead letters like those that their target already has.
    assert_eq!(queues.ask(&format!("reject amqp://{} 4", restored.nodes[0].amqp())), "ok");
    within(READY_WITHIN, || match ok(&restored, "queue ls", "") {
        listed if listed.contains("replies") => Err(listed),
        _ => Ok(()),
    });
    assert!(
        run(&source, "restore copy --dry-run", "").errors.contains("can break the atomicity of Kafka transactions")
    );
    let lacking = run(&source, "restore copy --topic scratch --as again", "");
    assert!(lacking.errors.contains("the backup is partial, and lacks all of scratch-0"), "{}", lacking.errors);
    drop(restored);

    for topic in ["pairs", "scratch", "work"] {
        ok(&source, &format!("topic rm {topic}"), "");
    }
    ok(&source, "backup rest", "");

    source.node(2).kill();
    assert_eq!(run(&source, "backup last --partial", "").code, 3);
    assert!(left_out(&source, "last").contains(&"controller".to_owned()));
    assert_eq!(records(&restore(&source, "last").0, "orders").len(), 2);
    queues.finish();

    source.node(1).kill();
    source.start(1);
    http::ask(source.nodes[0].admin(), "/livez");
    let refused = run(&source, "backup cold --partial", "");
    assert!(refused.code == 1 && refused.errors.contains("--token-file"), "{}", refused.errors);
}

/// The names that a backup's manifest gives for what it lacks.
fn left_out(source: &Servers, backup: &str) -> Vec<String> {
    let manifest = fs::read(source.home.path().join(backup).join("manifest.json")).unwrap();
    let manifest: Value = serde_json::from_slice(&manifest).unwrap();
    let parts = manifest["left_out"].as_object().unwrap().values();
    parts.map(|part| part["name"].as_str().unwrap().to_owned()).collect()
}

/// A running cluster of one node, and what its restore said.
fn restore(source: &Servers, backup: &str) -> (Servers, String) {
    let restored = Servers::new(1, &[]);
    let said = ok(source, &format!("restore {backup} {} --nodes 1", restored.home.path().display()), "");
    (started(restored), said)
}
