//! Creates and lists the store's directory, and probes its device for errors, free space, direct I/O and read-ahead.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::Error;

/// With a larger read-ahead, each read of old records delays commits by milliseconds. Linux's default is 128 KiB.
const READ_AHEAD_MAX: u64 = 1 << 20;

/// Creates a directory and its missing parents, closed to other users, and syncs their directory entries.
/// A directory that exists keeps its mode.
pub(super) fn make_directory(path: &Path) -> io::Result<()> {
    let made: Vec<&Path> = path.ancestors().take_while(|directory| !directory.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for directory in made.into_iter().filter(|directory| !directory.as_os_str().is_empty()) {
        let above = directory.parent().filter(|above| !above.as_os_str().is_empty());
        File::open(above.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok(())
}

/// The size and the free space of a file system, in bytes.
pub(super) struct Capacity {
    pub(super) total: u64,
    pub(super) used: u64,
    /// Excludes the blocks that are reserved for root, as `df` does.
    pub(super) free: u64,
}

pub(super) fn capacity(path: &Path) -> Result<Capacity, Error> {
    let device = rustix::fs::statvfs(path).map_err(|error| failed(path, &error.into()))?;
    let total = device.f_blocks * device.f_frsize;
    let used = total.saturating_sub(device.f_bfree * device.f_frsize);
    Ok(Capacity { total, used, free: device.f_bavail * device.f_frsize })
}

/// Identifies the file system of `path` among those of all machines, by the kernel's random boot id and the device
/// number. `None` without `/proc`.
pub(super) fn file_system(path: &Path) -> Option<u64> {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.replace('-', "");
    let machine = u64::from_str_radix(boot_id.get(..16)?, 16).ok()?;
    Some(machine ^ fs::metadata(path).ok()?.dev())
}

/// The numbers of the files whose name is a number followed by `suffix`, in ascending order.
pub(super) fn file_numbers(path: &Path, suffix: &str) -> Result<Vec<u64>, Error> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(path).map_err(|error| failed(path, &error))? {
        let name = file.map_err(|error| failed(path, &error))?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(suffix)?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// The total size of the files whose names have none of these suffixes.
pub(super) fn bytes_except(path: &Path, suffixes: &[&str]) -> Result<u64, Error> {
    let mut bytes = 0;
    for file in fs::read_dir(path).map_err(|error| failed(path, &error))?.flatten() {
        let name = file.file_name();
        if !suffixes.iter().any(|suffix| name.as_encoded_bytes().ends_with(suffix.as_bytes())) {
            // A file may have been removed since the listing.
            bytes += file.metadata().map_or(0, |metadata| metadata.len());
        }
    }
    Ok(bytes)
}

/// Reads RocksDB's small file `CURRENT` from the device.
pub(super) fn check_readable(path: &Path) -> Result<(), Error> {
    let path = path.join("CURRENT");
    let file = File::open(&path).map_err(|error| failed(&path, &error))?;
    // The page cache would hide a failed device.
    let _only_a_hint = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    let mut first_byte = [0];
    file.read_exact_at(&mut first_byte, 0).map_err(|error| failed(&path, &error))
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::Io(format!("{}: {error}", path.display()))
}

/// Whether the file system of this directory takes O_DIRECT (tmpfs and some overlays do not).
pub(super) fn takes_direct_io(path: &Path) -> bool {
    let probe = path.join("DIRECT_IO_PROBE");
    let flags = rustix::fs::OFlags::DIRECT.bits() as i32;
    let opened = fs::OpenOptions::new().write(true).create(true).truncate(true).custom_flags(flags).open(&probe);
    // The probe may not exist if opening it failed.
    drop(fs::remove_file(&probe));
    if let Err(error) = &opened {
        tracing::warn!(
            path = %path.display(),
            %error,
            "this file system does not support direct I/O: flushes use the page cache, at about half the speed"
        );
    }
    opened.is_ok()
}

/// Warns if the device's read-ahead exceeds `READ_AHEAD_MAX`.
pub(super) fn warn_of_read_ahead(path: &Path) {
    if let Some((setting, bytes)) = read_ahead(path).filter(|(_, bytes)| *bytes > READ_AHEAD_MAX) {
        tracing::warn!(
            path = %path.display(),
            kib = bytes >> 10,
            setting,
            "the disk's read-ahead is large, so consumers of old records can delay writes; set read_ahead_kb to 256"
        );
    }
}

/// The sysfs path and the value, in bytes, of the read-ahead of the directory's device. `None` without a block device,
/// as on tmpfs.
fn read_ahead(path: &Path) -> Option<(String, u64)> {
    let device = fs::metadata(path).ok()?.dev();
    let device = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    // A disk partition has no queue of its own; its disk is the parent directory.
    ["queue", "../queue"].iter().find_map(|queue| {
        let setting = fs::canonicalize(format!("{device}/{queue}/read_ahead_kb")).ok()?;
        let kib: u64 = fs::read_to_string(&setting).ok()?.trim().parse().ok()?;
        Some((setting.display().to_string(), kib << 10))
    })
}
