//! The only handle that changes a store. Hands every change to the committer's queue in call order, and the tail cache
//! learns of it in the same step, so that a reader sees a log as if all queued changes were done.
//! Never blocks and never drops a change silently: each has its `Done`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use model::GroupId;
use model::command::Payload;
use model::planted::{self, Bug};
use tokio::sync::watch;

use crate::committer::{Change, Done, Queue};
use crate::engine::{Op, Table};
use crate::tail::{Edit, Tails};
use crate::{Closed, RowKind, Stats, keys};

/// One entry of one log. Cloning shares the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The Raft index. A log has no gaps.
    pub index: u64,
    /// Raft term of the leader that wrote it.
    pub term: u64,
    pub payload: Payload,
}

impl LogEntry {
    /// The size of the key and the value, before compression.
    pub(crate) fn uncompressed_bytes(&self) -> usize {
        keys::LOG_KEY_BYTES + self.payload.len()
    }

    /// The size of the entry in a cache, which holds both of its forms.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.uncompressed_bytes() + self.payload.compressed.as_ref().map_or(0, Bytes::len)
    }
}

/// One row of a group's tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub group: GroupId,
    pub kind: RowKind,
    /// The rest of the key; empty for a single-row kind.
    pub suffix: Bytes,
    /// The value; `None` deletes the row.
    pub value: Option<Bytes>,
}

impl Row {
    fn key(&self) -> Bytes {
        keys::meta(self.kind, self.group, &self.suffix)
    }
}

/// Writes to the store. When the last clone is dropped, the committer writes what is queued and ends.
#[derive(Clone)]
pub struct Writer {
    inner: Arc<Inner>,
}

struct Inner {
    queue: Arc<Queue>,
    tails: Arc<Tails>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.queue.end();
    }
}

impl Writer {
    pub(crate) fn new(queue: Arc<Queue>, tails: Arc<Tails>) -> Self {
        Writer { inner: Arc::new(Inner { queue, tails }) }
    }

    pub(crate) fn queue(&self) -> Arc<Queue> {
        self.inner.queue.clone()
    }

    /// Appends entries that follow the log's last index without a gap; an empty log takes any first index. If this
    /// returns true, the entries are readable at once and durable at `done`. Otherwise `done` gets the reason: the
    /// store is closed, or the entries do not fit, which leaves the store open.
    pub fn append(&self, group: GroupId, entries: Vec<LogEntry>, done: Done) -> bool {
        let Inner { queue, tails } = self.inner.as_ref();
        reject(tails.append(group, entries, queue, done))
    }

    /// Removes every entry above `index` (`None`: all). Durable at `done`.
    pub fn truncate_after(&self, group: GroupId, index: Option<u64>, done: Done) {
        let from = index.map_or(0, |index| index.saturating_add(1));
        let mut ops = vec![
            delete_range(Table::Log, keys::log_from(group, from), keys::log_end(group)),
            delete_range(
                Table::Meta,
                keys::meta(RowKind::Size, group, &from.to_be_bytes()),
                keys::meta_end(RowKind::Size, group),
            ),
        ];
        ops.retain(|_| !planted::is(Bug::DroppedTruncation));
        let freed = (Table::Log, keys::log_from(group, from), keys::log_end(group));
        let change = Change::Ops { ops, sync: true, reclaim: Some(freed) };
        self.edit(group, Edit::TruncateAfter(index), |_| change, done);
    }

    /// Atomically removes the entries up to and including `upto` and the checkpoints below it, and writes `rows`.
    /// Durable at `done` if one of the rows needs a sync (`RowKind::synced`).
    ///
    /// Each purge deletes from where the previous one ended, and the first purge of a process from index 0. Overlapping
    /// range deletions would cost RocksDB quadratic time in reads, flushes and the next start.
    pub fn purge(&self, group: GroupId, upto: u64, rows: Vec<Row>, done: Done) {
        self.purge_and_clear(group, upto, &[], rows, done);
    }

    /// Like [`Self::purge`], and in the same change deletes all the group's rows of the kinds in `cleared` before it
    /// writes `rows`.
    pub fn purge_and_clear(&self, group: GroupId, upto: u64, cleared: &[RowKind], rows: Vec<Row>, done: Done) {
        let behind = upto.saturating_add(1);
        let sync = must_sync(&rows);
        let change = |swept: u64| {
            let rows_between = |kind, from: u64, to: u64| {
                let key = |index: u64| keys::meta(kind, group, &index.to_be_bytes());
                delete_range(Table::Meta, key(from), key(to))
            };
            // The checkpoint that stands for the purged part stays until the next purge.
            let checkpoint = swept.saturating_sub(1);
            let mut ops = vec![
                delete_range(Table::Log, keys::log_from(group, swept), keys::log_from(group, behind)),
                rows_between(RowKind::Size, swept, behind),
                rows_between(RowKind::Checkpoint, checkpoint, upto),
                rows_between(RowKind::CheckpointChunk, checkpoint, upto),
            ];
            ops.extend(cleared.iter().map(|kind| delete_rows(*kind, group)));
            ops.extend(rows.into_iter().map(row_op));
            let freed = (Table::Log, keys::log_from(group, 0), keys::log_from(group, behind));
            Change::Ops { ops, sync, reclaim: Some(freed) }
        };
        self.edit(group, Edit::Purge(upto), change, done);
    }

    /// Writes rows atomically; `Reader` sees them at `done`. They are durable at `done` if one of them needs a sync
    /// (`RowKind::synced`), and otherwise with the next sync.
    pub fn put(&self, rows: Vec<Row>, done: Done) {
        let sync = must_sync(&rows);
        let ops = rows.into_iter().map(row_op).collect();
        reject(self.inner.queue.submit(Change::Ops { ops, sync, reclaim: None }, done).map(drop));
    }

    /// Like `put`, without a `Done`, for rows that a replay of the log makes again. Unless one of them needs a sync,
    /// they may wait behind later appends, until any other change or the shutdown, and for less than a second.
    pub fn put_deferred(&self, rows: Vec<Row>) {
        if must_sync(&rows) {
            return self.put(rows, Box::new(|_| {}));
        }
        self.inner.queue.defer(rows.into_iter().map(|row| (row.key(), row.value)));
    }

    /// Removes a group: its log and all its rows. Durable at `done`.
    pub fn destroy(&self, group: GroupId, done: Done) {
        let from = keys::log_from(group, 0);
        let to = keys::log_end(group);
        let mut ops = vec![delete_range(Table::Log, from.clone(), to.clone())];
        ops.extend(RowKind::OF_GROUP.iter().map(|kind| delete_rows(*kind, group)));
        ops.push(delete_range(Table::Meta, keys::derived(group, &[]), keys::derived_end(group)));
        let change = Change::Ops { ops, sync: true, reclaim: Some((Table::Log, from, to)) };
        self.edit(group, Edit::Destroy, |_| change, done);
    }

    /// Bytes submitted and not yet completed. Callers apply backpressure before they propose or read more.
    pub fn queued_bytes(&self) -> usize {
        self.inner.queue.queued_bytes()
    }

    /// Waits until fewer than `limit` bytes are queued (at once when closed).
    pub async fn below(&self, limit: usize) {
        self.inner.queue.below(limit).await;
    }

    /// Tells when and why the store stopped taking writes: the node must stop, never retry.
    pub fn closed(&self) -> watch::Receiver<Option<Closed>> {
        self.inner.queue.closed()
    }

    /// Counts the bytes that a leader proposes. `Reader::entries_aside` shortens its pauses to outpace the producers.
    pub fn proposed(&self, bytes: usize) {
        self.inner.queue.stats.proposed_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Counters of this store.
    pub fn stats(&self) -> Arc<Stats> {
        self.inner.queue.stats.clone()
    }

    fn edit(&self, group: GroupId, edit: Edit, change: impl FnOnce(u64) -> Change, done: Done) {
        let Inner { queue, tails } = self.inner.as_ref();
        reject(tails.edit(group, edit, change, queue, done));
    }
}

/// Completes a rejected submission, outside all locks. Returns whether the submission was accepted.
fn reject(submitted: Result<(), (Done, Closed)>) -> bool {
    submitted.map_err(|(done, closed)| done(Err(closed))).is_ok()
}

fn must_sync(rows: &[Row]) -> bool {
    rows.iter().any(|row| row.kind.synced() && !(row.kind == RowKind::Vote && planted::is(Bug::VoteNotSynced)))
}

fn row_op(row: Row) -> Op {
    Op::row(row.key(), row.value)
}

fn delete_rows(kind: RowKind, group: GroupId) -> Op {
    delete_range(Table::Meta, keys::meta(kind, group, &[]), keys::meta_end(kind, group))
}

fn delete_range(table: Table, from: Bytes, to: Bytes) -> Op {
    Op::DeleteRange { table, from, to }
}
