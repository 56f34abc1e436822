//! Where many partitions start and end, with a few requests to each leader, and the deletion of their oldest records.

use std::collections::BTreeMap;

use wire::kafka::messages::DeleteRecordsRequest;
use wire::kafka::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};

use crate::consumer::{EARLIEST, LATEST, READ_COMMITTED, READ_UNCOMMITTED};
use crate::{Client, Error, TopicPartition, text};

const TIMEOUT_MS: i32 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start: i64,
    /// The last stable offset. It is below `end` while a transaction is open.
    pub stable_end: i64,
    /// The high watermark.
    pub end: i64,
}

impl Client {
    /// Leaves out each partition whose leader does not answer for it, and forgets that leader.
    pub async fn extents(&self, partitions: &[TopicPartition]) -> Result<BTreeMap<TopicPartition, Bounds>, Error> {
        let unknown = partitions.iter().filter(|(topic, index)| self.known_leader_address(topic, *index).is_none());
        let mut unknown = Vec::from_iter(unknown.map(|(topic, _)| topic.as_str()));
        unknown.dedup();
        if !unknown.is_empty() {
            self.metadata(Some(&unknown), false).await?;
        }
        let mut by_leader = BTreeMap::<String, Vec<&TopicPartition>>::new();
        for partition in partitions {
            if let Some(address) = self.known_leader_address(&partition.0, partition.1) {
                by_leader.entry(address).or_default().push(partition);
            }
        }

        let mut extents = BTreeMap::new();
        for (address, led) in by_leader {
            let listed = async {
                let starts = self.list_offsets(&address, &led, EARLIEST, READ_UNCOMMITTED).await?;
                let stable = self.list_offsets(&address, &led, LATEST, READ_COMMITTED).await?;
                Ok::<_, Error>([starts, stable, self.list_offsets(&address, &led, LATEST, READ_UNCOMMITTED).await?])
            };
            let listed = match listed.await {
                Err(error) if error.is_retriable() => Default::default(),
                outcome => outcome?,
            };
            for partition in led {
                let offsets = listed.each_ref().map(|all| all.get(partition)?.as_ref().ok().filter(|it| **it >= 0));
                if let [Some(&start), Some(&stable_end), Some(&end)] = offsets {
                    extents.insert(partition.clone(), Bounds { start, stable_end, end });
                } else {
                    self.forget_leader(&partition.0, partition.1);
                }
            }
        }
        Ok(extents)
    }

    pub async fn extent(&self, partition: &TopicPartition) -> Result<Bounds, Error> {
        self.extents(std::slice::from_ref(partition)).await?.remove(partition).ok_or(Error::NoLeader)
    }

    /// Deletes the records below `offset`.
    pub async fn delete_records(&self, topic: &str, partition: i32, offset: i64) -> Result<(), Error> {
        let partitions = vec![DeleteRecordsPartition { partition_index: partition, offset, ..Default::default() }];
        let topics = vec![DeleteRecordsTopic { name: text(topic), partitions, ..Default::default() }];
        let request = DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = self.leader(topic, partition).await?.call(&request).await?;
        response
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .try_for_each(|answer| Error::check(answer.error_code))
    }
}
