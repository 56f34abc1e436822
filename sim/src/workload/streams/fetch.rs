//! Reads the stream through Kafka, from its start to its end, once the other clients have finished.

use anyhow::{Context, ensure};
use tokio::time::sleep;
use wire::kafka::batch::read_batches;

use super::STREAM;
use crate::history::Partition;
use crate::history::streams::Fetched;
use crate::plan::NODES;
use crate::workload::client::{Client, Leader};
use crate::workload::read::{
    EARLIEST, FETCH_VERSION, LATEST, LIST_OFFSETS_VERSION, fetch_request, fetched_partition, offsets_request,
};
use crate::workload::{PAUSE, SharedHistory, now};

const PARTITION: Partition = Partition { topic: STREAM, index: 0 };

pub async fn run(history: &SharedHistory) {
    let mut client = Client::new(NODES, 0);
    loop {
        if let Ok(fetched) = read(&mut client).await {
            history.borrow_mut().streams.stream.fetched = Some(fetched);
            return;
        }
        client.forget_leaders();
        sleep(PAUSE).await;
    }
}

async fn read(client: &mut Client) -> anyhow::Result<Fetched> {
    let leader = client.leader(PARTITION).await?;
    // A quorum confirms the end offset, so this leader knows every deletion that was acknowledged.
    let end = offset(client, leader, LATEST).await?;
    let mut next = offset(client, leader, EARLIEST).await?;

    let mut numbers = Vec::new();
    while next < end {
        let request = fetch_request(PARTITION, next, leader.epoch);
        let response = fetched_partition(client.call_leader(leader, FETCH_VERSION, &request).await?)?;
        ensure!(response.error_code == 0, "fetch error {}", response.error_code);

        let from = next;
        for batch in read_batches(response.records.unwrap_or_default()) {
            let batch = batch?;
            next = next.max(batch.header().last_offset() + 1);
            for record in batch.records(1 << 20)? {
                if let Some(number) = record?.headers.find(|header| header.key == "number") {
                    numbers.push(str::from_utf8(&number.value.unwrap_or_default())?.parse::<usize>()?);
                }
            }
        }
        if next == from {
            return Ok(Fetched { at: now(), numbers, stalled_at: Some(from) });
        }
    }
    Ok(Fetched { at: now(), numbers, stalled_at: None })
}

async fn offset(client: &mut Client, leader: Leader, position: i64) -> anyhow::Result<i64> {
    let response = client.call_leader(leader, LIST_OFFSETS_VERSION, &offsets_request([PARTITION], position)).await?;
    let found = response.topics.first().and_then(|topic| topic.partitions.first()).context("no partition")?;
    ensure!(found.error_code == 0, "offsets error {}", found.error_code);
    Ok(found.offset)
}
