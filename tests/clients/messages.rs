//! Any message that one protocol writes, read by each of them.

use harness::{Cluster, Options, repository};

use crate::{assert_all_pass, turn};

/// FLOTILLA_LONG=1: fifty times the random messages.
#[test]
fn any_message_is_rejected_or_reaches_every_reader_whole() {
    let _turn = turn();
    let cluster = Cluster::start(Options { nodes: 1, nats: true, redis: true, ..Options::default() });
    let program = repository().join("tests/clients/python/any_message.py");
    assert_all_pass(&cluster, &["--python", &program.to_string_lossy()]);
    cluster.stop();
}
