//! The state of the producers of a partition, and the transactions that hold up its readers (KIP-664).

use std::collections::BTreeMap;

use futures::future::join_all;
use serde::Serialize;
use wire::kafka::messages::describe_producers::TopicRequest;
use wire::kafka::messages::{DescribeProducersRequest, ListTransactionsRequest, RequestBody};

use crate::{Client, Error, text};

const UNFINISHED: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

/// The oldest open transaction of a partition.
#[derive(Debug, Serialize)]
pub struct OpenTransaction {
    pub partition: i32,
    pub last_stable_offset: i64,
    /// `None` if no coordinator names it to this user.
    pub transactional_id: Option<String>,
    pub producer_id: i64,
}

impl Client {
    /// Of the partitions whose leader answers, and for a user who may read the topic. Needs the brokers of a metadata
    /// response.
    pub async fn open_transactions(&self, topic: &str, partitions: Vec<i32>) -> Vec<OpenTransaction> {
        let unfinished = ListTransactionsRequest { state_filters: UNFINISHED.map(text).to_vec(), ..Default::default() };
        let listed = self.ask_brokers(&unfinished).await.into_iter().flat_map(|response| response.transaction_states);
        let ids: BTreeMap<i64, String> =
            listed.map(|one| (one.producer_id, one.transactional_id.to_string())).collect();
        // The next request needs a permission that describing a topic does not, and a rejection would be logged.
        if ids.is_empty() {
            return Vec::new();
        }

        let topics = vec![TopicRequest { name: text(topic), partition_indexes: partitions, ..Default::default() }];
        let responses = self.ask_brokers(&DescribeProducersRequest { topics, ..Default::default() }).await;
        let mut open = Vec::new();
        for partition in responses.iter().flat_map(|response| &response.topics).flat_map(|topic| &topic.partitions) {
            let producers = partition.active_producers.iter().filter(|producer| producer.current_txn_start_offset >= 0);
            if let Some(oldest) = producers.min_by_key(|producer| producer.current_txn_start_offset) {
                open.push(OpenTransaction {
                    partition: partition.partition_index,
                    last_stable_offset: oldest.current_txn_start_offset,
                    transactional_id: ids.get(&oldest.producer_id).cloned(),
                    producer_id: oldest.producer_id,
                });
            }
        }
        open.sort_by_key(|transaction| transaction.partition);
        open
    }

    /// The sequence of the last record that the leader has appended for a producer, even if it is not yet replicated.
    pub async fn last_sequence(&self, topic: &str, index: i32, producer_id: i64) -> Result<Option<i32>, Error> {
        let topics = vec![TopicRequest { name: text(topic), partition_indexes: vec![index], ..Default::default() }];
        let request = DescribeProducersRequest { topics, ..Default::default() };
        let response = self.leader(topic, index).await?.call(&request).await?;
        let partition = response.topics.iter().flat_map(|topic| &topic.partitions).next().ok_or(Error::NoLeader)?;
        Error::check(partition.error_code)?;
        Ok(partition.active_producers.iter().find(|it| it.producer_id == producer_id).map(|it| it.last_sequence))
    }

    /// The responses of the known brokers that give one.
    async fn ask_brokers<R: RequestBody>(&self, request: &R) -> Vec<R::Response> {
        let brokers: Vec<i32> = self.0.view.lock().brokers.keys().copied().collect();
        let calls = brokers.into_iter().map(|id| async move { self.broker(id).await?.call(request).await });
        join_all(calls).await.into_iter().flatten().collect()
    }
}
