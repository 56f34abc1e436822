//! What a migration changes in a stream (ADR 057). The state of the migration is part of the row [`super::Upgraded`].
//! The offset gap of a recovery is stored like a gap between copied records.
//! Invariant: a read-only stream loses a record only to the migration, or to a later record that replaces it.

use super::ledger::{self, Cause};
pub use super::upgrade::{is_read_only, mirror_state as state};
use super::{Change, Command, DeadlineCommand, Extent, Head, LedgerCommand, RetentionPolicy, StreamState};
use crate::limits;
use crate::mirror::Mirror;

/// The set of removed records needs less than one byte for this many consecutive offsets.
const GAP_OFFSETS_PER_BYTE: u64 = 512;

/// Whether the named cursors must wait for the cutover. Those of a topic need not, because they delete nothing.
pub fn withholds_messages(stream: &StreamState) -> bool {
    stream.ids.has_head() && is_read_only(stream)
}

/// See [`Mirror::retention_hold`]. `i64::MAX` without a hold.
pub fn retention_hold(stream: &StreamState) -> i64 {
    state(stream).and_then(|mirror| mirror.retention_hold()).unwrap_or(i64::MAX)
}

/// See [`Mirror::compaction_hold`]. `i64::MAX` without a hold.
pub fn compaction_hold(stream: &StreamState) -> i64 {
    state(stream).and_then(|mirror| mirror.compaction_hold()).unwrap_or(i64::MAX)
}

pub(crate) fn set_state(stream: &mut StreamState, mirror: Mirror, extent: Extent) {
    if state(stream) == Some(mirror) {
        return;
    }
    let opens = is_read_only(stream) && !mirror.is_read_only();
    stream.status.upgrade(extent);
    stream.status.change(|upgraded| upgraded.mirror = Some(mirror));
    if opens && stream.limits.retention == RetentionPolicy::Interest {
        stream.erase_unwanted(&[(extent.start, extent.next)], extent);
    }
}

pub(crate) fn note_refused_write(stream: &mut StreamState, now_ms: i64) {
    stream.status.change(|upgraded| {
        if let Some(mirror) = &mut upgraded.mirror {
            mirror.refused_at_ms = Some(now_ms);
        }
    });
}

/// Whether the log is read-only, and the command would delete or deliver records.
pub(crate) fn forbids(stream: &StreamState, command: &Command) -> bool {
    if !is_read_only(stream) {
        return false;
    }
    match command {
        Command::Trim { .. } | Command::Remove(_) | Command::Delete(_) | Command::TrimStep(_) => true,
        Command::SetHead { .. } | Command::Evict(_) | Command::BeginLoad(_) | Command::EndLoad(_) => true,
        Command::Deadline(command) => *command != DeadlineCommand::Lift,
        Command::Ledger(command) => matches!(command, LedgerCommand::Purge { .. }),
        Command::Change(_, Change::Take(take)) => stream.ids.has_head() && !take.messages.is_empty(),
        Command::Change(_, Change::TakeRanges(take)) => stream.ids.has_head() && !take.messages.is_empty(),
        Command::Change(_, change) => stream.ids.has_head() && matches!(change, Change::Claim(_)),
        Command::Begin | Command::Open { .. } | Command::Keep(_) | Command::Upgrade => false,
        Command::Reader(_) | Command::Mirror(..) | Command::ExpireProducers(_) => false,
    }
}

/// Whether the stream has memory for further records, and for gaps of so many offsets between them.
pub(crate) fn has_room(stream: &StreamState, offsets: u64) -> bool {
    stream.own_bytes() as u64 + offsets / GAP_OFFSETS_PER_BYTE < limits::STREAM_BYTES_MAX as u64
}

/// Notes that the log is about to pass the offsets `from..to` without a record.
pub(crate) fn note_gap(stream: &mut StreamState, from: i64, to: i64) {
    ledger::count_deletion(stream, from, to, Cause::Intended);
    stream.gone.insert(from, to);
}

/// Like [`note_gap`], for offsets that count neither as added nor as received by a cursor.
pub(crate) fn skip_offsets(stream: &mut StreamState, from: i64, to: i64) {
    if let Some(head) = stream.ids.head() {
        stream.ids.set_head(Head { added_before: head.added_before.saturating_sub(to - from), ..head });
    }
    ledger::exclude(stream, Extent { start: from, next: to });
    stream.gone.insert(from, to);
}

/// Removes the records of `from..to` that lie in the log.
pub(crate) fn remove(stream: &mut StreamState, from: i64, to: i64, extent: Extent) {
    stream.erase(from.max(extent.start), to.min(extent.next));
}
