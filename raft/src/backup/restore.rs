//! Writes a replica from the frames of a copy, into a store that no node runs on.
//! Invariant: every membership in the copy is replaced, so the replica never names a member of the copied cluster.
//! A shard's open transactions abort, by a rewrite that depends on the copy alone and so is alike on every machine.

use std::collections::BTreeSet;
use std::io;

use model::command::{Payload, Tag};
use model::cursor::ackset::{self, Fact};
use model::cursor::{self, CursorCommand};
use model::limits::QUEUE_MS_MAX;
use model::planted::{self, Bug};
use model::retention::Segment;
use model::stream::{Batch, Command, DeadlineCommand};
use model::{GroupId, ReplicaId};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use storage::compression::{Codec, Compressor};
use storage::{LogEntry, Reader, Writer, codec};

use super::frame::Frame;
use crate::log_store::{LogStore, unwatched};
use crate::snapshot::shard_codec;
use crate::state_machine::StateMachine;
use crate::types::{
    Ballot, EntryPayload, Membership, SnapshotMeta, StoredMembership, from_stored, invalid, log_id, to_stored,
};
use crate::{Kind, owner};

/// Entries that are stored and applied together.
const RUN_ENTRIES: usize = 256;
/// Bytes that may wait for the disk, and the most of one run.
const QUEUED_BYTES: usize = 16 << 20;

/// The messages whose TTL one entry lifts. The cursor must have room for that many more.
const LIFTED_PER_ENTRY: usize = 1_024;

/// More elections than a group has between a backup and the loss of its cluster.
const TERMS_SKIPPED: u64 = 100_000;

/// The replica to write.
pub struct Restore {
    pub group: GroupId,
    pub kind: Kind,
    pub replica: ReplicaId,
    pub voters: BTreeSet<ReplicaId>,
    /// The distance between a partition's checkpoints, which retention and compaction need.
    pub segment: Segment,
    /// The log and its records lose their TTLs.
    pub lifts_deadlines: bool,
    /// The entries with which a partition skips the offsets that the copied log may have assigned later.
    pub gap: Vec<Payload>,
    /// Compresses the entries, which a backup holds uncompressed.
    pub compression: Option<Codec>,
}

impl Restore {
    /// Stores and applies `frames`. The replica is durable when this returns.
    ///
    /// # Errors
    /// The disk fails, or the frames are not a log that this build reads.
    pub async fn write(
        self,
        writer: &Writer,
        reader: &Reader,
        frames: &mut dyn Iterator<Item = io::Result<Frame>>,
    ) -> io::Result<()> {
        owner::claim(writer, reader, self.group, self.replica).await.map_err(io::Error::other)?;
        let mut log = LogStore::open(self.group, writer.clone(), reader.clone())?;
        let mut machine = StateMachine::open(self.group, self.kind, writer.clone(), reader.clone(), None).await?;
        machine.published().set_segment(self.segment);
        let mut run = Vec::new();
        let mut run_bytes = 0;
        for frame in frames {
            let mut frame = frame?;
            if self.kind == Kind::Coordinator && !planted::is(Bug::RestoreKeepsOpen) {
                let mut shard = frame.shard()?;
                shard.restore_transactions();
                frame.data = shard_codec::encode(&shard);
            }
            if frame.is_snapshot {
                let last = log_id(frame.term, frame.index);
                let last_membership = StoredMembership::new(Some(last), self.membership());
                machine
                    .install_snapshot(&SnapshotMeta { last_log_id: Some(last), last_membership }, frame.data)
                    .await?;
                log.purge(last).await?;
                continue;
            }
            run_bytes += frame.data.len();
            run.push(frame);
            if run.len() == RUN_ENTRIES || run_bytes >= QUEUED_BYTES {
                self.append(writer, &machine, std::mem::take(&mut run)).await?;
                run_bytes = 0;
            }
        }
        self.append(writer, &machine, run).await?;
        let mut additions = Vec::from_iter(new_log_start(&machine));
        if self.lifts_deadlines {
            additions.extend(lifting(&machine));
            additions.extend(queue_lifting(&machine));
        }
        additions.extend(self.gap.iter().cloned());
        for payload in additions {
            self.append(writer, &machine, Vec::from_iter(next_frame(&machine, &payload))).await?;
        }
        let last = machine.published().last().ok_or_else(|| invalid("backup", "the log is empty"))?;
        log.save_committed(Some(last)).await?;

        // Terms are Kafka's leader epochs. A consumer that outlives the copied cluster asks where its epoch ended only
        // if it meets a higher one (KIP-320). Otherwise it would keep its offset, and skip the new records below it.
        let term = last.leader_id.term + TERMS_SKIPPED;
        // The vote's sync also covers all earlier writes.
        log.save_vote(&Ballot { term, replica: self.replica, committed: false }.into()).await
    }

    fn membership(&self) -> Membership {
        Membership::new_with_defaults(vec![self.voters.clone()], [])
    }

    async fn append(&self, writer: &Writer, machine: &StateMachine, frames: Vec<Frame>) -> io::Result<()> {
        if frames.is_empty() {
            return Ok(());
        }
        let mut entries = Vec::new();
        let mut compressor = Compressor::default();
        for Frame { term, index, data, .. } in frames {
            let mut payload = Payload::from_bytes(data).map_err(|error| invalid("entry", error))?;
            compressor.compress(&mut payload, || self.compression);
            let mut entry = from_stored(LogEntry { index, term, payload })?;
            if let EntryPayload::Membership(membership) = &mut entry.payload {
                *membership = self.membership();
            }
            entries.push(entry);
        }
        writer.below(QUEUED_BYTES).await;
        if !writer.append(self.group, entries.iter().cloned().map(to_stored).collect(), unwatched()) {
            let closed = writer.closed().borrow().as_ref().map(crate::log_store::closed);
            return Err(closed.unwrap_or_else(|| invalid("backup", "the log entries have a gap")));
        }
        machine.apply_run(entries.into_iter().map(|entry| (entry, None)).collect())
    }
}

/// The copy of a replica that was catching up lacks the records before its checkpoint. Returns the entry that deletes
/// them, without which the restored replica would contradict itself and be quarantined.
pub(crate) fn new_log_start(machine: &StateMachine) -> Option<Payload> {
    let first_held = machine.published().with_checkpoints(|log, checkpoints| {
        let base = checkpoints.marks().find(|mark| Some(mark.index) == checkpoints.base())?;
        (!log.is_covered_by(base)).then_some(base.next_offset)
    })??;
    Some(Payload::log_start(0, first_held))
}

/// The entry that drops the log's TTLs, if it has any.
fn lifting(machine: &StateMachine) -> Option<Payload> {
    let has_ttls = machine.published().partition(|log| log.stream().deadlines.has_one_by(i64::MAX))?;
    let batch = Batch(vec![Command::Deadline(DeadlineCommand::Lift)]);
    has_ttls.then(|| Payload::command(Tag::StreamBatch, 0, codec::encode(&batch)))
}

/// The entries that extend the TTLs of a queue's messages by the longest TTL. No command removes such a TTL.
fn queue_lifting(machine: &StateMachine) -> Vec<Payload> {
    let entries = machine.published().partition(|log| {
        let mut entries = Vec::new();
        for (number, queue) in log.cursors() {
            let mut extended = Vec::new();
            for offset in queue.pinned(0, log.next_offset()).flat_map(|(from, to)| from..to) {
                if let Some(end_ms) = queue.expires_at(offset) {
                    let expires_at = Some(end_ms.saturating_add(QUEUE_MS_MAX));
                    extended.push(Fact { offset, expires_at, ..Fact::default() });
                }
            }
            for facts in extended.chunks(LIFTED_PER_ENTRY) {
                let command = ackset::Command::Publish { next: log.next_offset(), facts: facts.to_vec() };
                let batch = cursor::Batch(vec![CursorCommand::Run { cursor: number, command }]);
                entries.push(Payload::command(Tag::CursorBatch, 0, codec::encode(&batch)));
            }
        }
        entries
    });
    entries.unwrap_or_default()
}

fn next_frame(machine: &StateMachine, payload: &Payload) -> Option<Frame> {
    let last = machine.published().last()?;
    let data = payload.parts().cloned().collect::<Vec<_>>().concat().into();
    Some(Frame { is_snapshot: false, term: last.leader_id.term, index: last.index + 1, data })
}
