//! openraft's log storage over `storage`: the log of one group, its vote, its commit mark.
//! Invariants: everything goes through the one committer, in call order; entries are readable when `append` returns;
//! a vote is durable before it counts. The purge mark and the purge are one change, so no crash can show a hole.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use model::{GroupId, ReplicaId};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use parking_lot::Mutex;
use storage::{Closed, Done, Reader, Row, RowKind, Writer, codec};
use tokio::sync::{Notify, oneshot, watch};

use crate::Error;
use crate::fairness::LogWatch;
use crate::read_ahead::ReadAhead;
use crate::settings::FRAME_BYTES;
use crate::types::{
    Ballot, Entry, EntryPayload, LogId, Membership, Position, SMALL_BYTES_MAX, TypeConfig, Vote, from_stored, invalid,
    to_stored,
};

/// How long replication waits before it reads a damaged entry again. Each attempt ends with a heartbeat, so this must
/// exceed a lease and an election timeout together. Otherwise no election could follow a resignation.
const DAMAGE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The log of one group. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    group: GroupId,
    writer: Writer,
    reader: Reader,
    marks: Arc<Mutex<Marks>>,
    watch: Option<LogWatch>,
    /// The applied index of the group's state machine.
    applied: Option<watch::Receiver<u64>>,
    members_written: Arc<Notify>,
}

/// The small rows of the group, as last written.
#[derive(Clone, Copy, Debug, Default)]
struct Marks {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
}

/// Reads the term of a replica's stored vote. The term is readable before the replica acts on that vote.
pub(crate) struct StoredTerm(Arc<Mutex<Marks>>);

impl StoredTerm {
    pub(crate) fn get(&self) -> Option<u64> {
        self.0.lock().vote.map(|vote| vote.leader_id.term)
    }
}

pub(crate) fn closed(why: &Closed) -> io::Error {
    io::Error::other(why.to_string())
}

/// Maps corrupt data to `InvalidData`, which quarantines the replica, and device failures to `Other`.
pub(crate) fn failed(error: &storage::Error) -> io::Error {
    let kind = match error {
        storage::Error::Corrupt(_) | storage::Error::Broken { .. } | storage::Error::Decode(_) => {
            io::ErrorKind::InvalidData
        }
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error.to_string())
}

/// A `Done` that ignores the result. An error closes the committer, so the next append reports it.
pub(crate) fn unwatched() -> Done {
    Box::new(|_| {})
}

/// Waits until all submitted writes are done.
pub(crate) async fn settled(writer: &Writer) -> io::Result<()> {
    let (done, wait) = awaited();
    writer.put(Vec::new(), done);
    wait.await
}

/// A `Done`, and a future for its result.
pub(crate) fn awaited() -> (Done, impl Future<Output = io::Result<()>> + Send) {
    let (sender, receiver) = oneshot::channel();
    let done: Done = Box::new(move |result| {
        sender.send(result).ok();
    });
    let wait = async move {
        match receiver.await {
            Ok(result) => result.map_err(|why| closed(&why)),
            Err(_) => Err(io::Error::other("the storage writer has stopped")),
        }
    };
    (done, wait)
}

fn decode_row<T: serde::de::DeserializeOwned>(row: Option<Bytes>, what: &str) -> io::Result<Option<T>> {
    row.map(|bytes| codec::decode(&bytes, SMALL_BYTES_MAX).map_err(|error| invalid(what, error))).transpose()
}

impl LogStore {
    /// Reads the group's marks. May block on the device.
    pub(crate) fn open(group: GroupId, writer: Writer, reader: Reader) -> io::Result<Self> {
        let row = |kind| reader.row(group, kind).map_err(|error| failed(&error));
        let vote: Option<Ballot> = decode_row(row(RowKind::Vote)?, "vote")?;
        let committed: Option<Position> = decode_row(row(RowKind::Committed)?, "committed")?;
        let purged: Option<Position> = decode_row(row(RowKind::Purged)?, "purged")?;
        let marks = Marks {
            vote: vote.map(Vote::from),
            committed: committed.map(LogId::from),
            purged: purged.map(LogId::from),
        };
        let marks = Arc::new(Mutex::new(marks));
        Ok(LogStore { group, writer, reader, marks, watch: None, applied: None, members_written: Arc::default() })
    }

    pub(crate) fn watched(self, watch: Option<LogWatch>) -> Self {
        Self { watch, ..self }
    }

    /// Reads a range for the state machine only when `applied` has reached the range.
    pub(crate) fn paced_by(self, applied: watch::Receiver<u64>) -> Self {
        Self { applied: Some(applied), ..self }
    }

    /// Is notified of each write that can change the members: a membership entry, a truncation, and the purge that
    /// follows the installation of a snapshot.
    pub(crate) fn members_written(&self) -> Arc<Notify> {
        self.members_written.clone()
    }

    pub(crate) fn stored_term(&self) -> StoredTerm {
        StoredTerm(self.marks.clone())
    }

    fn marks(&self) -> Marks {
        *self.marks.lock()
    }

    fn set_marks(&self, set: impl FnOnce(&mut Marks)) {
        set(&mut self.marks.lock());
    }

    fn row(&self, kind: RowKind, value: Bytes) -> Row {
        Row { group: self.group, kind, suffix: Bytes::new(), value: Some(value) }
    }

    /// Term and leader of the stored vote, if that vote is committed.
    pub(crate) fn leader(&self) -> Option<(u64, ReplicaId)> {
        let vote = self.marks().vote.filter(|vote| vote.committed);
        vote.map(|vote| (vote.leader_id.term, vote.leader_id.voted_for))
    }

    /// The last entry that was purged.
    pub(crate) fn purged(&self) -> Option<u64> {
        self.marks().purged.map(|purged| purged.index)
    }

    /// The error for a replica that openraft failed to start. If damaged data was the cause, every restart would
    /// fail too, so the replica is quarantined and can be rebuilt.
    pub(crate) fn start_error(&self, reason: String) -> Error {
        let group = self.group;
        if self.is_damaged() { Error::Quarantined { group, reason } } else { Error::Stopped { group, reason } }
    }

    fn is_damaged(&self) -> bool {
        self.reader.damage().reason(self.group).is_some()
    }

    /// Whether nothing was ever written for this replica.
    pub(crate) fn is_new(&self) -> io::Result<bool> {
        let marks = self.marks();
        Ok(marks.vote.is_none() && marks.purged.is_none() && self.last()?.is_none())
    }

    /// Writes the founding membership into an empty log. openraft's `initialize` does the same but rejects a replica
    /// that has voted: if the candidate then died before replicating, the group would have no members.
    pub(crate) async fn found(&self, founders: &[ReplicaId]) -> io::Result<()> {
        if self.last()?.is_some() {
            return Ok(());
        }
        let members: BTreeSet<ReplicaId> = founders.iter().copied().collect();
        let membership = Membership::new_with_defaults(vec![members], []);
        let payload = EntryPayload::Membership(membership);
        let first = Entry::new(LogId::from(Position { term: 0, index: 0 }), payload);
        let (done, wait) = awaited();
        self.writer.append(self.group, vec![to_stored(first)], done);
        wait.await
    }

    /// The last log id, or the purge mark if nothing is left.
    pub(crate) fn last(&self) -> io::Result<Option<LogId>> {
        let last = self.reader.last(self.group).map_err(|error| failed(&error))?;
        let last = last.map(|(index, term)| LogId::from(Position { term, index }));
        let purged = self.marks().purged;
        match (last, purged) {
            (Some(last), Some(purged)) if last.index <= purged.index => Ok(Some(purged)),
            (None, purged) => Ok(purged),
            (last, _) => Ok(last),
        }
    }

    /// Entries from `from` on, until `to` (exclusive) or `bytes` is reached; at least one if there is one.
    async fn read(&self, from: u64, to: u64, bytes: usize) -> io::Result<Vec<Entry>> {
        let first = self.marks().purged.map_or(0, |purged| purged.index + 1);
        let from = from.max(first);
        if from >= to {
            return Ok(Vec::new());
        }
        let entries = self.reader.entries(self.group, from, to, bytes).await;
        entries.map_err(|error| failed(&error))?.into_iter().map(from_stored).collect()
    }

    /// Reads entries one at a time, up to the first unreadable one. A follower then gets as far as this replica can
    /// take it, so leaders that are damaged at different entries can fill the follower together.
    async fn read_until_damage(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in from..to {
            let read = self.reader.entries(self.group, index, index + 1, 0).await;
            let Some(entry) = read.unwrap_or_default().pop() else { break };
            bytes += entry.payload.len();
            entries.push(from_stored(entry)?);
            if bytes >= FRAME_BYTES {
                break;
            }
        }
        Ok(entries)
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (mut from, to) = bounds(&range);
        let mut all = Vec::new();
        while from < to {
            let some = self.read(from, to, FRAME_BYTES).await?;
            let Some(last) = some.last() else { break };
            from = last.log_id.index + 1;
            all.extend(some);
        }
        Ok(all)
    }

    /// Reads a committed range for the state machine, the only user of this method. `read_ahead` bounds its memory.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (from, to) = bounds(&range);
        if let Some(applied) = &mut self.applied {
            // Otherwise openraft would read up to 1,024 ranges while apply is paused. An error means that the state
            // machine is gone.
            drop(applied.wait_for(|applied| applied + 1 >= from).await);
        }

        let start = (&*self, from, VecDeque::new());
        let entries = futures::stream::try_unfold(start, move |(store, mut from, mut ready)| async move {
            if ready.is_empty() && from < to {
                ready = VecDeque::from(store.read(from, to, FRAME_BYTES).await?);
            }
            let next: Option<Entry> = ready.pop_front();
            from = next.as_ref().map_or(to, |entry| entry.log_id.index + 1);
            Ok(next.map(|entry| (entry, (store, from, ready))))
        });
        let mut read_ahead = ReadAhead::default();
        Box::pin(entries.map_ok(move |entry| read_ahead.admit(entry)))
    }

    /// Reads for replication, the only user of this method. An error would stop the whole replica, although damage
    /// affects only the followers that need those entries. After an empty result, openraft tries again.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let read = self.read(start, end, FRAME_BYTES).await;
        if read.is_ok() || !self.is_damaged() {
            return read;
        }

        let readable = self.read_until_damage(start, end).await?;
        if readable.is_empty() {
            tokio::time::sleep(DAMAGE_RETRY_DELAY).await;
        }
        Ok(readable)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.marks().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState { last_purged_log_id: self.marks().purged, last_log_id: self.last()? })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (done, wait) = awaited();
        self.writer.put(vec![self.row(RowKind::Vote, codec::encode(&Ballot::from(vote)))], done);
        wait.await?;
        self.set_marks(|marks| marks.vote = Some(*vote));
        Ok(())
    }

    /// The commit index is only a hint. It is queued after the entries that it covers, and is therefore never ahead of
    /// the log. No entry may overtake the controller's, or a node could start with logs that its image does not know.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = &committed {
            let rows = vec![self.row(RowKind::Committed, codec::encode(&Position::from(id)))];
            match self.group {
                GroupId::CONTROLLER => self.writer.put(rows, unwatched()),
                _ => self.writer.put_deferred(rows),
            }
        }
        self.set_marks(|marks| marks.committed = committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.marks().committed)
    }

    /// Fails at once if the store rejects the entries: openraft may read and apply them as soon as this returns, before
    /// `callback` reports the rejection.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let report_members = |entry: &Entry| {
            if matches!(entry.payload, EntryPayload::Membership(_)) {
                self.members_written.notify_one();
            }
        };
        let entries: Vec<_> = entries.into_iter().inspect(report_members).map(to_stored).collect();
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        let note_durable = self.watch.as_mut().and_then(|watch| watch.begin(bytes));
        let done: Done = Box::new(move |result| {
            if let Some(note_durable) = note_durable {
                note_durable();
            }
            callback.io_completed(result.map_err(|why| closed(&why)));
        });
        let taken = self.writer.append(self.group, entries, done);
        taken.then_some(()).ok_or_else(|| io::Error::other("the storage engine rejected the log entries"))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.writer.truncate_after(self.group, last_log_id.map(|id| id.index), unwatched());
        self.members_written.notify_one();
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.writer.purge(self.group, log_id.index, vec![purge_mark(self.group, &log_id)], unwatched());
        self.set_marks(|marks| marks.purged = Some(log_id));
        self.members_written.notify_one();
        Ok(())
    }
}

/// The row that stores the last purged log id.
pub(crate) fn purge_mark(group: GroupId, last: &LogId) -> Row {
    let value = Some(codec::encode(&Position::from(last)));
    Row { group, kind: RowKind::Purged, suffix: Bytes::new(), value }
}
