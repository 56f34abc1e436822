//! Applies an append entry. Each batch is judged new, duplicate or rejected; only a new batch gets offsets.
//! Invariant: every other batch is recorded as dead, so that readers skip it.

mod gap;
mod placed;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::entries::EntryStart;
use super::{DeadBatch, DeadReason, NO_TIMESTAMP, Out, PartitionMachine, Reply, Write};
use crate::append::{AppendError, AppendReply};
use crate::apply::At;
use crate::check;
use crate::command::{Flags, Header, Payload};
use crate::cursor::ackset::{Fact, Ranges};
use crate::cursor::{MessageMeta, WholeBatch};
use crate::invariants::{self, InvariantId};
use crate::planted::{self, Bug};
use crate::producer::SequenceCheck;
use crate::record::BatchFacts;
use crate::stream::{
    ApplyContext, Audience, Block, CursorRef, IdRejection, Position, Run, UnmetCondition, WantedId, ledger, mirror,
};
use crate::transaction::{End, Step};

const MIRRORED: AppendError = AppendError::Id(IdRejection::Unmet(UnmetCondition::Mirrored));

enum Judgement {
    New(BatchFacts, Run),
    Duplicate { base_offset: i64 },
    Marker { producer_id: i64, end: End },
}

/// An entry while it is applied, with what its accepted batches leave to do at its end.
#[derive(Default)]
struct Appending {
    start: EntryStart,
    /// Whether the entry has [`Flags::UNCERTAIN_TIME`].
    is_time_uncertain: bool,
    /// The producers whose rows have changed.
    producer_ids: BTreeSet<i64>,
    /// Priorities and times of messages, for the cursors.
    facts: Vec<Fact>,
    /// Offset ranges of the messages that overflow their queue.
    surplus: Vec<(i64, i64)>,
    /// The offsets of the producers' batches to which a queue's TTL or length limit applies.
    whole_batches: Vec<(Range<i64>, WholeBatch)>,
    /// The memory that those batches need in a cursor, counted in messages.
    batch_room: usize,
    /// Offset ranges of the markers and of a mirror's gaps, which are no messages.
    markers: Vec<(i64, i64)>,
    /// Offset ranges of the records that the filter of a named cursor does not pass.
    skipped: BTreeMap<CursorRef, Vec<(i64, i64)>>,
}

impl PartitionMachine {
    pub(super) fn append(&mut self, at: At, header: Header, payload: &Payload, out: &mut Out) -> Reply {
        let Some(appended) = payload.appended(&header) else { return Reply::Dead(DeadReason::Body) };
        if let Some(placement) = appended.placement {
            return placed::append(self, at, payload, &appended, placement, out);
        }
        if appended.is_gap {
            return gap::skip(self, at, payload, out);
        }
        let is_read_only = mirror::is_read_only(&self.stream) && !planted::is(Bug::MirrorTakesWrites);
        let mut entry = self.begin_append(at, header.flags, payload, out);
        let mut metas = appended.metas.iter().peekable();
        let mut replies = Vec::with_capacity(appended.batches.len());
        for (ordinal, batch) in appended.batches.iter().enumerate() {
            let meta = metas.next_if(|meta| meta.ordinal as usize == ordinal);
            let audience = self.stream.audience(batch);
            let reply = match self.judge(at, batch, meta, &audience, &entry) {
                // This error replaces all others, so the batches behind a rejected one are not called out of order.
                Ok(Judgement::New(..)) | Err(_) if is_read_only => {
                    mirror::note_refused_write(&mut self.stream, at.leader_ts);
                    AppendReply::Err(MIRRORED)
                }
                Ok(Judgement::New(facts, ids)) => {
                    self.note_in_stream(at, batch, &facts, meta, audience, &mut entry);
                    self.stream.ids.append(ids, &facts);
                    self.accept(at, &facts, meta, &mut entry, out);
                    self.identify(ids.first, meta)
                }
                Ok(Judgement::Duplicate { base_offset }) => self.duplicate_of(base_offset, meta),
                Ok(Judgement::Marker { producer_id, end }) => self.accept_marker(at, producer_id, end, &mut entry, out),
                Err(error) => AppendReply::Err(error),
            };
            if !matches!(reply, AppendReply::Ok { .. } | AppendReply::Identified { is_new: true, .. }) {
                let dead = DeadBatch { index: at.index, ordinal: ordinal as u16 };
                self.entries.record_dead(dead, &mut self.state, out);
                if self.stream.ids.has_head() {
                    self.stream.cost.count_entry(batch.len() as u64, self.state.log_start, self.state.next_offset);
                }
            }
            replies.push(reply);
        }
        self.finish_append(at, entry, out);
        Reply::Append(replies)
    }

    fn begin_append(&mut self, at: At, flags: Flags, payload: &Payload, out: &mut Out) -> Appending {
        let is_time_uncertain = flags.contains(Flags::UNCERTAIN_TIME);
        out.writes.extend(self.transactions.forget_producers(&mut self.producers, at, is_time_uncertain));
        // Otherwise only a new deduplication key drops expired ones, and a full stream may reject every new key.
        if self.stream.uses_spare() {
            for key in self.cursors.forget_expired(at, out) {
                self.stream.originals.set(key, None);
            }
        }

        let start = EntryStart { base_offset: self.state.next_offset, position: self.state.log_bytes };
        self.state.log_bytes = start.position.saturating_add(payload.len() as u64);
        Appending { start, is_time_uncertain, ..Appending::default() }
    }

    fn judge(
        &self,
        at: At,
        batch: &[u8],
        meta: Option<&MessageMeta>,
        audience: &Audience,
        entry: &Appending,
    ) -> Result<Judgement, AppendError> {
        let facts = BatchFacts::read(batch).inspect_err(|_| invariants::count(InvariantId::DeadEntry))?;
        if self.state.next_offset.checked_add(facts.record_count as i64).is_none() {
            return Err(AppendError::OffsetsExhausted);
        }
        let step = meta.and_then(|meta| meta.transaction);
        if let Some(Step::End(end)) = step
            && facts.is_control()
            && facts.record_count == 1
        {
            return Ok(Judgement::Marker { producer_id: facts.producer_id, end });
        }
        let sequence = self.transactions.judge(&self.producers, &facts, step, self.stream.ids.has_head())?;
        if let SequenceCheck::Duplicate { base_offset } = sequence {
            return Ok(Judgement::Duplicate { base_offset });
        }
        let pending = entry.facts.len() + entry.surplus.len() + entry.batch_room;
        if let Some(meta) = meta
            && self.cursors.is_known(at, meta, pending)?
        {
            return Ok(Judgement::Duplicate { base_offset: -1 });
        }
        if let Some(whole_batch) = meta.and_then(|meta| meta.whole_batch)
            && !self.cursors.have_room(whole_batch, facts.record_count, pending)
        {
            return Err(AppendError::QueueFull);
        }

        if meta.is_some_and(|meta| meta.id.is_some() && meta.once.is_some()) && self.room() == 0 {
            return Err(IdRejection::StreamFull.into());
        }
        Ok(Judgement::New(facts, self.judge_by_stream(batch, &facts, meta, audience)?))
    }

    /// Checks a new batch against the stream's rules and bounds, and chooses its ids.
    fn judge_by_stream(
        &self,
        batch: &[u8],
        facts: &BatchFacts,
        meta: Option<&MessageMeta>,
        audience: &Audience,
    ) -> Result<Run, IdRejection> {
        let block = Block::of_batch(batch, facts.record_count);
        let condition = meta.and_then(MessageMeta::condition).unwrap_or_default();
        let wanted = meta.and_then(|meta| meta.id).unwrap_or(WantedId::Next);
        let deletes = || self.stream.deletes(block, wanted, self.extent());
        self.stream.check_condition(&condition, self.extent())?;
        match self.stream.admit(block, &condition, self.extent()) {
            Err(_) if self.has_spare() && *audience == Audience::Nobody => {}
            Err(UnmetCondition::KeysMax) if self.has_spare() && deletes() => {}
            admitted => admitted?,
        }

        let ids = self.stream.ids.choose(wanted, facts, self.state.next_offset, self.state.max_timestamp)?;
        if wanted.is_chosen() && self.stream.is_full() {
            let is_spared = self.has_spare() && (deletes() || self.stream.ids.continues_run(ids, facts));
            if !is_spared {
                return Err(IdRejection::StreamFull);
            }
        }
        Ok(ids)
    }

    /// Counts a new batch against the stream's limits unless nobody wants it, and collects the cursors that skip it.
    fn note_in_stream(
        &mut self,
        at: At,
        batch: &[u8],
        facts: &BatchFacts,
        meta: Option<&MessageMeta>,
        audience: Audience,
        entry: &mut Appending,
    ) {
        let extent = self.extent();
        let end = extent.next + i64::from(facts.record_count);
        if audience == Audience::Nobody {
            self.stream.note_unwanted(extent.next);
        } else {
            let condition = meta.and_then(MessageMeta::condition).unwrap_or_default();
            // While clocks differ, an entry has the earliest time and its records the latest.
            let deadline = self.stream.deadline_for(&condition, extent.next, at.leader_ts.max(facts.max_timestamp));
            self.stream.note(batch, Block::of_batch(batch, facts.record_count), &condition, extent);
            ledger::count_append(&mut self.stream, batch, facts, extent.next);
            if let Some(deadline) = deadline {
                self.stream.deadlines.put(deadline);
            }
        }

        let skipping = match audience {
            Audience::Unknown => return self.stream.note_unfiltered(end),
            Audience::AllBut(skipping) => skipping,
            Audience::Nobody => self.stream.cursors().map(|(which, _)| which).collect(),
        };
        for which in skipping {
            entry.skipped.entry(which).or_default().push((extent.next, end));
        }
    }

    /// Gives a new batch its offsets, updates the index and the producer, and collects in `entry` what the cursors must
    /// learn.
    fn accept(&mut self, at: At, facts: &BatchFacts, meta: Option<&MessageMeta>, entry: &mut Appending, out: &mut Out) {
        self.entries.add_entry(at.index, entry.start, &self.state, out);
        if facts.has_producer() {
            entry.producer_ids.insert(facts.producer_id);
        }
        let base_offset = self.take_offsets(facts, at.leader_ts);
        if let Some(meta) = meta {
            for key in self.cursors.take(at, meta, out) {
                self.stream.originals.set(key, None);
            }
            entry.facts.extend(meta.fact(base_offset));
            if meta.surplus {
                entry.surplus.push((base_offset, base_offset + 1));
            }
            if let Some(whole_batch) = meta.whole_batch {
                entry.whole_batches.push((base_offset..self.state.next_offset, whole_batch));
                entry.batch_room += whole_batch.room_needed(facts.record_count);
            }
            if let Some(Step::Begin(begin)) = meta.transaction {
                self.transactions.begin(&mut self.producers, at, facts, base_offset, begin, out);
            }
        }
    }

    /// Gives a marker its offset if its transaction is open. Otherwise the marker is dead, and succeeds all the same. A
    /// marker is no record: it has no part in the stream, nor in the log's largest timestamp.
    fn accept_marker(
        &mut self,
        at: At,
        producer_id: i64,
        end: End,
        entry: &mut Appending,
        out: &mut Out,
    ) -> AppendReply {
        entry.producer_ids.insert(producer_id);
        if !self.transactions.end(&mut self.producers, at, producer_id, end, self.state.next_offset, out) {
            return AppendReply::Duplicate { base_offset: -1 };
        }

        self.entries.add_entry(at.index, entry.start, &self.state, out);
        let base_offset = self.state.next_offset;
        self.state.next_offset += 1;
        entry.markers.push((base_offset, base_offset + 1));
        AppendReply::Ok { base_offset }
    }

    /// The reply for a new batch. If its writer asks for the id, a duplicate will get the same one.
    fn identify(&mut self, position: Position, meta: Option<&MessageMeta>) -> AppendReply {
        let Some(meta) = meta.filter(|meta| meta.id.is_some()) else {
            return AppendReply::Ok { base_offset: position.offset };
        };
        if let Some(once) = meta.once.filter(|once| self.knows(once.key, i64::MIN)) {
            self.stream.originals.set(once.key, Some(position));
        }
        AppendReply::Identified { position, is_new: true }
    }

    fn duplicate_of(&self, original: i64, meta: Option<&MessageMeta>) -> AppendReply {
        let key = meta.filter(|meta| meta.id.is_some()).and_then(|meta| meta.once);
        if let Some(position) = key.and_then(|once| self.stream.originals.get(once.key)) {
            return match meta.and_then(MessageMeta::condition) {
                Some(_) => AppendReply::Err(IdRejection::Unmet(UnmetCondition::Duplicate(position.offset)).into()),
                None => AppendReply::Identified { position, is_new: false },
            };
        }
        let base_offset = if planted::is(Bug::DuplicateWrongOffset) { self.state.next_offset } else { original };
        AppendReply::Duplicate { base_offset }
    }

    /// Writes the rows of the producers, and hands the new messages to the cursors.
    fn finish_append(&mut self, at: At, mut entry: Appending, out: &mut Out) {
        if entry.is_time_uncertain {
            for id in &entry.producer_ids {
                self.producers.undate(*id, at.index);
            }
        } else {
            entry.producer_ids.extend(self.producers.date(at.leader_ts));
        }

        let evicted = self.transactions.forget_producers(&mut self.producers, at, entry.is_time_uncertain);
        let changed = entry.producer_ids.iter().filter_map(|id| self.producers.get(*id));
        out.writes.extend(changed.cloned().map(Write::Producer));
        out.writes.extend(evicted);
        if self.state.next_offset > entry.start.base_offset {
            self.cursors.publish(at, self.state.next_offset, &entry.facts, out);
            for (offsets, whole_batch) in entry.whole_batches {
                self.cursors.limit_batch(at, offsets.start, offsets.end, whole_batch, out);
            }
            self.cursors.reject_surplus(at, entry.surplus, out);
            if !entry.markers.is_empty() {
                self.cursors.settle_gaps(at, &entry.markers, out);
            }

            let mut rows = Vec::new();
            for (which, ranges) in entry.skipped {
                let context = ApplyContext { at, extent: self.extent(), room: self.room() };
                self.stream.skip(which, Ranges::of(ranges), 0, context, &mut rows);
            }
            out.writes.extend(rows.into_iter().map(Write::Stream));
            self.trim_to_rules(at, out);
        }
    }

    /// Gives a live batch its offsets.
    fn take_offsets(&mut self, facts: &BatchFacts, leader_ts: i64) -> i64 {
        let base_offset = self.state.next_offset;
        if facts.has_producer() {
            self.producers.record(facts, base_offset, leader_ts);
        }
        if facts.max_timestamp > self.state.max_timestamp || self.state.max_timestamp_offset < 0 {
            self.state.max_timestamp = facts.max_timestamp.max(NO_TIMESTAMP);
            self.state.max_timestamp_offset = base_offset;
        }
        self.state.next_offset += facts.offset_count();
        let (after, count) = (self.state.next_offset, facts.record_count);
        check!(after > base_offset, OffsetNeverReassigned, "{count} records from {base_offset} end at {after}");
        base_offset
    }
}
