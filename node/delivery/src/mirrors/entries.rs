//! Validates the batches of a migration's step, and packs them into placed appends. Unlike a producer's batch, a copied
//! batch may have gaps, timestamps of any age, and the timestamp type `LogAppendTime`.
//!
//! Invariant: the same step is always split at the same batches, so its repetition completes a partly committed step.
use std::fmt::Display;

use bytes::Bytes;
use model::command::Payload;
use model::cursor::{MessageMeta, Once};
use model::mirror::{MirrorRejection, Placement};
use model::partition::NO_TIMESTAMP;
use model::record::BatchFacts;
use model::stream::{Condition, StreamLimits, WantedId};
use node_base::message::BATCH_BYTES_MAX;
use node_peer::rpc::mirrors::{MirrorError, PlacedBatch};
use wire::kafka::batch::{Batch, BatchError, Marker};

use crate::address::digest;

/// The bytes of one entry, unless a single batch has more.
const ENTRY_BYTES: usize = 1 << 20;
const ENTRY_BATCHES: usize = 512;
// An entry also has its metadata, and may have a control batch.
const _: () = assert!(ENTRY_BATCHES + 2 <= model::limits::BATCHES_PER_ENTRY_MAX);

pub(super) struct Packer {
    /// Set for a JetStream stream.
    limits: Option<StreamLimits>,
    batch_bytes_max: usize,
    now_ms: i64,
    entries: Vec<Payload>,
    /// This and the following fields describe the entry that is being filled.
    placement: Placement,
    end: i64,
    bytes: usize,
    batches: Vec<Bytes>,
    metas: Vec<MessageMeta>,
}

impl Packer {
    pub(super) fn new(placement: Placement, limits: Option<StreamLimits>, batch_bytes_max: usize, now_ms: i64) -> Self {
        Self {
            limits,
            batch_bytes_max,
            now_ms,
            entries: Vec::new(),
            placement,
            end: placement.from,
            bytes: 0,
            batches: Vec::new(),
            metas: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, placed: PlacedBatch) -> Result<(), MirrorError> {
        let batch = Batch::take(&mut placed.bytes.clone()).map_err(|error| invalid(self.end, error))?;
        let offset = batch.header().base_offset;
        let facts = BatchFacts::read_thinned(&placed.bytes).map_err(|error| invalid(offset, error))?;
        check(&batch, &facts, self.batch_bytes_max).map_err(|error| invalid(offset, error))?;
        if facts.producer_id >= 0 || facts.is_transactional() || facts.is_control() {
            return Err(invalid(offset, "a copied batch must not belong to a producer or a transaction"));
        }
        if offset < self.end {
            return Err(MirrorRejection::Misplaced { offset }.into());
        }

        if self.batches.len() == ENTRY_BATCHES || (self.bytes > 0 && self.bytes + facts.len > ENTRY_BYTES) {
            self.close_entry();
        }
        if let Some(limits) = &self.limits {
            let meta = meta_of(&placed, &batch, limits, self.now_ms)?;
            self.metas.push(MessageMeta { ordinal: self.batches.len() as u16, ..meta });
        }
        self.end = offset.saturating_add(facts.offset_count());
        self.bytes += facts.len;
        self.batches.push(placed.bytes);
        Ok(())
    }

    /// Returns the entries, after which the log ends at `to`.
    pub(super) fn finish(mut self, to: i64) -> Result<Vec<Payload>, MirrorError> {
        if to < self.end {
            return Err(MirrorRejection::Misplaced { offset: to }.into());
        }
        if to > self.end {
            // A timestamp could be later than those of the next records, and would mislead a search by time.
            let marker = Batch::take(&mut Marker::GAP.build(NO_TIMESTAMP)).map_err(|error| invalid(to, error))?;
            self.batches.push(marker.placed(to - 1, -1));
        }
        self.close_entry();
        Ok(self.entries)
    }

    fn close_entry(&mut self) {
        let batches = std::mem::take(&mut self.batches);
        self.entries.push(Payload::append_placed(self.now_ms, self.placement, batches, &self.metas));
        self.metas.clear();
        self.placement.from = self.end;
        self.bytes = 0;
    }
}

fn check(batch: &Batch, facts: &BatchFacts, bytes_max: usize) -> Result<(), BatchError> {
    batch.check_size(bytes_max)?;
    batch.check_crc()?;
    if i64::from(facts.record_count) == facts.offset_count() {
        let mut room = BATCH_BYTES_MAX;
        return batch.check_records(&mut room, b"", |_| {});
    }

    let mut next_delta = 0;
    for (record, index) in batch.records(BATCH_BYTES_MAX)?.zip(0..) {
        let delta = record?.offset.wrapping_sub(batch.header().base_offset);
        if !(next_delta..facts.offset_count()).contains(&delta) {
            return Err(BatchError::Record { index, problem: "offset out of order" });
        }
        next_delta = delta + 1;
    }
    Ok(())
}

/// The metadata that a publish of this JetStream message would have, without the publisher's expectations.
fn meta_of(
    placed: &PlacedBatch,
    batch: &Batch,
    limits: &StreamLimits,
    now_ms: i64,
) -> Result<MessageMeta, MirrorError> {
    let header = batch.header();
    let subject = batch.records(BATCH_BYTES_MAX).ok().and_then(|mut records| records.next()?.ok()?.key);
    let Some(subject) = subject.filter(|_| header.last_offset_delta == 0) else {
        return Err(invalid(header.base_offset, "a batch of a stream must hold one record, whose key is its subject"));
    };

    let key = limits.is_indexed.then(|| digest(&[&subject[..]]));
    let condition = Condition { key, replaces: placed.replaces, ttl: placed.ttl, ..Condition::default() };
    let until = header.max_timestamp.saturating_add(limits.window_ms);
    let once = placed.message_id.as_deref().filter(|_| until > now_ms).map(|id| Once { until, key: digest(&[id]) });
    Ok(MessageMeta { once, id: Some(WantedId::NextIf(condition)), ..MessageMeta::default() })
}

fn invalid(offset: i64, reason: impl Display) -> MirrorError {
    MirrorError::InvalidBatch { offset, reason: reason.to_string() }
}
