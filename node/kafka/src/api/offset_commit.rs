//! OffsetCommit (8), by group members and by clients that assign partitions themselves. Topics are named by id from
//! version 10 on. Invariant: the response follows the commit, and invalid partitions are never proposed.
use model::assign::TopicPartition;
use model::controller::{Image, Topic};
use model::coordinator::{Code, Command, Commit, Offset, Reply, Who};
use node_cluster::access::{Permit, Read, Run};
use wire::kafka::messages::offset_commit::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use wire::kafka::messages::{OffsetCommitRequest, OffsetCommitResponse};
use wire::kafka::{ErrorCode, Uuid};

use super::groups::{SentOffset, code, metadata_max, rejection};
use super::topic;
use crate::Call;

/// Topics are named by id from this version on.
const IDS_FROM: i16 = 10;
/// The last version with `retention_time_ms`.
const RETENTION_UNTIL: i16 = 4;
/// Members of the consumer protocol may commit from this version on.
const EPOCHS_FROM: i16 = 9;

pub(crate) async fn answer(call: Call, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let generation = request.generation_id_or_member_epoch;
    // A client that assigns its own partitions has no generation, but librdkafka still sends a member id.
    let (member, instance) = match generation {
        0.. => (request.member_id, request.group_instance_id),
        _ => Default::default(),
    };
    let member = member.to_string();
    let instance = instance.map(|instance| instance.to_string());
    let who = Who { group: request.group_id.to_string(), member, instance, generation };
    let image = call.handles().image();
    let metadata_max = metadata_max(&call);
    let mut offsets = Vec::new();
    let may_commit = call.authorize(Read, &who).map(drop);
    let check = |asked| check(may_commit.and_then(|()| find(&call, &image, asked)), asked, metadata_max, &mut offsets);
    let mut topics: Vec<OffsetCommitResponseTopic> = request.topics.iter().map(check).collect();
    let retention_ms = Some(request.retention_time_ms).filter(|ms| *ms >= 0 && call.version <= RETENTION_UNTIL);
    offsets.iter_mut().for_each(|(_, offset)| offset.retention_ms = retention_ms);
    if !offsets.is_empty()
        && let Err(code) = commit(&call, Commit { who, offsets }).await
    {
        let admitted = topics.iter_mut().flat_map(|topic| &mut topic.partitions).filter(|of| of.error_code == 0);
        admitted.for_each(|partition| partition.error_code = code.code());
    }
    OffsetCommitResponse { topics, ..Default::default() }
}

fn find<'a>(call: &Call, image: &'a Image, asked: &OffsetCommitRequestTopic) -> Result<&'a Topic, ErrorCode> {
    if call.version >= IDS_FROM && asked.topic_id == Uuid::ZERO {
        return Err(ErrorCode::UnknownTopicId);
    }
    topic(call, Read, image, &asked.name, asked.topic_id).map(Permit::into_inner)
}

/// Rejects invalid partitions, and collects the offsets of the others.
fn check(
    found: Result<&Topic, ErrorCode>,
    asked: &OffsetCommitRequestTopic,
    metadata_max: usize,
    offsets: &mut Vec<(TopicPartition, Offset)>,
) -> OffsetCommitResponseTopic {
    let mut partition = |partition: &OffsetCommitRequestPartition| {
        let sent = SentOffset {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.as_ref(),
        };
        let error_code = sent.collect(found, metadata_max, offsets);
        OffsetCommitResponsePartition { partition_index: partition.partition_index, error_code, ..Default::default() }
    };
    OffsetCommitResponseTopic {
        partitions: asked.partitions.iter().map(&mut partition).collect(),
        name: asked.name.clone(),
        topic_id: asked.topic_id,
        ..Default::default()
    }
}

async fn commit(call: &Call, commit: Commit) -> Result<(), ErrorCode> {
    let group = commit.who.group.clone();
    match call.handles().groups.group_command(&group, call.authorize(Run, Command::Commit(commit))?).await {
        Ok(Reply::Done(Ok(()))) => Ok(()),
        Ok(Reply::Done(Err(Code::StaleMemberEpoch))) if call.version < EPOCHS_FROM => {
            Err(ErrorCode::UnsupportedVersion)
        }
        Ok(Reply::Done(Err(Code::IllegalGeneration))) if call.version >= EPOCHS_FROM => {
            match call.handles().groups.read_group(&group, |group| group.is_some()).await {
                Ok(false) => Err(ErrorCode::GroupIdNotFound),
                Ok(true) | Err(_) => Err(ErrorCode::IllegalGeneration),
            }
        }
        Ok(Reply::Done(Err(code))) => Err(rejection(code)),
        Ok(_) => Err(ErrorCode::UnknownServerError),
        Err(denied) => Err(code(&denied)),
    }
}
