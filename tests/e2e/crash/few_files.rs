//! More clients than the node's open-file limit: the store keeps its share of files, and health checks still get a
//! response.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use harness::{Servers, healed_within, http};

/// The node's open-file limit.
const FILES: usize = 512;
/// How many of these files the store may need for its tables.
const TABLES: usize = 128;
const CLIENTS: usize = 600;

#[test]
fn clients_leave_the_store_its_files() {
    let _turn = super::turn();
    let mut servers = Servers::new(1, &[]);
    servers.node(1).launcher = vec!["prlimit".to_owned(), format!("--nofile={FILES}:{FILES}")];
    servers.start_all();
    servers.ready_within(healed_within());
    let node = servers.node(1);
    let clients: Vec<_> = (0..CLIENTS).map(|_| TcpStream::connect(node.kafka()).expect("the system accepts")).collect();
    let deadline = Instant::now() + Duration::from_secs(20);
    while refused(&http::ask(node.admin(), "/metrics").1) < CLIENTS - FILES {
        assert!(Instant::now() < deadline, "too few clients are refused");
        std::thread::sleep(Duration::from_millis(50));
    }
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("the node runs").count();
    assert!(open + TABLES <= FILES, "{open} files are open");
    assert_eq!(http::ask(node.admin(), "/readyz").0, 200);
    drop(clients);
    node.terminate();
}

fn refused(metrics: &str) -> usize {
    let line = metrics.lines().find(|line| line.starts_with("flotilla_connections_refused_total{listener=\"kafka\"}"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}
