//! The publish requests that a link has in flight (ADR 061).
//!
//! Each request names its predecessor in flight, and the leader rejects a request whose predecessor it has not
//! submitted. Responses are handled in the order of the requests.
//!
//! Invariants: all requests in flight went to one leader in one term. After a failure, the link sends nothing until
//! every request has completed, and then resends the remaining messages in their original order.
use std::collections::VecDeque;
use std::time::Duration;

use model::NodeId;
use node_peer::rpc::queues::PublishSequence;
use tokio::time::Instant;

use crate::queue::gateway::state::{BATCH_BYTES, BATCH_MESSAGES, QueuedPublish, bytes_of};
use crate::queue::gateway::{WINDOW_BYTES, WINDOW_MESSAGES};

/// No request follows one that has been in flight for this long. The leader is probably gone, and the outcome of every
/// further request would be unknown too.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a link sends one request at a time after a pipelined request has failed. A leader rejects such requests
/// while it appends in rounds, as it does if a policy makes the queue reject publishes when full.
const PIPELINING_DELAY: Duration = Duration::from_secs(1);

pub(super) struct SentRequest {
    pub(super) messages: Vec<QueuedPublish>,
    pub(super) leader: NodeId,
    pub(super) term: u64,
    /// `None` if no request may follow this one, because the queue appends in rounds.
    pub(super) sequence: Option<PublishSequence>,
    /// An offset that the log had reached before the request was sent.
    pub(super) floor: i64,
    pub(super) sent_at: Instant,
}

#[derive(Default)]
pub(super) struct PublishWindow {
    requests: VecDeque<SentRequest>,
    messages: usize,
    bytes: usize,
    /// The messages to resend once all requests have completed.
    failed: Vec<QueuedPublish>,
    serial_until: Option<Instant>,
}

impl PublishWindow {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the link may send another request to `leader`.
    pub(super) fn is_open(&self, leader: NodeId, term: u64, now: Instant) -> bool {
        let Some(oldest) = self.requests.front() else { return true };
        let is_pipelining = oldest.sequence.is_some() && self.serial_until.is_none_or(|until| now >= until);
        let is_healthy = self.failed.is_empty() && now < oldest.sent_at + STALL_TIMEOUT;
        let has_room = self.messages + BATCH_MESSAGES <= WINDOW_MESSAGES && self.bytes + BATCH_BYTES <= WINDOW_BYTES;
        is_pipelining && is_healthy && has_room && oldest.leader == leader && oldest.term == term
    }

    /// The number is random, so that it differs from those of other links and of earlier runs of this node.
    pub(super) fn next_sequence(&self) -> PublishSequence {
        let last = self.requests.back().and_then(|last| last.sequence);
        PublishSequence { number: rand::random(), after: last.map(|last| last.number) }
    }

    pub(super) fn push(&mut self, request: SentRequest) {
        self.messages += request.messages.len();
        self.bytes += bytes_of(&request.messages);
        self.requests.push_back(request);
    }

    pub(super) fn pop(&mut self) -> Option<SentRequest> {
        let request = self.requests.pop_front()?;
        self.messages -= request.messages.len();
        self.bytes -= bytes_of(&request.messages);
        Some(request)
    }

    /// Collects the messages that a completed request must resend. Returns all collected messages once no request is in
    /// flight.
    pub(super) fn resend(
        &mut self,
        sequence: Option<PublishSequence>,
        again: Vec<QueuedPublish>,
    ) -> Vec<QueuedPublish> {
        if let Some(first) = again.first() {
            if self.failed.is_empty() && sequence.is_some_and(|sequence| sequence.after.is_some()) {
                self.serial_until = Some(Instant::now() + PIPELINING_DELAY);
            }
            // The link looks for a doubt only in the first message that it resends.
            let doubt_term = |one: &QueuedPublish| one.doubt.as_ref().map(|doubt| doubt.term);
            for earlier in self.failed.iter_mut().filter(|earlier| doubt_term(earlier) < doubt_term(first)) {
                earlier.doubt.clone_from(&first.doubt);
            }
        }
        self.failed.extend(again);
        if self.requests.is_empty() { std::mem::take(&mut self.failed) } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::sync::oneshot;

    use super::*;
    use crate::queue::gateway::state::Doubt;
    use crate::types::{Message, PublishOptions};

    const LEADER: NodeId = NodeId(2);
    const TERM: u64 = 3;

    fn send(window: &mut PublishWindow, count: usize, bytes: usize) {
        let now = Instant::now();
        let queued = |_| {
            let batch = Bytes::from(vec![0; bytes]);
            let message =
                Message { batch, options: PublishOptions::default(), unconfirmed: false, allows_duplicate: false };
            QueuedPublish::new(message, oneshot::channel().0)
        };
        let messages = (0..count).map(queued).collect();
        let sequence = Some(window.next_sequence());
        window.push(SentRequest { messages, leader: LEADER, term: TERM, sequence, floor: 0, sent_at: now });
    }

    /// Three requests, each with one message whose size is the request's position.
    fn three_requests() -> PublishWindow {
        let mut window = PublishWindow::default();
        for bytes in 1..=3 {
            send(&mut window, 1, bytes);
        }
        window
    }

    fn reject(window: &mut PublishWindow) -> Vec<usize> {
        let request = window.pop().unwrap();
        window.resend(request.sequence, request.messages).iter().map(|one| one.message.batch.len()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_is_bounded_in_messages_and_bytes() {
        for (count, bytes, requests) in [(BATCH_MESSAGES, 1, 8), (1, BATCH_BYTES, 4), (1, 2 * WINDOW_BYTES, 1)] {
            let mut window = PublishWindow::default();
            while window.is_open(LEADER, TERM, Instant::now()) {
                send(&mut window, count, bytes);
            }
            assert_eq!(window.requests.len(), requests);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_request_follows_to_a_new_or_stalled_leader_or_one_that_appends_in_rounds() {
        let now = Instant::now();
        let mut window = three_requests();
        assert!(window.is_open(LEADER, TERM, now));
        assert!(!window.is_open(NodeId(1), TERM, now));
        assert!(!window.is_open(LEADER, TERM + 1, now));
        assert!(!window.is_open(LEADER, TERM, now + STALL_TIMEOUT));
        window.requests[0].sequence = None;
        assert!(!window.is_open(LEADER, TERM, now));
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_messages_are_resent_in_order_after_the_last_response() {
        let mut window = three_requests();
        window.pop();
        assert!(reject(&mut window).is_empty());
        assert_eq!(reject(&mut window), [2, 3]);
        assert_eq!(window.next_sequence().after, None);

        send(&mut window, 1, 1);
        assert!(!window.is_open(LEADER, TERM, Instant::now()), "the leader has refused a pipelined request");
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_response_also_holds_back_earlier_messages() {
        let mut window = three_requests();
        let doubt = Some(Doubt { term: TERM, until: Instant::now(), why: "reset".to_owned() });
        window.requests[1].messages[0].doubt.clone_from(&doubt);
        reject(&mut window);
        reject(&mut window);
        assert_eq!(window.failed[0].doubt, doubt);
        assert!(!window.is_open(LEADER, TERM, Instant::now()));
    }
}
