//! The arguments and policies that apply to a stream, and the retention limits that they set, as in RabbitMQ. Only
//! proposers and retention use these rules; the controller's state machine never does.

use super::{Arguments, NewQueue, Policy, Queue, TopologyError};
use crate::exchange::{ArgValue, Args};

pub(super) const MAX_AGE: &str = "x-max-age";
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;
const AGE_UNITS: [(char, i64); 6] =
    [('Y', 365 * DAY_MS), ('M', 30 * DAY_MS), ('D', DAY_MS), ('h', 3_600_000), ('m', 60_000), ('s', 1_000)];

/// A policy with one of these keys, or with a key that begins like one of `QUEUE_PREFIXES`, is meant for queues.
const QUEUE_KEYS: [&str; 11] = [
    "consumer-timeout",
    "dedup-window",
    "delivery-limit",
    "expires",
    "max-length",
    "max-rate",
    "message-ttl",
    "overflow",
    "queue-master-locator",
    "queue-mode",
    "target-group-size",
];
const QUEUE_PREFIXES: [&str; 4] = ["dead-letter-", "delayed-retry-", "ha-", "max-in-memory-"];

/// The retention limits of a stream. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionArguments {
    pub age_ms: Option<i64>,
    pub bytes: Option<i64>,
}

/// Reads an age such as `7D`, in ms.
///
/// # Errors
/// The value is not a positive number with a unit.
pub fn age_ms(name: &str, value: &ArgValue) -> Result<i64, TopologyError> {
    let in_unit = |(unit, ms): (char, i64)| {
        let digits = value.as_text()?.strip_suffix(unit).filter(|digits| !digits.starts_with('+'))?;
        digits.parse::<i64>().ok().filter(|count| *count > 0).map(|count| count.saturating_mul(ms))
    };
    AGE_UNITS.into_iter().find_map(in_unit).ok_or_else(|| {
        let why = format!("must be a positive integer with the unit Y, M, D, h, m or s (such as 7D), not '{value}'");
        TopologyError::Precondition(format!("invalid arg '{name}': {why}"))
    })
}

/// Validates the age in the argument `name`, if that argument is present.
pub(super) fn check_age(args: &Args, name: &str) -> Result<(), TopologyError> {
    args.get(name).map_or(Ok(()), |age| age_ms(name, age).map(drop))
}

/// Rejects the flags and arguments that a stream could not honour.
pub(super) fn check_stream(vhost: &str, new: &NewQueue, declared: &Args) -> Result<(), TopologyError> {
    let refused = |what: String| {
        Err(TopologyError::Precondition(format!("invalid {what} for stream '{}' in vhost '{vhost}'", new.name)))
    };
    let properties = [
        ("auto-delete", new.spec.auto_delete),
        ("exclusive-owner", new.spec.exclusive.is_some()),
        ("non-durable", !new.spec.durable),
        ("server-named", new.server_named),
    ];
    if let Some((property, _)) = properties.into_iter().find(|(_, is_set)| *is_set) {
        return refused(format!("property '{property}'"));
    }

    let (_, without_effect) = Arguments::parse_known(declared)?;
    let is_taken = |name: &str| matches!(name, "x-queue-type" | "x-max-length-bytes") || without_effect.contains(&name);
    match declared.keys().find(|name| !is_taken(name)) {
        Some(name) => refused(format!("arg '{name}'")),
        None => check_age(declared, MAX_AGE),
    }
}

impl Policy {
    /// Whether the policy can apply to streams, because it has no key that is meant for queues. A policy for queues may
    /// limit their size by rejecting or dead-lettering messages, whereas the same limit would make a stream delete
    /// messages.
    pub(super) fn suits_streams(&self) -> bool {
        let is_for_queues =
            |key: &str| QUEUE_KEYS.contains(&key) || QUEUE_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
        !self.as_declared().keys().any(|key| is_for_queues(key))
    }
}

impl Queue {
    /// The retention limits of a stream. A limit in the policy overrides the stream's argument. An invalid age means no
    /// limit, because an older release may have stored it without validation.
    pub fn stream_limits(&self, policy: Option<&Policy>) -> RetentionArguments {
        let age = |declared: &Option<Args>, name: &str| Some(age_ms(name, declared.as_ref()?.get(name)?).ok());
        let age_by_policy = policy.and_then(|policy| age(&policy.declared, "max-age"));
        let bytes_by_policy = policy.and_then(|policy| policy.definition.max_length_bytes);
        RetentionArguments {
            age_ms: age_by_policy.or_else(|| age(&self.spec.declared, MAX_AGE)).flatten(),
            bytes: bytes_by_policy.or(self.spec.arguments.max_length_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_a_positive_number_with_a_unit() {
        let read = |text: &str| age_ms(MAX_AGE, &ArgValue::text(text)).ok();
        assert_eq!(["90s", "2m", "1M"].map(read), [Some(90_000), Some(120_000), Some(30 * DAY_MS)]);
        assert_eq!(read("999999999999Y"), Some(i64::MAX));
        for text in ["", "s", "7", "0s", "-1s", "+1s", "1.5h", "7d", "7 D", "1h30m"] {
            assert_eq!(read(text), None, "{text}");
        }
        assert!(age_ms(MAX_AGE, &ArgValue::Int(7)).is_err());
    }
}
