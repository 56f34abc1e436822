//! A replica's own rows: vote, marks, owner, quarantine, applied id, checkpoints and snapshots.
//! Each test writes them as a replica does, and opens a replica on the golden bytes.

use std::sync::Arc;

use bytes::Bytes;
use model::GroupId;
use model::command::Payload;
use model::controller::recovery::RecoveryRecord;
use model::partition::Mark;
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use storage::engine::sim::{SimDisk, SimEngine};
use storage::{Engine, Op, Reader, Row, RowKind, ScanLimit, Table, Writer, keys};

use super::{Golden, at, ballot, check, members, replica};
use crate::log_store::{LogStore, awaited, settled};
use crate::snapshot::{self, checkpoint};
use crate::state_machine::StateMachine;
use crate::types::{Entry, EntryPayload, LogId, Position, SetMembers, Vote, from_payload, log_id, snapshot_meta};
use crate::{Kind, owner, quarantine, recovery_record};

const GROUP: GroupId = GroupId(1024);

fn stores(engine: Arc<SimEngine>) -> (Writer, Reader) {
    storage::open(engine, storage::Options::default()).unwrap()
}

/// Compares all rows of a disk, named by kind and suffix. Returns a store that holds the rows of the golden files.
fn pin_rows(golden: &mut Golden, engine: &SimEngine) -> (Writer, Reader) {
    let all = ScanLimit { bytes: 1 << 20, rows: 100 };
    let rows = engine.scan(Table::Meta, &[], &[0xff; 32], all, false).unwrap();
    let stored = rows.into_iter().map(|(key, value)| {
        let (group, suffix) = keys::parse_meta(&key).unwrap();
        assert_eq!(group, GROUP);
        let kind = RowKind::OF_GROUP.iter().find(|kind| **kind as u8 == key[0]).unwrap();
        let parts = vec![golden.bytes(format!("{kind:?} {:02x?}", &suffix[..]).trim_end_matches(" []"), &value).into()];
        Op::Put { table: Table::Meta, key, parts }
    });
    let old = SimDisk::new(1).open();
    old.write(&stored.collect::<Vec<_>>(), true).unwrap();
    stores(old)
}

async fn put(writer: &Writer, rows: Vec<Row>) {
    let (done, written) = awaited();
    writer.put(rows, done);
    written.await.unwrap();
}

#[tokio::test]
async fn marks_of_a_log() {
    let engine = SimDisk::new(1).open();
    let (writer, reader) = stores(engine.clone());
    owner::claim(&writer, &reader, GROUP, replica(2)).await.unwrap();
    let mut log = LogStore::open(GROUP, writer.clone(), reader.clone()).unwrap();
    log.found(&[replica(1), replica(2)]).await.unwrap();
    let first = LogId::from(Position { term: 0, index: 0 });
    log.save_vote(&Vote::from(ballot())).await.unwrap();
    log.save_committed(Some(LogId::from(at(300)))).await.unwrap();
    log.purge(first).await.unwrap();
    quarantine::store(&writer, GROUP, "its log differs");
    settled(&writer).await.unwrap();
    let mut stored = None;
    check("1/log-marks", |golden| stored = Some(pin_rows(golden, &engine)));
    let (writer, reader) = stored.unwrap();
    assert_eq!(owner::all(&reader).unwrap(), [(GROUP, replica(2))]);
    assert_eq!(quarantine::read(&reader, GROUP).unwrap().as_deref(), Some("its log differs"));
    let mut log = LogStore::open(GROUP, writer, reader).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::from(ballot())));
    assert_eq!(log.read_committed().await.unwrap(), Some(LogId::from(at(300))));
    assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, Some(first));
}

#[tokio::test]
async fn the_applied_state() {
    let engine = SimDisk::new(1).open();
    let (writer, reader) = stores(engine.clone());
    let mut machine = StateMachine::open(GROUP, Kind::Partition, writer.clone(), reader, None).await.unwrap();
    let membership = EntryPayload::Membership(members().members.to_raft().unwrap());
    let junk = from_payload(Payload::append(5, vec![Bytes::from_static(b"no batch")])).unwrap();
    let entries = [EntryPayload::Blank, membership, junk];
    let entries = (0..).zip(entries).map(|(index, payload)| Ok((Entry { log_id: log_id(7, index), payload }, None)));
    machine.apply(futures::stream::iter(entries)).await.unwrap();
    settled(&writer).await.unwrap();
    put(&writer, vec![]).await;
    let applied = machine.applied_state().await.unwrap();
    let mut stored = None;
    check("1/applied", |golden| stored = Some(pin_rows(golden, &engine)));
    let (writer, reader) = stored.unwrap();
    let mut machine = StateMachine::open(GROUP, Kind::Partition, writer, reader, None).await.unwrap();
    assert_eq!(machine.applied_state().await.unwrap(), applied);
    assert_eq!(applied.0, Some(log_id(7, 2)));
}

#[tokio::test]
async fn checkpoints() {
    let engine = SimDisk::new(1).open();
    let (writer, _) = stores(engine.clone());
    let mark = Mark {
        index: 300,
        term: 7,
        next_offset: 1 << 33,
        max_timestamp: 1_700_000_000_000,
        leader_ts: 1_700_000_000_001,
        position: 1 << 40,
    };
    let members = members().to_raft().unwrap();
    put(&writer, checkpoint::rows(GROUP, mark, &members, Bytes::from_static(b"rows"))).await;
    let large = checkpoint::rows(GROUP, mark, &members, vec![0; 65_537].into());
    let suffixes: Vec<_> = large.iter().map(|row| (row.kind, row.suffix.clone())).collect();
    let mut stored = None;
    check("1/checkpoints", |golden| {
        stored = Some(pin_rows(golden, &engine));
        assert_eq!(suffixes.len(), 3, "a head and two chunks");
        golden.bytes("suffix of the second chunk", &suffixes[2].1);
    });
    let (_writer, reader) = stored.unwrap();
    let read = checkpoint::read(&reader, GROUP, 300, 70_000).unwrap();
    assert_eq!(read.meta, snapshot_meta(Some(at(300)), &SetMembers::from(&members)).unwrap());
    assert_eq!(checkpoint::decode_snapshot(read.snapshot).unwrap(), (70_000, Bytes::from_static(b"rows")));
}

#[tokio::test]
async fn snapshots() {
    let engine = SimDisk::new(1).open();
    let (writer, _) = stores(engine.clone());
    let meta = snapshot_meta(Some(at(300)), &members()).unwrap();
    put(&writer, snapshot::rows(GROUP, &meta, Bytes::from_static(b"image"))).await;
    let mut stored = None;
    check("1/snapshots", |golden| stored = Some(pin_rows(golden, &engine)));
    let (_writer, reader) = stored.unwrap();
    let read = snapshot::read(&reader, GROUP).unwrap().unwrap();
    assert_eq!((read.meta, &read.snapshot[..]), (meta, &b"image"[..]));
}

#[test]
fn the_record_of_a_recovery() {
    let record = RecoveryRecord {
        token: Some(u64::MAX),
        is_frozen: true,
        forced: [(GROUP, 300)].into(),
        emptied: [GROUP].into(),
        unknown: [GROUP].into(),
    };
    let row = recovery_record::row(&record);
    check("7/recovery", |golden| {
        golden.bytes("RecoveryRecord, key", &keys::meta(row.kind, row.group, &row.suffix));
        super::pin(golden, "RecoveryRecord", &model::named::Named(record));
    });
}
