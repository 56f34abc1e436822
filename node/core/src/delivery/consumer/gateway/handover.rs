//! Follows the takes and claims of one request until their messages are sent to the client, and gives the others back.
//! Invariant: a take is noted before it is asked for, so one whose answer never comes is given back too.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use model::level::Level;
use model::named::Named;
use model::stream::{Count, CursorRef, LeaseVerdict, Position, Receipt, Terms, Unsent};
use parking_lot::Mutex;

use super::ConsumerGateway;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::stream::gateway::StreamError;
use crate::delivery::{ClaimRequest, ClaimTarget, NamedCursor, PullError, ServedLog};
use crate::rpc::streams::{Call, CursorCall, Outcome};

/// While a node gives back so many takes, a further one without an answer stays counted. Such takes pile up while a log
/// has no leader, and few of them hold messages. Answered takes are bounded by what their cursors may have pending.
pub(super) const RELEASES_MAX: usize = 4_096;

/// Messages on their way to a client. Dropping it gives back those that are not sent.
#[must_use]
pub struct Handover {
    gateway: ConsumerGateway,
    /// By token.
    takes: Mutex<BTreeMap<u64, Taken>>,
    /// By token, the takes of share groups, whose logs are led here.
    acquisitions: Mutex<BTreeMap<u64, (Arc<ServedLog>, CursorRef)>>,
    /// The messages below this offset are sent.
    unsent_from: i64,
    /// The verdicts that travel with the takes.
    receipts: Vec<Receipt>,
}

struct Taken {
    cursor: NamedCursor,
    consumer: String,
    is_answered: bool,
    /// The messages that a pull has got, each with its count of deliveries.
    leased: Vec<(Position, u64)>,
}

impl Handover {
    /// For a single pull, which then succeeds only once these verdicts on its cursor's messages are committed.
    pub fn carry(&mut self, receipts: Vec<Receipt>) {
        self.receipts = receipts;
    }

    /// For a single take, whose messages are sent in order.
    pub fn note_sent(&mut self, offset: i64) {
        self.unsent_from = offset + 1;
    }

    /// All messages so far count as delivered.
    pub fn note_all_sent(&self) {
        self.takes.lock().clear();
        self.acquisitions.lock().clear();
    }

    /// Whether a drop would give back what a take or a claim has got.
    pub fn can_release(&self) -> bool {
        !self.takes.lock().is_empty() && self.gateway.streams.context().image().require(Level::V5).is_ok()
    }

    /// Notes the take of a share group, before the take is proposed.
    pub(crate) fn note_acquisition(&self, token: u64, log: Arc<ServedLog>, which: CursorRef) {
        self.acquisitions.lock().insert(token, (log, which));
    }

    /// Forgets the take of a share group that has acquired no records.
    pub(crate) fn forget_acquisition(&self, token: u64) {
        self.acquisitions.lock().remove(&token);
    }

    /// Makes the take or claim that has this token.
    pub(super) async fn call(
        &self,
        cursor: &NamedCursor,
        token: u64,
        call: CursorCall,
    ) -> Result<(Outcome, Vec<Bytes>), StreamError> {
        let consumer = call.consumer().cloned().unwrap_or_default();
        let taken = Taken { cursor: cursor.clone(), consumer, is_answered: false, leased: Vec::new() };
        let call = self.with_receipts(cursor, call).await?;
        self.takes.lock().insert(token, taken);
        let answer = self.gateway.streams.call(&cursor.stream, call).await;

        let mut takes = self.takes.lock();
        takes.entry(token).and_modify(|taken| taken.is_answered = answer.is_ok());
        match &answer {
            Ok((Outcome::Pulled(page, leased), _)) if !page.records.is_empty() => {
                let messages = page.records.iter().zip(&leased.deliveries);
                let messages = messages.map(|((position, _), delivery)| (*position, delivery.count)).collect();
                takes.entry(token).and_modify(|taken| taken.leased = messages);
            }
            Ok((Outcome::Page(page), _)) if !page.records.is_empty() => {}
            Ok((Outcome::Claimed(claimed, _), _)) if !claimed.messages.is_empty() => {}
            Ok((Outcome::IdleClaimed(claimed), _)) if !claimed.messages.is_empty() => {}
            // An attempt whose response was lost may have taken messages.
            Err(StreamError::Unavailable(_) | StreamError::NotPulled(PullError::Reconfigured)) => {}
            _ => drop(takes.remove(&token)),
        }
        answer
    }

    /// Settles the receipts first if the leader may not take them with the call.
    async fn with_receipts(&self, cursor: &NamedCursor, call: CursorCall) -> Result<Call, StreamError> {
        if (1..=PAGE_MAX).contains(&self.receipts.len())
            && self.gateway.streams.context().image().require(Level::V5).is_ok()
        {
            return Ok(Call::AfterReceipts { name: cursor.name.clone(), receipts: self.receipts.clone(), call });
        }
        for some in self.receipts.chunks(PAGE_MAX) {
            Box::pin(self.gateway.streams.call(&cursor.stream, cursor.call(CursorCall::Settle(some.to_vec())))).await?;
        }
        Ok(cursor.call(call))
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        for (token, (log, which)) in std::mem::take(self.acquisitions.get_mut()) {
            log.release_unsent(which, Unsent { token, from: self.unsent_from });
        }
        for (token, taken) in std::mem::take(self.takes.get_mut()) {
            let unsent = Unsent { token, from: self.unsent_from };
            self.gateway
                .streams
                .context()
                .work("unsent deliveries", self.gateway.clone().release_unsent(taken, unsent));
        }
    }
}

impl ConsumerGateway {
    pub fn handover(&self) -> Handover {
        Handover {
            gateway: self.clone(),
            takes: Mutex::default(),
            acquisitions: Mutex::default(),
            unsent_from: 0,
            receipts: Vec::new(),
        }
    }

    /// Tries for as long as the log has no leader.
    async fn release_unsent(self, taken: Taken, unsent: Unsent) {
        let place = self.release_permits.try_acquire();
        if place.is_err() && !taken.is_answered {
            return;
        }
        if self.streams.context().image().require(Level::V5).is_err() {
            let _or_counted = Box::pin(self.release(taken, unsent.from)).await;
            return;
        }
        let call = taken.cursor.call(CursorCall::GiveBack(Named(unsent)));
        while let Err(StreamError::Unavailable(_)) = self.streams.call(&taken.cursor.stream, call.clone()).await {}
    }

    /// At level 4 only the messages of an answered pull go back: a claim lowers their count, and a receipt frees them.
    async fn release(&self, taken: Taken, from: i64) -> Result<(), StreamError> {
        let Taken { cursor, consumer, mut leased, .. } = taken;
        leased.retain(|(position, _)| position.offset >= from);
        let mut by_count: BTreeMap<u64, Vec<Position>> = BTreeMap::new();
        for (position, count) in leased {
            by_count.entry(count.saturating_sub(1)).or_default().push(position);
        }

        for (deliveries, messages) in by_count {
            let of = ClaimTarget::Ids(messages.iter().map(|message| message.id).collect());
            let terms = Terms { count: Count::Set(deliveries), own_only: true, ..Terms::default() };
            let claim = ClaimRequest { consumer: consumer.clone(), of, terms };
            self.streams.call(&cursor.stream, cursor.call(CursorCall::Claim { claim, token: rand::random() })).await?;

            let verdict = LeaseVerdict::Release { delay_ms: 0 };
            let receipts = messages.iter().map(|one| Receipt { offset: one.offset, deliveries, verdict }).collect();
            self.streams.call(&cursor.stream, cursor.call(CursorCall::Settle(receipts))).await?;
        }
        Ok(())
    }
}
