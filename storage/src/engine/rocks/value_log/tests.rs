//! Sweeps and rewrites of a real value log.

use std::time::Duration;

use model::GroupId;
use tokio::time::Instant;

use super::super::space::Space;
use super::*;
use crate::engine::rocks::{RocksEngine, RocksOptions, wait_closed};
use crate::{Engine, Op, ScanLimit, Table, keys};

const ALL: ScanLimit = ScanLimit { bytes: usize::MAX, rows: usize::MAX };
const SCARCE: Space =
    Space { spare_bytes: 1 << 30, compaction_bytes: 0, file_bytes: 1 << 20, is_scarce: true, relief_bytes: None };

fn files(engine: &RocksEngine) -> Vec<u64> {
    file_numbers(&engine.path, SUFFIX).unwrap()
}

/// Sweeps all logs.
fn sweep(engine: &RocksEngine) -> Sweeper {
    let mut sweeper = Sweeper::new(engine.db.clone(), engine.values.clone());
    while sweeper.sweep_next().unwrap() {}
    sweeper
}

fn rewrite(engine: &RocksEngine, space: Space) {
    let mut rewriter = Rewriter::new(engine.db.clone(), engine.values.clone());
    while rewriter.rewrite_next(space).unwrap() {}
}

/// Each entry's value repeats its index.
fn puts(group: u32, indexes: std::ops::Range<u64>) -> Vec<Op> {
    let value = |index: u64| Bytes::from(index.to_be_bytes().repeat(1_000));
    let put =
        |index| Op::Put { table: Table::Log, key: keys::log(GroupId(group), index, 1), parts: vec![value(index)] };
    indexes.map(put).collect()
}

fn indexes(engine: &RocksEngine, group: u32) -> Vec<u64> {
    let from = keys::log_from(GroupId(group), 0);
    let to = keys::log_end(GroupId(group));
    let index = |(key, value): (Bytes, Bytes)| {
        let (_, index, _) = keys::parse_log(&key).unwrap();
        assert_eq!(value, index.to_be_bytes().repeat(1_000));
        index
    };
    engine.scan(Table::Log, &from, &to, ALL, false).unwrap().into_iter().map(index).collect()
}

fn purge(engine: &RocksEngine, group: u32, upto: u64) {
    let from = keys::log_from(GroupId(group), 0);
    let to = keys::log_from(GroupId(group), upto + 1);
    engine.write(&[Op::DeleteRange { table: Table::Log, from, to }], false).unwrap();
}

/// A store with logs 1 and 2 in the same files of 16 MiB.
fn store() -> (tempfile::TempDir, Arc<RocksEngine>) {
    let directory = tempfile::tempdir().unwrap();
    let options = RocksOptions { value_log_bytes_min: 1, ..RocksOptions::default() };
    let mut engine = RocksEngine::open(directory.path(), options).unwrap();
    // Stop the reclaimer: the tests run their own sweeper.
    Arc::get_mut(&mut engine).unwrap().reclaimer.stop();
    for start in (0..3_000).step_by(100) {
        let ops = [puts(1, start..start + 100), puts(2, start..start + 100)].concat();
        engine.write(&ops, true).unwrap();
    }
    assert_eq!(files(&engine), [1, 2, 3]);
    (directory, engine)
}

fn close(directory: tempfile::TempDir, engine: Arc<RocksEngine>) {
    drop(engine);
    assert!(wait_closed(directory.path(), Duration::from_secs(30)));
}

#[test]
fn a_file_goes_when_no_log_has_anything_in_it() {
    let (directory, engine) = store();
    purge(&engine, 1, 2_999);
    let mut sweeper = sweep(&engine);
    assert_eq!(files(&engine), [1, 2, 3], "log 2 is there");
    purge(&engine, 2, 1_500);
    sweeper.note_deleted(&keys::log_from(GroupId(2), 0), &keys::log_from(GroupId(2), 1_501));
    while sweeper.sweep_next().unwrap() {}
    assert_eq!(files(&engine), [2, 3]);
    assert_eq!(indexes(&engine, 2), (1_501..3_000).collect::<Vec<_>>());
    close(directory, engine);
}

/// The recreated log has low indexes again, and its values are in the newest file.
#[test]
fn files_of_a_log_that_is_founded_anew_go() {
    let (directory, engine) = store();
    let to = keys::log_end(GroupId(2));
    purge(&engine, 1, 2_999);
    let destroy = Op::DeleteRange { table: Table::Log, from: keys::log_from(GroupId(2), 0), to };
    engine.write(&[destroy], true).unwrap();
    engine.write(&puts(2, 0..10), true).unwrap();
    sweep(&engine);
    assert_eq!(files(&engine), [3]);
    assert_eq!(indexes(&engine, 2), (0..10).collect::<Vec<_>>());
    close(directory, engine);
}

#[test]
fn values_deleted_from_the_current_file_are_swept_once_it_is_full() {
    let (directory, engine) = store();
    purge(&engine, 1, 2_999);
    purge(&engine, 2, 2_999);
    let mut sweeper = sweep(&engine);
    assert_eq!(files(&engine), [3]);

    engine.write(&puts(3, 0..1_000), true).unwrap();
    engine.write(&puts(3, 1_000..1_001), true).unwrap();
    while sweeper.sweep_next().unwrap() {}
    assert_eq!(engine.values.usage().unwrap().garbage, 1_600 * 8_000);
    close(directory, engine);
}

#[test]
fn a_rewrite_waits_for_space_and_its_files_expire_before_newer_values() {
    let (directory, engine) = store();
    purge(&engine, 1, 2_999);
    sweep(&engine);
    rewrite(&engine, Space { spare_bytes: 16 << 20, ..SCARCE });
    assert_eq!(files(&engine), [1, 2, 3], "a step of 8 MiB is too small");

    let written_at = engine.values.written_at(2);
    rewrite(&engine, SCARCE);
    assert_eq!(files(&engine), [3, 4, 5]);
    assert_eq!(engine.values.written_at(4), written_at);

    engine.write(&puts(2, 3_000..3_010), true).unwrap();
    purge(&engine, 2, 2_199);
    sweep(&engine);
    assert_eq!(files(&engine), [3]);
    assert_eq!(indexes(&engine, 2), (2_200..3_010).collect::<Vec<_>>());
    close(directory, engine);
}

#[test]
fn an_unreadable_file_stays_and_does_not_stop_the_rewrite_of_others() {
    let (directory, engine) = store();
    purge(&engine, 1, 2_999);
    sweep(&engine);
    let intact = std::fs::read(engine.values.path(1)).unwrap();
    std::fs::write(engine.values.path(1), "damaged").unwrap();

    let mut rewriter = Rewriter::new(engine.db.clone(), engine.values.clone());
    assert_eq!((0..5).filter(|_| rewriter.rewrite_next(SCARCE).is_err()).count(), 1);
    assert_eq!(files(&engine), [1, 3, 4]);
    assert_eq!(engine.take_suspect_keys(), [keys::log(GroupId(2), 0, 1).to_vec()]);

    std::fs::write(engine.values.path(1), intact).unwrap();
    rewriter.retry();
    while rewriter.rewrite_next(SCARCE).unwrap() {}
    assert_eq!(files(&engine), [3, 4, 5]);
    assert_eq!(indexes(&engine, 2), (0..3_000).collect::<Vec<_>>());
    close(directory, engine);
}

#[test]
fn the_largest_entry_does_not_keep_its_memory() {
    let (directory, engine) = store();
    let parts = vec![Bytes::from(vec![7; 64 << 20])];
    engine.write(&[Op::Put { table: Table::Log, key: keys::log(GroupId(3), 1, 1), parts }], true).unwrap();
    assert!(engine.values.head().buffer.capacity() <= 8 << 20);
    close(directory, engine);
}

/// Reads and purges run while the rewriter moves values.
#[test]
fn values_stay_readable_while_they_are_moved_and_deleted_ones_stay_deleted() {
    let (directory, engine) = store();
    purge(&engine, 1, 2_999);
    sweep(&engine);
    std::thread::scope(|threads| {
        let mover = threads.spawn(|| {
            let mut rewriter = Rewriter::new(engine.db.clone(), engine.values.clone());
            for number in [1, 2] {
                rewriter.rewrite(number, &[2_u32.to_be_bytes().into()], false).unwrap();
            }
        });
        let mut upto = 0;
        while !mover.is_finished() {
            upto += 1;
            purge(&engine, 2, upto);
            assert_eq!(indexes(&engine, 2), (upto + 1..3_000).collect::<Vec<_>>());
        }
        assert!(upto > 3, "no read ran during the move");
    });
    assert_eq!(files(&engine)[..2], [3, 4]);
    close(directory, engine);
}

#[tokio::test]
async fn damage_that_only_the_rewriter_reads_is_reported() {
    let (directory, engine) = store();
    let (writer, reader) = crate::open(engine.clone(), crate::Options::default()).unwrap();
    purge(&engine, 1, 2_999);
    sweep(&engine);
    std::fs::write(engine.values.path(2), "damaged").unwrap();

    let mut rewriter = Rewriter::new(engine.db.clone(), engine.values.clone());
    assert_eq!((0..5).filter(|_| rewriter.rewrite_next(SCARCE).is_err()).count(), 1);
    assert_eq!(reader.recheck_damage().await, [GroupId(2)]);
    drop((writer, reader));
    close(directory, engine);
}

/// The previous process ended before it swept.
#[test]
#[allow(clippy::disallowed_methods, reason = "waits for a thread in real time")]
fn files_of_an_earlier_process_are_counted() {
    let (directory, engine) = store();
    purge(&engine, 1, 2_999);
    purge(&engine, 2, 1_500);
    drop(engine);
    assert!(wait_closed(directory.path(), Duration::from_secs(30)));
    std::fs::write(directory.path().join("00000009.values"), "nothing refers to it").unwrap();
    let engine = RocksEngine::open(directory.path(), RocksOptions::default()).unwrap();
    let began = Instant::now();
    while files(&engine) != [2, 3] {
        assert!(began.elapsed() < Duration::from_secs(30), "{:?}", files(&engine));
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(indexes(&engine, 2), (1_501..3_000).collect::<Vec<_>>());
    close(directory, engine);
}

#[test]
fn a_value_that_looks_like_a_pointer_is_read_back_unchanged() {
    let (directory, engine) = store();
    let key = keys::log(GroupId(2), 0, 1);
    let stored = engine.db.get_cf(engine.family(Table::Log).unwrap(), &key).unwrap().unwrap();
    assert!(Pointer::parse(&stored).is_some());
    let stored = Bytes::from(stored);
    let parts = vec![stored.slice(..9), stored.slice(9..)];
    engine.write(&[Op::Put { table: Table::Log, key: key.clone(), parts }], true).unwrap();
    assert_eq!(engine.get(Table::Log, &key).unwrap(), Some(stored));
    close(directory, engine);
}
