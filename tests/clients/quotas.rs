//! Quotas with the Python clients of all four protocols, on one node, since each node has its own meters.

use std::process::Command;
use std::time::Duration;

use harness::{Servers, binary, feed, repository};

const USER: &str = "tenant";
const PASSWORD: &str = "the-password-of-the-tenant";

#[test]
fn a_user_gets_one_rate_over_four_protocols_and_a_wait_loses_nothing() {
    let _turn = crate::turn();
    let mut servers = Servers::new(1, &[]).with_redis().with_nats();
    servers.start_all();
    servers.ready_within(Duration::from_secs(60));
    let node = &servers.nodes[0];

    let mut add = Command::new(binary());
    add.args(["user", "add", USER, "--password-stdin", "--token-file"]).arg(node.data.join("admin.token"));
    let added = feed(&mut add, PASSWORD);
    assert!(added.status.success(), "{added:?}");

    for program in ["quota_rates.py", "quota_waits.py"] {
        let clients = repository().join("tests/clients");
        let mut python = Command::new(clients.join("run"));
        python.arg("--python").arg(clients.join("python").join(program));
        python.env("FLOTILLA_BIN", binary()).env("QUOTA_LOGIN", format!("{USER}:{PASSWORD}"));
        python.env("FLOTILLA_ADMIN", node.admin().to_string()).env("FLOTILLA_BOOTSTRAP", servers.bootstrap());
        python.env("FLOTILLA_AMQP", format!("amqp://{}", node.amqp()));
        python.env("FLOTILLA_REDIS", node.redis().to_string()).env("FLOTILLA_NATS", node.nats().to_string());
        assert!(python.status().expect("the program starts").success(), "{program} fails");
    }
}
