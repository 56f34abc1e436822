//! The consumers of a named cursor, and which of them owns each pending message. The messages are kept in runs.
//! Invariants: every owner is a consumer, or nobody; the indexes hold exactly the runs; no run begins within the ids of
//! another, nor one with a lease within the offsets of another, so a message can only be in the last run that begins
//! before it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Id, Lease, LeasedRange, OwnedRun, Owner, Part, Position};
use crate::cursor::ackset::OffsetSet;
use crate::invariants::InvariantId;
use crate::planted::{self, Bug};

/// What an owner counts, its lease, and a consumer besides its name.
pub(super) const OWNER_BYTES: usize = 80;
pub(super) const LEASE_BYTES: usize = 64;
pub(super) const CONSUMER_BYTES: usize = 128;
/// Stands for the consumer of a released message in a share group's cursor.
pub(super) const NOBODY: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub name: String,
    /// When the consumer last asked for messages, as far as that was written.
    pub seen_ms: i64,
    /// When the consumer last got a message.
    pub active_ms: Option<i64>,
}

/// What one consumer owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Owned {
    pub(super) runs: BTreeSet<Id>,
    pub(super) count: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Owners {
    /// By the id of their base, which names a run in the indexes too.
    pub(super) runs: BTreeMap<Id, OwnedRun>,
    /// The number of pending messages, and of those that have a lease.
    pub(super) count: usize,
    leased_count: usize,
    pub(super) consumers: BTreeMap<u64, Consumer>,
    pub(super) numbers: BTreeMap<String, u64>,
    pub(super) offsets: OffsetSet,
    /// The leases of the runs' bases by offset, and those offsets by the time at which the leases end.
    leases: BTreeMap<i64, (Id, Lease)>,
    pub(super) by_due: BTreeSet<(i64, i64)>,
    by_consumer: BTreeMap<u64, Owned>,
    by_token: BTreeSet<(u64, Id)>,
    /// The runs by the time of their delivery.
    pub(super) by_delivery: BTreeSet<(i64, Id)>,
    /// The consumers that own nothing, by the time at which they were last seen and by their number.
    idle: BTreeSet<(i64, u64)>,
    names_bytes: usize,
    pub(super) touched: BTreeSet<Part>,
}

impl Owners {
    pub(super) fn bytes(&self) -> usize {
        let owners = self.count * OWNER_BYTES + self.leased_count * LEASE_BYTES;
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
        for key in owned.runs {
            self.remove_members(key, 0..self.runs.get(&key).map_or(0, OwnedRun::len));
        }
        owned.count as u64
    }

    /// Replaces an earlier owner of the message.
    pub(super) fn put(&mut self, id: Id, owner: Owner) {
        self.remove(id);
        self.isolate(Position { offset: owner.offset, id });
        self.put_run(OwnedRun::single(id, owner), None);
    }

    /// The run of the message that `owner` is for and of as many `later` ones as fit before the next run. `None` if the
    /// message lies within a run, as one that is pending does.
    pub(super) fn new_run(&self, id: Id, owner: Owner, later: &[Position]) -> Option<OwnedRun> {
        let base = Position { offset: owner.offset, id };
        if self.runs_before(base).any(|run| run.spans(base)) {
            return None;
        }

        let next_id = self.runs.range(id..).next().map_or(Id::MAX, |(id, _)| *id);
        let next_offset = self.leases.range(base.offset..).next().map_or(i64::MAX, |(offset, _)| *offset);
        let mut run = OwnedRun::single(id, owner);
        run.extend(later.iter().copied().take_while(|message| message.id < next_id && message.offset < next_offset));
        Some(run)
    }

    /// Adds a run that overlaps no other.
    pub(super) fn put_run(&mut self, run: OwnedRun, lease: Option<Lease>) {
        let offsets: Vec<i64> = run.messages().map(|message| message.offset).collect();
        for (from, to) in adjoining(&offsets) {
            self.offsets.insert(from, to);
        }
        self.link(run, lease);
    }

    /// Restores a run, in the order of the ids.
    pub(super) fn restore(&mut self, run: OwnedRun, lease: Option<Lease>) -> Result<(), InvariantId> {
        if !run.is_sound() || self.runs.last_key_value().is_some_and(|(_, before)| before.last().id >= run.id) {
            return Err(InvariantId::CursorIndexes);
        }
        self.put_run(run, lease);
        Ok(())
    }

    /// Gives an owned message a lease, or another one.
    pub(super) fn lease(&mut self, message: Position, lease: Lease) {
        self.isolate(message);
        self.begin_lease(message, lease);
    }

    /// Splits the runs around a message, so that the message can change alone.
    fn isolate(&mut self, message: Position) {
        let is_in_the_way = |run: &&OwnedRun| !run.is_single() && run.spans(message);
        let keys: BTreeSet<Id> = self.runs_before(message).filter(is_in_the_way).map(|run| run.id).collect();
        for key in keys {
            let lease = self.runs.get(&key).and_then(|run| self.lease_of(run));
            let Some(run) = self.unlink(key) else { continue };
            for (base, piece) in run.split(|own| (own.id.cmp(&message.id), own.offset.cmp(&message.offset))) {
                self.link(piece, lease.map(|lease| base.lease(lease)));
            }
        }
    }

    /// Changes the owner and the lease of the messages `from..to`, which lie in one run with a lease.
    pub(super) fn change_range(&mut self, from: i64, to: i64, change: impl Fn(&mut Owner, &mut Lease)) {
        let Some((key, of_run)) = self.leased_before(from).map(|(run, lease)| (run.id, lease)) else { return };
        let Some(run) = self.unlink(key) else { return };
        for (base, mut piece) in run.split(|own| (from..to).contains(&own.offset)) {
            let mut lease = base.lease(of_run);
            if (from..to).contains(&piece.owner.offset) {
                change(&mut piece.owner, &mut lease);
            }
            self.link(piece, Some(lease));
        }
    }

    fn link(&mut self, run: OwnedRun, lease: Option<Lease>) {
        let base = run.base();
        let Owner { consumer, token, .. } = run.owner;
        self.count += run.len();
        let owned = self.by_consumer.entry(consumer).or_default();
        owned.count += run.len();
        owned.runs.insert(base.id);
        if owned.runs.len() == 1 {
            self.update_idle(consumer);
        }

        self.by_token.insert((token, base.id));
        self.by_delivery.insert((run.owner.delivered_ms, base.id));
        self.touched.insert(Part::Owner(base.id));
        self.runs.insert(base.id, run);
        if let Some(lease) = lease {
            self.begin_lease(base, lease);
        }
    }

    fn unlink(&mut self, key: Id) -> Option<OwnedRun> {
        let Owner { offset, consumer, token, .. } = self.runs.get(&key)?.owner;
        self.end_lease(offset);
        let run = self.runs.remove(&key)?;
        self.count -= run.len();
        self.by_token.remove(&(token, key));
        self.by_delivery.remove(&(run.owner.delivered_ms, key));
        if let Some(owned) = self.by_consumer.get_mut(&consumer) {
            owned.count -= run.len();
            owned.runs.remove(&key);
            if owned.runs.is_empty() {
                self.by_consumer.remove(&consumer);
                self.update_idle(consumer);
            }
        }
        self.touched.insert(Part::Owner(key));
        Some(run)
    }

    fn begin_lease(&mut self, base: Position, lease: Lease) {
        self.end_lease(base.offset);
        self.leased_count += self.runs.get(&base.id).map_or(0, OwnedRun::len);
        self.leases.insert(base.offset, (base.id, lease));
        self.by_due.insert((lease.due_ms, base.offset));
        self.touched.insert(Part::Owner(base.id));
    }

    fn end_lease(&mut self, offset: i64) {
        if let Some((key, lease)) = self.leases.remove(&offset) {
            self.leased_count -= self.runs.get(&key).map_or(0, OwnedRun::len);
            self.by_due.remove(&(lease.due_ms, offset));
        }
    }

    pub(super) fn remove(&mut self, id: Id) -> Option<Owner> {
        let owner = self.get(id)?;
        let run = self.run_before(id)?;
        let place = run.count_before(|message| message.id < id);
        self.remove_members(run.id, place..place + 1);
        Some(owner)
    }

    /// Removes the messages with the ids `first..=last`, and returns their offsets.
    pub(super) fn remove_ids(&mut self, first: Id, last: Id) -> Vec<i64> {
        let runs = self.runs.range(self.key_before(first)..=last).map(|(key, run)| {
            (*key, run.count_before(|message| message.id < first)..run.count_before(|message| message.id <= last))
        });
        let runs: Vec<(Id, Range<usize>)> = runs.collect();
        runs.into_iter().flat_map(|(key, within)| self.remove_members(key, within)).collect()
    }

    /// Removes the messages of `from..to` that have a lease, and returns their offsets.
    pub(super) fn remove_leased(&mut self, from: i64, to: i64) -> Vec<i64> {
        let runs = self.leased_runs(from).take_while(|run| run.owner.offset < to);
        let runs: Vec<(Id, Range<usize>)> = runs.map(|run| (run.id, run.within(from, to))).collect();
        runs.into_iter().flat_map(|(key, within)| self.remove_members(key, within)).collect()
    }

    /// Returns the offsets of the removed members.
    fn remove_members(&mut self, key: Id, within: Range<usize>) -> Vec<i64> {
        let Some(run) = self.runs.get_mut(&key).filter(|_| !within.is_empty()) else { return Vec::new() };
        let offsets: Vec<i64> = run.positions(within.clone()).map(|message| message.offset).collect();
        for (from, to) in adjoining(&offsets) {
            self.offsets.remove(from, to);
        }
        if offsets.len() == run.len() {
            self.unlink(key);
            return offsets;
        }

        run.remove(within);
        self.count -= offsets.len();
        if self.leases.get(&run.owner.offset).is_some_and(|(leased, _)| *leased == key) {
            self.leased_count -= offsets.len();
        }
        if let Some(owned) = self.by_consumer.get_mut(&run.owner.consumer) {
            owned.count -= offsets.len();
        }
        self.touched.insert(Part::Owner(key));
        offsets
    }

    fn run_before(&self, id: Id) -> Option<&OwnedRun> {
        self.runs.range(..=id).next_back().map(|(_, run)| run)
    }

    /// No run before this key has a message from `id` on.
    pub(super) fn key_before(&self, id: Id) -> Id {
        self.run_before(id).map_or(id, |run| run.id)
    }

    fn leased_before(&self, offset: i64) -> Option<(&OwnedRun, Lease)> {
        let (_, (key, lease)) = self.leases.range(..=offset).next_back()?;
        Some((self.runs.get(key)?, *lease))
    }

    /// The only runs that may span the message: by its id, and by its offset.
    fn runs_before(&self, message: Position) -> impl Iterator<Item = &OwnedRun> {
        self.run_before(message.id).into_iter().chain(self.leased_before(message.offset).map(|(run, _)| run))
    }

    /// The runs with a lease by offset, from the one on that may hold `from`.
    fn leased_runs(&self, from: i64) -> impl Iterator<Item = &OwnedRun> {
        let first = self.leased_before(from).map_or(from, |(run, _)| run.owner.offset);
        self.leases.range(first..).filter_map(|(_, (key, _))| self.runs.get(key))
    }

    pub(super) fn get(&self, id: Id) -> Option<Owner> {
        let run = self.run_before(id)?;
        let (found, owner) = run.owner_of(*run.members.get(run.count_before(|message| message.id < id))?);
        (found == id).then_some(owner)
    }

    /// The message at this offset, if it has a lease.
    pub(super) fn leased(&self, offset: i64) -> Option<(Id, Owner, Lease)> {
        let (run, lease) = self.leased_before(offset).filter(|(run, _)| offset <= run.last().offset)?;
        let member = *run.members.get(run.count_before(|message| message.offset < offset))?;
        let (id, owner) = run.owner_of(member);
        (owner.offset == offset).then(|| (id, owner, member.lease(lease)))
    }

    pub(super) fn leased_ranges(&self, from: i64, to: i64) -> impl Iterator<Item = LeasedRange> + '_ {
        self.leased_runs(from).take_while(move |run| run.owner.offset < to).flat_map(move |run| {
            let Owner { consumer, token, deliveries, .. } = run.owner;
            let due_ms = self.lease_of(run).map_or(0, |lease| lease.due_ms);
            run.ranges(from, to).map(move |(from, to)| LeasedRange { from, to, consumer, token, deliveries, due_ms })
        })
    }

    /// The lease of the run's base.
    pub(super) fn lease_of(&self, run: &OwnedRun) -> Option<Lease> {
        self.leases.get(&run.owner.offset).map(|(_, lease)| *lease)
    }

    /// The offsets from `from` on that have a lease, ascending.
    pub(super) fn leased_from(&self, from: i64) -> impl Iterator<Item = i64> + '_ {
        let messages = self.leased_runs(from).flat_map(OwnedRun::messages);
        messages.map(|message| message.offset).skip_while(move |offset| *offset < from)
    }

    /// The offsets whose lease is over at `now_ms`, in the order in which the leases end.
    pub(super) fn over(&self, now_ms: i64) -> impl Iterator<Item = i64> + '_ {
        let runs = self.by_due.range(..=(now_ms, i64::MAX)).filter_map(|(_, offset)| self.leased_before(*offset));
        runs.flat_map(|(run, _)| run.messages()).map(|message| message.offset)
    }

    pub(super) fn of_consumer(&self, number: u64) -> Option<&Owned> {
        self.by_consumer.get(&number)
    }

    /// The messages that the take or claim with this token has delivered, and that nobody has claimed since.
    pub(super) fn with_token(&self, token: u64) -> Vec<Position> {
        let keys = self.by_token.range((token, Id::ZERO)..=(token, Id::MAX));
        let keys = keys.filter(|_| !planted::is(Bug::TokenIgnored));
        keys.filter_map(|(_, key)| self.runs.get(key)).flat_map(OwnedRun::messages).collect()
    }

    pub(super) fn is_sound(&self) -> bool {
        let ends = self.leased_runs(0).map(|run| run.last().offset);
        self.numbers.len() == self.consumers.len()
            && ends.zip(self.leases.keys().skip(1)).all(|(last, next)| last < *next)
            && self.by_consumer.keys().all(|one| *one == NOBODY || self.consumers.contains_key(one))
    }
}

/// The half-open ranges of ascending offsets.
fn adjoining(offsets: &[i64]) -> impl Iterator<Item = (i64, i64)> + '_ {
    let ranges = offsets.chunk_by(|offset, next| offset.saturating_add(1) == *next);
    ranges.map(|range| (range[0], range[0].saturating_add(range.len() as i64)))
}
