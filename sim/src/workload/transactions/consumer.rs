//! A Kafka consumer with `read_committed`. It follows a response's list of aborted transactions as Java's does: it
//! skips a producer's transactional batches from the listed offset to its abort marker, within that response.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;
use wire::kafka::batch::{Marker, read_batches};
use wire::kafka::messages::FetchRequest;
use wire::kafka::messages::fetch::PartitionData;

use super::session::new_client;
use crate::history::Partition;
use crate::history::transactions::{Reader, RecordId};
use crate::plan::{BALANCES, heal_time};
use crate::workload::client::Client;
use crate::workload::racks::RackRouter;
use crate::workload::read::fetch_request;
use crate::workload::{SharedHistory, now};

const READ_COMMITTED: i8 = 1;
/// So small that responses end inside transactions.
const FETCH_BYTES: i32 = 2 << 10;
const WAIT_MS: i32 = 500;
/// Between two fetches at the end of the log.
const PAUSE_MS: std::ops::Range<u64> = 100..600;

/// What a fetch hands to the application.
#[derive(Default)]
pub struct Page {
    pub records: Vec<RecordId>,
    /// The offset of the last of them.
    pub last_offset: Option<i64>,
    /// Where the next fetch begins.
    pub next: i64,
    pub last_stable: i64,
    pub high_watermark: i64,
}

pub struct Consumer {
    reader: Reader,
    client: Client,
    router: RackRouter,
    history: SharedHistory,
}

impl Consumer {
    pub fn new(reader: Reader, history: SharedHistory) -> Self {
        Self { reader, client: new_client(), router: RackRouter::new(history.clone()), history }
    }

    /// Never ends. Sometimes reads the compacted topic again from its start, as an application restores its state.
    pub async fn follow(mut self, topic: &'static str, mut rng: SmallRng) {
        let mut position = 0;
        loop {
            if let Ok(page) = self.fetch(topic, position).await {
                let is_behind = position < page.next && page.next < page.last_stable;
                position = page.next;
                if is_behind {
                    continue;
                }
            }
            if topic == BALANCES && now() < heal_time() && rng.random_bool(0.1) {
                position = 0;
            }
            sleep(Duration::from_millis(rng.random_range(PAUSE_MS))).await;
        }
    }

    pub async fn fetch(&mut self, topic: &'static str, from: i64) -> anyhow::Result<Page> {
        let partition = Partition { topic, index: 0 };
        let request = |epoch| FetchRequest {
            isolation_level: READ_COMMITTED,
            max_bytes: FETCH_BYTES,
            max_wait_ms: WAIT_MS,
            ..fetch_request(partition, from, epoch)
        };
        let data = self.router.fetch(&mut self.client, partition, request).await?;
        if data.error_code != 0 {
            self.client.forget_leaders();
            anyhow::bail!("fetch error {}", data.error_code);
        }

        self.page(topic, from, data).inspect_err(|error| {
            self.history.borrow_mut().violate(now(), format!("S4 RecordsIntact: {partition} at {from}: {error}"));
        })
    }

    fn page(&self, topic: &'static str, from: i64, data: PartitionData) -> anyhow::Result<Page> {
        let mut history = self.history.borrow_mut();
        let PartitionData { last_stable_offset: last_stable, high_watermark, .. } = data;
        let mut page = Page { next: from, last_stable, high_watermark, ..Page::default() };
        let mut listed = data.aborted_transactions.unwrap_or_default();
        let mut aborting = BTreeSet::new();

        for batch in read_batches(data.records.unwrap_or_default()) {
            let batch = batch?;
            let header = *batch.header();
            let begun = listed.extract_if(.., |aborted| aborted.first_offset <= header.last_offset());
            aborting.extend(begun.map(|aborted| aborted.producer_id));

            if header.is_control() {
                if Marker::read(&batch).is_some_and(|marker| !marker.is_commit) {
                    aborting.remove(&header.producer_id);
                }
            } else if header.is_transactional() && aborting.contains(&header.producer_id) {
                history.count("aborted batch skipped by its reader");
            } else {
                if !header.is_transactional() {
                    history.count("compacted transaction read");
                }
                for record in batch.records(1 << 20)? {
                    let record = record?;
                    if record.offset >= page.next {
                        let value = record.value.unwrap_or_default();
                        let transactions = &mut history.groups.transactions;
                        page.records.extend(transactions.see(now(), self.reader, topic, Some(record.offset), &value));
                        page.last_offset = Some(record.offset);
                    }
                }
            }
            page.next = page.next.max(header.last_offset() + 1);
        }
        Ok(page)
    }
}
