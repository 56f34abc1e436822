//! `flotilla automation`, the pins of partitions, and `flotilla rebalance --traffic`, as an operator types them.

use serde_json::{Value, json};

use crate::shell::Shell;

fn json_of(shell: &Shell, line: &str) -> Value {
    serde_json::from_str(&shell.out(&format!("{line} -o json"))).expect("JSON")
}

#[test]
fn a_pause_is_shown_until_the_automation_is_enabled() {
    let shell = Shell::start(1);
    shell.out("flotilla topic create orders -p 2; flotilla cluster config set repair.after.ms=5000");
    shell.out("flotilla cluster config set rebalance.after.ms=600000");
    shell.says("flotilla automation status | tr -s ' '", "enabled yes\nstatus idle: ");
    shell.says("flotilla automation status | tr -s ' '", "repair after 5 seconds\nrebalance after 10 minutes\n");

    for (pause, enable) in [("pause", "enable"), ("disable", "resume")] {
        assert_eq!(json_of(&shell, &format!("flotilla automation {pause}"))["enabled"], false);
        shell.says("flotilla cluster health", "the automation is paused");
        assert_eq!(json_of(&shell, &format!("flotilla automation {enable}"))["enabled"], true);
        assert!(!shell.out("flotilla cluster health").contains("automation"));
    }

    assert_eq!(json_of(&shell, "flotilla partition pins"), json!([]));
    shell.out("flotilla automation enable --pin-existing");
    shell.says("flotilla partition pins | tr -s ' '", "orders 0\norders 1\n");
}

#[test]
fn partitions_are_pinned_and_unpinned() {
    let shell = Shell::start(1);
    shell.out("flotilla topic create orders -p 3");
    shell.says("flotilla partition pins", "no partition is pinned");
    shell.says("flotilla partition move orders 1 --to 1 --watch", "orders-1 is pinned");
    assert_eq!(json_of(&shell, "flotilla partition pins"), json!([{ "topic": "orders", "partition": 1 }]));

    shell.says("flotilla partition pin orders", "pinned 2 partitions");
    shell.says("flotilla partition pin orders 0", "nothing to change");
    shell.says("flotilla partition unpin orders 0", "unpinned 1 partition");
    assert_eq!(json_of(&shell, "flotilla automation status")["pinned_partitions"], 2);
    assert_eq!(json_of(&shell, "flotilla partition unpin orders"), json!({ "changed": 2 }));

    shell.rejects("flotilla partition pin orders 3", "topic orders has no partition 3");
    shell.rejects("flotilla partition unpin gone", "there is no topic gone");
}

#[test]
fn a_plan_shows_traffic_and_disks_and_says_why_no_leader_moves() {
    let shell = Shell::start(1);
    shell.out("flotilla topic create orders -p 2");
    shell.says("flotilla rebalance plan | tr -s ' '", "NODE REPLICAS LEADERS BYTES TRAFFIC DISK\n");
    for verb in ["plan", "apply"] {
        let line = format!("flotilla rebalance {verb} --traffic");
        shell.says(&line, "no change of leaders relieves the busiest node by at least 20%");
        shell.rejects(&format!("{line} --leaders"), "cannot be used with");
    }
}
