//! The exit code of the commands that watch an operation.

use harness::feed;
use serde_json::Value;

use crate::context::said;
use crate::shell::Shell;

#[test]
fn watching_an_operation_that_skips_a_move_exits_with_code_1() {
    let shell = Shell::start(2);
    shell.out("flotilla node decommission 2 --force --watch");
    shell.out("flotilla topic create orders --partitions 1 --replication 1");

    // An operation gives up a decommissioned target immediately.
    let move_away = "flotilla partition move orders 0 --to 2";
    let begun: Value = serde_json::from_str(&shell.out(&format!("{move_away} -o json"))).expect("JSON");
    for line in [format!("flotilla operation watch {}", begun["operation"]), format!("{move_away} --watch")] {
        let output = feed(&mut shell.command(&line), "");
        let text = said(&output);
        assert_eq!(output.status.code(), Some(1), "{line}: {text}");
        assert!(text.contains("has failed: skipped 1 move(s) because node 2 is decommissioned: orders-0"), "{text}");
    }
}
