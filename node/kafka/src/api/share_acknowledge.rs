//! ShareAcknowledge (79): a member's verdicts on records that it holds, or the end of its session (KIP-932).
use std::collections::BTreeSet;

use node_queues::shares::{AcquireLimit, PartitionResponse};
use wire::kafka::messages::share_acknowledge::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use wire::kafka::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};

use super::acknowledgements::{Acknowledgements, acknowledgements_of};
use super::shares::{current_leader, partition_by_id, session_key};
use super::{endpoints, uuid};
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: ShareAcknowledgeRequest) -> ShareAcknowledgeResponse {
    acknowledge(&call, &request).await.unwrap_or_else(|rejection| ShareAcknowledgeResponse {
        error_code: rejection.code.code(),
        error_message: rejection.text(),
        ..Default::default()
    })
}

async fn acknowledge(call: &Call, request: &ShareAcknowledgeRequest) -> Result<ShareAcknowledgeResponse, KafkaError> {
    let key = session_key(call, request.group_id.as_ref(), request.member_id.as_ref())?;
    let step = call.shared.share_sessions.acknowledge(&key, request.share_session_epoch)?;
    let mut acknowledgements = acknowledgements_of!(request);

    let mut fetch = step.session.fetch(&call.caller, acknowledgements.requests(&[]));
    Box::pin(fetch.acquire(AcquireLimit::default())).await;
    let (partitions, _no_records) = fetch.finish();

    let acquisition_lock_timeout_ms = i32::try_from(step.session.lock_ms()).unwrap_or(i32::MAX);
    Ok(ShareAcknowledgeResponse { acquisition_lock_timeout_ms, ..respond(call, &acknowledgements, &partitions) })
}

fn respond(
    call: &Call,
    acknowledgements: &Acknowledgements,
    partitions: &[PartitionResponse],
) -> ShareAcknowledgeResponse {
    let mut leaders = BTreeSet::new();
    let mut partition = |response: &PartitionResponse| {
        let rejection = acknowledgements.rejection(call, response);
        let (leader_id, leader_epoch) = current_leader(response, &mut leaders);
        PartitionData {
            partition_index: response.partition.index.0,
            error_code: KafkaError::code_of(rejection.as_ref()),
            error_message: rejection.as_ref().and_then(KafkaError::text),
            current_leader: LeaderIdAndEpoch { leader_id, leader_epoch, ..Default::default() },
            ..Default::default()
        }
    };
    let topic = |of: &[PartitionResponse]| ShareAcknowledgeTopicResponse {
        topic_id: uuid(of[0].partition.topic),
        partitions: of.iter().map(&mut partition).collect(),
        ..Default::default()
    };
    let responses = partitions.chunk_by(|a, b| a.partition.topic == b.partition.topic).map(topic).collect();

    let endpoint = |node_id, host, port, rack| NodeEndpoint { node_id, host, port, rack, ..Default::default() };
    ShareAcknowledgeResponse { responses, node_endpoints: endpoints(call, &leaders, endpoint), ..Default::default() }
}
