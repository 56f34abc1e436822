//! Many clients that begin a handshake and never finish it.

use std::process::Command;

use harness::{count, http, repository};

use crate::{assert_has, nats, until};

/// What the flood may add to the node's memory: a part for all handshakes, and a part for each connection.
const GROWTH_KIB: usize = 16 << 10;
const CONNECTION_KIB: usize = 18;

/// FLOTILLA_LONG=1: 10,000 connections.
#[test]
fn half_open_handshakes_take_bounded_memory_and_are_closed_while_probes_answer() {
    // Each worker keeps freed memory of its own, so the bound assumes a fixed number of workers.
    let site = nats::site(&["runtime.workers=2"]);
    let node = site.node();
    site.init_tls();
    site.add_user("ann", "admin");
    site.as_owner("login require");
    let before = peak_kib(node.pid());

    let connections = count(2_000, 10_000);
    let mut flood = Command::new("python3");
    flood.arg(repository().join("tests/e2e/security/flood.py")).arg(connections.to_string());
    flood.args([node.kafka(), node.amqp(), node.admin(), node.nats()].map(|address| address.port().to_string()));
    let flood = std::thread::spawn(move || harness::feed(&mut flood, ""));
    until("the node has closed every connection", || {
        for probe in ["/livez", "/readyz"] {
            assert_eq!(http::ask(node.admin(), probe).0, 200, "{probe}");
        }
        flood.is_finished()
    });
    let output = flood.join().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let growth = peak_kib(node.pid()) - before;
    println!("{} The node has grown by {growth} KiB.", String::from_utf8_lossy(&output.stdout).trim());
    assert!(growth < GROWTH_KIB + connections * CONNECTION_KIB, "{growth} KiB for {connections} connections");
    assert!(site.audit().lines().count() < 100, "repeated refusals are counted, not logged");
    assert_has(&site.ok("topic create orders --ca ca.pem --user ann"), "created");
}

fn peak_kib(pid: u32) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the node runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim_end_matches("kB").trim().parse().ok());
    peak.expect("the peak of resident memory")
}
