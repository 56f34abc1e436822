//! Measures a queue's length, drops messages beyond its limit, and responds to requests that depend on the length.
//!
//! Invariant: a message is dropped or rejected only by a length that excludes expired messages and messages that
//! consumers can take. Messages of open transactions count toward rejecting a publish, but never toward dropping a
//! message, because the transaction may still abort.
use model::controller::topology::Overflow;
use model::cursor::ackset::{AckSet, Reason, Verdict};
use node_peer::rpc::queues::QueueCounts;
use tokio::sync::oneshot;

use super::body_sizes::BodySizes;
use super::pending::InFlight;
use super::stats::Length;
use super::{Leader, Now, TURN_MAX};

/// A request for a queue's length, which waits until the leader has processed the messages that arrived before it.
pub(crate) enum LengthRequest {
    /// Requests the message and consumer counts that clients see.
    Count(oneshot::Sender<QueueCounts>),
    /// Requests the counts for a non-passive `queue.declare`. The response also waits until the queue is renewed, which
    /// postpones or cancels its automatic deletion.
    Renew(oneshot::Sender<QueueCounts>),
    /// Requests the length that decides whether a publish is rejected.
    Length(oneshot::Sender<Length>),
}

#[derive(Default)]
pub(super) struct Counting {
    /// The sizes of the message bodies, tracked only while the queue has `x-max-length-bytes`.
    pub(super) sizes: Option<BodySizes>,
    /// The waiting requests, each with the end offset of the log at the time of its arrival.
    pub(super) requests: Vec<(i64, LengthRequest)>,
}

impl Leader {
    /// Starts to read the body sizes of new messages if the queue has `x-max-length-bytes`.
    pub(super) fn measure(&mut self) {
        if self.log.rules().max_length_bytes.is_none() {
            self.counting.sizes = None;
            return;
        }
        self.log.cursor(|cursor| {
            let sizes = self.counting.sizes.get_or_insert_with(|| BodySizes::new(cursor));
            sizes.measure(&self.log, cursor);
        });
    }

    /// Returns the count and size of the ready messages below the offset `end`. The size is zero without a byte limit.
    fn length(&mut self, cursor: &AckSet, end: i64, now: Now) -> Length {
        let sizes = self.counting.sizes.as_ref();
        let bytes = sizes.map_or(0, |sizes| sizes.ready(cursor, self.deliveries.dispatch(), end, now.wall));
        Length { messages: self.deliveries.ready_below(cursor, end, now.wall), bytes }
    }

    /// Rejects the oldest ready messages if the queue exceeds its length limit and its overflow policy is `drop-head`.
    pub(super) fn drop_surplus(&mut self, cursor: &AckSet, now: Now) {
        let rules = self.log.rules();
        let Some(max) = Length::max_of(&rules).filter(|_| rules.overflow == Overflow::DropHead) else { return };
        let end = self.deliveries.dispatch().end(cursor);
        let mut length = self.length(cursor, end, now);
        if !length.exceeds(max) {
            return;
        }

        let mut surplus = Vec::new();
        for offset in self.deliveries.dispatch().surplus(cursor, now.wall).take(TURN_MAX) {
            if !length.exceeds(max) {
                break;
            }
            length.messages -= 1;
            length.bytes -= self.counting.sizes.as_ref().map_or(0, |sizes| sizes.of(offset));
            surplus.push(offset);
        }
        self.end_messages(surplus, Verdict::Reject(Reason::Overflow));
    }

    /// Counts the messages that become dead letters once their rejection or expiry commits. Deleting the queue must
    /// wait for these messages too.
    fn coming_letters(&self) -> u64 {
        if self.log.rules().dead_letter_exchange.is_none() {
            return 0;
        }
        let in_flight = self.in_flight.as_ref().map_or(0, InFlight::deaths);
        (self.pending.deaths() + in_flight + self.deferred.deaths()) as u64
    }

    /// Responds to the waiting length requests whose result is known, and keeps the others for a later turn.
    /// `is_offered` means that the consumers have taken all the messages that they can.
    pub(super) fn answer_length_requests(&mut self, now: Now, is_offered: bool) {
        let log = self.log.clone();
        for (end, request) in std::mem::take(&mut self.counting.requests) {
            let awaits_sizes = self.counting.sizes.as_ref().is_some_and(|sizes| sizes.is_about_to_reach(end));
            let is_measured = !awaits_sizes && !self.background.checked.is_about_to_reach(end);
            // A requeued message is not ready during the check of a policy's delivery limit, but may stay in the queue.
            let may_count = is_measured
                && !self.background.over_limit.is_busy()
                && !self.discovery.awaits_living(&self.log.context.router)
                && (!matches!(request, LengthRequest::Renew(_)) || self.renew());
            match request {
                LengthRequest::Count(responder) | LengthRequest::Renew(responder) if may_count => {
                    let counts = log.stable_cursor(|cursor, last_stable| {
                        let ready = self.deliveries.ready_below(cursor, last_stable, now.wall);
                        let counts = log.queue_loop.stats().counts(cursor, last_stable, now);
                        QueueCounts { ready, dead_pending: counts.dead_pending + self.coming_letters(), ..counts }
                    });
                    let _gone = responder.send(counts.unwrap_or_default());
                }
                LengthRequest::Length(responder) if is_measured && is_offered => {
                    let length = log.cursor(|cursor| self.length(cursor, i64::MAX, now)).unwrap_or_default();
                    let _gone = responder.send(length);
                }
                request => self.counting.requests.push((end, request)),
            }
        }
    }
}
