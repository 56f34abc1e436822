//! A producer without idempotence that has a short timeout and never retries. An unacknowledged batch may reach the log
//! at any time or never, but never in part.

use std::time::Duration;

use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use super::client::Client;
use super::process::Process;
use super::produce::{PRODUCE_VERSION, encode, outcome, request, sending};
use super::{PAUSE, SharedHistory, now};
use crate::history::{Partition, Serial};
use crate::plan::{AUDIT, TOPICS};

/// Records in a batch: 1 to this.
const BATCH_RECORDS_MAX: u64 = 4;
/// These producers are slower than the idempotent ones.
const PAUSES: u32 = 3;

pub struct Producer {
    number: u32,
    client: Client,
    process: Process,
    history: SharedHistory,
    begun: u64,
}

impl Producer {
    /// Producer `number` of a cluster of `nodes`.
    pub fn new(number: u32, nodes: u32, history: SharedHistory) -> Self {
        let process = Process::new(number * 8, history.clone());
        Self { number, client: Client::impatient(nodes, number), process, history, begun: 0 }
    }

    /// Produces until `until` of simulated time.
    pub async fn run(mut self, until: Duration) {
        while now() < until {
            let index = (self.begun % TOPICS[1].partitions as u64) as i32;
            self.batch(Partition { topic: AUDIT, index }).await;
            tokio::time::sleep(PAUSES * PAUSE).await;
        }
    }

    async fn batch(&mut self, partition: Partition) {
        let Ok(leader) = self.client.leader(partition).await else { return };
        let records = 1 + (self.begun / 3) % BATCH_RECORDS_MAX;
        let serials: Vec<Serial> =
            (self.begun..self.begun + records).map(|number| Serial { producer: self.number, number }).collect();
        self.begun += records;
        self.history.borrow_mut().loose.insert(serials[0], records);
        let request = request(partition, encode(BatchBuilder::new(Compression::None), &serials));
        self.process.invoke(sending(partition, &serials, None));
        let error =
            match self.client.call_leader(leader, PRODUCE_VERSION, &request).await.map(|answer| outcome(&answer)) {
                Ok((0, base)) => {
                    self.history.borrow_mut().acknowledge(now(), partition, base, &serials);
                    return self.process.ok(sending(partition, &serials, Some(base)));
                }
                Ok((code, _)) => format!("error {code}"),
                Err(error) => error.to_string(),
            };
        self.history.borrow_mut().count("produces of unknown outcome");
        self.process.info(sending(partition, &serials, None), error);
        self.client.forget_leaders();
    }
}
