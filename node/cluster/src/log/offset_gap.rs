//! Builds the entries with which a log skips offsets after a recovery or a restore (ADR 066), and asks leaders for the
//! gaps of their logs.
//!
//! Clients of every protocol name a message by its offset, and may hold offsets that the log has lost. A log that never
//! assigns those offsets again cannot mistake a new message for a lost one. Nothing that survives says how many offsets
//! are lost, and a replica needs a byte of memory for 1,000 skipped offsets, so the gap grows with the log.
//! Invariant: equal inputs give equal entries.
use std::collections::BTreeMap;

use model::command::{Payload, Tag};
use model::controller::topology::LogOperation;
use model::controller::{Image, Topic, recovery};
use model::level::Level;
use model::partition::OffsetGaps;
use model::planted::{self, Bug};
use model::stream::{Batch, Command};
use model::{GroupId, NodeId};
use node_peer::rpc::requests::LogGaps;
use wire::kafka::batch::Marker;

use super::Log;
use crate::PeerCallError;

/// The gap of a small log.
const OFFSETS_MIN: u64 = 1 << 24;
/// The gap of a large log, and of a log whose size is unknown.
const OFFSETS_MAX: u64 = 1 << 28;
/// The number of recoveries that widen the gap. The gap must fit into the 31 bits of a batch's last offset delta.
const RECOVERIES_MAX: u64 = 64;

const _: () = assert!(OFFSETS_MAX + RECOVERIES_MAX * OFFSETS_MIN <= i32::MAX as u64);

/// The entries for a partition of `topic` that has had about `records` records, or an unknown number. There are none
/// below storage level 8, and none for a coordinator shard.
pub fn entries(image: &Image, topic: &Topic, records: Option<u64>) -> Vec<Payload> {
    if !image.settings.has(Level::V8) || topic.is_internal() || planted::is(Bug::RecoveryReusesOffsets) {
        return Vec::new();
    }

    // A log stores a gap as a stream does only if it knows that it is one, and it may have lost that entry too.
    let mut entries = Vec::new();
    let queue = image.queue_of_topic(topic.id);
    if queue.is_some_and(|queue| queue.is_stream() && image.allows(queue, LogOperation::GovernTopic)) {
        entries.push(Payload::command(Tag::StreamBatch, 0, storage::codec::encode(&Batch(vec![Command::Begin]))));
    }

    let after_marker = size(records, recovery::installations(image)) - 1;
    entries.push(Payload::offset_gap(Marker::before_gap(after_marker as i32)));
    entries
}

/// Asks `leader` for the gaps of the logs that end at the given offsets. A log that is too short for a gap needs no
/// request, and is missing in the result.
///
/// # Errors
/// The leader does not respond.
pub async fn of_logs(
    log: &Log,
    leader: NodeId,
    ends: BTreeMap<GroupId, i64>,
) -> Result<BTreeMap<GroupId, OffsetGaps>, PeerCallError> {
    let logs: Vec<GroupId> =
        ends.into_iter().filter(|(_, end)| end.unsigned_abs() >= OFFSETS_MIN).map(|(group, _)| group).collect();
    if logs.is_empty() || !log.image().settings.has(Level::V8) {
        return Ok(BTreeMap::new());
    }
    let gaps = Box::pin(log.call_node(leader, LogGaps { logs })).await?;
    Ok(gaps.into_iter().collect())
}

/// Serves [`LogGaps`].
pub fn of_local_logs(log: &Log, groups: Vec<GroupId>) -> Vec<(GroupId, OffsetGaps)> {
    let gaps_of = |group: GroupId| log.router.local(group)?.raft().partition(|machine| (group, machine.gaps.clone()));
    groups.into_iter().filter_map(gaps_of).collect()
}

/// Each recovery skips more than the one before it, because its source may lack the earlier gap.
fn size(records: Option<u64>, recoveries: u64) -> u64 {
    let by_size = records.map_or(OFFSETS_MAX, |records| records.saturating_mul(2).clamp(OFFSETS_MIN, OFFSETS_MAX));
    by_size + recoveries.saturating_sub(1).min(RECOVERIES_MAX) * OFFSETS_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_grows_with_the_log_and_with_each_recovery() {
        assert_eq!(size(Some(0), 1), OFFSETS_MIN);
        assert_eq!(size(Some(50_000_000), 1), 100_000_000);
        assert_eq!([size(Some(u64::MAX), 0), size(None, 1)], [OFFSETS_MAX; 2]);
        assert_eq!(size(None, 2), OFFSETS_MAX + OFFSETS_MIN);
        assert!(i32::try_from(size(None, u64::MAX)).is_ok());
    }
}
