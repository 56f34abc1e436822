//! The rows in which a partition stores its state, and their keys.
//! The order of variants and fields is on disk: add at the end, never reorder.

use serde::{Deserialize, Serialize};

use super::offset_gaps::OffsetGaps;
use crate::apply::Effect;
use crate::cursor::{Once, ackset};
use crate::delta_deque::Columns;
use crate::producer::Producer;
use crate::stream;
use crate::transaction::{Begin, ProducerEpoch};

/// Kafka's "no timestamp".
pub const NO_TIMESTAMP: i64 = -1;

/// The output of applying entries, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Out {
    /// Rows to store atomically with the applied log id.
    pub writes: Vec<Write>,
    /// Changes that waiting requests must learn of.
    pub effects: Vec<Effect>,
}

/// One typed row of a partition. A later row of the same key replaces the earlier one;
/// the machine restored from the surviving rows equals the machine that wrote them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// The counters of the log. One row, written by every apply.
    State(State),
    /// A point of the sparse index.
    Sparse(Sparse),
    /// The point at this Raft index is no longer needed.
    SparseGone(u64),
    /// A leader epoch and where it starts.
    Epoch(Epoch),
    /// The epoch of this term is no longer needed.
    EpochGone(u64),
    /// A batch that took no offsets.
    Dead(DeadBatch),
    /// The dead batch is below everything that is read.
    DeadGone(DeadBatch),
    /// A producer's sequences.
    Producer(Producer),
    /// The producer of this id is forgotten.
    ProducerGone(i64),
    /// The records of a range of offsets were relocated.
    Moved(Moved),
    /// The row of the range that begins here is replaced, or not needed any more.
    MovedGone(i64),
    /// How far compaction has come. One row; none if it never ran.
    Clean(Clean),
    /// A row of a cursor, or its deletion.
    Cursor { cursor: u32, row: ackset::Row },
    /// The last dead-letter number accepted from a source.
    Inbox { source: ackset::CursorId, number: u64 },
    /// The source does not exist any more.
    InboxGone(ackset::CursorId),
    /// A deduplication key.
    Recent(Once),
    /// This key is forgotten.
    RecentGone(u128),
    /// A row of the stream or of a named cursor, or its deletion.
    Stream(stream::Row),
    /// A producer's latest transaction, while it is open.
    OpenTransaction(OpenTransaction),
    /// The same row once no transaction of the producer is open, with the highest number that has ended.
    EndedTransaction { producer_id: i64, number: u64 },
    /// That row is forgotten with the producer of this id.
    TransactionGone(i64),
    /// An aborted transaction whose records are still in their original entries.
    Aborted(AbortedTransaction),
    /// No read can reach the aborted transaction whose marker has this offset.
    AbortedGone(i64),
    /// The offset after the newest marker. One row; none if the log never had a marker.
    MarkersEnd(i64),
    /// One row; none if the log never skipped offsets. Needs level 8.
    OffsetGaps(OffsetGaps),
}

/// Which table of a partition a [`Write`] belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteKind {
    /// One row per partition.
    State,
    /// Keyed by Raft index.
    Sparse,
    /// Keyed by term.
    Epoch,
    /// Keyed by Raft index and ordinal.
    Dead,
    /// Keyed by producer id. The rows of transactions and offset gaps share the table, with keys of other lengths.
    Producer,
    /// Keyed by the first offset.
    Moved,
    /// One row per partition, or none.
    Clean,
    /// Keyed by cursor, and its own keys. The stream stands under a number that no cursor has.
    Cursor,
    /// Keyed by source.
    Inbox,
    /// Keyed by deduplication key.
    Recent,
}

impl Write {
    /// Table and key of the row within its partition. Keys are big-endian, so they sort as they count.
    pub fn key(&self) -> (WriteKind, Vec<u8>) {
        match self {
            Write::State(_) => (WriteKind::State, Vec::new()),
            Write::Sparse(Sparse { index, .. }) | Write::SparseGone(index) => {
                (WriteKind::Sparse, index.to_be_bytes().to_vec())
            }
            Write::Epoch(Epoch { term, .. }) | Write::EpochGone(term) => {
                (WriteKind::Epoch, term.to_be_bytes().to_vec())
            }
            Write::Dead(dead) | Write::DeadGone(dead) => {
                let mut key = dead.index.to_be_bytes().to_vec();
                key.extend(dead.ordinal.to_be_bytes());
                (WriteKind::Dead, key)
            }
            Write::Producer(Producer { id, .. }) | Write::ProducerGone(id) => {
                (WriteKind::Producer, id.to_be_bytes().to_vec())
            }
            Write::Moved(Moved { from, .. }) | Write::MovedGone(from) => {
                (WriteKind::Moved, from.to_be_bytes().to_vec())
            }
            Write::Clean(_) => (WriteKind::Clean, Vec::new()),
            Write::Cursor { cursor, row } => {
                let mut key = cursor.to_be_bytes().to_vec();
                row.key.write(&mut key);
                (WriteKind::Cursor, key)
            }
            Write::Stream(row) => {
                let mut key = u32::MAX.to_be_bytes().to_vec();
                row.key.write(&mut key);
                (WriteKind::Cursor, key)
            }
            Write::Inbox { source, .. } | Write::InboxGone(source) => (WriteKind::Inbox, source.to_be_bytes().to_vec()),
            Write::Recent(Once { key, .. }) | Write::RecentGone(key) => (WriteKind::Recent, key.to_be_bytes().to_vec()),
            Write::OpenTransaction(OpenTransaction { producer: ProducerEpoch { id, .. }, .. })
            | Write::EndedTransaction { producer_id: id, .. }
            | Write::TransactionGone(id) => (WriteKind::Producer, [&id.to_be_bytes()[..], &[0][..]].concat()),
            Write::Aborted(AbortedTransaction { marker_offset, .. }) | Write::AbortedGone(marker_offset) => {
                (WriteKind::Producer, [&marker_offset.to_be_bytes()[..], &[1][..]].concat())
            }
            Write::MarkersEnd(_) => (WriteKind::Producer, vec![0]),
            Write::OffsetGaps(_) => (WriteKind::Producer, vec![1]),
        }
    }

    /// Whether the write removes the row of its key.
    pub fn is_gone(&self) -> bool {
        use Write::{Cursor, DeadGone, EpochGone, InboxGone, MovedGone, ProducerGone, RecentGone, SparseGone};
        match self {
            SparseGone(_) | EpochGone(_) | DeadGone(_) | ProducerGone(_) | MovedGone(_) => true,
            InboxGone(_) | RecentGone(_) | Write::TransactionGone(_) | Write::AbortedGone(_) => true,
            Cursor { row, .. } => row.value.is_none(),
            Write::Stream(row) => row.value.is_none(),
            _ => false,
        }
    }
}

/// The counters of a log: one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Raft index of the last applied entry, 0 before the first.
    pub applied_index: u64,
    /// Raft term of the last applied entry.
    pub applied_term: u64,
    /// Offset of the next record, which is the high watermark.
    pub next_offset: i64,
    /// Offset of the first record that may still be read.
    pub log_start: i64,
    /// Largest timestamp of any live batch ever, -1 before the first.
    pub max_timestamp: i64,
    /// Base offset of the first batch that has it, -1 before the first.
    pub max_timestamp_offset: i64,
    /// Bytes of all append and cursor entries ever, headers and dead batches included: what the log costs, moved
    /// records apart.
    pub log_bytes: u64,
    /// Batches ever that took no offset.
    pub dead_batches: u64,
    /// Chained over every applied entry: equal on all replicas at the same applied index.
    pub digest: u64,
}

impl Default for State {
    fn default() -> Self {
        State {
            applied_index: 0,
            applied_term: 0,
            next_offset: 0,
            log_start: 0,
            max_timestamp: NO_TIMESTAMP,
            max_timestamp_offset: -1,
            log_bytes: 0,
            dead_batches: 0,
            digest: 0,
        }
    }
}

/// A point of the sparse index: the state just before the entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sparse {
    /// Offset of the entry's first live record.
    pub base_offset: i64,
    /// Raft index of the entry.
    pub index: u64,
    /// Largest timestamp of all records before the entry.
    pub max_timestamp: i64,
    /// Bytes of append entries before this one, counted from the first entry ever.
    pub position: u64,
}

impl Columns<4> for Sparse {
    fn to_columns(self) -> [u64; 4] {
        [self.base_offset.cast_unsigned(), self.index, self.max_timestamp.cast_unsigned(), self.position]
    }

    fn from_columns(columns: [u64; 4]) -> Self {
        let [base_offset, index, max_timestamp, position] = columns;
        Sparse { base_offset: base_offset.cast_signed(), index, max_timestamp: max_timestamp.cast_signed(), position }
    }
}

/// A leader epoch (Raft term) and its first offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// Raft term.
    pub term: u64,
    /// Offset of the first record that a leader of this term could write.
    pub start_offset: i64,
}

/// A batch of an entry that took no offsets: `ordinal` counts the entry's batches from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeadBatch {
    /// Raft index of the entry.
    pub index: u64,
    /// Place in the entry.
    pub ordinal: u16,
}

/// A row that maps a range of offsets to the entry that holds its relocated records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    /// First offset of the range.
    pub from: i64,
    /// Offset after the range. A batch of the entry belongs to the range that holds its base offset.
    pub to: i64,
    /// Raft index of the entry.
    pub index: u64,
    /// Largest timestamp in the entry, -1 without any.
    pub max_timestamp: i64,
    /// Bytes of the entry.
    pub bytes: u64,
}

/// How far compaction has come: one row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clean {
    /// Records below this offset are relocated; the others are in their original entries.
    pub end: i64,
    /// The number of accepted relocations. Each relocation states the number that it expects, so a stale one is
    /// rejected.
    pub moves: u64,
    /// On a replica that started from a checkpoint: the entry that it must apply before it can read the earlier
    /// records.
    pub missing: Option<u64>,
}

/// A transaction that has records in this partition, and no marker yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    pub producer: ProducerEpoch,
    /// It may lie below the log start.
    pub first_offset: i64,
    pub begin: Begin,
    /// Of the entry that holds the first batch.
    pub leader_ts: i64,
}

/// The producer's batches from `first_offset` up to the marker are aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedTransaction {
    pub producer_id: i64,
    pub first_offset: i64,
    pub marker_offset: i64,
}
