//! A rolling restart under real producers: each of three nodes is stopped once that is safe, hands over its
//! leaderships, and restarts. Clients see only errors that they handle themselves, and no record is lost.

use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::load::Load;
use harness::{Servers, count, http, silence_max};
use serde_json::Value;

use crate::alone;

/// Between the bursts of a producer.
const REST: Duration = Duration::from_millis(200);
const READY_WITHIN: Duration = Duration::from_secs(40);
const SAFE_WITHIN: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(50);

#[test]
fn three_nodes_are_restarted_in_turn_and_clients_see_no_error() {
    let _room = alone();
    let mut servers = Servers::new(3, &[]);
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let load = Load::start(&servers.bootstrap(), REST);
    for id in (0..count(1, 20)).flat_map(|_| 1..=3) {
        await_safe(&servers, id);
        let started = Instant::now();
        servers.node(id).terminate();
        let stopped = started.elapsed();
        servers.start(id);
        servers.ready_within(READY_WITHIN);
        println!(
            "node {id}: stopped after {} ms, back after {} ms",
            stopped.as_millis(),
            started.elapsed().as_millis()
        );
    }
    let pause = load.finish();
    assert!(pause < silence_max(), "a producer waited for {pause:?}");
}

/// Waits until every partition keeps its majority without the node.
pub fn await_safe(servers: &Servers, id: u32) {
    let deadline = Instant::now() + SAFE_WITHIN;
    loop {
        let told = http::get(servers.nodes[0].admin(), &format!("/v1/nodes/{id}/can-stop"));
        let told: Option<Value> = told.and_then(|(_, text)| serde_json::from_str(&text).ok());
        if told.as_ref().is_some_and(|told| told["safe"] == true) {
            return;
        }
        assert!(Instant::now() < deadline, "node {id} cannot stop: {told:?}");
        sleep(POLL);
    }
}
