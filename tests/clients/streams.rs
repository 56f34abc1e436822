//! RabbitMQ's streams through pika. `python/pika_streams.py` has the steps; these tests kill and restart the nodes.

use std::process::Command;
use std::time::Duration;

use harness::program::Program;
use harness::{Servers, binary, redis, repository};

use crate::turn;

const READY_WITHIN: Duration = Duration::from_secs(60);

fn start(nodes: u16) -> (Servers, Program) {
    let mut servers = Servers::new(nodes, &["storage.retention_check=100ms"]).with_redis();
    servers.start_all();
    servers.ready_within(READY_WITHIN);

    let admins: Vec<String> = servers.nodes.iter().map(|node| node.admin().to_string()).collect();
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--python").arg(repository().join("tests/clients/python/pika_streams.py"));
    command.env("FLOTILLA_AMQP", servers.amqp()).env("FLOTILLA_BOOTSTRAP", servers.bootstrap());
    command.env("FLOTILLA_ADMIN", admins.join(",")).env("FLOTILLA_BIN", binary());
    (servers, Program::start(&mut command))
}

#[test]
fn pika_reads_streams() {
    let _turn = turn();
    let (mut servers, mut pika) = start(3);
    pika.ask("in_name_only");
    assert!(servers.node(1).said(0).contains("delete the queue and declare it again"), "the log names the remedy");
    redis::run(servers.node(2).redis(), "XADD by-redis * data 0");
    pika.ask("made_by_redis");

    for step in ["declarations", "offsets", "credit", "filters", "refusals", "operators", "limits", "other_writers"] {
        pika.ask(step);
    }

    let leader = pika.ask("before").trim_start_matches("before ").parse().expect("the id of the stream's leader");
    servers.node(leader).kill();
    pika.ask("after");
    pika.finish();
}

#[test]
#[ignore = "test-long: slow"]
fn a_stream_stays_one_after_a_snapshot_of_the_controller() {
    let _turn = turn();
    let (mut servers, mut pika) = start(1);
    pika.ask("before_restart");
    servers.node(1).stop();
    servers.start(1);
    servers.ready_within(READY_WITHIN);
    pika.ask("after_restart");
    pika.finish();
}
