//! The tail cache and the bounds of every log, as if all queued changes were written. Above its budget the cache evicts
//! the oldest written entry of any group, so all logs keep the same span of time and no old slice pins a shared frame.
//! Invariants: the cached entries end at the log's last entry; unwritten entries are always cached. So reads ask the
//! engine only for indexes below the cache, and never above a queued truncation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use model::command::Tag;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::committer::{Change, Done, Queue};
use crate::engine::{Engine, Op, ScanLimit, Table};
use crate::size::{MARK_BYTES, Point, Points, SizeLine};
use crate::writer::LogEntry;
use crate::{Closed, Error, RowKind, Stats, keys};

/// The marks that a start reads at a time. A log of one TiB has a million marks.
const MARKS_PER_READ: ScanLimit = ScanLimit { bytes: 1 << 20, rows: 10_000 };
const ONE_ROW: ScanLimit = ScanLimit { bytes: 0, rows: 1 };
/// The memory overhead of one cached entry: slot, head and reference counts.
const SLOT_BYTES: usize = 160;
/// The memory overhead of each slice of an entry's body.
const SLICE_BYTES: usize = size_of::<Bytes>() + 8;
/// The newest entries of a log that are read at a start to learn their mean size.
const SAMPLE: ScanLimit = ScanLimit { bytes: 64 << 10, rows: 16 };

/// A store that got no records for so long has no producers. Consumers commit too, but would wait for themselves.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// All logs of a node.
pub(crate) struct Tails {
    inner: Mutex<Inner>,
    pub(crate) stats: Arc<Stats>,
}

struct Inner {
    groups: BTreeMap<GroupId, Tail>,
    /// Groups with cached entries, by the submission of their oldest one.
    by_age: BTreeSet<(u64, GroupId)>,
    /// Counts edits.
    clock: u64,
    bytes: usize,
    budget: usize,
    /// Every submission up to this number is written.
    flushed: u64,
    /// When records were last submitted.
    appended_at: Option<Instant>,
}

/// One log.
#[derive(Default)]
struct Tail {
    bounds: Option<Bounds>,
    slots: VecDeque<Slot>,
    /// `Inner::clock` at the last truncation or purge. A read from the engine starts over if this changes meanwhile.
    edited: u64,
    /// This process has deleted all entries below this index; 0 before its first purge of the log.
    swept: u64,
    size: SizeLine,
    /// Why the start could not read the ends of the log. Every read fails until the log is destroyed.
    unreadable: Option<String>,
}

/// Ends of a log that is not empty.
#[derive(Clone, Copy)]
struct Bounds {
    first: u64,
    last: u64,
    /// `None` after a truncation below the cached entries; the term is then read from the engine.
    last_term: Option<u64>,
}

struct Slot {
    entry: LogEntry,
    /// Number of the submission that writes it.
    submission: u64,
}

impl Slot {
    fn bytes(&self) -> usize {
        self.entry.cached_bytes() + SLOT_BYTES + self.entry.payload.body.len() * SLICE_BYTES
    }
}

/// A change that removes entries.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edit {
    /// Keep indexes up to this one (`None`: none).
    TruncateAfter(Option<u64>),
    /// Keep indexes above this one.
    Purge(u64),
    /// Keep nothing, forget the group.
    Destroy,
}

/// What a read finds: `cold` indexes are in the engine, `entries` follow them.
pub(crate) struct Found {
    pub(crate) cold: Range<u64>,
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) edited: u64,
    /// Whether the store got records within `IDLE_AFTER`.
    pub(crate) busy: bool,
}

/// The last index of a log and, when it is known without reading, its term.
pub(crate) struct Last {
    pub(crate) index: u64,
    pub(crate) term: Option<u64>,
    pub(crate) edited: u64,
}

impl Tails {
    /// Reads the bounds of every log from the engine. Damage makes only its own log unreadable.
    pub(crate) fn load(engine: &dyn Engine, budget: usize) -> Result<Self, Error> {
        let mut groups = BTreeMap::new();
        let mut from = keys::log_from(GroupId(0), 0);
        let end = keys::log_end(GroupId(u32::MAX));
        loop {
            let (group, tail) = match first_entry(engine, &from, &end) {
                Ok(None) => break,
                Ok(Some((group, first))) => (group, Tail::load(engine, group, first).ok()),
                Err(error) => (next_replica(engine, &from)?.ok_or(error)?, None),
            };
            let tail = match tail {
                Some(tail) => tail,
                None => Tail::retry_load(engine, group)?,
            };
            groups.insert(group, tail);
            from = keys::log_end(group);
        }
        let inner =
            Inner { groups, by_age: BTreeSet::new(), clock: 0, bytes: 0, budget, flushed: 0, appended_at: None };
        Ok(Tails { inner: Mutex::new(inner), stats: Arc::default() })
    }

    /// Checks that the entries fit, submits them, and makes them readable, in one step.
    pub(crate) fn append(
        &self,
        group: GroupId,
        entries: Vec<LogEntry>,
        queue: &Queue,
        done: Done,
    ) -> Result<(), (Done, Closed)> {
        let mut inner = self.inner.lock();
        if let Err(why) = fits(inner.groups.get(&group).and_then(|tail| tail.bounds), &entries) {
            return Err((done, Closed::new(format!("group {group}: {why}"))));
        }
        inner.ensure(group);
        let marks = inner.grow(group, &entries);
        let submission = queue.submit(Change::Append { group, entries: entries.clone(), marks }, done)?;
        if entries.iter().any(|entry| entry.payload.header().is_ok_and(|header| header.tag == Tag::Append)) {
            inner.appended_at = Some(Instant::now());
        }
        inner.append(group, entries, submission);
        self.show(&inner);
        Ok(())
    }

    /// Submits a change that removes entries, and hides them from readers, in one step. `change` receives
    /// `Tail::swept`.
    pub(crate) fn edit(
        &self,
        group: GroupId,
        edit: Edit,
        change: impl FnOnce(u64) -> Change,
        queue: &Queue,
        done: Done,
    ) -> Result<(), (Done, Closed)> {
        let mut inner = self.inner.lock();
        let swept = inner.groups.get(&group).map_or(0, |tail| tail.swept);
        queue.submit(change(swept), done)?;
        inner.edit(group, edit);
        self.show(&inner);
        Ok(())
    }

    /// Records that all submissions up to `number` are written, so that their entries may be evicted.
    pub(crate) fn flushed(&self, number: u64) {
        let mut inner = self.inner.lock();
        inner.flushed = number;
        inner.evict();
        self.show(&inner);
    }

    fn show(&self, inner: &Inner) {
        self.stats.tail_bytes.store(inner.bytes as u64, Relaxed);
    }

    /// Finds `from..to`: the cached entries up to `max_bytes` (at least one), and the uncached range before them.
    pub(crate) fn find(&self, group: GroupId, from: u64, to: u64, max_bytes: usize) -> Found {
        let inner = self.inner.lock();
        let Some((bounds, tail)) = inner.groups.get(&group).and_then(|tail| Some((tail.bounds?, tail))) else {
            return Found { cold: 0..0, entries: Vec::new(), edited: inner.edited(group), busy: false };
        };
        let from = from.max(bounds.first);
        let to = to.min(bounds.last.saturating_add(1));
        let cached = tail.cached_from();
        let cold = from..to.min(cached).max(from);
        // A read that ends far before the cached entries would clone them in vain.
        let cold_bytes = || tail.size.bytes_upto(cold.end - 1).saturating_sub(tail.size.bytes_upto(from));
        let is_far = !cold.is_empty() && cold_bytes().saturating_sub(2 * MARK_BYTES) > max_bytes as u64;
        let to = if is_far { cold.end } else { to };

        let mut left = max_bytes;
        let entries: Vec<LogEntry> = tail
            .slots
            .iter()
            .skip(from.saturating_sub(cached) as usize)
            .take(to.saturating_sub(from.max(cached)) as usize)
            .enumerate()
            .map_while(|(place, slot)| {
                let fits = place == 0 || slot.entry.payload.len() <= left;
                left = left.saturating_sub(slot.entry.payload.len());
                fits.then(|| slot.entry.clone())
            })
            .collect();
        let busy = inner.appended_at.is_some_and(|at| at.elapsed() < IDLE_AFTER);
        Found { cold, entries, edited: tail.edited, busy }
    }

    /// The group's `Tail::edited`; 0 for an unknown group.
    pub(crate) fn edited(&self, group: GroupId) -> u64 {
        self.inner.lock().edited(group)
    }

    /// Tells an unreadable log from an empty one. A replica must never take the first for the second, because it would
    /// vote without its acknowledged entries.
    pub(crate) fn check_readable(&self, group: GroupId) -> Result<(), Error> {
        match self.inner.lock().groups.get(&group).and_then(|tail| tail.unreadable.clone()) {
            Some(reason) => Err(Error::Corrupt(reason)),
            None => Ok(()),
        }
    }

    pub(crate) fn first(&self, group: GroupId) -> Option<u64> {
        Some(self.inner.lock().groups.get(&group)?.bounds?.first)
    }

    pub(crate) fn last(&self, group: GroupId) -> Option<Last> {
        let inner = self.inner.lock();
        let tail = inner.groups.get(&group)?;
        let bounds = tail.bounds?;
        Some(Last { index: bounds.last, term: bounds.last_term, edited: tail.edited })
    }

    pub(crate) fn bytes(&self, group: GroupId) -> u64 {
        self.inner.lock().groups.get(&group).map_or(0, |tail| tail.size.bytes())
    }

    pub(crate) fn bytes_upto(&self, group: GroupId, index: u64) -> u64 {
        self.inner.lock().groups.get(&group).map_or(0, |tail| tail.size.bytes_upto(index))
    }

    /// Groups that have a log.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        let has_log = |tail: &Tail| tail.bounds.is_some() || tail.unreadable.is_some();
        self.inner.lock().groups.iter().filter(|(_, tail)| has_log(tail)).map(|(group, _)| *group).collect()
    }

    /// Bytes in the cache.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.inner.lock().bytes
    }
}

impl Inner {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn edited(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |tail| tail.edited)
    }

    /// Adds the group if it is missing, with a fresh `edited`, so that a read notices when a group was destroyed and
    /// recreated.
    fn ensure(&mut self, group: GroupId) {
        if !self.groups.contains_key(&group) {
            let edited = self.tick();
            self.groups.insert(group, Tail { edited, ..Tail::default() });
        }
    }

    /// Adds the entries to the size line and returns the rows of due marks.
    fn grow(&mut self, group: GroupId, entries: &[LogEntry]) -> Vec<Op> {
        let Some(tail) = self.groups.get_mut(&group) else { return Vec::new() };
        let marks = entries.iter().filter_map(|entry| tail.size.append(entry.index, entry.uncompressed_bytes() as u64));
        marks
            .map(|Point { index, total }| Op::Put {
                table: Table::Meta,
                key: keys::meta(RowKind::Size, group, &index.to_be_bytes()),
                parts: vec![Bytes::copy_from_slice(&total.to_be_bytes())],
            })
            .collect()
    }

    fn append(&mut self, group: GroupId, entries: Vec<LogEntry>, submission: u64) {
        let (Some(tail), Some(first), Some(last)) = (self.groups.get_mut(&group), entries.first(), entries.last())
        else {
            return;
        };
        let first = tail.bounds.map_or(first.index, |bounds| bounds.first);
        tail.swept = tail.swept.min(first);
        tail.bounds = Some(Bounds { first, last: last.index, last_term: Some(last.term) });
        if tail.slots.is_empty() {
            self.by_age.insert((submission, group));
        }
        for entry in entries {
            let slot = Slot { entry, submission };
            self.bytes += slot.bytes();
            tail.slots.push_back(slot);
        }
        self.evict();
    }

    fn edit(&mut self, group: GroupId, edit: Edit) {
        let edited = self.tick();
        let Some(tail) = self.groups.get_mut(&group) else { return };
        tail.edited = edited;
        let before = tail.oldest();
        self.bytes -= match edit {
            Edit::TruncateAfter(index) => tail.truncate_after(index),
            Edit::Purge(upto) => tail.purge(upto),
            Edit::Destroy => tail.truncate_after(None),
        };
        tail.shrink();
        let after = tail.oldest();
        if before != after {
            before.map(|submission| self.by_age.remove(&(submission, group)));
            after.map(|submission| self.by_age.insert((submission, group)));
        }
        if matches!(edit, Edit::Destroy) {
            self.groups.remove(&group);
        }
    }

    /// Takes written entries out, oldest first, until the budget is met.
    fn evict(&mut self) {
        while self.bytes > self.budget
            && let Some((submission, group)) =
                self.by_age.first().copied().filter(|(oldest, _)| *oldest <= self.flushed)
            && let Some(tail) = self.groups.get_mut(&group)
        {
            self.by_age.pop_first();
            while self.bytes > self.budget
                && let Some(slot) = tail.slots.pop_front_if(|slot| slot.submission == submission)
            {
                self.bytes -= slot.bytes();
            }
            tail.shrink();
            self.by_age.extend(tail.oldest().map(|submission| (submission, group)));
        }
    }
}

impl Tail {
    fn load(engine: &dyn Engine, group: GroupId, first: u64) -> Result<Self, Error> {
        let from = keys::log_from(group, 0);
        let to = keys::log_end(group);
        let newest = engine.scan(Table::Log, &from, &to, SAMPLE, true)?;
        let Some((key, _)) = newest.first() else {
            return Err(Error::Corrupt(format!("the log of group {group} ends before it starts")));
        };
        let (_, last, term) = keys::parse_log(key)?;
        let sizes = newest.iter().map(|(key, value)| key.len() + value.len() + Table::Log.saved_bytes(value));
        let mean = sizes.sum::<usize>() / newest.len();
        let marks = read_marks(engine, group)?;
        let bounds = Some(Bounds { first, last, last_term: Some(term) });
        Ok(Tail { bounds, size: SizeLine::load(first, last, &marks, mean as u64), ..Tail::default() })
    }

    /// Loads a log after a failed read, without touching any other log. The controller's replica cannot be rebuilt
    /// separately, so its damage is an error.
    fn retry_load(engine: &dyn Engine, group: GroupId) -> Result<Self, Error> {
        let loaded = match first_entry(engine, &keys::log_from(group, 0), &keys::log_end(group)) {
            Ok(Some((_, first))) => Tail::load(engine, group, first),
            Ok(None) => Ok(Tail::default()),
            Err(error) => Err(error),
        };
        match loaded {
            Err(error) if error.suggests_damage() && group != GroupId::CONTROLLER => {
                tracing::error!(%group, %error, "a replica has damaged data");
                Ok(Tail { unreadable: Some(format!("cannot read the ends of the log: {error}")), ..Tail::default() })
            }
            other => other,
        }
    }

    /// Frees unused slots. Otherwise every log that once filled the cache would keep the slots for a full cache.
    fn shrink(&mut self) {
        let needed = self.slots.len().max(4);
        if self.slots.capacity() > 4 * needed {
            self.slots.shrink_to(2 * needed);
        }
    }

    /// The submission of the oldest cached entry.
    fn oldest(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.submission)
    }

    /// The first index that is cached; the one after the last when none is.
    fn cached_from(&self) -> u64 {
        match (self.slots.front(), self.bounds) {
            (Some(slot), _) => slot.entry.index,
            (None, Some(bounds)) => bounds.last.saturating_add(1),
            (None, None) => 0,
        }
    }

    /// Returns the bytes that left the cache.
    fn truncate_after(&mut self, index: Option<u64>) -> usize {
        let mut freed = 0;
        while let Some(slot) = self.slots.pop_back_if(|slot| index.is_none_or(|index| slot.entry.index > index)) {
            freed += slot.bytes();
        }
        let Some(bounds) = &mut self.bounds else { return freed };
        match index.filter(|index| *index >= bounds.first) {
            None => {
                self.bounds = None;
                self.size = SizeLine::default();
            }
            Some(index) if index < bounds.last => {
                bounds.last = index;
                bounds.last_term = self.slots.back().map(|slot| slot.entry.term);
                self.size.truncate_after(index);
            }
            Some(_) => {}
        }
        freed
    }

    /// Returns the bytes that left the cache.
    fn purge(&mut self, upto: u64) -> usize {
        self.swept = self.swept.max(upto.saturating_add(1));
        let mut freed = 0;
        while let Some(slot) = self.slots.pop_front_if(|slot| slot.entry.index <= upto) {
            freed += slot.bytes();
        }
        let Some(bounds) = &mut self.bounds else { return freed };
        if upto >= bounds.last {
            self.bounds = None;
            self.size = SizeLine::default();
        } else if upto >= bounds.first {
            bounds.first = upto + 1;
            self.size.purge(upto);
        }
        freed
    }
}

/// The group and the index of the first entry in `from..to`.
fn first_entry(engine: &dyn Engine, from: &[u8], to: &[u8]) -> Result<Option<(GroupId, u64)>, Error> {
    let Some((key, _)) = engine.scan(Table::Log, from, to, ONE_ROW, false)?.pop() else { return Ok(None) };
    let (group, index, _) = keys::parse_log(&key)?;
    Ok(Some((group, index)))
}

/// The first group from the log key `from` on that has a replica here. A failed read of the logs names no key, so this
/// asks the rows. `None` if that would skip a log.
fn next_replica(engine: &dyn Engine, from: &[u8]) -> Result<Option<GroupId>, Error> {
    let Some(lowest) = keys::log_group(from) else { return Ok(None) };
    let start = keys::meta(RowKind::Local, lowest, &[]);
    let mut rows = engine.scan(Table::Meta, &start, &keys::kind_end(RowKind::Local), ONE_ROW, false)?;
    let Some((key, _)) = rows.pop() else { return Ok(None) };

    let (group, _) = keys::parse_meta(&key)?;
    let skipped = first_entry(engine, from, &keys::log_from(group, 0))?;
    Ok(skipped.is_none().then_some(group))
}

/// Whether entries can follow a log with these bounds.
fn fits(bounds: Option<Bounds>, entries: &[LogEntry]) -> Result<(), String> {
    let mut expected = match (bounds, entries.first()) {
        (_, None) => return Ok(()),
        (Some(bounds), _) => bounds.last.checked_add(1),
        (None, Some(first)) => Some(first.index),
    };
    for entry in entries {
        match expected {
            Some(index) if index == entry.index => expected = index.checked_add(1),
            Some(index) => return Err(format!("cannot append index {}: expected index {index}", entry.index)),
            None => return Err("append after the last possible index".into()),
        }
    }
    Ok(())
}

/// Reads the stored marks of a log. Blocks on the device.
fn read_marks(engine: &dyn Engine, group: GroupId) -> Result<Points, Error> {
    let mut marks = Points::default();
    let mut from = keys::meta(RowKind::Size, group, &[]);
    let to = keys::meta_end(RowKind::Size, group);
    loop {
        let rows = engine.scan(Table::Meta, &from, &to, MARKS_PER_READ, false)?;
        let Some((last, _)) = rows.last() else { return Ok(marks) };
        from = [&last[..], &[0][..]].concat().into();
        for (key, value) in &rows {
            marks.push_back(parse_mark(key, value)?);
        }
    }
}

fn parse_mark(key: &Bytes, value: &[u8]) -> Result<Point, Error> {
    let (_, suffix) = keys::parse_meta(key)?;
    let number = |bytes: &[u8]| bytes.try_into().map(u64::from_be_bytes).ok();
    match (number(&suffix), number(value)) {
        (Some(index), Some(total)) => Ok(Point { index, total }),
        _ => Err(Error::Corrupt("invalid log size marker".into())),
    }
}

#[cfg(test)]
mod tests {
    use model::command::Payload;

    use super::*;
    use crate::engine::sim::SimDisk;

    #[tokio::test]
    async fn a_log_frees_its_slots_when_its_entries_are_evicted_or_purged() {
        let engine: Arc<dyn Engine> = SimDisk::new(1).open();
        let mut inner = Tails::load(engine.as_ref(), 1 << 20).unwrap().inner.into_inner();
        inner.flushed = 2;
        let entry = |index: u64| LogEntry { index, term: 1, payload: Payload::log_start(0, 0) };
        for (group, submission) in [(GroupId(1), 1), (GroupId(2), 2)] {
            inner.ensure(group);
            inner.append(group, (1..=10_000).map(entry).collect(), submission);
            assert!(inner.groups[&group].slots.len() > 1_000);
        }

        inner.edit(GroupId(2), Edit::Purge(9_999));
        assert!(inner.groups.values().all(|tail| tail.slots.capacity() <= 16));
    }
}
