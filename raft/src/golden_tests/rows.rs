//! The rows of a partition: what its machine writes, one type for all tables, and a checkpoint of them.

use model::cursor::Once;
use model::cursor::ackset::{self, Block, Chunk, Dead, DeadLetter, Key, Reason, Value};
use model::machine::{DeadBatch, Write};
use model::partition::{
    AbortedTransaction, Checkpoint, Clean, Epoch, Moved, OffsetGaps, OpenTransaction, Sparse, State,
};
use model::producer::{Producer, ProducerBatch};
use model::stream;
use model::transaction::{Begin, ProducerEpoch};
use storage::codec;

use super::cursors::{PLACE, config};
use super::{Golden, check, pin, variants};

const NOW: i64 = 1_700_000_000_000;

fn state() -> State {
    State {
        applied_index: 70_000,
        applied_term: 7,
        next_offset: 1 << 33,
        log_start: 300,
        max_timestamp: NOW,
        max_timestamp_offset: 1 << 32,
        log_bytes: 1 << 40,
        dead_batches: 3,
        digest: u64::MAX / 3,
    }
}

fn sparse() -> Sparse {
    Sparse { base_offset: 300, index: 250, max_timestamp: NOW, position: 1 << 20 }
}

fn producer() -> Producer {
    Producer {
        id: 5_000,
        epoch: 3,
        batches: vec![ProducerBatch { first_sequence: 250, last_sequence: 299, base_offset: 1 << 32 }],
        last_ts: NOW,
        transaction_first_offset: Some(300),
        coordinator_epoch: -1,
    }
}

/// The longest row of an open transaction.
fn open_transaction() -> Write {
    Write::OpenTransaction(OpenTransaction {
        producer: ProducerEpoch { id: i64::MAX, epoch: i16::MAX },
        first_offset: 1 << 62,
        begin: Begin { number: u64::MAX, shard: i32::MAX, digest: 1 << 127 | 2 },
        leader_ts: NOW,
    })
}

fn cursor_row(key: Key, value: Option<Value>) -> Write {
    Write::Cursor { cursor: 300, row: ackset::Row { key, value } }
}

#[test]
fn rows() {
    check("1/writes", |golden| {
        let dead = DeadBatch { index: 300, ordinal: 2 };
        let moved = Moved { from: 300, to: 600, index: 70_000, max_timestamp: -1, bytes: 1 << 20 };
        let done = Value::Chunk(Chunk::Runs(vec![(0, 300)]));
        let mut gaps = OffsetGaps::default();
        gaps.push(300, 70_000);
        variants!(golden, Write {
            State: Write::State(state()), Write::State(State::default());
            Sparse: Write::Sparse(sparse());
            SparseGone: Write::SparseGone(250);
            Epoch: Write::Epoch(Epoch { term: 7, start_offset: 300 });
            EpochGone: Write::EpochGone(7);
            Dead: Write::Dead(dead);
            DeadGone: Write::DeadGone(dead);
            Producer: Write::Producer(producer()),
                Write::Producer(Producer { transaction_first_offset: None, ..producer() });
            ProducerGone: Write::ProducerGone(5_000);
            Moved: Write::Moved(moved);
            MovedGone: Write::MovedGone(300);
            Clean: Write::Clean(Clean { end: 600, moves: 2, missing: Some(70_000) });
            Cursor: cursor_row(Key::Done(65_536), Some(done)), cursor_row(Key::Done(65_536), None);
            Inbox: Write::Inbox { source: PLACE, number: 300 };
            InboxGone: Write::InboxGone(PLACE);
            Recent: Write::Recent(Once { until: NOW, key: 1 << 127 | 2 });
            RecentGone: Write::RecentGone(1 << 127 | 2);
            Stream: Write::Stream(stream::Row { key: stream::Key::Cost, value: Some(stream::Value::Bytes(300)) });
            OpenTransaction: open_transaction();
            EndedTransaction: Write::EndedTransaction { producer_id: 5_000, number: 70_000 };
            TransactionGone: Write::TransactionGone(5_000);
            Aborted: Write::Aborted(AbortedTransaction { producer_id: 5_000, first_offset: 300, marker_offset: 600 });
            AbortedGone: Write::AbortedGone(600);
            MarkersEnd: Write::MarkersEnd(601);
            OffsetGaps: Write::OffsetGaps(gaps);
        });
        pin(
            golden,
            "Checkpoint",
            &Checkpoint { leader_ts: NOW, rows: vec![Write::State(state()), Write::Sparse(sparse())] },
        );
    });
}

#[test]
fn rows_of_transactions() {
    assert!(codec::encode(&open_transaction()).len() <= model::limits::TRANSACTION_ROW_BYTES);
    check("5/transaction-keys", |golden| {
        golden.bytes("transaction", &Write::TransactionGone(5_000).key().1);
        golden.bytes("aborted", &Write::AbortedGone(600).key().1);
        golden.bytes("end of markers", &Write::MarkersEnd(601).key().1);
    });
}

#[test]
fn rows_of_cursors() {
    /// Pins the row and its key.
    fn pin(golden: &mut Golden, name: &str, key: &Key) {
        let write = cursor_row(*key, None);
        golden.bytes(&format!("{name}, suffix"), &write.key().1);
        super::pin(golden, name, &write);
    }
    check("1/cursor-keys", |golden| {
        variants!(golden, Key {
            State: Key::State;
            Done: Key::Done(65_536);
            Priority: Key::Priority(9, 65_536);
            Due: Key::Due(1_024);
            Expiry: Key::Expiry(1_024);
            Failures: Key::Failures(300);
            Dead: Key::Dead(300);
            Last: Key::Last(PLACE);
            Delivered: Key::Delivered;
        });
    });
}

#[test]
fn values_of_cursors() {
    check("1/cursor-values", |golden| {
        let state = ackset::State { floor: 5, next: 300, start: 1, dead: [1, 2, 3, 300] };
        // The fields of a block are private.
        let times = (vec![1_u16, 300], vec![NOW, NOW + 1]);
        let block: Block = codec::decode(&codec::encode(&times), codec::LIMIT_MAX).unwrap();
        let dead =
            Dead { reason: Reason::Failed, failures: 20, letters: Some(vec![DeadLetter { target: PLACE, number: 9 }]) };
        variants!(golden, Value {
            State: Value::State(state, config());
            Chunk: Value::Chunk(Chunk::Runs(vec![(0, 5), (300, 65_535)]));
            Block: Value::Block(block);
            Number: Value::Number(300);
            Dead: Value::Dead(dead.clone()), Value::Dead(Dead { letters: None, ..dead });
            Ranges: Value::Ranges(ackset::Ranges::of([(0, 5), (300, 301)]));
        });
        variants!(golden, Chunk {
            Runs: Chunk::Runs(vec![(0, 5)]);
            Bits: Chunk::Bits(vec![0x5555_5555_5555_5555; 4]);
        });
    });
}
