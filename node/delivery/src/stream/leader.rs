//! Defines `StreamLeader`, which reads, trims and expires the records of a log that this node leads.
//!
//! Invariant: its in-memory state only saves work, so losing that state in a failover changes no result.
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
use crate::served_log::ServedLog;
use crate::subject_index::SubjectIndex;

/// The maximum number of page ends in an `OffsetCache`. When the limit is reached, all are forgotten.
const PAGE_ENDS_MAX: usize = 256;

/// Serves the stream requests for one log while this node leads the log.
pub(crate) struct StreamLeader {
    log: Arc<ServedLog>,
    index: Arc<SubjectIndex>,
    /// Appends delete markers by the same path as the records of clients.
    gateway: StreamGateway,
    cache: Mutex<OffsetCache>,
    /// Serializes expiry by TTL and by age. The lock is held from choosing the delete markers until the expiring
    /// records are removed.
    expiring: tokio::sync::Mutex<()>,
}

/// Offsets that save the leader from searching the log. They are not replicated; a new leader starts without them.
#[derive(Default)]
struct OffsetCache {
    /// The id and offset of the last record of recently sent pages. A client usually continues after such an id.
    ends: BTreeMap<Id, i64>,
    /// Expiry by age resumes at this offset. All records that remain below it are marked as never expiring.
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
