//! Pushes the records of a stream to an AMQP consumer, which has no cursor. The consumer's position exists only in the
//! gateway's memory, and an acknowledgement only returns credit. A subscription keeps as much of a page as the consumer
//! has memory for, and reads the rest again. A Redis or NATS client may delete a buffered message while the consumer
//! has no credit, so the subscription asks the leader before it sends such messages, and rereads if one is missing.
//!
//! Invariant: the consumer receives each retained offset once and in order, even across leader changes.
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::controller::topology::{LogKind, Queue};
use node_base::memory::Holder;
use node_cluster::access::{Permit, Read};
use tokio::sync::watch;
use tokio::time::timeout;
use wire::kafka::batch::{BatchHeader, Record};

use super::gateway::StreamGateway;
use crate::consumer_memory::{Admission, ConsumerMemory, Offer};
use crate::excerpts::Splitter;
use crate::queue::gateway::{REQUEST_TIMEOUT, timeout_error};
use crate::types::{ConsumerAccounts, Credit};
use crate::{
    ConsumeError, Delivered, Events, Page, QueueEvent, RangeBound, ReadRange, ReadWatermark, StreamEntry, StreamError,
    StreamHandle, Subscription,
};

/// The number of records that a subscription requests per read, unless its credit limit is higher.
const READ_AHEAD: u32 = 256;
/// How long a read keeps its reservation. A read that takes longer waits for a leader, and holds no records.
const READ_RESERVATION_TIMEOUT: Duration = Duration::from_millis(250);

pub struct StreamSubscriptionSpec {
    /// The maximum number of unacknowledged messages that the consumer may hold (its prefetch count).
    pub credit: u32,
    pub start: SubscriptionStart,
    pub filter: Option<HeaderFilter>,
    pub accounts: ConsumerAccounts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionStart {
    /// Starts at this offset. If the log has not reached the offset yet, the subscription waits for it.
    Offset(i64),
    /// Starts at the first record at or after this Unix time in milliseconds, or at the log end if there is none.
    TimeMs(i64),
    LastBatch,
    End,
}

/// Selects the records whose header `name` has one of `values`.
#[derive(Clone, Debug)]
pub struct HeaderFilter {
    pub name: &'static str,
    pub values: Vec<Bytes>,
    /// Whether records that have no value for the header are selected too.
    pub passes_absent: bool,
}

impl HeaderFilter {
    fn passes(&self, record: &Record) -> bool {
        let header = record.headers.clone().find(|header| header.key == self.name.as_bytes());
        header.and_then(|header| header.value).map_or(self.passes_absent, |value| self.values.contains(&value))
    }
}

struct StreamSubscription {
    gateway: StreamGateway,
    stream: Permit<Read, StreamHandle>,
    filter: Option<HeaderFilter>,
    /// The offset at which the next read begins.
    next: i64,
    sent: u64,
    credit: watch::Receiver<Credit>,
    events: Events,
    memory: Arc<ConsumerMemory>,
    /// The most records to read at once. It falls when the consumer has no memory for a page.
    page_max: usize,
}

/// Why a subscription has not sent all messages of a page.
enum Unsent {
    ConsumerGone,
    /// The stream may have deleted some of the messages. `from` is the offset of the first message that was not sent.
    Outdated {
        from: i64,
    },
}

impl StreamGateway {
    /// Subscribes a consumer to a stream, and delivers the records through `events`. The start offset is fixed before
    /// this method returns, so the consumer misses no record that is appended afterward. Deleting the stream cancels
    /// the subscription.
    pub async fn subscribe(
        &self,
        queue: &Permit<Read, Arc<Queue>>,
        spec: StreamSubscriptionSpec,
        events: Events,
    ) -> Result<Subscription, ConsumeError> {
        let stream = StreamHandle::permit_of(queue.clone());
        let next = match spec.start {
            SubscriptionStart::Offset(offset) => offset.max(0),
            SubscriptionStart::TimeMs(time) => {
                self.read_confirmed(queue, ReadRange::tail(RangeBound::TimeMs(time), 0)).await?.rest.start
            }
            SubscriptionStart::End => self.read_confirmed(queue, ReadRange::tail(RangeBound::END, 0)).await?.rest.start,
            SubscriptionStart::LastBatch => {
                let page = self
                    .read_confirmed(queue, ReadRange { backwards: true, ..ReadRange::tail(RangeBound::START, 1) })
                    .await?;
                let header = page.entries.first().and_then(|last| BatchHeader::parse(&last.batch).ok());
                header.map_or(page.seen.next, |header| header.base_offset)
            }
        };

        let (grant, credit) = watch::channel(Credit { limit: spec.credit, settled: 0, is_retired: false });
        let memory = self.queues().consumer_memory(queue, spec.accounts);
        let subscription = StreamSubscription {
            gateway: self.clone(),
            stream,
            filter: spec.filter,
            next,
            sent: 0,
            credit,
            events,
            memory: memory.clone(),
            page_max: usize::MAX,
        };
        self.context().work("stream reader", subscription.run());
        Ok(Subscription::of_stream(Arc::clone(queue), grant, memory))
    }

    /// Reads one page from a leader that has confirmed its leadership with a quorum. Fails after `REQUEST_TIMEOUT`,
    /// like other requests of a queue's client.
    pub async fn read_confirmed(
        &self,
        queue: &Permit<Read, Arc<Queue>>,
        span: ReadRange,
    ) -> Result<Page, ConsumeError> {
        let stream = StreamHandle::permit_of(queue.clone());
        let read = timeout(REQUEST_TIMEOUT, self.read(&stream, ReadRange { confirmed: true, ..span })).await;
        read.map_err(|_elapsed| timeout_error())?.map_err(|error| match error {
            StreamError::Deleted => ConsumeError::NotFound,
            other => ConsumeError::Unavailable(other.to_string()),
        })
    }
}

impl StreamSubscription {
    async fn run(mut self) {
        let context = self.gateway.context().clone();
        let queue = self.stream.queue().clone();
        let mut credit = self.credit.clone();
        let ended = tokio::select! {
            biased;
            () = async { drop(credit.wait_for(|credit| credit.is_retired).await) } => Ok(()),
            // A topic that existed before its stream stays readable when the stream is deleted, so reads alone would
            // not notice the deletion.
            true = context.deleted(&queue) => Err(StreamError::Deleted),
            ended = self.deliver() => ended,
        };
        // The handle of a canceled consumer keeps the memory's state until all deliveries are settled.
        self.memory.cancel_reservation();

        if let Err(error) = ended {
            let _gone = self.events.send(QueueEvent::Cancelled(error.to_string())).await;
        }
    }

    /// Reads and sends records until the consumer is gone (`Ok`) or a read fails permanently.
    async fn deliver(&mut self) -> Result<(), StreamError> {
        let can_delete =
            matches!(self.stream.queue().kind(), LogKind::RedisStream | LogKind::JetStream | LogKind::Bucket);
        let mut has_backlog = true;
        loop {
            let Page { entries, rest, seen, .. } = match self.read(has_backlog).await {
                Err(StreamError::Unavailable(_)) => {
                    self.memory.cancel_reservation();
                    continue;
                }
                page => page?,
            };
            let offsets: Option<Vec<i64>> =
                can_delete.then(|| entries.iter().map(|entry| entry.position.offset).collect());

            // A leader whose log ends before `next` reads from its own end, so skip earlier records and never move
            // `next` backward.
            let mut messages = deliveries(entries.into_iter().filter(|entry| self.wants(entry)));
            let admission = self.admit(&mut messages);
            self.next = admission.declined_from.unwrap_or(self.next.max(rest.start));
            has_backlog = admission.declined_from.is_some() || !rest.is_empty();
            match self.send(messages, offsets.as_deref()).await {
                Ok(()) => {}
                Err(Unsent::ConsumerGone) => return Ok(()),
                Err(Unsent::Outdated { from }) => {
                    self.next = from;
                    continue;
                }
            }

            if admission.must_pause {
                self.memory.catch_up().await;
            }
            if has_backlog {
                // A filter may reject many cached pages in a row, in which case nothing else in this loop yields.
                tokio::task::yield_now().await;
            } else {
                self.gateway.wait(&self.stream, ReadWatermark { next: self.next, ..seen }).await?;
            }
        }
    }

    /// Reads the next page. The pages of a backlog are large, so the node limits how many are on their way at once.
    async fn read(&self, has_backlog: bool) -> Result<Page, StreamError> {
        let count = self.page_max.min(self.credit.borrow().limit.max(READ_AHEAD) as usize);
        let mut read = Box::pin(self.gateway.read(&self.stream, ReadRange::tail(RangeBound::Offset(self.next), count)));

        let context = self.gateway.context();
        if has_backlog && let Some(leader) = context.router.leader(self.stream.queue().partition_group).node {
            let _charge = context.push_memory().reserve(Holder::Node(leader)).await;
            if let Ok(page) = timeout(READ_RESERVATION_TIMEOUT, &mut read).await {
                return page;
            }
        }
        read.await
    }

    /// Keeps the messages that the consumer has memory for, and adapts the size of the next page.
    fn admit(&mut self, messages: &mut Vec<Delivered>) -> Admission {
        let admission = self.memory.admit(messages, Offer { may_decline: true, is_shared: self.filter.is_some() });
        if admission.declined_from.is_some() {
            self.page_max = messages.len().max(1);
        } else if !admission.must_pause {
            self.page_max = self.page_max.saturating_mul(2);
        }
        admission
    }

    fn wants(&self, entry: &StreamEntry) -> bool {
        entry.position.offset >= self.next && self.filter.as_ref().is_none_or(|filter| filter.passes(&entry.record))
    }

    /// Sends a page's messages to the consumer, waiting for credit as needed. If clients can delete single messages
    /// from the stream, `page_offsets` has the offsets of the page's records, including those that the filter rejects.
    async fn send(&mut self, messages: Vec<Delivered>, page_offsets: Option<&[i64]>) -> Result<(), Unsent> {
        let mut is_just_read = self.credit.borrow().free(self.sent) > 0;
        let mut waiting = messages.into_iter();
        while waiting.len() > 0 {
            let free = self.await_credit().await.ok_or(Unsent::ConsumerGone)?;
            let some: Vec<Delivered> = waiting.by_ref().take(free).collect();

            if !is_just_read && let Some(page_offsets) = page_offsets {
                let range = some[0].offset..some[some.len() - 1].offset + 1;
                if !Box::pin(self.is_unchanged(&range, page_offsets)).await {
                    return Err(Unsent::Outdated { from: range.start });
                }
            }
            is_just_read = false;

            self.sent += some.len() as u64;
            self.events.send(QueueEvent::Delivered(some)).await.map_err(|_| Unsent::ConsumerGone)?;
        }
        Ok(())
    }

    /// Waits until the consumer has credit, and returns how much. Returns `None` if the consumer is gone.
    async fn await_credit(&mut self) -> Option<usize> {
        let sent = self.sent;
        Some(self.credit.wait_for(|credit| credit.free(sent) > 0).await.ok()?.free(sent))
    }

    /// Whether the stream still has all records that the page has in `range`. The leader only counts the records, and
    /// reads no batch.
    async fn is_unchanged(&self, range: &Range<i64>, page_offsets: &[i64]) -> bool {
        let below = |end: i64| page_offsets.partition_point(|offset| *offset < end) as u64;
        let count = below(range.end) - below(range.start);

        let span = ReadRange::tail(RangeBound::START, 0).within(range);
        self.gateway.read(&self.stream, span).await.is_ok_and(|page| page.left == count)
    }
}

fn deliveries(entries: impl Iterator<Item = StreamEntry>) -> Vec<Delivered> {
    let mut splitter = Splitter::default();
    let delivered = |entry: StreamEntry| {
        let record = splitter.own_batch(&entry.batch, &entry.record);
        Delivered { offset: entry.position.offset, failures: 0, redelivered: false, record }
    };
    entries.map(delivered).collect()
}
