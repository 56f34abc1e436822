//! What the leader of a stream remembers besides the log. The next leader can do without it.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::stream::{CursorRef, Id, Position};
use tokio::time::Instant;

/// The positions that a leader keeps of the pages that it has sent.
const PAGE_ENDS_MAX: usize = 256;
/// The consumers whose last empty take a leader remembers.
const SEEN_MAX: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct LeaderCache {
    /// The offsets of the records that pages have ended with, where their readers go on.
    pub(crate) ends: BTreeMap<Id, i64>,
    /// The cursors whose last take was refused for want of room, each with its number of pending messages then.
    pub(crate) full: BTreeMap<CursorRef, usize>,
    /// When share groups have last found their names taken by other cursors.
    pub(crate) taken_names: BTreeMap<String, Instant>,
    /// When consumers last asked and got nothing, which is not written; by their cursor and their name.
    pub(crate) seen_ms: BTreeMap<(CursorRef, String), i64>,
    /// Until when each cursor that can expire is in use.
    pub(crate) used: BTreeMap<CursorRef, Instant>,
    /// The push consumers among them that were not used since their last subscriber left.
    pub(crate) abandoned: BTreeSet<CursorRef>,
    /// The ends of the pauses that the last round of maintenance has found, in ms since 1970.
    pub(crate) pauses: BTreeMap<CursorRef, i64>,
    /// How soon the next cursor may expire, as the last round of maintenance has found.
    pub(crate) until_expiry: Option<Duration>,
    /// The offset below which all unread messages pass a cursor's filter.
    pub(crate) filtered: BTreeMap<CursorRef, i64>,
    /// What reports have counted beyond that offset.
    pub(crate) counted: BTreeMap<CursorRef, Counted>,
    /// The records that are left below this offset never expire.
    pub(crate) aged_below: i64,
}

/// The stretches of a cursor's unread messages that were compared with these patterns, by their first offsets.
pub(crate) struct Counted {
    pub(crate) patterns: Vec<String>,
    pub(crate) stretches: BTreeMap<i64, CountedStretch>,
}

/// Some unread messages that follow each other. The count holds for as long as none of them is taken or removed.
#[derive(Clone, Copy)]
pub(crate) struct CountedStretch {
    /// The offset after the last of them.
    pub(crate) end: i64,
    pub(crate) unread: u64,
    pub(crate) passing: u64,
    pub(crate) first_passing: Option<i64>,
}

impl LeaderCache {
    /// Forgets all but the times of consumers, which hold in any term.
    pub(crate) fn reset(&mut self) {
        *self = Self { seen_ms: std::mem::take(&mut self.seen_ms), ..Self::default() };
    }

    pub(crate) fn note_end(&mut self, end: Position) {
        if self.ends.len() >= PAGE_ENDS_MAX {
            self.ends.clear();
        }
        self.ends.insert(end.id, end.offset);
    }

    /// Apply forgets idle consumers without telling the leader.
    pub(crate) fn bound_seen(&mut self) {
        if self.seen_ms.len() >= SEEN_MAX {
            self.seen_ms.clear();
        }
    }
}
