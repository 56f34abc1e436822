//! Publishes in flight, and their confirms. Bound: the channel's commands wait at `IN_FLIGHT_MAX` messages or
//! `BYTES_MAX` bytes, and while a publish waits for the memory of its queues. Invariants: messages go to their queues
//! in order. A message is confirmed once, and only after all its queues have it.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use node_base::memory::{Account, Charge};
use node_base::message::Content;
use node_base::metrics::ApiLabel;
use node_queues::publication::{NotConfirmed, PublishOutcome, Routing};
use tokio::time::Instant;
use wire::amqp::method::basic;

use super::Channel;
use crate::LISTENER;

/// Messages of one channel that no majority has yet.
const IN_FLIGHT_MAX: usize = 8192;
const BYTES_MAX: usize = 16 << 20;
/// What a message keeps for each further queue, until the slowest of its queues has responded.
const OUTCOME_BYTES: usize = 128;
/// Publishes that outlive their channels keep at most 1/`ORPHANS_PART` of `limits.request_memory_bytes`.
const ORPHANS_PART: usize = 8;
/// The label of publishing, for the metrics.
const PUBLISH: ApiLabel = ApiLabel { protocol: LISTENER.listener, api: Cow::Borrowed("basic.publish") };

/// What became of a message.
pub struct Sent {
    /// Its number, if the channel confirms.
    pub number: Option<u64>,
    /// What the connection is charged for it.
    pub bytes: usize,
    pub since: Instant,
    /// All its queues have it, on a majority.
    pub is_safe: bool,
    /// Its only queue is full, and has not stored it.
    pub is_full: bool,
    /// The message, if it is mandatory and unroutable.
    pub returned: Option<Content>,
}

/// What the channel needs to answer for a message.
pub struct Terms {
    /// Its sequence number in confirm mode.
    pub number: Option<u64>,
    pub mandatory: bool,
    pub held: Charge,
    /// A time by which the message had arrived, or its transaction was committed.
    pub received: Instant,
}

/// A routed message that not all of its queues have been handed yet.
struct Waiting {
    routing: Routing,
    terms: Terms,
}

pub struct Confirms {
    waiting: VecDeque<Waiting>,
    in_flight: FuturesUnordered<BoxFuture<'static, Sent>>,
    /// The connection's account in `Share::Requests`.
    account: Account,
    /// The charges of the messages in flight.
    held: Charge,
    unconfirmed: BTreeSet<u64>,
    numbers: u64,
}

impl Confirms {
    pub fn new(account: Account) -> Self {
        Self {
            waiting: VecDeque::new(),
            in_flight: FuturesUnordered::new(),
            held: account.charge(0),
            account,
            unconfirmed: BTreeSet::new(),
            numbers: 0,
        }
    }

    /// The number of the next message of a channel that confirms.
    pub fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.unconfirmed.insert(self.numbers);
        self.numbers
    }

    /// Queues a message, which [`Self::send_ready`] or [`Self::next`] sends.
    pub fn push(&mut self, routing: Routing, terms: Terms) {
        self.waiting.push_back(Waiting { routing, terms });
    }

    /// Sends the waiting messages as far as their queues have memory.
    pub fn send_ready(&mut self) {
        while self.may_send() && send_copies(&mut self.waiting).now_or_never().is_some() {
            self.send_first();
        }
    }

    /// Whether a message waits, and may go to its queues. One for several queues must fit into the connection's part.
    fn may_send(&self) -> bool {
        self.waiting.front().is_some_and(|Waiting { routing, .. }| {
            routing.queue_count() <= 1
                || routing.has_begun()
                || self.in_flight.is_empty()
                || self.held.bytes() < self.account.part()
        })
    }

    /// Sends the rest of the first waiting message at once.
    fn send_first(&mut self) {
        let Some(Waiting { routing, terms }) = self.waiting.pop_front() else { return };
        let Terms { number, mandatory, mut held, .. } = terms;
        held.add(routing.queue_count().saturating_sub(1) * OUTCOME_BYTES);
        let bytes = held.bytes();
        self.held.merge(held);

        let since = Instant::now();
        let sent = routing.send().map(move |outcome| {
            let is_safe = outcome.is_ok();
            let is_full = outcome.as_ref().is_err_and(NotConfirmed::is_full);
            let returned = match outcome {
                Ok(PublishOutcome::Unroutable(content)) if mandatory => Some(*content),
                _ => None,
            };
            Sent { number, bytes, since, is_safe, is_full, returned }
        });
        self.in_flight.push(sent.boxed());
    }

    pub fn unconfirmed(&self) -> usize {
        self.unconfirmed.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    pub fn has_room(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.len() < IN_FLIGHT_MAX && self.held.bytes() < BYTES_MAX
    }

    /// Waits until a publish finishes or a waiting one is sent, and returns all finished ones. Cancel safe.
    pub async fn next(&mut self) -> Vec<Sent> {
        let may_send = self.may_send();
        let mut all = Vec::new();
        tokio::select! {
            biased;
            () = send_copies(&mut self.waiting), if may_send => self.send_first(),
            Some(sent) = self.in_flight.next() => all.push(sent),
            else => return std::future::pending().await,
        }

        while let Some(Some(sent)) = self.in_flight.next().now_or_never() {
            all.push(sent);
        }
        let finished: usize = all.iter().map(|sent| sent.bytes).sum();
        self.held.shrink_to(self.held.bytes() - finished);
        all
    }

    /// Marks `numbers` as done and sorts `acknowledged`.
    /// Returns how many of its first entries one ack with `multiple` covers.
    fn done(&mut self, numbers: &[u64], acknowledged: &mut [u64]) -> usize {
        for number in numbers {
            let was_open = self.unconfirmed.remove(number);
            debug_assert!(was_open, "message {number} is confirmed twice");
        }
        acknowledged.sort_unstable();
        let oldest_open = self.unconfirmed.first().copied().unwrap_or(u64::MAX);
        acknowledged.partition_point(|number| *number < oldest_open)
    }
}

/// Hands the first waiting message to its queues. Cancel safe.
async fn send_copies(waiting: &mut VecDeque<Waiting>) {
    if let Some(Waiting { routing, terms }) = waiting.front_mut() {
        routing.send_copies(terms.received).await;
    }
}

impl Channel {
    /// Waits for all publishes of this channel, so that the next command sees their messages.
    pub(super) async fn all_arrived(&mut self) {
        while !self.confirms.is_empty() {
            let sent = self.confirms.next().await;
            self.confirm(sent);
        }
    }

    /// Has the publishes of a channel that ends awaited elsewhere, as far as there is room for that. The others are
    /// given up if their queues take none for long.
    pub(super) fn hand_over_publishes(&mut self) {
        while !self.confirms.waiting.is_empty() {
            self.confirms.send_first();
        }

        let in_flight = std::mem::take(&mut self.confirms.in_flight);
        let bytes = self.confirms.held.bytes();
        let handles = self.session.handles();
        let orphans = &self.session.shared.orphans;
        let bytes_max = handles.config().limits.request_memory_bytes / ORPHANS_PART;
        if !in_flight.is_empty() && orphans.held() + bytes <= bytes_max {
            let charge = orphans.charge(bytes);
            handles.queues.delivery().queues().finish_publishes(in_flight.count().map(|_| drop(charge)));
        }
    }

    /// Sends returns, acks and nacks for finished publishes.
    pub(super) fn confirm(&mut self, sent: Vec<Sent>) {
        let metrics = &self.session.shared.metrics;
        let latency = metrics.requests.get_or_create_owned(&PUBLISH);
        let errors = metrics.request_errors.get_or_create_owned(&PUBLISH);
        let mut acknowledged = Vec::new();
        let mut all = Vec::new();
        for Sent { number, since, is_safe, is_full, returned, .. } in sent {
            returned.iter().for_each(|content| self.give_back(content));
            latency.observe(since.elapsed().as_secs_f64());
            all.extend(number);
            match number {
                _ if !is_safe => {
                    errors.inc();
                    if let Some(delivery_tag) = number {
                        let requeue = is_full && self.session.is_library;
                        self.put(basic::Nack { delivery_tag, multiple: false, requeue });
                    }
                }
                Some(number) => acknowledged.push(number),
                None => {}
            }
        }
        let together = self.confirms.done(&all, &mut acknowledged);
        let (front, rest) = acknowledged.split_at(together);
        if let Some(last) = front.last() {
            self.put(basic::Ack { delivery_tag: *last, multiple: front.len() > 1 });
        }
        for delivery_tag in rest {
            self.put(basic::Ack { delivery_tag: *delivery_tag, multiple: false });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_acknowledgement_says_all_below_the_oldest_that_is_open() {
        let mut confirms = Confirms::new(crate::test_account());
        let numbers: Vec<u64> = (0..5).map(|_| confirms.number()).collect();
        assert_eq!(numbers, [1, 2, 3, 4, 5]);
        let mut acknowledged = [4, 1, 2];
        assert_eq!(confirms.done(&[4, 1, 2], &mut acknowledged), 2, "3 is open");
        assert_eq!(acknowledged, [1, 2, 4]);
        assert_eq!(confirms.done(&[3], &mut []), 0, "3 was refused");
        assert_eq!(confirms.done(&[5], &mut [5]), 1);
    }

    #[tokio::test]
    async fn a_channel_waits_when_too_much_is_on_its_way() {
        let mut confirms = Confirms::new(crate::test_account());
        confirms.held.add(BYTES_MAX + 1);
        let since = Instant::now();
        let sent = move |bytes| Sent { number: None, bytes, since, is_safe: true, is_full: false, returned: None };
        let (tell, told) = tokio::sync::oneshot::channel::<()>();
        confirms.in_flight.push(async move { told.await.map(|()| sent(BYTES_MAX)).expect("told") }.boxed());
        assert!(!confirms.has_room());
        assert!(confirms.next().now_or_never().is_none());
        confirms.in_flight.push(async move { sent(1) }.boxed());
        assert_eq!(confirms.next().await.len(), 1);
        tell.send(()).expect("the receiver is alive");
        assert_eq!(confirms.next().await.len(), 1);
        assert!(confirms.has_room());
    }
}
