//! ListOffsets (2): the offset at a position or a time.
//! Invariant: a special position that is newer than the request's version is rejected, never taken for a timestamp.
use futures::future::join_all;
use node_cluster::access::Describe;
use node_cluster::log::{Isolation, OffsetSpec};
use wire::kafka::ErrorCode;
use wire::kafka::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsTopic, ListOffsetsTopicResponse,
};
use wire::kafka::messages::{ListOffsetsRequest, ListOffsetsResponse};

use super::{NONE, epoch, isolation, partition_of};
use crate::Call;
use crate::errors::Verb;

/// From this version on OFFSET_NOT_AVAILABLE is known to clients (KIP-207).
const OFFSET_NOT_AVAILABLE_FROM: i16 = 5;
/// From this version on the response has a leader epoch.
const LEADER_EPOCH_FROM: i16 = 4;

pub(crate) async fn answer(call: Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let isolation = isolation(request.isolation_level);
    let topics = join_all(request.topics.into_iter().map(|topic| answer_topic(&call, topic, isolation))).await;
    ListOffsetsResponse { topics, ..Default::default() }
}

async fn answer_topic(call: &Call, topic: ListOffsetsTopic, isolation: Isolation) -> ListOffsetsTopicResponse {
    let partitions =
        join_all(topic.partitions.iter().map(|asked| answer_partition(call, &topic, asked, isolation))).await;
    ListOffsetsTopicResponse { name: topic.name.clone(), partitions, ..Default::default() }
}

async fn answer_partition(
    call: &Call,
    topic: &ListOffsetsTopic,
    asked: &ListOffsetsPartition,
    isolation: Isolation,
) -> ListOffsetsPartitionResponse {
    let mut answer = ListOffsetsPartitionResponse {
        partition_index: asked.partition_index,
        timestamp: -1,
        offset: -1,
        leader_epoch: NONE,
        ..Default::default()
    };
    match find(call, topic, asked, isolation).await {
        Ok(found) => {
            answer.timestamp = found.timestamp;
            answer.offset = found.offset;
            if call.version >= LEADER_EPOCH_FROM {
                answer.leader_epoch = found.leader_epoch;
            }
        }
        Err(ErrorCode::OffsetNotAvailable) if call.version < OFFSET_NOT_AVAILABLE_FROM => {
            answer.error_code = ErrorCode::LeaderNotAvailable.code();
        }
        Err(code) => answer.error_code = code.code(),
    }
    answer
}

async fn find(
    call: &Call,
    topic: &ListOffsetsTopic,
    asked: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<node_cluster::log::OffsetAt, ErrorCode> {
    let position = position(asked.timestamp, call.version)?;
    let partition = partition_of(call, Describe, &topic.name, asked.partition_index)?;
    let leader_epoch = epoch(asked.current_leader_epoch);
    let found = call.handles().log.list_offset(*partition, position, leader_epoch, isolation).await;
    found.map_err(|error| Verb::Read.code(&error))
}

/// Special positions are negative timestamps, each since its own version (KIP-79, 734, 405, 1005, 1023).
fn position(timestamp: i64, version: i16) -> Result<OffsetSpec, ErrorCode> {
    let (position, since) = match timestamp {
        0.. => (OffsetSpec::Timestamp(timestamp), 0),
        -1 => (OffsetSpec::Latest, 0),
        -2 => (OffsetSpec::Earliest, 0),
        -3 => (OffsetSpec::MaxTimestamp, 7),
        -4 => (OffsetSpec::EarliestLocal, 8),
        -5 => (OffsetSpec::LatestTiered, 9),
        // The first offset still to be uploaded to a remote tier: without tiers there is none either.
        -6 => (OffsetSpec::LatestTiered, 11),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version >= since { Ok(position) } else { Err(ErrorCode::UnsupportedVersion) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_gated_by_version() {
        assert_eq!(position(0, 1), Ok(OffsetSpec::Timestamp(0)));
        assert_eq!(position(-1, 1), Ok(OffsetSpec::Latest));
        assert_eq!(position(-2, 1), Ok(OffsetSpec::Earliest));
        for (timestamp, since) in [(-3, 7), (-4, 8), (-5, 9), (-6, 11)] {
            assert!(position(timestamp, since).is_ok(), "{timestamp}");
            assert_eq!(position(timestamp, since - 1), Err(ErrorCode::UnsupportedVersion), "{timestamp}");
        }
        assert_eq!(position(-7, 11), Err(ErrorCode::UnsupportedVersion));
    }
}
