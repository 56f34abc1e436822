//! Golden bytes of this crate's keys and identity rows (`tests/golden.rs`). A directory's number is the data directory
//! format.

#[path = "../../tests/golden.rs"]
mod golden;

use std::fmt::Debug;

use bytes::Bytes;
use model::command::Payload;
use model::{GroupId, NodeId, StoreId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::compression::{self, Codec};
use crate::engine::sim::{SimDisk, SimEngine};
use crate::engine::{Engine, Op, ScanLimit, Table};
use crate::identity::{self, Terms};
use crate::{LogEntry, Owner, Reader, RowKind, codec, issuer_keys, keys, roster};
pub(crate) use golden::Golden;
use golden::variants;

const GROUP: GroupId = GroupId(0x0102_0304);
const ALL: ScanLimit = ScanLimit { bytes: 1 << 20, rows: 100 };

/// Compares the values that `tell` names with the files `storage/golden/<set>.hex`.
pub(crate) fn check(set: &str, tell: impl FnOnce(&mut Golden)) {
    golden::check(env!("CARGO_MANIFEST_DIR"), set, tell);
}

/// A value as `codec` writes it.
pub(crate) fn pin<T: Debug + PartialEq + Serialize + DeserializeOwned>(golden: &mut Golden, name: &str, value: &T) {
    golden.value(name, value, |value| codec::encode(value).to_vec(), |bytes| codec::decode(bytes, codec::LIMIT_MAX));
}

#[test]
fn keys_of_rows() {
    fn pin(golden: &mut Golden, name: &str, kind: &RowKind) {
        let stored = golden.bytes(name, &keys::meta(*kind, GROUP, b"suffix"));
        assert_eq!(keys::parse_meta(&stored.into()).unwrap(), (GROUP, Bytes::from_static(b"suffix")), "{name}");
    }
    check("1/rows", |golden| {
        variants!(golden, RowKind {
            Identity: RowKind::Identity;
            Vote: RowKind::Vote;
            Committed: RowKind::Committed;
            Purged: RowKind::Purged;
            Applied: RowKind::Applied;
            Snapshot: RowKind::Snapshot;
            State: RowKind::State;
            Sparse: RowKind::Sparse;
            Epoch: RowKind::Epoch;
            Dead: RowKind::Dead;
            Producer: RowKind::Producer;
            Checkpoint: RowKind::Checkpoint;
            Size: RowKind::Size;
            Local: RowKind::Local;
            Verdict: RowKind::Verdict;
            CheckpointChunk: RowKind::CheckpointChunk;
            Moved: RowKind::Moved;
            Clean: RowKind::Clean;
            Cursor: RowKind::Cursor;
            Inbox: RowKind::Inbox;
            Recent: RowKind::Recent;
        });
    });
}

/// Everything that the tables of a disk hold, a name for each key.
fn pin_tables(golden: &mut Golden, engine: &SimEngine, names: &[(Table, &str, Bytes)]) -> Vec<Op> {
    let mut ops = Vec::new();
    for table in [Table::Log, Table::Meta] {
        for (key, value) in engine.scan(table, &[], &[0xff; 32], ALL, false).unwrap() {
            let named = names.iter().find(|(of, _, named)| *of == table && *named == key);
            let (_, name, _) = named.unwrap_or_else(|| panic!("a row without a name: {key:02x?}"));
            let key = golden.bytes(&format!("{name}, key"), &key);
            let value = golden.bytes(name, &value);
            ops.push(Op::Put { table, key: key.into(), parts: vec![value.into()] });
        }
    }
    assert_eq!(ops.len(), names.len(), "all of them are there");
    ops
}

fn owner() -> Owner {
    Owner { node: NodeId(2), cluster: Some("flotilla-test".to_owned()) }
}

#[test]
fn a_directory_says_whose_it_is() {
    let disk = SimDisk::new(1);
    let store = StoreId(0x0123_4567_89ab_cdef);
    let engine = disk.open();
    let claimed = identity::claim(engine.as_ref(), &owner(), store).unwrap();
    let led = Terms::from([(GroupId::CONTROLLER, 7), (GroupId(1024), 70_000)]);
    identity::note_clean_shutdown(engine.as_ref(), led.clone()).unwrap();
    roster::write(engine.as_ref(), &"the node's own").unwrap();
    let key = |suffix: &[u8]| keys::meta(RowKind::Identity, GroupId(0), suffix);
    let names = [("Identity", key(b"")), ("Left", key(b"left")), ("Roster", key(b"roster"))];
    let names = names.map(|(name, key)| (Table::Meta, name, key));
    check("1/folder", |golden| {
        let stored = pin_tables(golden, &engine, &names);
        let old = SimDisk::new(1).open();
        old.write(&stored, true).unwrap();
        assert_eq!(identity::claim(old.as_ref(), &owner(), StoreId(1)).unwrap(), claimed);
        assert_eq!(roster::read::<String>(old.as_ref()).unwrap().as_deref(), Some("the node's own"));
        assert_eq!(identity::take_clean_shutdown(old.as_ref()).unwrap(), Some(led));
    });
}

#[test]
fn a_directory_of_level_3_says_so() {
    let engine = SimDisk::new(1).open();
    identity::claim(engine.as_ref(), &owner(), StoreId(0x0123_4567_89ab_cdef)).unwrap();
    identity::raise(engine.as_ref(), 3).unwrap();
    let key = keys::meta(RowKind::Identity, GroupId(0), b"");

    check("3/folder", |golden| {
        let stored = pin_tables(golden, &engine, &[(Table::Meta, "Identity", key)]);
        let old = SimDisk::new(1).open();
        old.write(&stored, true).unwrap();
        assert_eq!(identity::claim(old.as_ref(), &owner(), StoreId(1)).unwrap().format, 3);
    });
}

#[test]
fn a_directory_that_was_condemned_says_why() {
    let engine = SimDisk::new(1).open();
    identity::condemn(engine.as_ref(), "an old copy").unwrap();
    let key = keys::meta(RowKind::Identity, GroupId(0), b"verdict");
    check("1/condemned", |golden| {
        let stored = pin_tables(golden, &engine, &[(Table::Meta, "Verdict", key)]);
        let old = SimDisk::new(1).open();
        old.write(&stored, true).unwrap();
        let refused = identity::claim(old.as_ref(), &owner(), StoreId(1)).unwrap_err();
        assert!(refused.to_string().contains("an old copy"), "{refused}");
    });
}

#[test]
fn the_key_set_of_an_issuer() {
    let engine = SimDisk::new(1).open();
    let key_set = Bytes::from_static(br#"{"keys":[]}"#);
    issuer_keys::write(engine.as_ref(), b"source", key_set.clone()).unwrap();
    let key = keys::meta(RowKind::Identity, GroupId(0), b"issuer-keys:source");

    check("6/issuer-keys", |golden| {
        let stored = pin_tables(golden, &engine, &[(Table::Meta, "Key set", key)]);
        let old = SimDisk::new(1).open();
        old.write(&stored, true).unwrap();
        assert_eq!(issuer_keys::read(old.as_ref(), b"source").unwrap(), Some(key_set));
    });
}

/// Entries, and the size mark after each MiB.
#[tokio::test]
async fn the_log_of_a_group() {
    let engine = SimDisk::new(1).open();
    let (writer, reader) = crate::open(engine.clone(), crate::Options::default()).unwrap();
    let entry = |index, bytes| LogEntry { index, term: 7, payload: Payload::append(5, vec![vec![9; bytes].into()]) };
    let entries = vec![entry(1, 5), entry(2, 1 << 20), entry(3, 1 << 20)];
    let (done, written) = tokio::sync::oneshot::channel();
    assert!(writer.append(GROUP, entries.clone(), Box::new(|result| done.send(result).unwrap())));
    written.await.unwrap().unwrap();
    let rows = |table| engine.scan(table, &[], &[0xff; 32], ScanLimit { bytes: 1 << 30, rows: 100 }, false).unwrap();
    let ([first, large @ ..], [second_mark, third_mark]) = (&rows(Table::Log)[..], &rows(Table::Meta)[..]) else {
        panic!("other rows than three entries and two marks")
    };
    let put = |table, (key, value): (Bytes, Bytes)| Op::Put { table, key, parts: vec![value] };
    let mut stored: Vec<Op> = large.iter().map(|row| put(Table::Log, row.clone())).collect();
    check("1/log", |golden| {
        for (table, name, (key, value)) in [
            (Table::Log, "Entry", first),
            (Table::Meta, "Size at 2", second_mark),
            (Table::Meta, "Size at 3", third_mark),
        ] {
            let key = golden.bytes(&format!("{name}, key"), key);
            stored.push(put(table, (key.into(), golden.bytes(name, value).into())));
        }
    });
    let old = SimDisk::new(1).open();
    old.write(&stored, true).unwrap();
    let (_writer, old) = crate::open(old, crate::Options::default()).unwrap();
    assert_eq!(old.entries(GROUP, 1, 4, usize::MAX).await.unwrap(), entries);
    let last_bytes = |reader: &Reader| reader.group_bytes_upto(GROUP, 3) - reader.group_bytes_upto(GROUP, 2);
    assert_eq!(last_bytes(&old), last_bytes(&reader));
}

/// Peer format 19 sends the same bytes. The compressed data comes from the C libraries of the two codecs.
#[test]
fn compressed_entries() {
    let original = Payload::append(5, vec!["first ".repeat(100).into(), "second".into()]);
    check("6/compressed", |golden| {
        for (name, codec) in [("Lz4", Codec::Lz4), ("Zstd", Codec::Zstd)] {
            let stored = Bytes::from(golden.read(name));
            assert_eq!(compression::with_header(codec, original.len() as u32, &stored[10..]), stored);
            assert_eq!(Payload { compressed: None, ..compression::decode(stored).unwrap() }, original);
        }
    });
}
