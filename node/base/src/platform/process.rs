//! What Linux says of this process and its machine; `None` where there is no `/proc`.
//! For reports only: no decision depends on it.
use std::fs;
use std::path::Path;

use super::machine;

/// The simulation, which is built without RocksDB, must not see the real process: the figures travel between nodes.
const IS_REAL: bool = cfg!(feature = "store");

/// Resident memory of this process.
pub fn memory_bytes() -> Option<u64> {
    let status = machine::read(Path::new("/proc/self/status"));
    machine::number_after("VmRSS:", &status).filter(|_| IS_REAL).map(|kib| kib * 1024)
}

/// Memory of the machine, or the limit of the container if that is lower.
pub fn memory_total_bytes() -> Option<u64> {
    if IS_REAL { machine::memory(&machine::read).map(|memory| memory.bytes) } else { None }
}

/// Open files of this process, sockets included.
pub fn files_open() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok().filter(|_| IS_REAL)?.count() as u64)
}
