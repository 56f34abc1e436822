//! Purging at the log start: which entries are freed, which replicas get a checkpoint, and that no crash leaves a hole.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use model::Reply;
use model::command::{Payload, Tag};
use model::machine::AppendReply;
use model::partition::Write;
use model::retention::{Rules, Segment};
use model::stream::{Batch, Command};
use raft::backup::{Cut, Frame, Restore, without_deleted};
use raft::{Error, Group, Kind};
use storage::RowKind;
use storage::engine::sim::SimDisk;

use crate::harness::*;

const SEGMENT: Segment = Segment { bytes: 4_096, ms: i64::MAX };

/// A record of an idempotent producer, large enough that a few fill a segment.
fn produced(sequence: i32) -> Bytes {
    let mut bytes = batch(&format!("{sequence}{}", ".".repeat(500))).to_vec();
    bytes[43..51].copy_from_slice(&7i64.to_be_bytes());
    bytes[51..53].copy_from_slice(&0i16.to_be_bytes());
    bytes[53..57].copy_from_slice(&sequence.to_be_bytes());
    Bytes::from(bytes)
}

async fn append(group: &Group, sequence: i32) -> AppendReply {
    let payload = Payload::append(1 + i64::from(sequence), vec![produced(sequence)]);
    match group.propose(vec![payload]).await.remove(0).unwrap().reply {
        Reply::Append(replies) => replies[0],
        other => panic!("{other:?}"),
    }
}

async fn fill(group: &Group, sequences: std::ops::Range<i32>) {
    for sequence in sequences {
        assert_eq!(append(group, sequence).await, AppendReply::Ok { base_offset: i64::from(sequence) });
    }
}

async fn cut(group: &Group, offset: i64) {
    let reply = group.propose(vec![Payload::log_start(1, offset)]).await.remove(0).unwrap().reply;
    assert_eq!(reply, Reply::LogStart(offset));
}

async fn cluster() -> (Cluster, u32) {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    for node in 1..=3 {
        cluster.group(node).set_segment(SEGMENT);
    }
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Waits until every replica on `nodes` is purged to the same entry, on its disk too, and gives it.
async fn purged(cluster: &Cluster, nodes: &[u32]) -> u64 {
    for _ in 0..1_000 {
        let all: BTreeSet<_> = nodes.iter().map(|node| cluster.group(*node).space().unwrap().purged).collect();
        if let (Some(Some(purged)), 1) = (all.first(), all.len())
            && nodes.iter().all(|node| cluster.disks[node].durable(GROUP, *purged).is_none())
        {
            return *purged;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let all: Vec<_> = nodes.iter().map(|node| cluster.group(*node).space()).collect();
    panic!("not purged alike within 10 s: {all:#?}");
}

#[tokio::test(start_paused = true)]
async fn every_replica_frees_what_the_log_start_has_passed() {
    let (cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    fill(&group, 0..100).await;
    let before = group.space().unwrap();
    assert!(before.checkpoints > 5 && before.purged.is_none(), "{before:?}");
    assert_eq!(before.pinned_by(), "retention");
    cut(&group, 60).await;
    let upto = purged(&cluster, &[1, 2, 3]).await;
    cluster.converge().await;
    for node in 1..=3 {
        let group = cluster.group(node);
        let space = group.space().unwrap();
        assert!(space.bytes < before.bytes / 2, "{space:?} of {before:?}");
        let (first, start) = group.partition(|m| (m.locate(60).unwrap(), m.log_start())).unwrap();
        assert!(first.index > upto && first.base_offset <= 60 && start == 60, "{first:?} purged {upto}");
        assert_eq!(cluster.disks[&node].durable(GROUP, upto), None);
        assert!(cluster.disks[&node].durable(GROUP, upto + 1).is_some());
    }
    fill(&group, 100..110).await;
    let rules = Rules::new(-1, 8_192, i64::MAX, 4_096);
    let start = group.expired(&rules, 0).expect("there is too much");
    let kept = 110 - start;
    assert!((14..30).contains(&kept), "{kept} records of 600 bytes are kept");
    cut(&group, start).await;
    assert_eq!(group.expired(&rules, 0), None);
}

#[tokio::test(start_paused = true)]
async fn a_stream_trim_purges_at_once_and_retention_frees_the_last_segment() {
    let (cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    let run = async |command: Command| {
        let payload = Payload::command(Tag::StreamBatch, 1, storage::codec::encode(&Batch(vec![command])));
        let reply = group.propose(vec![payload]).await.remove(0).unwrap().reply;
        assert!(matches!(&reply, Reply::Stream(replies) if replies[0].is_ok()), "{reply:?}");
    };
    run(Command::Begin).await;
    fill(&group, 0..100).await;
    run(Command::Trim { before: 60 }).await;
    purged(&cluster, &[1, 2, 3]).await;

    let unlimited = Rules::new(-1, -1, i64::MAX, -1);
    group.set_segment(unlimited.segment);
    fill(&group, 100..700).await;
    assert_eq!(group.expired(&unlimited, 0), None);
    run(Command::Trim { before: 700 }).await;
    assert_eq!(group.expired(&unlimited, 0), Some(700));

    cut(&group, 700).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(Some(purged(&cluster, &[1, 2, 3]).await), group.metrics().last);
    assert_eq!(group.expired(&unlimited, 0), None);
}

/// The leader keeps offering its newest checkpoint to a dead follower, even while the checkpoint is not yet written.
#[tokio::test(start_paused = true)]
async fn a_leader_goes_on_whose_checkpoint_is_asked_for_before_it_is_written() {
    let (mut cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    fill(&group, 0..20).await;
    cluster.crash(leader % 3 + 1, 0).await;
    cluster.disks[&leader].set_fsync(Duration::from_millis(40), Duration::from_millis(80));
    let cuts = async {
        for _ in 0..100 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            group.propose(vec![Payload::log_start(1, -1)]).await.remove(0).unwrap();
        }
    };
    tokio::join!(fill(&group, 20..100), cuts);
    assert_eq!(group.status_now().stopped, None);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_down_across_a_purge_gets_a_checkpoint_and_rejects_the_same_retries() {
    let (mut cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    fill(&group, 0..20).await;
    let late = leader % 3 + 1;
    cluster.crash(late, 0).await;
    fill(&group, 20..100).await;
    cut(&group, 97).await;
    let others: Vec<u32> = (1..=3).filter(|node| *node != late).collect();
    let upto = purged(&cluster, &others).await;
    assert!(upto > 30, "{upto}");
    let returned = cluster.restart(late).await;
    cluster.converge().await;
    assert!(returned.space().unwrap().purged >= Some(upto));
    assert_eq!(returned.partition(|m| m.log_start()), Some(97));
    assert_eq!(append(&group, 99).await, AppendReply::Duplicate { base_offset: 99 });
    cluster.converge().await;
    let next = |node: u32| cluster.group(node).partition(|m| (m.next_offset(), m.producers().clone())).unwrap();
    assert_eq!(next(late), next(leader), "a retry is a retry there too");
    assert_eq!(returned.quarantined(), None);
}

/// The follower's disk is slower than the producer, so the follower never reaches the log start.
#[tokio::test(start_paused = true)]
async fn a_replica_that_is_slow_for_long_does_not_keep_the_logs_of_the_others() {
    let (cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    let slow = leader % 3 + 1;
    cluster.disks[&slow].set_fsync(Duration::from_secs(1), Duration::from_secs(2));
    for round in 1..=40 {
        fill(&group, 20 * (round - 1)..20 * round).await;
        cut(&group, i64::from(20 * round - 5)).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        group.purge();
    }
    let space = group.space().unwrap();
    assert!(space.bytes < 200 * 600, "{space:?}, {}", space.pinned_by());
    cluster.disks[&slow].set_fsync(Duration::ZERO, Duration::ZERO);
    cluster.converge().await;
    assert_eq!(cluster.group(slow).partition(|m| (m.log_start(), m.next_offset())), Some((795, 800)));
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_begins_at_the_log_start_and_can_lead() {
    let cluster = Cluster::new(2, 1, Kind::Partition).await;
    let first = cluster.group(cluster.leader().await);
    first.set_segment(SEGMENT);
    fill(&first, 0..60).await;
    cut(&first, 45).await;
    purged(&cluster, &[1]).await;
    cluster.nodes[&2].open(GROUP, Kind::Partition, replica(2), None).await.unwrap();
    first.add_learner(replica(2)).await.unwrap();
    first.caught_up(replica(2), Duration::from_secs(10)).await.unwrap();
    first.change_voters([1, 2].map(replica).into()).await.unwrap();
    first.transfer_leader(model::NodeId(2)).await.unwrap();
    let second = cluster.group(cluster.leader_among(&[2]).await);
    assert_eq!(append(&second, 59).await, AppendReply::Duplicate { base_offset: 59 });
    assert_eq!(append(&second, 60).await, AppendReply::Ok { base_offset: 60 });
    assert_eq!(second.partition(|m| (m.log_start(), m.next_offset())), Some((45, 61)));
    cluster.converge().await;
}

/// Power fails at every step of the purge that follows a move of the log start.
#[tokio::test(start_paused = true)]
async fn a_crash_at_any_step_of_a_purge_shows_no_hole() {
    for (wait_ms, keep) in (0..14).flat_map(|wait| [0, 1, 2, usize::MAX].map(|keep| (wait, keep))) {
        let mut cluster = Cluster::new(1, 1, Kind::Partition).await;
        let group = cluster.group(cluster.leader().await);
        group.set_segment(SEGMENT);
        fill(&group, 0..30).await;
        cut(&group, 25).await;
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        cluster.crash(1, keep).await;
        let group = cluster.restart(1).await;
        cluster.leader().await;
        assert_eq!(group.partition(|m| (m.log_start(), m.next_offset())), Some((25, 30)), "{wait_ms} ms, {keep}");
        assert_eq!(append(&group, 29).await, AppendReply::Duplicate { base_offset: 29 });
        group.purge();
        fill(&group, 30..32).await;
        let upto = purged(&cluster, &[1]).await;
        let first = group.partition(|m| m.locate(25)).flatten().unwrap();
        assert!(first.index > upto, "{first:?} {upto}");
    }
}

/// Power fails at every step of installing a snapshot.
#[tokio::test(start_paused = true)]
async fn a_crash_while_a_checkpoint_is_installed_is_survived() {
    let (mut cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    let late = leader % 3 + 1;
    cluster.crash(late, 0).await;
    fill(&group, 0..60).await;
    cut(&group, 55).await;
    let others: Vec<u32> = (1..=3).filter(|node| *node != late).collect();
    purged(&cluster, &others).await;
    for (wait_ms, keep) in (0..20).map(|wait| (2 * wait, wait as usize % 3)) {
        cluster.restart(late).await;
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        cluster.crash(late, keep).await;
    }
    let returned = cluster.restart(late).await;
    cluster.converge().await;
    assert_eq!(returned.partition(|m| (m.log_start(), m.next_offset())), Some((55, 60)));
    fill(&group, 60..63).await;
    cluster.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_purged_without_its_checkpoint_is_quarantined() {
    let mut cluster = Cluster::new(1, 1, Kind::Partition).await;
    let group = cluster.group(cluster.leader().await);
    group.set_segment(SEGMENT);
    fill(&group, 0..30).await;
    cut(&group, 25).await;
    purged(&cluster, &[1]).await;
    cluster.crash(1, usize::MAX).await;
    let (writer, reader) = storage::open(cluster.disks[&1].open(), storage::Options::default()).unwrap();
    let rows = reader.rows(GROUP, RowKind::Checkpoint).unwrap();
    let gone = |(suffix, _)| storage::Row { group: GROUP, kind: RowKind::Checkpoint, suffix, value: None };
    writer.put(rows.into_iter().map(gone).collect(), Box::new(|result| result.unwrap()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(writer);
    cluster.boot(1);
    let opened = cluster.nodes[&1].open(GROUP, Kind::Partition, replica(1), None).await;
    let Err(Error::Quarantined { reason, .. }) = opened else { panic!("{opened:?}") };
    assert!(reason.contains("without a checkpoint"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_backup_pauses_acknowledgements_and_holds_the_purge_until_it_is_read() {
    let (cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    fill(&group, 0..100).await;
    cut(&group, 30).await;
    let base = purged(&cluster, &[1, 2, 3]).await;
    let (backup, pause) = Cut::take(&group).await;
    assert!(write(&group, "paused").await.is_err(), "acknowledged during the pause");
    drop(pause);
    cut(&group, 90).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(group.space().unwrap().pinned_by(), "backup");
    let bytes = backup.read(base, usize::MAX).await.unwrap();
    drop(backup);
    group.purge();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(purged(&cluster, &[1, 2, 3]).await > base);

    let (_other, restored) = restored(&bytes, u64::MAX).await;
    fill(&restored, 100..101).await;
    let space = restored.space().unwrap();
    assert!(space.log_start == 30 && space.checkpoints > 3, "{space:?}");
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_a_replica_that_was_catching_up_begins_with_its_checkpoint() {
    let (cluster, leader) = cluster().await;
    let group = cluster.group(leader);
    fill(&group, 0..100).await;
    cut(&group, 30).await;
    let base = purged(&cluster, &[1, 2, 3]).await;
    let (backup, _) = Cut::take(&group).await;
    let bytes = backup.read(base, usize::MAX).await.unwrap();

    // The copy ends long before the entry that deletes the first records.
    let (_other, restored) = restored(&bytes, base + 5).await;
    let space = restored.space().unwrap();
    assert!(space.log_start > 0 && space.next_offset == space.log_start + 5, "{space:?}");
    assert_eq!(restored.partition(|log| log.clean().missing), Some(None), "the replica waits for lost entries");
    assert!(restored.partition(|log| log.place(space.log_start)).flatten().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_restore_writes_no_deleted_entry() {
    for start in [1, 90, 100] {
        let (cluster, leader) = cluster().await;
        let group = cluster.group(leader);
        // Like the archive, this cut keeps every entry.
        let (_pin, _) = Cut::take(&group).await;
        fill(&group, 0..100).await;
        cut(&group, start).await;
        let (backup, _) = Cut::take(&group).await;
        let bytes = backup.read(0, usize::MAX).await.unwrap();

        let (_other, restored) = restored(&bytes, u64::MAX).await;
        let space = restored.space().unwrap();
        let entries_kept = if start == 100 { 0 } else { 101 - start as u64 };
        assert_eq!((space.log_start, space.purged), (start, Some(backup.indexes().end() - entries_kept)));
        let producers = |group: &Group| {
            let rows = group.partition(|log| log.rows()).unwrap();
            Vec::from_iter(rows.into_iter().filter(|row| matches!(row, Write::Producer(_))))
        };
        assert_eq!(producers(&restored), producers(&group));
        fill(&restored, 100..101).await;
        assert!(restored.partition(|log| log.place(start)).flatten().is_some());
    }
}

/// A new cluster of one node, and its leading replica, from the frames in `bytes` up to index `last`.
async fn restored(bytes: &[u8], last: u64) -> (Cluster, Group) {
    let mut other = Cluster::new(0, 0, Kind::Partition).await;
    other.disks.insert(7, SimDisk::new(7));
    let (writer, reader) = storage::open(other.disks[&7].open(), storage::Options::default()).unwrap();
    let restore = Restore {
        group: GROUP,
        kind: Kind::Partition,
        replica: replica(7),
        voters: [replica(7)].into(),
        segment: SEGMENT,
        lifts_deadlines: false,
        gap: Vec::new(),
        compression: None,
    };
    let open = || {
        let mut rest = bytes;
        let frames = std::iter::from_fn(move || Frame::read(&mut rest).unwrap());
        Ok(frames.take_while(move |frame| frame.index <= last).map(Ok))
    };
    restore.write(&writer, &reader, &mut without_deleted(open).unwrap()).await.unwrap();
    other.crash(7, 0).await;
    let restored = other.restart(7).await;
    other.leader().await;
    (other, restored)
}
