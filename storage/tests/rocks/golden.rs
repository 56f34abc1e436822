//! Golden bytes of the RocksDB engine's own data: pointers and extents of the value log, and the file `SYNCED`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use rocksdb::{DB, IteratorMode, Options};
use storage::engine::rocks::{RocksEngine, RocksOptions, wait_closed};
use storage::{Engine, Op, Table, codec, keys};

use crate::golden;

const FAMILIES: [&str; 3] = ["default", "log", "meta"];
/// The first file of a value log.
const VALUES: &str = "00000001.values";

fn key() -> Bytes {
    keys::log(GroupId(0x0102_0304), 5, 7)
}

fn value() -> Bytes {
    vec![9; 5_000].into()
}

fn open(directory: &Path) -> Result<Arc<RocksEngine>, storage::Error> {
    RocksEngine::open(directory, RocksOptions { value_log_bytes_min: 4_096, ..RocksOptions::default() })
}

fn close(directory: &Path, engine: Arc<RocksEngine>) {
    drop(engine);
    assert!(wait_closed(directory, Duration::from_secs(60)));
}

/// Writes one large value, and returns its pointer and its extent row as RocksDB stores them.
fn written(directory: &Path) -> (Vec<u8>, (Vec<u8>, Vec<u8>)) {
    let engine = open(directory).unwrap();
    engine.write(&[Op::Put { table: Table::Log, key: key(), parts: vec![value()] }], true).unwrap();
    close(directory, engine);
    let db = DB::open_cf_for_read_only(&Options::default(), directory, FAMILIES, false).unwrap();
    let place = db.get_cf(db.cf_handle("log").unwrap(), key()).unwrap().unwrap();
    let held = db.iterator_cf(db.cf_handle("default").unwrap(), IteratorMode::Start).next().unwrap().unwrap();
    (place, (held.0.into(), held.1.into()))
}

#[test]
fn values_and_their_places() {
    let directory = tempfile::tempdir().unwrap();
    let (place, held) = written(directory.path());
    assert_eq!(std::fs::read(directory.path().join(VALUES)).unwrap(), value(), "a file has nothing but values");
    golden::check(env!("CARGO_MANIFEST_DIR"), "1/value-log", |golden| {
        let place = golden.bytes("Place", &place);
        let held_key = golden.bytes("Held, key", &held.0);
        assert_eq!(held_key, [&key()[..4], &1_u64.to_be_bytes()].concat());
        let fields = (key().to_vec(), key().to_vec(), 5_000_u64);
        golden.value("Held", &fields, |_| held.1.clone(), |bytes| codec::decode(bytes, 1_000));

        let old = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        let db = DB::open_cf(&options, old.path(), FAMILIES).unwrap();
        db.put_cf(db.cf_handle("log").unwrap(), key(), place).unwrap();
        // Without its extent the file counts as garbage, and is swept.
        db.put_cf(db.cf_handle("default").unwrap(), held_key, &held.1).unwrap();
        drop(db);
        std::fs::copy(directory.path().join(VALUES), old.path().join(VALUES)).unwrap();
        let engine = open(old.path()).unwrap();
        assert_eq!(engine.get(Table::Log, &key()).unwrap(), Some(value()));
        close(old.path(), engine);
    });
}

#[test]
fn how_far_a_disk_is_synced() {
    let directory = tempfile::tempdir().unwrap();
    written(directory.path());
    golden::check(env!("CARGO_MANIFEST_DIR"), "1/synced", |golden| {
        let stored = golden.bytes("SYNCED", &std::fs::read(directory.path().join("SYNCED")).unwrap());
        let old = tempfile::tempdir().unwrap();
        std::fs::write(old.path().join("SYNCED"), stored).unwrap();
        let refused = open(old.path()).err().expect("confirmed writes are missing").to_string();
        assert!(refused.contains("ends at 0, but 2 was confirmed"), "{refused}");
    });
}
