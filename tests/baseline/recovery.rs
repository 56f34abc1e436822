//! `flotilla cluster recover` on the directories of a 0.4.0 cluster that has not finalized its upgrade.

use std::sync::PoisonError;
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::{Servers, http};
use serde_json::{Value, json};

use crate::backups::{attempt, command};
use crate::set::{NODES, Open, SETTINGS, Set, extract, prepare, succeeded, today};
use crate::told::{lacks, without_deleted};
use crate::{ONE_AT_A_TIME, READY_WITHIN};

/// These topics have their only replica on node 3.
const WITHOUT_SURVIVOR: [&str; 3] = ["ended-without-marker", "faraway", "moved"];

#[test]
fn the_last_node_of_an_unfinalized_cluster_recovers_with_its_records() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let set = Set::new("dc570727", "unfinalized");
    let mut servers = Servers::new(NODES, SETTINGS);
    servers.nodes.truncate(1);
    extract(&servers, &set.archive());
    let mut open = Open { servers: prepare(servers, set.day() - today()) };
    open.servers.start(1);

    let report = recover(&open);
    assert_eq!(report["state"], "recovered", "{report}");
    let logs = report["logs"].as_array().expect("a list");
    let emptied: Vec<&Value> = logs.iter().filter(|log| log["outcome"] == "empty").map(|log| &log["topic"]).collect();
    assert_eq!(json!(emptied), json!(WITHOUT_SURVIVOR));

    open.servers.ready_within(READY_WITHIN);
    command(&open, "topic create after-recovery", open.servers.home.path());
    open.servers.node(1).kill();
    open.servers.start(1);
    open.servers.ready_within(READY_WITHIN);
    check_records(&open, &set);

    let (_, features) = http::ask_as_guest(open.servers.nodes[0].admin(), "/v1/features");
    let features: Vec<Value> = serde_json::from_str(&features).expect("JSON");
    let storage = features.iter().find(|feature| feature["name"] == "storage.version").expect("the storage level");
    assert_eq!(storage["level"], set.level(), "a recovery must not finalize the upgrade");
}

/// Waits until the node has started and can plan the recovery, and then returns the report of the recovery.
fn recover(open: &Open) -> Value {
    let home = open.servers.home.path();
    let started = Instant::now();
    loop {
        let plan = attempt(open, "cluster recover --lost 2,3", home);
        if plan.status.success() {
            break;
        }
        assert!(started.elapsed() < READY_WITHIN, "{plan:?}");
        sleep(Duration::from_millis(100));
    }

    let output = attempt(open, "cluster recover --lost 2,3 --allow-empty --yes -o json", home);
    succeeded("cluster recover", &output);
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Every log must begin with its stored records. The markers of aborted transactions may follow them.
fn check_records(open: &Open, set: &Set) {
    let stored = without_deleted(set.told()["holds"].take());
    let found = without_deleted(serde_json::from_str(&open.run("read.py", &["topics"])).expect("JSON"));
    assert!(found["topics"]["after-recovery"].is_object(), "the restart has undone a change of the metadata");

    let topics = stored["topics"].as_object().expect("topics by name");
    for (name, topic) in topics.iter().filter(|(name, _)| !WITHOUT_SURVIVOR.contains(&name.as_str())) {
        for (index, partition) in topic["partitions"].as_array().expect("partitions").iter().enumerate() {
            let mut records = found["topics"][name]["partitions"][index]["records"].as_array().expect(name).clone();
            records.truncate(partition["records"].as_array().expect("records").len());
            assert_eq!(lacks(&partition["records"], &Value::Array(records)), Vec::<String>::new(), "{name}-{index}");
        }
    }
}
