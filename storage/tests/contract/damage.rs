//! Which read errors count as damage, and how long the store remembers them.

use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use storage::engine::sim::{ReadError, SimDisk};
use storage::{Error, Options, Reader, Row, RowKind, Writer};
use tokio::time::{sleep, timeout};

use crate::support::{GROUP, append, done, entries, ids, purge};

const OTHER_GROUP: GroupId = GroupId(2000);
/// Longer than the interval between two rechecks.
const RECHECK_DELAY: Duration = Duration::from_secs(10);

/// A store without a cache, in which two groups have the entries 1 to 5.
async fn store() -> (SimDisk, Writer, Reader) {
    let disk = SimDisk::new(1);
    let (writer, reader) = storage::open(disk.open(), Options { tail_bytes: 0, ..Options::default() }).unwrap();
    for group in [GROUP, OTHER_GROUP] {
        append(&writer, group, entries(1..=5, 1, 50)).await.unwrap();
    }
    (disk, writer, reader)
}

async fn read_error(reader: &Reader) -> Error {
    reader.entries(GROUP, 0, u64::MAX, usize::MAX).await.unwrap_err()
}

fn damaged(reader: &Reader) -> Vec<GroupId> {
    reader.damage().all().into_keys().collect()
}

async fn put_vote(writer: &Writer) {
    let (done, wait) = done();
    let value = Some(Bytes::from_static(b"vote"));
    writer.put(vec![Row { group: GROUP, kind: RowKind::Vote, suffix: Bytes::new(), value }], done);
    wait.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_bad_sector_is_damage_until_its_entry_is_purged() {
    let (disk, writer, reader) = store().await;
    assert!(disk.add_bad_sector_at(GROUP, 3));
    assert!(matches!(read_error(&reader).await, Error::Corrupt(_)));

    timeout(Duration::from_secs(1), reader.damage().found()).await.unwrap();
    assert_eq!(damaged(&reader), [GROUP]);
    assert!(reader.damage().reason(GROUP).unwrap().contains("(os error 5)"));
    assert_eq!(reader.entries(GROUP, 4, 6, usize::MAX).await.unwrap().len(), 2);
    assert_eq!(ids(&reader, OTHER_GROUP).await.len(), 5);
    assert!(writer.closed().borrow().is_none());

    assert_eq!(reader.damage().take_recent_failures(), [GROUP]);
    purge(&writer, GROUP, 1).await.unwrap();
    assert_eq!(reader.recheck_damage().await, [GROUP]);
    assert!(reader.damage().take_recent_failures().is_empty(), "a recheck is no new failure");

    purge(&writer, GROUP, 3).await.unwrap();
    assert!(!disk.has_bad_rows());
    sleep(RECHECK_DELAY).await;
    assert!(reader.recheck_damage().await.is_empty());
    assert!(damaged(&reader).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_bad_sector_under_a_row_is_damage_until_the_row_is_rewritten() {
    let (disk, writer, reader) = store().await;
    put_vote(&writer).await;
    assert!(disk.add_bad_sector_in_rows(GROUP, RowKind::Vote));

    assert!(matches!(reader.row(GROUP, RowKind::Vote), Err(Error::Corrupt(_))));
    assert_eq!(reader.damage().take_recent_failures(), [GROUP]);
    assert!(matches!(reader.rows(GROUP, RowKind::Vote), Err(Error::Corrupt(_))));
    assert_eq!(reader.damage().take_recent_failures(), [GROUP]);

    put_vote(&writer).await;
    assert!(reader.recheck_damage().await.is_empty());
    assert!(damaged(&reader).is_empty());
}

#[tokio::test(start_paused = true)]
async fn damage_at_an_end_of_a_log_makes_only_that_log_unreadable() {
    for index in [1, 5] {
        let (disk, writer, _reader) = store().await;
        let (claimed, wait) = done();
        let value = Some(Bytes::from_static(b"replica"));
        writer.put(vec![Row { group: GROUP, kind: RowKind::Local, suffix: Bytes::new(), value }], claimed);
        wait.await.unwrap();
        assert!(disk.add_bad_sector_at(GROUP, index));

        let (writer, reader) = storage::open(disk.open(), Options::default()).unwrap();
        assert!(matches!(reader.last(GROUP), Err(Error::Corrupt(_))));
        assert!(matches!(read_error(&reader).await, Error::Corrupt(_)));
        assert_eq!(ids(&reader, OTHER_GROUP).await.len(), 5);

        let (destroyed, wait) = done();
        writer.destroy(GROUP, destroyed);
        wait.await.unwrap();
        assert_eq!(reader.last(GROUP).unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_log_without_a_replica_is_never_taken_for_an_empty_one() {
    let (disk, _writer, _reader) = store().await;
    assert!(disk.add_bad_sector_at(GROUP, 1));
    assert!(storage::open(disk.open(), Options::default()).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_repeated_error_in_derived_rows_is_damage() {
    let (disk, _writer, reader) = store().await;
    disk.fail_next_reads(2, ReadError::Io);
    assert!(matches!(reader.derived(GROUP, |rows| rows.get(b"key")).await, Err(Error::Corrupt(_))));
    assert_eq!(damaged(&reader), [GROUP]);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_checksum_is_damage() {
    let (disk, _writer, reader) = store().await;
    assert!(disk.corrupt(GROUP, 2, 0));
    assert!(matches!(read_error(&reader).await, Error::Corrupt(_)));
    assert_eq!(reader.recheck_damage().await, [GROUP]);
}

#[tokio::test(start_paused = true)]
async fn errors_that_say_nothing_about_the_data_are_no_damage() {
    let (disk, writer, reader) = store().await;
    disk.fail_next_reads(1, ReadError::Io);
    assert_eq!(ids(&reader, GROUP).await.len(), 5, "the retry succeeds");

    for error in [ReadError::TooManyOpenFiles, ReadError::OutOfMemory] {
        disk.fail_next_reads(100, error);
        assert!(matches!(read_error(&reader).await, Error::Io(_)), "{error:?}");
    }
    assert!(damaged(&reader).is_empty());
    assert!(writer.closed().borrow().is_none());
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_disk_closes_the_store_and_damages_no_replica() {
    let (disk, writer, reader) = store().await;
    disk.set_unreadable(true);
    assert!(matches!(read_error(&reader).await, Error::Closed(_)));
    assert!(damaged(&reader).is_empty());

    let closed = append(&writer, GROUP, entries(6..=6, 1, 50)).await.unwrap_err();
    assert!(closed.why.contains("the disk cannot be read"), "{closed}");
}
