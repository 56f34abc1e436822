//! openraft's state machine over `model`'s machines.
//! Invariants: a partition stores the rows of a run of entries and the applied id in one put, queued before the replies
//! go out, and recovers from these rows. A controller or coordinator recovers from its snapshot and the log.
//! Apply must never panic on replicated bytes, wait for a sync, or hold the lock across an await.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use model::limits::SNAPSHOT_BYTES_MAX;
use model::machine::WriteKind;
use model::partition::{Checkpoint, Mark, PartitionMachine};
use model::planted::{self, Bug};
use model::{Effect, GroupId, Out, Reply, Write};
use openraft::storage::{EntryResponder, RaftStateMachine};
use storage::{LogEntry, Reader, Row, RowKind, Writer, codec};
use tokio::sync::watch;

use crate::log_store::{awaited, failed, purge_mark, settled};
use crate::machine::Machine;
use crate::published::{Published, State};
use crate::recovery::{AppliedRow, PARTITION_ROWS, STATE_BYTES_MAX, recover_partition};
use crate::settings::FRAME_BYTES;
use crate::snapshot::checkpoint::{self, Checkpoints};
use crate::snapshot::{SnapshotBuilder, Snapshots, Source};
use crate::types::{
    EntryPayload, LogId, Position, SetMembers, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, invalid,
    to_payload,
};
use crate::{Effects, Kind, quarantine, read_ahead};

/// Entries applied under one lock and stored in one batch.
const RUN_ENTRIES: usize = 256;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The state machine of one group.
pub(crate) struct StateMachine {
    group: GroupId,
    snapshots: Snapshots,
    published: Arc<Published>,
    effects: Option<Effects>,
}

impl StateMachine {
    /// Recovers the group's machine.
    ///
    /// # Errors
    /// `InvalidData` when the rows contradict each other: quarantine the replica.
    pub(crate) async fn open(
        group: GroupId,
        kind: Kind,
        writer: Writer,
        reader: Reader,
        effects: Option<Effects>,
    ) -> io::Result<Self> {
        let state = match kind {
            Kind::Partition => *recover_partition(group, &reader).await?,
            Kind::Controller => State::new(Machine::Controller(Box::default())),
            Kind::Coordinator => State::new(Machine::Coordinator(Box::default())),
        };
        let (_writes, ended) = watch::channel(());
        let snapshots = Snapshots { group, writer, reader, _writes };
        let published = Arc::new(Published::new(state, ended));
        Ok(StateMachine { group, snapshots, published, effects })
    }

    pub(crate) fn published(&self) -> Arc<Published> {
        self.published.clone()
    }

    /// Applies a run of entries, stores the changed rows, publishes the applied index and sends the replies.
    ///
    /// # Errors
    /// `InvalidData` when the log differs from the leader's or an entry is unknown. Nothing of the run is stored or
    /// answered.
    pub(crate) fn apply_run(&self, run: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let mut out = Out::default();
        let mut replies = Vec::with_capacity(run.len());
        let mut state = self.published.write();
        let mut bytes = 0;
        let mut rows = Vec::new();
        for (entry, responder) in run {
            if let EntryPayload::Membership(membership) = &entry.payload {
                state.members = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            let payload = to_payload(entry.payload);
            bytes += payload.len() as u64;
            let leader_ts = payload.header().map_or(0, |header| header.leader_ts);
            let reply = state.machine.apply(entry.log_id, leader_ts, &payload, &mut out);
            let reply = self.published.understood(self.group, reply)?;
            state.last = Some(entry.log_id);
            rows.extend(state.checkpoint(self.group, leader_ts, &reply, &mut out));
            replies.push((responder, reply));
            self.check_digest(&state)?;
            if state.digests.is_due_at(entry.log_id.index)
                && let Some(digest) = state.state_digest()
            {
                state.digests.add(digest);
            }
        }
        if state.deadlines.follow(&out.writes) {
            self.published.deadline_news.notify_one();
        }
        let last = state.last;
        if let Machine::Partition(_) = state.machine {
            self.store(&out.writes, rows, last, &state.members);
        } else {
            self.published.count(bytes);
        }
        let freed = |reply: &Reply| matches!(reply, Reply::LogStart(_) | Reply::Relocated(true));
        // The commands and limits of a stream move the log start too, with replies of their own.
        let is_trimmed = out.effects.iter().any(|effect| matches!(effect, Effect::LogStart(_)));
        if (is_trimmed || replies.iter().any(|(_, reply)| freed(reply)) || planted::is(Bug::PurgePastReader))
            && state.purge_target(state.checkpoints.base()).is_some()
        {
            self.published.snapshot_due.notify_one();
        }
        drop(state);
        self.published.publish_applied(last);
        for (responder, reply) in replies {
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        self.announce(&out.effects);
        Ok(())
    }

    /// Records the digest after an entry, and compares it with the leader's digest for that entry.
    fn check_digest(&self, state: &State) -> io::Result<()> {
        let difference = {
            let mut digests = self.published.digests();
            digests.here = state.digest();
            digests.check()
        };
        let Some(difference) = difference else { return Ok(()) };
        if self.published.set_quarantined(&difference) {
            quarantine::store(&self.snapshots.writer, self.group, &difference);
        }
        Err(invalid("log", difference))
    }

    fn announce(&self, effects: &[Effect]) {
        if let (Some(sink), false) = (&self.effects, effects.is_empty()) {
            sink(self.group, effects);
        }
    }

    /// Stores the whole run in one put. Of a row that the run wrote several times, only the last value is stored.
    fn store(&self, writes: &[Write], mut rows: Vec<Row>, last: Option<LogId>, members: &StoredMembership) {
        let mut stored = BTreeSet::new();
        rows.extend(writes.iter().rev().filter(|write| stored.insert(write.key())).map(|write| self.row(write)));
        let skipped = planted::is(Bug::TablesAheadOfApplied) && last.is_some_and(|last| last.index % 4 != 0);
        if !skipped {
            rows.push(self.applied_row(last, members));
        }
        self.snapshots.writer.put_deferred(rows);
    }

    fn row(&self, write: &Write) -> Row {
        let (kind, key) = write.key();
        let kind = match kind {
            WriteKind::State => RowKind::State,
            WriteKind::Sparse => RowKind::Sparse,
            WriteKind::Epoch => RowKind::Epoch,
            WriteKind::Dead => RowKind::Dead,
            WriteKind::Producer => RowKind::Producer,
            WriteKind::Moved => RowKind::Moved,
            WriteKind::Clean => RowKind::Clean,
            WriteKind::Cursor => RowKind::Cursor,
            WriteKind::Inbox => RowKind::Inbox,
            WriteKind::Recent => RowKind::Recent,
        };
        let value = (!write.is_gone()).then(|| codec::encode(write));
        Row { group: self.group, kind, suffix: Bytes::from(key), value }
    }

    fn applied_row(&self, last: Option<LogId>, members: &StoredMembership) -> Row {
        let row = AppliedRow { last: last.as_ref().map(Position::from), members: SetMembers::from(members) };
        Row { group: self.group, kind: RowKind::Applied, suffix: Bytes::new(), value: Some(codec::encode(&row)) }
    }

    /// The source of the next snapshot. For a partition that is the newest checkpoint that the log can be purged to, if
    /// any.
    fn due(&self) -> Option<Source> {
        let mut state = self.published.write();
        if !matches!(state.machine, Machine::Partition(_)) {
            drop(state);
            return Some(self.now());
        }
        let index = state.purge_target(None)?;
        state.checkpoints.choose(index);
        Some(Source::Checkpoint { index, covered: state.last.map_or(0, |last| last.index) })
    }

    /// Whether the snapshot is small enough to be sent to other nodes. If not, reports that the log cannot be purged.
    fn can_be_read(&self, source: &Source) -> bool {
        let bytes = match source {
            Source::New(_, data) => data.len(),
            Source::Checkpoint { .. } => 0,
        };
        let fits = bytes <= SNAPSHOT_BYTES_MAX;
        self.published.set_outgrown(if fits { 0 } else { bytes as u64 });
        if !fits {
            let group = self.group;
            tracing::error!(%group, bytes, SNAPSHOT_BYTES_MAX, "the state is too large for a snapshot: the log grows until something is deleted");
        }
        fits
    }

    /// Encodes the current state.
    fn now(&self) -> Source {
        let state = self.published.read();
        let data = match &state.machine {
            Machine::Partition(machine) => {
                let checkpoint = codec::encode(&machine.clone().checkpoint(0, &mut Out::default()));
                checkpoint::encode_snapshot(machine.applied().0, &checkpoint)
            }
            whole => whole.encode_whole().expect("every machine but a partition is encoded whole"),
        };
        self.published.restart_count();
        Source::New(SnapshotMeta { last_log_id: state.last, last_membership: state.members.clone() }, data)
    }

    /// The current state of a running controller or coordinator. A follower gets it if the stored snapshot is
    /// unreadable.
    fn snapshot_in_memory(&self) -> Option<Snapshot> {
        let state = self.published.read();
        let meta = SnapshotMeta { last_log_id: Some(state.last?), last_membership: state.members.clone() };
        Some(Snapshot { meta, snapshot: state.machine.encode_whole()? })
    }

    /// The tables in which the partition has rows. Only those are cleared, because each range deletion slows down
    /// RocksDB's reads until the next flush.
    fn used_tables(&self) -> io::Result<Vec<RowKind>> {
        let mut used = Vec::new();
        for kind in PARTITION_ROWS {
            let first = self.snapshots.reader.rows_from(self.group, kind, &[], 1).map_err(|error| failed(&error))?;
            if !first.is_empty() {
                used.push(kind);
            }
        }
        Ok(used)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.published.read();
        Ok((state.last, state.members.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut runs = entries.ready_chunks(RUN_ENTRIES);
        while let Some(run) = runs.next().await {
            let mut waiting = run.into_iter().collect::<io::Result<Vec<_>>>()?;
            while !waiting.is_empty() {
                let loaded = read_ahead::take_loaded(&mut waiting, |indexes| self.read_entries(indexes)).await?;
                let _applying = self.published.applying.lock().await;
                self.apply_run(loaded)?;
            }
        }
        Ok(())
    }

    /// Unless openraft forces it, postpones a snapshot that is too large, and that of a partition without a checkpoint
    /// to purge to.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        let insists = force || planted::is(Bug::PurgeByDefault);
        let source = self.due().or_else(|| insists.then(|| self.now()))?;
        // openraft forces a snapshot only when the log is already purged, so nothing else can take its place.
        if !self.can_be_read(&source) && !force {
            return None;
        }
        Some(SnapshotBuilder { snapshots: self.snapshots.clone(), source })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { snapshots: self.snapshots.clone(), source: self.now() }
    }

    /// Writes one atomic change. For a partition it holds the rows, the applied id, the checkpoint and the purge below
    /// it.
    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> Result<(), io::Error> {
        let kind = self.published.kind();
        let state = match kind {
            Kind::Partition => self.install_partition(meta, snapshot).await?,
            Kind::Controller | Kind::Coordinator => self.install_whole(kind, meta, snapshot).await?,
        };
        self.published.digests().here = state.digest();
        *self.published.write() = state;
        self.published.deadline_news.notify_one();
        self.published.publish_applied(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let base = |machine: &PartitionMachine, checkpoints: &Checkpoints| {
            checkpoints.base().map(|index| (index, machine.applied().0))
        };
        match self.published.with_checkpoints(base).flatten() {
            Some((index, covered)) => {
                // The checkpoint's rows may still be queued.
                settled(&self.snapshots.writer).await?;
                checkpoint::read(&self.snapshots.reader, self.group, index, covered).map(Some)
            }
            None => {
                let stored = crate::snapshot::read(&self.snapshots.reader, self.group);
                let snapshot = stored.or_else(|error| self.snapshot_in_memory().map(Some).ok_or(error))?;
                if let Some(bytes) =
                    snapshot.as_ref().map(|one| one.snapshot.len()).filter(|len| *len > SNAPSHOT_BYTES_MAX)
                {
                    let group = self.group;
                    tracing::error!(
                        %group,
                        bytes,
                        "the snapshot is too large to send to other nodes: replicas that need it cannot catch up"
                    );
                }
                Ok(snapshot)
            }
        }
    }
}

impl StateMachine {
    async fn read_entries(&self, indexes: Range<u64>) -> io::Result<Vec<LogEntry>> {
        let entries = self.snapshots.reader.entries(self.group, indexes.start, indexes.end, FRAME_BYTES).await;
        entries.map_err(|error| failed(&error))
    }

    async fn install_whole(&self, kind: Kind, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<State> {
        let mut rows = crate::snapshot::rows(self.group, meta, snapshot.clone());
        let machine = Machine::decode_whole(kind, &snapshot)?;
        let (done, wait) = awaited();
        let log_end = self.snapshots.reader.last(self.group).map_err(|error| failed(&error))?;
        match meta.last_log_id.zip(log_end) {
            // openraft purges in a later write. After a crash between the two, it would not notice the gap behind a log
            // that ends in a later term than the snapshot.
            Some((last, (end_index, _))) if end_index < last.index => {
                rows.push(purge_mark(self.group, &last));
                self.snapshots.writer.purge(self.group, last.index, rows, done);
            }
            _ => self.snapshots.writer.put(rows, done),
        }
        wait.await?;
        Ok(State { last: meta.last_log_id, members: meta.last_membership.clone(), ..State::new(machine) })
    }

    async fn install_partition(&self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<State> {
        let last = meta.last_log_id.ok_or_else(|| invalid("snapshot", "the last log id is missing"))?;
        let (covered, snapshot) = checkpoint::decode_snapshot(snapshot)?;
        let checkpoint: Checkpoint =
            codec::decode(&snapshot, STATE_BYTES_MAX).map_err(|error| invalid("snapshot", error))?;
        let state = checkpoint.state().copied().unwrap_or_default();
        let leader_ts = checkpoint.leader_ts;
        if (state.applied_index, state.applied_term) != (last.index, last.leader_id.term) {
            return Err(invalid("snapshot", format_args!("ends at index {}, expected {last}", state.applied_index)));
        }
        let machine = PartitionMachine::from_checkpoint(checkpoint, covered);
        let machine = machine.map_err(|id| invalid("snapshot", format_args!("invariant {} is violated", id.name())))?;
        let members = meta.last_membership.clone();
        let mark = Mark::of(&state, leader_ts);
        // Rows of earlier entries may still be queued. `used_tables` must see them, or they would survive the snapshot.
        settled(&self.snapshots.writer).await?;
        let cleared = self.used_tables()?;
        let mut rows: Vec<Row> = machine.rows().iter().map(|write| self.row(write)).collect();
        rows.push(self.applied_row(meta.last_log_id, &members));
        rows.extend(checkpoint::rows(self.group, mark, &members, snapshot.clone()));
        rows.push(purge_mark(self.group, &last));
        let (done, wait) = awaited();
        self.snapshots.writer.purge_and_clear(self.group, last.index, &cleared, rows, done);
        wait.await?;
        let segment = self.published.read().checkpoints.segment;
        let checkpoints = Checkpoints::installed(mark, snapshot.len() as u64, segment);
        Ok(State { last: Some(last), members, checkpoints, ..State::new(Machine::Partition(Box::new(machine))) })
    }
}
