//! What a consumer of old entries costs.
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use model::command::{Payload, Tag};
use storage::engine::sim::SimDisk;
use storage::{LogEntry, Options, Reader, Writer};
use tokio::time::{Instant, sleep};

use crate::support::{GROUP, append, entries, truncate};

const ENTRY_BYTES: usize = 300_000;

/// A log of 40 large entries, of which none is cached. Its producer is gone.
async fn backlog() -> (Writer, Reader) {
    let options = Options { tail_bytes: 0, ..Options::default() };
    let (writer, reader) = storage::open(SimDisk::new(1).open(), options).unwrap();
    append(&writer, GROUP, entries(1..=40, 1, ENTRY_BYTES)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    (writer, reader)
}

async fn term_at(reader: &Reader, index: u64) -> u64 {
    reader.entries_aside(GROUP, index, index + 1, 0).await.unwrap()[0].term
}

#[tokio::test(start_paused = true)]
async fn a_consumer_does_not_pause_for_its_own_commits() {
    let (writer, reader) = backlog().await;
    let take = Payload::command(Tag::StreamBatch, 0, Bytes::new());
    append(&writer, GROUP, vec![LogEntry { index: 41, term: 1, payload: take }]).await.unwrap();

    let since = Instant::now();
    assert_eq!(reader.entries_aside(GROUP, 1, 11, usize::MAX).await.unwrap().len(), 10);
    assert_eq!(since.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_large_entry_is_read_once_until_it_is_cut_or_displaced() {
    let (writer, reader) = backlog().await;
    let reads = || writer.stats().cold_entries.load(Relaxed);
    assert_eq!((term_at(&reader, 40).await, term_at(&reader, 40).await, reads()), (1, 1, 1));

    truncate(&writer, GROUP, Some(39)).await.unwrap();
    append(&writer, GROUP, entries(40..=40, 2, ENTRY_BYTES)).await.unwrap();
    assert_eq!((term_at(&reader, 40).await, reads()), (2, 2));

    for index in 1..=40 {
        term_at(&reader, index).await;
    }
    assert_eq!(reads(), 42);
}

#[tokio::test(start_paused = true)]
async fn only_forgotten_entries_are_read_again() {
    let (writer, reader) = backlog().await;
    let reads = || writer.stats().cold_entries.load(Relaxed);
    reader.entries_aside(GROUP, 1, 4, usize::MAX).await.unwrap();
    reader.forget(GROUP, 2..3);

    for (index, expected) in [(1, 3), (3, 3), (2, 4)] {
        term_at(&reader, index).await;
        assert_eq!(reads(), expected, "after entry {index}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_is_as_long_as_its_limit_allows_however_far_it_begins_from_the_cached_entries() {
    let options = Options { tail_bytes: 2 << 20, ..Options::default() };
    let (writer, reader) = storage::open(SimDisk::new(1).open(), options).unwrap();
    append(&writer, GROUP, entries(1..=40, 1, ENTRY_BYTES)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!((ENTRY_BYTES..=2 << 20).contains(&reader.cached_bytes()));

    for from in 1..=40 {
        let read = reader.entries(GROUP, from, u64::MAX, 10 * ENTRY_BYTES + ENTRY_BYTES / 2).await.unwrap();
        let first_ten = read.iter().map(|entry| entry.index).take(10);
        assert!(first_ten.eq((from..=40).take(10)), "{} entries from {from}", read.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_on_a_follower_pauses_less_while_its_log_grows() {
    let disk = SimDisk::new(1);
    let options = Options { tail_bytes: 0, aside_pauses: 100, ..Options::default() };
    let (writer, reader) = storage::open(disk.open(), options).unwrap();
    append(&writer, GROUP, entries(1..=4, 1, ENTRY_BYTES)).await.unwrap();
    disk.set_read(Duration::from_millis(1));

    let replicate = async {
        for index in 5..=40 {
            writer.append(GROUP, entries(index..=index, 1, ENTRY_BYTES), Box::new(|_| {}));
            sleep(Duration::from_millis(1)).await;
        }
    };
    let read = async {
        for index in 1..=4 {
            let since = Instant::now();
            term_at(&reader, index).await;
            assert!(since.elapsed() < Duration::from_millis(10), "a full pause alone takes 10 ms");
        }
    };
    tokio::join!(replicate, read);
}
