//! The part of a log's handle that the loops of its stream and its named cursors share.
use std::sync::atomic::{AtomicI64, AtomicU64};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::consumer::cache::LeaderCache;
use super::proposals::Turns;
use super::reader::leader::roster::Roster;
use super::wait_queue::leader::Lines;
use crate::log_limit::LogLimit;

#[derive(Default)]
pub(crate) struct NamedHandle {
    pub turns: Turns,
    pub lines: Lines,
    cache: Mutex<LeaderCache>,
    /// Notified when a named cursor may have dead letters to send.
    pub has_letters: Notify,
    /// By name, the topics that do not take a share group's dead letters.
    pub unfit_targets: LogLimit,
    /// Notified when the log's need for maintenance may have changed.
    pub needs_maintenance: Notify,
    /// Notified when a consumer has asked and got nothing.
    pub has_seen: Notify,
    /// The records that readers and named cursors have got since the last sample.
    pub records_read: AtomicU64,
    /// The offset below which this replica's index of subjects has every record.
    pub index_reach: AtomicI64,
    pub roster: Mutex<Roster>,
    /// Notified when a gateway has told what it has sent of a reader.
    pub has_notes: Notify,
    /// Held from the choice of delete markers until their records are removed.
    pub expiring: tokio::sync::Mutex<()>,
}

impl NamedHandle {
    pub fn cache(&self) -> MutexGuard<'_, LeaderCache> {
        self.cache.lock()
    }
}
