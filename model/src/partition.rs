//! The log of one topic partition: which batches live, at which offsets, in which leader epochs, from where on.
//! Owns counters, sparse index, epochs, dead table, producers and transactions; the batches stay in the Raft log.
//! Invariant: `restore` of the rows written so far equals this machine. Must never panic on replicated bytes.

mod batches;
pub mod capacity;
mod checkpoint;
mod cursors;
mod entries;
mod epochs;
mod history;
mod load;
mod mirror;
mod moved;
mod offset_gaps;
mod read;
mod reply;
mod rows;
mod streams;
mod transactions;
mod verify;

pub use crate::stream::Extent;
pub use checkpoint::{Checkpoint, Mark};
use cursors::Cursors;
use entries::EntryIndex;
use epochs::Epochs;
pub use history::History;
use moved::MovedTable;
pub use moved::{MovedBatch, Relocation, moved_batches};
pub use offset_gaps::OffsetGaps;
pub use read::{ReadPosition, Walk};
pub use reply::{DeadReason, Reply};
pub use rows::{
    AbortedTransaction, Clean, DeadBatch, Epoch, Moved, NO_TIMESTAMP, OpenTransaction, Out, Sparse, State, Write,
    WriteKind,
};
use transactions::Transactions;

use crate::apply::{At, Effect};
use crate::command::{Header, Payload, Tag};
use crate::cursor::Batch;
use crate::invariants::{self, InvariantId};
use crate::producer::Producers;
use crate::record::BATCH_HEADER_BYTES;
use crate::stream::{self, StreamState};
use crate::{check, limits};

/// The replicated machine of one topic partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionMachine {
    state: State,
    entries: EntryIndex,
    epochs: Epochs,
    producers: Producers,
    transactions: Transactions,
    moved: MovedTable,
    cursors: Cursors,
    stream: StreamState,
    pub gaps: OffsetGaps,
}

/// [`PartitionMachine::restore`] for a caller that reads the rows in steps.
#[derive(Debug, Default)]
pub struct Restoration {
    machine: PartitionMachine,
    cursors: cursors::Restored,
    stream: stream::Restored,
}

impl Restoration {
    pub fn put(&mut self, row: Write) {
        match self.cursors.put(row) {
            Some(Write::Stream(row)) => self.stream.put(row),
            Some(row) => self.machine.put(row),
            None => {}
        }
    }

    pub fn finish(self) -> PartitionMachine {
        let mut machine = self.machine;
        machine.cursors = self.cursors.finish();
        match self.stream.finish() {
            Ok(stream) => machine.stream = stream,
            Err(broken) => machine.cursors.broken = Some(broken),
        }
        machine.cursors.reserve(machine.stream.bytes());
        machine.entries.sort();
        machine
    }
}

/// The body of an entry of commands, which the host decodes.
enum Decoded {
    Cursors(Batch),
    Stream(stream::Batch),
}

impl PartitionMachine {
    pub fn new() -> Self {
        Self::default()
    }

    /// The machine that wrote `rows`, given the last row of each key in any order, or all rows in the order of writing.
    pub fn restore(rows: impl Iterator<Item = Write>) -> Self {
        let mut restoration = Restoration::default();
        for row in rows {
            restoration.put(row);
        }
        restoration.finish()
    }

    /// Applies one entry. No bytes can stop the machine; a batch that it cannot accept takes no offset.
    pub fn apply(&mut self, at: At, payload: &Payload, out: &mut Out) -> Reply {
        self.apply_decoded(at, payload, None, out)
    }

    /// Like [`Self::apply`], for an entry that may be a cursor batch.
    /// `batch` is its decoded body, or `None` if decoding failed.
    pub fn apply_decoded(&mut self, at: At, payload: &Payload, batch: Option<Batch>, out: &mut Out) -> Reply {
        self.apply_entry(at, payload, batch.map(Decoded::Cursors), out)
    }

    /// Like [`Self::apply_decoded`], for a stream batch.
    pub fn apply_stream(&mut self, at: At, payload: &Payload, batch: Option<stream::Batch>, out: &mut Out) -> Reply {
        self.apply_entry(at, payload, batch.map(Decoded::Stream), out)
    }

    fn apply_entry(&mut self, at: At, payload: &Payload, batch: Option<Decoded>, out: &mut Out) -> Reply {
        let State { applied_index, applied_term, next_offset, log_start, .. } = self.state;
        let in_order = at.index > applied_index && at.term >= applied_term;
        if !check!(in_order, AppliedMonotonic, "{at:?} after {applied_term}/{applied_index}") {
            return Reply::Dead(DeadReason::AlreadyApplied { index: at.index, applied: applied_index });
        }
        self.epochs.begin(at.term, next_offset, out);
        let header = payload.header();
        self.state.digest = digest(self.state.digest, at, header.as_ref().ok(), payload);
        let reply = match header {
            Ok(header) => self.apply_tag(at, header, payload, batch, out),
            Err(error) => Reply::Dead(error.into()),
        };
        if matches!(reply, Reply::Dead(_)) {
            invariants::count(InvariantId::DeadEntry);
        }
        self.finish_stream(at, out);
        self.forget_unread(out);
        self.moved.caught_up_to(at.index, out);
        self.state.applied_index = at.index;
        self.state.applied_term = at.term;
        out.writes.push(Write::State(self.state));
        let (next, start) = (self.state.next_offset, self.state.log_start);
        check!(next >= next_offset, HighWatermarkMonotonic, "{next_offset} -> {next}");
        check!(start >= log_start && start <= next, LogStartMonotonic, "{log_start} -> {start} of {next}");
        if next > next_offset {
            out.effects.push(Effect::HighWatermark(next));
        }
        if start > log_start {
            out.effects.push(Effect::LogStart(start));
        }
        reply
    }

    fn apply_tag(&mut self, at: At, header: Header, payload: &Payload, batch: Option<Decoded>, out: &mut Out) -> Reply {
        match header.tag {
            _ if usize::from(header.version) >= header.tag.levels().len() => {
                Reply::Dead(DeadReason::Header(format!("version {}", header.version)))
            }
            Tag::Blank | Tag::Membership => Reply::None,
            Tag::Append | Tag::CursorBatch | Tag::StreamBatch if !payload.fits() => Reply::Dead(DeadReason::TooLarge),
            Tag::Append => self.append(at, header, payload, out),
            Tag::CursorBatch | Tag::StreamBatch => match (header.tag, batch) {
                (Tag::CursorBatch, Some(Decoded::Cursors(batch))) => {
                    self.state.log_bytes = self.state.log_bytes.saturating_add(payload.len() as u64);
                    Reply::Cursors(self.cursors.run(at, self.extent(), &self.gaps, batch, out))
                }
                (Tag::StreamBatch, Some(Decoded::Stream(batch))) => self.run_stream(at, payload, batch, out),
                _ => Reply::Dead(DeadReason::Body),
            },
            Tag::LogStart => self.move_log_start(at, payload, out),
            Tag::Relocate if !payload.fits() => Reply::Dead(DeadReason::TooLarge),
            Tag::Relocate => self.relocate(at, payload, out),
            Tag::Controller | Tag::Coordinator => Reply::Dead(DeadReason::Foreign(header.tag as u8)),
        }
    }

    pub fn extent(&self) -> Extent {
        Extent { start: self.state.log_start, next: self.state.next_offset }
    }

    fn move_log_start(&mut self, at: At, payload: &Payload, out: &mut Out) -> Reply {
        let [body] = payload.body.as_slice() else { return Reply::Dead(DeadReason::Body) };
        let Ok(bytes) = <[u8; 8]>::try_from(&body[..]) else { return Reply::Dead(DeadReason::Body) };
        let high_watermark = self.state.next_offset;
        let asked = match i64::from_le_bytes(bytes) {
            -1 => high_watermark,
            offset => offset,
        };
        if asked < 0 || asked > high_watermark {
            return Reply::Dead(DeadReason::LogStartOutOfRange { asked, high_watermark });
        }
        self.raise_log_start(at, asked, out);
        Reply::LogStart(self.state.log_start)
    }

    fn raise_log_start(&mut self, at: At, asked: i64, out: &mut Out) {
        if !self.stream.status.is_loading() {
            let allowed = asked.min(stream::mirror::retention_hold(&self.stream));
            set_log_start(self, at, allowed, out);
        }
    }

    /// Drops points, dead batches and aborted transactions that no read can reach, a bounded number per apply.
    fn forget_unread(&mut self, out: &mut Out) {
        let forgotten = self.moved.forget(self.state.log_start, limits::FORGET_PER_APPLY_MAX, out);
        self.entries.forget(self.first_in_place(), limits::FORGET_PER_APPLY_MAX - forgotten, out);
        self.transactions.forget_aborted(self.first_walked(), out);
    }

    fn put(&mut self, row: Write) {
        match row {
            Write::State(state) => self.state = state,
            Write::Sparse(_) | Write::SparseGone(_) | Write::Dead(_) | Write::DeadGone(_) => self.entries.put(&row),
            Write::Epoch(_) | Write::EpochGone(_) => self.epochs.put(&row),
            Write::Producer(producer) => self.producers.restore(producer),
            Write::ProducerGone(id) => self.producers.remove(id),
            Write::Moved(row) => self.moved.insert(row),
            Write::MovedGone(from) => self.moved.remove(from),
            Write::Clean(clean) => self.moved.clean = clean,
            Write::OffsetGaps(gaps) => self.gaps = gaps,
            Write::OpenTransaction(_)
            | Write::EndedTransaction { .. }
            | Write::TransactionGone(_)
            | Write::Aborted(_)
            | Write::AbortedGone(_)
            | Write::MarkersEnd(_) => self.transactions.put(&row),
            Write::Cursor { .. } | Write::Stream(_) => {}
            Write::Inbox { .. } | Write::InboxGone(_) | Write::Recent(_) | Write::RecentGone(_) => {}
        }
    }
}

/// Raises the log start, whatever a restore or a migration holds.
fn set_log_start(log: &mut PartitionMachine, at: At, asked: i64, out: &mut Out) {
    let before = log.state.log_start;
    let cause = stream::ledger::Cause::Retention { now_ms: at.leader_ts };
    stream::ledger::count_deletion(&mut log.stream, before, asked.min(log.state.next_offset), cause);
    log.state.log_start = log.stream.move_start(before.max(asked), log.extent());
    check!(log.state.log_start >= before, LogStartMonotonic, "{before} -> {asked}");
    if asked > before {
        let extent = log.extent();
        stream::ledger::note_overtaken(&mut log.stream, extent);
    }
    log.epochs.forget(log.state.log_start, out);
    log.cursors.move_start(at, log.state.log_start, out);
}

/// One step of a 64-bit mixing function (the finalizer of SplitMix64).
fn mix(state: u64, word: u64) -> u64 {
    let mut z = (state ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Chains one entry to the digest. A batch counts by its header, which holds the CRC of the rest; commands and metadata
/// count whole. Blank and membership entries count by log id and tag, since consensus encodes their bodies.
pub fn digest(before: u64, at: At, header: Option<&Header>, payload: &Payload) -> u64 {
    let chained = mix(mix(before, at.index), at.term);
    match header.map(|header| (header.tag, header.version)) {
        Some((tag @ (Tag::Blank | Tag::Membership), _)) => mix(chained, tag as u64),
        Some((tag @ (Tag::Append | Tag::Relocate), version)) => {
            let command = match (tag, version) {
                (Tag::Relocate, _) => Some(0),
                (_, 0) => None,
                _ => payload.body.len().checked_sub(1),
            };
            payload.body.iter().enumerate().fold(mix(chained, tag as u64), |chained, (place, part)| {
                let whole = command == Some(place);
                let facts = if whole { part } else { &part[..part.len().min(BATCH_HEADER_BYTES)] };
                mix(chained, (part.len() as u64) << 32 | crc32c::crc32c(facts) as u64)
            })
        }
        _ => payload.parts().fold(chained, |chained, part| mix(chained, crc32c::crc32c(part) as u64)),
    }
}

#[cfg(test)]
mod tests;
