//! The length of a queue and its limit: drops the surplus, and answers the questions that depend on the length.
//! Invariant: a length that decides over a message counts only what no consumer takes and what has not expired.
//! Open transactions count towards refusing a message, and never towards dropping one: they may yet abort.
use model::controller::topology::Overflow;
use model::cursor::ackset::{AckSet, Reason, Verdict};
use tokio::sync::oneshot;

use super::body_sizes::BodySizes;
use super::pending::InFlight;
use super::stats::Length;
use super::{Leader, Now, ReplySender, TURN_MAX};
use crate::rpc::queues::{QueueCounts, Response};

/// A question that waits until the messages before it have had their turn.
pub(crate) enum LengthRequest {
    /// The counts that clients see.
    Count(ReplySender),
    /// The counts for a declaration, which also waits until the queue is renewed.
    Renew(ReplySender),
    /// The length that decides whether the queue refuses a message.
    Length(oneshot::Sender<Length>),
}

#[derive(Default)]
pub(super) struct Counting {
    /// Only while the queue has a limit in bytes.
    pub(super) sizes: Option<BodySizes>,
    /// Each with the end of the log when it came.
    pub(super) requests: Vec<(i64, LengthRequest)>,
}

impl Leader {
    /// Keeps the sizes of the bodies up to date, if the queue has a limit in bytes.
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

    /// The length of the queue below the offset `end`.
    fn length(&mut self, cursor: &AckSet, end: i64, now: Now) -> Length {
        let sizes = self.counting.sizes.as_ref();
        let bytes = sizes.map_or(0, |sizes| sizes.ready(cursor, self.deliveries.dispatch(), end, now.wall));
        Length { messages: self.deliveries.ready_below(cursor, end, now.wall), bytes }
    }

    /// Rejects the oldest ready messages of a queue that is too long and makes room that way.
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

    /// The dead letters whose death is not committed yet. A deletion must wait for them too.
    fn coming_letters(&self) -> u64 {
        if self.log.rules().dead_letter_exchange.is_none() {
            return 0;
        }
        let in_flight = self.in_flight.as_ref().map_or(0, InFlight::deaths);
        (self.pending.deaths() + in_flight + self.deferred.deaths()) as u64
    }

    /// Answers the questions that need wait no longer. `is_offered` says that consumers have taken all they can.
    pub(super) fn answer_length_requests(&mut self, now: Now, is_offered: bool) {
        let log = self.log.clone();
        for (end, question) in std::mem::take(&mut self.counting.requests) {
            let awaits_sizes = self.counting.sizes.as_ref().is_some_and(|sizes| sizes.is_about_to_reach(end));
            let is_measured = !awaits_sizes && !self.background.checked.is_about_to_reach(end);
            let may_count = is_measured
                && !self.discovery.awaits_living(&self.log.context.router)
                && (!matches!(question, LengthRequest::Renew(_)) || self.renew());
            match question {
                LengthRequest::Count(responder) | LengthRequest::Renew(responder) if may_count => {
                    let counts = log.stable_cursor(|cursor, last_stable| {
                        let ready = self.deliveries.ready_below(cursor, last_stable, now.wall);
                        let counts = log.queue_loop.stats().counts(cursor, last_stable, now);
                        QueueCounts { ready, dead_pending: counts.dead_pending + self.coming_letters(), ..counts }
                    });
                    let _gone = responder.send(Response::Counted(counts.unwrap_or_default()));
                }
                LengthRequest::Length(responder) if is_measured && is_offered => {
                    let length = log.cursor(|cursor| self.length(cursor, i64::MAX, now)).unwrap_or_default();
                    let _gone = responder.send(length);
                }
                question => self.counting.requests.push((end, question)),
            }
        }
    }
}
