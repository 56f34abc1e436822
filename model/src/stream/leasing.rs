//! A cursor with leases hands a pending message out again once its time is over, and is settled by receipts.
//! Invariant: every pending message of such a cursor has a lease, so none waits for ever.

use super::cursor::Around;
use super::{
    Claimed, Cursor, Delivered, Extent, Id, Lease, LeaseVerdict, Leases, Owner, Part, Position, Receipt,
    RetentionPolicy, StreamRefusal,
};

impl Cursor {
    pub fn leases(&self) -> Option<&Leases> {
        self.identity.rules.leases.as_deref()
    }

    /// See [`Leases::subjects`].
    pub fn filter(&self) -> &[String] {
        self.leases().map_or(&[], |leases| &leases.subjects)
    }

    pub fn lease(&self, offset: i64) -> Option<Lease> {
        self.owners.leases.get(&offset).map(|(_, lease)| *lease)
    }

    /// The owner of a message with a lease.
    pub fn leased(&self, offset: i64) -> Option<(Id, Owner)> {
        let (id, _) = self.owners.leases.get(&offset)?;
        Some((*id, *self.owner(*id)?))
    }

    /// The offsets whose lease is over at `now_ms`, or whose record the log start has passed.
    pub fn due(&self, now_ms: i64, extent: Extent) -> impl Iterator<Item = i64> + '_ {
        let passed = self.owners.leases.range(..extent.start).map(|(offset, _)| *offset);
        let over = self.owners.by_due.range(..=(now_ms, i64::MAX)).map(|(_, offset)| *offset);
        passed.chain(over.filter(move |offset| *offset >= extent.start))
    }

    /// When the first and the last lease end.
    pub fn due_between(&self) -> Option<(i64, i64)> {
        Some((self.owners.by_due.first()?.0, self.owners.by_due.last()?.0))
    }

    /// How many unread messages may be handed out.
    pub fn credit(&self) -> usize {
        self.leases().map_or(usize::MAX, |leases| (leases.pending_max as usize).saturating_sub(self.owners.by_id.len()))
    }

    pub fn is_spent(&self, owner: &Owner) -> bool {
        self.identity.rules.delivery_limit.is_some_and(|limit| owner.deliveries >= limit.into())
    }

    /// Whether a message still has the lease of its delivery, which no receipt has changed.
    pub fn has_own_lease(&self, owner: &Owner) -> bool {
        let own_ms = self.leases().map(|leases| leases.due_ms(owner.deliveries, owner.delivered_ms));
        self.lease(owner.offset).is_some_and(|lease| Some(lease.due_ms) == own_ms)
    }

    /// The deliveries so far of a message that may be delivered again.
    pub(super) fn repeatable(&self, offset: i64, now_ms: i64) -> Option<u64> {
        let (_, owner) = self.leased(offset)?;
        (self.lease(offset)?.due_ms <= now_ms && !self.is_spent(&owner)).then_some(owner.deliveries)
    }

    /// Gives a message its owner, and a lease if the cursor has leases.
    pub(super) fn deliver(&mut self, id: Id, owner: Owner) {
        let before = self.lease(owner.offset);
        self.owners.put(id, owner);
        let Some(due_ms) = self.leases().map(|leases| leases.due_ms(owner.deliveries, owner.delivered_ms)) else {
            return;
        };

        let sequence = self.delivered.sequence + 1;
        self.delivered = Delivered { sequence, next: self.delivered.next.max(owner.offset + 1) };
        self.owners.touched.insert(Part::Delivered);
        let first_sequence = before.map_or(sequence, |before| before.first_sequence);
        self.owners.lease(Position { offset: owner.offset, id }, Lease { due_ms, first_sequence, sequence });
    }

    pub(super) fn accept(&mut self, id: Id) -> u64 {
        let Some(owner) = self.owners.remove(id) else { return 0 };
        self.progress.acknowledged += 1;
        self.accepted.push(owner.offset);
        1
    }

    /// A message that has died while its consumer worked on it is done all the same, unless its dead letter waits.
    fn accept_dead(&mut self, offset: i64) {
        if self.set.exception(offset).dead.is_none() && self.died.remove(offset, offset + 1) > 0 {
            self.accepted.push(offset);
        }
    }

    /// Returns the messages that have died for their deliveries.
    pub(super) fn take_receipts(
        &mut self,
        receipts: Vec<Receipt>,
        around: Around<'_>,
    ) -> Result<Claimed, StreamRefusal> {
        let now_ms = around.at.leader_ts;
        let is_removed =
            around.stream.limits.retention != RetentionPolicy::Limits && self.rules().dead_letter_topic.is_none();
        let mut spent = Vec::new();
        let mut rejected = Vec::new();
        for Receipt { offset, deliveries, verdict } in receipts {
            if verdict == LeaseVerdict::Accept && self.leases().is_some_and(|leases| leases.is_cumulative) {
                let earlier: Vec<Id> = self.owners.leases.range(..offset).map(|(_, (id, _))| *id).collect();
                earlier.into_iter().for_each(|id| _ = self.accept(id));
            }
            if verdict == LeaseVerdict::Accept && around.stream.limits.retention != RetentionPolicy::Limits {
                self.accept_dead(offset);
            }
            let Some(((id, owner), lease)) = self.leased(offset).zip(self.lease(offset)) else { continue };
            let message = Position { offset, id };
            let is_there = around.stream.has(offset, around.extent);
            let renewed_ms = self.leases().map_or(now_ms, |leases| leases.due_ms(owner.deliveries, now_ms));

            match verdict {
                LeaseVerdict::Accept => _ = self.accept(id),
                LeaseVerdict::Reject if is_removed || !is_there => _ = self.accept(id),
                LeaseVerdict::Reject => rejected.push(message),
                _ if deliveries != owner.deliveries => {}
                LeaseVerdict::Release { delay_ms } => {
                    self.owners.lease(message, Lease { due_ms: now_ms.saturating_add(delay_ms), ..lease });
                }
                LeaseVerdict::Renew => self.owners.lease(message, Lease { due_ms: renewed_ms, ..lease }),
                LeaseVerdict::Retire if !is_there => _ = self.owners.remove(id),
                LeaseVerdict::Retire if lease.due_ms <= now_ms && self.is_spent(&owner) => {
                    // If the cursor has no memory for a dead letter, retry after another lease.
                    self.owners.lease(message, Lease { due_ms: renewed_ms, ..lease });
                    spent.push(message);
                }
                LeaseVerdict::Retire => {}
            }
        }

        self.kill(&rejected, &spent, around)?;
        spent.retain(|message| !self.is_owned(message.offset));
        Ok(Claimed { messages: spent, dropped: Vec::new() })
    }
}
