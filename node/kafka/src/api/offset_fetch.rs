//! OffsetFetch (9): what was committed, of some partitions or all; of several groups from version 8 on (KIP-709), by
//! topic ids from version 10 on. Reads behind a proof of leadership, so that what was committed before is seen.
use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use model::assign::TopicPartition;
use model::controller::Image;
use model::controller::security::Resource;
use model::coordinator::{Group, Kind, Offset};
use node_cluster::access::Describe;
use wire::kafka::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use wire::kafka::messages::{OffsetFetchRequest, OffsetFetchResponse};
use wire::kafka::{ErrorCode, Str, Uuid};

use super::groups::{code, topic_partition};
use super::{NONE, topic, uuid};
use crate::Call;

/// Several groups from this version on.
const GROUPS_FROM: i16 = 8;
/// The response as a whole has an error from this version on.
const ERROR_FROM: i16 = 2;
/// Topics are named by id from this version on.
const IDS_FROM: i16 = 10;

pub(crate) async fn answer(call: Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let require_stable = request.require_stable;
    if call.version >= GROUPS_FROM {
        let groups = join_all(request.groups.into_iter().map(|group| fetch(&call, group, require_stable))).await;
        return OffsetFetchResponse { groups, ..Default::default() };
    }
    let named = |asked: OffsetFetchRequestTopic| OffsetFetchRequestTopics {
        name: asked.name,
        partition_indexes: asked.partition_indexes,
        ..Default::default()
    };
    let topics: Option<Vec<_>> = request.topics.map(|topics| topics.into_iter().map(named).collect());
    let group = OffsetFetchRequestGroup { group_id: request.group_id, topics, ..Default::default() };
    plain(&call, fetch(&call, group, require_stable).await)
}

/// The response of the versions that know one group.
fn plain(call: &Call, fetched: OffsetFetchResponseGroup) -> OffsetFetchResponse {
    let old = if call.version < ERROR_FROM { fetched.error_code } else { 0 };
    let partition = |partition: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: if old == 0 { partition.error_code } else { old },
        ..Default::default()
    };
    let topic = |topic: OffsetFetchResponseTopics| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
        ..Default::default()
    };
    let error_code = if call.version < ERROR_FROM { 0 } else { fetched.error_code };
    let topics = fetched.topics.into_iter().map(topic).collect();
    OffsetFetchResponse { topics, error_code, ..Default::default() }
}

/// The offsets of a group, as a request sees them.
#[derive(Clone, Copy)]
struct Offsets<'a> {
    group: Option<&'a Group>,
    /// The partitions whose offset a transaction may still replace, if the client wants to wait for that (KIP-447).
    unstable: Option<&'a BTreeSet<TopicPartition>>,
}

impl Offsets<'_> {
    fn of(self, topic_partition: &TopicPartition) -> OffsetFetchResponsePartitions {
        if self.unstable.is_some_and(|unstable| unstable.contains(topic_partition)) {
            return refused(topic_partition.partition.0, ErrorCode::UnstableOffsetCommit);
        }
        partition(topic_partition.partition.0, self.group.and_then(|group| group.offsets.get(topic_partition)))
    }
}

async fn read(
    call: &Call,
    asked: &OffsetFetchRequestGroup,
    require_stable: bool,
) -> Result<Vec<OffsetFetchResponseTopics>, ErrorCode> {
    let id = asked.group_id.as_str();
    call.authorize(Describe, Resource::group(id))?;
    let image = call.handles().image();
    let read = |group: Option<&Group>, pending: &BTreeSet<TopicPartition>| {
        may_read(group, asked)?;
        let offsets = Offsets { group, unstable: require_stable.then_some(pending) };
        Ok(match &asked.topics {
            Some(topics) => topics.iter().map(|topic| some(call, &image, offsets, topic)).collect(),
            None => all(call, &image, offsets),
        })
    };
    call.handles().groups.read_group_with_pending(id, read).await.map_err(|denied| code(&denied))?
}

async fn fetch(call: &Call, asked: OffsetFetchRequestGroup, require_stable: bool) -> OffsetFetchResponseGroup {
    match read(call, &asked, require_stable).await {
        Ok(topics) => OffsetFetchResponseGroup { group_id: asked.group_id, topics, ..Default::default() },
        // Some clients (aiokafka, sarama) look at the partitions only: "nothing is committed" would make them skip
        // their backlog.
        Err(code) => OffsetFetchResponseGroup {
            topics: asked.topics.into_iter().flatten().map(|topic| nothing(topic, code)).collect(),
            group_id: asked.group_id,
            error_code: code.code(),
            ..Default::default()
        },
    }
}

/// A request that names a member of the consumer protocol must carry that member's epoch.
fn may_read(group: Option<&Group>, asked: &OffsetFetchRequestGroup) -> Result<(), ErrorCode> {
    let Some(member) = asked.member_id.as_ref().filter(|member| !member.is_empty()) else { return Ok(()) };
    let consumer = match group.map(|group| &group.kind) {
        Some(Kind::Consumer(consumer)) => consumer,
        Some(Kind::Classic(_) | Kind::Share(_)) | None => return Ok(()),
    };
    match consumer.members.get(member.as_str()) {
        None => Err(ErrorCode::UnknownMemberId),
        Some(known) if known.epoch != asked.member_epoch => Err(ErrorCode::StaleMemberEpoch),
        Some(_) => Ok(()),
    }
}

fn some(
    call: &Call,
    image: &Image,
    offsets: Offsets<'_>,
    asked: &OffsetFetchRequestTopics,
) -> OffsetFetchResponseTopics {
    let by_id = call.version >= IDS_FROM;
    let found = match by_id && asked.topic_id == Uuid::ZERO {
        true => Err(ErrorCode::UnknownTopicId),
        false => topic(call, Describe, image, &asked.name, asked.topic_id),
    };
    let found = match found {
        Ok(found) => found,
        // An unknown topic name is not an error: it has no committed offsets.
        Err(ErrorCode::UnknownTopicOrPartition) => return nothing(asked.clone(), ErrorCode::None),
        Err(code) => return nothing(asked.clone(), code),
    };
    let offset = |index: &i32| {
        topic_partition(&found, *index)
            .map_or_else(|_| partition(*index, None), |topic_partition| offsets.of(&topic_partition))
    };
    OffsetFetchResponseTopics {
        name: asked.name.clone(),
        topic_id: asked.topic_id,
        partitions: asked.partition_indexes.iter().map(offset).collect(),
        ..Default::default()
    }
}

fn all(call: &Call, image: &Image, offsets: Offsets<'_>) -> Vec<OffsetFetchResponseTopics> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for topic_partition in offsets.group.iter().flat_map(|group| group.offsets.keys()) {
        topics.entry(topic_partition.topic).or_default().push(offsets.of(topic_partition));
    }
    let answer = |(id, partitions)| {
        let topic = image.topic_by_id(id).filter(|topic| call.may_describe(Resource::topic(&topic.name)))?;
        let name = Str::from(topic.name.clone());
        Some(OffsetFetchResponseTopics { name, topic_id: uuid(id), partitions, ..Default::default() })
    };
    topics.into_iter().filter_map(answer).collect()
}

fn nothing(asked: OffsetFetchRequestTopics, code: ErrorCode) -> OffsetFetchResponseTopics {
    OffsetFetchResponseTopics {
        partitions: asked.partition_indexes.iter().map(|index| refused(*index, code)).collect(),
        name: asked.name,
        topic_id: asked.topic_id,
        ..Default::default()
    }
}

fn refused(index: i32, code: ErrorCode) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions { error_code: code.code(), ..partition(index, None) }
}

fn partition(partition_index: i32, committed: Option<&Offset>) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: committed.map_or(-1, |offset| offset.offset),
        committed_leader_epoch: committed.map_or(NONE, |offset| offset.leader_epoch),
        metadata: Some(committed.map(|offset| offset.metadata.clone()).unwrap_or_default().into()),
        ..Default::default()
    }
}
