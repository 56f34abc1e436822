//! The settings that describe how much of its machine a node uses, and that are not part of `Config`.
//! The defaults in this file are fixed. `load::fit` replaces them with values that suit the machine.

use std::num::NonZeroU32;

use super::units::ByteSize;

/// The cores and the memory that a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine {
    pub cores: u32,
    /// `None` if the operating system does not report its memory.
    pub memory: Option<MachineMemory>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineMemory {
    pub bytes: u64,
    /// Whether `bytes` comes from a cgroup or a setting. Otherwise it is RAM that other programs may need too.
    pub is_limit: bool,
}

impl Machine {
    /// The share of each of `nodes` nodes that run on this machine.
    pub fn divided_among(self, nodes: NonZeroU32) -> Self {
        let share = |memory: MachineMemory| MachineMemory { bytes: memory.bytes / u64::from(nodes.get()), ..memory };
        Self { cores: self.cores.div_ceil(nodes.get()), memory: self.memory.map(share) }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Resources {
    /// The setting `limits.memory_bytes`.
    pub memory: Option<ByteSize>,
    pub engine: EngineTuning,
    /// Derived from the memory. It has no setting of its own.
    pub buffers: BufferScale,
}

/// The threads and rates of the storage engine.
#[derive(Clone, Copy, Debug)]
pub struct EngineTuning {
    pub read_threads: u32,
    /// The number of concurrent flushes and compactions.
    pub background_jobs: u32,
    /// 0 means no limit.
    pub flush_bytes_per_second: u64,
    /// Divides the sizes of files, so that a test reaches the file count of a large node with little data.
    pub size_divisor: u32,
}

impl Default for EngineTuning {
    fn default() -> Self {
        Self { read_threads: 2, background_jobs: 2, flush_bytes_per_second: 256 << 20, size_divisor: 1 }
    }
}

/// `limits.append_bytes` decides which writes a node accepts, so it never shrinks. A node with little memory shrinks
/// only the buffer whose size is derived from the setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BufferScale {
    /// Applies to the entries that a leader queues for its own disk.
    pub disk_queue: Percent,
}

/// A fraction of up to 100%, which is the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Percent(pub usize);

impl Percent {
    pub fn of(self, amount: usize) -> usize {
        amount.saturating_mul(self.0) / 100
    }
}

impl Default for Percent {
    fn default() -> Self {
        Self(100)
    }
}
