//! This build must open the data of every release without loss. Each release's folders are copied, opened, compared
//! with what clients could read in that release, written to, and restarted node by node. README.md says how to add a
//! release.
//! The folders that are stored are never changed.

mod archives;
mod backups;
mod expiry;
mod init;
mod make;
mod recovery;
mod set;
mod told;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use harness::{Server, Servers, is_long, redis};
use set::{NODES, Open, SECRET, SETTINGS, Set, run_with_source};
use told::{common, lacks};

const READY_WITHIN: Duration = Duration::from_secs(60);
/// Time for dead letters in flight to arrive and for leaders to be elected, after which the data must match.
const SAME_WITHIN: Duration = Duration::from_secs(60);
/// Twice the TTL that client/ttls.py gives to keys, streams and messages, and twice the backoff of client/level6.py.
const AFTER_TTLS_SECONDS: i64 = 2 * 24 * 3600;

/// Three nodes keep two cores busy.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

#[test]
fn folders_that_were_stopped_in_order_open_whole() {
    open_all("stopped", if is_long() { Some(Server::terminate) } else { None });
}

#[test]
fn folders_that_were_killed_open_whole() {
    open_all("killed", Some(Server::kill));
}

#[test]
fn folders_of_a_cluster_that_was_never_finalized_open_whole() {
    open_all("unfinalized", if is_long() { Some(Server::terminate) } else { None });
}

#[test]
fn stored_ttls_expire() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for release in ["428b092b", "dc570727"] {
        let set = Set::new(release, "killed");
        let open = Open::copy_on(&set.archive(), set.day() + AFTER_TTLS_SECONDS);
        open.run("level5.py", &["expired"]);
        if set.level() >= 6 {
            open.run("level6.py", &["expired"]);
        }
    }
}

/// Opens the folders of every release with this `ending`, and compares their data. With `end`, also writes to them, and
/// then stops each node with `end` and restarts it. That takes most of the time, so CI does it once for each release.
fn open_all(ending: &str, end: Option<fn(&mut Server)>) {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let sets = Set::all(ending);
    assert!(!sets.is_empty(), "no folders are stored");
    for set in sets {
        println!("{}", set.name);
        let mut settings = SETTINGS.to_vec();
        if set.level() >= 4 {
            // go_on.py closes a cluster that has rules, which needs a secret.
            settings.push(SECRET);
        }
        let mut open = Open::unpack(Servers::new(NODES, &settings), &set.archive(), set.day());
        open.await_same(&set.told()["holds"]);
        if set.level() < 4 {
            streams_wait_for_finalize(&open);
        }
        let Some(end) = end else { continue };

        run_with_source(&open.servers, open.start_source(set.day()).as_ref(), "go_on.py", &[]);
        redis::run(open.servers.nodes[0].redis(), "XADD new-stream * a 1; XGROUP CREATE new-stream workers 0");
        let before = open.read();
        for id in open.servers.ids() {
            end(open.servers.node(id));
            open.servers.start(id);
            open.servers.ready_within(READY_WITHIN);
        }
        open.await_same(&before);
    }
}

fn streams_wait_for_finalize(open: &Open) {
    for command in ["XADD new-stream * a 1", "XGROUP CREATE new-stream workers 0 MKSTREAM"] {
        let refusal = redis::send(&mut redis::cli(open.servers.nodes[0].redis()), command);
        assert!(refusal.contains("flotilla cluster features finalize"), "{command}: {refusal}");
    }
}

#[test]
fn missing_and_changed_json_values_are_named() {
    let json = |text: &str| serde_json::from_str(text).expect("JSON");
    let old = json(r#"{"a": {"b": [1, {"c": "x"}]}, "d": null}"#);
    assert!(lacks(&old, &json(r#"{"a": {"b": [1, {"c": "x", "new": 1}], "new": 2}, "d": null}"#)).is_empty());
    assert_eq!(lacks(&old, &json(r#"{"a": {"b": [1, {"c": "y"}]}, "d": null}"#)), ["/a/b/1/c: \"x\", now \"y\""]);
    assert_eq!(
        lacks(&old, &json(r#"{"a": {"b": [1]}}"#)),
        ["/a/b: 2 items, now 1", "/a/b/1: {\"c\":\"x\"} is gone", "/d: null is gone"]
    );
}

#[test]
fn values_that_differ_between_runs_are_left_out() {
    let json = |text: &str| serde_json::from_str(text).expect("JSON");
    let mut dropped = Vec::new();
    let both = common(
        json(r#"{"a": [{"b": 1, "c": 2}], "d": 3}"#),
        &json(r#"{"a": [{"b": 1, "c": 4}], "d": 3}"#),
        "",
        &mut dropped,
    );
    assert_eq!((both, dropped), (json(r#"{"a": [{"b": 1}], "d": 3}"#), vec!["/a/0/c".to_owned()]));
}
