//! Purges a log repeatedly, like a client that deletes the records it has read. No purge may slow down the next read,
//! the next flush or the next start.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use model::GroupId;
use storage::engine::rocks::{RocksEngine, RocksOptions, wait_closed};
use storage::{Options, Row, RowKind};

use crate::support::{self, GROUP, done, entries, ids};
use tempfile::TempDir;

const PURGES: u64 = 3_000;
/// If each purge slowed the next one down, the measured times would be many times this limit.
const LATE: Duration = Duration::from_secs(1);

fn open(directory: &Path) -> std::sync::Arc<RocksEngine> {
    RocksEngine::open(directory, RocksOptions::default()).expect("open")
}

/// A copy of `directory`, unless a flush or a compaction changed its files meanwhile.
fn crash_image(directory: &Path) -> Option<TempDir> {
    let files = || Command::new("ls").arg("-l").arg(directory).output().expect("ls runs").stdout;
    let (before, copy) = (files(), TempDir::new().expect("a folder"));
    let copied = Command::new("cp").arg("-a").arg(directory.join(".")).arg(copy.path()).status().expect("cp runs");
    (copied.success() && files() == before).then_some(copy)
}

/// The time to open a crash image of `directory`: the fastest of three tries, since the machine may be busy.
#[allow(clippy::disallowed_methods, reason = "measures a real store")]
fn start_after_death(directory: &Path) -> Duration {
    let start = |_| {
        let copy = (0..1_000).find_map(|_| crash_image(directory)).expect("the store comes to rest");
        let began = Instant::now();
        let engine = open(copy.path());
        let took = began.elapsed();
        drop(engine);
        assert!(wait_closed(copy.path(), support::rocks::CLOSED_WITHIN));
        took
    };
    (0..3).map(start).min().unwrap_or_default()
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "measures a real store")]
async fn a_purge_costs_as_little_as_the_first() {
    let directory = TempDir::new().expect("a folder");
    let engine = open(directory.path());
    let (writer, reader) = storage::open(engine.clone(), Options::default()).expect("open");
    let head = |index: u64| Row {
        group: GROUP,
        kind: RowKind::Checkpoint,
        suffix: Bytes::copy_from_slice(&index.to_be_bytes()),
        value: Some(Bytes::from_static(b"checkpoint")),
    };
    let mut reading = Duration::ZERO;
    for index in 1..=PURGES {
        writer.append(GROUP, entries(index..=index, 1, 100), done().0);
        let (purged, wait) = done();
        writer.purge(GROUP, index - 1, vec![head(index - 1)], purged);
        if index % 100 == 0 {
            wait.await.expect("purged");
            let began = Instant::now();
            assert_eq!(reader.row(GroupId(GROUP.0 + 1), RowKind::State).expect("read"), None);
            reading += began.elapsed();
        }
    }
    assert_eq!(ids(&reader, GROUP).await, [(PURGES, 1)]);
    let checkpoints = reader.rows(GROUP, RowKind::Checkpoint).expect("rows");
    assert_eq!(checkpoints, [(head(PURGES - 1).suffix, Bytes::from_static(b"checkpoint"))]);
    assert!(reading < LATE, "30 reads behind purges took {reading:?}");
    let start = start_after_death(directory.path());
    let began = Instant::now();
    engine.flush().expect("flush");
    let flush = began.elapsed();
    println!("30 reads {reading:?}, start {start:?}, flush {flush:?}");
    assert!(start < LATE && flush < LATE, "start {start:?}, flush {flush:?}");
    drop((writer, reader, engine));
    assert!(wait_closed(directory.path(), support::rocks::CLOSED_WITHIN));
}
