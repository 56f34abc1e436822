//! Finds the effective value of a config and its source, for Kafka's DescribeConfigs and for code that reads a config.
//!
//! A value can be set in several places. The first of these that has a value wins: the topic or group, the node, the
//! cluster's defaults, and the built-in default. For a key that the node reads from its config file, a description also
//! lists the file's value, ahead of the built-in default.
//!
//! Invariant: DescribeConfigs reports the value that the cluster really uses.

use std::collections::BTreeSet;

use crate::compaction;
use crate::config::{
    self, CLASSIC_DELIVERY_COUNT, CLIENT_METRICS_KEYS, GROUP_KEYS, HOURS_KEYS, Key, REAUTH_KEY, RECLAIM_HISTORY,
    TOPIC_KEYS, UNKNOWN_BROKER_KEY,
};
use crate::controller::image::Configs;
use crate::controller::topology::LogOperation;
use crate::controller::{ConfigResource, Image, Topic};
use crate::ids::NodeId;
use crate::level::Level;
use crate::retention::Rules;

/// Where a config's value comes from: Kafka's ConfigSource, numbered as in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Source {
    /// The config is set on the topic itself, and overrides the broker defaults.
    Topic = 1,
    /// The config was set at run time for one node (Kafka's DYNAMIC_BROKER_CONFIG).
    Node = 2,
    /// The config was set at run time for all nodes (Kafka's DYNAMIC_DEFAULT_BROKER_CONFIG).
    Cluster = 3,
    /// The value comes from the node's own config file.
    Static = 4,
    Default = 5,
    /// The config is set on a client metrics subscription (KIP-714).
    ClientMetrics = 7,
    /// The config is set on the consumer group or share group itself.
    Group = 8,
}

/// The value that one source, such as the topic or the node, gives a config. Kafka calls this a config synonym.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synonym<'a> {
    /// The config's name where this value is set: for example, `retention.ms` on a topic, but `log.retention.ms` on a
    /// broker.
    pub name: &'a str,
    /// `None` if the config is sensitive, such as a password, whose value clients must not see.
    pub value: Option<String>,
    pub source: Source,
}

/// The description of one config of a resource, as DescribeConfigs returns it.
#[derive(Clone, Debug, PartialEq)]
pub struct Described<'a> {
    pub name: &'a str,
    /// The config's definition, with its type and documentation.
    pub key: &'static Key,
    /// The config value that is in effect, or `None` if it is null or is a secret such as a password.
    pub value: Option<String>,
    /// Where the config value that is in effect was set, for example on the topic or as a cluster-wide default.
    pub source: Source,
    /// Every value that the config has, such as the topic's own, the cluster's and the built-in default. The first is
    /// in effect and overrides the others.
    pub synonyms: Vec<Synonym<'a>>,
}

/// Looks up the config values that are in effect for topics, groups and nodes. A topic's or group's own value wins,
/// then the node's value, then the cluster-wide value, then the built-in default.
#[derive(Clone, Copy)]
pub struct EffectiveConfigs<'a> {
    pub(super) image: &'a Image,
}

impl Image {
    pub fn configs(&self) -> EffectiveConfigs<'_> {
        EffectiveConfigs { image: self }
    }
}

impl<'a> EffectiveConfigs<'a> {
    /// The response to DescribeConfigs for a topic. `node` is the responding node, and `statics` are the values in that
    /// node's config file.
    pub fn describe_topic(self, topic: &Topic, node: Option<NodeId>, statics: &Configs) -> Vec<Described<'static>> {
        let describe =
            |key: &'static Key| self.describe_own(key, topic.configs.get(key.name), Source::Topic, node, statics);
        TOPIC_KEYS.iter().map(describe).collect()
    }

    /// The response to DescribeConfigs for a group or for a client metrics subscription (KIP-714).
    pub fn describe_named(self, resource: &ConfigResource, node: Option<NodeId>) -> Vec<Described<'static>> {
        let (keys, source) = match resource {
            ConfigResource::Group(_) => (GROUP_KEYS, Source::Group),
            _ => (CLIENT_METRICS_KEYS, Source::ClientMetrics),
        };
        let own = |key: &Key| self.image.settings.named.get(resource)?.get(key.name);
        keys.iter().map(|key| self.describe_own(key, own(key), source, node, &Configs::new())).collect()
    }

    /// Describes one config of a topic or group: the value that is set there (`own`), if any, followed by the defaults
    /// that it would otherwise inherit.
    fn describe_own(
        self,
        key: &'static Key,
        own: Option<&String>,
        source: Source,
        node: Option<NodeId>,
        statics: &Configs,
    ) -> Described<'static> {
        let mut synonyms = Vec::new();
        push(&mut synonyms, key.name, own, source, false);
        match key.broker_name {
            "" => push(&mut synonyms, key.name, key.default, Source::Default, false),
            name => synonyms.extend(self.describe_broker_key(name, node, statics).synonyms),
        }
        described(key.name, key, synonyms)
    }

    /// Describes every broker config that is known or is set, ordered by name. Without a `node`, describes the
    /// cluster's defaults.
    pub fn describe_broker(self, node: Option<NodeId>, statics: &Configs) -> Vec<Described<'a>> {
        let mut names: BTreeSet<&str> = config::broker_keys().map(|key| key.name).collect();
        names.extend(self.image.settings.cluster.keys().map(String::as_str));
        for (id, configs) in &self.image.settings.nodes {
            if node.is_none_or(|node| node == *id) {
                names.extend(configs.keys().map(String::as_str));
            }
        }
        names.into_iter().map(|name| self.describe_broker_key(name, node, statics)).collect()
    }

    /// Describes `log.retention.hours` and `log.roll.hours`, which are computed from the corresponding `.ms` configs.
    /// They are never reported as dynamic configs, because tools would then try to set them.
    pub fn describe_hours(self, node: NodeId) -> Vec<Described<'static>> {
        let describe = |key: &'static Key| {
            let in_ms = self.describe_broker_key(key.broker_name, Some(node), &Configs::new());
            let hours = match in_ms.value.and_then(|ms| ms.parse::<u64>().ok()) {
                Some(ms) => i32::try_from(ms.div_ceil(3_600_000)).unwrap_or(i32::MAX),
                None => -1,
            };
            let source = if in_ms.source == Source::Default { Source::Default } else { Source::Static };
            described(key.name, key, vec![Synonym { name: key.name, value: Some(hours.to_string()), source }])
        };
        HOURS_KEYS.iter().map(describe).collect()
    }

    /// Describes the config `connections.max.reauth.ms` for a node on which a client's login lasts for `lifetime_ms`.
    pub fn describe_reauth(lifetime_ms: u128) -> Described<'static> {
        let source = if lifetime_ms == 0 { Source::Default } else { Source::Static };
        let synonym = Synonym { name: REAUTH_KEY.name, value: Some(lifetime_ms.to_string()), source };
        described(REAUTH_KEY.name, &REAUTH_KEY, vec![synonym])
    }

    fn describe_broker_key<'n>(self, name: &'n str, node: Option<NodeId>, statics: &Configs) -> Described<'n> {
        let key = config::broker_key(name).unwrap_or(&UNKNOWN_BROKER_KEY);
        let hidden = key.is_sensitive();
        let mut synonyms = Vec::new();
        let of_node = node.and_then(|node| self.node_value(node, name));
        push(&mut synonyms, name, of_node, Source::Node, hidden);
        push(&mut synonyms, name, usable(&self.image.settings.cluster, name), Source::Cluster, hidden);
        let from_file = statics.get(name).filter(|_| key.is_read_only() || key.is_own());
        push(&mut synonyms, name, from_file, Source::Static, hidden);
        push(&mut synonyms, name, self.broker_default(key), Source::Default, hidden);
        described(name, key, synonyms)
    }

    /// The built-in default of a broker config. A few defaults depend on the `storage.version` that the cluster was
    /// created with, so that an upgrade does not change which data is deleted or moved, or what clients receive.
    pub fn broker_default(self, key: &Key) -> Option<&'static str> {
        let first_level = self.image.settings.sections.founded_at;
        match key.name {
            RECLAIM_HISTORY if first_level.is_some() => Some("true"),
            config::AUTOMATION if first_level >= Some(Level::V7.number()) => Some("true"),
            CLASSIC_DELIVERY_COUNT if first_level >= Some(Level::V7.number()) => Some("false"),
            _ => key.default,
        }
    }

    /// The effective value of the broker config `name` on `node`, or the cluster-wide value if no node is given. A null
    /// value is returned as an empty string.
    pub fn broker_value(self, name: &str, node: Option<NodeId>) -> &'a str {
        let of_node = node.and_then(|node| self.node_value(node, name));
        let set = of_node.or_else(|| usable(&self.image.settings.cluster, name));
        set.or_else(|| self.broker_default(config::broker_key(name)?)).unwrap_or_default()
    }

    /// The value of the broker config `name` that is set for `node` alone, if it can take effect.
    fn node_value(self, node: NodeId, name: &str) -> Option<&'a str> {
        usable(self.image.settings.nodes.get(&node)?, name).filter(|_| !config::is_cluster_wide(name))
    }

    /// The effective value of the topic config `name`: the topic's own value, or else its default on `node`. Returns an
    /// empty string for an unknown config.
    pub fn topic_value(self, topic: &'a Topic, name: &str, node: Option<NodeId>) -> &'a str {
        if let Some(value) = topic.configs.get(name) {
            return value;
        }
        match super::topology::STREAM_CONFIGS.into_iter().find(|(key, _)| *key == name) {
            Some((_, value)) if self.is_governed(topic) => value,
            _ => self.default_value(config::topic_key(name), node),
        }
    }

    /// Whether the topic stores a RabbitMQ, NATS or Redis stream that applies its own retention limits and timestamps,
    /// instead of Kafka's defaults.
    fn is_governed(self, topic: &Topic) -> bool {
        self.image.queue_of_topic(topic.id).is_some_and(|queue| self.image.allows(queue, LogOperation::GovernTopic))
    }

    /// The effective value of the group config `name`: the group's own value, or else its default on `node`. Returns an
    /// empty string for an unknown config.
    pub fn group_value(self, group: &str, name: &str, node: Option<NodeId>) -> &'a str {
        let group = ConfigResource::Group(group.to_owned());
        let own = self.image.settings.named.get(&group).and_then(|configs| configs.get(name));
        own.map_or_else(|| self.default_value(group.key(name), node), String::as_str)
    }

    /// The value of a config for a topic or group that does not set it: that of the corresponding broker config if
    /// there is one, and otherwise the built-in default.
    pub(super) fn default_value(self, key: Option<&Key>, node: Option<NodeId>) -> &'a str {
        match key {
            Some(key) if !key.broker_name.is_empty() => self.broker_value(key.broker_name, node),
            Some(key) => key.default.unwrap_or_default(),
            None => "",
        }
    }

    /// The largest record batch that the topic accepts, in bytes (`max.message.bytes`).
    pub fn max_message_bytes(self, topic: &Topic, node: Option<NodeId>) -> usize {
        self.topic_value(topic, "max.message.bytes", node).parse().unwrap_or(0)
    }

    /// Whether the leader stamps the topic's records with the time of their append (Kafka's `LogAppendTime`).
    pub fn is_log_append_time(self, topic: &Topic, node: Option<NodeId>) -> bool {
        self.is_governed(topic) || self.topic_value(topic, "message.timestamp.type", node) == "LogAppendTime"
    }

    /// Whether the topic's `cleanup.policy` includes `policy`, such as `compact`.
    pub fn cleans_up_by(self, policy: &str, topic: &Topic, node: Option<NodeId>) -> bool {
        self.topic_value(topic, "cleanup.policy", node).split(',').any(|word| word.trim() == policy)
    }

    /// A topic's limits on the age and size of its log and of each segment, from `retention.ms`, `segment.bytes` and
    /// related configs.
    pub fn retention(self, topic: &Topic, node: Option<NodeId>) -> Rules {
        let number = |name| self.topic_value(topic, name, node).parse().unwrap_or(-1);
        let limit = |name| if self.cleans_up_by("delete", topic, node) { number(name) } else { -1 };

        let lag_ms = self.compaction(topic, node).map_or(i64::MAX, |rules| rules.segment_ms_max());
        let segment_ms = number("segment.ms").min(lag_ms);
        Rules::new(limit("retention.ms"), limit("retention.bytes"), segment_ms, number("segment.bytes"))
    }

    /// The compaction settings of a topic, or `None` if the topic is not compacted.
    pub fn compaction(self, topic: &Topic, node: Option<NodeId>) -> Option<compaction::Rules> {
        let number = |name| self.topic_value(topic, name, node).parse().unwrap_or(0);
        self.cleans_up_by("compact", topic, node).then(|| compaction::Rules {
            dirty_ratio_min: self.topic_value(topic, "min.cleanable.dirty.ratio", node).parse().unwrap_or(0.5),
            lag_ms_min: number("min.compaction.lag.ms"),
            lag_ms_max: number("max.compaction.lag.ms"),
            tombstone_ms: number("delete.retention.ms"),
        })
    }

    /// Whether a request for a missing topic creates the topic (`auto.create.topics.enable`).
    pub fn auto_creates_topics(self, node: Option<NodeId>) -> bool {
        self.broker_value("auto.create.topics.enable", node) == "true"
    }
}

fn usable<'a>(configs: &'a Configs, name: &str) -> Option<&'a str> {
    configs.get(name).map(String::as_str).filter(|value| config::is_usable(name, value))
}

fn push<'a>(to: &mut Vec<Synonym<'a>>, name: &'a str, value: Option<impl Into<String>>, source: Source, hidden: bool) {
    if let Some(value) = value {
        to.push(Synonym { name, value: (!hidden).then(|| value.into()), source });
    }
}

fn described<'a>(name: &'a str, key: &'static Key, synonyms: Vec<Synonym<'a>>) -> Described<'a> {
    let value = synonyms.first().and_then(|first| first.value.clone());
    let source = synonyms.first().map_or(Source::Default, |first| first.source);
    Described { name, key, value, source, synonyms }
}
