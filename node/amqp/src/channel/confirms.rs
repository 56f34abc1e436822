//! Publishes in flight, and their confirms. Bound: at `IN_FLIGHT_MAX` messages or `BYTES_MAX` bytes the channel's
//! commands wait. Invariant: a message is confirmed once, and only after all its queues have it.

use std::borrow::Cow;
use std::collections::BTreeSet;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use node_base::message::Content;
use node_base::metrics::ApiLabel;
use node_cluster::listening::UNIT_BYTES;
use tokio::time::Instant;
use wire::amqp::method::basic;

use super::Channel;
use crate::LISTENER;

/// Messages of one channel that no majority has yet.
const IN_FLIGHT_MAX: usize = 8192;
const BYTES_MAX: usize = 16 << 20;
/// The label of publishing, for the metrics.
const PUBLISH: ApiLabel = ApiLabel { protocol: LISTENER.listener, api: Cow::Borrowed("basic.publish") };

/// What became of a message.
pub struct Sent {
    /// Its number, if the channel confirms.
    pub number: Option<u64>,
    pub bytes: usize,
    pub since: Instant,
    /// All its queues have it, on a majority.
    pub is_safe: bool,
    /// Its only queue is full, and has not stored it.
    pub is_full: bool,
    /// The message, if it is mandatory and unroutable.
    pub returned: Option<Content>,
}

pub type Sending = BoxFuture<'static, Sent>;

#[derive(Default)]
pub struct Confirms {
    in_flight: FuturesUnordered<Sending>,
    bytes: usize,
    unconfirmed: BTreeSet<u64>,
    numbers: u64,
}

impl Confirms {
    /// The number of the next message of a channel that confirms.
    pub fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.unconfirmed.insert(self.numbers);
        self.numbers
    }

    pub fn push(&mut self, bytes: usize, sending: Sending) {
        self.bytes += bytes;
        self.in_flight.push(sending);
    }

    pub fn unconfirmed(&self) -> usize {
        self.unconfirmed.len()
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub fn has_room(&self) -> bool {
        self.in_flight.len() < IN_FLIGHT_MAX && self.bytes < BYTES_MAX
    }

    /// Waits for a publish to finish, and returns all finished ones. Cancel safe.
    pub async fn next(&mut self) -> Vec<Sent> {
        let Some(first) = self.in_flight.next().await else { return std::future::pending().await };
        let mut all = vec![first];
        while let Some(Some(sent)) = self.in_flight.next().now_or_never() {
            all.push(sent);
        }
        self.bytes -= all.iter().map(|sent| sent.bytes).sum::<usize>();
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
        let Confirms { in_flight, bytes, .. } = std::mem::take(&mut self.confirms);
        let budget_bytes = u32::try_from(bytes + in_flight.len() * UNIT_BYTES).unwrap_or(u32::MAX);
        if !in_flight.is_empty()
            && let Ok(room) = self.session.shared.orphans.clone().try_acquire_many_owned(budget_bytes)
        {
            self.session.handles().queues.delivery().queues().finish_publishes(in_flight.count().map(|_| drop(room)));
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
        let mut confirms = Confirms::default();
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
        let mut confirms = Confirms::default();
        let since = Instant::now();
        let sent = move |bytes| Sent { number: None, bytes, since, is_safe: true, is_full: false, returned: None };
        let (tell, told) = tokio::sync::oneshot::channel::<()>();
        confirms.push(BYTES_MAX, async move { told.await.map(|()| sent(BYTES_MAX)).expect("told") }.boxed());
        assert!(!confirms.has_room());
        assert!(confirms.next().now_or_never().is_none());
        confirms.push(1, async move { sent(1) }.boxed());
        assert_eq!(confirms.next().await.len(), 1);
        tell.send(()).expect("the receiver is alive");
        assert_eq!(confirms.next().await.len(), 1);
        assert!(confirms.has_room());
    }
}
