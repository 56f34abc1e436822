//! A simulated disk: ordered maps, a journal of unsynced batches, and faults on demand. `SimDisk` outlives its engines,
//! of which one is attached at a time. A crash keeps the synced state and a chosen number of whole batches, as a
//! write-ahead log does.
//! Never uses threads or real time: its committer is a task, and an fsync takes virtual time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use model::GroupId;
use parking_lot::{Mutex, MutexGuard};

use super::{BoxFuture, DiskUsage, Engine, Op, Rows, ScanLimit, Table};
use crate::{Committer, Error, RowKind, keys};

mod read_faults;

pub use read_faults::ReadError;
use read_faults::ReadFaults;

/// Bytes a simulated device has unless told otherwise.
const CAPACITY_BYTES: u64 = 1 << 40;

/// A device. Clones are the same device.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct Tables {
    log: BTreeMap<Bytes, Bytes>,
    meta: BTreeMap<Bytes, Bytes>,
    /// Batches that ever became durable; kept in `durable` only.
    batches: u64,
}

struct State {
    /// What the engine sees.
    live: Tables,
    /// What survives any crash.
    durable: Tables,
    /// Batches in `live` and not in `durable`, in write order.
    journal: Vec<Vec<Op>>,
    /// Bytes of `live`.
    used: u64,
    capacity: u64,
    /// Counts the operations of all writes.
    operations: u64,
    fsync: (Duration, Duration),
    read_max: Duration,
    random: u64,
    faults: Faults,
    /// The copy that `SimDisk::backup` made.
    backup: Option<Tables>,
    /// Counts opens and crashes. An engine of an earlier generation is detached.
    generation: u64,
    /// The value of `Engine::place`. It changes when the contents are replaced.
    place: u64,
}

/// The active and the planned faults.
#[derive(Default)]
struct Faults {
    fail_write: bool,
    fail_sync: bool,
    /// A sync of this engine failed: the system has forgotten that those pages are not on the device, and every later
    /// sync succeeds and makes nothing durable ("fsyncgate").
    forgot: bool,
    /// The shortest duration of a sync.
    sync_min: Duration,
    reads: ReadFaults,
    /// Synced entries are missing from the ends of the logs.
    cut_off: bool,
    /// See [`SimDisk::set_reclaimable`].
    reclaimable: u64,
    is_reclaiming: bool,
}

impl SimDisk {
    /// An empty device. `seed` decides the durations of fsyncs, which are zero until `set_fsync`.
    pub fn new(seed: u64) -> Self {
        let state = State {
            live: Tables::default(),
            durable: Tables::default(),
            journal: Vec::new(),
            used: 0,
            capacity: CAPACITY_BYTES,
            operations: 0,
            fsync: (Duration::ZERO, Duration::ZERO),
            read_max: Duration::ZERO,
            random: seed,
            faults: Faults::default(),
            backup: None,
            generation: 0,
            place: 1,
        };
        SimDisk { state: Arc::new(Mutex::new(state)) }
    }

    /// Attaches a new engine and detaches the previous one. As after a process crash, all writes stay, synced or not.
    pub fn open(&self) -> Arc<SimEngine> {
        let mut state = self.state.lock();
        state.generation += 1;
        state.faults.forgot = false;
        state.faults.reads.end_transient_errors();
        Arc::new(SimEngine { disk: self.clone(), generation: state.generation })
    }

    /// Power failure: the first `keep` unsynced batches survive, the rest is gone, the attached engine is cut off.
    /// Clears planned errors. Returns how many batches were lost.
    pub fn crash(&self, keep: usize) -> usize {
        let mut state = self.state.lock();
        state.generation += 1;
        state.faults.fail_write = false;
        state.faults.fail_sync = false;
        state.faults.forgot = false;
        let lost = state.journal.len().saturating_sub(keep);
        state.journal.truncate(keep);
        state.settle();
        state.live = state.durable.copy();
        state.used = state.live.bytes();
        lost
    }

    /// How many batches a crash could lose now.
    pub fn unsynced(&self) -> usize {
        self.state.lock().journal.len()
    }

    /// How many entries and rows were ever written or deleted.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Each fsync takes a time between the two, chosen by the seed.
    pub fn set_fsync(&self, min: Duration, max: Duration) {
        self.state.lock().fsync = (min, max.max(min));
    }

    /// Delays each read by a seeded time of up to `max`, both before and after it accesses the tables.
    pub fn set_read(&self, max: Duration) {
        self.state.lock().read_max = max;
    }

    /// The device holds this many bytes: a write beyond fails with `Full`.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity = bytes;
    }

    /// The next write fails and leaves nothing.
    pub fn fail_next_write(&self) {
        self.state.lock().faults.fail_write = true;
    }

    /// The next sync fails; what it should have synced stays at risk.
    pub fn fail_next_sync(&self) {
        self.state.lock().faults.fail_sync = true;
    }

    /// Makes every sync take at least `least`; zero ends the fault.
    pub fn set_sync_min(&self, least: Duration) {
        self.state.lock().faults.sync_min = least;
    }

    /// Sets the capacity so that `bytes` are free.
    pub fn set_free(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.capacity = state.used.saturating_add(bytes);
    }

    /// The free space, without opening the device.
    pub fn free_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.capacity.saturating_sub(state.used)
    }

    /// Reports `bytes` of deleted data in addition to the stored rows, and whether a rewrite is freeing them. The free
    /// space does not change. A simulated disk otherwise frees deleted data at once.
    pub fn set_reclaimable(&self, bytes: u64, is_reclaiming: bool) {
        let mut state = self.state.lock();
        state.faults.reclaimable = bytes;
        state.faults.is_reclaiming = is_reclaiming;
    }

    /// Restores the default capacity.
    pub fn free(&self) {
        self.state.lock().capacity = CAPACITY_BYTES;
    }

    /// Cuts off up to `entries` entries at the end of every log, synced or not. Returns how many are gone.
    pub fn cut_off(&self, entries: usize) -> usize {
        let mut state = self.state.lock();
        let mut last = BTreeMap::<GroupId, Vec<Bytes>>::new();
        for key in state.durable.log.keys().rev() {
            let Ok((group, _, _)) = keys::parse_log(key) else { continue };
            let keys = last.entry(group).or_default();
            if keys.len() < entries {
                keys.push(key.clone());
            }
        }
        let gone: Vec<Bytes> = last.into_values().flatten().collect();
        let mut kept = state.durable.copy();
        gone.iter().for_each(|key| drop(kept.log.remove(key)));
        state.replace(kept);
        state.faults.cut_off = !gone.is_empty();
        gone.len()
    }

    /// Whether synced entries are missing. The RocksDB engine detects this with its `SYNCED` file.
    pub fn is_cut_off(&self) -> bool {
        self.state.lock().faults.cut_off
    }

    /// Replaces the device with an empty one.
    pub fn wipe(&self) {
        self.state.lock().replace(Tables::default());
    }

    /// What `Engine::synced` says, without opening the device.
    pub fn synced(&self) -> u64 {
        self.state.lock().durable.batches
    }

    /// Saves a copy of the durable state.
    pub fn backup(&self) {
        let mut state = self.state.lock();
        state.backup = Some(state.durable.copy());
    }

    /// Another device with the durable state of this one, like a volume that is created from a snapshot.
    pub fn copy(&self, seed: u64) -> Self {
        let copy = Self::new(seed);
        let contents = self.state.lock().durable.copy();
        copy.state.lock().replace(contents);
        copy
    }

    /// Replaces the contents with the backup. Returns false if there is none.
    pub fn restore(&self) -> bool {
        let mut state = self.state.lock();
        let Some(copy) = state.backup.as_ref().map(Tables::copy) else { return false };
        state.replace(copy);
        true
    }

    /// Like `restore`, but keeps `Engine::place`, as rolling back a whole volume does.
    pub fn roll_back(&self) -> bool {
        let place = self.state.lock().place;
        let restored = self.restore();
        self.state.lock().place = place;
        restored
    }

    /// Makes `Engine::place` return 0, like a file system without creation times.
    pub fn hide_place(&self) {
        self.state.lock().place = 0;
    }

    /// Flips one bit of a log entry, in the live and the durable table. Returns false if there is no such entry.
    pub fn corrupt(&self, group: GroupId, index: u64, byte: usize) -> bool {
        let mut state = self.state.lock();
        let from = keys::log_from(group, index);
        let to = keys::log_from(group, index + 1);
        let State { live, durable, .. } = &mut *state;
        let mut found = false;
        for (_, value) in live.log.range_mut(from.clone()..to.clone()).chain(durable.log.range_mut(from..to)) {
            let mut bytes = BytesMut::from(&value[..]);
            let at = byte % bytes.len().max(1);
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1;
                found = true;
            }
            *value = bytes.freeze();
        }
        found
    }

    /// Term and stored bytes of a log entry if a crash now could not lose it.
    pub fn durable(&self, group: GroupId, index: u64) -> Option<(u64, Bytes)> {
        self.state.lock().durable.entry(group, index)
    }

    /// Term and stored bytes of a log entry as it was last written, synced or not.
    pub fn written(&self, group: GroupId, index: u64) -> Option<(u64, Bytes)> {
        self.state.lock().live.entry(group, index)
    }

    /// The last durable entry of a log: index and term.
    pub fn durable_last(&self, group: GroupId) -> Option<(u64, u64)> {
        let state = self.state.lock();
        let (key, _) = state.durable.log.range(keys::log_from(group, 0)..keys::log_end(group)).next_back()?;
        keys::parse_log(key).ok().map(|(_, index, term)| (index, term))
    }

    /// A row that a crash now could not lose.
    pub fn durable_row(&self, group: GroupId, kind: RowKind) -> Option<Bytes> {
        self.state.lock().durable.meta.get(&keys::meta(kind, group, &[])).cloned()
    }

    /// The values of all rows of a kind that a crash now could not lose.
    pub fn durable_rows(&self, group: GroupId, kind: RowKind) -> Vec<Bytes> {
        let rows = keys::meta(kind, group, &[])..keys::meta_end(kind, group);
        self.state.lock().durable.meta.range(rows).map(|(_, value)| value.clone()).collect()
    }

    /// A row as it was last written, synced or not.
    pub fn written_row(&self, group: GroupId, kind: RowKind) -> Option<Bytes> {
        self.state.lock().live.meta.get(&keys::meta(kind, group, &[])).cloned()
    }

    /// The number of a group's derived rows, synced or not.
    pub fn derived_rows(&self, group: GroupId) -> usize {
        self.state.lock().live.meta.range(keys::derived(group, &[])..keys::derived_end(group)).count()
    }
}

impl State {
    /// Everything in the journal becomes durable.
    fn settle(&mut self) {
        let journal = std::mem::take(&mut self.journal);
        self.durable.batches += journal.len() as u64;
        for op in journal.into_iter().flatten() {
            self.durable.apply(&op);
        }
    }

    /// Makes `tables` the durable contents, and detaches the engine.
    fn replace(&mut self, tables: Tables) {
        self.generation += 1;
        self.place += 1;
        self.journal.clear();
        self.faults = Faults { sync_min: self.faults.sync_min, ..Faults::default() };
        self.live = tables.copy();
        self.durable = tables;
        self.used = self.live.bytes();
    }

    /// The next number of splitmix64.
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn fsync_time(&mut self) -> Duration {
        let (min, max) = self.fsync;
        self.time(min, max).max(self.faults.sync_min)
    }

    fn time(&mut self, min: Duration, max: Duration) -> Duration {
        match u64::try_from((max - min).as_micros()).unwrap_or(u64::MAX) {
            0 => min,
            spread => min + Duration::from_micros(self.next_random() % (spread + 1)),
        }
    }
}

impl Tables {
    fn table(&self, table: Table) -> &BTreeMap<Bytes, Bytes> {
        match table {
            Table::Log => &self.log,
            Table::Meta => &self.meta,
        }
    }

    fn table_mut(&mut self, table: Table) -> &mut BTreeMap<Bytes, Bytes> {
        match table {
            Table::Log => &mut self.log,
            Table::Meta => &mut self.meta,
        }
    }

    /// Applies one operation and returns (bytes added, bytes removed).
    fn apply(&mut self, op: &Op) -> (u64, u64) {
        match op {
            Op::Put { table, key, parts } => {
                let value = concat(parts);
                let added = row_bytes(key, &value);
                let old = self.table_mut(*table).insert(key.clone(), value);
                (added, old.map_or(0, |old| row_bytes(key, &old)))
            }
            Op::Delete { table, key } => {
                let old = self.table_mut(*table).remove(key);
                (0, old.map_or(0, |old| row_bytes(key, &old)))
            }
            Op::DeleteRange { from, to, .. } if from >= to => (0, 0),
            Op::DeleteRange { table, from, to } => {
                let rows = self.table_mut(*table);
                let mut removed = rows.split_off(from);
                rows.append(&mut removed.split_off(to));
                (0, removed.iter().map(|(key, value)| row_bytes(key, value)).sum())
            }
        }
    }

    fn entry(&self, group: GroupId, index: u64) -> Option<(u64, Bytes)> {
        let range = keys::log_from(group, index)..keys::log_from(group, index.checked_add(1)?);
        let (key, value) = self.log.range(range).next()?;
        Some((keys::parse_log(key).ok()?.2, value.clone()))
    }

    fn copy(&self) -> Self {
        Tables { log: self.log.clone(), meta: self.meta.clone(), batches: self.batches }
    }

    fn bytes(&self) -> u64 {
        self.log.iter().chain(&self.meta).map(|(key, value)| row_bytes(key, value)).sum()
    }
}

fn row_bytes(key: &Bytes, value: &Bytes) -> u64 {
    (key.len() + value.len()) as u64
}

/// One slice per value, so that the live and the durable table share it.
fn join_parts(op: Op) -> Op {
    match op {
        Op::Put { table, key, parts } => Op::Put { table, key, parts: vec![concat(&parts)] },
        other => other,
    }
}

fn concat(parts: &[Bytes]) -> Bytes {
    match parts {
        [one] => one.clone(),
        parts => parts.concat().into(),
    }
}

/// An engine on a `SimDisk`.
pub struct SimEngine {
    disk: SimDisk,
    generation: u64,
}

impl SimEngine {
    /// The device, if this engine is still attached to it.
    fn attached(&self) -> Result<MutexGuard<'_, State>, Error> {
        let state = self.disk.state.lock();
        match state.generation == self.generation {
            true => Ok(state),
            false => Err(Error::Io("the process that opened this disk is gone".into())),
        }
    }

    async fn commit(&self, ops: &[Op], sync: bool) -> Result<(), Error> {
        self.write(ops, false)?;
        if !sync {
            return Ok(());
        }
        let time = self.attached()?.fsync_time();
        pass(time).await;
        self.sync()
    }
}

/// Sleeps, but does not yield for a zero duration.
async fn pass(time: Duration) {
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

impl Engine for SimEngine {
    fn write(&self, ops: &[Op], sync: bool) -> Result<(), Error> {
        let mut state = self.attached()?;
        if std::mem::take(&mut state.faults.fail_write) {
            return Err(Error::Io("injected write error".into()));
        }
        let puts = ops.iter().map(|op| match op {
            Op::Put { key, parts, .. } => (key.len() + parts.iter().map(Bytes::len).sum::<usize>()) as u64,
            _ => 0,
        });
        let needed = state.used + puts.sum::<u64>();
        if needed > state.capacity {
            return Err(Error::Full(format!("{needed} bytes needed, the device has {}", state.capacity)));
        }
        let ops: Vec<Op> = ops.iter().cloned().map(join_parts).collect();
        for op in &ops {
            state.faults.reads.note_write(op);
            let (added, removed) = state.live.apply(op);
            state.used = state.used + added - removed;
        }
        state.operations += ops.len() as u64;
        state.journal.push(ops);
        drop(state);
        if sync { self.sync() } else { Ok(()) }
    }

    fn sync(&self) -> Result<(), Error> {
        let mut state = self.attached()?;
        if std::mem::take(&mut state.faults.fail_sync) {
            state.faults.forgot = true;
            return Err(Error::Io("injected sync error".into()));
        }
        if !state.faults.forgot {
            state.settle();
        }
        Ok(())
    }

    fn synced(&self) -> u64 {
        self.disk.state.lock().durable.batches
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut state = self.attached()?;
        state.faults.reads.check(table, |bad| bad[..] == *key)?;
        Ok(state.live.table(table).get(key).cloned())
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: ScanLimit, reverse: bool) -> Result<Rows, Error> {
        if from >= to {
            return Ok(Rows::new());
        }
        let mut state = self.attached()?;
        let State { live, faults, .. } = &mut *state;
        let range =
            live.table(table).range::<[u8], _>((std::ops::Bound::Included(from), std::ops::Bound::Excluded(to)));
        let rows: &mut dyn Iterator<Item = (&Bytes, &Bytes)> = if reverse { &mut range.rev() } else { &mut { range } };
        let rows = limit.take(table, rows.map(|(key, value)| (key.clone(), value.clone())));
        faults.reads.check(table, |bad| rows.iter().any(|(key, _)| key == bad))?;
        Ok(rows)
    }

    fn check_device(&self) -> Result<(), Error> {
        self.disk.state.lock().faults.reads.check_device()
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        let mut state = self.disk.state.lock();
        let max = state.read_max;
        let times = [(); 2].map(|()| state.time(Duration::ZERO, max));
        Box::pin(async move {
            pass(times[0]).await;
            job();
            pass(times[1]).await;
        })
    }

    fn place(&self) -> u64 {
        self.disk.state.lock().place
    }

    fn drive(self: Arc<Self>, mut committer: Committer) {
        tokio::spawn(async move {
            while let Some(batch) = committer.next_batch().await {
                let started = tokio::time::Instant::now();
                let result = self.commit(&batch.ops, batch.sync).await;
                committer.finish(batch, result, started.elapsed());
            }
        });
    }

    fn reclaim(&self, _table: Table, _from: Bytes, _to: Bytes) {}

    fn disk_usage(&self) -> Result<DiskUsage, Error> {
        let state = self.attached()?;
        let Faults { reclaimable, is_reclaiming, .. } = state.faults;
        let free = state.capacity.saturating_sub(state.used);
        Ok(DiskUsage { used: state.used + reclaimable, free, reclaimable, is_reclaiming })
    }
}
