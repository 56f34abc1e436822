//! What the commands say about the kinds of log that they reach.

use harness::{Options, redis};

use crate::shell::Shell;

/// One node with the Redis stream `jobs` and the queue `mail`.
fn start() -> Shell {
    let sh = Shell::with(Options { nodes: 1, redis: true, ..Options::default() });
    redis::run(sh.cluster.redis().parse().expect("an address"), "XGROUP CREATE jobs crew 0 MKSTREAM");
    sh.out("flotilla queue declare mail");
    sh
}

#[test]
fn a_policy_names_what_it_reaches_and_what_it_spares() {
    let sh = start();
    let said = sh.out("flotilla policy set cap . max-length-bytes=1MB 2>&1 >/dev/null");
    assert_eq!(said, "it applies to 1 queue: mail\nit applies to 1 Redis stream: jobs\n");

    for line in ["policy set cap . max-length-bytes=1MB --apply-to queues", "policy ls"] {
        sh.says(&format!("flotilla {line}"), "policy cap does not bound 1 Redis stream: jobs");
    }
    sh.cluster.stop();
}
