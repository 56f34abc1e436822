//! Lists topics, and copies their configs to the other side.
//! Invariant: a config that Flotilla acts on is copied with its effective value, because the defaults may differ.

use std::time::Duration;

use anyhow::{Context, Result};
use model::config::{Support, split, topic_key};
use model::controller::topology::LogKind;
use node_client::{Client, ConfigEntry};

use super::writer::{ConfigUpdate, Writer};
use crate::source::{Log, Selection, Side};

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

/// Decides which topics are copied, for the dry run and for the copy.
pub async fn select(client: &Client, is_wanted: impl Fn(&str) -> bool) -> Result<Selection> {
    let mut logs = Vec::new();
    for topic in client.metadata(None, false).await?.topics {
        let name = topic.name.map(|name| name.to_string()).unwrap_or_default();
        if !topic.is_internal && !is_internal(&name) && is_wanted(&name) {
            let partitions = i32::try_from(topic.partitions.len())?;
            let identity = topic.topic_id.to_string();
            logs.push(Log { name, identity, partitions, ..Log::default() });
        }
    }

    let names = Vec::from_iter(logs.iter().map(|log| log.name.as_str()));
    let configs = client.configs_of_topics(&names, &[CLEANUP_POLICY, TOMBSTONE_RETENTION]).await?;
    // Flotilla also lists its queues and streams as topics. Their records would arrive without their state.
    let mut omitted = client.kinds(&names).await?;
    omitted.retain(|_, kind| *kind != LogKind::Topic);
    logs.retain(|log| !omitted.contains_key(&log.name));

    let value = |log: &Log, key: &str| configs.get(&log.name)?.get(key);
    for log in &mut logs {
        log.is_sparse = value(log, CLEANUP_POLICY).is_some_and(|list| split(list).any(|policy| policy == "compact"));
        if log.is_sparse {
            let ms = value(log, TOMBSTONE_RETENTION).and_then(|ms| ms.parse().ok());
            log.tombstone_retention = ms.map(Duration::from_millis);
        }
    }
    Ok(Selection { logs, omitted })
}

/// The configs of the other side that the topic should have on the writer's side.
pub async fn wanted(writer: Writer<'_>, log: &str) -> Result<Vec<(String, String)>> {
    let topic = writer.sides.topic(writer.to.other(), log);
    let entries = writer.sides.client(writer.to.other()).topic_configs(topic).await;
    let mut configs = translate(&entries.with_context(|| format!("cannot read the configs of topic {topic}"))?).configs;
    configs.retain(|(key, _)| writer.to == Side::Flotilla || COPIED_BACK.contains(&key.as_str()));
    Ok(configs)
}

pub async fn copy(writer: Writer<'_>, log: &str) -> Result<()> {
    let current = writer.sides.client(writer.to).topic_configs(writer.sides.topic(writer.to, log)).await?;
    let mut updates = Vec::new();
    let mut equal = Vec::new();
    for (key, value) in wanted(writer, log).await? {
        match current.iter().find(|entry| entry.name == key).and_then(|entry| entry.value.as_deref()) {
            Some(old) if old == value => equal.push(key),
            old => {
                updates.push(ConfigUpdate { shortens: old.is_none_or(|old| shortens(&key, old, &value)), key, value })
            }
        }
    }
    writer.set_configs(log, updates, &equal).await
}

/// False only if the topic certainly keeps and accepts at least as much with the new value. The timestamp type is no
/// number, and decides from when retention counts.
fn shortens(key: &str, old: &str, new: &str) -> bool {
    if key == CLEANUP_POLICY {
        return !split(new).all(|policy| split(old).any(|known| known == policy));
    }
    let limit = |value: &str| value.parse::<i64>().ok().map(|number| if number < 0 { i64::MAX } else { number });
    limit(old).zip(limit(new)).is_none_or(|(old, new)| new < old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_higher_limit_or_fewer_policies_shorten_nothing() {
        for (key, old, new, expected) in [
            ("retention.ms", "1000", "2000", false),
            ("retention.ms", "1000", "-1", false),
            ("retention.ms", "-1", "2000", true),
            ("retention.bytes", "2000", "1000", true),
            (CLEANUP_POLICY, "compact,delete", "compact", false),
            (CLEANUP_POLICY, "compact", "delete", true),
            (CLEANUP_POLICY, "delete", "compact,delete", true),
            ("message.timestamp.type", "LogAppendTime", "CreateTime", true),
        ] {
            assert_eq!(shortens(key, old, new), expected, "{key} from {old} to {new}");
        }
    }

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
