//! Rewrites replicas outside of Raft, to recover from a lost majority (ADR 066).
//!
//! Each method closes the group if it is open, and leaves it closed. The caller must have stopped the group's actor.
//! Invariants: a crash leaves a replica as it was or fully rewritten, except that its term may have risen. Everything
//! but the recovery record and the caller's entries is stored in the forms that Raft itself writes, so every storage
//! level allows it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use model::command::Payload;
use model::controller::Image;
use model::controller::recovery::{ForcedReplica, INDEXES_SKIPPED, Installation, RecoveryRecord};
use model::coordinator::transaction::TransactionState;
use model::{GroupId, ReplicaId};
use openraft::storage::RaftLogStorage;
use storage::{LogEntry, Reader, Row, RowKind, codec};

use super::{Inner, RaftGroups, Reservation};
use crate::backup::new_log_start;
use crate::log_store::{LogStore, awaited, purge_mark, settled};
use crate::machine::Machine;
use crate::snapshot::shard_codec;
use crate::state_machine::StateMachine;
use crate::types::{
    Ballot, EntryPayload, LogId, Membership, Position, SnapshotMeta, StoredMembership, invalid, log_id, to_payload,
};
use crate::{Error, Kind, owner, recovery_record, snapshot, stored};

impl RaftGroups {
    /// What this node has stored about recoveries. May block on the device.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn recovery_record(&self) -> io::Result<RecoveryRecord> {
        recovery_record::read(&self.inner.reader)
    }

    /// The metadata that the controller's replica would have after opening, for a node that is frozen.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn committed_image(&self) -> io::Result<Arc<Image>> {
        stored::committed_image(&self.inner.reader).await
    }

    /// Keeps the controller's replica from opening until [`Self::install_metadata`], also after a restart. Otherwise
    /// some survivors could continue the old log beside the recovered one.
    ///
    /// # Errors
    /// The disk fails, or the group is opening or closing.
    pub async fn freeze_controller(&self, token: u64) -> io::Result<()> {
        let _reservation = self.reserve_closed(GroupId::CONTROLLER).await?;
        let record = RecoveryRecord { token: Some(token), is_frozen: true, ..self.recovery_record()? };
        self.put(recovery_record::row(&record)).await
    }

    /// Replaces the log of the controller's `replica` with a snapshot of `metadata`, and ends the freeze.
    ///
    /// # Errors
    /// The disk fails, or the replica is not frozen or is newer than the snapshot.
    pub async fn install_metadata(
        &self,
        replica: ReplicaId,
        installation: Installation,
        metadata: Bytes,
    ) -> io::Result<()> {
        let group = GroupId::CONTROLLER;
        let _reservation = self.reserve_closed(group).await?;
        let RecoveryRecord { token, is_frozen: true, .. } = self.recovery_record()? else {
            return Err(io::Error::other("the controller replica is not frozen"));
        };
        let Installation { last, voters, learners, forced, emptied, unknown } = installation;
        self.open_log(group, last.term)?;

        let record = RecoveryRecord { token, is_frozen: false, forced, emptied, unknown };
        let membership = Membership::new_with_defaults(vec![voters], learners);
        let mut rows = snapshot_rows(group, replica, log_id(last.term, last.index), membership, metadata);
        rows.push(recovery_record::row(&record));
        self.replace_log(group, last.index, rows).await
    }

    /// Makes a replica the only voter of its group, and commits its whole log. A replica that does not exist yet starts
    /// with an empty log. A quarantine ends, because this replica is the best copy that is left. A partition gets the
    /// entries of `gap` before any leader can append. Returns the transactional ids whose open transactions a
    /// coordinator shard has aborted.
    ///
    /// # Errors
    /// The disk fails, the replica cannot be read, or its term is not below `forced.term`.
    pub async fn force(&self, forced: ForcedReplica, kind: Kind, gap: Vec<Payload>) -> io::Result<Vec<String>> {
        let _reservation = self.reserve_closed(forced.group).await?;
        let Inner { writer, reader, .. } = &*self.inner;
        owner::claim(writer, reader, forced.group, forced.replica).await.map_err(io::Error::other)?;

        let log = self.open_log(forced.group, forced.term)?;
        match kind {
            Kind::Partition => self.force_partition(forced, log, gap).await.map(|()| Vec::new()),
            Kind::Coordinator => self.force_shard(forced, log).await,
            Kind::Controller => Err(io::Error::other("the controller is recovered by installing its metadata")),
        }
    }

    /// Records that the recovery is complete.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn finish_recovery(&self) -> io::Result<()> {
        let record = RecoveryRecord { unknown: self.recovery_record()?.unknown, ..RecoveryRecord::default() };
        self.put(recovery_record::row(&record)).await
    }

    /// Appends a membership entry, because the log of a partition is its data and must stay.
    async fn force_partition(&self, forced: ForcedReplica, mut log: LogStore, gap: Vec<Payload>) -> io::Result<()> {
        let ForcedReplica { group, replica, term } = forced;
        let Inner { writer, reader, .. } = &*self.inner;
        let machine = StateMachine::open(group, Kind::Partition, writer.clone(), reader.clone(), None).await?;

        // The vote comes first, because no entry may have a higher term than the vote.
        log.save_vote(&vote_after(term, replica).into()).await?;
        log.found(&[replica]).await?;
        let last = log.last()?.map_or(0, |last| last.index);

        // A replica that was still catching up will never get the entries that replace its missing records.
        let mut payloads = Vec::new();
        let complete_at = machine.published().partition(|partition| partition.clean().missing).flatten();
        if complete_at.is_some_and(|index| index > last) {
            payloads.extend(new_log_start(&machine));
        }
        payloads.extend(gap);
        payloads.push(to_payload(EntryPayload::Membership(only_voter(replica))));

        let entries = (last + 1..).zip(payloads).map(|(index, payload)| LogEntry { index, term, payload }).collect();
        let (done, wait) = awaited();
        writer.append(group, entries, done);
        wait.await?;
        self.put(row(group, RowKind::Verdict, None)).await
    }

    /// Rewrites a shard as a restore does. Producers may know later epochs and transactions than the shard does, so
    /// open transactions abort, and every transactional id needs a new producer id.
    async fn force_shard(&self, forced: ForcedReplica, log: LogStore) -> io::Result<Vec<String>> {
        let ForcedReplica { group, replica, term } = forced;
        let machine = stored::replay(&self.inner.reader, group, Kind::Coordinator, u64::MAX).await?;
        let Machine::Coordinator(mut shard) = machine else { return Err(invalid("snapshot", "expected a shard")) };

        let mut aborted = Vec::new();
        for (id, transaction) in shard.transactions() {
            if transaction.state == TransactionState::Ongoing {
                aborted.push(id.clone());
            }
        }
        shard.restore_transactions();

        let index = log.last()?.map_or(0, |last| last.index) + INDEXES_SKIPPED;
        let rows = snapshot_rows(group, replica, log_id(term, index), only_voter(replica), shard_codec::encode(&shard));
        self.replace_log(group, index, rows).await?;
        Ok(aborted)
    }

    async fn reserve_closed(&self, group: GroupId) -> io::Result<Reservation<'_>> {
        let reservation = match self.shut_down(group).await {
            Err(Error::NotOpen(_)) => self.reserve(group),
            closed => closed,
        };
        let reservation = reservation.map_err(io::Error::other)?;
        settled(&self.inner.writer).await?;
        Ok(reservation)
    }

    /// Opens the log of a closed group for entries of `term`.
    fn open_log(&self, group: GroupId, term: u64) -> io::Result<LogStore> {
        let log = LogStore::open(group, self.inner.writer.clone(), self.inner.reader.clone())?;
        if log.stored_term().get() >= Some(term) {
            return Err(io::Error::other(format!("Raft group {group} has already reached term {term}")));
        }
        Ok(log)
    }

    /// Deletes the entries up to `index` and writes `rows`, in one atomic change.
    async fn replace_log(&self, group: GroupId, index: u64, rows: Vec<Row>) -> io::Result<()> {
        let (done, wait) = awaited();
        self.inner.writer.purge(group, index, rows, done);
        wait.await
    }

    async fn put(&self, row: Row) -> io::Result<()> {
        let (done, wait) = awaited();
        self.inner.writer.put(vec![row], done);
        wait.await
    }
}

pub(super) fn check_not_frozen(reader: &Reader, group: GroupId) -> Result<(), Error> {
    if group != GroupId::CONTROLLER {
        return Ok(());
    }
    match recovery_record::read(reader) {
        Ok(RecoveryRecord { is_frozen: false, .. }) => Ok(()),
        Ok(_) => Err(Error::Stopped { group, reason: "a recovery has frozen the replica".to_owned() }),
        Err(error) => Err(Error::Stopped { group, reason: error.to_string() }),
    }
}

/// All rows of a replica that holds nothing but a committed snapshot.
fn snapshot_rows(group: GroupId, replica: ReplicaId, last: LogId, membership: Membership, data: Bytes) -> Vec<Row> {
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), membership) };
    let mut rows = snapshot::rows(group, &meta, data);
    rows.push(purge_mark(group, &last));
    rows.push(row(group, RowKind::Vote, Some(codec::encode(&vote_after(last.leader_id.term, replica)))));
    rows.push(row(group, RowKind::Committed, Some(codec::encode(&Position::from(&last)))));
    rows.push(row(group, RowKind::Verdict, None));
    rows
}

/// The vote of a replica whose last entry has `term`. No leader ever had that term, so the vote is for the next one.
fn vote_after(term: u64, replica: ReplicaId) -> Ballot {
    Ballot { term: term + 1, replica, committed: false }
}

fn only_voter(replica: ReplicaId) -> Membership {
    Membership::new_with_defaults(vec![BTreeSet::from([replica])], [])
}

fn row(group: GroupId, kind: RowKind, value: Option<Bytes>) -> Row {
    Row { group, kind, suffix: Bytes::new(), value }
}
