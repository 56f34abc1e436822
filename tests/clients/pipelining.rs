//! Runs `tests/scenarios/pipelining`, which starts its own clusters with a delay between the nodes.

use crate::script_passes;

#[test]
#[ignore = "test-long: slow"]
fn pipelined_publishes_are_stored_once_and_in_order_through_faults() {
    script_passes("tests/scenarios/pipelining/run");
}
