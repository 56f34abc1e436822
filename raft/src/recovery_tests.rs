//! Restarts of very large logs. The tests write the index rows of such a log, and only its first and last entry.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use model::command::Payload;
use model::limits::SPARSE_BYTES;
use model::partition::{PartitionMachine, Sparse, State};
use model::{GroupId, Out, Write};
use openraft::storage::RaftStateMachine;
use storage::engine::sim::SimDisk;
use storage::{Engine, Op, Reader, RowKind, Table, codec, keys};

use crate::Kind;
use crate::machine::Machine;
use crate::recovery::{AppliedRow, recover_partition};
use crate::snapshot::checkpoint;
use crate::state_machine::StateMachine;
use crate::types::{Position, SetMembers, SnapshotMeta, StoredMembership, log_id};

const GROUP: GroupId = GroupId(1024);
/// The log has a size mark for every MiB.
const POINTS_PER_MARK: u64 = 4;

/// A point of a log with records of about 1 KiB in entries of about 16 KiB, which arrive at an uneven rate.
fn point(number: u64) -> Sparse {
    let noise = number.wrapping_mul(number).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    Sparse {
        base_offset: (number * 256 + noise % 31).cast_signed(),
        index: 1 + number * 16 + noise % 5,
        max_timestamp: (1_700_000_000_000 + number * 1_000 + noise % 997).cast_signed(),
        position: number * SPARSE_BYTES + noise % 16_384,
    }
}

/// The counters of a log with this many points.
fn counters(points: u64) -> State {
    let Sparse { base_offset: next_offset, index, max_timestamp, position: log_bytes } = point(points);
    State { applied_index: index - 1, applied_term: 1, next_offset, max_timestamp, log_bytes, ..State::default() }
}

fn put(kind: RowKind, suffix: &[u8], value: Bytes) -> Op {
    Op::Put { table: Table::Meta, key: keys::meta(kind, GROUP, suffix), parts: vec![value] }
}

fn write_log(engine: &dyn Engine, points: u64) {
    let row = |kind: RowKind, write: Write| put(kind, &write.key().1, codec::encode(&write));
    let state = counters(points);
    let last = Position { term: 1, index: state.applied_index };
    let applied = AppliedRow { last: Some(last), members: SetMembers::default() };
    let mut ops = vec![row(RowKind::State, Write::State(state)), put(RowKind::Applied, &[], codec::encode(&applied))];
    for index in [1, state.applied_index] {
        let parts: Vec<Bytes> = Payload::log_start(0, 0).parts().cloned().collect();
        ops.push(Op::Put { table: Table::Log, key: keys::log(GROUP, index, 1), parts });
    }

    for number in 0..points {
        let point = point(number);
        ops.push(row(RowKind::Sparse, Write::Sparse(point)));
        if number.is_multiple_of(POINTS_PER_MARK) {
            let total = Bytes::copy_from_slice(&point.position.to_be_bytes());
            ops.push(put(RowKind::Size, &point.index.to_be_bytes(), total));
        }
        if ops.len() >= 10_000 {
            engine.write(&ops, false).unwrap();
            ops.clear();
        }
    }
    engine.write(&ops, true).unwrap();
}

async fn recover(reader: &Reader) -> Box<PartitionMachine> {
    match recover_partition(GROUP, reader).await.unwrap().machine {
        Machine::Partition(machine) => machine,
        _ => panic!("the group is a partition"),
    }
}

/// Checks that old offsets are found as precisely as new ones, and that the indexes take at most 40 MiB per TiB.
async fn check_restart(engine: Arc<dyn Engine>, points: u64) {
    write_log(engine.as_ref(), points);
    let started = tokio::time::Instant::now();
    let mut store = None;
    let marks = allocation_counter::measure(|| store = Some(storage::open(engine, storage::Options::default())));
    let (_writer, reader) = store.unwrap().unwrap();
    let machine = recover(&reader).await;
    let elapsed = started.elapsed();

    for number in (0..points).step_by(points as usize / 1_000 + 1) {
        let expected = point(number);
        assert_eq!(machine.locate(expected.base_offset + 1), Some(expected));
        assert_eq!(machine.offset_for_timestamp(expected.max_timestamp + 1), Some(expected.base_offset));
        let mark = point(number - number % POINTS_PER_MARK);
        assert_eq!(reader.group_bytes_upto(GROUP, mark.index), mark.position);
    }

    // The counter sees only this thread, so it measures a copy of the machine.
    let sparse = allocation_counter::measure(|| drop(std::hint::black_box(machine.clone())));
    let bytes = sparse.bytes_max + marks.bytes_current.unsigned_abs();
    let log_mib = (points * SPARSE_BYTES) >> 20;
    println!("the indexes of a log of {log_mib} MiB take {bytes} bytes, and load in {elapsed:?}");
    assert!(bytes <= 40 * log_mib, "{bytes} bytes for {log_mib} MiB");
    assert!(marks.bytes_max < marks.bytes_current.unsigned_abs() * 2 + (4 << 20), "the marks are read in steps");
}

#[tokio::test]
async fn a_log_of_16_gib_restarts_with_small_and_exact_indexes() {
    check_restart(SimDisk::new(1).open(), (16 << 30) / SPARSE_BYTES).await;
}

#[cfg(feature = "rocks")]
#[tokio::test]
#[ignore = "test-long: slow"]
async fn a_log_of_2_tib_restarts_with_small_and_exact_indexes() {
    use storage::engine::rocks::{RocksEngine, RocksOptions, wait_closed};

    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), RocksOptions::default()).unwrap();
    check_restart(engine, (2 << 40) / SPARSE_BYTES).await;
    assert!(wait_closed(directory.path(), Duration::from_secs(60)), "the store stays open");
}

#[tokio::test(start_paused = true)]
async fn a_recovery_runs_in_steps_on_the_read_threads() {
    let disk = SimDisk::new(1);
    let engine: Arc<dyn Engine> = disk.open();
    write_log(engine.as_ref(), 10_000);
    let (_writer, reader) = storage::open(engine, storage::Options::default()).unwrap();
    disk.set_read(Duration::from_secs(1));

    let mut recovering = Box::pin(recover(&reader));
    let mut waits = 0;
    while recovering.as_mut().now_or_never().is_none() {
        tokio::time::sleep(Duration::from_secs(2)).await;
        waits += 1;
    }
    assert_eq!(waits, 6, "the simulated disk waits before and after each of three steps");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_replaces_all_rows_of_a_large_log() {
    let engine: Arc<dyn Engine> = SimDisk::new(1).open();
    write_log(engine.as_ref(), 10_000);
    let (writer, reader) = storage::open(engine, storage::Options::default()).unwrap();
    let mut follower = StateMachine::open(GROUP, Kind::Partition, writer, reader.clone(), None).await.unwrap();

    let state = State { log_start: point(20_000).base_offset, ..counters(20_000) };
    let mut leader = PartitionMachine::restore(std::iter::once(Write::State(state)));
    let data = codec::encode(&leader.checkpoint(0, &mut Out::default()));
    let last_log_id = Some(log_id(1, state.applied_index));
    let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::default() };
    follower.install_snapshot(&meta, checkpoint::encode_snapshot(state.applied_index, &data)).await.unwrap();

    assert_eq!(recover(&reader).await.rows(), leader.rows());
}
