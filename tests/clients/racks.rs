//! Runs `tests/scenarios/racks`, which starts its own clusters with a rack on each node.

use crate::script_passes;

#[test]
#[ignore = "test-long: needs java"]
fn consumers_read_in_their_rack_through_kills_and_rebalances() {
    script_passes("tests/scenarios/racks/run");
}
