//! Readers and pruning meet what should not be in a place: damage, forged points, foreign files and a second cluster.

use std::fs;

use harness::Servers;

use super::{Desk, Directory, KEY, Store, await_finding, files, json, refused};
use crate::backup::{cluster_id, ok, python, started};
use crate::{READY_WITHIN, together, within};

#[test]
fn a_missing_cut_or_changed_object_is_named_with_the_newest_intact_point_and_a_wrong_key_is_no_damage() {
    let _room = together();
    let store = Directory::new();
    let desk = Desk::new(&store);
    let source = started(desk.servers(1));
    ok(&source, "topic create ships --partitions 1", "");
    ok(&source, "archive on --every 1h", "");
    let [(intact, earlier), (_, with_second), _] = ["a\n", "b\n", "c\n"].map(|record| {
        ok(&source, "topic produce ships", record);
        (desk.point(&source), files(&store.path()))
    });
    ok(&source, "archive off", "");

    let place = store.place();
    fs::write(source.home.path().join("other"), KEY.to_uppercase()).unwrap();
    refused(&source, &format!("archive verify {place}"), &["is encrypted", "--key-file"]);
    refused(&source, &format!("archive verify {place} --key-file other"), &["another key"]);
    let first = desk.points(&source)[0]["time"].as_str().unwrap().to_owned();
    refused(&source, &format!("archive fetch {} early --at 2h", desk.place), &["at or before that time", &first]);

    let objects: Vec<&str> = with_second.difference(&earlier).map(String::as_str).collect();
    assert_eq!(objects.len(), 2, "a small point is a pack and its own file: {objects:?}");
    for (index, name) in objects.iter().copied().enumerate() {
        let path = store.path().join(name);
        let whole = fs::read(&path).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for (step, changed) in [Some(&flipped[..]), Some(&whole[..whole.len() - 1]), None].into_iter().enumerate() {
            changed.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            let copy = format!("copy-{index}-{step}");
            refused(&source, &format!("archive verify {}", desk.place), &[name, &intact]);
            refused(&source, &format!("archive fetch {} {copy}", desk.place), &[name, &intact]);
            assert!(!source.home.path().join(copy).join("manifest.sha256").exists());
        }
        ok(&source, &format!("archive verify {} --at {intact}", desk.place), "");
        fs::write(path, whole).unwrap();
    }

    // A node that takes the archive over compares the listing with the points.
    fs::remove_file(store.path().join(objects.iter().find(|name| name.ends_with(".pack")).unwrap())).unwrap();
    ok(&source, "archive on --every 1h", "");
    await_finding(&source, "archive_damaged");
    desk.point(&source);
    ok(&source, &format!("archive verify {}", desk.place), "");
}

#[test]
fn a_point_of_a_newer_format_or_with_a_path_or_huge_lengths_is_rejected() {
    let _room = together();
    let store = Directory::new();
    let place = store.place();
    let source = started(Servers::new(1, &[&format!("archive.to={place}")]));
    ok(&source, "archive on --every 1h", "");
    ok(&source, "archive now", "");
    ok(&source, "topic produce ships", "a\n");
    let status = json(&source, "archive now");
    let name = status["last_point"]["name"].as_str().unwrap();
    ok(&source, "archive off", "");

    let whole = fs::read(store.path().join(name)).unwrap();
    for (change, words) in [("newer", "a newer Flotilla"), ("huge", "not a valid recovery point"), ("path", "damaged")]
    {
        assert!(python("archive_forge.py", &source).args([place.as_str(), name, change]).status().unwrap().success());
        refused(&source, &format!("archive fetch {place} {change}"), &[words]);
        fs::write(store.path().join(name), &whole).unwrap();
    }
    ok(&source, &format!("archive verify {place}"), "");
}

#[test]
fn a_restored_cluster_archives_beside_the_old_one_and_prunes_only_its_own_objects() {
    let _room = together();
    let store = Directory::new();
    let mut desk = Desk::new(&store);
    let old = started(desk.servers(1));
    ok(&old, "archive on --every 1h", "");
    desk.point(&old);
    let old_id = cluster_id(&old);
    drop(old);
    let mut kept = files(&store.path());

    let new = desk.servers(1);
    ok(&new, &format!("archive fetch {} copy", desk.place), "");
    ok(&new, "restore copy . --cluster-id new", "");
    let new = started(new);
    let both = desk.place.clone();
    desk.place += " --cluster new";
    desk.point(&new);
    refused(&new, &format!("archive ls {both}"), &["--cluster", &old_id, "new"]);

    let listing = json(&new, &format!("archive ls {}", desk.place));
    let generation = listing["generations"][0]["name"].as_str().unwrap();
    for name in ["notes.txt".to_owned(), "new/notes.txt".to_owned(), format!("{generation}/mine.pack")] {
        fs::write(store.path().join(&name), "foreign").unwrap();
        kept.insert(name);
    }
    ok(&new, "archive on --keep 1s", "");
    within(READY_WITHIN, || {
        ok(&new, "topic produce ships", "a\n");
        ok(&new, "archive now", "");
        let mut left = files(&store.path());
        left.retain(|name| name.starts_with(generation) && !kept.contains(name));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    drop(new);

    assert!(kept.is_subset(&files(&store.path())));
    let elsewhere = Servers::new(1, &[]);
    ok(&elsewhere, &format!("archive verify {both} --cluster={old_id}"), "");
    ok(&elsewhere, &format!("archive verify {}", desk.place), "");
}

#[test]
fn a_requested_full_backup_depends_on_no_earlier_object() {
    let _room = together();
    let store = Directory::new();
    let desk = Desk::new(&store);
    let source = started(desk.servers(1));
    ok(&source, "topic produce ships", "a\n");
    ok(&source, "archive on --every 1h", "");
    desk.point(&source);
    let listing = json(&source, &format!("archive ls {}", desk.place));
    let old = listing["generations"][0]["name"].as_str().unwrap();

    let status = json(&source, "archive now --full");
    let point = status["last_point"]["name"].as_str().unwrap();
    assert!(!point.starts_with(old) && status["full_backup"].is_null(), "{status}");
    fs::remove_dir_all(store.path().join(old)).unwrap();
    ok(&source, &format!("archive fetch {} copy --topic ships", desk.place), "");
}
