//! Converts a topic, group or broker config that a client sets into the name and value that the controller stores. A
//! mistaken name, such as `log.retention.hours` for `log.retention.ms`, is rejected with the correct one. These rules
//! run before the change is replicated, so nodes of different releases need not agree on them.
//!
//! Invariant: the values of sensitive and unknown keys are replaced by a placeholder here. A node never uses such a
//! value, and no secret can thus reach a log, a snapshot or a response.
use model::config::{self, GROUP_KEYS, Key, Kind, TOPIC_KEYS};
use model::controller::{Code, ConfigOp, ConfigResource, Error, OpKind};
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
    request_bytes_max: usize,
}

impl ClusterSettings {
    pub fn config_intake(&self) -> ConfigIntake {
        ConfigIntake { request_bytes_max: self.base.config.limits.request_bytes_max }
    }
}

impl ConfigIntake {
    /// Converts a config name and value from a client into the form that the controller stores. The value of a secret
    /// or of an unknown config becomes a placeholder.
    ///
    /// # Errors
    /// The name is a known config with the wrong time unit or for another resource type, or the value is invalid or
    /// exceeds this node's limits. A config that only the whole cluster has cannot be set for one node.
    pub fn entry(self, resource: &ConfigResource, name: &str, value: &str) -> Result<(String, String), Error> {
        let name = config::kept_name(name);
        let value = value.trim();
        let stored = match resource.key(name) {
            Some(_) if matches!(resource, ConfigResource::Node(_)) && config::is_cluster_wide(name) => Err(format!(
                "{name} applies to the whole cluster, and cannot be set for {resource}: run `flotilla cluster config \
                 set {name}=VALUE` without --node"
            )),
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
    pub fn deletes_nothing(resource: &ConfigResource, op: &ConfigOp) -> bool {
        let is_known = resource.key(config::kept_name(&op.key)).is_some();
        let may_be_stored = is_known || (resource.is_broker() && rejection(resource, &op.key, "").is_none());
        op.kind == OpKind::Delete && !may_be_stored
    }

    fn value(self, key: &Key, value: &str) -> Result<String, IntakeError> {
        let most = self.request_bytes_max;
        match key.name {
            "max.message.bytes" | "message.max.bytes" if value.parse::<usize>().is_ok_and(|bytes| bytes > most) => {
                Err(IntakeError::ExceedsRequestSize { key: key.name, value: value.to_owned(), most })
            }
            // Kafka treats any negative `retention.bytes` as unlimited, so store all of them as -1.
            "retention.bytes" | "log.retention.bytes" if value.parse::<i64>().is_ok_and(i64::is_negative) => {
                Ok("-1".to_owned())
            }
            _ if key.checked_from().is_some() => {
                let value = if key.kind == Kind::Boolean { value.to_ascii_lowercase() } else { value.to_owned() };
                key.check(&value).map_err(|reason| IntakeError::FailedCheck { reason })?;
                Ok(value)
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
/// broker configs of share groups and transactions are accepted, because existing programs set and delete them.
fn rejection(resource: &ConfigResource, name: &str, value: &str) -> Option<String> {
    let (meant, advice) = misplaced(resource, name, value)?;
    (!meant.is_of_shares_or_transactions()).then_some(advice)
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

    const INTAKE: ConfigIntake = ConfigIntake { request_bytes_max: 1_000 };

    #[test]
    fn a_broker_config_of_share_groups_is_validated() {
        assert_eq!(INTAKE.entry(&ConfigResource::Cluster, "group.share.max.size", "20").unwrap().1, "20");
        assert!(INTAKE.entry(&ConfigResource::Cluster, "group.share.max.size", "2000").is_err());
    }

    #[test]
    fn a_config_of_the_whole_cluster_can_be_deleted_from_a_node_but_not_set_there() {
        let node = ConfigResource::Node(model::NodeId(2));
        for (key, value) in [(config::REPAIR_AFTER, "5000"), (config::AUTOMATION, "false"), ("num.partitions", "3")] {
            assert!(INTAKE.entry(&ConfigResource::Cluster, key, value).is_ok());
            assert!(INTAKE.entry(&node, key, value).unwrap_err().message.contains("cannot be set for node 2"));
            assert!(INTAKE.op(&node, ConfigOp { key: key.to_owned(), kind: OpKind::Delete, value: None }).is_ok());
        }
        assert!(INTAKE.entry(&node, config::THROTTLED_RATE, "5000").is_ok());
    }

    #[test]
    fn a_program_may_set_and_delete_a_share_groups_config_as_an_unknown_broker_config() {
        let of_groups = "share.delivery.count.limit";
        let delete = ConfigOp { key: of_groups.to_owned(), kind: OpKind::Delete, value: None };

        assert_eq!(INTAKE.entry(&ConfigResource::Cluster, of_groups, "3").unwrap().1, config::HIDDEN);
        assert!(!ConfigIntake::deletes_nothing(&ConfigResource::Cluster, &delete));
        assert!(unknown_setting(of_groups).ends_with("use group.share.delivery.count.limit"));
    }
}
