//! Pages of records with their stream ids. The leader reads a page and packs it into a response, and the gateway, the
//! node that the client is connected to, unpacks it.
//!
//! A page is limited to `PAGE_MAX` records, `PAGE_BYTES` of batches, and the decompression budget of an `Unpacker`.
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use model::record::BatchFacts;
use model::stream::Position;
use model::subject;
use node_base::message::ROUTING_KEY;
use node_base::message::unpacker::Unpacker;
use node_base::router::LocalPartition;
use node_cluster::log::placed_in;
use node_peer::rpc::streams::{CallError, Packed, ReadWatermark};
use wire::kafka::batch::Record;

use crate::excerpts::{excerpt, needs_cut};
use crate::records::{RecordFetcher, Visibility};

/// The maximum number of records in a page.
pub(crate) const PAGE_MAX: usize = 4_096;
/// The maximum size of a page's batches. The first batch is included even if it is larger.
pub(crate) const PAGE_BYTES: usize = 1 << 20;
const _: () = assert!(model::limits::SUBJECT_BYTES_MAX <= wire::nats::LINE_BYTES_MAX);

#[derive(Clone, Debug)]
pub struct StreamEntry {
    pub position: Position,
    pub record: Record,
    /// The encoded Kafka batch that contains the record, and possibly other records.
    pub batch: Bytes,
}

#[derive(Clone, Debug)]
pub struct Page {
    pub entries: Vec<StreamEntry>,
    /// The offsets of the requested range that this page does not cover. A forward read continues at `rest.start`, even
    /// if `rest` is empty.
    pub rest: Range<i64>,
    /// The number of records in `rest`. This is an upper bound for a search, and with compaction or transactions.
    pub left: u64,
    /// How far the log had advanced at the time of the read. Pass this to `StreamGateway::wait` to wait for more. A
    /// take from a named cursor does not set it.
    pub seen: ReadWatermark,
}

/// The result of reading the records at a list of offsets, up to a byte limit.
#[derive(Default)]
pub(crate) struct Fetched {
    /// The records in offset order. Offsets that have no record are omitted.
    pub(crate) entries: Vec<StreamEntry>,
    /// The first requested offset that did not fit within the limit, or `None` if all offsets were read.
    pub(crate) stopped_at: Option<i64>,
}

impl StreamEntry {
    pub fn subject(&self, stream: &str) -> Cow<'_, str> {
        subject_of(&self.record, stream)
    }
}

/// Returns the NATS subject of a record: its key if that is a valid subject, otherwise its AMQP routing key if that is
/// valid, and otherwise the stream's name followed by `.kafka`.
pub(crate) fn subject_of<'a>(record: &'a Record, stream: &str) -> Cow<'a, str> {
    if let Some(key) = record.key.as_deref().and_then(subject::of_key) {
        return key.into();
    }
    let routing_key = record.headers.clone().find(|header| header.key == ROUTING_KEY);
    let routing_key = routing_key.and_then(|header| Some(subject::of_key(&header.value?)?.to_owned()));
    routing_key.unwrap_or_else(|| format!("{}.kafka", wire::nats::word(stream))).into()
}

impl RecordFetcher {
    /// Reads and decodes the committed records at the ascending offsets `wanted`, and adds their stream ids. Stops
    /// after about `bytes_max` bytes, but reads at least one record.
    pub(crate) async fn entries(
        &self,
        local: &Arc<LocalPartition>,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Fetched, CallError> {
        let found = self.batches_or_excerpts(Visibility::Committed, local, wanted, bytes_max).await;
        let found = found.map_err(|_| CallError::Retry)?;
        let mut stopped_at = Some(found.upto).filter(|upto| *upto < i64::MAX);

        let mut unpacker = Unpacker::default();
        let mut records = Vec::with_capacity(found.batches.len());
        let mut buffer = BytesMut::with_capacity(found.batches.iter().map(|(_, stored)| stored.bytes.len()).sum());
        for (offsets, stored) in found.batches {
            if unpacker.is_spent() {
                stopped_at = offsets.first().copied();
                break;
            }
            let batch = placed_in(&mut buffer, &stored);
            let time_ms = BatchFacts::read_thinned(&batch).map_or(0, |facts| facts.max_timestamp);
            for offset in offsets {
                records.extend(unpacker.record(&batch, *offset).map(|record| (record, time_ms, batch.clone())));
            }
        }

        // Omit records that were trimmed or removed during the read: the state machine no longer knows their ids.
        let entries = local.raft().partition(|machine| {
            let stream = machine.stream();
            let present = records.into_iter().filter(|(record, ..)| stream.has(record.offset, machine.extent()));
            let identified = present.map(|(record, time_ms, batch)| {
                let position = Position { offset: record.offset, id: stream.ids.id_of(record.offset, time_ms) };
                StreamEntry { position, record, batch }
            });
            identified.collect()
        });
        Ok(Fetched { entries: entries.ok_or(CallError::Retry)?, stopped_at })
    }
}

impl Page {
    /// Keeps the first `count` records in the direction of the read, and returns the others to `rest`. The leader sends
    /// records in ascending order, so they are reversed first if `backwards` is set.
    pub(crate) fn cut(mut self, count: usize, backwards: bool) -> Self {
        if backwards {
            self.entries.reverse();
        }
        if let Some(next) = self.entries.get(count).map(|entry| entry.position.offset) {
            self.rest = if backwards { self.rest.start..next + 1 } else { next..self.rest.end };
            self.left += self.entries.drain(count..).len() as u64;
        }
        self
    }

    /// Converts the page to a response. A batch that several records share is sent only once. A page may hold only a
    /// few of the records that one read has returned, and then gets their excerpts.
    pub(crate) fn pack(self) -> Packed {
        let mut batches: Vec<Bytes> = Vec::new();
        let mut records = Vec::with_capacity(self.entries.len());
        let mut parsed = Vec::with_capacity(self.entries.len());
        let mut entries = self.entries.into_iter();
        while let Some(run) = entries.as_slice().chunk_by(|one, next| one.batch.as_ptr() == next.batch.as_ptr()).next()
        {
            let count = run.len();
            let is_cut = needs_cut(&run[0].batch, count)
                && run.iter().map(|entry| entry.record.content_bytes()).sum::<usize>() <= PAGE_BYTES;

            for (index, StreamEntry { position, record, batch }) in entries.by_ref().take(count).enumerate() {
                if is_cut {
                    batches.push(excerpt(&batch, &record));
                } else if index == 0 {
                    batches.push(batch);
                }
                records.push((position, batches.len() as u32 - 1));
                parsed.push(record);
            }
        }
        Packed { records, rest: self.rest, left: self.left, seen: self.seen, batches, parsed }
    }

    pub(crate) fn unpack(packed: Packed) -> Self {
        let Packed { records, rest, left, seen, batches, parsed } = packed;
        let mut unpacker = Unpacker::default();
        let mut parsed = parsed.into_iter();
        let entries = records.into_iter().filter_map(|(position, index)| {
            let batch = batches.get(index as usize)?.clone();
            // Parsed records are not serialized, so they are available only if the leader is on this node.
            let record = parsed.next().or_else(|| unpacker.record(&batch, position.offset))?;
            Some(StreamEntry { position, record, batch })
        });
        Self { entries: entries.collect(), rest, left, seen }
    }
}

#[cfg(test)]
mod tests {
    use model::stream::Id;
    use node_base::message::view;
    use node_cluster::log::placed;
    use wire::compression::Compression;

    use super::*;
    use crate::excerpts::tests::jobs;

    #[test]
    fn a_page_carries_a_whole_batch_only_for_most_of_its_records() {
        let batch = placed(&jobs(Compression::None, 100, 100));
        let all: Vec<Record> = view::records(batch.clone()).unwrap().map(Result::unwrap).collect();
        for (count, bytes_max) in [(1, 200), (50, 50 * 200), (51, batch.len())] {
            let entry = |record: &Record| StreamEntry {
                position: Position { offset: record.offset, id: Id::ZERO },
                record: record.clone(),
                batch: batch.clone(),
            };
            let entries = all[..count].iter().map(entry).collect();
            let packed = Page { entries, rest: 0..0, left: 0, seen: ReadWatermark { next: 0, applied: 0 } }.pack();
            assert!(packed.batches.iter().map(Bytes::len).sum::<usize>() <= bytes_max);
            assert_eq!(packed.batches[0].as_ptr() == batch.as_ptr(), count > 50);

            let received = Page::unpack(Packed { parsed: Vec::new(), ..packed });
            assert!(received.entries.iter().map(|entry| &entry.record).eq(&all[..count]));
        }
    }
}
