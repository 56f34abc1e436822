//! The kinds of entry in a manifest, and their keys. Users keep these names in files, so they never change.

use std::collections::BTreeMap;

use model::controller::security::ANY;
use model::controller::topology::DEFAULT_VHOST;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub type Manifest = BTreeMap<EntryKind, Vec<EntryFields>>;
pub type EntryFields = BTreeMap<String, Value>;

/// The keys that streams and buckets share.
const JETSTREAM_KEYS: &str = "description subjects no_subjects retention max_msgs max_bytes max_consumers discard \
    discard_new_per_subject duplicate_window allow_msg_ttl subject_delete_marker_ttl allow_direct allow_rollup_hdrs \
    deny_delete deny_purge no_ack sealed storage num_replicas compression placement metadata topic_configs";

/// Entries are validated and exported in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryKind {
    Cluster,
    Vhost,
    Topic,
    Quota,
    User,
    Grant,
    Acl,
    Exchange,
    Queue,
    Stream,
    Bucket,
    RedisStream,
    Binding,
    Policy,
}

impl std::fmt::Display for EntryKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

impl EntryKind {
    /// All keys, in the order of an exported file.
    pub fn keys(self) -> impl Iterator<Item = &'static str> {
        let own = match self {
            // `streams` has no effect. Every export of 0.5.0 has that key.
            Self::Cluster => "streams configs",
            Self::Vhost => "description tags default_queue_type",
            Self::Topic => "partitions replicas configs",
            Self::Quota => "limits",
            Self::User => "app role tags password issuer literal_issuer claim subject audience nkey nkey_vhost",
            Self::Grant => "configure write read",
            Self::Acl => "operations",
            Self::Exchange => "type durable auto_delete internal arguments",
            Self::Queue => "durable auto_delete stream arguments topic_configs",
            Self::Stream => "max_msgs_per_subject max_age max_msg_size",
            Self::Bucket => "history ttl max_value_size",
            Self::RedisStream => "topic_configs",
            Self::Binding => "",
            Self::Policy => "pattern apply_to priority definition",
        };
        let shared = if matches!(self, Self::Stream | Self::Bucket) { JETSTREAM_KEYS } else { "" };
        self.identity_keys().iter().copied().chain(own.split_whitespace()).chain(shared.split_whitespace())
    }

    /// The keys that say which object an entry describes.
    pub(super) fn identity_keys(self) -> &'static [&'static str] {
        match self {
            Self::Cluster => &[],
            Self::Vhost | Self::Topic | Self::User | Self::RedisStream => &["name"],
            Self::Exchange | Self::Queue | Self::Stream | Self::Bucket | Self::Policy => &["name", "vhost"],
            Self::Quota => {
                &["user", "default_user", "client_id", "default_client_id", "ip", "default_ip", "vhost", "topic_prefix"]
            }
            Self::Grant => &["user", "vhost", "exchange"],
            Self::Acl => &["principal", "kind", "name", "prefix", "host", "deny"],
            Self::Binding => &["source", "destination", "destination_type", "vhost", "key", "arguments"],
        }
    }

    /// Names an object uniquely, as in `queue "jobs" vhost="shop"`.
    pub fn label(self, fields: &EntryFields) -> String {
        let mut words = vec![self.to_string()];
        for &key in self.identity_keys() {
            match fields.get(key).filter(|value| !self.is_implied(key, value)) {
                Some(value) if key == "name" && words.len() == 1 => words.push(value.to_string()),
                Some(value) => words.push(format!("{key}={value}")),
                None => {}
            }
        }
        words.join(" ")
    }

    /// Whether a new object gets this value if the key is omitted.
    pub(super) fn is_implied(self, key: &str, value: &Value) -> bool {
        match (key, value) {
            (_, Value::Null) | ("durable", Value::Bool(true)) => true,
            (_, Value::Array(list)) => list.is_empty(),
            (_, Value::Object(table)) => table.is_empty(),
            ("auto_delete" | "internal" | "no_subjects", Value::Bool(is_set)) => !is_set,
            (_, Value::Bool(false)) => self.identity_keys().contains(&key),
            ("vhost", Value::String(vhost)) => self != Self::Quota && vhost == DEFAULT_VHOST,
            ("host", Value::String(host)) => host == ANY,
            ("destination_type", Value::String(kind)) => kind == "queue",
            ("key" | "description", Value::String(text)) => text.is_empty(),
            _ => false,
        }
    }

    pub(super) fn is_security(self) -> bool {
        matches!(self, Self::User | Self::Grant | Self::Acl)
    }
}
