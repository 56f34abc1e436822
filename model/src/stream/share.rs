//! The cursor of a share group: a cursor with leases, in which only a message's holder may settle it (KIP-932).
//! A consumer holds a message until its lease ends. A released message stays pending without a consumer, and is due
//! at once or after the group's backoff.
//! Invariants: each consumer owns a message, so random names leave no trace; only a death costs a row per message.

use super::cursor::Around;
use super::owners::NOBODY;
use super::{
    Acknowledge, Acknowledgement, Cursor, Extent, Id, LeaseVerdict, LeasedRange, Position, Replacement, ShareRules,
    StreamRejection, StreamState, Unsent,
};
use crate::cursor::ackset::AckSetRejection;
use crate::limits;
use crate::planted::{self, Bug};

impl Cursor {
    pub fn share(&self) -> Option<&ShareRules> {
        self.identity.rules.share.as_deref()
    }

    fn require_share(&self) -> Result<&ShareRules, StreamRejection> {
        self.share().ok_or(StreamRejection::NoCursor)
    }

    /// The messages that apply would settle at `now_ms`, each range with its verdict.
    ///
    /// # Errors
    /// The consumer does not hold one of the records. Offsets without a record pass. So do those below the oldest
    /// unfinished message, if an accept or a reject finds them as it would leave them.
    pub fn verdicts(
        &self,
        acknowledge: &Acknowledge,
        now_ms: i64,
        stream: &StreamState,
        extent: Extent,
    ) -> Result<Vec<(LeasedRange, LeaseVerdict)>, StreamRejection> {
        let can_renew = self.require_share()?.can_renew;
        let consumer = self.owners.numbers.get(&acknowledge.consumer).copied();
        let is_held = |range: &LeasedRange| {
            (Some(range.consumer) == consumer && now_ms < range.due_ms) || planted::is(Bug::AnybodyAcknowledges)
        };
        let records = |from: i64, to: i64| stream.count(from.max(extent.start), to);

        let mut verdicts = Vec::new();
        let mut end = 0;
        for Acknowledgement { first, last, verdict } in acknowledge.ranges.iter().copied() {
            if first < end || last < first {
                return Err(AckSetRejection::Ranges.into());
            }
            if last >= extent.next {
                return Err(StreamRejection::NotHeld);
            }
            end = last + 1;

            let mut others = records(first, end);
            for range in self.leased_ranges(first, end).filter(is_held) {
                others -= records(range.from, range.to);
                verdicts.push((range, verdict));
            }

            let are_finished = || others == records(first, self.oldest(stream, extent).unwrap_or(end).min(end));
            let dead = || self.died.count(first.max(extent.start), end);
            let passes = match verdict {
                LeaseVerdict::Accept => others == 0 || (are_finished() && dead() == 0),
                LeaseVerdict::Reject => others == 0 || (are_finished() && dead() >= others),
                LeaseVerdict::Release { .. } => others == 0,
                LeaseVerdict::Renew => others == 0 && can_renew,
                LeaseVerdict::Retire => false,
            };
            if !passes {
                return Err(StreamRejection::NotHeld);
            }
        }
        Ok(verdicts)
    }

    /// Returns the number of messages that have got a verdict.
    pub(super) fn acknowledge(
        &mut self,
        acknowledge: &Acknowledge,
        around: Around<'_>,
    ) -> Result<u64, StreamRejection> {
        let now_ms = around.at.leader_ts;
        let verdicts = self.verdicts(acknowledge, now_ms, around.stream, around.extent)?;
        let with_reject = verdicts.iter().filter(|(_, verdict)| *verdict == LeaseVerdict::Reject);
        let rejected: Vec<Position> = with_reject.flat_map(|(range, _)| self.messages_of(*range)).collect();
        // A confirmed reject is final, so its dead letter must fit.
        if !rejected.is_empty() {
            self.has_room(rejected.len() * limits::CURSOR_MESSAGE_BYTES, around)?;
        }

        let mut released = Vec::new();
        for (range, verdict) in verdicts.iter().copied() {
            match verdict {
                LeaseVerdict::Accept => self.accept_range(range),
                LeaseVerdict::Release { .. } => released.push(range),
                LeaseVerdict::Renew => {
                    let due_ms = self.leases().map_or(now_ms, |leases| leases.due_ms(range.deliveries, now_ms));
                    self.owners.change_range(range.from, range.to, |owner, lease| {
                        owner.delivered_ms = now_ms;
                        lease.due_ms = due_ms;
                    });
                }
                LeaseVerdict::Reject | LeaseVerdict::Retire => {}
            }
        }
        self.fail(&rejected, &released, around)?;
        Ok(verdicts.iter().map(|(range, _)| range.count()).sum())
    }

    /// Returns the number of the consumer's messages.
    pub(super) fn dismiss(&mut self, consumer: &str, around: Around<'_>) -> Result<u64, StreamRejection> {
        self.require_share()?;
        let number = self.owners.numbers.get(consumer).copied();
        let owned: Vec<_> = self.leased_ranges(0, i64::MAX).filter(|range| Some(range.consumer) == number).collect();
        if planted::is(Bug::DismissAccepts) {
            let count = self.owners.remove_consumer(consumer);
            self.progress.acknowledged += count;
            return Ok(count);
        }
        self.fail(&[], &owned, around)?;
        Ok(owned.iter().map(LeasedRange::count).sum())
    }

    /// A lease that is over is recalled too, since it may have ended while its consumer reached no leader.
    pub(super) fn recall(&mut self) -> Result<u64, StreamRejection> {
        self.require_share()?;
        let owned: Vec<_> = self.leased_ranges(0, i64::MAX).filter(|range| range.consumer != NOBODY).collect();
        Ok(self.release(&owned, planted::is(Bug::RecallCounts)))
    }

    pub(super) fn recall_unsent(&mut self, unsent: Unsent) -> u64 {
        let is_unsent = |range: &LeasedRange| range.token == unsent.token && range.consumer != NOBODY;
        let ranges: Vec<_> = self.leased_ranges(unsent.from, i64::MAX).filter(is_unsent).collect();
        self.release(&ranges, planted::is(Bug::UnsentCounted))
    }

    /// For the cursor's own group. Dead letters that have yet to leave stay.
    pub(super) fn replace(&mut self, replacement: Replacement, around: Around<'_>) -> Result<u64, StreamRejection> {
        let Replacement { start, rules } = replacement;
        if self.share().is_none() || rules.group_index() != self.rules().group_index() {
            return Err(StreamRejection::Exists);
        }
        if start.offset < 0 {
            return Err(AckSetRejection::OutOfRange.into());
        }

        self.configure(rules, around)?;
        self.seek(start, around)?;
        self.owners.remove_ids(Id::ZERO, Id::MAX);
        Ok(1)
    }

    /// Ends every change of the cursor's owners.
    pub(super) fn forget_idle_members(&mut self) {
        while self.share().is_some()
            && let Some(name) = self.owners.longest_idle().map(|consumer| consumer.name.clone())
        {
            self.owners.remove_consumer(&name);
        }
    }

    fn accept_range(&mut self, range: LeasedRange) {
        let offsets = self.owners.remove_leased(range.from, range.to);
        if !planted::is(Bug::AcceptUncounted) {
            self.note_accepted(offsets);
        }
    }

    /// The rejected messages die, and so do those of the released ones that have had all their deliveries.
    fn fail(
        &mut self,
        rejected: &[Position],
        released: &[LeasedRange],
        around: Around<'_>,
    ) -> Result<(), StreamRejection> {
        self.release(released, true);
        back_off(self, released, around.at.leader_ts);
        let spent = released.iter().filter(|range| self.rules().is_spent(range.deliveries));
        let spent: Vec<Position> = spent.flat_map(|range| self.messages_of(*range)).collect();

        // A message without its record has no dead letter.
        let has_record = |message: &Position| around.stream.has(message.offset, around.extent);
        for message in rejected.iter().chain(&spent).filter(|message| !has_record(message)) {
            self.dropped += u64::from(self.owners.remove(message.id).is_some());
        }
        self.kill(rejected, &[], around)?;
        self.kill(&[], &spent, around)
    }

    /// Takes messages from their consumers, makes them due by every clock, and returns their number.
    fn release(&mut self, ranges: &[LeasedRange], is_counted: bool) -> u64 {
        for range in ranges {
            self.owners.change_range(range.from, range.to, |owner, lease| {
                owner.consumer = NOBODY;
                owner.token = 0;
                owner.deliveries = owner.deliveries.saturating_sub(u64::from(!is_counted));
                lease.due_ms = 0;
            });
        }
        ranges.iter().map(LeasedRange::count).sum()
    }

    fn messages_of(&self, range: LeasedRange) -> impl Iterator<Item = Position> + '_ {
        (range.from..range.to).filter_map(|offset| Some(Position { offset, id: self.leased(offset)?.0 }))
    }
}

/// Delays the next delivery of released messages. A message whose lease has already ended stays due.
fn back_off(cursor: &mut Cursor, released: &[LeasedRange], now_ms: i64) {
    let Some(backoff) = cursor.share().and_then(|share| share.backoff) else { return };
    for range in released {
        if now_ms < range.due_ms && !cursor.rules().is_spent(range.deliveries) {
            let due_ms = now_ms.saturating_add(backoff.delay_ms(u32::try_from(range.deliveries).unwrap_or(u32::MAX)));
            cursor.owners.change_range(range.from, range.to, |_, lease| lease.due_ms = due_ms);
        }
    }
}
