//! The simulated disks: one per node, outliving its crashes. A power loss keeps all synced writes, and a prefix of the
//! unsynced ones that the seed chooses.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::{GroupId, ReplicaId};
use node_base::config;
use node_base::platform::EngineFactory;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use storage::RowKind;
use storage::engine::sim::SimDisk;

/// Below the node's reserve, but enough for the writes that it still accepts.
const LITTLE_SPACE: u64 = 128 << 20;
/// So little that writes fail.
const NO_SPACE: u64 = 16 << 10;

/// Reads take time, so that a log can change during one.
const READ_MAX: Duration = Duration::from_millis(3);

/// All disks of a run. Clones are the same disks.
#[derive(Clone)]
pub struct Disks {
    disks: Vec<SimDisk>,
    rng: Arc<Mutex<SmallRng>>,
}

/// Replicas may store the same entry in different forms, so the checkers compare uncompressed bytes.
/// An entry with a flipped bit is returned as it is stored, and so differs from the committed entry.
pub fn decompressed(entry: (u64, Bytes)) -> (u64, Bytes) {
    let (term, stored) = entry;
    (term, storage::compression::decompress(stored.clone()).unwrap_or(stored))
}

/// Gives `disk` the times of its reads and fsyncs.
pub fn with_latency(disk: SimDisk, rng: &mut SmallRng) -> SimDisk {
    let slowest = rng.random_range(2..25);
    disk.set_fsync(Duration::from_micros(300), Duration::from_millis(slowest));
    disk.set_read(READ_MAX);
    disk
}

/// The factory through which a node opens `disk`.
pub fn factory(disk: &SimDisk) -> Arc<dyn EngineFactory> {
    Arc::new(Factory(disk.clone()))
}

impl Disks {
    /// `nodes` empty disks with fsync times of their own.
    pub fn new(nodes: u32, rng: &mut SmallRng) -> Self {
        let disks = (0..nodes).map(|_| with_latency(SimDisk::new(rng.random()), rng));
        Self { disks: disks.collect(), rng: Arc::new(Mutex::new(SmallRng::seed_from_u64(rng.random()))) }
    }

    /// Power failure of `node`: returns how many unsynced writes were lost.
    pub fn crash(&self, node: u32) -> usize {
        let disk = self.of_node(node);
        disk.crash(self.dice(disk.unsynced() + 1))
    }

    /// Syncs of `node` take at least so long; zero ends it.
    pub fn slow(&self, node: u32, sync: Duration) {
        self.of_node(node).set_sync_min(sync);
    }

    /// Syncs and reads of `node` take no time.
    pub fn remove_latency(&self, node: u32) {
        self.of_node(node).set_fsync(Duration::ZERO, Duration::ZERO);
        self.of_node(node).set_read(Duration::ZERO);
    }

    /// Fills or frees the disk. Three times in four enough space is left for the node to reject writes by itself.
    pub fn full(&self, node: u32, full: bool) {
        let disk = self.of_node(node);
        match full {
            true if self.dice(4) == 0 => disk.set_free(NO_SPACE),
            true => disk.set_free(LITTLE_SPACE),
            false => disk.free(),
        }
    }

    /// The next sync of `node` fails.
    pub fn fail_sync(&self, node: u32) {
        self.of_node(node).fail_next_sync();
    }

    /// Flips a bit in a durable log entry. Returns the entry's group and index, or `None` if the disk has no entry.
    pub fn rot(&self, node: u32) -> Option<(GroupId, u64)> {
        self.of_node(node).rot()
    }

    /// Truncates the logs of `node`. Returns the number of entries lost.
    pub fn cut_off(&self, node: u32) -> usize {
        self.of_node(node).cut_off(1 + self.dice(4))
    }

    /// Empties the disk of `node`.
    pub fn wipe(&self, node: u32) {
        self.of_node(node).wipe();
    }

    /// Saves a copy of the durable content of the disk.
    pub fn backup(&self, node: u32) {
        self.of_node(node).backup();
    }

    /// Restores the backup. Returns false if there is none.
    pub fn restore(&self, node: u32) -> bool {
        self.of_node(node).restore()
    }

    /// Like `restore`, for the whole device, so that the node cannot tell that it is a copy.
    pub fn roll_back(&self, node: u32) -> bool {
        self.of_node(node).roll_back()
    }

    fn of_node(&self, node: u32) -> &SimDisk {
        &self.disks[node as usize - 1]
    }

    fn dice(&self, sides: usize) -> usize {
        self.rng.lock().random_range(0..sides)
    }

    /// Term and uncompressed bytes of an entry that `node` can not lose any more.
    pub fn durable(&self, node: u32, group: GroupId, index: u64) -> Option<(u64, Bytes)> {
        self.disk(node)?.durable(group, index).map(decompressed)
    }

    /// Term and uncompressed bytes of an entry that `node` wrote last, synced or not.
    pub fn written(&self, node: u32, group: GroupId, index: u64) -> Option<(u64, Bytes)> {
        self.disk(node)?.written(group, index).map(decompressed)
    }

    /// The term in which `node` has durably voted last, or that it has durably seen.
    pub fn durable_term(&self, node: u32, group: GroupId) -> Option<u64> {
        raft::voted_term(&self.disk(node)?.durable_row(group, RowKind::Vote)?).ok()
    }

    /// The last entry that `node` has durably purged.
    pub fn purged(&self, node: u32, group: GroupId) -> Option<u64> {
        raft::purged_index(&self.disk(node)?.durable_row(group, RowKind::Purged)?).ok()
    }

    /// The sync position of the disk of `node`.
    pub fn synced(&self, node: u32) -> u64 {
        self.of_node(node).synced()
    }

    /// The format of the directory of `node`, 0 while it is empty.
    pub fn format(&self, node: u32) -> u32 {
        let row = self.disk(node).and_then(|disk| disk.written_row(GroupId(0), RowKind::Identity));
        row.and_then(|row| row.first_chunk().copied()).map_or(0, u32::from_be_bytes)
    }

    /// Whether the disk of its node durably holds anything of `replica` of `group`.
    pub fn holds_replica(&self, replica: ReplicaId, group: GroupId) -> bool {
        let node = replica.node().0;
        let row = self.disk(node).and_then(|disk| disk.durable_row(group, RowKind::Local));
        row.is_some_and(|row| raft::owner(&row).ok() == Some(replica)) && self.holds(node, group)
    }

    /// Whether the disk of `node` durably holds anything of `group`.
    pub fn holds(&self, node: u32, group: GroupId) -> bool {
        let purged = || self.disk(node).is_some_and(|disk| disk.durable_row(group, RowKind::Purged).is_some());
        self.disk(node).is_some_and(|disk| disk.durable_last(group).is_some()) || purged()
    }

    /// The last entry that `node` has purged, synced or not.
    pub fn purged_last(&self, node: u32, group: GroupId) -> Option<u64> {
        raft::purged_index(&self.disk(node)?.written_row(group, RowKind::Purged)?).ok()
    }

    fn disk(&self, node: u32) -> Option<&SimDisk> {
        self.disks.get(node.checked_sub(1)? as usize)
    }

    /// The factory through which `node` opens its disk.
    pub fn of(&self, node: u32) -> Arc<dyn EngineFactory> {
        factory(self.of_node(node))
    }
}

struct Factory(SimDisk);

impl EngineFactory for Factory {
    fn open(&self, _data: &Path, _options: &config::Storage) -> Result<Arc<dyn storage::Engine>, storage::Error> {
        match self.0.is_cut_off() {
            true => Err(storage::Error::Corrupt("the log ends before what was synced".to_owned())),
            false => Ok(self.0.open()),
        }
    }
}
