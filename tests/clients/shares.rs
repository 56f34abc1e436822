//! Share groups with real clients: order by key among twenty members, workers in three languages across a kill, and a
//! member that dies with its coordinator.

use crate::all_pass_with_kills;

#[test]
#[ignore = "test-all: needs go and java"]
fn share_groups_keep_keys_in_order_and_go_on_after_a_kill() {
    all_pass_with_kills(&["share-order", "share-workers", "share-lost-member"]);
}
