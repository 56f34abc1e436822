//! The dry run for Kafka: topics and their configs, sizes and rates, groups and transactions.
//! Invariant: it joins no group, and reads only the first batch of each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use node_client::{Client, ConfigEntry, Error, GroupType, Position, TopicPartition};
use tokio::time::{Instant, sleep};
use wire::kafka::BatchError;
use wire::kafka::messages::{DescribeLogDirsRequest, DescribeTransactionsRequest, ListTransactionsRequest};

use super::configs::{is_internal, select, translate};
use super::permissions::{self, cause};
use super::{groups, is_supported};
use crate::Context;
use crate::args::{Run, is_selected};
use crate::assess::{Report, TemporaryNode};
use crate::source::Selection;

/// The write rate is the growth of the logs during at least this time.
const SAMPLE_TIME: Duration = Duration::from_secs(3);
const FETCHES_IN_FLIGHT: usize = 16;
const DESCRIBE_CLUSTER: &str = "Allow the source user Describe on the cluster, and check that all brokers run.";

type Sizes = BTreeMap<TopicPartition, u64>;

struct Survey<'a> {
    source: Client,
    brokers: Vec<i32>,
    only: &'a [String],
    /// The topics that the source lists, and that the copy skips.
    skipped: BTreeSet<String>,
    report: Report,
    /// Whether a topic may have records that the brokers' disks do not hold.
    may_be_tiered: bool,
}

pub async fn assess(context: &Context, run: &Run) -> anyhow::Result<Report> {
    let addresses = context.source.addresses.join(",");
    let source = Client::with(&addresses, context.source.credentials.clone());
    let mut report = Report::new(format!("Kafka at {addresses}"));
    if !is_supported(&source).await? {
        let remedy = "Upgrade Kafka, or use MirrorMaker 2.";
        report.blocks("cluster", "version", "The copy needs Kafka 3.0 or later, so nothing else was checked.", remedy);
        return Ok(report);
    }
    let metadata = source.metadata(None, false).await?;
    let brokers = metadata.brokers.iter().map(|broker| broker.node_id).collect();
    let Selection { logs, omitted } = Box::pin(select(&source, |topic| is_selected(&run.only, topic))).await?;
    for (name, kind) in omitted {
        let reason = "It is not a topic, so a migration through Kafka's protocol does not copy it.";
        report.blocks(&kind.to_string(), name, reason, "Leave it out with --only, or move it with a backup.");
    }
    let names = metadata.topics.iter().filter_map(|topic| topic.name.as_ref());
    let mut skipped: BTreeSet<String> = names.map(|name| name.to_string()).collect();
    for log in &logs {
        skipped.remove(&log.name);
    }
    report.found.identity = metadata.cluster_id.as_ref().map(|id| id.to_string()).unwrap_or_default();
    report.found.logs.clone_from(&logs);
    let mut survey = Survey { source, brokers, only: &run.only, skipped, report, may_be_tiered: false };

    let node = Box::pin(TemporaryNode::start()).await?;
    let trial = Client::new(&node.kafka);
    let mut partitions = Vec::new();
    for log in &logs {
        survey.report.usage.logs += 1;
        partitions.extend((0..log.partitions).map(|index| (log.name.clone(), index)));
        Box::pin(survey.topic(&trial, &log.name, log.partitions)).await?;
    }
    if partitions.is_empty() {
        let remedy = "Check --only, and allow the source user Read and DescribeConfigs on the topics.";
        survey.report.unknown("topic", "all", "No topic is both visible and selected.", remedy);
    }

    Box::pin(survey.message_formats(&partitions)).await?;
    if let Err(error) = Box::pin(survey.groups(&trial)).await {
        survey.report.unknown("group", "all", format!("They cannot be listed: {}", cause(&error)), DESCRIBE_CLUSTER);
    }
    if let Err(error) = Box::pin(survey.transactions()).await {
        let remedy = "Move each transactional application together with its groups and output topics.";
        survey.report.unknown("transactional id", "all", format!("They cannot be listed: {}", cause(&error)), remedy);
    }
    Box::pin(permissions::assess(&mut survey.report, &survey.source, &node.admin, run.acl_file.as_deref())).await?;
    if let Err(error) = Box::pin(survey.measure(&partitions)).await {
        let reason = format!("The sizes cannot be read, and topics or groups may be hidden: {}", cause(&error));
        survey.report.unknown("cluster", "sizes", reason, DESCRIBE_CLUSTER);
    }
    let reason = "Kafka does not show how clients authenticate, or which applications produce to a topic.";
    let remedy = "Check that Flotilla supports each client's login method. Move all producers of a topic together.";
    survey.report.unknown("clients", "all", reason, remedy);
    Ok(survey.report)
}

impl Survey<'_> {
    /// Also true for a matching topic that the source's user may not see.
    fn selects(&self, topic: &str) -> bool {
        !is_internal(topic) && is_selected(self.only, topic) && !self.skipped.contains(topic)
    }

    /// Asks the temporary node whether it would create the topic's mirror. Fails only if that node fails.
    async fn topic(&mut self, trial: &Client, name: &str, partitions: i32) -> Result<(), Error> {
        let entries = match self.source.topic_configs(name).await {
            Ok(entries) => entries,
            Err(error) => {
                let remedy = "Allow the source user DescribeConfigs on the topic. The copy needs that too.";
                self.report.unknown("topic", name, format!("The configs cannot be read: {}", cause(&error)), remedy);
                self.may_be_tiered = true;
                return Ok(());
            }
        };
        self.may_be_tiered |= judge_tiering(&mut self.report, name, &entries);

        let translated = translate(&entries);
        for (key, value) in &translated.dropped {
            let reason = format!("The config {key}={value} is not copied.");
            self.report.changes("topic", name, reason, "Check that no application depends on it.");
        }
        match trial.preview_topic(name, partitions, -1, &translated.configs).await {
            Ok(_) => self.report.fits("topic", name),
            Err(error @ Error::Code { .. }) => {
                let remedy = "Change the topic in Kafka, or leave it out with --only.";
                self.report.blocks("topic", name, format!("Flotilla rejects it: {error}"), remedy);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A log keeps each batch in the format in which it was written, so the oldest batch shows an old format first.
    async fn message_formats(&mut self, partitions: &[TopicPartition]) -> Result<(), Error> {
        let source = &self.source;
        let extents = source.extents(partitions).await?.into_iter().filter(|(_, bounds)| bounds.start < bounds.end);
        let reads = stream::iter(extents).map(|((topic, partition), bounds)| async move {
            let position = Position { topic, partition, offset: bounds.start };
            let batches = async { source.fetch_partition(&position, 1, false).await?.all_batches() }.await;
            (position.topic, batches.err())
        });
        for (topic, error) in reads.buffer_unordered(FETCHES_IN_FLIGHT).collect::<Vec<_>>().await {
            match error {
                Some(Error::Batch(BatchError::OldMagic { magic })) => {
                    let reason = format!("It has records in message format v{magic}, which predates Kafka 0.11.");
                    let remedy = "Delete those records, or copy the topic with MirrorMaker 2.";
                    self.report.blocks("topic", topic, reason, remedy);
                }
                Some(error) => {
                    let reason = format!("Its message format cannot be read: {}", cause(&error));
                    self.report.unknown("topic", topic, reason, "Allow the source user Read on the topic.");
                }
                None => {}
            }
        }
        Ok(())
    }

    async fn groups(&mut self, trial: &Client) -> Result<(), Error> {
        for (name, kind) in self.source.group_admin().groups().await? {
            let positions = match kind {
                GroupType::Share => self.source.group_admin().all_share_starts(&name).await,
                _ => self.source.group_admin().commits(&name).await,
            };
            match positions {
                Ok(positions)
                    if positions.keys().any(|(topic, _)| self.selects(topic))
                        || (positions.is_empty() && self.only.is_empty()) =>
                {
                    judge_group(&mut self.report, &name, &kind);
                    self.report.found.groups.insert(name.clone());
                    self.group_configs(trial, &name).await;
                }
                Ok(_) => {}
                Err(error) => {
                    let remedy = "Allow the source user Describe on the group. The copy needs that too.";
                    let reason = format!("The offsets cannot be read: {}", cause(&error));
                    self.report.unknown("group", &name, reason, remedy);
                }
            }
        }
        Ok(())
    }

    async fn group_configs(&mut self, trial: &Client, group: &str) {
        match groups::own_configs(&self.source, group).await {
            Ok(changes) if changes.is_empty() => {}
            Ok(changes) => {
                if let Err(error) = trial.alter_group(group, &changes).await {
                    let reason = format!("Its configs are not copied, because Flotilla rejects them: {error}");
                    self.report.changes("group", group, reason, "Set the supported ones with `flotilla group alter`.");
                }
            }
            Err(error) => {
                let remedy = "Allow the source user DescribeConfigs on the group.";
                self.report.unknown("group configs", group, format!("They cannot be read: {}", cause(&error)), remedy);
            }
        }
    }

    /// Kafka names the topics of a transaction only while it is open, and never its groups.
    async fn transactions(&mut self) -> Result<(), Error> {
        for id in &self.brokers {
            let broker = self.source.broker(*id).await?;
            let listed = broker.call(&ListTransactionsRequest::default()).await?;
            Error::check(listed.error_code)?;
            let transactional_ids = listed.transaction_states.into_iter().map(|state| state.transactional_id).collect();
            let described =
                broker.call(&DescribeTransactionsRequest { transactional_ids, ..Default::default() }).await?;

            for state in described.transaction_states {
                let name = state.transactional_id.as_str();
                let topics = state.topics.iter().map(|topic| topic.topic.as_str()).filter(|topic| !is_internal(topic));
                let remedy = "A transactional application moves together with its groups and output topics.";
                if topics.clone().any(|topic| self.selects(topic)) {
                    let members = topics.map(|topic| format!("topic {topic}"));
                    self.report.together(members.chain([format!("transactional id {name}")]), remedy);
                } else if topics.count() == 0 {
                    let reason = "Kafka shows its topics only during a transaction.";
                    self.report.unknown("transactional id", name, reason, remedy);
                }
            }
        }
        Ok(())
    }

    /// The size of the largest replica of each selected partition, also of topics that the user may not describe.
    async fn sizes(&self) -> Result<Sizes, Error> {
        let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
        let mut sizes = Sizes::new();
        for id in &self.brokers {
            let response = self.source.broker(*id).await?.call(&request).await?;
            Error::check(response.error_code)?;
            let topics = response.results.iter().flat_map(|directory| &directory.topics);
            for topic in topics.filter(|topic| self.selects(topic.name.as_str())) {
                for partition in &topic.partitions {
                    let size = sizes.entry((topic.name.to_string(), partition.partition_index)).or_default();
                    *size = u64::try_from(partition.partition_size).unwrap_or(0).max(*size);
                }
            }
        }
        Ok(sizes)
    }

    async fn measure(&mut self, partitions: &[TopicPartition]) -> Result<(), Error> {
        self.report.usage.partitions = partitions.len() as u64;
        let first = self.sizes().await?;
        let sampled = Instant::now();
        sleep(SAMPLE_TIME).await;
        let sizes = self.sizes().await?;
        let seconds = sampled.elapsed().as_secs_f64();
        let extents = self.source.extents(partitions).await?;

        let visible: BTreeSet<&String> = partitions.iter().map(|(topic, _)| topic).collect();
        for (topic, _) in first.keys().filter(|(topic, _)| !visible.contains(topic)) {
            let remedy = "Allow the source user Read and DescribeConfigs on the topic, or it is not copied.";
            self.report.unknown("topic", topic, "The source user may not see it.", remedy);
        }

        let growth = |partition| Some(sizes.get(partition)?.saturating_sub(*first.get(partition)?));
        let offsets = |partition| extents.get(partition).map(|extent| extent.end.abs_diff(extent.start));
        let grown: Option<u64> = partitions.iter().map(growth).sum();
        self.report.usage.bytes_per_second = grown.map(|bytes| (bytes as f64 / seconds) as u64);
        self.report.usage.messages = partitions.iter().map(offsets).sum();
        if !self.may_be_tiered {
            self.report.usage.bytes = partitions.iter().map(|partition| sizes.get(partition)).sum();
        }
        Ok(())
    }
}

/// Returns whether the topic uses tiered storage.
fn judge_tiering(report: &mut Report, topic: &str, entries: &[ConfigEntry]) -> bool {
    let is_tiered = entries.iter().any(|it| it.name == "remote.storage.enable" && it.value.as_deref() == Some("true"));
    if is_tiered {
        let reason = "Flotilla has no tiered storage, and Kafka does not report the size of the remote segments.";
        report.changes("topic", topic, reason, "Size the disks for the whole retention, or shorten the retention.");
    }
    is_tiered
}

fn judge_group(report: &mut Report, name: &str, kind: &GroupType) {
    match kind {
        GroupType::Consumer => report.fits("group", name),
        GroupType::Share => {
            let reason = "Only the start offsets of a share group are copied, so later acknowledgements are forgotten.";
            report.changes("group", name, reason, "Let the group catch up before its cutover, or accept duplicates.");
        }
        GroupType::Other(kind) if kind.eq_ignore_ascii_case("streams") => {
            let reason = "Flotilla does not support the streams rebalance protocol.";
            report.blocks("group", name, reason, "Set group.protocol=classic in the Kafka Streams application.");
        }
        GroupType::Other(kind) => {
            let reason = format!("A group of the type {kind} is not copied. Its members create it again.");
            report.changes("group", name, reason, "Move all its members together with their topics.");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiered_storage_changes_and_a_streams_group_blocks() {
        let mut report = Report::new("Kafka");
        let entry = ConfigEntry { name: "remote.storage.enable".to_owned(), value: Some("true".to_owned()), own: true };
        assert!(judge_tiering(&mut report, "orders", &[entry]));
        judge_group(&mut report, "joins", &GroupType::Other("streams".to_owned()));

        let report = format!("{report:?}");
        assert!(
            report.contains(r#"Changes, kind: "topic""#) && report.contains(r#"Blocks, kind: "group""#),
            "{report}"
        );
    }
}
