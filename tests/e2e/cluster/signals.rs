//! What probes, `cluster health`, `/api`, metrics, alerts and the console say of real nodes, well and unwell.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use harness::load::Load;
use harness::{Servers, Weather, binary, http};
use serde_json::{Value, json};

use crate::{READY_WITHIN, alone, together, within};

const CUT: Weather = Weather { cut: true, delay: Duration::ZERO, jitter: Duration::ZERO };
const DISK_FLOOR: &str = "FLOTILLA__STORAGE__DISK_FREE_BYTES_MIN";
/// The alerts about nodes and partitions that fire within `MINUTES`.
const ALERTS: &str = "NodeDown|NoMajority|NoController|OfflinePartition|NodeUnready|LinkCut|UnderReplicated|DiskFull";
const MINUTES: u32 = 12;

/// One state of a cluster, and what node 1 says of it.
struct State {
    name: &'static str,
    enter: fn(&mut Servers),
    /// Whether `/readyz` and `/api`'s check of it answer 200.
    is_ready: bool,
    /// The exit code of `cluster health`.
    exit: i32,
    /// The first finding of `cluster health` and of the console.
    words: &'static str,
    /// The kinds in `flotilla_findings` that are not 0.
    findings: &'static str,
    alerts: &'static str,
}

#[rustfmt::skip]
const STATES: [State; 10] = [
    State { name: "alone before the founding", enter: |servers| servers.start(1),
        is_ready: false, exit: 1, words: "controller has no leader", findings: "no_controller node_unready", alerts: "NodeUnready" },
    State { name: "healthy", enter: found,
        is_ready: true, exit: 0, words: "", findings: "", alerts: "" },
    State { name: "a link is cut", enter: |servers| servers.proxy.set(&[(2, 3), (3, 2)], CUT),
        is_ready: true, exit: 1, words: "2 and 3 cannot reach each other", findings: "link_cut", alerts: "LinkCut" },
    State { name: "node 1 is cut off", enter: cut_off,
        is_ready: false, exit: 1, words: "controller quorum is lost", findings: "leaderless no_controller no_majority node_down node_unready", alerts: "NodeDown NodeUnready UnderReplicated" },
    State { name: "a node is drained", enter: drain,
        is_ready: true, exit: 0, words: "3 is drained", findings: "", alerts: "" },
    State { name: "a node is dead", enter: |servers| servers.node(3).kill(),
        is_ready: true, exit: 1, words: "3 is down", findings: "node_down under_replicated", alerts: "NodeDown UnderReplicated" },
    State { name: "a disk is full", enter: fill_disk,
        is_ready: true, exit: 1, words: "disk of node 1 is nearly full", findings: "disk_low", alerts: "DiskFull" },
    State { name: "a topic has one replica", enter: add_scratch_topic,
        is_ready: true, exit: 0, words: "only one replica of topic scratch", findings: "one_replica", alerts: "" },
    State { name: "the only replica is dead", enter: |servers| servers.node(3).kill(),
        is_ready: true, exit: 1, words: "1 partition has no leader", findings: "leaderless node_down one_replica under_replicated", alerts: "NodeDown OfflinePartition UnderReplicated" },
    State { name: "the majority is dead", enter: |servers| servers.node(2).kill(),
        is_ready: false, exit: 1, words: "controller quorum is lost", findings: "leaderless no_controller no_majority node_down node_unready one_replica", alerts: "NoController NoMajority NodeDown OfflinePartition" },
];

fn found(servers: &mut Servers) {
    servers.start(2);
    servers.start(3);
    run(servers, "topic create orders -p 3");
}

fn cut_off(servers: &mut Servers) {
    servers.proxy.heal();
    servers.proxy.set(&[(1, 2), (2, 1), (1, 3), (3, 1)], CUT);
}

fn drain(servers: &mut Servers) {
    servers.proxy.heal();
    run(servers, "node drain 3");
}

fn fill_disk(servers: &mut Servers) {
    servers.start(3);
    run(servers, "node undrain 3");
    servers.node(1).stop();
    servers.node(1).environment.insert(DISK_FLOOR, "1000TiB".to_owned());
    servers.start(1);
}

fn add_scratch_topic(servers: &mut Servers) {
    servers.node(1).stop();
    servers.node(1).environment.remove(DISK_FLOOR);
    servers.start(1);
    run(servers, "topic create scratch -p 1 -r 1");
    run(servers, "partition move scratch 0 --to 3 --watch");
}

#[test]
#[ignore = "test-all: needs prometheus"]
fn six_signals_agree_in_ten_states() {
    let _room = alone();
    let mut servers = Servers::new(3, &[]);
    let mut last_scrapes = [String::new(), String::new(), String::new()];
    for state in &STATES {
        (state.enter)(&mut servers);
        within(READY_WITHIN, || {
            check(&servers, state, &mut last_scrapes).map_err(|why| format!("{}: {why}", state.name))
        });
    }
}

fn check(servers: &Servers, state: &State, last_scrapes: &mut [String]) -> Result<(), String> {
    let admin = servers.nodes[0].admin();
    let scrapes: Vec<_> = servers.nodes.iter().map(|node| Some(http::get(node.admin(), "/metrics")?.1)).collect();
    let metrics = scrapes[0].as_deref().ok_or("no metrics")?;
    // A test machine may well stand still.
    let mut found = findings(metrics);
    found.remove("node_stalls");
    expect("flotilla_findings", &Vec::from_iter(found).join(" "), state.findings)?;
    expect("flotilla_ready", &metrics.contains("\nflotilla_ready 1"), &state.is_ready)?;

    expect("/readyz", &(http::ask(admin, "/readyz").0 == 200), &state.is_ready)?;
    let api = |check: &str| http::ask_as_guest(admin, &format!("/api/health/checks/{check}")).0 == 200;
    expect("/api's readiness", &api("ready-to-serve-clients"), &state.is_ready)?;
    expect("/api's alarms", &api("alarms"), &(state.findings != "disk_low"))?;

    let (exit, health) = flotilla(servers, "cluster health -o json");
    expect("the exit code of cluster health", &exit, &state.exit)?;
    let health: Value = serde_json::from_str(&health).map_err(|_| health.clone())?;
    let lines =
        ["problems", "warnings", "notes"].into_iter().flat_map(|list| health[list].as_array().into_iter().flatten());
    let first = lines.filter_map(Value::as_str).find(|line| !line.contains("stalls repeatedly")).unwrap_or_default();
    expect(first, &(first.contains(state.words) && first.is_empty() == state.words.is_empty()), &true)?;

    let page = http::ask(admin, "/").1;
    let shown = if state.words.is_empty() { !page.contains("<li class=\"bad\"") } else { page.contains(state.words) };
    expect(&page, &shown, &true)?;

    alerts_are(servers, &scrapes, last_scrapes, state.alerts)
}

fn expect<T: PartialEq<U> + std::fmt::Debug + ?Sized, U: std::fmt::Debug + ?Sized>(
    signal: &str,
    said: &T,
    right: &U,
) -> Result<(), String> {
    if said == right { Ok(()) } else { Err(format!("{signal}: {said:?}, not {right:?}")) }
}

/// The kinds whose value is not 0.
fn findings(metrics: &str) -> BTreeSet<&str> {
    let raised = metrics.lines().filter(|line| !line.ends_with(" 0"));
    raised.filter_map(|line| line.strip_prefix("flotilla_findings{kind=\"")?.split('"').next()).collect()
}

/// Has promtool evaluate the shipped rules on `MINUTES` of these scrapes. A dead node gives its last scrape once.
fn alerts_are(servers: &Servers, scrapes: &[Option<String>], last: &mut [String], alerts: &str) -> Result<(), String> {
    const READ: [&str; 3] = ["flotilla_findings", "flotilla_node_info", "flotilla_ready"];
    let mut series = Vec::new();
    for (node, (scrape, last)) in (1..).zip(scrapes.iter().zip(last)) {
        *last = scrape.clone().unwrap_or_else(|| last.clone());
        if last.is_empty() {
            continue;
        }

        let target = format!("job=\"nodes\",instance=\"{node}\"");
        series.push(json!({ "series": format!("up{{{target}}}"), "values": format!("1 {}x{MINUTES}", u8::from(scrape.is_some())) }));
        for line in last.lines().filter(|line| READ.iter().any(|name| line.starts_with(name))) {
            let (name, value) = line.rsplit_once(' ').ok_or(line)?;
            let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
            let values = if scrape.is_some() { format!("{value} {value}x{MINUTES}") } else { format!("{value} stale") };
            series.push(json!({ "series": format!("{name}{{{target},{labels}"), "values": values }));
        }
    }

    let firing =
        alerts.split_whitespace().map(|name| json!({ "labels": format!("{{alertname=\"{name}\"}}"), "value": 1 }));
    let query = format!("group by (alertname) (ALERTS{{alertstate=\"firing\",alertname=~\"{ALERTS}\"}})");
    let case = json!({ "expr": query, "eval_time": format!("{MINUTES}m"), "exp_samples": Vec::from_iter(firing) });
    let test = json!({ "interval": "1m", "input_series": series, "promql_expr_test": [case] });
    let file = servers.home.path().join("alerts-test.yml");
    let rules = harness::repository().join("deploy/alerts.yml");
    std::fs::write(&file, json!({ "rule_files": [rules], "tests": [test] }).to_string()).expect("a file of its own");

    let output = Command::new("promtool").args(["test", "rules"]).arg(&file).output().expect("promtool runs");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(()) } else { Err(said) }
}

#[test]
#[ignore = "test-all: slow"]
fn a_cluster_under_load_is_healthy_and_ready_every_time() {
    let _room = alone();
    // A node that a starved test machine does not run is rightly called down.
    let mut servers = Servers::new(3, &["raft.node_dead_after=10s"]);
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let load = Load::start(&servers.bootstrap(), Duration::from_millis(20));
    run(&servers, "cluster health");

    for node in servers.nodes.iter().cycle().take(harness::count(150, 1_000)) {
        assert_eq!(http::ask(node.admin(), "/readyz"), (200, "ready\n".to_owned()));
        let (_, health) = http::ask(node.admin(), "/v1/health");
        assert!(health.starts_with("{\"healthy\":true"), "{health}");
    }
    load.finish();
}

#[test]
fn health_names_a_stranger_at_the_address_of_a_node() {
    let _room = together();
    let mut servers = Servers::new(3, &[]);
    let first = servers.node(1).admin().to_string();
    servers.node(3).environment.insert("FLOTILLA__ADVERTISE__ADMIN", first.clone());
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let words = format!("node 1 responds at {first}, the address of node 3");
    within(READY_WITHIN, || match flotilla(&servers, "cluster health -o json") {
        (1, health) if health.contains(&words) => Ok(()),
        (_, health) => Err(health),
    });
}

#[test]
fn probes_are_answered_behind_idle_connections() {
    let _room = together();
    let mut servers = Servers::new(1, &[]);
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let admin = servers.node(1).admin();
    let _idle: Vec<TcpStream> = (0..400).map(|_| TcpStream::connect(admin).expect("the system queues it")).collect();
    // `ask` gives up before an idle connection runs out of time.
    assert_eq!(http::ask(admin, "/livez").0, 200);
}

#[test]
#[ignore = "test-all: slow"]
fn nodes_that_keep_standing_still_keep_their_leaders() {
    const PAUSE: Duration = Duration::from_millis(1_500);
    let _room = alone();
    let mut servers = Servers::new(3, &["raft.quiesce_after=0s"]);
    servers.start_all();
    run(&servers, "topic create orders -p 6");
    let pause_each = |rounds| (0..rounds).for_each(|_| servers.nodes.iter().for_each(|node| node.pause(PAUSE)));
    let metrics = || http::ask(servers.nodes[0].admin(), "/metrics").1;
    let terms = || {
        let metrics = metrics();
        let terms = metrics.lines().filter(|line| line.starts_with("flotilla_raft_term"));
        terms.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };

    let at_first = terms();
    pause_each(3);
    run(&servers, "cluster health");
    let backed_off = terms();
    pause_each(3);
    let (early, late) = (backed_off - at_first, terms() - backed_off);
    assert!(findings(&metrics()).contains("node_stalls"));
    assert!(late * 3 < early, "{early} elections in the first three rounds, and {late} in the next three");
    assert!(servers.nodes[0].said(0).contains("raise raft.node_dead_after"));
}

#[test]
fn a_silent_node_stays_among_the_brokers_but_leads_nothing() {
    let _room = together();
    let mut servers = Servers::new(3, &[]);
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    run(&servers, "topic create scratch -p 1 -r 1");
    run(&servers, "partition move scratch 0 --to 3 --watch");

    servers.proxy.set(&[(1, 3), (3, 1), (2, 3), (3, 2)], CUT);
    let address = servers.nodes[0].kafka().to_string();
    let metadata = within(READY_WITHIN, || {
        let listed = Command::new("kcat").args(["-L", "-J", "-t", "scratch", "-b", &address]).output();
        let metadata: Value = serde_json::from_slice(&listed.expect("kcat runs").stdout).unwrap_or_default();
        if metadata["topics"][0]["partitions"][0]["leader"] == -1 { Ok(metadata) } else { Err(metadata.to_string()) }
    });
    assert_eq!(metadata["topics"][0]["partitions"][0]["isrs"], json!([]));
    assert_eq!(metadata["brokers"].as_array().map(Vec::len), Some(3), "{metadata}");
}

/// Runs the command line against node 1, and returns its exit code and standard output.
fn flotilla(servers: &Servers, line: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command.args(line.split(' ')).env("FLOTILLA_CONTEXTS", servers.home.path().join("contexts.toml"));
    command.env("FLOTILLA_ADMIN", servers.nodes[0].admin().to_string()).env("FLOTILLA_BOOTSTRAP", servers.bootstrap());
    let output = command.output().expect("the command line runs");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    (output.status.code().expect("no signal ends it"), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a command once the cluster is healthy.
fn run(servers: &Servers, line: &str) {
    let (exit, health) = flotilla(servers, "cluster health --wait");
    assert_eq!(exit, 0, "{health}");
    within(READY_WITHIN, || match flotilla(servers, line) {
        (0, _) => Ok(()),
        (_, said) => Err(format!("{line}: {said}")),
    });
}
