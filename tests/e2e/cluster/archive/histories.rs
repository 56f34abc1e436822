//! A staging cluster starts from a copy of production's data directory, and writes to production's archive.

use std::fs;
use std::process::Command;

use harness::Servers;
use serde_json::Value;

use super::{Desk, Directory, json, refused};
use crate::backup::{ok, records, run, started};
use crate::{READY_WITHIN, together, within};

#[test]
fn a_conflict_requires_a_choice_until_the_points_of_the_copy_are_removed() {
    let _room = together();
    let store = Directory::new();
    let mut desk = Desk::new(&store);
    // The archiver then compares the histories after almost every round.
    desk.settings.push("archive.scrub_interval=1s".to_owned());
    let mut production = started(desk.servers(1));
    ok(&production, "topic create ships -p 1", "");
    ok(&production, "archive on --every 1h", "");
    let before = desk.point(&production);
    production.node(1).kill();
    let staging = desk.servers(1);
    let from = production.nodes[0].data.join(".");
    assert!(Command::new("cp").arg("-a").arg(from).arg(&staging.nodes[0].data).status().unwrap().success());

    let production = started(production);
    let advance = || {
        ok(&production, "topic produce ships", "a\n");
        desk.point(&production);
    };
    advance();
    let staging = started(staging);
    for turn in 0..3 {
        ok(&staging, &format!("topic create trial{turn} -p 1"), "");
        desk.point(&staging);
        advance();
    }
    drop(staging);
    await_conflict(&production, true);

    let place = &desk.place;
    refused(&production, &format!("archive verify {place} --history other"), &["no history other"]);
    ok(&production, &format!("archive verify {place} --at {before}"), "");
    let newest = desk.points(&production).into_iter().max_by_key(|point| point["time_ms"].as_i64()).unwrap();
    let listing = json(&production, &format!("archive ls {place}"));
    let own_points = |history: &Value| history["own_points"].as_array().unwrap().clone();
    let histories = listing["histories"].as_array().unwrap();
    let wanted = histories.iter().find(|history| own_points(history).contains(&newest["name"])).unwrap();
    let id = wanted["id"].as_str().unwrap();
    refused(&production, &format!("archive fetch {place} chosen"), &["--history", id]);
    ok(&production, &format!("archive fetch {place} chosen --history {id}"), "");

    // These are the steps of docs/operate/restore.md.
    for name in histories.iter().filter(|history| history["id"] != id).flat_map(own_points) {
        fs::remove_file(store.path().join(name.as_str().unwrap())).unwrap();
    }
    await_conflict(&production, false);
    ok(&production, &format!("archive fetch {place} remaining"), "");
    for backup in ["chosen", "remaining"] {
        ok(&production, &format!("restore {backup} --topic ships --as {backup}"), "");
        assert_eq!(records(&production, backup), records(&production, "ships"));
    }
}

fn await_conflict(servers: &Servers, is_expected: bool) {
    within(READY_WITHIN, || {
        ok(servers, "archive now", "");
        let status = run(servers, "archive status -o json", "").output;
        if status.contains("conflicting histories") == is_expected { Ok(()) } else { Err(status) }
    });
}
