//! Deletes the oldest records of a partition, by moving its replicated log start.
//! Invariant: an operator's request passes the checks of [`Log::delete_records`], whichever tool has sent it.
use std::time::Duration;

use model::command::{Payload, Tag};
use model::controller::topology::{KindRejection, LogOperation};
use model::machine::{DeadReason, Reply};
use model::stream::{self, LedgerCommand};
use node_base::router::Refused;
use raft::ProposeError;

use super::Log;
use super::read::bounds;
use crate::access::{Delete, Permit};
use crate::base::image_with_protection;
use crate::{Error, PartitionRef};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum DeleteRecordsError {
    #[error("the records of an internal topic cannot be deleted")]
    Internal,
    /// The topic stores a stream that is sealed or has `deny_purge`.
    #[error(transparent)]
    Protected(#[from] KindRejection),
    #[error("records can be deleted only if the topic's cleanup.policy includes delete")]
    CleanupPolicy,
    #[error(transparent)]
    Log(#[from] Error),
}

impl Log {
    /// Moves the log start up to `before` (-1: the high watermark) for an operator; returns the new log start.
    ///
    /// # Errors
    /// The topic forbids the deletion, this node is not the leader, `before` is out of range, or the deadline passes.
    pub async fn delete_records(
        &self,
        partition: Permit<Delete, PartitionRef>,
        before: i64,
    ) -> Result<i64, DeleteRecordsError> {
        let partition = partition.into_inner();
        let known = self.image();
        let topic = known.topic_by_id(partition.topic).ok_or(Error::UnknownPartition)?;
        if topic.is_internal() {
            return Err(DeleteRecordsError::Internal);
        }

        let image = image_with_protection(self, &[topic.name.as_str()]).await?;
        if let Some(log) = image.queue_of_topic(topic.id) {
            image.check_kind(log, LogOperation::KafkaTrim)?;
        }
        let topic = image.topic_by_id(topic.id).ok_or(Error::UnknownPartition)?;
        if !image.configs().cleans_up_by("delete", topic, Some(self.node_id())) {
            return Err(DeleteRecordsError::CleanupPolicy);
        }
        Ok(move_log_start(self, partition, before).await?)
    }
}

/// Like [`Log::delete_records`], whatever the topic's kind and configs are.
pub(super) async fn move_log_start(log: &Log, partition: PartitionRef, before: i64) -> Result<i64, Error> {
    let local = log.led_partition(partition, None)?;
    let bounds = bounds(&local)?;
    let out_of_range = Error::OffsetOutOfRange { log_start: bounds.log_start, high_watermark: bounds.high_watermark };
    // Only the machine can check the upper bound: a new leader may not have applied all entries yet.
    if before < -1 {
        return Err(out_of_range);
    }
    let hold = local.raft().partition(|machine| stream::mirror::retention_hold(machine.stream()));
    let wanted = if before == -1 { bounds.high_watermark } else { before.min(bounds.high_watermark) };
    if hold.is_some_and(|hold| wanted > hold.max(bounds.log_start)) {
        let why = "a migration still needs these records: see `flotilla migrate status`";
        return Err(Error::Unavailable(why.to_owned()));
    }

    let now_ms = log.clock.wall_ms();
    let mut payloads = Vec::new();
    // Retention moves the log start with the same entry, so an announcement keeps consumers from counting a loss.
    if before == -1 || before > bounds.log_start {
        let purge = stream::Command::Ledger(LedgerCommand::Purge { before: (before >= 0).then_some(before) });
        let body = storage::codec::encode(&stream::Batch(vec![purge]));
        payloads.push(Payload::command(Tag::StreamBatch, now_ms, body));
    }
    payloads.push(Payload::log_start(now_ms, before));

    let proposed = local.raft().propose(payloads);
    let outcomes = tokio::time::timeout(COMMIT_TIMEOUT, proposed).await.map_err(|_| Error::Timeout)?;
    match outcomes.into_iter().next_back() {
        Some(Ok(proposed)) => match proposed.reply {
            Reply::LogStart(log_start) => Ok(log_start),
            Reply::Dead(DeadReason::LogStartOutOfRange { .. }) => Err(out_of_range),
            other => Err(Error::Unavailable(format!("unexpected reply {other:?}"))),
        },
        Some(Err(ProposeError::NotLeader { leader } | ProposeError::Lost { leader })) => {
            Err(log.rejection(partition, Refused::NotLeader(leader)))
        }
        Some(Err(error)) => Err(Error::Unavailable(error.to_string())),
        None => Err(Error::Unavailable("the partition returned no result for the request".to_owned())),
    }
}
