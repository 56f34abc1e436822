//! Figures and lists while leaders are missing: on the command line, in `/v1`, in `/api` and in the console.

use std::net::SocketAddr;
use std::time::Duration;

use harness::http;
use serde_json::{Value, json};

use crate::dev::within;
use crate::shell::Shell;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn shows(admin: SocketAddr, path: &str, words: &str) {
    within(WAIT_TIMEOUT, &format!("{path} shows {words}"), || http::ask(admin, path).1.contains(words));
}

fn totals(admin: SocketAddr) -> Value {
    let overview: Value = http::ask_as_guest(admin, "/api/overview").1.parse().expect("JSON");
    overview["queue_totals"].clone()
}

#[test]
fn what_is_unknown_is_not_zero_and_a_list_says_what_it_lacks() {
    let mut sh = Shell::start(3);
    let admin = sh.cluster.nodes[0].admin.trim_start_matches("http://").parse().expect("an address");
    sh.out("flotilla topic create t -p 3 -r 1; for p in 0 1 2; do seq 10 | flotilla topic produce t -p $p; done");
    sh.out("flotilla group reset g -t t --to earliest");
    // Node 1 leads the queue to the end, and so remembers its last figures.
    sh.out("flotilla queue declare jobs; seq 7 | flotilla topic produce jobs");
    sh.awaits("flotilla leader transfer jobs 0 --to 1", "node 1 leads");
    sh.awaits("flotilla group ls -o json", "\"lag_partial\": false");
    within(WAIT_TIMEOUT, "all messages are counted", || totals(admin)["messages"] == 7);

    sh.cluster.kill(3);
    sh.awaits("flotilla group ls && echo complete", "complete");
    sh.awaits("flotilla group ls", " 20+? ");
    sh.awaits("flotilla group describe g 2>&1", "warning: no leader responded for 1 partition");
    sh.awaits("flotilla connection ls 2>&1", "warning: node 3 did not respond");
    sh.awaits("flotilla connection close 127.0.0.1:1 2>&1 || true", "there is no connection 127.0.0.1:1");
    shows(admin, "/v1/groups/g", "\"lag_partial\":true");
    sh.awaits("flotilla consumer ls t | tr -s ' '", "\ng kafka_group t topic / 0 20+? - ");
    shows(admin, "/console/groups", ">20+?<");
    shows(admin, "/console/topics", "lag 20+?");

    sh.cluster.kill(2);
    let all_shards = r"flotilla group ls 2>&1 | grep -E 'missing: no leader responded for ([0-9]+) of \1 '";
    sh.awaits(all_shards, "warning: groups may be missing");
    assert_eq!(sh.out("flotilla group ls -o json || echo $?"), "[]\n3\n");
    sh.awaits("flotilla queue ls | tr -s ' '", "jobs jobs - ? ? ? ? ? ? ");
    sh.says("flotilla queue ls", "warning: no leader responded for 1 queue");
    sh.awaits("flotilla consumer ls | tr -s ' '", "\njobs queue jobs queue / ? ? ? ? - -\n");
    assert_eq!(totals(admin), json!({ "queues_down": 1 }));
    shows(admin, "/console/groups", "Groups may be missing");
    shows(admin, "/console/queues", ">?<");
    sh.cluster.stop();
}
