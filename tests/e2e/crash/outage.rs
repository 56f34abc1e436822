//! The last running node of three disconnects the clients that depend on a replicated log, and serves all others.
//! The checks of each step are in `tests/clients/python/outage.py`.

use std::process::Command;

use harness::program::Program;
use harness::{Server, Servers, healed_within, repository};

#[test]
#[ignore = "test-long: slow"]
fn a_node_without_a_majority_disconnects_its_clients_unless_that_is_disabled() {
    let _turn = super::turn();
    let mut servers = Servers::new(3, &[]).with_redis().with_nats();
    servers.node(2).environment.insert("FLOTILLA__CLUSTER__DISCONNECT_CLIENTS_ON_FAILURE", "false".to_owned());
    servers.start_all();
    servers.ready_within(healed_within());

    let mut clients = connect(servers.node(1));
    servers.node(2).kill();
    servers.node(3).kill();
    assert_eq!(clients.ask("disconnected"), "ok");
    assert_eq!(servers.node(1).said(0).matches("disconnecting the clients").count(), 1);

    servers.start(2);
    servers.start(3);
    servers.ready_within(healed_within());
    assert_eq!(clients.ask("recovered"), "ok");
    clients.finish();

    let mut clients = connect(servers.node(2));
    servers.node(1).kill();
    servers.node(3).kill();
    assert_eq!(clients.ask("kept"), "ok");
    clients.finish();
}

fn connect(node: &Server) -> Program {
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--python").arg(repository().join("tests/clients/python/outage.py"));
    let listeners = [node.kafka(), node.amqp(), node.redis(), node.nats(), node.admin()];
    let mut clients = Program::start(command.args(listeners.map(|address| address.port().to_string())));
    assert_eq!(clients.line().as_deref(), Some("connected"));
    clients
}
