//! Append: from a caller's batches to the inbox of the partition's actor, and the outcome back.
//! Invariants: `enqueue` is the only way into an inbox. A job is queued before `append` returns, so a caller's appends
//! keep their order.
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use model::cursor::MessageMeta;
use model::record::BatchFacts;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{AppendRequest, AppendResult, Log};
use crate::base::trace::TracedOperation;
use crate::base::{Error, Leader, PartitionRef};
use crate::router::{AppendJob, Committed, LocalPartition, Refused};

type Outcome = oneshot::Receiver<Result<Committed, Refused>>;

impl Log {
    /// Appends batches; they are enqueued by this call, in call order, and the future only waits for the commit.
    /// Dropping the future takes nothing back.
    pub fn append(&self, request: AppendRequest) -> BoxFuture<'static, Result<AppendResult, Error>> {
        self.try_append(request).unwrap_or_else(|error| Box::pin(ready(Err(error))))
    }

    /// [`Log::append`] for a caller that must know at once whether the batches are enqueued.
    pub fn try_append(&self, request: AppendRequest) -> Result<BoxFuture<'static, Result<AppendResult, Error>>, Error> {
        let partition = request.partition;
        let timeout = request.timeout;
        let log = self.clone();
        let bytes: usize = request.batches.iter().map(Bytes::len).sum();
        let records: u64 = request.batches.iter().map(records_in).sum();
        let traced = self.traced_batch(partition, request.batches.first());
        let local = self.appendable(partition)?;
        let outcome = self.enqueue(&local, request.batches, None)?;

        // The timeout starts with this call, not with the first poll.
        let deadline = Instant::now() + timeout;
        Ok(Box::pin(async move {
            let appended = match timeout_at(deadline, outcome).await {
                Ok(Ok(Ok(committed))) => {
                    local.traffic().produced_bytes.inc_by(bytes as u64);
                    local.traffic().produced_records.inc_by(records);
                    Ok(appended(&local, committed))
                }
                Ok(Ok(Err(refused))) => Err(log.refusal(partition, refused)),
                Ok(Err(_dropped)) => Err(Error::Unavailable("the partition failed and starts again".to_owned())),
                Err(_elapsed) => Err(Error::Timeout),
            };
            if let Some(traced) = traced {
                let offset = appended.as_ref().ok().map(|appended| appended.base_offset);
                let result = appended.as_ref().err().map_or("ok".to_owned(), ToString::to_string);
                traced.log(TracedOperation { op: "produce", offset, result: &result });
            }
            appended
        }))
    }

    /// Queues batches for a partition that is led here, if the disks and the node's budget have room for them.
    /// `note` is the metadata of a queue's message.
    pub(crate) fn enqueue(
        &self,
        local: &LocalPartition,
        batches: Vec<Bytes>,
        note: Option<MessageMeta>,
    ) -> Result<Outcome, Error> {
        if let Some(why) = self.lacks_space(local) {
            return Err(Error::Unavailable(why.to_owned()));
        }
        if batches.is_empty() || local.shard().is_some() {
            return Err(Error::Rejected(model::machine::AppendError::InvalidRecord));
        }

        let image = self.image();
        let topic = image.topic_by_id(local.placement().id).ok_or(Error::UnknownPartition)?;
        let stamp = image.is_log_append_time(topic, Some(self.node_id()));

        let bytes = batches.iter().map(Bytes::len).sum();
        let admission = self.budget.admit(bytes).ok_or(Error::Busy)?;
        let queued = self.budget.admitted_bytes();
        self.metrics.storage.append_bytes_queued.set(i64::try_from(queued).unwrap_or(i64::MAX));

        let (reply, outcome) = oneshot::channel();
        local.inbox().push(AppendJob { batches, note, stamp, bytes, admission, reply });
        Ok(outcome)
    }

    pub(super) fn refusal(&self, partition: PartitionRef, refused: Refused) -> Error {
        let leader = |hint| {
            let known = self.group(partition).map(|group| self.leader(group)).unwrap_or_default();
            // The hint comes from the Raft group itself; the heartbeats may know better by now.
            Leader { node: known.node.or(hint), ..known }
        };
        match refused {
            Refused::NotLeader(hint) | Refused::Unknown(hint) => Error::NotLeader { leader: leader(hint) },
            Refused::Rejected(error) => Error::Rejected(error),
            Refused::Busy => Error::Busy,
            Refused::Stopped(why) => Error::Unavailable(why),
        }
    }
}

fn records_in(batch: &Bytes) -> u64 {
    BatchFacts::read(batch).map_or(0, |facts| u64::try_from(facts.record_count).unwrap_or(0))
}

fn appended(local: &LocalPartition, committed: Committed) -> AppendResult {
    let log_start = local.raft().partition(|machine| machine.log_start()).unwrap_or(-1);
    let Committed { base_offset, stamped_ms: log_append_time_ms, .. } = committed;
    AppendResult { base_offset, log_append_time_ms, log_start }
}
