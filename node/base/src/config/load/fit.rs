//! Derives the defaults of threads, caches and buffers from the cores and the memory of a node (ADR 042).
//! Invariants: an explicit setting is never changed, and a limit above which the node rejects writes never shrinks.

use super::{Loaded, Source};
use crate::config::resources::{Machine, MachineMemory, Percent};
use crate::config::{Limits, Storage, keys};

const MIB: u64 = 1 << 20;
/// The buffers have their smallest sizes with this much memory, and their full sizes from `MEMORY_BYTES_FULL` on.
pub const MEMORY_BYTES_MIN: u64 = 512 * MIB;
const MEMORY_BYTES_FULL: u64 = 2_048 * MIB;
/// The memory that the process and the clients' shares of the budget need on the smallest node.
const BASE_BYTES: u64 = 256 * MIB;
/// `limits.request_memory_bytes` grows by 1/`REQUEST_MEMORY_PART` of the memory above `MEMORY_BYTES_MIN`. It ends at
/// what one log may have in flight, so that producers wait and are not rejected.
const REQUEST_MEMORY_PART: u64 = 12;
/// Every thread has a stack and keeps freed memory, so a small container on a large host must not use all cores.
const MEMORY_BYTES_PER_CORE: u64 = 128 * MIB;
/// Each of the two caches takes 1/`CACHE_PART` of the memory.
const CACHE_PART: u64 = 32;
const CACHE_BYTES_MAX_WITHOUT_LIMIT: u64 = 256 * MIB;
/// The highest value that the settings of the caches allow.
const CACHE_BYTES_MAX: u64 = 64 << 30;
const FLUSH_BYTES_PER_SECOND_PER_CORE: u64 = 128 * MIB;

/// The settings whose defaults depend on the machine.
pub(super) const AUTOMATIC: [&str; 10] = [
    "runtime.workers",
    "storage.read_threads",
    "storage.background_jobs",
    "storage.flush_bytes_per_second",
    "limits.tail_cache_bytes",
    "storage.block_cache_bytes",
    "storage.memtable_bytes",
    "storage.compaction_memory",
    "limits.peer_append_bytes",
    "limits.request_memory_bytes",
];

impl Loaded {
    /// Fits the settings that are not explicit to `detected`. Returns the machine with `limits.memory_bytes` applied.
    pub fn fit_to(&mut self, detected: Machine) -> Machine {
        let machine = Machine { memory: self.configured_memory().or(detected.memory), ..detected };
        let mut cores = machine.cores;
        if let Some(memory) = machine.memory {
            self.fit_buffers(memory);
            cores = cores.min(u32::try_from(memory.bytes / MEMORY_BYTES_PER_CORE).unwrap_or(u32::MAX));
        }
        self.fit_threads(cores.max(2));
        machine
    }

    /// The effective values of the settings that depend on the machine, for the log.
    pub fn describe_fit(&self) -> String {
        let describe = |key: &keys::Key| {
            let value = (key.show)(&self.settings);
            let note = if self.source(key.name) == Source::Default { "" } else { " (explicit)" };
            format!("{} = {}{note}", key.name, value.trim_matches('"'))
        };
        AUTOMATIC.into_iter().filter_map(keys::find).map(describe).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn configured_memory(&self) -> Option<MachineMemory> {
        let size = self.settings.resources.memory.filter(|size| size.0 > 0)?;
        Some(MachineMemory { bytes: size.0, is_limit: true })
    }

    fn fit_threads(&mut self, cores: u32) {
        let engine = &mut self.settings.resources.engine;
        for (key, threads, fitted) in [
            ("runtime.workers", &mut self.settings.workers, cores.min(16)),
            ("storage.read_threads", &mut engine.read_threads, cores.min(32)),
            ("storage.background_jobs", &mut engine.background_jobs, (cores / 2).clamp(2, 8)),
        ] {
            if !self.origin.contains_key(key) {
                *threads = fitted;
            }
        }
        if !self.origin.contains_key("storage.flush_bytes_per_second") {
            engine.flush_bytes_per_second = u64::from(cores) * FLUSH_BYTES_PER_SECOND_PER_CORE;
        }
    }

    pub(super) fn fit_buffers(&mut self, memory: MachineMemory) {
        let cache_max = if memory.is_limit { CACHE_BYTES_MAX } else { CACHE_BYTES_MAX_WITHOUT_LIMIT };
        let cache = (memory.bytes.max(MEMORY_BYTES_MIN) / CACHE_PART).min(cache_max) as usize;
        let bytes = memory.bytes.clamp(MEMORY_BYTES_MIN, MEMORY_BYTES_FULL);
        let scale = percent(bytes, MEMORY_BYTES_FULL);
        // The memtables shrink faster than the memory, to make room for what cannot shrink.
        let memtable_scale = percent(bytes - BASE_BYTES, MEMORY_BYTES_FULL - BASE_BYTES);
        let request_growth = ((bytes - MEMORY_BYTES_MIN) / REQUEST_MEMORY_PART) as usize;
        let request_memory = Limits::default().request_memory_bytes + request_growth;

        let limits = &mut self.settings.node.limits;
        let storage = &mut self.settings.node.storage;
        let full = Storage::default();
        for (key, size, fitted) in [
            ("limits.tail_cache_bytes", &mut limits.tail_cache_bytes, cache),
            ("storage.block_cache_bytes", &mut storage.block_cache_bytes, cache),
            ("storage.memtable_bytes", &mut storage.memtable_bytes, memtable_scale.of(full.memtable_bytes)),
            ("storage.compaction_memory", &mut storage.compaction_memory, scale.of(full.compaction_memory)),
            ("limits.peer_append_bytes", &mut limits.peer_append_bytes, scale.of(Limits::default().peer_append_bytes)),
            ("limits.request_memory_bytes", &mut limits.request_memory_bytes, request_memory),
        ] {
            if !self.origin.contains_key(key) {
                *size = fitted - fitted % MIB as usize;
            }
        }

        if !self.origin.contains_key("limits.append_bytes") {
            self.settings.resources.buffers.disk_queue = scale;
        }
    }
}

fn percent(part: u64, whole: u64) -> Percent {
    Percent((part * 100 / whole) as usize)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::config::Config;
    use crate::config::load::{Sources, check, load};
    use crate::config::resources::BufferScale;
    use crate::memory::{Memory, Share};

    fn machine(cores: u32, mib: u64, is_limit: bool) -> Machine {
        Machine { cores, memory: Some(MachineMemory { bytes: mib * MIB, is_limit }) }
    }

    fn with(assignments: &[&str]) -> Loaded {
        let assignments = assignments.iter().map(ToString::to_string).collect();
        load(&Sources { assignments, ..Sources::default() }).unwrap()
    }

    fn fitted(machine: Machine, assignments: &[&str]) -> Loaded {
        let mut loaded = with(assignments);
        loaded.fit_to(machine);
        loaded
    }

    /// The values of `AUTOMATIC`, with sizes in MiB unless they have a unit.
    fn values(loaded: &Loaded) -> String {
        let shown = AUTOMATIC.map(|name| (keys::find(name).unwrap().show)(&loaded.settings));
        shown.join(", ").replace('"', "").replace(" MiB", "")
    }

    #[test]
    fn defaults_follow_the_cores_and_the_memory() {
        let shared = machine(12, 3_072, false).divided_among(NonZeroU32::new(3).unwrap());
        for (machine, expected) in [
            (machine(1, 100, true), "2, 2, 2, 256, 16, 16, 8, 8, 16, 64"),
            (machine(64, 512, true), "4, 4, 2, 512, 16, 16, 8, 8, 16, 64"),
            (shared, "4, 4, 2, 512, 32, 32, 26, 16, 32, 106"),
            (machine(2, 2_048, true), "2, 2, 2, 256, 64, 64, 64, 32, 64, 192"),
            (machine(64, 65_536, true), "16, 32, 8, 8 GiB, 2 GiB, 2 GiB, 64, 32, 64, 192"),
            (machine(8, 65_536, false), "8, 8, 4, 1 GiB, 256, 256, 64, 32, 64, 192"),
            (Machine { cores: 8, memory: None }, "8, 8, 4, 1 GiB, 64, 32, 64, 32, 64, 64"),
        ] {
            assert_eq!(values(&fitted(machine, &[])), expected, "{machine:?}");
        }
    }

    #[test]
    fn without_a_machine_only_the_memory_setting_changes_the_defaults() {
        assert_eq!(values(&with(&[])), "2, 2, 2, 256, 64, 32, 64, 32, 64, 64");
        assert_eq!(values(&with(&["limits.memory_bytes=512MiB"])), "2, 2, 2, 256, 16, 16, 8, 8, 16, 64");
    }

    #[test]
    fn explicit_settings_win_even_if_they_equal_the_fixed_defaults() {
        let fixed = with(&[]);
        let file = Some(("node.toml".to_owned(), fixed.print()));
        let mut explicit = load(&Sources { file, ..Sources::default() }).unwrap();
        explicit.fit_to(machine(64, 768, true));
        assert_eq!(values(&explicit), values(&fixed));
        assert_eq!(explicit.settings.resources.buffers, BufferScale::default());

        let loaded = fitted(machine(64, 65_536, false), &["limits.memory_bytes=512MiB", "runtime.workers=9"]);
        assert_eq!(values(&loaded), "9, 4, 2, 512, 16, 16, 8, 8, 16, 64");
        assert!(loaded.describe_fit().starts_with("runtime.workers = 9 (explicit), storage.read_threads = 4, "));
    }

    #[test]
    fn every_machine_gets_valid_settings_that_reject_no_more_writes() {
        let accepted = |limits: &Limits| [limits.request_bytes_max, limits.append_bytes];
        let fixed = Limits::default();
        for mib in [0, 1, 511, 777, 1 << 20, u64::MAX / MIB] {
            let loaded = fitted(machine(1_000, mib, true), &[]);
            assert!(check::check(&loaded).is_empty(), "{mib} MiB");
            let limits = &loaded.settings.node.limits;
            assert_eq!(accepted(limits), accepted(&fixed));
            assert!((fixed.request_memory_bytes..=3 * fixed.append_bytes).contains(&limits.request_memory_bytes));
        }
    }

    /// The rows are those of the table in docs/operate/sizing.md.
    #[test]
    fn the_buffers_leave_an_eighth_of_the_memory_to_the_process() {
        for mib in (512..=4_096).step_by(32) {
            let settings = fitted(machine(2, mib, true), &[]).settings;
            let Config { limits, storage, .. } = settings.node;
            let scale = settings.resources.buffers;
            let memory = Memory::new(&limits);
            // The share of the appends counts bytes that the other shares count too.
            let shares = Share::ALL.into_iter().filter(|share| *share != Share::Appends);
            let buffers = [
                shares.map(|share| memory.usage(share).capacity).sum(),
                scale.disk_queue.of(limits.append_bytes),
                limits.tail_cache_bytes,
                8 << 20,
                limits.tail_cache_bytes / 2,
                5 * storage.memtable_bytes,
                storage.block_cache_bytes,
                storage.compaction_memory,
            ];
            let total_mib = buffers.iter().sum::<usize>() as u64 / MIB;
            assert!(total_mib <= mib - mib / 8, "{total_mib} of {mib} MiB");
        }
    }
}
