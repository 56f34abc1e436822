//! The archiver meets a directory that is missing, full or slow, and a cluster that lacks nodes.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::program::Program;
use harness::{Servers, binary, feed, http};

use super::{Desk, Directory, KEY, Store, await_finding, files, json, refused};
use crate::backup::{ok, page, records, run, started};
use crate::{READY_WITHIN, together, within};

/// The fsync of a pack hangs while the file `$SLOW` exists, and fails while `$FULL` does.
const BAD_DISK: &str = r#"#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int fd) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".pack")) {
        while (!access(getenv("SLOW"), F_OK)) usleep(10000);
        if (!access(getenv("FULL"), F_OK)) { errno = ENOSPC; return -1; }
    }
    return syscall(SYS_fsync, fd);
}"#;

#[test]
fn a_directory_that_is_missing_full_or_slow_stops_neither_clients_nor_retention() {
    let _room = together();
    let mut store = Directory::new();
    let desk = Desk::new(&store);
    let mut source = desk.servers(1);
    let [library, slow, full] = ["disk.so", "slow", "full"].map(|name| source.home.path().join(name));
    let compiled = feed(Command::new("cc").args(["-shared", "-fPIC", "-xc", "-", "-o"]).arg(&library), BAD_DISK);
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    for (variable, path) in [("LD_PRELOAD", &library), ("SLOW", &slow), ("FULL", &full)] {
        source.node(1).environment.insert(variable, path.display().to_string());
    }
    let mut source = started(source);
    ok(&source, "topic create brief --partitions 1 -c segment.bytes=16384 -c retention.bytes=16384", "");
    ok(&source, "archive on --every 1h", "");
    desk.point(&source);

    store.kill();
    ok(&source, "topic produce ships", "while it is missing\n");
    refused(&source, "archive now", &["marker", "mount"]);

    fs::write(&full, "").unwrap();
    store.start();
    refused(&source, "archive now", &["No space left"]);
    within(READY_WITHIN, || {
        ok(&source, "topic produce brief", &("x".repeat(20_000) + "\n"));
        let replicas = page(&source, "/v1/partitions");
        let replica = replicas.as_array().unwrap().iter().find(|replica| replica["topic"] == "brief").unwrap();
        if replica["purged"].as_u64() > Some(5) { Ok(()) } else { Err(replica.to_string()) }
    });
    fs::remove_file(full).unwrap();
    desk.point(&source);

    fs::write(&slow, "").unwrap();
    ok(&source, "topic produce ships", "before it hangs\n");
    let admin = source.nodes[0].admin().to_string();
    let now = Program::start(Command::new(binary()).args(["archive", "now", "--admin", &admin]));
    let hangs = || files(&store.path()).iter().any(|name| name.ends_with(".pack.tmp"));
    within(READY_WITHIN, || if hangs() { Ok(()) } else { Err("no pack is being written".to_owned()) });
    ok(&source, "topic produce ships", "while it hangs\n");
    drop(now);
    source.node(1).kill();
    fs::remove_file(slow).unwrap();
    ok(&source, &format!("archive verify {}", desk.place), "");

    let source = started(source);
    desk.point(&source);
    ok(&source, &format!("archive fetch {} copy", desk.place), "");
    ok(&source, "restore copy --topic ships --as again", "");
    assert_eq!(records(&source, "again").len(), 3);
    assert!(!source.nodes[0].said(0).contains(KEY) && !json(&source, "archive status").to_string().contains(KEY));
}

#[test]
fn a_partial_point_is_fetched_only_on_demand_and_prunes_nothing_and_a_dead_archiver_is_found() {
    let _room = together();
    let store = Directory::new();
    let desk = Desk::new(&store);
    let mut source = Servers::new(3, &[]);
    let key_file = desk.directory.path().join("key").display().to_string();
    let place = [("FLOTILLA__ARCHIVE__TO", store.place()), ("FLOTILLA__ARCHIVE__KEY_FILE", key_file)];
    source.node(2).environment.extend(place);
    let mut source = started(source);
    ok(&source, "topic create orders --partitions 1 --replication 3", "");
    ok(&source, "topic create scratch --partitions 1 --replication 1", "");
    ok(&source, "partition move scratch 0 --to 3 --watch", "");
    ok(&source, "archive on --every 1h", "");
    let whole = desk.point(&source);

    source.node(3).kill();
    let partial_point = |source: &Servers| {
        ok(source, "topic produce orders", "a\n");
        within(READY_WITHIN, || match run(source, "archive now", "") {
            done if done.code == 3 => Ok(()),
            done => Err(done.output + &done.errors),
        });
    };
    partial_point(&source);
    ok(&source, "archive on --keep 1s", "");
    let shortened = Instant::now();
    while shortened.elapsed() < Duration::from_secs(3) {
        partial_point(&source);
    }

    assert_eq!(json(&source, &format!("archive fetch {} whole", desk.place))["time"], whole);
    let partial = run(&source, &format!("archive fetch {} partial --partial", desk.place), "");
    assert_eq!(partial.code, 3, "{}", partial.errors);
    assert!(run(&source, "restore partial --dry-run", "").output.contains("of scratch-0"));

    source.start(3);
    source.ready_within(READY_WITHIN);
    desk.point(&source);
    source.node(2).kill();
    await_finding(&source, "archive_stale");
    assert!(json(&source, "archive status")["node"].is_null());
}

#[test]
fn the_next_node_archives_while_the_lowest_cannot() {
    let _room = together();
    let store = Directory::new();
    let desk = Desk::new(&store);
    let mut source = Servers::new(3, &[&format!("archive.to={}", store.place())]);
    let [own_key, key] = ["own", "key"].map(|name| desk.directory.path().join(name));
    fs::write(&own_key, KEY).unwrap();
    for (node, file) in [(1, &own_key), (2, &key), (3, &key)] {
        source.node(node).environment.insert("FLOTILLA__ARCHIVE__KEY_FILE", file.display().to_string());
    }
    let source = started(source);
    ok(&source, "archive on --every 1h", "");
    desk.point(&source);

    fs::remove_file(&own_key).unwrap();
    ok(&source, "topic produce ships", "a\n");
    let status = json(&source, "archive now");
    assert!(status["node"] == 2 && status["warnings"].to_string().contains("node 1 cannot archive"), "{status}");

    fs::write(&own_key, KEY).unwrap();
    within(READY_WITHIN, || match json(&source, "archive status") {
        status if status["node"] == 1 => Ok(()),
        status => Err(status.to_string()),
    });
    ok(&source, "topic produce ships", "b\n");
    desk.point(&source);
    assert_eq!(json(&source, &format!("archive ls {}", desk.place))["generations"].as_array().unwrap().len(), 1);
    ok(&source, &format!("archive verify {}", desk.place), "");
}

#[test]
#[ignore = "test-all: slow"]
fn a_quiet_cluster_stays_fresh_without_points_and_three_failed_intervals_are_found() {
    let _room = together();
    let mut store = Directory::new();
    let desk = Desk::new(&store);
    let source = started(desk.servers(1));
    ok(&source, "archive on --every 10s", "");
    desk.point(&source);
    let points = desk.points(&source);

    let quiet = Instant::now();
    within(2 * READY_WITHIN, || {
        let status = json(&source, "archive status");
        assert_eq!(status["is_stale"], false, "{status}");
        if quiet.elapsed() > Duration::from_secs(35) { Ok(()) } else { Err(status.to_string()) }
    });
    assert_eq!(desk.points(&source), points);

    store.kill();
    ok(&source, "topic produce ships", "a\n");
    await_finding(&source, "archive_stale");
    let metrics = http::ask(source.nodes[0].admin(), "/metrics").1;
    let age = metrics.lines().find(|line| line.starts_with("flotilla_archive_age_seconds")).unwrap();
    assert!(age.rsplit(' ').next().unwrap().parse::<f64>().unwrap() >= 30.0, "{age}");

    store.start();
    desk.point(&source);
    assert_eq!(json(&source, "archive status")["is_stale"], false);
}
