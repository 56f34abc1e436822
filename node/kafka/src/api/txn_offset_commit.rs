//! TxnOffsetCommit (28): offsets that count once their transaction commits (KIP-447), sent to the group's coordinator.
//! Invariant: invalid partitions are never proposed.
use model::assign::TopicPartition;
use model::controller::Topic;
use model::coordinator::{Commit, Offset};
use node_cluster::access::{Permit, Read};
use wire::kafka::messages::txn_offset_commit::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use wire::kafka::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use wire::kafka::{ErrorCode, Uuid};

use super::groups::{self, SentOffset};
use super::topic;
use super::transactions::{code, producer_call};
use crate::Call;

pub(crate) async fn answer(call: Call, request: TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
    let sender = producer_call(&call, &request.transactional_id, request.producer_id, request.producer_epoch);
    let sender = sender.and_then(|producer| {
        let instance = request.group_instance_id.as_ref();
        let who = groups::who(&request.group_id, &request.member_id, instance, request.generation_id)?;
        Ok((producer, call.authorize(Read, who)?.into_inner()))
    });
    let may_commit = sender.as_ref().map(drop).map_err(|code| *code);

    let image = call.handles().image();
    let metadata_max = groups::metadata_max(&call);
    let mut offsets = Vec::new();
    let mut topics = Vec::new();
    for asked in &request.topics {
        let found = may_commit.and_then(|()| topic(&call, Read, &image, &asked.name, Uuid::ZERO));
        topics.push(check(found.map(Permit::into_inner), asked, metadata_max, &mut offsets));
    }

    if let Ok((producer, who)) = sender
        && !offsets.is_empty()
    {
        let committed = match call.authorize(Read, Commit { who, offsets }) {
            Ok(commit) => {
                call.handles().groups.commit_in_transaction(producer, commit).await.map_err(|error| code(&call, &error))
            }
            Err(code) => Err(code),
        };
        let admitted = topics.iter_mut().flat_map(|topic| &mut topic.partitions).filter(|of| of.error_code == 0);
        admitted.for_each(|partition| partition.error_code = committed.err().map_or(0, ErrorCode::code));
    }
    TxnOffsetCommitResponse { topics, ..Default::default() }
}

/// Rejects invalid partitions, and collects the offsets of the others.
fn check(
    found: Result<&Topic, ErrorCode>,
    asked: &TxnOffsetCommitRequestTopic,
    metadata_max: usize,
    offsets: &mut Vec<(TopicPartition, Offset)>,
) -> TxnOffsetCommitResponseTopic {
    let partition = |sent: &TxnOffsetCommitRequestPartition| {
        let partition_index = sent.partition_index;
        let sent = SentOffset {
            partition: partition_index,
            offset: sent.committed_offset,
            leader_epoch: sent.committed_leader_epoch,
            metadata: sent.committed_metadata.as_ref(),
        };
        let error_code = sent.collect(found, metadata_max, offsets);
        TxnOffsetCommitResponsePartition { partition_index, error_code, ..Default::default() }
    };
    let partitions = asked.partitions.iter().map(partition).collect();
    TxnOffsetCommitResponseTopic { name: asked.name.clone(), partitions, ..Default::default() }
}
