//! Applies an offset gap: the entry with which a log that may have lost its end skips the offsets that clients may
//! still hold (ADR 066). The entry holds one control batch that spans the gap, so that scans reach the end of the log.
//! Invariant: no offset of the gap is a message of any cursor.

use bytes::Bytes;

use crate::apply::At;
use crate::command::Payload;
use crate::mirror::MirrorPhase;
use crate::partition::entries::EntryStart;
use crate::partition::load::OFFSET_MAX;
use crate::partition::mirror::follow_start;
use crate::partition::{DeadBatch, Out, PartitionMachine, Reply, Write};
use crate::record::BatchFacts;
use crate::stream;

pub(super) fn skip(log: &mut PartitionMachine, at: At, payload: &Payload, out: &mut Out) -> Reply {
    let from = log.next_offset();
    let start = EntryStart { base_offset: from, position: log.state.log_bytes };
    log.state.log_bytes = start.position.saturating_add(payload.len() as u64);

    let Some(to) = end_of(from, &payload.body).filter(|_| assigns_offsets(log)) else {
        for ordinal in 0..payload.body.len() as u16 {
            log.entries.record_dead(DeadBatch { index: at.index, ordinal }, &mut log.state, out);
        }
        return Reply::None;
    };
    log.entries.add_entry(at.index, start, &log.state, out);
    log.gaps.push(from, to);
    out.writes.push(Write::OffsetGaps(log.gaps.clone()));

    let is_stream = log.stream.ids.has_head();
    if is_stream {
        stream::mirror::skip_offsets(&mut log.stream, from, to);
    } else {
        // The log start passes removed offsets, and a Kafka consumer below the start would reset. The first offset
        // therefore counts as a transaction marker, which stays until retention deletes the gap itself.
        log.transactions.write(Write::MarkersEnd(from + 1), out);
        stream::mirror::skip_offsets(&mut log.stream, from + 1, to);
    }

    log.state.next_offset = to;
    log.cursors.publish(at, to, &[], out);
    log.cursors.settle_gaps(at, &[(from, to)], out);
    if is_stream && log.log_start() == from {
        follow_start(log, at, to, out);
    }
    Reply::None
}

/// The offset after the gap, if the gap begins at `from`. `None` unless `body` is one control batch.
fn end_of(from: i64, body: &[Bytes]) -> Option<i64> {
    let [marker] = body else { return None };
    let facts = BatchFacts::read_thinned(marker).ok().filter(BatchFacts::is_control)?;
    from.checked_add(facts.offset_count()).filter(|end| *end <= OFFSET_MAX)
}

/// False for a log that a migration or a restore fills. Such a log gets the same records at the same offsets again.
fn assigns_offsets(log: &PartitionMachine) -> bool {
    let is_copying = stream::mirror::state(&log.stream).is_some_and(|mirror| mirror.phase == MirrorPhase::Copying);
    !is_copying && !log.stream.status.is_loading()
}
