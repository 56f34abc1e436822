//! Backups under load are restored beside the copied cluster; interrupted and damaged ones are rejected.
//! tests/fixtures shows that a backup holds every kind of stored thing.

mod partial;
mod queues;
mod streams;
mod topic;
mod transactions;
mod troubles;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use harness::program::Program;
use harness::{Servers, binary, feed, http, repository};
use serde_json::Value;

use crate::{READY_WITHIN, alone, together, within};

#[test]
fn a_backup_under_load_shows_one_moment_and_holds_all_that_was_acknowledged() {
    let _room = alone();
    let mut source = started(Servers::new(3, &[]));
    let mut clients = Program::start(&mut python("backup.py", &source));
    for (nodes, killed) in [(4, None), (1, Some(3))] {
        assert_eq!(clients.ask("mark"), "ok");
        if let Some(id) = killed {
            source.node(id).kill();
        }
        let backup = source.home.path().join(format!("backup-{nodes}"));
        flotilla(source.home.path(), &format!("backup backup-{nodes} --admin {}", source.nodes[0].admin())).unwrap();
        let restored = Servers::new(nodes, &[]);
        fs::rename(backup, restored.home.path().join("copy")).unwrap();
        for id in restored.ids() {
            flotilla(restored.home.path(), &format!("restore copy . --nodes {nodes} --node-id {id} --cluster-id new"))
                .unwrap();
        }
        let restored = started(restored);
        assert_eq!(cluster_id(&restored), "new");
        assert_eq!(clients.ask(&format!("check {} {}", restored.bootstrap(), restored.amqp())), "ok");
    }
    clients.finish();
}

#[test]
fn the_nodes_of_the_old_cluster_do_not_stop_a_restored_node() {
    let _room = together();
    let mut servers = started(Servers::new(3, &[]));
    let home = servers.home.path().to_owned();
    flotilla(&home, &format!("backup copy --admin {}", servers.nodes[0].admin())).unwrap();
    flotilla(&home, "restore copy restored --nodes 1").unwrap();

    let first = servers.node(1);
    first.kill();
    fs::remove_dir_all(&first.data).unwrap();
    fs::rename(home.join("restored/node-1"), &first.data).unwrap();
    let logged = first.log_bytes();
    servers.start(1);

    let first = servers.node(1);
    within(READY_WITHIN, || {
        let log = first.said(logged);
        let is_called = log.contains("node 2 belongs to cluster") && log.contains("this node is a member");
        if is_called { Ok(()) } else { Err(log) }
    });
    let create = format!("topic create after --replication 1 -b {}", first.kafka());
    within(READY_WITHIN, || flotilla(&home, &create));
    assert!(first.is_running());
}

#[test]
fn any_missing_or_changed_file_is_found_and_nothing_is_overwritten() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    let home = source.home.path();
    let refused = |line: &str, words: &str| {
        let said = flotilla(home, line).unwrap_err();
        assert!(said.contains(words), "{line}: {said}");
    };
    flotilla(home, &format!("topic create ships --partitions 2 -b {}", source.bootstrap())).unwrap();
    let backup = format!("backup copy --admin {}", source.nodes[0].admin());
    flotilla(home, &backup).unwrap();
    refused(&backup, "copy is not empty");
    refused("restore copy .", "node-1 is not empty");
    refused("restore copy new --node-id 2 --cluster-id new", "from 1 to 1");
    refused(&format!("restore copy new --cluster-id={}", cluster_id(&source)), "choose a new --cluster-id");
    let files: Vec<_> = fs::read_dir(home.join("copy")).unwrap().map(Result::unwrap).collect();
    assert!(files.len() >= 5, "{files:?}");
    for file in files {
        let name = file.file_name().into_string().unwrap();
        let whole = fs::read(file.path()).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for changed in [&flipped, &whole[..whole.len() - 1]] {
            fs::write(file.path(), changed).unwrap();
            refused("restore copy new", &name);
        }
        fs::remove_file(file.path()).unwrap();
        refused("restore copy new", if name == "manifest.sha256" { "was interrupted" } else { &name });
        fs::write(file.path(), whole).unwrap();
    }
    flotilla(home, "restore copy new --dry-run").unwrap();
    assert!(!home.join("new").exists());
}

#[test]
fn a_restore_of_records_that_retention_would_delete_fails_until_they_are_kept_or_dropped() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    let home = source.home.path();
    let at = format!("-b {}", source.bootstrap());
    fs::write(home.join("lines"), "a\nb\nc\n").unwrap();
    for topic in ["brief", "lasting"] {
        flotilla(home, &format!("topic create {topic} -p 4 {at}")).unwrap();
        let mut produce = Command::new(binary());
        produce.args(format!("topic produce {topic} {at}").split(' '));
        assert!(produce.stdin(fs::File::open(home.join("lines")).unwrap()).status().unwrap().success());
    }
    flotilla(home, &format!("topic alter brief --set retention.ms=600000 {at}")).unwrap();
    let admin = source.nodes[0].admin();
    ok(&source, "group reset billing --topic lasting --to 0", "");
    ok(&source, "backup lasting-offsets", "");
    let warned = flotilla(home, "restore lasting-offsets --dry-run").unwrap();
    assert!(!warned.contains("billing"), "{warned}");
    ok(&source, "cluster config set offsets.retention.minutes=30", "");
    flotilla(home, &format!("backup copy --admin {admin}")).unwrap();

    let warned = flotilla(home, "restore copy --dry-run").unwrap();
    assert!(warned.contains("lose committed offsets (offsets.retention.minutes=30): billing"), "{warned}");
    assert!(warned.contains("topic brief (retention.ms=600000) loses up to 3 records"), "{warned}");
    assert!(warned.contains("--keep-expired") && !warned.contains("lasting"), "{warned}");

    let refused = flotilla(home, "restore copy new").unwrap_err();
    assert!(refused.contains("loses up to 3 records") && refused.contains("--drop-expired"), "{refused}");
    assert!(!home.join("new").exists());
    assert!(flotilla(home, "restore copy new --drop-expired").unwrap().contains("loses up to 3 records"));

    let restored = Servers::new(1, &[]);
    let warned = flotilla(home, &format!("restore copy {} --keep-expired", restored.home.path().display())).unwrap();
    assert_eq!(warned, "");
    assert_eq!(config(&started(restored), "brief", "retention.ms"), "-1");
}

#[test]
fn a_tenant_above_its_disk_quota_is_restored_whole_and_keeps_the_quota() {
    let _room = together();
    let wait_until_reached = |servers: &Servers| {
        within(READY_WITHIN, || {
            let health = run(servers, "cluster health", "").output;
            if health.contains("topic prefix 'shop' has reached its disk quota") { Ok(()) } else { Err(health) }
        });
    };
    let source = started(Servers::new(1, &[]));
    ok(&source, "topic create shop.orders -p 4", "");
    ok(&source, "topic produce shop.orders", "a\nb\nc\n");
    ok(&source, "queue declare jobs", "");
    ok(&source, "topic produce jobs", "a\n");
    ok(&source, "quota set --topic-prefix shop max-disk-bytes=10", "");
    wait_until_reached(&source);
    ok(&source, "backup copy", "");

    // A running cluster applies the quota to a restored queue.
    let refused = run(&source, "restore copy --topic jobs --as shop.jobs", "");
    assert!(refused.code == 1 && refused.errors.contains("the disk quota of"), "{}", refused.errors);

    let restored = Servers::new(1, &[]);
    flotilla(source.home.path(), &format!("restore copy {}", restored.home.path().display())).unwrap();
    let restored = started(restored);
    wait_until_reached(&restored);
    assert_eq!(records(&restored, "shop.orders").len(), 3);
}

#[test]
fn leader_epochs_after_a_restore_exceed_those_that_the_copied_cluster_reached_later() {
    let _room = together();
    let mut source = started(Servers::new(1, &[]));
    let restored = Servers::new(1, &[]);
    let home = restored.home.path();
    flotilla(home, &format!("topic create ships -b {}", source.bootstrap())).unwrap();
    flotilla(home, &format!("backup copy --admin {}", source.nodes[0].admin())).unwrap();
    for _election in 0..2 {
        source.node(1).kill();
        source = started(source);
    }

    flotilla(home, "restore copy .").unwrap();
    let epoch = |servers| page(servers, "/v1/logs?topic=ships")[0]["state"]["term"].as_u64().unwrap();
    let restored = started(restored);
    assert!(epoch(&restored) > epoch(&source));
}

#[test]
fn a_restore_that_skips_offsets_assigns_none_from_after_the_backup_and_counts_no_gap() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    ok(&source, "topic create orders -p 1", "");
    ok(&source, "topic produce orders", "a\nb\n");
    ok(&source, "group reset billing --topic orders --to 1", "");
    ok(&source, "backup copy", "");

    let restored = Servers::new(1, &[]);
    flotilla(source.home.path(), &format!("restore copy {} --skip-offsets", restored.home.path().display())).unwrap();
    let restored = started(restored);
    assert_eq!(records(&restored, "orders").len(), 2, "a consumer must reach the end of the gap");

    ok(&restored, "topic produce orders", "c\n");
    let lines = ok(&restored, "topic consume orders --exit -o json", "");
    let offset = |line: &str| serde_json::from_str::<Value>(line).unwrap()["offset"].as_i64().unwrap();
    assert_eq!(Vec::from_iter(lines.lines().map(offset)), [0, 1, 2 + (1 << 24)]);
    within(READY_WITHIN, || {
        let group = page(&restored, "/v1/groups/billing");
        if group["lag"] == 2 { Ok(()) } else { Err(group.to_string()) }
    });
}

#[test]
fn the_root_of_a_volume_is_taken_as_empty_and_all_that_is_written_is_closed_to_others() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    let home = source.home.path();
    for volume in ["volume", "restored/node-1"] {
        fs::create_dir_all(home.join(volume).join("lost+found")).unwrap();
    }
    ok(&source, "backup volume", "");
    ok(&source, "backup new/copy", "");
    ok(&source, "restore volume restored --nodes 2", "");

    let mut paths = ["new", "restored/node-1", "restored/node-2"].map(|path| home.join(path)).to_vec();
    assert!(paths[1].join("db").is_dir() && paths[1].join("lost+found").is_dir());
    while let Some(path) = paths.pop() {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
        let entries = fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        paths.extend(entries.filter(|path| !path.ends_with("lost+found")));
    }
}

pub fn started(mut servers: Servers) -> Servers {
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    servers
}

pub fn cluster_id(servers: &Servers) -> String {
    page(servers, "/v1/cluster")["cluster_id"].as_str().unwrap().to_owned()
}

pub fn page(servers: &Servers, path: &str) -> Value {
    serde_json::from_str(&http::ask(servers.nodes[0].admin(), path).1).unwrap()
}

/// The effective value of a topic's config.
fn config(servers: &Servers, topic: &str, key: &str) -> Value {
    let configs = page(servers, &format!("/v1/topics/{topic}/configs"));
    configs.as_array().unwrap().iter().find(|config| config["key"] == key).unwrap()["value"].clone()
}

/// Runs a command in `directory`, and returns what it wrote to standard error.
fn flotilla(directory: &Path, line: &str) -> Result<String, String> {
    let output = Command::new(binary()).args(line.split(' ')).current_dir(directory).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(said) } else { Err(said) }
}

/// How a command ended.
pub struct Done {
    pub code: i32,
    pub output: String,
    pub errors: String,
}

/// Runs a command in the directory of `servers`, against its first node.
pub fn run(servers: &Servers, line: &str, input: &str) -> Done {
    let node = &servers.nodes[0];
    let mut command = Command::new(binary());
    command.env("FLOTILLA_ADMIN", node.admin().to_string()).env("FLOTILLA_BOOTSTRAP", node.kafka().to_string());
    let done = feed(command.args(line.split(' ')).current_dir(servers.home.path()), input);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Done { code: done.status.code().unwrap(), output: text(done.stdout), errors: text(done.stderr) }
}

/// Like [`run`], for a command that must succeed. Returns its standard output.
pub fn ok(servers: &Servers, line: &str, input: &str) -> String {
    let done = run(servers, line, input);
    assert_eq!(done.code, 0, "{line}: {}", done.errors);
    done.output
}

/// The records of a topic by partition and offset, without what a new topic changes.
pub fn records(servers: &Servers, topic: &str) -> Vec<Value> {
    let lines = ok(servers, &format!("topic consume {topic} --exit -o json"), "");
    let mut records: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    records.sort_by_key(|record| record["partition"].as_u64());
    for record in &mut records {
        record.as_object_mut().unwrap().retain(|field, _| field != "topic" && field != "offset");
    }
    records
}

pub fn python(program: &str, servers: &Servers) -> Command {
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--python").arg(repository().join("tests/clients/python").join(program));
    command.env("FLOTILLA_BOOTSTRAP", servers.bootstrap()).env("FLOTILLA_AMQP", servers.amqp());
    command
}
