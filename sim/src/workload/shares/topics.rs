//! The two topics of the share groups: a writer that sends each batch once, a writer of transactions, and the reading
//! of the dead letters. A value names its key, the time of its sending, and whether it is poison or to be aborted.

use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use model::transaction::Outcome;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;
use wire::compression::Compression;
use wire::kafka::batch::{BatchBuilder, Record, read_batches};

use crate::history::shares::{ABORTED, Job, POISON, key_of};
use crate::history::{Partition, Place};
use crate::plan::{PHOTOS, SPOILED, heal_time};
use crate::workload::client::Client;
use crate::workload::produce::{PRODUCE_VERSION, outcome, request};
use crate::workload::read::{FETCH_VERSION, fetch_request, fetched_partition};
use crate::workload::transactions::session::{Content, Protocol, Rejection, Session, new_client};
use crate::workload::{SharedHistory, now};

const KEYS: u32 = 8;
const RECORDS_MAX: usize = 3;
const POISON_CHANCE: f64 = 0.03;
const BATCH_PAUSE_MS: Range<u64> = 150..500;
const TRANSACTION_PAUSE_MS: Range<u64> = 800..2_000;
/// How long a transaction stays open after its batch.
const OPEN_MS: Range<u64> = 0..400;

fn writing_end() -> Duration {
    heal_time() + Duration::from_secs(2)
}

pub fn photos(index: i32) -> Partition {
    Partition { topic: PHOTOS.name, index }
}

struct Batch {
    partition: Partition,
    contents: Vec<Content>,
    sent: Duration,
}

impl Batch {
    fn new(index: i32, is_aborted: bool, rng: &mut SmallRng) -> Self {
        let mut contents = Vec::new();
        for _ in 0..rng.random_range(1..=RECORDS_MAX) {
            let kind = if rng.random_bool(POISON_CHANCE) { POISON } else { "plain" };
            let kind = if is_aborted { ABORTED } else { kind };
            let value = format!("{}:{}:{kind}", rng.random_range(0..KEYS), now().as_millis());
            contents.push(Content { key: Some(key_of(&value).to_owned()), value });
        }
        Self { partition: photos(index), contents, sent: now() }
    }

    /// From now on the group has to finish the records.
    fn note_jobs(&self, base_offset: i64, is_committed: bool, history: &SharedHistory) {
        for (content, offset) in self.contents.iter().zip(base_offset..) {
            let job = Job { value: content.value.clone(), sent: self.sent, is_committed };
            history.borrow_mut().groups.share_groups.jobs.insert(Place { partition: self.partition, offset }, job);
        }
    }
}

pub async fn write(history: SharedHistory, mut rng: SmallRng) {
    let mut client = new_client();
    while now() < writing_end() {
        sleep(Duration::from_millis(rng.random_range(BATCH_PAUSE_MS))).await;
        let batch = Batch::new(rng.random_range(0..PHOTOS.partitions), false, &mut rng);
        match Box::pin(send(&mut client, &batch)).await {
            Ok((0, base_offset)) => batch.note_jobs(base_offset, true, &history),
            _ => client.forget_leaders(),
        }
    }
}

/// Returns the error code and the first offset.
async fn send(client: &mut Client, batch: &Batch) -> anyhow::Result<(i16, i64)> {
    let records = Content::encode(BatchBuilder::new(Compression::None), &batch.contents);
    let leader = client.leader(batch.partition).await?;
    Ok(outcome(&client.call_leader(leader, PRODUCE_VERSION, &request(batch.partition, records)).await?))
}

pub async fn transact(history: SharedHistory, mut rng: SmallRng) {
    let mut session = Session::new("uploader".to_owned(), Protocol::V2, history.clone());
    Box::pin(session.init()).await;
    while now() < writing_end() {
        if Box::pin(upload(&mut session, &history, &mut rng)).await.is_err() {
            Box::pin(session.init()).await;
        }
        sleep(Duration::from_millis(rng.random_range(TRANSACTION_PAUSE_MS))).await;
    }
}

async fn upload(session: &mut Session, history: &SharedHistory, rng: &mut SmallRng) -> Result<(), Rejection> {
    let is_aborted = rng.random_bool(0.4);
    let batch = Batch::new(0, is_aborted, rng);
    let base_offset = session.send(PHOTOS.name, &batch.contents).await?;
    if !history.borrow().groups.share_groups.reads_committed {
        batch.note_jobs(base_offset, false, history);
    }

    sleep(Duration::from_millis(rng.random_range(OPEN_MS))).await;
    session.end(if is_aborted { Outcome::Abort } else { Outcome::Commit }).await?;
    if !is_aborted {
        batch.note_jobs(base_offset, true, history);
    }
    Ok(())
}

/// The records that the dead letters name, from the first letter to the last. The client outlasts a failure, so that
/// it asks the next node if one is lost.
pub async fn dead_letters(client: &mut Client) -> anyhow::Result<Vec<Place>> {
    client.forget_leaders();
    let partition = Partition { topic: SPOILED.name, index: 0 };
    let leader = client.leader(partition).await?;
    let mut places = Vec::new();
    loop {
        // The topic has no gaps, so the count of letters is the next offset.
        let request = fetch_request(partition, places.len() as i64, leader.epoch).with_max_wait_ms(0);
        let data = fetched_partition(client.call_leader(leader, FETCH_VERSION, &request).await?)?;
        anyhow::ensure!(data.error_code == 0, "fetch error {}", data.error_code);
        for batch in read_batches(data.records.unwrap_or_default()) {
            for letter in batch?.records(1 << 20)? {
                let letter = letter?;
                let index = i32::try_from(header(&letter, "__dlq.errors.partition")?)?;
                places.push(Place { partition: photos(index), offset: header(&letter, "__dlq.errors.offset")? });
            }
        }
        if places.len() as i64 >= data.high_watermark {
            return Ok(places);
        }
    }
}

fn header(letter: &Record, name: &str) -> anyhow::Result<i64> {
    let found = letter.headers.clone().find(|header| header.key == name.as_bytes()).and_then(|header| header.value);
    Ok(String::from_utf8_lossy(&found.context("a dead letter lacks a header")?).parse()?)
}
