//! RocksDB on a disk that lies or is full: flipped bits and cut files are errors and never other data, a full device
//! closes the committer with clear words and loses nothing that was confirmed.

use std::path::{Path, PathBuf};
use std::process::Command;

use storage::engine::rocks::{RocksEngine, RocksOptions, wait_closed};
use storage::{Error, Options, Reader, Writer};

use crate::support::rocks::{CLOSED_WITHIN, RocksDisk, open, try_open};
use crate::support::{self, GROUP, append, entries};

fn start(directory: &Path) -> Result<(Writer, Reader), Error> {
    storage::open(try_open(directory)?, Options { tail_bytes: 0, ..Options::default() })
}

/// A closed directory with 60 entries of 10 kB: in the value log if `end` is its file suffix, else in blob files.
async fn written(end: &str) -> RocksDisk {
    let disk = RocksDisk::new();
    let engine = disk.engine();
    let (writer, reader) = storage::open(engine.clone(), Options::default()).expect("open");
    let at_once = if end == "values" { 60 } else { 10 };
    for first in (1..=60).step_by(at_once) {
        append(&writer, GROUP, entries(first..=first + at_once as u64 - 1, 1, 10_000)).await.expect("append");
    }
    engine.flush().expect("flush");
    drop((writer, reader, engine));
    // Reopening waits until the first engine has released the directory.
    drop(disk.engine());
    disk
}

fn files(directory: &Path, end: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(directory).expect("folder").map(|file| file.expect("file").path());
    let mut found: Vec<PathBuf> = all.filter(|path| path.extension().is_some_and(|found| found == end)).collect();
    found.sort();
    found
}

/// Reads a damaged store. Every entry that is read without an error must equal what was written.
async fn outcome(directory: &Path) -> Result<usize, Error> {
    let (_writer, reader) = start(directory)?;
    let mut sound = 0;
    for index in 1..=60 {
        for found in reader.entries(GROUP, index, index + 1, usize::MAX).await? {
            assert_eq!(found, support::entry(index, 1, 10_000), "damaged bytes were served");
            sound += 1;
        }
    }
    Ok(sound)
}

#[tokio::test]
async fn flipped_bits_in_files_are_errors() {
    for end in ["blob", "sst", "values"] {
        let disk = written(end).await;
        let files = files(disk.directory.path(), end);
        assert!(!files.is_empty(), "no {end} files");
        for path in files {
            let sound = std::fs::read(&path).expect("read");
            let mut damaged = sound.clone();
            let middle = damaged.len() / 2;
            damaged[middle] ^= 0x10;
            std::fs::write(&path, &damaged).expect("write");
            let result = outcome(disk.directory.path()).await;
            // These reads miss a flipped bit in padding or in a table of rows. All entries must then be readable.
            assert!(matches!(result, Err(Error::Corrupt(_)) | Ok(60)), "{}: {result:?}", path.display());
            assert!(end == "sst" || result.is_err(), "{}: a flip in a value went unseen", path.display());
            std::fs::write(&path, &sound).expect("restore");
            drop(open(disk.directory.path()));
        }
        assert_eq!(outcome(disk.directory.path()).await.expect("restored"), 60);
    }
}

#[tokio::test]
async fn cut_and_missing_files_are_errors() {
    for (end, cut) in [("blob", true), ("blob", false), ("values", true), ("values", false)] {
        let disk = written(end).await;
        let path = files(disk.directory.path(), end).pop().expect("a file of values");
        match cut {
            true => {
                let file = std::fs::OpenOptions::new().write(true).open(&path).expect("open");
                file.set_len(file.metadata().expect("metadata").len() / 2).expect("cut");
            }
            false => std::fs::remove_file(&path).expect("remove"),
        }
        let result = outcome(disk.directory.path()).await;
        assert!(matches!(result, Err(Error::Corrupt(_) | Error::Io(_))), "{result:?}");
    }
}

#[tokio::test]
async fn a_file_that_is_cut_under_a_running_store_is_corrupt_and_no_shorter_log() {
    let disk = written("values").await;
    let path = files(disk.directory.path(), "values").pop().expect("a file of values");
    let (_writer, reader) = start(disk.directory.path()).expect("open");
    let file = std::fs::OpenOptions::new().write(true).open(&path).expect("open");
    file.set_len(25_000).expect("cut");

    let read = reader.entries(GROUP, 1, 61, usize::MAX).await.map(|entries| entries.len());
    assert!(matches!(read, Err(Error::Corrupt(_))), "{read:?}");
    assert_eq!(reader.recheck_damage().await, [GROUP]);
}

#[tokio::test]
async fn a_directory_that_cannot_be_read_closes_the_store_and_damages_no_replica() {
    let disk = written("values").await;
    let (writer, reader) = start(disk.directory.path()).expect("open");
    let values = files(disk.directory.path(), "values").pop().expect("a file of values");
    std::fs::write(values, "").expect("cut");
    std::fs::remove_file(disk.directory.path().join("CURRENT")).expect("remove");

    let read = reader.entries(GROUP, 1, 61, usize::MAX).await.map(|entries| entries.len());
    assert!(matches!(read, Err(Error::Closed(_))), "{read:?}");
    assert!(writer.closed().borrow().is_some());
    assert!(reader.damage().all().is_empty());
}

#[tokio::test]
async fn a_flipped_bit_in_the_middle_of_the_write_ahead_log_is_an_error() {
    let disk = RocksDisk::new();
    let (writer, reader) = start(disk.directory.path()).expect("open");
    for index in 1..=40 {
        append(&writer, GROUP, entries(index..=index, 1, 10_000)).await.expect("append");
    }
    let wal = files(disk.directory.path(), "log").pop().expect("a write-ahead log");
    // The directory as it is now, as if the process had died here.
    let image = tempfile::tempdir().expect("folder");
    for file in std::fs::read_dir(disk.directory.path()).expect("folder").map(|file| file.expect("file")) {
        std::fs::copy(file.path(), image.path().join(file.file_name())).expect("copy");
    }
    drop((writer, reader));
    let wal = image.path().join(wal.file_name().expect("name"));
    let mut bytes = std::fs::read(&wal).expect("read");
    bytes[200_000] ^= 1;
    std::fs::write(&wal, &bytes).expect("write");
    let refused = outcome(image.path()).await;
    assert!(matches!(&refused, Err(Error::Corrupt(why)) if why.contains("was confirmed")), "{refused:?}");
    let again = outcome(image.path()).await;
    assert!(again.is_err(), "the first start must not have made the loss look right: {again:?}");
}

/// A device of 24 MiB.
struct SmallDevice {
    directory: tempfile::TempDir,
}

impl SmallDevice {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("folder");
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", "size=24m", "tmpfs"]).arg(directory.path()).status();
        assert!(mounted.expect("mount runs").success(), "a small device needs the right to mount");
        Self { directory }
    }

    fn store(&self) -> PathBuf {
        self.directory.path().join("store")
    }
}

impl Drop for SmallDevice {
    fn drop(&mut self) {
        let is_closed = wait_closed(&self.store(), CLOSED_WITHIN);
        assert!(is_closed || std::thread::panicking(), "the test left its store open");
        // Lazily: a test that failed may have left it open.
        let unmounted = Command::new("umount").arg("--lazy").arg(self.directory.path()).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "the small device stays mounted");
    }
}

#[tokio::test]
#[ignore = "test-all: needs root"]
async fn a_full_device_closes_the_committer_and_loses_nothing() {
    let device = SmallDevice::new();
    let ballast = device.directory.path().join("ballast");
    std::fs::write(&ballast, vec![1; 4 << 20]).expect("ballast");
    let store = device.store();
    let (writer, reader) = start(&store).expect("open");
    let mut confirmed = 0;
    let closed = loop {
        match append(&writer, GROUP, entries(confirmed + 1..=confirmed + 1, 1, 50_000)).await {
            Ok(()) => confirmed += 1,
            Err(closed) => break closed,
        }
        assert!(confirmed < 1_000, "50 MB fit into 24");
    };
    assert!(closed.why.contains("no space left"), "{closed}");
    let still_readable = reader.entries(GROUP, 1, confirmed + 1, usize::MAX).await.expect("reads go on");
    assert_eq!(still_readable.len() as u64, confirmed);
    drop((writer, reader, still_readable));
    std::fs::remove_file(ballast).expect("make room");
    drop(open(&store));
    let (writer, reader) = start(&store).expect("open again");
    let (last, _) = reader.last(GROUP).expect("last").expect("entries");
    assert!(last >= confirmed, "{last} of {confirmed} confirmed entries came back");
    append(&writer, GROUP, entries(last + 1..=last + 1, 1, 50_000)).await.expect("writes go on");
}

#[tokio::test]
#[ignore = "test-all: needs root"]
async fn a_store_opens_on_a_device_without_a_free_byte() {
    let device = SmallDevice::new();
    let store = device.store();
    let start_with_spare = || {
        let options = RocksOptions { scarce_bytes: 16 << 20, ..RocksDisk::options() };
        storage::open(RocksEngine::open(&store, options).expect("the engine opens"), Options::default()).expect("open")
    };
    let (writer, reader) = start_with_spare();
    append(&writer, GROUP, entries(1..=10, 1, 1_000)).await.expect("append");
    drop((writer, reader));
    assert!(wait_closed(&store, CLOSED_WITHIN));
    std::fs::write(device.directory.path().join("ballast"), vec![1; 24 << 20]).expect_err("the device is full");

    let (writer, reader) = start_with_spare();
    assert_eq!(reader.last(GROUP).expect("last"), Some((10, 1)));
    let (done, wait) = support::done();
    writer.destroy(GROUP, done);
    wait.await.expect("a replica can be dropped");
}
