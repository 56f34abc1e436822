//! An upgrade alone must move no replica, even in a cluster that has an empty node or loses a node.

use std::process::Command;
use std::time::Duration;

use harness::{PORTS, Servers, binary, free_ports, http};
use serde_json::Value;

use super::{
    FINALIZE, LEVEL, READY_WITHIN, SECRET, WAIT_TIMEOUT, as_owner, await_level, exchange, has_level, previous_release,
    run, run_as_owner, start_on,
};
use crate::{alone, within};

const SHORT_DELAYS: &str = "cluster config set repair.after.ms=2000 rebalance.after.ms=1000";
/// Twice the longer delay.
const WATCH_TIME: Duration = Duration::from_secs(4);

#[test]
#[ignore = "test-upgrade: needs clone"]
fn an_upgraded_cluster_moves_nothing_until_the_automation_is_enabled() {
    let _room = alone();
    let mut servers = old_cluster_with_an_empty_node();
    let placed = placements(&servers);
    for id in 1..=4 {
        exchange(&mut servers, id, &binary());
    }
    within(WAIT_TIMEOUT, || has_level(as_owner(&servers.nodes[0], &FINALIZE)?, LEVEL));
    servers.nodes.iter().for_each(|node| await_level(node, LEVEL));
    run_as_owner(&servers.nodes[0], &[SHORT_DELAYS]);
    assert_waits(&servers, "rebalance", &placed);

    servers.node(3).kill();
    assert_waits(&servers, "repair", &placed);
    servers.start(3);
    servers.ready_within(READY_WITHIN);

    let (Ok(preview) | Err(preview)) = as_owner(&servers.nodes[0], &["automation", "enable"]);
    assert!(preview.contains("orders-"), "the command shows no plan: {preview}");
    assert_eq!(get(&servers, "/v1/automation")["enabled"], false);

    run_as_owner(&servers.nodes[0], &["automation enable --yes"]);
    within(READY_WITHIN, || {
        let operations = get(&servers, "/v1/operations");
        let first = &operations[0];
        let is_balanced = first["kind"] == "rebalance" && first["automatic"] == true && first["state"] == "finished";
        if is_balanced { Ok(()) } else { Err(operations.to_string()) }
    });
    let placed = placements(&servers);
    assert_eq!(placed.iter().filter(|nodes| nodes.contains(&4)).count(), 6, "{placed:?}");
}

/// Four nodes of the previous release. The first three hold the 24 replicas of the topic `orders`.
fn old_cluster_with_an_empty_node() -> Servers {
    let old = previous_release();
    let mut servers = Servers::at(free_ports(4 * PORTS), 4, 3, &[SECRET]);
    let mut newcomer = servers.nodes.pop().expect("a fourth node");
    start_on(&mut servers, &old);
    let create = ["topic", "create", "orders", "--partitions=8", "--replication=3", "-b"];
    run(Command::new(&old).args(create).arg(servers.bootstrap())).expect("the topic is created");

    newcomer.binary = old;
    servers.nodes.push(newcomer);
    servers.start(4);
    servers.ready_within(READY_WITHIN);
    servers
}

/// Checks that the cluster sees the need for `task`, but moves nothing because the automation is disabled.
fn assert_waits(servers: &Servers, task: &str, placed: &[Vec<u32>]) {
    within(WAIT_TIMEOUT, || {
        let report = get(servers, "/v1/automation");
        if report["task"] == task && report["guard"] == "disabled" { Ok(()) } else { Err(report.to_string()) }
    });
    std::thread::sleep(WATCH_TIME);
    assert_eq!(get(servers, "/v1/operations"), Value::Array(Vec::new()));
    assert_eq!(placements(servers), placed);
}

/// The nodes of each partition.
fn placements(servers: &Servers) -> Vec<Vec<u32>> {
    let topics = get(servers, "/v1/topics");
    let topics = topics.as_array().expect("a list of topics");
    let partitions = topics.iter().flat_map(|topic| topic["partitions"].as_array().expect("a list of partitions"));
    partitions.map(|partition| serde_json::from_value(partition["replicas"].clone()).expect("node ids")).collect()
}

fn get(servers: &Servers, path: &str) -> Value {
    let (status, body) = http::ask(servers.nodes[0].admin(), path);
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).expect("JSON")
}
