//! Order by key: a window over a cursor's unsettled messages that knows the key of each, and which are free to deliver.
//! Never replicated or stored: a leader reads the keys from the log, and starts a new window after a seek.
//! Invariant: a message is free only if no message of its key is held, and every earlier one is over.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Times;
use crate::limits::{HOT_KEYS_MAX, KEY_READ_MAX, KEY_WINDOW_MAX, KEY_WINDOW_MIN};

/// The state of a message, which the window asks its owner for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ready,
    /// Until this time, in ms since 1970.
    Delayed(i64),
    /// A consumer has the message, or its settlement awaits the commit.
    Held,
    /// Settled or dead.
    Over,
}

/// The records whose keys a window needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Ascending.
    pub offsets: Vec<i64>,
    /// With these, the window has every unsettled message below this offset.
    pub upto: i64,
}

/// What was read of [`Wanted`] records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// Offsets, each with the hash of its key if it has one.
    pub keys: Vec<(i64, Option<u64>)>,
    pub upto: i64,
}

/// The messages of a key that has several in a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyBacklog {
    /// The offset of the last message, whose record gives the key's name.
    pub last: i64,
    pub messages: usize,
}

/// A message in the line of its key. Held messages stand first, since a seek may bring back earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    key: u64,
    waits: bool,
    offset: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Window {
    places: BTreeMap<i64, Place>,
    lines: BTreeSet<Place>,
    /// Every unsettled message below this offset has a place.
    upto: i64,
    /// Held messages without a place. They may have any key, so no message is free until they are read.
    unknown: BTreeSet<i64>,
    /// Messages whose status must be asked again.
    changed: BTreeSet<i64>,
    /// Messages that were ready and the first of their key when they were last checked.
    free: BTreeSet<i64>,
    /// The delayed messages that are the first of their key.
    delayed: Times,
    floor: i64,
    /// The messages that the node's budget lets the window add.
    spare: usize,
    /// The places that count against neither the window's bound nor `spare`: see [`Window::exempt`].
    exempt: usize,
}

impl Window {
    /// A window that reads the keys of these held messages before any other.
    pub fn new(held: impl IntoIterator<Item = i64>) -> Self {
        Self { unknown: held.into_iter().collect(), ..Self::default() }
    }

    /// The number of messages in the window, less the exempt places.
    pub fn size(&self) -> usize {
        self.places.len().saturating_sub(self.exempt)
    }

    /// Exempts a place for each of the cursor's `delayed` messages, up to `spare` more places, and returns the total.
    /// A place stays exempt when its message comes due, since its memory is not free until the window shrinks.
    pub fn exempt(&mut self, delayed: usize, spare: usize) -> usize {
        self.exempt = delayed.clamp(self.exempt, self.exempt.saturating_add(spare)).min(self.places.len());
        self.exempt
    }

    /// Lets the window add up to `spare` messages. It may always grow to [`KEY_WINDOW_MIN`].
    pub fn allow(&mut self, spare: usize) {
        self.spare = spare;
    }

    /// How many keys the next read may bring. A large window waits for room for a whole read, since each read decodes
    /// whole batches. Held messages are read in any case, since nothing is free without them.
    fn room(&self) -> usize {
        if !self.unknown.is_empty() {
            return KEY_READ_MAX;
        }
        let room = self.spare.min(KEY_WINDOW_MAX.saturating_sub(self.size()));
        if room >= KEY_READ_MAX { KEY_READ_MAX } else { KEY_WINDOW_MIN.saturating_sub(self.size()) }
    }

    /// Whether a read may find further free messages in a log that ends at `end`.
    pub fn can_read(&self, end: i64) -> bool {
        self.room() > 0 && (self.upto < end || !self.unknown.is_empty())
    }

    /// The next read. `unsettled` gives the ranges of unsettled messages from an offset to `end`.
    pub fn wanted<I: Iterator<Item = (i64, i64)>>(&self, end: i64, unsettled: impl FnOnce(i64) -> I) -> Wanted {
        if !self.unknown.is_empty() {
            return Wanted { offsets: self.unknown.iter().copied().take(self.room()).collect(), upto: self.upto };
        }
        let mut ahead = unsettled(self.upto).flat_map(|(from, to)| from..to);
        let offsets = ahead.by_ref().take(self.room()).collect();
        Wanted { offsets, upto: ahead.next().unwrap_or(end) }
    }

    pub fn learn(&mut self, read: Read) {
        self.upto = self.upto.max(read.upto);
        for (offset, key) in read.keys {
            // A message without a key stands in a line of its own.
            let key = key.unwrap_or(offset.cast_unsigned());
            self.lines.insert(*self.places.entry(offset).or_insert(Place { key, waits: true, offset }));
            self.unknown.remove(&offset);
            self.changed.insert(offset);
        }
    }

    /// Notes that a message is held, which may lie outside of the window.
    pub fn hold(&mut self, offset: i64) {
        if !self.places.contains_key(&offset) {
            self.unknown.insert(offset);
        }
        self.changed.insert(offset);
    }

    /// Notes that the status of the messages in `from..to` may have changed. The owner must say so when a message stops
    /// being held; a message that is over keeps its place until then, or until it is its turn.
    pub fn touch(&mut self, from: i64, to: i64) {
        let placed = self.places.range(from..to).map(|(offset, _)| offset);
        self.changed.extend(placed.chain(self.unknown.range(from..to)));
    }

    /// Notes that the messages below `floor` are over, unless they are held.
    pub fn follow(&mut self, floor: i64) {
        if floor > self.floor {
            self.touch(self.floor, floor);
            self.floor = floor;
        }
    }

    /// Up to `count` messages that may be delivered at `now`, ascending. Asks only for their status, and for that of
    /// the messages that have changed.
    pub fn free(&mut self, count: usize, now: i64, status: impl Fn(i64) -> Status) -> Vec<i64> {
        let mut free: Vec<i64> = Vec::new();
        while free.len() < count {
            // A million messages may come due at once, and checking them all would stall the log.
            self.changed.extend(self.delayed.reached(now, KEY_WINDOW_MAX.saturating_sub(self.free.len())));
            while let Some(offset) = self.changed.pop_first() {
                self.check(offset, status(offset));
            }
            let from = free.last().map_or(0, |last| last + 1);
            let Some(&offset) = self.free.range(from..).next().filter(|_| self.unknown.is_empty()) else { break };

            self.check(offset, status(offset));
            if self.free.contains(&offset) {
                free.push(offset);
            }
        }
        self.delayed.take_dirty();
        free
    }

    /// Puts a message where its status belongs. If another one is the first of the key, that one is checked next.
    pub(super) fn check(&mut self, offset: i64, status: Status) {
        let waits = status != Status::Held;
        if waits {
            self.unknown.remove(&offset);
        }
        let Some(place) = self.places.remove(&offset) else { return };
        self.lines.remove(&place);
        self.free.remove(&offset);
        if self.delayed.get(offset).is_some() {
            self.delayed.remove(offset, offset + 1);
        }

        // A message that was read early, for being held, is read again in its turn.
        if !waits || (status != Status::Over && offset < self.upto) {
            self.places.insert(offset, Place { waits, ..place });
            self.lines.insert(Place { waits, ..place });
        }

        let head = Place { key: place.key, waits: false, offset: i64::MIN };
        let Some(first) = self.lines.range(head..).next().filter(|first| first.key == place.key) else { return };
        match status {
            _ if first.offset != offset => _ = self.changed.insert(first.offset),
            Status::Ready => _ = self.free.insert(offset),
            Status::Delayed(time) => self.delayed.insert(offset, time),
            Status::Held | Status::Over => {}
        }
    }

    /// Whether messages before `end` wait outside, since the window cannot grow and most of it cannot be delivered.
    pub fn is_full(&self, end: i64) -> bool {
        self.upto < end && self.room() == 0 && 2 * self.free.len() < self.size()
    }

    /// The keys with the most messages, the hottest first. A key with a thousandth of the window or less is not hot.
    /// Looks at every place.
    pub fn hot_backlogs(&self) -> Vec<KeyBacklog> {
        let cold_max = (self.size() / 1_000).max(1);
        let places: Vec<&Place> = self.lines.iter().collect();
        let lines = places.chunk_by(|a, b| a.key == b.key).filter(|line| line.len() > cold_max);
        let mut hot: Vec<KeyBacklog> =
            lines.map(|line| KeyBacklog { last: line[line.len() - 1].offset, messages: line.len() }).collect();
        hot.sort_unstable_by_key(|line| (Reverse(line.messages), line.last));
        hot.truncate(HOT_KEYS_MAX);
        hot
    }
}

#[cfg(test)]
mod tests;
