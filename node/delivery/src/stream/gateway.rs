//! Appends to, reads, waits for and trims streams on the gateway, the node that the client is connected to.
//!
//! Invariant: a request is retried, across leader changes, until a leader responds or `LEADER_TIMEOUT` passes.
//! If an attempt may have taken effect, the request's declaration says whether the next one can give the true response.
mod deletion;
mod expiry;
pub(crate) mod keyed;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::NodeId;
use model::controller::topology::{KindRejection, LogOperation};
use model::stream::{Id, Position, RulesError, StreamRejection, StreamView, Usage, WantedId};
use node_base::message::nats::is_deletion;
use node_base::message::{PROPERTIES, marked, without_foreign_user_ids};
use node_cluster::access::{Caller, Delete, Describe, Forbidden, Permit, Read, Write};
use node_cluster::log::InvalidBatch;
use node_cluster::{DiskQuotaReached, PeerCallError};
use node_peer::rpc::log_requests::streams::{
    AwaitRecords, CountSubjects, DescribeStream, EraseRecords, FetchRecords, LoadStream, ReadRecords, RemoveRecords,
    SearchRecords, SetCounters, StreamTotals, StreamUsage, TrimStream,
};
use node_peer::rpc::log_requests::{LogRequest, OUTCOME_UNKNOWN, Repeat};
use node_peer::rpc::streams::{CallError, CursorName};
use raft::Witness;
use tokio::time::{Instant, sleep};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder};

use crate::address::{check_name, digest};
use crate::context::DeliveryContext;
use crate::page::PAGE_MAX;
use crate::queue::gateway::{BACKOFF, LEADER_TIMEOUT, METADATA_TIMEOUT, QueueGateway};
use crate::{
    Message, NamedCursor, Page, PublishError, PublishOptions, PullError, ReadRange, ReadWatermark, StreamCounters,
    StreamEntry, StreamHandle, SubjectCounts, TrimRequest,
};

/// The minimum time that a leader has to respond to a request.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of ids or keys in a request for which the leader must look up each one in the log.
pub(crate) const LOOKUPS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum StreamError {
    #[error("the stream was deleted")]
    Deleted,
    /// The request was rejected and has changed nothing.
    #[error(transparent)]
    Refused(#[from] StreamRejection),
    #[error(transparent)]
    Kind(#[from] KindRejection),
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error(transparent)]
    Rules(#[from] RulesError),
    /// A record violates the configuration of its topic.
    #[error(transparent)]
    Invalid(#[from] InvalidBatch),
    #[error(transparent)]
    NotPulled(#[from] PullError),
    /// The request exceeds a limit of the queue or of the node, and has changed nothing.
    #[error("{0}")]
    Limit(String),
    /// The outcome is unknown: the request may have taken effect.
    #[error(transparent)]
    Unavailable(Unavailability),
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Unavailability {
    #[error("the stream is unavailable: {0}")]
    NoResponse(String),
    /// The log has a leader again, but only the lost response of an earlier attempt could tell the result.
    #[error("{OUTCOME_UNKNOWN}")]
    ResultLost,
}

impl StreamError {
    pub fn unavailable(why: impl ToString) -> Self {
        Self::Unavailable(Unavailability::NoResponse(why.to_string()))
    }
}

/// For a caller that does not need the number of records that it has deleted or acknowledged. Such a request is
/// complete even if that number is lost.
pub fn without_count(result: Result<u64, StreamError>) -> Result<(), StreamError> {
    match result {
        Ok(_) | Err(StreamError::Unavailable(Unavailability::ResultLost)) => Ok(()),
        Err(error) => Err(error),
    }
}

impl From<DiskQuotaReached> for StreamError {
    fn from(reached: DiskQuotaReached) -> Self {
        Self::Limit(reached.to_string())
    }
}

/// A record to append to a stream.
pub struct NewEntry<'a> {
    pub writer: &'a Caller,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
    pub id: WantedId,
    /// The parts of a deduplication key. If a recently appended record has the same key, the new record is a duplicate
    /// and gets the id of the earlier record.
    pub once: Option<&'a [&'a [u8]]>,
}

/// Sends the stream requests of this node's clients to each stream's leader. Cheap to clone.
#[derive(Clone)]
pub struct StreamGateway(Arc<Inner>);

struct Inner {
    context: DeliveryContext,
    /// Appends use the same links to the leaders as publishes to queues.
    queues: QueueGateway,
}

impl StreamGateway {
    pub(crate) fn new(context: DeliveryContext, queues: QueueGateway) -> Self {
        Self(Arc::new(Inner { context, queues }))
    }

    pub(crate) fn context(&self) -> &DeliveryContext {
        &self.0.context
    }

    pub(super) fn queues(&self) -> &QueueGateway {
        &self.0.queues
    }

    /// Appends a record (XADD, JetStream publish). The future yields the record's position once it is committed.
    ///
    /// The record is queued before this method returns, so records keep the order of the calls. Dropping the future
    /// does not cancel the append.
    pub fn append(
        &self,
        stream: &Permit<Write, StreamHandle>,
        entry: &NewEntry<'_>,
    ) -> Result<BoxFuture<'static, Result<Position, StreamError>>, StreamError> {
        self.context().check_disk_quota(stream.queue().topic)?;
        self.append_without_quota(stream, entry, false)
    }

    /// Like [`Self::append`], for a caller that enforces the disk quota itself. See
    /// [`Message::allows_duplicate`].
    #[doc(hidden)]
    pub fn append_without_quota(
        &self,
        stream: &Permit<Write, StreamHandle>,
        entry: &NewEntry<'_>,
        allows_duplicate: bool,
    ) -> Result<BoxFuture<'static, Result<Position, StreamError>>, StreamError> {
        if !matches!(entry.id, WantedId::Next | WantedId::NextIf(_)) {
            self.check_kind(stream, LogOperation::RedisSetId)?;
        }
        let has_header = |name: &[u8], value: &[u8]| entry.headers.iter().any(|it| it.0 == name && it.1 == Some(value));
        if !is_deletion(entry.key.unwrap_or_default(), entry.value.unwrap_or_default(), has_header) {
            self.check_disks(stream)?;
        }
        let queue = stream.queue().clone();

        // JetStream, which appends with `NextIf`, rounds start times up to whole milliseconds. Record times are rounded
        // up too, or a consumer would miss a record written just after its start time.
        let time_ms = self.context().clock().stamp_ms() + i64::from(matches!(entry.id, WantedId::NextIf(_)));
        let mut batch = marked(BatchBuilder::new(Compression::None));
        batch.push_with_headers(time_ms, entry.key, entry.value, entry.headers);
        let mut batch = batch.build().map_err(InvalidBatch::Format)?;
        // AMQP consumers trust the `user_id` property, so an ordinary writer may not name another user in it.
        if entry.headers.iter().any(|(name, _)| *name == PROPERTIES)
            && let Some(user) = self.context().cluster().access().only_user_id(entry.writer)
        {
            let judged = Batch::take(&mut batch).and_then(|built| without_foreign_user_ids(&built, user));
            batch = judged.map_err(InvalidBatch::Format)?.bytes().clone();
        }
        if queue.is_partition() {
            batch = self.context().node_logs().check_batch(queue.partition_group, batch)?;
        }

        let options = PublishOptions { key: entry.once.map(digest), ..PublishOptions::default() };
        let message = Message { batch, options, unconfirmed: false, allows_duplicate };
        let appended = self.0.queues.publish(queue, message, Some(entry.id), None);
        let gateway = self.clone();
        let stream = StreamHandle::clone(stream);
        Ok(Box::pin(async move {
            match appended.await {
                Ok(Some(position)) => Ok(position),
                Ok(None) => Err(StreamError::unavailable("the record is stored, but its id is not known")),
                Err(PublishError::NotFound) => Err(StreamError::Deleted),
                Err(PublishError::Id(rejection)) => {
                    Err(Box::pin(gateway.error_for(&stream, StreamRejection::Id(rejection))).await)
                }
                Err(error @ PublishError::Rejected) => Err(StreamError::Limit(error.to_string())),
                Err(PublishError::DiskQuota(reached)) => Err(StreamError::from(reached)),
                Err(PublishError::Unavailable(why)) => Err(StreamError::unavailable(why)),
            }
        }))
    }

    /// Rejects an operation that this kind of log does not allow, according to the local metadata image.
    pub fn check_kind(&self, stream: &StreamHandle, operation: LogOperation) -> Result<(), StreamError> {
        Ok(self.context().image.borrow().check_kind(stream.queue(), operation)?)
    }

    /// Rejects a write if the stream's leader, or a majority of all nodes, has a disk alarm. The gateway checks first
    /// because the leader's own rejection would look like an unknown outcome.
    fn check_disks(&self, stream: &StreamHandle) -> Result<(), StreamError> {
        let alarms = self.context().disk_alarms();
        let are_most = alarms.len() * 2 > self.context().image.borrow().nodes.len();
        let stops = |node: &&NodeId| are_most || self.context().router.leader(stream.group()).node == Some(**node);
        match alarms.iter().find(stops) {
            Some(node) => Err(StreamError::Limit(format!(
                "the disk of node {} is nearly full: trim streams, or add space",
                node.0
            ))),
            None => Ok(()),
        }
    }

    pub async fn describe(&self, stream: &Permit<Describe, StreamHandle>) -> Result<StreamView, StreamError> {
        self.call(stream, DescribeStream { log: stream.group() }).await
    }

    pub async fn usage(&self, stream: &Permit<Describe, StreamHandle>) -> Result<Usage, StreamError> {
        self.call(stream, StreamUsage { log: stream.group() }).await
    }

    /// Like `usage`, but may omit `keys` and `first_ms`. The leader reads no records.
    pub async fn totals(&self, stream: &Permit<Describe, StreamHandle>) -> Result<Usage, StreamError> {
        self.call(stream, StreamTotals { log: stream.group() }).await
    }

    /// Whether the log has ever had a record, even one that is deleted, aborted or in an open transaction.
    pub async fn has_had_records(&self, stream: &Permit<Describe, StreamHandle>) -> Result<bool, StreamError> {
        let totals = self.totals(stream).await?;
        // The view ends before the oldest open transaction.
        Ok(totals.view.next > 0 || totals.has_transactions)
    }

    /// Returns one page of the records in `span` whose subject matches `pattern`. The page is empty only if no record
    /// matches, and may hold more than `span.count` records.
    pub async fn search(
        &self,
        stream: &Permit<Read, StreamHandle>,
        mut span: ReadRange,
        pattern: &str,
    ) -> Result<Page, StreamError> {
        loop {
            let page = self.search_once(stream, span, pattern).await?;
            if !page.entries.is_empty() || page.left == 0 {
                return Ok(page);
            }
            span = ReadRange { count: span.count.saturating_mul(16).min(PAGE_MAX), ..span.within(&page.rest) };
        }
    }

    /// Sends a single search request. The leader limits its work per request, so the page may be empty although the
    /// rest of `span` has matches.
    #[doc(hidden)]
    pub async fn search_once(
        &self,
        stream: &Permit<Read, StreamHandle>,
        span: ReadRange,
        pattern: &str,
    ) -> Result<Page, StreamError> {
        let log = stream.group();
        let replica = if span.confirmed { self.context().router.local(log) } else { None };
        let witness = replica.and_then(|local| Witness::of(local.raft()));
        let packed = self.call(stream, SearchRecords { log, span, pattern: pattern.to_owned(), witness }).await?;
        Ok(Page::unpack(packed).cut(usize::MAX, span.backwards))
    }

    /// Counts the records of each subject that matches one of `patterns`, in a prefix of `span`. The caller continues
    /// with the `rest` of the result.
    #[doc(hidden)]
    pub async fn count_subjects(
        &self,
        stream: &Permit<Read, StreamHandle>,
        patterns: &[String],
        span: Range<i64>,
    ) -> Result<SubjectCounts, StreamError> {
        self.call(stream, CountSubjects { log: stream.group(), patterns: patterns.to_vec(), span }).await
    }

    /// Reads one page of up to `span.count` records (XRANGE, XREAD). Unless that count is 0, the page is empty only if
    /// `span` has no records.
    pub async fn read(&self, stream: &Permit<Read, StreamHandle>, mut span: ReadRange) -> Result<Page, StreamError> {
        let count = span.count;
        let mut page = Page::unpack(self.call(stream, ReadRecords { log: stream.group(), span }).await?);
        // The first request fixes the end of the range. Keep its watermark, so that a record appended during the
        // following requests still ends the caller's next wait.
        let seen = page.seen;
        while page.entries.is_empty() && page.left > 0 && count > 0 {
            // Compaction or a transaction has left a gap in the offsets. The gap may be wide, so request full pages.
            span = ReadRange { count: PAGE_MAX, ..span.within(&page.rest) };
            page = Page::unpack(self.call(stream, ReadRecords { log: stream.group(), span }).await?);
        }
        Ok(Page { seen, ..page }.cut(count, span.backwards))
    }

    /// Reads the records for a prefix of `wanted` that ascends and fits into one page. Returns an element for each
    /// position in that prefix, at least one; `None` means that the record no longer exists.
    pub async fn fetch(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        wanted: &[Position],
    ) -> Result<Vec<Option<StreamEntry>>, StreamError> {
        let ascending = wanted.chunk_by(|a, b| a.offset < b.offset).next().unwrap_or_default();
        let offsets: Vec<i64> = ascending.iter().take(PAGE_MAX).map(|position| position.offset).collect();
        let request = FetchRecords { log: cursor.stream.group(), offsets: offsets.clone() };
        let page = Page::unpack(self.call(&cursor.stream, request).await?);

        let mut entries = page.entries.into_iter().peekable();
        let read = offsets.into_iter().take_while(|offset| *offset < page.rest.start);
        Ok(read.map(|offset| entries.next_if(|entry| entry.position.offset == offset)).collect())
    }

    /// Waits until the log has grown past `seen`, the watermark of an earlier read (XREAD BLOCK). The wait survives
    /// elections, writes nothing to the log, and is cancel safe.
    pub async fn wait(&self, stream: &Permit<Read, StreamHandle>, seen: ReadWatermark) -> Result<(), StreamError> {
        loop {
            match self.call(stream, AwaitRecords { log: stream.group(), seen }).await {
                Ok(false) | Err(StreamError::Unavailable(_)) => {}
                woken => return woken.map(drop),
            }
        }
    }

    /// Deletes the oldest records (XTRIM), even if cursors have not read them. Returns the number deleted.
    pub async fn trim(&self, stream: &Permit<Delete, StreamHandle>, trim: TrimRequest) -> Result<u64, StreamError> {
        self.check_kind(stream, LogOperation::RedisTrim)?;
        self.erase_oldest(stream, trim).await
    }

    /// Trims like `trim`, for a caller that has already checked that this kind of log allows the deletion.
    pub async fn erase_oldest(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        trim: TrimRequest,
    ) -> Result<u64, StreamError> {
        self.call(stream, TrimStream { log: stream.group(), trim }).await
    }

    /// Removes records by id (XDEL), and returns how many existed.
    pub async fn remove(&self, stream: &Permit<Delete, StreamHandle>, ids: &[Id]) -> Result<u64, StreamError> {
        self.check_kind(stream, LogOperation::RedisTrim)?;
        let mut removed = 0;
        for some in ids.chunks(LOOKUPS_MAX) {
            removed += self.call(stream, RemoveRecords { log: stream.group(), ids: some.to_vec() }).await?;
        }
        Ok(removed)
    }

    /// Removes up to one page of records by position, and returns how many existed. The caller must have read the
    /// records, and checked that this kind of log allows their removal.
    #[doc(hidden)]
    pub async fn erase(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        records: Vec<Position>,
    ) -> Result<u64, StreamError> {
        self.call(stream, EraseRecords { log: stream.group(), records }).await
    }

    /// Sets the stream's last id and its counters (XSETID).
    pub async fn set_last(
        &self,
        stream: &Permit<Write, StreamHandle>,
        last: StreamCounters,
    ) -> Result<(), StreamError> {
        self.check_kind(stream, LogOperation::RedisSetId)?;
        self.call(stream, SetCounters { log: stream.group(), counters: last }).await.map(drop)
    }

    /// Performs one step of restoring a stream from a backup. `step` is an encoded `LoadStep`.
    pub async fn load(&self, stream: &Permit<Write, StreamHandle>, step: Bytes) -> Result<(), StreamError> {
        self.check_disks(stream)?;
        self.context().check_disk_quota(stream.queue().topic)?;
        self.call(stream, LoadStream { log: stream.group(), step }).await.map(drop)
    }

    /// Like `call`, for a request about an existing cursor, which `request` builds from the cursor's address.
    pub(crate) async fn call_cursor<R: LogRequest>(
        &self,
        cursor: &NamedCursor,
        request: impl FnOnce(CursorName) -> R,
    ) -> Result<R::Output, StreamError> {
        check_name(&cursor.name)?;
        match self.call(&cursor.stream, request(cursor.address())).await {
            // The leader rejects a Redis group command on a cursor with leases with `Exists`. The check of the log's
            // kind gives the client a more helpful error.
            Err(exists @ StreamError::Refused(StreamRejection::Exists)) => {
                Err(self.check_kind(&cursor.stream, LogOperation::RedisUseConsumer).err().unwrap_or(exists))
            }
            response => response,
        }
    }

    /// Sends `request` to the current leader of `stream` until a leader responds or `LEADER_TIMEOUT` passes.
    pub(crate) async fn call<R: LogRequest>(
        &self,
        stream: &StreamHandle,
        request: R,
    ) -> Result<R::Output, StreamError> {
        let until = Instant::now() + LEADER_TIMEOUT;
        let mut pauses = BACKOFF;
        let mut may_have_run = false;
        while Instant::now() < until {
            if let Some(leader) = self.context().router.leader(stream.group()).node {
                let response = self.context().send_to_leader(leader, request.clone());
                // A large response may take long on a slow link, where a retry would only queue another copy behind it.
                let deadline = until.max(Instant::now() + ATTEMPT_TIMEOUT);
                match self.context().peers.await_queue_response(leader, deadline, response).await {
                    Some(Ok(Err(CallError::NotHere)) | Err(PeerCallError::Unreachable(_))) => {}
                    Some(Ok(result)) if !matches!(result, Err(CallError::Retry)) => {
                        if may_have_run && !R::REPEAT.believes(&request, result.as_ref().ok()) {
                            return Err(StreamError::Unavailable(Unavailability::ResultLost));
                        }
                        return match result {
                            Ok(output) => Ok(output),
                            Err(error) => Err(Box::pin(self.rejection(stream, error)).await),
                        };
                    }
                    _ if matches!(R::REPEAT, Repeat::Never) => {
                        return Err(StreamError::Unavailable(Unavailability::ResultLost));
                    }
                    _ => may_have_run = true,
                }
            }
            if self.context().is_deleted(stream.queue()) {
                return Err(StreamError::Deleted);
            }
            sleep(pauses.take()).await;
        }

        // A deleted stream has no leader either, and the local metadata image may not show the deletion yet.
        match self.context().is_deleted_within(stream.queue(), METADATA_TIMEOUT).await {
            true => Err(StreamError::Deleted),
            false => {
                Err(StreamError::unavailable(format!("no leader was available for {} s", LEADER_TIMEOUT.as_secs())))
            }
        }
    }

    async fn rejection(&self, stream: &StreamHandle, error: CallError) -> StreamError {
        match error {
            CallError::Refused(rejection) => self.error_for(stream, rejection).await,
            CallError::NotPulled(why) => why.into(),
            CallError::CursorsMax(_) => StreamError::Limit(error.to_string()),
            CallError::NotHere | CallError::Retry => StreamError::unavailable(error),
        }
    }
}
