//! Shared by the group APIs: member identities, Kafka's codes for a coordinator's errors, and partition lookups.
use std::collections::{BTreeMap, BTreeSet};

use model::assign::TopicPartition;
use model::controller::security::Resource;
use model::controller::{Image, Topic};
use model::coordinator::{Code, Group, Migration, Offset, Who};
use model::{PartitionIndex, TopicId};
use node_cluster::access::Describe;
use node_groups::{CoordinatorError, LongId};
use wire::kafka::subscription::Partitions;
use wire::kafka::{ErrorCode, Str};

use crate::Call;
use crate::view::NO_OPERATIONS;

/// The code for a rejection.
pub(super) fn code(denied: &CoordinatorError) -> ErrorCode {
    match denied {
        CoordinatorError::NotCoordinator => ErrorCode::NotCoordinator,
        CoordinatorError::Loading => ErrorCode::CoordinatorLoadInProgress,
        CoordinatorError::Unavailable => ErrorCode::CoordinatorNotAvailable,
        CoordinatorError::MemberIdRequired(_) => ErrorCode::MemberIdRequired,
        CoordinatorError::BadPattern(_) => ErrorCode::InvalidRegularExpression,
        CoordinatorError::LongId(LongId::Group) => ErrorCode::InvalidGroupId,
        CoordinatorError::LongId(LongId::Member) => ErrorCode::InvalidRequest,
        // Clients report this code to the application. They retry COORDINATOR_NOT_AVAILABLE silently.
        CoordinatorError::NoRoomForShards(_) => ErrorCode::PolicyViolation,
        CoordinatorError::Level(_) => ErrorCode::UnsupportedVersion,
        CoordinatorError::Refused(code) => rejection(*code),
        CoordinatorError::Transaction(code) => ErrorCode::from_i16(code.kafka()).unwrap_or(ErrorCode::InvalidTxnState),
    }
}

/// The code for a rejected request to list what this node coordinates.
pub(super) fn listing_code(denied: &CoordinatorError) -> ErrorCode {
    match denied {
        // This node has just lost the leadership of a shard. This code makes the client retry.
        CoordinatorError::NotCoordinator => ErrorCode::CoordinatorLoadInProgress,
        _ => code(denied),
    }
}

/// The code for a group's own rejection.
pub(super) fn rejection(code: Code) -> ErrorCode {
    ErrorCode::from_i16(code.kafka()).unwrap_or(ErrorCode::UnknownServerError)
}

/// The member that sends a request. An empty group id is rejected.
pub(super) fn who(group: &Str, member: &Str, instance: Option<&Str>, generation: i32) -> Result<Who, ErrorCode> {
    if group.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    let instance = instance.map(ToString::to_string);
    Ok(Who { group: group.to_string(), member: member.to_string(), instance, generation })
}

/// The node's `group.consumer.migration.policy`.
pub(super) fn migration(call: &Call) -> Migration {
    let image = call.handles().image();
    let value = |key| image.configs().broker_value(key, Some(call.handles().node_id()));
    let policy = value("group.consumer.migration.policy").to_ascii_lowercase();
    let allows = |way: &str| policy == way || policy == "bidirectional";
    let size_max = value("group.max.size").parse().unwrap_or(0);
    Migration { upgrades: allows("upgrade"), downgrade_max: if allows("downgrade") { size_max } else { 0 } }
}

/// Resolves partitions by topic name, and skips those that do not exist.
pub(super) fn topic_partitions(image: &Image, named: Partitions) -> BTreeSet<TopicPartition> {
    let of = |(name, indexes): (String, Vec<i32>)| {
        let topic = image.topic(&name);
        indexes.into_iter().filter_map(move |index| topic_partition(topic?, index).ok())
    };
    named.into_iter().flat_map(of).collect()
}

/// The partitions of an assignment, for each topic.
pub(super) fn by_topic(
    topic_partitions: &BTreeSet<TopicPartition>,
) -> impl Iterator<Item = (TopicId, Vec<i32>)> + use<> {
    let mut topics = BTreeMap::<_, Vec<i32>>::new();
    for topic_partition in topic_partitions {
        topics.entry(topic_partition.topic).or_default().push(topic_partition.partition.0);
    }
    topics.into_iter()
}

/// Empty for a topic that is gone.
pub(super) fn topic_name(image: &Image, id: TopicId) -> Str {
    image.topic_by_id(id).map(|topic| Str::from(topic.name.clone())).unwrap_or_default()
}

/// The topics of a subscription, each once and in order.
pub(super) fn subscribed(names: Vec<Str>) -> Vec<String> {
    let names: BTreeSet<String> = names.iter().map(ToString::to_string).collect();
    names.into_iter().collect()
}

/// A partition that offsets are kept of.
pub(super) fn topic_partition(topic: &Topic, index: i32) -> Result<TopicPartition, ErrorCode> {
    let partition = PartitionIndex(index);
    topic
        .partition(partition)
        .map(|_| TopicPartition { topic: topic.id, partition })
        .ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// The node's `offsets.metadata.max.bytes`.
pub(super) fn metadata_max(call: &Call) -> usize {
    let image = call.handles().image();
    let value = image.configs().broker_value("offsets.metadata.max.bytes", Some(call.handles().node_id())).parse();
    value.unwrap_or(usize::MAX)
}

/// One partition of a request that commits offsets.
pub(super) struct SentOffset<'a> {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    pub(super) metadata: Option<&'a Str>,
}

impl SentOffset<'_> {
    /// Adds the offset to `offsets` if it is valid. Returns the partition's error code.
    pub(super) fn collect(
        &self,
        topic: Result<&Topic, ErrorCode>,
        metadata_max: usize,
        offsets: &mut Vec<(TopicPartition, Offset)>,
    ) -> i16 {
        let checked = topic.and_then(|topic| self.check(topic, metadata_max));
        checked.map(|offset| offsets.push(offset)).err().map_or(0, ErrorCode::code)
    }

    fn check(&self, topic: &Topic, metadata_max: usize) -> Result<(TopicPartition, Offset), ErrorCode> {
        let topic_partition = topic_partition(topic, self.partition)?;
        let metadata = self.metadata.map(ToString::to_string).unwrap_or_default();
        // Kafka counts the characters of a Java string, whatever the setting's name says.
        if metadata.encode_utf16().count() > metadata_max {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
        let Self { offset, leader_epoch, .. } = *self;
        let name = topic.name.clone();
        Ok((topic_partition, Offset { offset, leader_epoch, metadata, retention_ms: None, committed_ms: 0, name }))
    }
}

/// Reads a group that the client may describe.
pub(super) async fn read<R>(call: &Call, group: &Str, read: impl FnOnce(Option<&Group>) -> R) -> Result<R, ErrorCode> {
    call.authorize(Describe, Resource::group(group.as_str()))?;
    call.handles().groups.read_group(group.as_str(), read).await.map_err(|denied| code(&denied))
}

/// What the client may do to a group, if it asks.
pub(super) fn operations(call: &Call, group: &Str, is_asked: bool) -> i32 {
    if is_asked { call.operations(Resource::group(group.as_str())) } else { NO_OPERATIONS }
}
