//! The leader's clock is ten days ahead of the other two nodes. Retention must not delete records by that clock.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use harness::{Servers, binary, clock, feed};
use serde_json::Value;

use crate::{together, within};

const DAY: i64 = 86_400;
/// Long enough for several retention checks. The first check after a start waits for the other nodes' time.
const LOOKS: Duration = Duration::from_secs(4);
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn a_clock_that_is_days_ahead_deletes_nothing() {
    let _room = together();
    // A topic keeps its records for a week.
    let mut servers = Servers::new(3, &["storage.retention_check=500ms"]);
    clock::turn(&mut servers, &[1], 10 * DAY);
    servers.start_all();
    servers.ready_within(WAIT_TIMEOUT);
    let admin = format!("http://{}", servers.nodes[0].admin());
    let bootstrap = servers.bootstrap();
    let flotilla = |arguments: &[&str], input: &str| {
        let mut command = Command::new(binary());
        command.args(arguments).env("FLOTILLA_ADMIN", &admin).env("FLOTILLA_BOOTSTRAP", &bootstrap);
        let output = feed(&mut command, input);
        let words = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(words) } else { Err(words) }
    };
    flotilla(&["topic", "create", "kept", "--partitions", "1", "--replication", "3"], "").expect("a topic");
    flotilla(&["topic", "produce", "kept"], "one\ntwo\nthree\n").expect("three records");
    within(WAIT_TIMEOUT, || flotilla(&["leader", "transfer", "kept", "0", "--to", "1"], ""));
    sleep(LOOKS);
    let replicas = flotilla(&["partition", "describe", "kept", "0", "-o", "json"], "").expect("a list of the replicas");
    let replicas: Vec<Value> = serde_json::from_str(&replicas).expect("JSON");
    assert!(replicas.iter().all(|one| one["log_start"] == 0 && one["high_watermark"] == 3), "{replicas:?}");
    let read = flotilla(&["topic", "consume", "kept", "--start", "earliest", "-n", "3"], "").expect("the records stay");
    assert_eq!(read, "one\ntwo\nthree\n");
    assert!(servers.nodes[0].said(0).contains("this machine's clock is wrong"), "its operator is told");
}
