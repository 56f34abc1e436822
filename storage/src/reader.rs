//! Reads logs and rows: from the tail cache, or else from the engine on its blocking pool. Never writes.
//! Invariants: a read returns consecutive entries of the log as it was at one moment; entries from the engine have a
//! valid header; every read of the engine reports the damage that it finds (`damage`). The caller checks the checksums
//! of batches.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::committer::Queue;
use crate::damage::{CheckedEngine, Damage};
use crate::engine::{DiskUsage, Engine, ScanLimit, Table, housekeeping};
use crate::reread::RereadCache;
use crate::tail::Tails;
use crate::writer::LogEntry;
use crate::{Error, RowKind, Stats, WriteDelay, compression, keys};

/// How often a read starts over because a truncation or purge raced it.
const ATTEMPTS: usize = 100;
/// The step of `entries_aside` between two pauses. It equals the kernel's default read-ahead, which occupies a device
/// for a fraction of a millisecond.
const ASIDE_BYTES: usize = 128 << 10;
/// A pause lasts at least one step, because a read that the kernel's read-ahead serves seems to take no time.
const ASIDE_PAUSE_STEP: Duration = Duration::from_millis(1);
const ASIDE_PAUSE_MAX: Duration = Duration::from_millis(10);
/// Rows of one step of a scan of a table.
const STEP: ScanLimit = ScanLimit { bytes: 1 << 20, rows: 10_000 };

/// Reads a store. Cloning is cheap.
#[derive(Clone)]
pub struct Reader {
    engine: Arc<CheckedEngine>,
    tails: Arc<Tails>,
    queue: Arc<Queue>,
    rereads: Arc<RereadCache>,
    /// The last result of [`Self::measure_disk_use`].
    measured_usage: Arc<Mutex<DiskUsage>>,
    /// See [`crate::Options::aside_pauses`].
    aside_pauses: u32,
}

impl Reader {
    pub(crate) fn new(engine: Arc<dyn Engine>, tails: Arc<Tails>, queue: Arc<Queue>, aside_pauses: u32) -> Self {
        let engine = Arc::new(CheckedEngine::new(engine, queue.clone()));
        Reader { engine, tails, queue, rereads: Arc::default(), measured_usage: Arc::default(), aside_pauses }
    }

    /// The entries in `from..to`, as far as the log has them, until `max_bytes` of payload; one at least if there is
    /// one.
    ///
    /// # Errors
    /// `Broken` or `Corrupt` for damaged data. `Io`, or `Closed` while the engine shuts down.
    pub async fn entries(&self, group: GroupId, from: u64, to: u64, max_bytes: usize) -> Result<Vec<LogEntry>, Error> {
        self.read(group, from..to, max_bytes, false).await
    }

    /// Like `entries`, at low priority. While records are appended to any log, uncached entries are read in small
    /// steps with pauses, because commits wait for the device behind every read.
    ///
    /// # Errors
    /// As `entries`.
    pub async fn entries_aside(
        &self,
        group: GroupId,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        self.read(group, from..to, max_bytes, true).await
    }

    /// Drops the entries that `entries_aside` keeps for a second read. The next read then gets their memory, which
    /// costs a fraction of fresh pages.
    pub fn forget(&self, group: GroupId, indexes: Range<u64>) {
        self.rereads.forget(group, indexes);
    }

    async fn read(
        &self,
        group: GroupId,
        wanted: Range<u64>,
        max_bytes: usize,
        aside: bool,
    ) -> Result<Vec<LogEntry>, Error> {
        for _ in 0..ATTEMPTS {
            let found = self.tails.find(group, wanted.start, wanted.end, max_bytes);
            if found.cold.is_empty() {
                if found.entries.is_empty() {
                    self.tails.check_readable(group)?;
                }
                self.tails.stats.read(found.entries.len(), 0);
                return Ok(found.entries);
            }
            if aside && let Some(entry) = self.rereads.get((group, found.edited), found.cold.start) {
                self.tails.stats.read(1, 0);
                return Ok(vec![entry]);
            }

            let pauses = aside && found.busy && self.aside_pauses > 0;
            let bytes = if pauses { max_bytes.min(ASIDE_BYTES) } else { max_bytes };
            let read = self.log_read(group, found.cold.clone(), bytes, found.edited);
            let since = Instant::now();
            let cold = self.blocking(move |engine| engine.read(Some(group), read)).await?;
            if self.tails.edited(group) == found.edited {
                let cold = cold?;
                if aside {
                    self.rereads.keep((group, found.edited), &cold);
                }
                if pauses {
                    self.pause(group, bytes_of(&cold), since.elapsed()).await;
                }
                return self.join(group, found.cold, cold, found.entries, max_bytes);
            }
        }
        Err(Error::Broken { group, index: wanted.start, what: format!("truncated {ATTEMPTS} times during one read") })
    }

    /// A read of entries from the engine, for the log as it was at `edited`. Missing entries are no damage if the log
    /// has been cut or destroyed since then, so the read then returns nothing.
    fn log_read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes: usize,
        edited: u64,
    ) -> impl Fn(&dyn Engine) -> Result<Vec<LogEntry>, Error> + Send + Sync + use<> {
        let tails = self.tails.clone();
        move |engine: &dyn Engine| match read_log(engine, group, range.clone(), bytes) {
            Err(Error::Broken { .. }) if tails.edited(group) != edited || tails.first(group).is_none() => {
                Ok(Vec::new())
            }
            entries => entries,
        }
    }

    /// Pauses if `bytes` complete the next `ASIDE_BYTES`. The pause ends early once this node's leaders have taken half
    /// as many bytes from clients: a reader that is slower than the producers would never catch up. For a reader on a
    /// follower, the growth of its log counts in the same way.
    async fn pause(&self, group: GroupId, bytes: usize, took: Duration) {
        let stats = &self.tails.stats;
        if !stats.read_aside(bytes, ASIDE_BYTES) {
            return;
        }
        let proposed = || stats.proposed_bytes.load(Relaxed);
        let mut now = Instant::now();
        let before = proposed();
        let log_bytes = self.tails.bytes(group);
        let end = now + took.saturating_mul(self.aside_pauses).min(ASIDE_PAUSE_MAX);
        loop {
            now += ASIDE_PAUSE_STEP;
            tokio::time::sleep_until(now).await;
            let grown = self.tails.bytes(group).saturating_sub(log_bytes);
            if now >= end || grown.max(proposed() - before) >= bytes as u64 / 2 {
                return;
            }
        }
    }

    fn join(
        &self,
        group: GroupId,
        range: Range<u64>,
        mut cold: Vec<LogEntry>,
        tail: Vec<LogEntry>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        let bytes = bytes_of(&cold);
        let next = cold.last().map_or(range.start, |entry| entry.index + 1);
        if cold.is_empty() {
            return Err(Error::Broken { group, index: next, what: "a missing entry".into() });
        }
        let cold_count = cold.len();
        if next == range.end {
            let mut left = max_bytes.saturating_sub(bytes);
            cold.extend(tail.into_iter().map_while(|entry| {
                left = left.checked_sub(entry.payload.len())?;
                Some(entry)
            }));
        }
        self.tails.stats.read(cold.len() - cold_count, cold_count);
        Ok(cold)
    }

    /// Index and term of the last entry, `None` for an empty log. Reads the engine only after a deep truncation.
    ///
    /// # Errors
    /// As `entries`.
    pub fn last(&self, group: GroupId) -> Result<Option<(u64, u64)>, Error> {
        for _ in 0..ATTEMPTS {
            let Some(last) = self.tails.last(group) else { return self.tails.check_readable(group).map(|()| None) };
            if let Some(term) = last.term {
                return Ok(Some((last.index, term)));
            }
            let read = self.log_read(group, last.index..last.index + 1, 0, last.edited);
            let entries = self.engine.read(Some(group), read);
            if self.tails.edited(group) == last.edited {
                return match entries?.pop() {
                    Some(entry) => Ok(Some((entry.index, entry.term))),
                    None => Err(Error::Broken { group, index: last.index, what: "a missing entry".into() }),
                };
            }
        }
        Err(Error::Broken { group, index: 0, what: format!("truncated {ATTEMPTS} times during one read") })
    }

    /// Index of the first entry, `None` for an empty log.
    pub fn first(&self, group: GroupId) -> Option<u64> {
        self.tails.first(group)
    }

    /// All rows of a kind, (suffix, value) in suffix order. Blocks on the device: for starts and small tables.
    ///
    /// # Errors
    /// The engine's error.
    pub fn rows(&self, group: GroupId, kind: RowKind) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let found = scan_all(&self.engine, kind, Some(group))?;
        found.into_iter().map(|(key, value)| Ok((keys::parse_meta(&key)?.1, value))).collect()
    }

    /// Like [`Self::rows`], but returns at most `count` rows, from the suffix `from` on. Only an empty result means
    /// that no rows are left. Blocks on the device.
    ///
    /// # Errors
    /// The engine's error.
    pub fn rows_from(
        &self,
        group: GroupId,
        kind: RowKind,
        from: &[u8],
        count: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let from = keys::meta(kind, group, from);
        let limit = ScanLimit { rows: count, ..STEP };
        let found = self.engine.rows(Some(group), from, keys::meta_end(kind, group), limit, false)?;
        found.into_iter().map(|(key, value)| Ok((keys::parse_meta(&key)?.1, value))).collect()
    }

    /// Runs `job` on one of the engine's read threads, where it may call the methods that block on the device.
    ///
    /// # Errors
    /// `Closed` if the job panics, or while the engine shuts down.
    pub async fn on_read_thread<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Reader) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let reader = self.clone();
        self.blocking(move |_| job(&reader)).await
    }

    /// The row of a kind that has one row per group. Blocks on the device.
    ///
    /// # Errors
    /// The engine's error.
    pub fn row(&self, group: GroupId, kind: RowKind) -> Result<Option<Bytes>, Error> {
        self.row_at(group, kind, &[])
    }

    /// The rows of a kind that has one row per group, of all groups. Blocks on the device.
    ///
    /// # Errors
    /// The engine's error.
    pub fn every_row(&self, kind: RowKind) -> Result<Vec<(GroupId, Bytes)>, Error> {
        let found = scan_all(&self.engine, kind, None)?;
        found.into_iter().map(|(key, value)| Ok((keys::parse_meta(&key)?.0, value))).collect()
    }

    /// One row by its suffix. Blocks on the device.
    ///
    /// # Errors
    /// The engine's error.
    pub fn row_at(&self, group: GroupId, kind: RowKind, suffix: &[u8]) -> Result<Option<Bytes>, Error> {
        self.engine.row(group, keys::meta(kind, group, suffix))
    }

    /// Uncompressed bytes of a group's log; after a restart off by at most 2 MiB.
    pub fn group_bytes(&self, group: GroupId) -> u64 {
        self.tails.bytes(group)
    }

    /// Bytes of a group's entries from the first up to and including `index`, as exact as `group_bytes`.
    pub fn group_bytes_upto(&self, group: GroupId, index: u64) -> u64 {
        self.tails.bytes_upto(group, index)
    }

    /// Every group that has a log, a vote, a purge mark or a local row, ascending. Blocks on the device.
    ///
    /// # Errors
    /// The engine's error.
    pub fn groups(&self) -> Result<Vec<GroupId>, Error> {
        let mut groups = self.tails.groups();
        for kind in [RowKind::Vote, RowKind::Purged, RowKind::Local] {
            for (key, _) in scan_all(&self.engine, kind, None)? {
                groups.push(keys::parse_meta(&key)?.0);
            }
        }
        groups.sort_unstable();
        groups.dedup();
        Ok(groups)
    }

    /// The damage that reads have found.
    pub fn damage(&self) -> &Damage {
        &self.engine.damage
    }

    /// Repeats the failed reads of the engine's background work, and those in [`Self::damage`] that are due. Returns
    /// the groups whose damage this call has confirmed. A group whose read succeeds no longer counts as damaged.
    pub async fn recheck_damage(&self) -> Vec<GroupId> {
        for key in self.engine.unchecked().take_suspect_keys() {
            let _shutting_down = self.blocking(move |engine| engine.read_suspect(key)).await;
        }

        let mut confirmed = Vec::new();
        for (group, read) in self.damage().take_due_rechecks() {
            if self.blocking(move |engine| engine.recheck(group, &read)).await.unwrap_or(false) {
                confirmed.push(group);
            }
        }
        confirmed
    }

    /// Bytes in the tail cache.
    pub fn cached_bytes(&self) -> usize {
        self.tails.cached_bytes()
    }

    /// How long the unfinished writes have waited. Never blocks on the device.
    pub fn write_delay(&self) -> WriteDelay {
        self.queue.write_delay()
    }

    /// The counters of this store. Unlike a `Reader`, they do not keep the engine open.
    pub fn stats(&self) -> Arc<Stats> {
        self.queue.stats.clone()
    }

    /// Measures the bytes that the store occupies. This can wait for a hung write.
    ///
    /// # Errors
    /// `Io`, or `Closed` while the engine shuts down.
    pub async fn measure_disk_use(&self) -> Result<DiskUsage, Error> {
        let usage = housekeeping(self.engine.unchecked(), |engine| engine.disk_usage()).await?;
        *self.measured_usage.lock() = usage;
        Ok(usage)
    }

    /// The space left on the device, and the space taken at the last [`Self::measure_disk_use`].
    ///
    /// # Errors
    /// `Io`.
    pub fn disk_usage(&self) -> Result<DiskUsage, Error> {
        let measured = *self.measured_usage.lock();
        Ok(DiskUsage { free: self.disk_free()?, ..measured })
    }

    /// Space left on the device. Costs next to nothing.
    ///
    /// # Errors
    /// `Io`.
    pub fn disk_free(&self) -> Result<u64, Error> {
        self.engine.unchecked().disk_free()
    }

    /// The space that is left once the engine has flushed its completed writes.
    ///
    /// # Errors
    /// `Io`.
    pub fn disk_spare(&self) -> Result<u64, Error> {
        Ok(self.disk_free()?.saturating_sub(self.engine.unchecked().unflushed_bytes()))
    }

    /// See [`Engine::disk_size`].
    ///
    /// # Errors
    /// `Io`.
    pub fn disk_size(&self) -> Result<u64, Error> {
        self.engine.unchecked().disk_size()
    }

    /// See [`Engine::file_system`].
    pub fn file_system(&self) -> Option<u64> {
        self.engine.unchecked().file_system()
    }

    /// Runs a read on the engine's blocking pool.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce(&CheckedEngine) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (send, receive) = oneshot::channel();
        let engine = self.engine.clone();
        // The receiver is gone only if the read was cancelled.
        self.engine.unchecked().run(Box::new(move || drop(send.send(job(engine.as_ref()))))).await;
        receive.await.map_err(|_| Error::Closed(crate::Closed::new("a read panicked, or the engine is shutting down")))
    }
}

fn bytes_of(entries: &[LogEntry]) -> usize {
    entries.iter().map(|entry| entry.payload.len()).sum()
}

/// Reads entries of `range` from the engine, and checks that their indexes are consecutive from its start.
fn read_log(engine: &dyn Engine, group: GroupId, range: Range<u64>, bytes: usize) -> Result<Vec<LogEntry>, Error> {
    let from = keys::log_from(group, range.start);
    let to = keys::log_from(group, range.end);
    let rows = engine.scan(Table::Log, &from, &to, ScanLimit { bytes, rows: usize::MAX }, false)?;
    let mut entries = Vec::with_capacity(rows.len());
    for (expected, (key, value)) in (range.start..).zip(rows) {
        let (_, index, term) = keys::parse_log(&key)?;
        if index != expected {
            let what = if index < expected { "a second entry with another term" } else { "a missing entry" };
            return Err(Error::Broken { group, index: expected.min(index), what: what.into() });
        }
        let payload = compression::decode(value)
            .map_err(|error| Error::Corrupt(format!("entry {index} of group {group}: {error}")))?;
        entries.push(LogEntry { index, term, payload });
    }
    Ok(entries)
}

/// Every row of a kind, of one group or of all groups, read in steps.
fn scan_all(engine: &CheckedEngine, kind: RowKind, group: Option<GroupId>) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut from = keys::meta(kind, group.unwrap_or(GroupId(0)), &[]);
    let to = group.map_or_else(|| keys::kind_end(kind), |group| keys::meta_end(kind, group));
    let mut all = Vec::new();
    loop {
        let step = engine.rows(group, from, to.clone(), STEP, false)?;
        match step.last() {
            None => return Ok(all),
            Some((key, _)) => from = [key, &[0][..]].concat().into(),
        }
        all.extend(step);
    }
}
