//! `flotilla archive` as an operator reads it, and the archive's age in health, the metrics and the console.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use harness::{Servers, binary, feed, http};
use serde_json::Value;
use tempfile::TempDir;

use crate::dev::within;
use crate::{flotilla, ok};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn out(line: &str) -> String {
    ok(&Vec::from_iter(line.split(' ')), "")
}

/// The line fails with these words. Returns all of its error.
#[track_caller]
fn rejects(line: &str, words: &str) -> String {
    let output = flotilla(&Vec::from_iter(line.split(' ')), "");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && error.contains(words), "{line}: {error}");
    error
}

#[test]
fn every_signal_shows_the_age_of_the_archive_and_misses_its_archiver() {
    let place = TempDir::new().unwrap();
    let mut servers = Servers::new(3, &[]);
    servers.node(3).environment.insert("FLOTILLA__ARCHIVE__TO", place.path().display().to_string());
    servers.start_all();
    servers.ready_within(WAIT_TIMEOUT);
    let admin = servers.node(1).admin();
    let health = || {
        let printed = flotilla(&["cluster", "health", "--admin", &admin.to_string()], "").stdout;
        String::from_utf8(printed).unwrap()
    };
    let page = |path: &str| http::ask(admin, path).1;
    let is_stale = || page("/metrics").contains("{kind=\"archive_stale\",severity=\"warning\"} 1");
    let has_age = || page("/metrics").contains("\nflotilla_archive_age_seconds ");
    let is_silent = || !health().contains("archive") && !is_stale() && !has_age() && !page("/").contains(">Archive<");

    assert!(is_silent());
    assert_eq!(out(&format!("--admin {admin} archive status")), "archive  off\n");
    rejects(&format!("archive now --admin {admin}"), "`flotilla archive on`");
    rejects(&format!("archive on --every 9s --admin {admin}"), "from 10s");

    out(&format!("archive on --every 1h --admin {admin}"));
    within(WAIT_TIMEOUT, "a point is stored", || {
        flotilla(&["archive", "now", "--admin", &admin.to_string()], "").status.success()
    });
    let status = out(&format!("archive status --admin {admin}"));
    assert!(status.contains("a recovery point every 1h, kept for 7d") && status.contains("node 3"), "{status}");
    assert!(health().lines().any(|line| line.starts_with("archive") && line.ends_with(" old")), "{}", health());
    assert!(has_age() && !is_stale() && page("/").contains(">Archive<"));

    servers.node(3).kill();
    within(WAIT_TIMEOUT, "the archiver is missed", is_stale);
    let advice = "no running node has an archive location. Start a node that has the setting `archive.to`";
    assert!(health().contains(advice), "{}", health());
    assert!(page("/v1/findings").contains("archive_stale") && page("/").contains("The archive is "));
    rejects(&format!("archive now --admin {admin}"), "set archive.to");

    within(WAIT_TIMEOUT, "the archive is off", || {
        flotilla(&["archive", "off", "--admin", &admin.to_string()], "").status.success()
    });
    assert!(is_silent());
}

/// Names a point for each minute from 2026-01-01 on. The last is partial.
fn week_of_points() -> TempDir {
    let place = TempDir::new().unwrap();
    let generation = place.path().join("shop/0000000001-00000000000000aa");
    fs::create_dir_all(&generation).unwrap();
    for number in 1..=10_000_u32 {
        let time = format!("202601{:02}T{:02}{:02}00.250Z", 1 + number / 1_440, number / 60 % 24, number % 60);
        let partial = if number == 10_000 { ".partial" } else { "" };
        let name = format!("{number:010}-{time}-{number:016x}-{:016x}{partial}.point", number - 1);
        fs::write(generation.join(name), "").unwrap();
    }
    place
}

#[test]
fn ten_thousand_points_fit_a_screen() {
    let directory = week_of_points();
    let place = directory.path().display();
    let taken = |text: &str| text.lines().find(|line| line.ends_with("fetch takes this")).unwrap()[..24].to_owned();

    let newest = out(&format!("archive ls {place}"));
    assert!(newest.lines().count() < 20 && newest.ends_with("partial\n"), "{newest}");
    assert_eq!(taken(&newest), "2026-01-07T22:39:00.250Z");
    let earlier = out(&format!("archive ls {place} --at 2026-01-02T12:00:00.250Z"));
    assert_eq!(taken(&earlier), "2026-01-02T12:00:00.250Z");
    assert!(earlier.lines().count() < 20 && earlier.contains("2026-01-02T12:01"), "{earlier}");

    assert!(out(&format!("archive ls {place} --all")).lines().count() > 10_000);
    let report: Value = out(&format!("archive ls {place} -o json")).parse().unwrap();
    assert_eq!(report["generations"][0]["points"].as_array().unwrap().len(), 10_000);
    rejects(&format!("archive ls {place} --at 2025-12-31"), "2026-01-01T00:01:00.250Z");
    rejects(&format!("archive ls {place} --cluster -other"), "shop");
}

#[test]
fn a_reader_is_told_what_to_do_and_never_shown_a_password() {
    let directory = TempDir::new().unwrap();
    let empty = directory.path().display();
    rejects(&format!("archive ls {empty}"), "exact location in the nodes' archive.to");
    rejects(&format!("archive verify {empty} --at yesterday"), "such as 2h");

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = silent.local_addr().unwrap();
    for (in_place, in_endpoint) in [("", ""), ("me:swordfish@", ""), ("", "me:swordfish@")] {
        let line = format!("archive ls s3://{in_place}bucket --endpoint http://{in_endpoint}{store}");
        let error = rejects(&line, "--credentials-file");
        assert!(!error.contains("swordfish"), "{error}");
    }

    // A reader needs nothing of a lost cluster.
    let mut ls = Command::new(binary());
    ls.args(["archive", "ls"]).arg(directory.path()).env("FLOTILLA_CA", "/gone.pem").env("FLOTILLA_CONTEXT", "gone");
    let error = String::from_utf8(feed(&mut ls, "").stderr).unwrap();
    assert!(error.contains("no recovery point"), "{error}");
}
