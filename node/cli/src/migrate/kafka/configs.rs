//! Lists topics, and copies their partition counts and configs to the other side.
//! Invariant: a config that Flotilla acts on is copied with its effective value, because the defaults may differ.

use std::time::Duration;

use anyhow::{Context, Result};
use model::config::{Support, split, topic_key};
use model::controller::topology::LogKind;
use wire::kafka::ErrorCode;

use super::sides::Sides;
use crate::client::{Client, ConfigChange, ConfigEntry, Error};
use crate::migrate::args::is_selected;
use crate::migrate::source::{Log, Side};

const CLEANUP_POLICY: &str = "cleanup.policy";
const TOMBSTONE_RETENTION: &str = "delete.retention.ms";
/// The configs that decide which records a topic accepts and keeps. Every version of Kafka knows them.
const COPIED_BACK: [&str; 7] = [
    CLEANUP_POLICY,
    TOMBSTONE_RETENTION,
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

#[derive(Default)]
pub struct Translated {
    /// The configs of the mirror.
    pub configs: Vec<(String, String)>,
    /// What is set on the source's topic, and is not copied.
    pub dropped: Vec<(String, String)>,
}

pub fn translate(entries: &[ConfigEntry]) -> Translated {
    let mut translated = Translated::default();
    for entry in entries {
        let Some(value) = &entry.value else { continue };
        let is_copied = topic_key(&entry.name).is_some_and(|key| match key.support {
            Support::Honoured => true,
            // A throttle names brokers of the source.
            Support::Kept(_) => entry.own && !key.name.ends_with(".throttled.replicas"),
            Support::Only(supported, _) => entry.own && value == supported,
            Support::ReadOnly => false,
        });
        if is_copied {
            translated.configs.push((entry.name.clone(), value.clone()));
        } else if entry.own {
            translated.dropped.push((entry.name.clone(), value.clone()));
        }
    }
    translated
}

/// Whether the brokers keep their own state in this topic. Applications use the prefix `__` too.
pub fn is_internal(topic: &str) -> bool {
    ["__consumer_offsets", "__transaction_state", "__share_group_state", "__remote_log_metadata"].contains(&topic)
}

pub async fn list(client: &Client, only: &[String]) -> Result<Vec<Log>> {
    let mut logs = Vec::new();
    for topic in client.metadata(None, false).await?.topics {
        let name = topic.name.map(|name| name.to_string()).unwrap_or_default();
        if !topic.is_internal && !is_internal(&name) && is_selected(only, &name) {
            anyhow::ensure!(!topic.partitions.is_empty(), "topic {name} has no partitions yet");
            let partitions = i32::try_from(topic.partitions.len())?;
            let identity = topic.topic_id.to_string();
            logs.push(Log { name, identity, partitions, is_sparse: false, tombstone_retention: None });
        }
    }

    let names = Vec::from_iter(logs.iter().map(|log| log.name.as_str()));
    let configs = client.configs_of_topics(&names, &[CLEANUP_POLICY, TOMBSTONE_RETENTION]).await?;
    let kinds = client.kinds(&names).await?;
    let value = |log: &Log, key: &str| configs.get(&log.name)?.get(key);
    // Flotilla also lists its queues and streams as topics.
    logs.retain(|log| kinds.get(&log.name).is_none_or(|kind| *kind == LogKind::Topic));
    for log in &mut logs {
        log.is_sparse = value(log, CLEANUP_POLICY).is_some_and(|list| split(list).any(|policy| policy == "compact"));
        if log.is_sparse {
            let ms = value(log, TOMBSTONE_RETENTION).and_then(|ms| ms.parse().ok());
            log.tombstone_retention = ms.map(Duration::from_millis);
        }
    }
    Ok(logs)
}

pub async fn define(sides: &Sides, to: Side, log: &Log) -> Result<()> {
    let name = log.name.as_str();
    let entries = sides.client(to.other()).topic_configs(name).await;
    let mut configs = translate(&entries.with_context(|| format!("cannot read the configs of topic {name}"))?).configs;
    configs.retain(|(key, _)| to == Side::Flotilla || COPIED_BACK.contains(&key.as_str()));

    let client = sides.client(to);
    let existing = client.metadata(Some(&[name]), false).await?.topics.pop().ok_or(Error::NoLeader)?;
    if existing.error_code == ErrorCode::UnknownTopicOrPartition.code() {
        let created = client.create_topic(name, log.partitions, -1, &configs).await;
        return created.with_context(|| format!("cannot create topic {name}"));
    }
    Error::check(existing.error_code)?;
    if i32::try_from(existing.partitions.len())? < log.partitions {
        let grown = client.grow_topic(name, log.partitions).await;
        // Partitions can appear on the passive side, whose configs must not replace those of the active side.
        return grown.with_context(|| format!("cannot add partitions to topic {name}"));
    }

    let current = client.topic_configs(name).await?;
    configs.retain(|(key, value)| !current.iter().any(|it| it.name == *key && it.value.as_ref() == Some(value)));
    if !configs.is_empty() {
        let changes = Vec::from_iter(configs.into_iter().map(|(key, value)| ConfigChange::Set(key, value)));
        let altered = client.alter_topic(name, &changes).await;
        altered.with_context(|| format!("cannot change the configs of topic {name}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_retention_is_copied_and_tiered_storage_is_not() {
        let entry = |name: &str, value: &str, own| ConfigEntry { name: name.into(), value: Some(value.into()), own };
        let translated = translate(&[
            entry("retention.ms", "31536000000", false),
            entry("flush.ms", "5", false),
            entry("remote.storage.enable", "true", true),
            entry("message.format.version", "3.0-IV1", false),
        ]);
        assert_eq!(translated.configs, [("retention.ms".to_owned(), "31536000000".to_owned())]);
        assert_eq!(translated.dropped, [("remote.storage.enable".to_owned(), "true".to_owned())]);
    }
}
