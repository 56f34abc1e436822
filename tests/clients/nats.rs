//! NATS' clients against the NATS port, beside those of the other protocols, and while a stream's leader is killed.

use harness::{Options, repository};

use crate::{all_pass_on, all_pass_with_kills};

#[test]
fn nats_py_works_and_continues_after_a_kill() {
    all_pass_with_kills(&["nats-py"]);
}

#[test]
fn nats_py_works_beside_the_other_protocols_and_goes_on_after_a_kill() {
    all_pass_with_kills(&["nats-doors", "nats-ttl", "nats-pauses"]);
}

#[test]
#[ignore = "test-all: needs go and node"]
fn nats_go_and_nats_js_work_and_go_on_after_a_kill() {
    all_pass_with_kills(&["nats-go", "nats-js", "nats-exporter"]);
}

#[test]
#[ignore = "test-long: needs nats-server-2.11"]
fn seeded_sequences_give_the_same_results_as_on_nats_server() {
    let program = repository().join("tests/clients/python/nats_sequences.py");
    let program = program.to_str().expect("the path is UTF-8");
    all_pass_on(Options { nats: true, ..Options::default() }, &["--python", program, "nats-server-2.11", "200"]);
}
