//! The configuration of a stream as JetStream's clients write it, and the rules that it stands for.
//! Invariant: a field that is not honoured is rejected by name, unless no message can be lost or misplaced by that.
use std::collections::BTreeMap;

use model::controller::topology::SubjectStream;
use model::named::is_default;
use model::stream::{Discard, RetentionPolicy, StreamLimits};
use model::subject::is_name;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{BoundStream, StreamFailure};
use crate::queues::stream_config;

type Result<T> = std::result::Result<T, StreamFailure>;

pub const NANOS_PER_MS: i64 = 1_000_000;
const NANOS_PER_SECOND: i64 = 1_000 * NANOS_PER_MS;

/// Clients set `allow_atomic` and `allow_batched` unasked. Those are dropped, and each message that needs one is
/// rejected.
const NOT_SUPPORTED: [&str; 10] = [
    "allow_msg_counter",
    "allow_msg_schedules",
    "consumer_limits",
    "first_seq",
    "mirror",
    "pause_until",
    "republish",
    "sources",
    "subject_transform",
    "template_owner",
];
/// The fields that are only echoed. Every stream is on disk, with the cluster's number of replicas.
const ECHOED: [&str; 6] = ["compression", "description", "metadata", "num_replicas", "placement", "storage"];
const WINDOW_NANOS: i64 = 120 * NANOS_PER_SECOND;
const NOTE_BYTES_MAX: usize = 16 << 10;

/// What a stream's note holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StreamConfig {
    pub config: Config,
    pub created_ms: Option<i64>,
    /// The stream was created with `allow_direct: false`. Any other stream serves direct gets whatever that field
    /// says, since programs for 0.2.0 rely on that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_declined_direct: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub subjects: Vec<String>,
    pub retention: Retention,
    pub max_consumers: i64,
    pub max_msg_size: i64,
    pub no_ack: bool,
    pub allow_direct: bool,
    pub allow_rollup_hdrs: bool,
    pub deny_delete: bool,
    pub deny_purge: bool,
    pub sealed: bool,
    #[serde(flatten)]
    pub limits: Limits,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    max_msgs: i64,
    max_bytes: i64,
    max_age: i64,
    pub max_msgs_per_subject: i64,
    discard: Discarded,
    #[serde(skip_serializing_if = "is_default")]
    discard_new_per_subject: bool,
    duplicate_window: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_ttl: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub subject_delete_marker_ttl: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Discarded {
    #[default]
    Old,
    New,
}

fn invalid(reason: impl ToString) -> StreamFailure {
    StreamFailure::Invalid(reason.to_string())
}

/// Whether a field asks for something. Clients send many with the value that asks for nothing.
pub fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_set) => *is_set,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !matches!(text.as_str(), "" | "none" | "default" | "0001-01-01T00:00:00Z"),
        Value::Array(elements) => !elements.is_empty(),
        Value::Object(fields) => fields.values().any(is_set),
    }
}

/// A positive duration in whole ms, rounded up.
pub fn ms(nanos: i64) -> Option<i64> {
    (nanos > 0).then(|| (nanos - 1) / NANOS_PER_MS + 1)
}

/// A limit. Both 0 and -1 stand for none.
pub fn limit(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}

/// Keeps the fields that are echoed, and returns the first that asks for what is not supported.
pub fn sort_out(
    others: &mut Map<String, Value>,
    echoed: &[&str],
    not_supported: &[&'static str],
) -> Option<&'static str> {
    let asked = not_supported.iter().find(|name| others.get(**name).is_some_and(is_set));
    others.retain(|name, value| echoed.contains(&name.as_str()) && is_set(value));
    asked.copied()
}

impl Limits {
    fn default_window(&self) -> i64 {
        if self.max_age > 0 { self.max_age.min(WINDOW_NANOS) } else { WINDOW_NANOS }
    }

    /// Unsets a duplicate window that has its default value, so that it is derived from the maximum age again.
    pub fn unset_default_window(&mut self) {
        if self.duplicate_window == self.default_window() {
            self.duplicate_window = 0;
        }
    }
}

impl StreamConfig {
    pub fn of(listening: &BoundStream) -> Self {
        let noted: Self = serde_json::from_str(&listening.rules.note).unwrap_or_default();
        Self { config: Config::in_force(listening.stream.name(), &listening.rules), ..noted }
    }

    /// How a topic, a queue or another protocol's stream looks to a client that reads it.
    pub fn foreign(name: &str) -> Self {
        let mut config = Config { name: name.to_owned(), deny_delete: true, deny_purge: true, ..Config::default() };
        config.fill_in();
        Self { config: Config { subjects: Vec::new(), ..config }, ..Self::default() }
    }

    pub fn rules(&self) -> Result<SubjectStream> {
        let Config { subjects, retention, allow_rollup_hdrs, sealed, limits, .. } = &self.config;
        let per_key = limit(limits.max_msgs_per_subject);
        let limits = StreamLimits {
            version: 0,
            messages: limit(limits.max_msgs),
            bytes: limit(limits.max_bytes),
            per_key,
            age_ms: ms(limits.max_age),
            window_ms: ms(limits.duplicate_window).unwrap_or_default(),
            discard: match limits.discard {
                Discarded::Old => Discard::Old,
                Discarded::New if limits.discard_new_per_subject => Discard::NewPerKey,
                Discarded::New => Discard::New,
            },
            retention: match retention {
                Retention::Limits => RetentionPolicy::Limits,
                Retention::Interest => RetentionPolicy::Interest,
                Retention::WorkQueue => RetentionPolicy::WorkQueue,
            },
            is_indexed: per_key.is_some() || *allow_rollup_hdrs,
            is_sealed: *sealed,
            allows_ttl: limits.allow_msg_ttl,
            marker_ttl_ms: ms(limits.subject_delete_marker_ttl),
        };

        let note = serde_json::to_string(self).ok().filter(|note| note.len() <= NOTE_BYTES_MAX);
        let note =
            note.ok_or_else(|| invalid(format!("stream configuration exceeds the limit of {NOTE_BYTES_MAX} bytes")))?;
        Ok(SubjectStream { subjects: subjects.clone(), limits, note })
    }
}

impl Config {
    /// Checks the configuration of the stream `name`, and fills in its defaults.
    pub fn checked(mut self, name: &str) -> Result<Self> {
        if self.others.get("mirror_direct").is_some_and(is_set) && !self.others.contains_key("mirror") {
            return Err(invalid("stream has no mirror but does have mirror direct"));
        }
        if let Some(field) = sort_out(&mut self.others, &ECHOED, &NOT_SUPPORTED) {
            return Err(invalid(format!("the field {field} is not supported")));
        }
        // A value of another type would keep clients from reading the list of streams.
        serde_json::from_value::<Echoed>(self.others.clone().into()).map_err(invalid)?;

        self.name = name.to_owned();
        self.fill_in();
        self.objection().map_or(Ok(self), |why| Err(invalid(why)))
    }

    fn in_force(name: &str, rules: &SubjectStream) -> Self {
        serde_json::from_value(stream_config(name, rules).into_iter().collect()).unwrap_or_default()
    }

    fn fill_in(&mut self) {
        if self.subjects.is_empty() {
            self.subjects.push(self.name.clone());
        }
        for (name, value) in
            [("storage", Value::from("file")), ("num_replicas", 1.into()), ("compression", "none".into())]
        {
            self.others.entry(name).or_insert(value);
        }
        self.others.insert("mirror_direct".to_owned(), false.into());

        let limits = &mut self.limits;
        if limits.subject_delete_marker_ttl > 0 {
            limits.allow_msg_ttl = true;
            if !self.allow_rollup_hdrs {
                self.allow_rollup_hdrs = true;
                self.deny_purge = false;
            }
        }
        if self.sealed {
            self.deny_delete = true;
            self.deny_purge = true;
            self.allow_rollup_hdrs = false;
            limits.max_age = 0;
            limits.discard = Discarded::New;
        }
        if limits.duplicate_window == 0 {
            limits.duplicate_window = limits.default_window();
        }
        let counts = [&mut limits.max_msgs, &mut limits.max_bytes, &mut limits.max_msgs_per_subject];
        for limit in counts.into_iter().chain([&mut self.max_consumers, &mut self.max_msg_size]).filter(|it| **it <= 0)
        {
            *limit = -1;
        }
    }

    fn objection(&self) -> Option<&'static str> {
        let Limits { max_age, duplicate_window, discard, discard_new_per_subject, max_msgs_per_subject, .. } =
            self.limits;
        let marker_ttl = self.limits.subject_delete_marker_ttl;
        let objections = [
            (
                !is_name(&self.name),
                "stream name must be 1 to 255 bytes long, without whitespace, '.', '*', '>', '/' or '\\'",
            ),
            (max_age < 0 || duplicate_window < 0, "max age and duplicates window can not be negative"),
            (max_age > 0 && duplicate_window > max_age, "duplicates window can not be larger then max age"),
            (
                discard_new_per_subject && discard != Discarded::New,
                "discard new per subject requires discard new policy to be set",
            ),
            (
                discard_new_per_subject && max_msgs_per_subject < 0,
                "discard new per subject requires max msgs per subject > 0",
            ),
            (marker_ttl != 0 && marker_ttl < NANOS_PER_SECOND, "subject delete marker TTL must be at least 1 second"),
            (self.deny_purge && self.allow_rollup_hdrs, "roll-ups require the purge permission"),
            (
                self.max_msg_size > i32::MAX.into() || self.max_consumers > i32::MAX.into(),
                "max_msg_size and max_consumers must be at most 2147483647",
            ),
        ];
        objections.into_iter().find(|(holds, _)| *holds).map(|(_, why)| why)
    }

    /// Some clients set `allow_msg_ttl` unasked, and share their streams with clients that do not.
    pub fn equals_but_for_ttls(&self, other: &Self) -> bool {
        let limits = Limits { allow_msg_ttl: other.limits.allow_msg_ttl, ..self.limits.clone() };
        *other == Self { limits, ..self.clone() }
    }

    /// Checks that the stream may go from the `known` configuration to this one.
    pub fn check_update(&self, known: &Self) -> Result<()> {
        let is_work_queue = |config: &Self| config.retention == Retention::WorkQueue;
        let objections = [
            (is_work_queue(self) != is_work_queue(known), "change retention policy to/from workqueue"),
            (known.sealed && !self.sealed, "unseal a sealed stream"),
            (known.deny_delete && !self.deny_delete, "cancel deny message deletes"),
            (known.deny_purge && !self.deny_purge, "cancel deny purge"),
        ];
        let objection = objections.into_iter().find(|(holds, _)| *holds);
        objection.map_or(Ok(()), |(_, what)| Err(invalid(format!("stream configuration update can not {what}"))))
    }
}

/// The types of the fields that are only echoed, of streams and of consumers.
#[derive(Default, Deserialize)]
#[serde(default)]
#[allow(dead_code, reason = "only decoded, as a check")]
pub struct Echoed {
    description: String,
    pub metadata: BTreeMap<String, String>,
    num_replicas: u8,
    storage: Storage,
    compression: Compression,
    placement: Placement,
    mem_storage: bool,
    sample_freq: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Storage {
    #[default]
    File,
    Memory,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Compression {
    #[default]
    None,
    S2,
}

#[derive(Default, Deserialize)]
#[serde(default)]
#[allow(dead_code, reason = "only decoded, as a check")]
struct Placement {
    cluster: String,
    tags: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &str, request: &[u8]) -> Result<Config> {
        serde_json::from_slice::<Config>(request).unwrap().checked(name)
    }

    #[test]
    fn an_echoed_configuration_reads_as_the_same_and_no_limit_is_minus_one() {
        let config =
            read("S", br#"{"max_msgs": 0, "max_age": 5000000000, "mirror": null, "sources": [], "new": 1}"#).unwrap();
        let echoed = serde_json::to_value(&config).unwrap();
        assert_eq!(
            [&echoed["max_msgs"], &echoed["duplicate_window"], &echoed["new"]],
            [&(-1).into(), &5_000_000_000_i64.into(), &Value::Null]
        );
        assert_eq!(read("S", echoed.to_string().as_bytes()).unwrap(), config);
    }

    #[test]
    fn a_configuration_follows_its_rules() {
        let request = br#"{"max_msgs": 7, "max_age": 1500001, "discard": "new", "retention": "interest"}"#;
        let noted = read("S", request).unwrap();
        let mut rules = StreamConfig { config: noted.clone(), ..StreamConfig::default() }.rules().unwrap();
        assert_eq!(Config::in_force("S", &rules), noted);

        rules.subjects.clear();
        rules.limits.age_ms = None;
        assert_eq!(
            Config::in_force("S", &rules),
            Config { subjects: Vec::new(), limits: Limits { max_age: 0, ..noted.limits.clone() }, ..noted }
        );
    }

    #[test]
    fn markers_bring_ttls_and_rollups() {
        let marking = read("S", br#"{"subject_delete_marker_ttl": 1500000001, "deny_purge": true}"#).unwrap();
        assert!(marking.limits.allow_msg_ttl && marking.allow_rollup_hdrs && !marking.deny_purge);
        let rules = StreamConfig { config: marking.clone(), ..StreamConfig::default() }.rules().unwrap();
        assert!(rules.limits.allows_ttl && rules.limits.is_indexed && rules.limits.marker_ttl_ms == Some(1_501));
        assert_eq!(Config::in_force("S", &rules), marking);

        let plain = read("S", br#"{"allow_msg_ttl": false, "subject_delete_marker_ttl": 0}"#).unwrap();
        assert!(!plain.equals_but_for_ttls(&marking));
        // An older node would take an unknown field of the note for a difference.
        assert!(!serde_json::to_string(&plain).unwrap().contains("ttl"));
    }
}
