//! Creates the store's folder, and probes its file system and device for direct I/O and read-ahead.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// With a larger read-ahead, each read of old records delays commits by milliseconds. Linux's default is 128 KiB.
const READ_AHEAD_MAX: u64 = 1 << 20;

/// Creates a folder and its missing parents, closed to other users, and syncs their directory entries.
/// A folder that exists keeps its mode.
pub(super) fn make_folder(path: &Path) -> io::Result<()> {
    let made: Vec<&Path> = path.ancestors().take_while(|folder| !folder.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for folder in made.into_iter().filter(|folder| !folder.as_os_str().is_empty()) {
        let above = folder.parent().filter(|above| !above.as_os_str().is_empty());
        File::open(above.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok(())
}

/// Whether the file system of this folder takes O_DIRECT (tmpfs and some overlays do not).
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

/// The sysfs path and the value, in bytes, of the read-ahead of the folder's device. `None` without a block device, as
/// on tmpfs.
fn read_ahead(path: &Path) -> Option<(String, u64)> {
    let device = fs::metadata(path).ok()?.dev();
    let device = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    // A disk partition has no queue of its own; its disk is the parent folder.
    ["queue", "../queue"].iter().find_map(|queue| {
        let setting = fs::canonicalize(format!("{device}/{queue}/read_ahead_kb")).ok()?;
        let kib: u64 = fs::read_to_string(&setting).ok()?.trim().parse().ok()?;
        Some((setting.display().to_string(), kib << 10))
    })
}
