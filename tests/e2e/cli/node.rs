//! What commands and logs show an operator while nodes are missing, down or misconfigured.

use std::fs::Permissions;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::program::Program;
use harness::{Cluster, Options, Servers, binary, free_ports};

use crate::context::{said, with};
use crate::dev::within;
use crate::{flotilla, ok};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn logged(servers: &mut Servers, id: u32, words: &str) {
    within(WAIT_TIMEOUT, words, || servers.node(id).said(0).contains(words));
}

#[test]
fn the_log_and_its_filter_use_the_same_name_for_a_module() {
    let mut servers = Servers::new(1, &["log.level=error,node_server::run=info", "log.format=json"]);
    servers.start(1);
    logged(&mut servers, 1, r#""target":"node_server::run""#);
}

#[test]
fn the_log_names_the_limit_that_a_client_has_reached() {
    let mut servers = Servers::new(1, &["seeds=", "limits.partitions_max=3"]);
    servers.start_all();
    servers.ready_within(WAIT_TIMEOUT);
    let kafka = servers.node(1).kafka();
    let mut has_line = |words: &str| {
        let log = servers.node(1).said(0);
        log.lines().any(|line| line.contains("a limit was reached") && line.contains(words))
    };

    let created = flotilla(&["topic", "create", "wide", "--partitions", "4", "-b", &kafka.to_string()], "");
    assert!(!created.status.success());
    within(WAIT_TIMEOUT, "a line about the partitions", || has_line("limits.partitions_max"));

    // The length and the API key of a Produce request of 101 MiB.
    let mut client = TcpStream::connect(kafka).unwrap();
    client.write_all(&[&(101_i32 << 20).to_be_bytes()[..], &[0, 0]].concat()).unwrap();
    within(WAIT_TIMEOUT, "a line about the request", || has_line("limits.request_bytes_max"));
}

#[test]
fn a_node_that_finds_no_cluster_says_why() {
    let mut servers = Servers::new(3, &[]);
    servers.start(1);
    logged(&mut servers, 1, "found 1 of 3 initial nodes: [1]; cannot reach the peer port of seed");
    let admin = servers.node(1).admin().to_string();
    assert!(servers.node(1).said(0).lines().any(|line| line.contains("starting flotilla") && line.contains(&admin)));
    let health = said(&flotilla(&["cluster", "health", "--admin", &admin], ""));
    let reason = "node 1 is not ready: waiting to bootstrap the cluster: found 1 of 3 initial nodes";
    assert!(health.contains(reason), "{health}");

    servers.node(2).environment.insert("FLOTILLA__CLUSTER__SECRET", "sixteen bytes or more".to_owned());
    servers.start(2);
    logged(&mut servers, 2, ": the two nodes have different secrets");
    logged(
        &mut servers,
        1,
        "node 2 closed the connection during the handshake; if this keeps happening, the two nodes have different secrets",
    );
}

#[test]
fn nodes_on_several_loopback_addresses_are_advertised_where_they_listen() {
    let home = tempfile::tempdir().expect("a folder");
    let port = free_ports(3);
    let hosts = ["127.0.0.1", "127.0.23.2"];
    let at = |host: &str, listener: u16| format!("{host}:{}", port + listener);
    let seeds = hosts.map(|host| at(host, 2)).join(",");
    let mut nodes = Vec::new();
    for (id, host) in (1..).zip(hosts) {
        let mut server = Command::new(binary());
        server.args(["server", "--parent-pipe", "--amqp=", "--bootstrap-expect=2", "--seeds", &seeds]);
        server.args(["--kafka", &at(host, 0), "--admin", &at(host, 1), "--peer", &at(host, 2)]);
        server.arg(format!("--node-id={id}")).arg("--data").arg(home.path().join(host));
        nodes.push(Program::start(&mut server));
    }

    for asked in hosts {
        let names_both = |text: String| hosts.iter().all(|host| text.contains(&at(host, 0)));
        within(WAIT_TIMEOUT, "node ls", || names_both(said(&flotilla(&["node", "ls", "--admin", &at(asked, 1)], ""))));
        within(WAIT_TIMEOUT, "Kafka's metadata", || {
            let listed = said(&Command::new("kcat").args(["-L", "-b", &at(asked, 0)]).output().expect("kcat runs"));
            names_both(listed.lines().filter(|line| line.starts_with("  broker ")).collect())
        });
    }
}

#[test]
fn a_new_data_directory_is_closed_to_other_users_and_an_old_one_keeps_its_mode() {
    let mode = |directory: &Path| directory.metadata().expect("a folder").permissions().mode() & 0o777;
    let mut servers = Servers::new(2, &[]);
    std::fs::remove_dir(&servers.node(1).data).expect("an empty folder");
    std::fs::set_permissions(&servers.node(2).data, Permissions::from_mode(0o755)).expect("a folder");
    servers.start_all();
    servers.ready_within(WAIT_TIMEOUT);
    assert_eq!([1, 2].map(|id| mode(&servers.node(id).data)), [0o700, 0o755]);

    let data = servers.home.path().join("dev");
    Cluster::start(Options { nodes: 1, data: Some(data.clone()), ..Options::default() }).stop();
    assert_eq!(mode(&data), 0o700);
}

#[test]
fn a_context_outlives_the_node_that_it_names() {
    let mut servers = Servers::new(3, &[]);
    servers.start_all();
    servers.ready_within(WAIT_TIMEOUT);
    let file = servers.home.path().join("contexts.toml");
    let run = |line: &str| said(&with(&file, "prod", &line.split(' ').collect::<Vec<_>>()));
    let shows = |line: &str, words: &str| within(WAIT_TIMEOUT, words, || run(line).contains(words));
    let [first, second] = [1, 2].map(|id| servers.node(id).admin());
    run(&format!("context add prod --bootstrap {} --admin {first}", servers.bootstrap()));
    shows("node drain 3", "has begun");
    shows("cluster health", "node 3 is drained");
    shows("node describe 2", "open files");
    shows("node describe 2", "reclaimable");

    servers.node(1).kill();
    shows("cluster health", "ready       2,3");
    shows(&format!("--admin {first},{second} node undrain 3"), "node 3 serves");
    shows(&format!("cluster health --admin {first}"), "controller  unknown");
    shows(&format!("node ls --admin {first},{second}#other"), "belongs to another cluster");
    logged(&mut servers, 2, "a node is down or unreachable node=1");
    servers.node(3).kill();
    logged(&mut servers, 2, "controller quorum is lost");
}

#[test]
fn wrong_addresses_and_a_directory_in_use_are_named() {
    let mut servers = Servers::new(1, &["seeds="]);
    servers.start_all();
    servers.ready_within(WAIT_TIMEOUT);
    let node = servers.node(1);
    for (address, words) in [
        (node.kafka().to_string(), "The admin port is 9640"),
        (node.amqp().to_string(), "The admin port is 9640"),
        (format!("https://{}", node.admin()), "check that the node has a certificate"),
    ] {
        let text = said(&flotilla(&["node", "ls", "--admin", &address], ""));
        assert!(text.contains(words), "{text}");
    }
    let text = said(&flotilla(&["topic", "ls", "-b", &node.admin().to_string()], ""));
    assert!(text.contains("Check the port (9092 by default)"), "{text}");
    let listeners = ["kafka", "admin", "peer", "amqp"].map(|name| format!("--{name}=127.0.0.1:0"));
    let text =
        said(&harness::feed(Command::new(binary()).args(["server", "--data"]).arg(&node.data).args(listeners), ""));
    assert!(text.contains("in use by another process") && !text.contains("still open"), "{text}");
}

#[test]
fn bash_completes_names_and_values() {
    const TAB: &str = r#"source <("$0" completion bash); COMP_LINE="flotilla $1"; COMP_POINT=${#COMP_LINE}
        COMP_WORDS=($COMP_LINE); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        _flotilla_names "$0" "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
    let cluster = harness::Cluster::start(harness::Options { nodes: 1, ..Default::default() });
    let admin = &cluster.nodes[0].admin;
    ok(&["queue", "declare", "my $jobs", "--admin", admin], "");
    ok(&["topic", "create", "orders", "-b", &cluster.bootstrap()], "");
    for (line, completed) in [
        (format!("--admin {admin} queue rm m"), r"my\ \$jobs"),
        (format!("topic consume -b {} -n 3 or", cluster.bootstrap()), "orders"),
        ("topic produce orders -z zs".to_owned(), "zstd"),
        ("exchange declare events --type fa".to_owned(), "fanout"),
    ] {
        within(WAIT_TIMEOUT, &line, || {
            said(&harness::feed(Command::new("bash").args(["-c", TAB]).arg(binary()).arg(&line), "")).trim()
                == completed
        });
    }
}

#[test]
fn usage_lines_leave_out_what_the_environment_gave() {
    let text = said(&harness::feed(Command::new(binary()).args(["node", "drain"]).env("FLOTILLA_ADMIN", "a:1"), ""));
    assert!(text.contains("Usage: flotilla node drain [OPTIONS] <NODE>"), "{text}");
}
