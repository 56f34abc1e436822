//! What Linux says of this process and its machine; `None` where there is no `/proc`.
//! For reports only: no decision depends on it.
use std::fs;

/// The simulation, which is built without RocksDB, must not see the real process: the figures travel between nodes.
const IS_REAL: bool = cfg!(feature = "store");

/// Resident memory of this process.
pub fn memory_bytes() -> Option<u64> {
    bytes_in("/proc/self/status", "VmRSS:")
}

/// Memory of the machine, or the limit of the container (cgroup v2) if that is lower.
pub fn memory_total_bytes() -> Option<u64> {
    let limit = fs::read_to_string("/sys/fs/cgroup/memory.max").ok().and_then(|text| text.trim().parse().ok());
    Some(bytes_in("/proc/meminfo", "MemTotal:")?.min(limit.unwrap_or(u64::MAX)))
}

/// Open files of this process, sockets included.
pub fn files_open() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok().filter(|_| IS_REAL)?.count() as u64)
}

/// Reads a line such as `VmRSS:  1024 kB`.
fn bytes_in(file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok().filter(|_| IS_REAL)?;
    let kib = text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? * 1024)
}
