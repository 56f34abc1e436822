//! DeleteRecords (21): moves the log start; -1 means up to the high watermark (KIP-107).
use std::time::Duration;

use futures::future::join_all;
use node_cluster::access::Delete;
use node_cluster::log::DeleteRecordsError;
use tokio::time::timeout;
use wire::kafka::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsTopic, DeleteRecordsTopicResult,
};
use wire::kafka::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use wire::kafka::{ErrorCode, Str};

use super::control::clamp_timeout;
use super::partition_of;
use crate::Call;
use crate::errors::Verb;

pub(crate) async fn answer(call: Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let request_timeout = clamp_timeout(request.timeout_ms);
    let topics = join_all(request.topics.into_iter().map(|topic| answer_topic(&call, topic, request_timeout))).await;
    let is_changed =
        |topic: &&DeleteRecordsTopicResult| topic.partitions.iter().any(|partition| partition.error_code == 0);
    call.note_change(topics.iter().filter(is_changed).map(|topic| &topic.name));
    DeleteRecordsResponse { topics, ..Default::default() }
}

async fn answer_topic(call: &Call, topic: DeleteRecordsTopic, request_timeout: Duration) -> DeleteRecordsTopicResult {
    let DeleteRecordsTopic { name, partitions, .. } = topic;
    let partitions =
        join_all(partitions.iter().map(|asked| answer_partition(call, &name, asked, request_timeout))).await;
    DeleteRecordsTopicResult { name: name.clone(), partitions, ..Default::default() }
}

async fn answer_partition(
    call: &Call,
    topic: &Str,
    asked: &DeleteRecordsPartition,
    request_timeout: Duration,
) -> DeleteRecordsPartitionResult {
    let mut answer = DeleteRecordsPartitionResult {
        partition_index: asked.partition_index,
        low_watermark: -1,
        ..Default::default()
    };
    match timeout(request_timeout, delete(call, topic, asked)).await {
        Ok(Ok(log_start)) => answer.low_watermark = log_start,
        Ok(Err(code)) => answer.error_code = code.code(),
        Err(_elapsed) => answer.error_code = ErrorCode::RequestTimedOut.code(),
    }
    answer
}

async fn delete(call: &Call, topic: &Str, asked: &DeleteRecordsPartition) -> Result<i64, ErrorCode> {
    let partition = partition_of(call, Delete, topic, asked.partition_index)?;
    call.handles().log.delete_records(partition, asked.offset).await.map_err(|error| match error {
        DeleteRecordsError::Internal => ErrorCode::InvalidTopic,
        DeleteRecordsError::Protected(_) | DeleteRecordsError::CleanupPolicy => ErrorCode::PolicyViolation,
        DeleteRecordsError::Log(error) => Verb::Append.code(&error),
    })
}
