//! The requests that change topics and positions on either side. No other code changes a Kafka source.
//!
//! Kafka's requests name a topic, and a name can pass to a new topic at any time. So the ids are checked after a change
//! was read from Flotilla, and before it is sent to the source. An id never returns, so the check proves where the
//! change came from.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use node_base::retry::Retry;
use node_client::{COMMAND_TIMEOUT, Client, ConfigChange, Error};
use node_delivery::mirrors::MirrorStep;
use node_services::migrations::PartitionStep;

use super::groups;
use super::sides::Sides;
use crate::ledger::Ledger;
use crate::notes::{self, LogEntry};
use crate::source::{Fault, Partition, Positions, Side};
use crate::way_back::{self, Removal};

/// A config that differs between the sides.
pub struct ConfigUpdate {
    pub key: String,
    pub value: String,
    /// Whether the topic may then keep or accept less than it does now.
    pub shortens: bool,
}

#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub sides: &'a Sides,
    pub ledger: &'a Ledger,
    pub to: Side,
}

impl Writer<'_> {
    pub async fn create_topic(self, log: &str, partitions: i32, configs: &[(String, String)]) -> Result<()> {
        self.check_ids(log).await?;
        let topic = self.sides.topic(self.to, log);
        let created = self.client().create_topic(topic, partitions, -1, configs).await;
        created.with_context(|| format!("cannot create topic {topic}"))?;
        self.await_partitions(topic, 0..partitions).await
    }

    pub async fn add_partitions(self, log: &str, count: i32) -> Result<()> {
        self.check_ids(log).await?;
        let topic = self.sides.topic(self.to, log);
        self.client()
            .grow_topic(topic, count)
            .await
            .with_context(|| format!("cannot add partitions to topic {topic}"))?;
        self.await_partitions(topic, count - 1..count).await
    }

    /// Kafka's controller confirms a change before the brokers serve the new partitions. A survey in between would
    /// repeat the change, or ask for their offsets, and report the error as a stopped copy.
    async fn await_partitions(self, topic: &str, indexes: Range<i32>) -> Result<()> {
        if self.to == Side::Flotilla {
            return Ok(());
        }
        let keys = Vec::from_iter(indexes.map(|index| (topic.to_owned(), index)));
        let mut retry = Retry::SLOW.within(COMMAND_TIMEOUT);
        while !Box::pin(self.client().extents(&keys)).await.is_ok_and(|served| served.len() == keys.len()) {
            ensure!(retry.again().await, "the source does not serve the new partitions of topic {topic}");
        }
        Ok(())
    }

    /// `equal` are the keys that need no update.
    pub async fn set_configs(self, log: &str, updates: Vec<ConfigUpdate>, equal: &[String]) -> Result<()> {
        for key in equal.iter().filter(|_| self.to == Side::Source) {
            way_back::forget(self.ledger, log, key).await?;
        }
        let mut changes = Vec::new();
        for ConfigUpdate { key, value, shortens } in updates {
            if !shortens || self.may_remove(log, &key, format!("the config {key}={value}")).await? {
                changes.push(ConfigChange::Set(key, value));
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.check_ids(log).await?;
        let topic = self.sides.topic(self.to, log);
        let altered = self.client().alter_topic(topic, &changes).await;
        altered.with_context(|| format!("cannot change the configs of topic {topic}"))
    }

    /// Deletes the records below `offset`. Returns `None` if that is not permitted.
    pub async fn delete_records(self, partition: &Partition, offset: i64) -> Result<Option<Result<(), Error>>> {
        let Partition { log, index } = partition;
        let description = format!("the deletion of the records below offset {offset} of partition {index}");
        if !self.may_remove(log, &index.to_string(), description).await? {
            return Ok(None);
        }
        self.check_ids(log).await?;
        Ok(Some(self.client().delete_records(self.sides.topic(self.to, log), *index, offset).await))
    }

    /// Returns an id and an epoch.
    pub async fn new_producer(self) -> Result<(i64, i16), Error> {
        self.client().new_producer_id().await
    }

    /// The inner result is the broker's response: the offset of the batch, or an error.
    pub async fn append(self, partition: &Partition, batch: Bytes) -> Result<Result<i64, Error>, Fault> {
        // Metadata would describe all partitions for each batch. A step reaches one partition, by its topic's id.
        let topic = self.sides.topic(Side::Flotilla, &partition.log).to_owned();
        let step = PartitionStep { topic, partition: partition.index, step: MirrorStep::Status };
        self.ledger.steps(vec![step]).await?.pop().context("the response is empty")?.map_err(anyhow::Error::from)?;
        Ok(self.client().produce(self.sides.topic(self.to, &partition.log), partition.index, -1, batch).await)
    }

    pub async fn commit(self, group: &str, positions: &Positions) -> Result<()> {
        let mut logs = Vec::from_iter(positions.keys().map(|partition| &partition.log));
        logs.dedup();
        for log in logs {
            self.check_ids(log).await?;
        }

        let (commits, share_starts) = groups::by_type(self.sides, self.to, positions);
        if !commits.is_empty() {
            self.client().group_admin().commit_all(group, &commits).await?;
        }
        for (topic, starts) in share_starts {
            self.client().group_admin().set_share_starts(group, topic, &starts).await?;
        }
        Ok(())
    }

    fn client(&self) -> &Client {
        self.sides.client(self.to)
    }

    async fn may_remove(self, log: &str, part: &str, description: String) -> Result<bool> {
        Ok(Removal { log, part, description, doubt: None }.permit(self.ledger, self.to).await?.is_some())
    }

    async fn check_ids(self, log: &str) -> Result<()> {
        if self.to == Side::Flotilla {
            return Ok(());
        }
        let ours =
            self.ledger.record().topics.get(self.sides.topic(Side::Flotilla, log)).map(|state| state.id.to_string());
        let theirs = self.ledger.note::<LogEntry>(&notes::entry_key(log)).and_then(|entry| entry.identity);
        ensure!(ours.is_some(), "topic {log} is not in the migration");
        for (side, expected) in [(Side::Flotilla, ours), (Side::Source, theirs)] {
            let topic = self.sides.topic(side, log);
            let listed = self.sides.client(side).metadata(Some(&[topic]), false).await?.topics.pop();
            let id = listed.filter(|listed| !listed.partitions.is_empty()).map(|listed| listed.topic_id.to_string());
            ensure!(id == expected, "topic {topic} in {} is not the one that was moved", side.in_words());
        }
        Ok(())
    }
}
