//! ConsumerGroupDescribe (69): members, epochs, and current and target assignments of consumer-protocol groups.
use std::collections::BTreeSet;

use futures::future::join_all;
use model::assign::TopicPartition;
use model::controller::Image;
use model::controller::security::Resource;
use model::coordinator::{Consumer, ConsumerMember, Group};
use node_cluster::access::Describe;
use wire::kafka::messages::consumer_group_describe::{Assignment, DescribedGroup, Member, TopicPartitions};
use wire::kafka::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::{by_topic, operations, read, topic_name};
use super::uuid;
use crate::Call;

/// The member's protocol type, from version 1 on.
const SPEAKS_CLASSIC: i8 = 0;
const SPEAKS_CONSUMER: i8 = 1;
/// Members have a type from this version on.
const TYPES_FROM: i16 = 1;

pub(crate) async fn answer(call: Call, request: ConsumerGroupDescribeRequest) -> ConsumerGroupDescribeResponse {
    let with_operations = request.include_authorized_operations;
    let groups = join_all(request.group_ids.into_iter().map(|group| describe(&call, group, with_operations))).await;
    ConsumerGroupDescribeResponse { groups, ..Default::default() }
}

async fn describe(call: &Call, group_id: Str, with_operations: bool) -> DescribedGroup {
    let authorized_operations = operations(call, &group_id, with_operations);
    let image = call.handles().image();
    let shown = |group: Option<&Group>| match group {
        None => Err(format!("Group {group_id} not found.")),
        Some(group) => match group.consumer() {
            None => Err(format!("Group {group_id} is not a consumer group.")),
            Some(consumer) => Ok(shown(&image, group, consumer, call.version)),
        },
    };
    let described = match group_id.is_empty() {
        true => Err(ErrorCode::InvalidGroupId),
        false => read(call, &group_id, shown).await.and_then(|shown| match shown {
            Ok(shown) => visible(call, shown).map(Ok),
            Err(words) => Ok(Err(words)),
        }),
    };
    let empty = DescribedGroup { group_id: group_id.clone(), authorized_operations, ..Default::default() };
    match described {
        Ok(Ok(shown)) => DescribedGroup { group_id, authorized_operations, ..shown },
        Ok(Err(words)) => {
            DescribedGroup { error_code: ErrorCode::GroupIdNotFound.code(), error_message: Some(words.into()), ..empty }
        }
        Err(code) => DescribedGroup { error_code: code.code(), ..empty },
    }
}

/// As in Kafka, the client must be allowed to describe topics that members name. Those of an expression are left out.
fn visible(call: &Call, mut group: DescribedGroup) -> Result<DescribedGroup, ErrorCode> {
    for member in &mut group.members {
        for name in &member.subscribed_topic_names {
            call.authorize(Describe, Resource::topic(name.as_str()))?;
        }
        for assignment in [&mut member.assignment, &mut member.target_assignment] {
            assignment.topic_partitions.retain(|topic| call.may_describe(Resource::topic(topic.topic_name.as_str())));
        }
    }
    Ok(group)
}

fn shown(image: &Image, group: &Group, consumer: &Consumer, version: i16) -> DescribedGroup {
    DescribedGroup {
        group_state: Str::from_static(group.kind.state()),
        group_epoch: consumer.epoch,
        assignment_epoch: consumer.epoch,
        assignor_name: Str::from_static(consumer.assignor().name()),
        members: consumer.members.iter().map(|(id, of)| member(image, consumer, id, of, version)).collect(),
        ..Default::default()
    }
}

fn member(image: &Image, group: &Consumer, id: &String, member: &ConsumerMember, version: i16) -> Member {
    let none = BTreeSet::new();
    Member {
        member_id: id.clone().into(),
        instance_id: member.instance.clone().map(Str::from),
        member_epoch: member.epoch,
        client_id: member.client_id.clone().into(),
        client_host: member.client_host.clone().into(),
        subscribed_topic_names: member.subscription.names.iter().cloned().map(Str::from).collect(),
        subscribed_topic_regex: member.subscription.pattern.clone().map(Str::from),
        assignment: assignment(image, &member.assigned),
        target_assignment: assignment(image, group.target.get(id).unwrap_or(&none)),
        member_type: match &member.classic {
            _ if version < TYPES_FROM => -1,
            Some(_) => SPEAKS_CLASSIC,
            None => SPEAKS_CONSUMER,
        },
        ..Default::default()
    }
}

fn assignment(image: &Image, topic_partitions: &BTreeSet<TopicPartition>) -> Assignment {
    let named = |(id, partitions)| TopicPartitions {
        topic_id: uuid(id),
        topic_name: topic_name(image, id),
        partitions,
        ..Default::default()
    };
    Assignment { topic_partitions: by_topic(topic_partitions).map(named).collect(), ..Default::default() }
}
