//! ShareGroupDescribe (77): the members of share groups, and their assignments (KIP-932).
use std::collections::BTreeSet;

use futures::future::join_all;
use model::assign::{Assignor, TopicPartition};
use model::controller::Image;
use model::controller::security::Resource;
use model::coordinator::ConsumerMember;
use model::coordinator::share::ShareGroup;
use node_cluster::access::{Describe, GroupName};
use wire::kafka::messages::share_group_describe::{Assignment, DescribedGroup, Member, TopicPartitions};
use wire::kafka::messages::{ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::{by_topic, operations, topic_name};
use super::uuid;
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: ShareGroupDescribeRequest) -> ShareGroupDescribeResponse {
    let with_operations = request.include_authorized_operations;
    let groups = join_all(request.group_ids.into_iter().map(|group| describe(&call, group, with_operations))).await;
    ShareGroupDescribeResponse { groups, ..Default::default() }
}

async fn describe(call: &Call, group_id: Str, with_operations: bool) -> DescribedGroup {
    let described = read(call, &group_id).await.unwrap_or_else(|rejection| DescribedGroup {
        error_code: rejection.code.code(),
        error_message: rejection.text(),
        ..Default::default()
    });
    DescribedGroup { authorized_operations: operations(call, &group_id, with_operations), group_id, ..described }
}

/// As in Kafka, the client must be allowed to describe the topics that members name.
async fn read(call: &Call, group_id: &Str) -> Result<DescribedGroup, KafkaError> {
    if group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId.into());
    }
    let group = call.authorize(Describe, GroupName(group_id.as_str()))?;
    let image = call.handles().image();
    let described = call.handles().groups.describe_share_group(group, |group| shown(&image, group)).await?;

    for name in described.members.iter().flat_map(|member| &member.subscribed_topic_names) {
        call.authorize(Describe, Resource::topic(name.as_str()))?;
    }
    Ok(described)
}

fn shown(image: &Image, group: &ShareGroup) -> DescribedGroup {
    let membership = &group.membership;
    let assignment = group.assignment();
    DescribedGroup {
        group_state: Str::from_static(if membership.members.is_empty() { "Empty" } else { "Stable" }),
        group_epoch: membership.epoch,
        assignment_epoch: membership.epoch,
        assignor_name: Str::from_static(Assignor::Simple.name()),
        members: membership.members.iter().map(|(id, of)| member(image, id, of, &assignment[id])).collect(),
        ..Default::default()
    }
}

fn member(image: &Image, id: &str, member: &ConsumerMember, assigned: &BTreeSet<TopicPartition>) -> Member {
    let topic = |(id, partitions)| TopicPartitions {
        topic_id: uuid(id),
        topic_name: topic_name(image, id),
        partitions,
        ..Default::default()
    };
    let topic_partitions = by_topic(assigned).map(topic).collect();
    Member {
        member_id: id.to_owned().into(),
        member_epoch: member.epoch,
        client_id: member.client_id.clone().into(),
        client_host: member.client_host.clone().into(),
        subscribed_topic_names: member.subscription.names.iter().cloned().map(Str::from).collect(),
        assignment: Assignment { topic_partitions, ..Default::default() },
        ..Default::default()
    }
}
