//! Entries that this build does not understand, as a newer one would write them: a replica stops there, and says so. It
//! neither skips them nor deletes anything.

use std::time::Duration;

use bytes::Bytes;
use model::command::{Flags, Payload, Tag};
use model::level::Level;
use raft::{Error, Kind};
use storage::RowKind;
use tokio::time::timeout;

use crate::harness::*;

/// The same entry under another header.
fn with_header(entry: Payload, change: impl FnOnce(&mut [u8])) -> Payload {
    let mut head = entry.head.to_vec();
    let crc_at = head.len() - 4;
    change(&mut head);
    let crc = crc32c::crc32c(&head[..crc_at]);
    head[crc_at..].copy_from_slice(&crc.to_le_bytes());
    Payload { head: Bytes::from(head), ..entry }
}

fn of_version(version: u8, entry: Payload) -> Payload {
    with_header(entry, |head| head[2] = version)
}

/// Commits an entry that no replica understands, and returns why the replica stopped.
async fn stopped_by(kind: Kind, entry: Payload) -> String {
    let mut cluster = Cluster::new(1, 1, kind).await;
    cluster.leader().await;
    cluster.nodes[&1].raise_level(Level::NEWEST.number());
    let group = cluster.group(1);
    let outcome = group.propose(vec![entry]).await.remove(0);
    assert!(outcome.is_err(), "the entry is not reported as applied: {outcome:?}");
    let mut status = group.status();
    let stopped = timeout(Duration::from_secs(5), status.wait_for(|status| status.stopped.is_some())).await;
    let why = stopped.expect("the replica stops").unwrap().stopped.clone().unwrap();
    assert_eq!(group.quarantined(), None, "a replica in quarantine would be replaced, and its data deleted");
    let words = group.unknown_entry().expect("its owner is told not to open it again");
    assert!(why.contains(&words), "{why}");
    let (index, _) = cluster.disks[&1].durable_last(GROUP).expect("the log is there");
    assert!(words.contains(&format!("entry {index} of group {GROUP}")), "{words}");
    drop((group, status));
    cluster.crash(1, usize::MAX).await;
    cluster.boot(1);
    match cluster.nodes[&1].open(GROUP, kind, replica(1), None).await {
        Err(Error::Stopped { reason, .. }) => assert!(reason.contains(&words), "{reason}"),
        Err(other) => panic!("{other}"),
        Ok(again) => {
            let mut status = again.status();
            let stopped = timeout(Duration::from_secs(5), status.wait_for(|status| status.stopped.is_some())).await;
            drop(stopped.expect("the replica stops again"));
            assert_eq!(again.unknown_entry(), Some(words.clone()));
        }
    }
    assert_eq!(cluster.disks[&1].durable_row(GROUP, RowKind::Verdict), None);
    assert!(cluster.disks[&1].durable(GROUP, index).is_some(), "the entry stays for the build that knows it");
    words
}

#[tokio::test(start_paused = true)]
async fn commands_that_do_not_decode_stop_the_replica() {
    let unreadable = |tag| Payload::command(tag, 1, Bytes::from_static(&[2, 200]));
    for (kind, tag) in [
        (Kind::Controller, Tag::Controller),
        (Kind::Coordinator, Tag::Coordinator),
        (Kind::Partition, Tag::CursorBatch),
        (Kind::Partition, Tag::StreamBatch),
    ] {
        let words = stopped_by(kind, unreadable(tag)).await;
        assert!(words.contains(&format!("{tag:?}, version 0, encoding 2")), "{words}");
        assert!(words.contains("Start that build or a newer one"), "{words}");
    }
}

#[tokio::test(start_paused = true)]
async fn later_versions_stop_the_replica() {
    let nothing = storage::codec::encode(&model::cursor::Batch::default());
    let settled = Payload::command(Tag::CursorBatch, 1, nothing);
    let append = Payload::encode(Tag::Append, Flags::KAFKA, 1, vec![batch("text")]);
    let found = model::controller::Command::Found { cluster_id: "c".to_owned(), founders: 1 };
    let found = Payload::command(Tag::Controller, 1, storage::codec::encode(&found));
    for (kind, entry, version) in
        [(Kind::Partition, settled, 1), (Kind::Partition, append, 8), (Kind::Controller, found, 1)]
    {
        let words = stopped_by(kind, of_version(version, entry)).await;
        assert!(words.contains(&format!("version {version}")), "{words}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_kinds_of_entries_stop_the_replica() {
    for kind in [Kind::Partition, Kind::Controller, Kind::Coordinator] {
        let marker = with_header(payload("a marker"), |head| head[1] = 8);
        let words = stopped_by(kind, marker).await;
        assert!(words.contains("tag 8"), "{words}");
    }
    let foreign = stopped_by(Kind::Controller, payload("a batch")).await;
    assert!(foreign.contains("does not belong in this Raft group"), "{foreign}");
}

/// Bad input from a client gets a reply, and never stops a replica.
#[tokio::test(start_paused = true)]
async fn invalid_client_payloads_do_not_stop_the_replica() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.group(cluster.leader().await);
    let junk = Payload::append(1, vec![Bytes::from_static(b"no batch")]);
    let many = Payload::append(1, vec![batch("x"); model::limits::BATCHES_PER_ENTRY_MAX + 1]);
    let beyond = Payload::log_start(1, 1_000);
    for outcome in leader.propose(vec![junk, many, beyond]).await {
        assert!(outcome.is_ok(), "{outcome:?}");
    }
    write(&leader, "next").await.unwrap();
    cluster.converge().await;
}
