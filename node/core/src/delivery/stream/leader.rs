//! The leader's side of a stream: reads, trims and expires its records.
mod counters;
mod delete_markers;
mod deletion;
mod expiry;
mod keyed;
mod load;
mod locate;
mod max_age;
mod read;
mod wait;

use std::collections::BTreeMap;
use std::sync::Arc;

use model::stream::{Id, Position};
use parking_lot::Mutex;

use super::gateway::StreamGateway;
use crate::delivery::served_log::ServedLog;
use crate::delivery::subject_index::SubjectIndex;

/// The positions that a leader keeps of the pages that it has sent.
const PAGE_ENDS_MAX: usize = 256;

/// Serves the stream requests for one log while this node leads the log.
pub(crate) struct StreamLeader {
    log: Arc<ServedLog>,
    index: Arc<SubjectIndex>,
    /// Appends delete markers by the same path as the records of clients.
    gateway: StreamGateway,
    cache: Mutex<OffsetCache>,
    /// Held from the choice of delete markers until their records are removed.
    expiring: tokio::sync::Mutex<()>,
}

/// Offsets that save the leader a search of the log. The next leader can do without them.
#[derive(Default)]
struct OffsetCache {
    /// The offsets of the records that pages have ended with, where their readers go on.
    ends: BTreeMap<Id, i64>,
    /// The records that are left below this offset never expire.
    aged_below: i64,
}

impl StreamLeader {
    pub(crate) fn new(log: Arc<ServedLog>, index: Arc<SubjectIndex>, gateway: StreamGateway) -> Self {
        Self { log, index, gateway, cache: Mutex::default(), expiring: tokio::sync::Mutex::default() }
    }

    pub(crate) fn reset_cache(&self) {
        *self.cache.lock() = OffsetCache::default();
    }
}

impl OffsetCache {
    fn note_end(&mut self, end: Position) {
        if self.ends.len() >= PAGE_ENDS_MAX {
            self.ends.clear();
        }
        self.ends.insert(end.id, end.offset);
    }
}
