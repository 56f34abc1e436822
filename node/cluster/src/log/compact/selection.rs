//! Which records a compaction pass keeps: the newest of each key, those that cursors need, or all that are present.
//! Invariants: a tombstone is dropped only when it has expired and no older record of its key is left. An aborted
//! record wins no key and is never moved. A moved record belongs to no transaction, so no reader needs its marker.
use bytes::Bytes;
use model::compaction::{Rules, Work};
use model::partition::MovedBatch;
use model::planted::{self, Bug};
use model::record::{BatchKind, LiveBatch, NO_HORIZON};
use node_base::message::BATCH_BYTES_MAX;
use wire::kafka::Batch;
use wire::kafka::batch::{BatchError, Marker, Record};

use super::keys::Keys;

/// The assumed bytes of a record besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 8;

/// Which records stay.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    /// The newest of each key.
    Newest(Rules),
    /// The records that a cursor still needs. The others are past their retention, or trimmed.
    Needed,
    /// The records that no stream has removed.
    Present,
}

impl Task {
    /// Whether `work` justifies starting a pass.
    pub(super) fn is_due(&self, work: &Work) -> bool {
        match self {
            Task::Newest(rules) => rules.is_due(work),
            Task::Needed | Task::Present => true,
        }
    }

    /// The share of a log that a pass must free.
    pub(super) fn freed_share_min(&self) -> f64 {
        match self {
            Task::Newest(rules) => rules.freed_share_min(),
            Task::Needed | Task::Present => 0.5,
        }
    }
}

pub(super) struct Selection {
    task: Task,
    keys: Keys,
    /// The ranges of the chunk at hand that stay, unless keys decide.
    pub(super) needed: Vec<(i64, i64)>,
    /// The last stable offset when that chunk was read.
    pub(super) last_stable: i64,
    /// Whether the tombstones of the last stable batch expire too. If no record is left there, a marker replaces it.
    pub(super) may_empty_last_batch: bool,
}

impl Selection {
    pub(super) fn new(task: Task, key_bytes: usize) -> Self {
        Self { task, keys: Keys::new(key_bytes), needed: Vec::new(), last_stable: 0, may_empty_last_batch: false }
    }

    /// Whether the keys have filled their memory.
    pub(super) fn is_full(&self) -> bool {
        self.keys.is_full()
    }

    /// Notes the keys of a batch. Call it in offset order.
    pub(super) fn learn(&mut self, batch: &LiveBatch) {
        if batch.kind != BatchKind::Data && !planted::is(Bug::AbortedWinsKey) {
            return;
        }
        for record in records(batch).into_iter().flatten() {
            if let Some(key) = &record.key {
                self.keys.note(key, record.offset);
            }
        }
    }

    /// About how many bytes of a batch would be left.
    pub(super) fn left_of(&self, batch: &LiveBatch, now_ms: i64) -> u64 {
        if self.drops_whole(batch) {
            return 0;
        }
        let (mut all, mut kept) = (0, 0);
        for record in records(batch).into_iter().flatten() {
            let content: usize = record.key.iter().chain(&record.value).map(|field| field.len()).sum();
            let size = RECORD_OVERHEAD_BYTES + content as u64;
            all += size;
            if self.keeps(&record, batch, now_ms) {
                kept += size;
            }
        }
        let bytes = batch.bytes.len() as u64;
        (bytes * kept).checked_div(all).unwrap_or(bytes)
    }

    /// Removes the dropped records from a batch and its `view`. Tombstones are judged by `now_ms`, and get their
    /// horizon from `stamp_ms`.
    pub(super) fn thin(
        &self,
        batch: &LiveBatch,
        view: &Batch,
        now_ms: i64,
        stamp_ms: i64,
    ) -> Result<Option<MovedBatch>, BatchError> {
        if self.drops_whole(batch) {
            return Ok(None);
        }
        let mut tombstones = false;
        let thinned = view.thin(batch.base_offset, batch.leader_epoch, BATCH_BYTES_MAX, |record| {
            let keeps = self.keeps(record, batch, now_ms);
            tombstones |= keeps && record.value.is_none();
            keeps
        })?;
        if thinned.is_none() && self.may_empty_last_batch && batch.next_offset >= self.last_stable {
            return Ok(Some(MovedBatch { bytes: end_marker(batch, view)?, horizon_ms: NO_HORIZON }));
        }

        let horizon_ms = match batch.horizon_ms {
            NO_HORIZON if tombstones => match self.task {
                Task::Newest(rules) => stamp_ms.saturating_add(rules.tombstone_ms),
                // Older records of the key move along, and a later pass by key reads no keys in the moved part.
                Task::Needed | Task::Present => i64::MAX,
            },
            known => known,
        };
        Ok(thinned.map(|bytes| MovedBatch { bytes, horizon_ms }))
    }

    /// A marker stays only as the batch from which readers learn where the log ends. A fetch leaves aborted records out
    /// by itself, and a client forgets its list of aborted transactions with each response.
    fn drops_whole(&self, batch: &LiveBatch) -> bool {
        match batch.kind {
            BatchKind::Data | BatchKind::Open => false,
            BatchKind::Aborted => true,
            BatchKind::Marker => batch.next_offset < self.last_stable,
        }
    }

    /// Whether a record is kept: a cursor needs it, or it is the newest of its key and not an expired tombstone.
    /// Compaction by key drops records without a key, as in Kafka. The last stable batch normally keeps its expired
    /// tombstones, because readers learn from that batch where the log ends.
    fn keeps(&self, record: &Record, batch: &LiveBatch, now_ms: i64) -> bool {
        if let Task::Needed | Task::Present = self.task {
            let after = self.needed.partition_point(|(from, _)| *from <= record.offset);
            return after.checked_sub(1).is_some_and(|place| record.offset < self.needed[place].1);
        }
        let is_past_horizon = batch.horizon_ms != NO_HORIZON && batch.horizon_ms <= now_ms;
        let may_expire = self.may_empty_last_batch || batch.next_offset < self.last_stable;
        let expired = is_past_horizon && record.value.is_none() && may_expire;
        record.key.as_ref().is_some_and(|key| self.keys.is_newest(key, record.offset)) && !expired
    }
}

/// Whether compaction by key leaves a record in `batch`, if the batch ends the log.
pub(super) fn survives_at_end(batch: &LiveBatch) -> bool {
    matches!(batch.kind, BatchKind::Data | BatchKind::Marker)
        && records(batch).into_iter().flatten().any(|record| record.key.is_some())
}

/// When the tombstones of a moved batch expire. A batch keeps its horizon after it has lost them.
pub(super) fn tombstone_horizon(batch: &LiveBatch) -> Option<i64> {
    let has_tombstone = batch.horizon_ms != NO_HORIZON && records(batch)?.any(|record| record.value.is_none());
    has_tombstone.then_some(batch.horizon_ms)
}

/// A marker at the last offset of `batch`. Readers skip it, and so reach the end of the log.
fn end_marker(batch: &LiveBatch, view: &Batch) -> Result<Bytes, BatchError> {
    let marker = Batch::take(&mut Marker::GAP.build(view.header().max_timestamp))?;
    Ok(marker.placed(batch.next_offset - 1, batch.leader_epoch))
}

/// Parses a batch. Committed records leave their transaction, since its marker goes.
pub(super) fn committed_view(batch: &LiveBatch) -> Option<Batch> {
    let view = Batch::take(&mut batch.bytes.clone()).ok()?;
    let is_committed = batch.kind == BatchKind::Data && view.header().is_transactional();
    Some(if is_committed { view.without_transaction() } else { view })
}

/// The readable records of a batch, with their offsets in the log.
fn records(batch: &LiveBatch) -> Option<impl Iterator<Item = Record> + use<>> {
    let view = Batch::take(&mut batch.bytes.clone()).ok()?;
    let (base, stored) = (batch.base_offset, view.header().base_offset);
    let records = view.records(BATCH_BYTES_MAX).ok()?.map_while(Result::ok);
    Some(records.map(move |record| Record { offset: base + record.offset - stored, ..record }))
}

#[cfg(test)]
mod tests {
    use wire::compression::Compression;
    use wire::kafka::batch::BatchBuilder;

    use super::*;

    const BY_KEY: Task =
        Task::Newest(Rules { dirty_ratio_min: 0.5, lag_ms_min: 0, lag_ms_max: i64::MAX, tombstone_ms: 10 });

    /// One producer's batches from offset 0 on. Each is a marker, or a tombstone of the same key.
    fn log(kinds: &[BatchKind]) -> Vec<LiveBatch> {
        let mut record = BatchBuilder::new(Compression::None).producer(7, 0, 0).transactional();
        record.push(0, Some(&b"key"[..]), None);
        let record = record.build().unwrap();
        let marker = Marker { producer_id: 7, producer_epoch: 0, is_commit: true, coordinator_epoch: 1 }.build(0);

        let batch = |(base_offset, &kind): (i64, &BatchKind)| LiveBatch {
            base_offset,
            next_offset: base_offset + 1,
            leader_epoch: 1,
            bytes: if kind == BatchKind::Marker { marker.clone() } else { record.clone() },
            horizon_ms: NO_HORIZON,
            kind,
        };
        (0..).zip(kinds).map(batch).collect()
    }

    /// The base offset and the horizon of each batch that a pass moves. Cursors need every offset.
    fn moved(task: Task, log: &[LiveBatch], last_stable: i64) -> Vec<(i64, i64)> {
        let mut selection = Selection { needed: vec![(0, i64::MAX)], last_stable, ..Selection::new(task, 1 << 10) };
        log.iter().for_each(|batch| selection.learn(batch));

        let mut moved = Vec::new();
        for batch in log {
            let thinned = selection.thin(batch, &committed_view(batch).unwrap(), 0, 0).unwrap();
            assert_eq!(selection.left_of(batch, 0) > 0, thinned.is_some());
            if let Some(MovedBatch { mut bytes, horizon_ms }) = thinned {
                let left = Batch::take(&mut bytes).unwrap();
                left.check_crc().unwrap();
                assert_eq!(left.header().is_transactional(), left.header().is_control());
                moved.push((left.header().base_offset, horizon_ms));
            }
        }
        moved
    }

    #[test]
    fn an_aborted_record_wins_no_key_and_markers_go_at_once() {
        let log = log(&[BatchKind::Data, BatchKind::Data, BatchKind::Marker, BatchKind::Aborted, BatchKind::Marker]);
        assert_eq!(moved(BY_KEY, &log, 6), [(1, 10)]);
    }

    #[test]
    fn an_expired_tombstone_stays_only_at_the_end_of_the_log() {
        let log = [LiveBatch { horizon_ms: 0, ..log(&[BatchKind::Data]).remove(0) }];
        assert_eq!(moved(BY_KEY, &log, 1), [(0, 0)]);
        assert!(moved(BY_KEY, &log, 2).is_empty());
    }

    #[test]
    fn a_marker_replaces_the_last_batch_once_its_tombstones_have_expired() {
        let batch = LiveBatch { horizon_ms: 5, next_offset: 3, ..log(&[BatchKind::Data]).remove(0) };
        assert_eq!(tombstone_horizon(&batch), Some(5));

        let selection = Selection { last_stable: 3, may_empty_last_batch: true, ..Selection::new(BY_KEY, 1 << 10) };
        let left_at = |now_ms| {
            let mut moved = selection.thin(&batch, &committed_view(&batch).unwrap(), now_ms, now_ms).unwrap().unwrap();
            let left = Batch::take(&mut moved.bytes).unwrap();
            left.check_crc().unwrap();
            (left.header().base_offset, Marker::read(&left), moved.horizon_ms)
        };
        assert_eq!([4, 5].map(left_at), [(0, None, 5), (2, Some(Marker::GAP), NO_HORIZON)]);
    }

    #[test]
    fn other_passes_keep_committed_records_and_only_the_marker_that_ends_the_log() {
        let log = log(&[BatchKind::Data, BatchKind::Marker, BatchKind::Aborted, BatchKind::Marker]);
        for task in [Task::Needed, Task::Present] {
            assert_eq!(moved(task, &log, 5), [(0, i64::MAX)]);
            assert_eq!(moved(task, &log, 4), [(0, i64::MAX), (3, NO_HORIZON)]);
        }
    }
}
