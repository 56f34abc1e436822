//! The gateway's side of streams: appending, reading, waiting and trimming, through any node.
//! Invariant: a call is repeated, with later leaders too, until one answers or `LEADER_TIMEOUT` is over.
mod deletion;
mod expiry;
pub(crate) mod keyed;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::NodeId;
use model::controller::topology::{KindRefusal, LogOperation};
use model::level::{Level, LevelTooLow};
use model::stream::{Condition, Id, Position, RulesError, StreamRefusal, StreamView, Usage, WantedId};
use model::subject;
use tokio::time::{Instant, sleep, timeout};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder};

use crate::access::{Caller, Delete, Describe, Forbidden, Permit, Read, Write};
use crate::delivery::address::digest;
use crate::delivery::context::DeliveryContext;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::queue::gateway::{BACKOFF, LEADER_TIMEOUT, METADATA_TIMEOUT, QueueGateway};
use crate::delivery::{
    Message, NamedCursor, Page, PublishError, PublishOptions, PullError, RangeBound, ReadRange, ReadWatermark,
    StreamCounters, StreamEntry, StreamHandle, SubjectCount, SubjectCounts, TrimRequest,
};
use crate::log::InvalidBatch;
use crate::message::{PROPERTIES, marked, without_foreign_user_ids};
use crate::rpc::queues::{Request, Response};
use crate::rpc::streams::{Call, CallError, Outcome};

/// How long one leader has for a call, before the gateway looks for the leader again.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
/// Ids in one call that must look each of them up in the log.
pub(crate) const LOOKUPS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum StreamError {
    #[error("the stream was deleted")]
    Deleted,
    /// Nothing has changed.
    #[error(transparent)]
    Refused(#[from] StreamRefusal),
    #[error(transparent)]
    Kind(#[from] KindRefusal),
    #[error(transparent)]
    Level(#[from] LevelTooLow),
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error(transparent)]
    Rules(#[from] RulesError),
    /// A record does not fit the configs of its topic.
    #[error(transparent)]
    Invalid(#[from] InvalidBatch),
    #[error(transparent)]
    NotPulled(#[from] PullError),
    /// A limit of the queue or of the node refuses; nothing has changed.
    #[error("{0}")]
    Limit(String),
    /// A change may have been made.
    #[error("the stream is unavailable: {0}")]
    Unavailable(String),
}

/// A record to append.
pub struct NewEntry<'a> {
    pub writer: &'a Caller,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
    pub id: WantedId,
    /// A record with the same words, appended shortly before, makes this one a duplicate, which gets that record's id.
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

    /// Appends a record, and returns its position once a majority has it. Records are queued in the order of the calls.
    /// Dropping the future takes nothing back.
    pub fn append(
        &self,
        stream: &Permit<Write, StreamHandle>,
        entry: &NewEntry<'_>,
    ) -> Result<BoxFuture<'static, Result<Position, StreamError>>, StreamError> {
        self.context().image.borrow().require(Level::V4)?;
        if !matches!(entry.id, WantedId::Next | WantedId::NextIf(_)) {
            self.check_kind(stream, LogOperation::RedisSetId)?;
        }
        if matches!(entry.id, WantedId::NextIf(Condition { ttl: Some(_), .. })) {
            self.context().image.borrow().require(Level::V5)?;
        }
        self.check_disks(stream)?;
        let queue = stream.queue().clone();

        // A stream of subjects rounds start times up. So it rounds its records' times up too, or a reader would miss a
        // record that follows its start time within the same ms.
        let time_ms = self.context().clock().stamp_ms() + i64::from(matches!(entry.id, WantedId::NextIf(_)));
        let mut batch = marked(BatchBuilder::new(Compression::None));
        batch.push_with_headers(time_ms, entry.key, entry.value, entry.headers);
        let mut batch = batch.build().map_err(InvalidBatch::Format)?;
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
        let id =
            if self.context().image.borrow().require(Level::V5).is_ok() { entry.id } else { entry.id.without_trim() };
        let appended = self.0.queues.publish(queue, Message { batch, options, unconfirmed: false }, Some(id));
        let gateway = self.clone();
        let stream = StreamHandle::clone(stream);
        Ok(Box::pin(async move {
            match appended.await {
                Ok(Some(position)) => Ok(position),
                Ok(None) => Err(StreamError::Unavailable("the record is stored, but its id is not known".to_owned())),
                Err(PublishError::NotFound) => Err(StreamError::Deleted),
                Err(PublishError::Id(refusal)) => {
                    Err(Box::pin(gateway.error_for(&stream, StreamRefusal::Id(refusal))).await)
                }
                Err(error @ PublishError::Rejected) => Err(StreamError::Limit(error.to_string())),
                Err(PublishError::Unavailable(why)) => Err(StreamError::Unavailable(why)),
            }
        }))
    }

    /// Refuses what the kind of the log forbids, by this node's image.
    pub fn check_kind(&self, stream: &StreamHandle, operation: LogOperation) -> Result<(), StreamError> {
        Ok(self.context().image.borrow().check_kind(stream.queue(), operation)?)
    }

    /// A leader's refusal for lack of space looks like an unknown outcome, so the gateway refuses first.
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
        match self.call(stream, Call::Describe).await?.0 {
            Outcome::Stream(view) => Ok(view),
            other => Err(unexpected(&other)),
        }
    }

    pub async fn usage(&self, stream: &Permit<Describe, StreamHandle>) -> Result<Usage, StreamError> {
        match self.call(stream, Call::Usage).await?.0 {
            Outcome::Usage(usage) => Ok(usage.0),
            other => Err(unexpected(&other)),
        }
    }

    /// One page of those records of a span whose subject matches the pattern. It is empty only if none does. Pages may
    /// be longer than the span's count.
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

    /// One step of [`Self::search`]. The page may be empty, though more are left.
    pub(crate) async fn search_once(
        &self,
        stream: &Permit<Read, StreamHandle>,
        span: ReadRange,
        pattern: &str,
    ) -> Result<Page, StreamError> {
        Ok(self.page(stream, Call::Search(span, pattern.to_owned())).await?.cut(usize::MAX, span.backwards))
    }

    /// Counts the subjects that match one of the patterns, in a part of `span`.
    pub(crate) async fn count_subjects(
        &self,
        stream: &Permit<Read, StreamHandle>,
        patterns: &[String],
        span: Range<i64>,
    ) -> Result<SubjectCounts, StreamError> {
        if self.context().image().require(Level::V5).is_ok() {
            return match self.call(stream, Call::Subjects { patterns: patterns.to_vec(), span }).await?.0 {
                Outcome::Subjects(counts) => Ok(counts.0),
                other => Err(unexpected(&other)),
            };
        }

        // A leader at storage level 4 may not know that call, so there the gateway reads the records.
        let searched = if let [only] = patterns { only } else { subject::REST };
        let page = self.search(stream, ReadRange::tail(RangeBound::START, PAGE_MAX).within(&span), searched).await?;
        let mut counts = SubjectCounts::default();
        for entry in &page.entries {
            let name = entry.subject(stream.name());
            if patterns.iter().any(|pattern| subject::matches(pattern, &name)) {
                let found = SubjectCount { count: 1, last: entry.position.offset };
                counts.subjects.entry(name.into_owned()).or_default().merge(found);
            }
        }
        if page.left > 0 {
            counts.rest = page.rest;
        }
        Ok(counts)
    }

    /// One page of a span. It is empty only if the span has no record.
    pub async fn read(&self, stream: &Permit<Read, StreamHandle>, mut span: ReadRange) -> Result<Page, StreamError> {
        let count = span.count;
        let mut page = self.page(stream, Call::Read(span)).await?;
        // The first call has fixed the span's end, so whatever comes later must still wake the reader.
        let seen = page.seen;
        while page.entries.is_empty() && page.left > 0 && count > 0 {
            // Compaction or a transaction has left a gap, which may be wide.
            span = ReadRange { count: PAGE_MAX, ..span.within(&page.rest) };
            page = self.page(stream, Call::Read(span)).await?;
        }
        Ok(Page { seen, ..page }.cut(count, span.backwards))
    }

    /// The records at the first of these positions, at least one; `None` for each that is gone.
    pub async fn fetch(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        wanted: &[Position],
    ) -> Result<Vec<Option<StreamEntry>>, StreamError> {
        let ascending = wanted.chunk_by(|a, b| a.offset < b.offset).next().unwrap_or_default();
        let offsets: Vec<i64> = ascending.iter().take(PAGE_MAX).map(|position| position.offset).collect();
        let page = self.page(&cursor.stream, Call::Fetch(offsets.clone())).await?;

        let mut entries = page.entries.into_iter().peekable();
        let read = offsets.into_iter().take_while(|offset| *offset < page.rest.start);
        Ok(read.map(|offset| entries.next_if(|entry| entry.position.offset == offset)).collect())
    }

    /// Waits until the log has grown since a read has seen it, through any elections. Writes nothing; cancel safe.
    pub async fn wait(&self, stream: &Permit<Read, StreamHandle>, seen: ReadWatermark) -> Result<(), StreamError> {
        self.wait_for(stream, Call::Wait { cursor: None, seen }).await
    }

    pub(crate) async fn wait_for(&self, stream: &StreamHandle, call: Call) -> Result<(), StreamError> {
        loop {
            match self.call(stream, call.clone()).await {
                Ok((Outcome::Woken(false), _)) | Err(StreamError::Unavailable(_)) => {}
                woken => return woken.map(drop),
            }
        }
    }

    /// Deletes the oldest records, whatever cursors have read, and returns their number.
    pub async fn trim(&self, stream: &Permit<Delete, StreamHandle>, trim: TrimRequest) -> Result<u64, StreamError> {
        self.check_kind(stream, LogOperation::RedisTrim)?;
        self.erase_oldest(stream, trim).await
    }

    /// As [`Self::trim`], for a caller that has judged the kind of the log.
    pub async fn erase_oldest(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        trim: TrimRequest,
    ) -> Result<u64, StreamError> {
        self.change(stream, Call::Trim(trim)).await
    }

    /// Removes single records, and returns how many there were. Kafka's clients see them until the log start passes.
    pub async fn remove(&self, stream: &Permit<Delete, StreamHandle>, ids: &[Id]) -> Result<u64, StreamError> {
        self.check_kind(stream, LogOperation::RedisTrim)?;
        let mut removed = 0;
        for some in ids.chunks(LOOKUPS_MAX) {
            removed += self.change(stream, Call::Remove(some.to_vec())).await?;
        }
        Ok(removed)
    }

    /// As [`Self::remove`], for up to a page of records that were read by a room that has judged the kind of the log.
    pub(crate) async fn erase(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        records: Vec<Position>,
    ) -> Result<u64, StreamError> {
        self.change(stream, Call::Erase(records)).await
    }

    pub async fn set_last(
        &self,
        stream: &Permit<Write, StreamHandle>,
        last: StreamCounters,
    ) -> Result<(), StreamError> {
        self.check_kind(stream, LogOperation::RedisSetId)?;
        self.change(stream, Call::SetLast(last)).await.map(drop)
    }

    /// Takes one step of filling a stream from a backup. `step` is an encoded [`LoadStep`](crate::delivery::LoadStep).
    pub async fn load(&self, stream: &Permit<Write, StreamHandle>, step: Bytes) -> Result<(), StreamError> {
        self.context().image.borrow().require(Level::V5)?;
        self.check_disks(stream)?;
        self.request(stream, Request::Load, vec![step]).await.map(drop)
    }

    async fn page(&self, stream: &StreamHandle, call: Call) -> Result<Page, StreamError> {
        match self.call(stream, call).await? {
            (Outcome::Page(packed), parts) => Ok(Page::unpack(packed, &parts)),
            (other, _) => Err(unexpected(&other)),
        }
    }

    /// If the call had to be repeated, the count may leave out what the first attempt changed.
    pub(crate) async fn change(&self, stream: &StreamHandle, call: Call) -> Result<u64, StreamError> {
        match self.call(stream, call).await?.0 {
            Outcome::Changed(count) => Ok(count),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) fn call(
        &self,
        stream: &StreamHandle,
        call: Call,
    ) -> impl Future<Output = Result<(Outcome, Vec<Bytes>), StreamError>> {
        self.request(stream, Request::Stream(call), Vec::new())
    }

    async fn request(
        &self,
        stream: &StreamHandle,
        request: Request,
        parts: Vec<Bytes>,
    ) -> Result<(Outcome, Vec<Bytes>), StreamError> {
        self.request_counting(stream, request, parts, &mut 0).await
    }

    /// Counts in `attempts` how often the request is sent.
    async fn request_counting(
        &self,
        stream: &StreamHandle,
        request: Request,
        parts: Vec<Bytes>,
        attempts: &mut u32,
    ) -> Result<(Outcome, Vec<Bytes>), StreamError> {
        self.context().image.borrow().require(Level::V4)?;
        if matches!(&request, Request::Stream(call) if call.has_long_name()) {
            return Err(StreamRefusal::LongName.into());
        }

        let until = Instant::now() + LEADER_TIMEOUT;
        let mut pauses = BACKOFF;
        while Instant::now() < until {
            if let Some(leader) = self.context().router.leader(stream.group()).node {
                *attempts += 1;
                let answer = self.context().send_request(leader, stream.group(), request.clone(), parts.clone());
                match timeout(ATTEMPT_TIMEOUT, answer).await {
                    Ok(Ok((Response::Stream(Ok(outcome)), parts))) => return Ok((outcome, parts)),
                    Ok(Ok((Response::Stream(Err(unserved)), _))) => match unserved {
                        CallError::Retry => {}
                        CallError::Refused(refusal) => {
                            if refusal == StreamRefusal::Exists && matches!(request, Request::Stream(Call::Cursor(..)))
                            {
                                self.check_kind(stream, LogOperation::RedisUseConsumer)?;
                            }
                            return Err(Box::pin(self.error_for(stream, refusal)).await);
                        }
                        CallError::NotPulled(why) => return Err(why.into()),
                        CallError::CursorsMax(_) => return Err(StreamError::Limit(unserved.to_string())),
                    },
                    _ => {}
                }
            }
            if self.context().is_deleted(stream.queue()) {
                return Err(StreamError::Deleted);
            }
            sleep(pauses.take()).await;
        }

        match self.context().is_deleted_within(stream.queue(), METADATA_TIMEOUT).await {
            true => Err(StreamError::Deleted),
            false => {
                Err(StreamError::Unavailable(format!("no leader was available for {} s", LEADER_TIMEOUT.as_secs())))
            }
        }
    }
}

pub(crate) fn unexpected(outcome: &Outcome) -> StreamError {
    StreamError::Unavailable(format!("unexpected response {outcome:?}"))
}
