//! Converts a topic, group or broker config that a client sets into the name and value that the controller stores. A
//! mistaken name, such as `log.retention.hours` for `log.retention.ms`, is rejected with the correct one. These rules
//! run before the change is replicated, so nodes of different releases need not agree on them.
//!
//! Invariant: the values of sensitive and unknown keys are replaced by a placeholder here. A node never uses such a
//! value, and no secret can thus reach a log, a snapshot or a response.
use model::config::share::{FROM_LEVEL5, FROM_LEVEL6};
use model::config::{self, GROUP_KEYS, Key, Kind, TOPIC_KEYS};
use model::controller::{Code, ConfigOp, ConfigResource, Error, OpKind};
use model::level::Level;
use model::limits::NAME_BYTES_MAX;

use super::ClusterSettings;

/// The time units that can end a config name, each with its length in milliseconds.
const UNITS: [(&str, i64); 4] =
    [(".seconds", 1_000), (".minutes", 60_000), (".hours", 3_600_000), (".days", 86_400_000)];

/// Why a config value is rejected although the config's name is valid.
#[derive(Debug, thiserror::Error)]
enum IntakeError {
    #[error(
        "Invalid value {value} for configuration {key}: the value must not exceed the maximum request size \
         of {most} bytes (limits.request_bytes_max in the node's config file)"
    )]
    ExceedsRequestSize { key: &'static str, value: String, most: usize },
    /// The value has the wrong type for its config key, or is outside the allowed range.
    #[error("{reason}")]
    FailedCheck { reason: String },
}

/// Converts the configs that a client sets into their stored form, for example by lowercasing booleans and hiding
/// secrets. It also rejects a maximum message size that exceeds this node's maximum request size.
#[derive(Clone, Copy, Debug)]
pub struct ConfigIntake {
    has_level3: bool,
    has_level6: bool,
    /// True while the cluster-wide format version (`storage.version`) is below 5. The configs that version 5
    /// introduces, such as those of share groups, have no effect yet, so a Kafka client gets no error for an invalid
    /// value or for deleting one.
    is_lenient: bool,
    request_bytes_max: usize,
}

impl ClusterSettings {
    pub async fn config_intake(&self) -> ConfigIntake {
        ConfigIntake {
            has_level3: self.metadata.has_level3().await,
            has_level6: self.metadata.require(Level::V6).await.is_ok(),
            is_lenient: self.metadata.require(Level::V5).await.is_err(),
            request_bytes_max: self.base.config.limits.request_bytes_max,
        }
    }
}

impl ConfigIntake {
    /// Turns on the validation of configs that have no effect until the cluster is upgraded to format version 5, such
    /// as those of share groups. Use it for requests that an operator types, so that a mistake is reported.
    pub fn strict(self) -> Self {
        Self { is_lenient: false, ..self }
    }

    /// Converts a config name and value from a client into the form that the controller stores. The value of a secret
    /// or of an unknown config becomes a placeholder.
    ///
    /// # Errors
    /// The name is a known config with the wrong time unit or for another resource type, or the value is invalid or
    /// exceeds this node's limits.
    pub fn entry(self, resource: &ConfigResource, name: &str, value: &str) -> Result<(String, String), Error> {
        let name = config::kept_name(name);
        let value = value.trim();
        let stored = match resource.key(name) {
            Some(key) => self.value(key, value).map_err(|error| error.to_string()),
            None => rejection(resource, name, value).map_or_else(|| Ok(config::HIDDEN.to_owned()), Err),
        };
        Ok((name.to_owned(), stored.map_err(|message| Error { code: Code::InvalidConfig, message })?))
    }

    /// Converts the name and value in one operation of Kafka's IncrementalAlterConfigs into the form that the
    /// controller stores.
    ///
    /// # Errors
    /// See [`Self::entry`].
    pub fn op(self, resource: &ConfigResource, op: ConfigOp) -> Result<ConfigOp, Error> {
        if op.kind == OpKind::Delete && resource.key(&op.key).is_some() {
            return Ok(ConfigOp { value: None, ..op });
        }
        let (key, value) = self.entry(resource, &op.key, op.value.as_deref().unwrap_or_default())?;
        Ok(ConfigOp { key, kind: op.kind, value: op.value.map(|_| value) })
    }

    /// Whether a config operation deletes a key that cannot be stored for its topic, group or broker, such as an
    /// unknown topic config. Kafka treats such a deletion as a no-op.
    pub fn deletes_nothing(self, resource: &ConfigResource, op: &ConfigOp) -> bool {
        if op.kind != OpKind::Delete {
            return false;
        }
        if let Some(key) = resource.key(config::kept_name(&op.key)) {
            return (self.is_lenient && FROM_LEVEL5.contains(&key.name))
                || (!self.has_level6 && FROM_LEVEL6.contains(&key.name));
        }
        let may_be_stored = resource.is_broker() && self.has_level3 && rejection(resource, &op.key, "").is_none();
        !may_be_stored
    }

    fn value(self, key: &Key, value: &str) -> Result<String, IntakeError> {
        let most = self.request_bytes_max;
        match key.name {
            "max.message.bytes" | "message.max.bytes" if value.parse::<usize>().is_ok_and(|bytes| bytes > most) => {
                Err(IntakeError::ExceedsRequestSize { key: key.name, value: value.to_owned(), most })
            }
            // Until the cluster-wide format version (`storage.version`) is 3, some nodes may run a release that accepts
            // only `compression.type=producer`, so store that value in place of any valid codec.
            "compression.type" if !self.has_level3 && key.check(value).is_ok() => Ok("producer".to_owned()),
            // Kafka treats any negative `retention.bytes` as unlimited, so store all of them as -1.
            "retention.bytes" | "log.retention.bytes" if value.parse::<i64>().is_ok_and(i64::is_negative) => {
                Ok("-1".to_owned())
            }
            _ if key.checked_from().is_some() => {
                let value = if key.kind == Kind::Boolean { value.to_ascii_lowercase() } else { value.to_owned() };
                match key.check(&value) {
                    Err(_) if self.is_lenient && key.checked_from() == Some(Level::V5) => Ok(config::HIDDEN.to_owned()),
                    checked => checked.map(|()| value).map_err(|reason| IntakeError::FailedCheck { reason }),
                }
            }
            name if key.kind == Kind::Boolean || name == "group.consumer.migration.policy" => {
                Ok(value.to_ascii_lowercase())
            }
            _ if key.is_sensitive() => Ok(config::HIDDEN.to_owned()),
            _ => Ok(value.to_owned()),
        }
    }
}

/// Returns an error message if an unknown config name is a mistaken form of a known one. For example, silently
/// accepting `log.retention.hours=8760` would still delete records after the default of one week. Mistaken forms of the
/// configs that format version 5 introduces, such as those of share groups, are accepted, because existing programs set
/// and delete them.
fn rejection(resource: &ConfigResource, name: &str, value: &str) -> Option<String> {
    let (meant, advice) = misplaced(resource, name, value)?;
    (meant.checked_from() != Some(Level::V5)).then_some(advice)
}

/// Recognizes a config name with the wrong time unit (`retention.hours`), or for the wrong resource type (the broker's
/// `log.retention.ms` on a topic). Returns the intended config and an error message that recommends it.
fn misplaced(resource: &ConfigResource, name: &str, value: &str) -> Option<(&'static Key, String)> {
    let in_ms = UNITS.iter().find_map(|(unit, ms)| Some((format!("{}.ms", name.strip_suffix(unit)?), *ms)));
    let (meant, factor) = in_ms.unwrap_or_else(|| (name.replace("internal.segment.", "segment."), 1));
    let key = resource.key(&meant).or_else(|| {
        let mut inheriting = TOPIC_KEYS.iter().chain(GROUP_KEYS).filter(|key| !key.broker_name.is_empty());
        let twin = inheriting.find(|key| key.name == meant || key.broker_name == meant)?;
        resource.key(if resource.is_broker() { twin.broker_name } else { twin.name })
    })?;
    let advice = match value.parse::<i64>() {
        Ok(number) if number < 0 => format!("{}={number}", key.name),
        Ok(number) => format!("{}={}", key.name, number.saturating_mul(factor)),
        Err(_) => key.name.to_owned(),
    };
    Some((key, format!("Unknown {} config name: {name}; use {advice}", resource.kind())))
}

/// Returns the error message for an unknown broker config, with a suggestion if a known key is similar.
pub fn unknown_setting(name: &str) -> String {
    if let Some((_, advice)) = misplaced(&ConfigResource::Cluster, name, "") {
        return advice;
    }
    let name: String = name.chars().take(NAME_BYTES_MAX).collect();
    let known = config::broker_keys().map(|key| config::kafka_name(key.name));
    match known.map(|known| (strsim::osa_distance(&name, known), known)).min() {
        Some((edits, near)) if edits <= 3 => format!("Unknown broker config name: {name}; did you mean {near}?"),
        _ => format!("Unknown broker config name: {name}; `flotilla cluster config get` lists the settings"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_codec_is_stored_as_set_from_level_3_on() {
        for (has_level3, set, stored) in [(false, "lz4", "producer"), (false, "zip", "zip"), (true, "lz4", "lz4")] {
            let intake = ConfigIntake { has_level3, has_level6: false, is_lenient: true, request_bytes_max: 1_000 };
            assert_eq!(intake.entry(&ConfigResource::Cluster, "compression.type", set).unwrap().1, stored);
        }
    }

    #[test]
    fn below_level_5_a_program_may_treat_its_keys_as_unknown_names() {
        let lenient = ConfigIntake { has_level3: true, has_level6: false, is_lenient: true, request_bytes_max: 1_000 };
        let (cluster, group) = (ConfigResource::Cluster, ConfigResource::Group("g".to_owned()));
        let delete = |key: &str| ConfigOp { key: key.to_owned(), kind: OpKind::Delete, value: None };

        assert_eq!(lenient.entry(&cluster, "group.share.max.size", "20").unwrap().1, "20");
        assert_eq!(lenient.entry(&cluster, "group.share.max.size", "2000").unwrap().1, config::HIDDEN);
        assert!(lenient.strict().entry(&cluster, "group.share.max.size", "2000").is_err());
        assert!(lenient.deletes_nothing(&group, &delete(config::share::DEAD_LETTER_TOPIC)));
        assert!(!lenient.strict().deletes_nothing(&group, &delete(config::share::DEAD_LETTER_TOPIC)));

        let of_groups = "share.delivery.count.limit";
        assert_eq!(lenient.strict().entry(&cluster, of_groups, "3").unwrap().1, config::HIDDEN);
        assert!(!lenient.strict().deletes_nothing(&cluster, &delete(of_groups)));
        assert!(unknown_setting(of_groups).ends_with("use group.share.delivery.count.limit"));
    }
}
