//! Validates the configs of a resource: their names, their values, their number, and a group's related timeouts.
//!
//! Invariant: at each storage level (`storage.version`), these rules accept exactly the configs that the releases of
//! that level accept. Otherwise, replicas that run different releases would diverge.

use super::{ConfigResource, invalid};
use crate::config::share::{self, OffsetReset};
use crate::config::{self, BROKER_KEYS, FIXED_BELOW_LEVEL3, Key, UNKNOWN_BROKER_KEY};
use crate::controller::image::Configs;
use crate::controller::image::topic::check_topic_name;
use crate::controller::{Code, Error, Image};
use crate::level::Level;
use crate::limits::{CONFIG_KEYS_MAX, CONFIGURED_NAMES_MAX, GROUP_ID_BYTES_MAX, NAME_BYTES_MAX};
use crate::stream::OrderedBy;

/// The names of the configs for a consumer group's session timeout and heartbeat interval.
const CONSUMER_TIMES: [&str; 2] = ["consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"];
const SHARE_TIMES: [&str; 2] = ["share.session.timeout.ms", "share.heartbeat.interval.ms"];

/// Looks up the type and allowed values of the config `name`. Rejects a config that needs a higher `storage.version`
/// than the cluster has. An unknown name is rejected too, except for a broker config from `storage.version` 3 on.
pub(in crate::controller) fn config_key(
    image: &Image,
    resource: &ConfigResource,
    name: &str,
) -> Result<&'static Key, Error> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(invalid(format!("A config name must be 1 to {NAME_BYTES_MAX} bytes long, not {}.", name.len())));
    }
    if name == config::REDIS_VALUE && matches!(resource, ConfigResource::Topic(_)) {
        require_for_config(image, Level::V4, &format!("The topic config {name}"))?;
    }
    if name == config::QUEUE_DECLARE && matches!(resource, ConfigResource::Topic(_)) {
        require_for_config(image, Level::V8, &format!("The topic config {name}"))?;
    }
    if share::FROM_LEVEL5.contains(&name) && resource.key(name).is_some() {
        require_for_config(image, Level::V5, &format!("The {} config {name}", resource.kind()))?;
    }
    if share::FROM_LEVEL6.contains(&name) && resource.key(name).is_some() {
        require_for_config(image, Level::V6, &format!("The {} config {name}", resource.kind()))?;
    }
    if !resource.is_broker() {
        return resource.key(name).ok_or_else(|| invalid(format!("Unknown {} config name: {name}", resource.kind())));
    }
    if config::find(BROKER_KEYS, name).is_none() {
        require_for_config(image, Level::V3, &format!("The broker config {name}"))?;
    }
    let known = resource.key(name).filter(|key| key.checked_from().is_none_or(|level| image.settings.has(level)));
    Ok(known.unwrap_or(&UNKNOWN_BROKER_KEY))
}

/// Validates `wanted`, the new set of configs of a topic, node or group: the names, the changed values and their
/// number.
pub(in crate::controller) fn check_configs(
    image: &Image,
    resource: &ConfigResource,
    current: &Configs,
    wanted: &Configs,
) -> Result<(), Error> {
    for (name, value) in wanted {
        let key = config_key(image, resource, name)?;

        // A config value that stays the same is not validated again, because an older release with more lenient rules
        // may have stored it.
        if current.get(name) == Some(value) {
            continue;
        }
        key.check(value).map_err(invalid)?;
        if matches!(resource, ConfigResource::Group(_)) && image.settings.has(Level::V5) {
            check_share_value(image, resource, name, wanted)?;
        }
        if FIXED_BELOW_LEVEL3.contains(&key.name) && key.default != Some(value.as_str()) {
            require_for_config(image, Level::V3, &format!("{name}={value}"))?;
        }
    }
    if wanted.len() > CONFIG_KEYS_MAX {
        let message = format!("At most {CONFIG_KEYS_MAX} configs can be set for the {resource}: delete some.");
        return Err(Error::new(Code::PolicyViolation, message));
    }
    if let ConfigResource::Group(name) | ConfigResource::ClientMetrics(name) = resource {
        require_for_config(image, Level::V3, &format!("A {} config", resource.kind()))?;
        if current.is_empty() && !wanted.is_empty() {
            check_new_name(image, name)?;
        }
        check_session(image, resource, wanted, CONSUMER_TIMES)?;
    }
    Ok(())
}

/// Checks the share group configs that need more than a range check. For example, the name of the dead-letter topic
/// must have the configured prefix.
fn check_share_value(image: &Image, group: &ConfigResource, name: &str, wanted: &Configs) -> Result<(), Error> {
    let value = wanted.get(name).map_or("", String::as_str);
    let reject =
        |expected: &str| invalid(format!("Invalid value {value} for configuration {name}: must be {expected}"));
    match name {
        share::OFFSET_RESET => value.parse::<OffsetReset>().map(drop).map_err(reject),
        share::ORDERED_BY if !value.is_empty() => value.parse::<OrderedBy>().map(drop).map_err(reject),
        share::DEAD_LETTER_TOPIC if !value.is_empty() => {
            let prefix = image.configs().broker_value(share::DEAD_LETTER_PREFIX, None);
            if value.starts_with(prefix) && !value.starts_with("__") && check_topic_name(value).is_ok() {
                return Ok(());
            }
            Err(reject(&format!("the name of a topic that begins with '{prefix}' and not with '__'")))
        }
        _ if SHARE_TIMES.contains(&name) => check_session(image, group, wanted, SHARE_TIMES),
        _ => Ok(()),
    }
}

/// Rejects a config until the cluster's `storage.version` has reached `level`. Until then, some nodes may run an older
/// release that rejects the config, and all replicas of the controller must reach the same result.
fn require_for_config(image: &Image, level: Level, what: &str) -> Result<(), Error> {
    if image.settings.has(level) {
        return Ok(());
    }
    Err(invalid(format!(
        "{what} needs level {} of storage.version: upgrade every node, then run `flotilla cluster features finalize`.",
        level.number()
    )))
}

fn check_new_name(image: &Image, name: &str) -> Result<(), Error> {
    if name.len() > GROUP_ID_BYTES_MAX {
        let message = format!("The name of the resource has more than {GROUP_ID_BYTES_MAX} bytes.");
        return Err(Error::new(Code::InvalidRequest, message));
    }
    if image.settings.named.len() >= CONFIGURED_NAMES_MAX {
        let message = format!(
            "At most {CONFIGURED_NAMES_MAX} groups and subscriptions can have configs: delete the configs of unused ones."
        );
        return Err(Error::new(Code::PolicyViolation, message));
    }
    Ok(())
}

/// Checks that a group's session timeout exceeds its heartbeat interval. Otherwise, every member would be expelled.
fn check_session(image: &Image, group: &ConfigResource, wanted: &Configs, keys: [&str; 2]) -> Result<(), Error> {
    let [session_key, heartbeat_key] = keys;
    if !wanted.contains_key(session_key) && !wanted.contains_key(heartbeat_key) {
        return Ok(());
    }
    let number = |name: &str| -> i32 {
        let value =
            wanted.get(name).map_or_else(|| image.configs().default_value(group.key(name), None), String::as_str);
        value.parse().unwrap_or(0)
    };
    let session = number(session_key);
    let heartbeat = number(heartbeat_key);
    if session <= heartbeat {
        return Err(invalid(format!("{session_key} ({session}) must be greater than {heartbeat_key} ({heartbeat}).")));
    }
    Ok(())
}
