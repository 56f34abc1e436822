//! Transactions as the commands, `/v1` and the metrics show them, and what the tools read of a topic that has them.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::{Servers, clock, http, repository};
use serde_json::{Value, json};

use crate::ok;
use crate::shell::Shell;

/// `transact.py` explains a transaction.
fn transact(bootstrap: &str, transactions: &[&str]) {
    let tests = repository().join("tests");
    let mut command = Command::new(tests.join("clients/run"));
    command.arg("--python").arg(tests.join("e2e/cli/transact.py")).arg(bootstrap).args(transactions);
    assert!(command.status().expect("a process").success(), "{transactions:?}");
}

fn admins(sh: &Shell) -> Vec<SocketAddr> {
    sh.cluster.nodes.iter().map(|node| node.admin.trim_start_matches("http://").parse().expect("an address")).collect()
}

fn get(sh: &Shell, path: &str) -> String {
    http::ask(admins(sh)[0], path).1
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).expect(text)
}

fn metrics(sh: &Shell) -> String {
    admins(sh).into_iter().map(|admin| http::ask(admin, "/metrics").1).collect()
}

#[test]
fn the_tools_read_around_transactions_and_abort_one() {
    let mut sh = Shell::start(3);
    sh.out("flotilla topic create orders -p 1; flotilla queue declare jobs");
    sh.says("flotilla transaction ls -o json", "[]");

    // Offsets 1 and 3 are the markers.
    transact(&sh.cluster.bootstrap(), &["till-1 commit orders=sold", "till-1 abort orders=void"]);
    sh.awaits("flotilla group reset readers --topic orders --to latest -o json", "\"after\": 4");
    assert_eq!(sh.out("flotilla topic consume orders -e"), "sold\n");
    assert_eq!(lag_from(&sh, 1), 0, "only markers and an aborted record are left");
    assert_eq!(lag_from(&sh, 0), 4);

    transact(&sh.cluster.bootstrap(), &["till/2 open orders=pending jobs=work"]);
    sh.out("echo plain | flotilla topic produce orders");
    readers_stop_at_the_open_transaction(&sh);
    records_are_labelled(&sh);
    the_open_transaction_is_named(&sh);

    sh.rejects("flotilla transaction abort nobody", "the transactional id does not exist");
    sh.rejects("flotilla transaction abort till-1", "no transaction is open");
    sh.says("flotilla transaction abort till/2 --dry-run", "would abort the transaction of till/2 in 2 partitions");
    sh.says("flotilla transaction describe till/2", "Ongoing");
    sh.says("flotilla transaction abort till/2", "aborted the transaction of till/2");
    sh.awaits("flotilla transaction ls -o json", "[]");
    assert_eq!(sh.out("flotilla topic consume orders -e"), "sold\nplain\n");
    assert!(!metrics(&sh).contains("flotilla_open_transactions{"));

    a_leader_without_a_majority_reports_nothing(&mut sh);
    sh.cluster.stop();
}

fn a_leader_without_a_majority_reports_nothing(sh: &mut Shell) {
    let curl = "curl -si --noproxy '*' $FLOTILLA_ADMIN";
    sh.out("flotilla topic create spread -p 3 -r 1");
    transact(&sh.cluster.bootstrap(), &["till-3 open jobs=work"]);
    sh.awaits("flotilla leader transfer jobs 0 --to 1", "node 1 leads");
    sh.awaits(&format!("{curl}/metrics"), "flotilla_open_transactions{");

    sh.cluster.kill(2);
    sh.cluster.kill(3);
    sh.awaits(&format!("{curl}/metrics | grep -cF 'flotilla_open_transactions{{'"), "0");
    sh.awaits(&format!("{curl}/v1/topics/spread/transactions"), "transactions may be missing: no leader responded");
}

fn lag_from(sh: &Shell, offset: i64) -> i64 {
    sh.out(&format!("flotilla group reset readers --topic orders --to {offset}"));
    let partition = &parsed(&sh.out("flotilla group describe readers -o json"))["partitions"][0];
    assert_eq!(partition["lag"] == 0, partition["lag_seconds"] == 0.0, "{partition}");
    partition["lag"].as_i64().expect("a lag")
}

fn readers_stop_at_the_open_transaction(sh: &Shell) {
    assert_eq!(sh.out("flotilla topic consume orders -e"), "sold\n");
    sh.says("flotilla group reset readers --topic orders --to latest -o json", "\"after\": 4");
    let reset = "curl -s --noproxy '*' $FLOTILLA_ADMIN/v1/groups/readers/reset -H content-type:application/json";
    for position in ["latest", "2099-01-01"] {
        sh.says(&format!(r#"{reset} -d '{{"position": "{position}"}}'"#), "\"after\":4");
    }
    assert_eq!(lag_from(sh, 5), 1, "an offset may lie beyond the last stable one");
}

fn records_are_labelled(sh: &Shell) {
    let expected = json!([[0, null], [2, "aborted"], [4, "open"], [5, null]]);
    for route in ["records", "tail"] {
        let found = parsed(&get(sh, &format!("/v1/topics/orders/{route}")));
        let mut records = found["records"].as_array().expect("records").clone();
        records.sort_by_key(|record| record["offset"].as_i64());
        let labels: Value = records.iter().map(|record| json!([record["offset"], record["transaction"]])).collect();
        assert_eq!(labels, expected, "{route}");
    }
    assert!(get(sh, "/v1/topics/orders/partitions/0/records/1").contains("there is no record at offset 1"));
}

fn the_open_transaction_is_named(sh: &Shell) {
    let listed = sh.out("flotilla transaction ls");
    assert!(
        listed.contains("till/2  Ongoing") && listed.contains("jobs,orders") && !listed.contains("till-1"),
        "{listed}"
    );
    sh.says("flotilla transaction ls --all", "till-1  CompleteAbort");
    sh.says("flotilla transaction describe till/2", "orders-0");
    sh.rejects("flotilla transaction describe nobody", "there is no transactional id \"nobody\"");
    assert_eq!(sh.out("flotilla --complete transaction abort"), "till/2\n");

    sh.says("flotilla queue describe jobs", "transaction till/2 has blocked the consumers of queue jobs at offset 0");
    let held = &parsed(&sh.out("flotilla topic describe orders -o json"))["transactions"][0];
    assert_eq!((&held["transactional_id"], &held["last_stable_offset"]), (&json!("till/2"), &json!(4)));

    let metrics = metrics(sh);
    assert_eq!(metrics.matches("flotilla_open_transactions{topic=\"orders\"} 1").count(), 1, "{metrics}");
    assert!(metrics.contains("flotilla_unstable_records{topic=\"orders\"} 2"), "{metrics}");
    assert!(!get(sh, "/v1/findings").contains("long_transaction"));
}

#[test]
fn a_transaction_is_a_finding_after_half_of_its_timeout() {
    let mut servers = Servers::new(1, &[]);
    let start = |servers: &mut Servers| {
        servers.start_all();
        servers.ready_within(Duration::from_secs(60));
    };
    start(&mut servers);
    let admin = servers.nodes[0].admin();
    ok(&["topic", "create", "orders", "-p", "1", "-b", &servers.bootstrap()], "");
    transact(&servers.bootstrap(), &["sink open orders=pending"]);

    for (minutes, is_long) in [(5, false), (10, true)] {
        servers.node(1).stop();
        clock::turn(&mut servers, &[1], minutes * 60);
        start(&mut servers);
        let deadline = Instant::now() + Duration::from_secs(60);
        while !http::ask(admin, "/v1/topics/orders/transactions").1.contains("\"sink\"") {
            assert!(Instant::now() < deadline, "no leader names the transaction");
            std::thread::sleep(Duration::from_millis(100));
        }

        let health = ok(&["cluster", "health", "--wait", "--admin", &admin.to_string(), "-o", "json"], "");
        let words = ["transaction sink has blocked the consumers of topic orders-0", "flotilla transaction abort sink"];
        assert_eq!(words.map(|words| health.contains(words)), [is_long; 2], "{health}");
        let sample = "flotilla_long_transaction_seconds{transactional_id=\"sink\",topic=\"orders\"}";
        assert_eq!(http::ask(admin, "/metrics").1.contains(sample), is_long);
    }
}
