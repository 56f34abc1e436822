//! The consumers of a named cursor, and which of them owns each pending message.
//! Invariants: every owner is a consumer; the indexes hold exactly the owners.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Id, Lease, Part, Position};
use crate::cursor::ackset::OffsetSet;
use crate::planted::{self, Bug};

/// What an owner counts, its lease, and a consumer besides its name.
pub(super) const OWNER_BYTES: usize = 80;
pub(super) const LEASE_BYTES: usize = 64;
pub(super) const CONSUMER_BYTES: usize = 128;

/// A message that is delivered and not acknowledged. It outlives its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub offset: i64,
    /// The consumer's number.
    pub consumer: u64,
    /// The token of the take or claim that delivered the message.
    pub token: u64,
    pub delivered_ms: i64,
    pub deliveries: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub name: String,
    /// When the consumer last asked for messages, as far as that was written.
    pub seen_ms: i64,
    /// When the consumer last got a message.
    pub active_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Owners {
    pub(super) by_id: BTreeMap<Id, Owner>,
    pub(super) consumers: BTreeMap<u64, Consumer>,
    pub(super) numbers: BTreeMap<String, u64>,
    pub(super) offsets: OffsetSet,
    /// The leases by offset, and their offsets by the time at which they end.
    pub(super) leases: BTreeMap<i64, (Id, Lease)>,
    pub(super) by_due: BTreeSet<(i64, i64)>,
    by_consumer: BTreeMap<u64, BTreeSet<Id>>,
    by_token: BTreeSet<(u64, Id)>,
    /// The consumers that own nothing, by the time at which they were last seen and by their number.
    idle: BTreeSet<(i64, u64)>,
    names_bytes: usize,
    pub(super) touched: BTreeSet<Part>,
}

impl Owner {
    /// The time since the last delivery.
    pub fn idle_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.delivered_ms).max(0)
    }
}

impl Owners {
    pub(super) fn bytes(&self) -> usize {
        let owners = self.by_id.len() * OWNER_BYTES + self.leases.len() * LEASE_BYTES;
        owners + self.consumers.len() * CONSUMER_BYTES + self.names_bytes
    }

    /// Notes that a consumer asks at `now`, adds the consumer if it is new, and returns its number.
    pub(super) fn see(&mut self, name: &str, now: i64, gets_messages: bool) -> u64 {
        let free = || self.consumers.last_key_value().map_or(0, |(last, _)| last + 1);
        let number = self.numbers.get(name).copied().unwrap_or_else(free);
        let before = self.consumers.get(&number).and_then(|known| known.active_ms);
        let active_ms = if gets_messages { Some(now) } else { before };
        self.put_consumer(number, Consumer { name: name.to_owned(), seen_ms: now, active_ms });
        number
    }

    pub(super) fn put_consumer(&mut self, number: u64, consumer: Consumer) {
        if !self.consumers.contains_key(&number) {
            self.names_bytes += 2 * consumer.name.len();
            self.numbers.insert(consumer.name.clone(), number);
        }
        if let Some(before) = self.consumers.insert(number, consumer) {
            self.idle.remove(&(before.seen_ms, number));
        }
        self.update_idle(number);
        self.touched.insert(Part::Consumer(number));
    }

    fn update_idle(&mut self, number: u64) {
        let Some(consumer) = self.consumers.get(&number) else { return };
        if self.by_consumer.contains_key(&number) {
            self.idle.remove(&(consumer.seen_ms, number));
        } else {
            self.idle.insert((consumer.seen_ms, number));
        }
    }

    /// Of the consumers that own nothing, the one that was seen longest ago.
    pub(super) fn longest_idle(&self) -> Option<&Consumer> {
        self.consumers.get(&self.idle.first()?.1)
    }

    /// Returns how many messages the consumer owned.
    pub(super) fn remove_consumer(&mut self, name: &str) -> u64 {
        let Some(number) = self.numbers.remove(name) else { return 0 };
        self.names_bytes -= 2 * name.len();
        if let Some(consumer) = self.consumers.remove(&number) {
            self.idle.remove(&(consumer.seen_ms, number));
        }
        self.touched.insert(Part::Consumer(number));

        let owned = self.by_consumer.remove(&number).unwrap_or_default();
        owned.into_iter().filter_map(|id| self.remove(id)).count() as u64
    }

    /// Replaces an earlier owner of the message.
    pub(super) fn put(&mut self, id: Id, owner: Owner) {
        self.remove(id);
        self.by_id.insert(id, owner);
        self.offsets.insert(owner.offset, owner.offset.saturating_add(1));
        let owned = self.by_consumer.entry(owner.consumer).or_default();
        owned.insert(id);
        if owned.len() == 1 {
            self.update_idle(owner.consumer);
        }
        self.by_token.insert((owner.token, id));
        self.touched.insert(Part::Owner(id));
    }

    /// Gives an owned message a lease, or another one.
    pub(super) fn lease(&mut self, message: Position, lease: Lease) {
        self.end_lease(message.offset);
        self.leases.insert(message.offset, (message.id, lease));
        self.by_due.insert((lease.due_ms, message.offset));
        self.touched.insert(Part::Owner(message.id));
    }

    fn end_lease(&mut self, offset: i64) {
        if let Some((_, lease)) = self.leases.remove(&offset) {
            self.by_due.remove(&(lease.due_ms, offset));
        }
    }

    pub(super) fn remove(&mut self, id: Id) -> Option<Owner> {
        let owner = self.by_id.remove(&id)?;
        self.end_lease(owner.offset);
        self.offsets.remove(owner.offset, owner.offset.saturating_add(1));
        self.by_token.remove(&(owner.token, id));
        if let Some(owned) = self.by_consumer.get_mut(&owner.consumer) {
            owned.remove(&id);
            if owned.is_empty() {
                self.by_consumer.remove(&owner.consumer);
                self.update_idle(owner.consumer);
            }
        }
        self.touched.insert(Part::Owner(id));
        Some(owner)
    }

    pub(super) fn of_consumer(&self, number: u64) -> Option<&BTreeSet<Id>> {
        self.by_consumer.get(&number)
    }

    /// The messages that the take or claim with this token has delivered, and that nobody has claimed since.
    pub(super) fn with_token(&self, token: u64) -> Vec<Position> {
        let ids = self.by_token.range((token, Id::ZERO)..=(token, Id::MAX));
        let ids = ids.filter(|_| !planted::is(Bug::TokenIgnored));
        ids.map(|(_, id)| Position { offset: self.by_id[id].offset, id: *id }).collect()
    }

    pub(super) fn is_sound(&self) -> bool {
        self.numbers.len() == self.consumers.len()
            && self.by_consumer.keys().all(|one| self.consumers.contains_key(one))
    }
}
