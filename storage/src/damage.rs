//! Detects damaged data, and records it for the whole node.
//!
//! Every read of a `Reader` goes through [`CheckedEngine`], so its callers need no handling of their own. A read that
//! fails with a wrong checksum or a device error is retried once. If the retry fails too, one of two things happens:
//! - If the device cannot read anything, the store closes and the node stops. No replica counts as damaged.
//! - Otherwise the read returns `Corrupt` or `Broken`, and [`Damage`] records the Raft group.
//!
//! Other errors, such as too many open files, say nothing about the data and are only returned.
//!
//! A record lasts until the failed read succeeds, for example because the data was deleted or rewritten, or until the
//! replica is destroyed. Records are kept in memory: after a restart, the next read finds the damage again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::committer::Queue;
use crate::engine::{Engine, Rows, ScanLimit, Table};
use crate::{Closed, Error, keys};

/// How often a failed read is repeated. Reading a bad sector can occupy a disk for seconds.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The entry that background work failed to read is at a suspect key or directly after it.
const SUSPECT_ROWS: ScanLimit = ScanLimit { bytes: usize::MAX, rows: 2 };

/// A read that has failed, in a form that can be repeated.
pub(crate) type FailedRead = Arc<dyn Fn(&dyn Engine) -> Result<(), Error> + Send + Sync>;

/// The Raft groups whose data on this node is damaged.
#[derive(Default)]
pub struct Damage {
    records: Mutex<BTreeMap<GroupId, Record>>,
    found: Notify,
}

/// The latest failed read of one group.
struct Record {
    reason: String,
    read: FailedRead,
    rechecked_at: Option<Instant>,
    /// Whether the read failed after the last call of [`Damage::take_recent_failures`].
    is_recent: bool,
}

impl Damage {
    /// The error that the group's latest failed read returned, if the group is damaged.
    pub fn reason(&self, group: GroupId) -> Option<String> {
        self.records.lock().get(&group).map(|record| record.reason.clone())
    }

    /// All damaged groups, each with its [`Self::reason`].
    pub fn all(&self) -> BTreeMap<GroupId, String> {
        self.records.lock().iter().map(|(group, record)| (*group, record.reason.clone())).collect()
    }

    /// Waits until another group is found to be damaged. Only one task may wait, and it misses no group between calls.
    pub async fn found(&self) {
        self.found.notified().await;
    }

    /// The groups in which a read has failed since the last call. Rechecks do not count.
    pub fn take_recent_failures(&self) -> Vec<GroupId> {
        let mut groups = Vec::new();
        for (group, record) in self.records.lock().iter_mut() {
            if std::mem::take(&mut record.is_recent) {
                groups.push(*group);
            }
        }
        groups
    }

    /// Forgets the damage of a group whose data has been destroyed.
    pub fn forget(&self, group: GroupId) {
        self.records.lock().remove(&group);
    }

    /// The failed reads that are due to be repeated.
    pub(crate) fn take_due_rechecks(&self) -> Vec<(GroupId, FailedRead)> {
        let mut due = Vec::new();
        for (group, record) in self.records.lock().iter_mut() {
            if record.rechecked_at.is_none_or(|at| at.elapsed() >= RECHECK_INTERVAL) {
                record.rechecked_at = Some(Instant::now());
                due.push((*group, record.read.clone()));
            }
        }
        due
    }

    fn record(&self, group: GroupId, error: &Error, read: FailedRead) {
        let mut records = self.records.lock();
        let rechecked_at = records.get(&group).and_then(|record| record.rechecked_at);
        let record = Record { reason: error.to_string(), read, rechecked_at, is_recent: true };
        let is_new = records.insert(group, record).is_none();
        drop(records);

        if is_new {
            tracing::error!(%group, %error, "a replica has damaged data");
            self.found.notify_one();
        }
    }

    /// Removes the record of `read`, unless another read has failed meanwhile.
    fn clear(&self, group: GroupId, read: &FailedRead) {
        let mut records = self.records.lock();
        if records.get(&group).is_some_and(|record| Arc::ptr_eq(&record.read, read)) {
            records.remove(&group);
            tracing::info!(%group, "the damaged data of a replica is gone or readable again");
        }
    }
}

/// Reads from an engine, and reports the damage that the reads find. All reads block on the device.
pub(crate) struct CheckedEngine {
    engine: Arc<dyn Engine>,
    queue: Arc<Queue>,
    pub(crate) damage: Damage,
}

impl CheckedEngine {
    pub(crate) fn new(engine: Arc<dyn Engine>, queue: Arc<Queue>) -> Self {
        CheckedEngine { engine, queue, damage: Damage::default() }
    }

    /// The engine, for the calls that read no stored data.
    pub(crate) fn unchecked(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// The value of one row of `group`.
    pub(crate) fn row(&self, group: GroupId, key: Bytes) -> Result<Option<Bytes>, Error> {
        self.read(Some(group), move |engine| engine.get(Table::Meta, &key))
    }

    /// The rows in `from..to`. `group` is `None` if the range spans several groups.
    pub(crate) fn rows(
        &self,
        group: Option<GroupId>,
        from: Bytes,
        to: Bytes,
        limit: ScanLimit,
        reverse: bool,
    ) -> Result<Rows, Error> {
        self.read(group, move |engine| engine.scan(Table::Meta, &from, &to, limit, reverse))
    }

    /// Runs `read`, which reads data of `group`. If `read` finds damage, it is kept for rechecks.
    pub(crate) fn read<T: 'static>(
        &self,
        group: Option<GroupId>,
        read: impl Fn(&dyn Engine) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let result = with_retry(|| read(self.engine.as_ref()));
        let error = match result {
            Err(error) if error.suggests_damage() => error,
            other => return other,
        };
        self.close_if_unreadable()?;

        let error = match error {
            Error::Io(text) => Error::Corrupt(text),
            other => other,
        };
        if let Some(group) = group {
            self.damage.record(group, &error, Arc::new(move |engine: &dyn Engine| read(engine).map(drop)));
        }
        Err(error)
    }

    /// Reads the log at a key of [`Engine::take_suspect_keys`], which records the damage if there is any.
    pub(crate) fn read_suspect(&self, key: Vec<u8>) {
        let Some(group) = keys::log_group(&key) else { return };
        let end = keys::log_end(group);
        drop(self.read(Some(group), move |engine| engine.scan(Table::Log, &key, &end, SUSPECT_ROWS, false)));
    }

    /// Repeats a failed read, and returns whether it still finds damage.
    pub(crate) fn recheck(&self, group: GroupId, read: &FailedRead) -> bool {
        match read(self.engine.as_ref()) {
            Ok(()) => {
                self.damage.clear(group, read);
                false
            }
            Err(error) => error.suggests_damage() && self.close_if_unreadable().is_ok(),
        }
    }

    /// Closes the store if the whole device is unreadable. The data may be intact, as behind a loose cable.
    fn close_if_unreadable(&self) -> Result<(), Closed> {
        match with_retry(|| self.engine.check_device()) {
            Err(error) if error.suggests_damage() => {
                Err(self.queue.close(Closed::new(format!("the disk cannot be read: {error}"))))
            }
            _ => Ok(()),
        }
    }
}

fn with_retry<T>(read: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    match read() {
        Err(error) if error.suggests_damage() => {
            tracing::debug!(%error, "retrying a failed read");
            read()
        }
        other => other,
    }
}
