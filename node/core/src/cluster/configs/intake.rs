//! Turns a config as a client writes it into the name and value that the controller is asked to store, and names the
//! right key for a misplaced one. The controller checks the values; these rules may change without a storage level.
//! Invariant: no secret gets past this file, so none is in a log, a snapshot or an answer. Nothing in a node would use
//! one.
use model::config::{self, GROUP_KEYS, Key, Kind, TOPIC_KEYS};
use model::controller::{Code, ConfigOp, ConfigResource, Error, OpKind};
use model::limits::NAME_BYTES_MAX;

use crate::cluster::Cluster;

/// Endings of names, with their milliseconds.
const UNITS: [(&str, i64); 4] =
    [(".seconds", 1_000), (".minutes", 60_000), (".hours", 3_600_000), (".days", 86_400_000)];

/// What the stored form of a config depends on.
#[derive(Clone, Copy, Debug)]
pub struct ConfigIntake {
    has_level3: bool,
    request_bytes_max: usize,
}

impl Cluster {
    /// The intake for the configs of one request.
    pub async fn config_intake(&self) -> ConfigIntake {
        ConfigIntake { has_level3: self.has_level3().await, request_bytes_max: self.config.limits.request_bytes_max }
    }
}

impl ConfigIntake {
    /// The name and the value to store.
    ///
    /// # Errors
    /// The client means another key, or the value cannot work on this node.
    pub fn entry(self, resource: &ConfigResource, name: &str, value: &str) -> Result<(String, String), Error> {
        let name = config::kept_name(name);
        let value = value.trim();
        let stored = match resource.key(name) {
            Some(key) => self.value(key, value),
            // Kept as an unknown name, `log.retention.hours=8760` would let records go after a week.
            None => misplaced(resource, name, value).map_or_else(|| Ok(config::HIDDEN.to_owned()), Err),
        };
        Ok((name.to_owned(), stored.map_err(|message| Error { code: Code::InvalidConfig, message })?))
    }

    /// One step of an incremental change, as it is stored.
    ///
    /// # Errors
    /// As [`Self::entry`].
    pub fn op(self, resource: &ConfigResource, op: ConfigOp) -> Result<ConfigOp, Error> {
        if op.kind == OpKind::Delete && resource.key(&op.key).is_some() {
            return Ok(ConfigOp { value: None, ..op });
        }
        let (key, value) = self.entry(resource, &op.key, op.value.as_deref().unwrap_or_default())?;
        Ok(ConfigOp { key, kind: op.kind, value: op.value.map(|_| value) })
    }

    /// Whether a step deletes a key that the resource cannot have. Kafka takes that for no change.
    pub fn deletes_nothing(self, resource: &ConfigResource, op: &ConfigOp) -> bool {
        if op.kind != OpKind::Delete || resource.key(config::kept_name(&op.key)).is_some() {
            return false;
        }
        let may_be_stored = resource.is_broker() && self.has_level3 && misplaced(resource, &op.key, "").is_none();
        !may_be_stored
    }

    fn value(self, key: &Key, value: &str) -> Result<String, String> {
        let most = self.request_bytes_max;
        match key.name {
            "max.message.bytes" | "message.max.bytes" if value.parse::<usize>().is_ok_and(|bytes| bytes > most) => {
                Err(format!(
                    "Invalid value {value} for configuration {}: no larger batch can come than a request, which has {most} bytes at \
                 most (limits.request_bytes_max in the node's config file)",
                    key.name
                ))
            }
            // Builds of the lower levels store no other codec.
            "compression.type" if !self.has_level3 && key.check(value).is_ok() => Ok("producer".to_owned()),
            // Kafka reads every negative size as no limit.
            "retention.bytes" | "log.retention.bytes" if value.parse::<i64>().is_ok_and(i64::is_negative) => {
                Ok("-1".to_owned())
            }
            _ if key.checked_from().is_some() => {
                let value = if key.kind == Kind::Boolean { value.to_ascii_lowercase() } else { value.to_owned() };
                key.check(&value).map(|()| value)
            }
            name if key.kind == Kind::Boolean || name == "group.consumer.migration.policy" => {
                Ok(value.to_ascii_lowercase())
            }
            _ if key.is_sensitive() => Ok(config::HIDDEN.to_owned()),
            _ => Ok(value.to_owned()),
        }
    }
}

/// The refusal of a name that is a key in another unit of time, or a key of another kind of resource.
fn misplaced(resource: &ConfigResource, name: &str, value: &str) -> Option<String> {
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
    Some(format!("Unknown {} config name: {name}; use {advice}", resource.kind()))
}

/// Says that no broker key has this name, and which key a person probably means.
pub fn unknown_setting(name: &str) -> String {
    if let Some(refusal) = misplaced(&ConfigResource::Cluster, name, "") {
        return refusal;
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
            let intake = ConfigIntake { has_level3, request_bytes_max: 1_000 };
            assert_eq!(intake.entry(&ConfigResource::Cluster, "compression.type", set).unwrap().1, stored);
        }
    }
}
