//! The keys of share groups (KIP-932, KIP-1191): their names, the broker keys that came with them, and their values.
//! Below storage level 5, apply rejects those of `FROM_LEVEL5`, and stores the broker keys as unknown names.

use std::str::FromStr;

use super::Kind::{Boolean, Int, String};
use super::Rule::{Any, Range};
use super::Support::{Honoured, Only};
use super::{Key, MAX_I32, key};

pub const OFFSET_RESET: &str = "share.auto.offset.reset";
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
pub const DEAD_LETTER_VALUES: &str = "errors.deadletterqueue.copy.record.enable";
pub const ORDERED_BY: &str = "flotilla.ordered.by";
pub const PINS: &str = "flotilla.pins";
pub const RETRY_BACKOFF: &str = "flotilla.retry.backoff.ms";
pub const RETRY_BACKOFF_MAX: &str = "flotilla.retry.backoff.max.ms";
/// A topic's key.
pub const TAKES_DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";
/// A broker's key.
pub const DEAD_LETTER_PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";

/// The keys of groups and topics that need storage level 5.
pub const FROM_LEVEL5: [&str; 5] = [DEAD_LETTER_TOPIC, DEAD_LETTER_VALUES, ORDERED_BY, PINS, TAKES_DEAD_LETTERS];
/// The keys of groups that need storage level 6.
pub const FROM_LEVEL6: [&str; 2] = [RETRY_BACKOFF, RETRY_BACKOFF_MAX];

/// The broker keys, in order of name.
#[rustfmt::skip]
pub(super) const SHARE_KEYS: &[Key] = &[
    key("errors.deadletterqueue.auto.create.topics.enable", Boolean, "false", Any,
        Only("false", "create the dead-letter topic manually."),
        "Whether a share group's dead-letter topic is created automatically."),
    key(DEAD_LETTER_PREFIX, String, "dlq.", Any, Honoured,
        "Required name prefix of a share group's dead-letter topic."),
    key("group.share.delivery.count.limit", Int, "5", Range(2, MAX_I32), Honoured,
        "Maximum number of times that a share group delivers a record."),
    key("group.share.heartbeat.interval.ms", Int, "5000", Range(1, MAX_I32), Honoured,
        "Heartbeat interval of share group members, in milliseconds."),
    key("group.share.max.size", Int, "200", Range(1, 1_000), Honoured, "Maximum number of members in a share group."),
    key("group.share.partition.max.record.locks", Int, "2000", Range(100, MAX_I32), Honoured,
        "Maximum number of unfinished records of a share group in one partition."),
    key("group.share.record.lock.duration.ms", Int, "30000", Range(1_000, MAX_I32), Honoured,
        "How long a delivered record stays locked for a share group member, in milliseconds."),
    key("group.share.session.timeout.ms", Int, "45000", Range(1, MAX_I32), Honoured,
        "Session timeout of share group members, in milliseconds."),
];

/// Where a share group begins to read a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// At the first record that is at most so old.
    ByDuration {
        ms: i64,
    },
}

/// The error says what is expected.
impl FromStr for OffsetReset {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match (text, text.strip_prefix("by_duration:").and_then(duration_ms)) {
            ("earliest", _) => Ok(Self::Earliest),
            ("latest", _) => Ok(Self::Latest),
            (_, Some(ms)) => Ok(Self::ByDuration { ms }),
            _ => Err("earliest, latest, or by_duration: and a duration such as PT1H"),
        }
    }
}

/// Reads ISO 8601's `PnDTnHnMnS`, any part of which may be missing.
fn duration_ms(text: &str) -> Option<i64> {
    const DATE: &[(char, f64)] = &[('D', 86_400_000.0)];
    const TIME: &[(char, f64)] = &[('H', 3_600_000.0), ('M', 60_000.0), ('S', 1_000.0)];

    let text = text.to_ascii_uppercase();
    let parts = text.strip_prefix('P')?;
    let (date, time) = parts.split_once('T').unwrap_or((parts, ""));
    let mut ms: Option<f64> = None;
    for (mut rest, units) in [(date, DATE), (time, TIME)] {
        for (unit, unit_ms) in units {
            let Some((number, after)) = rest.split_once(*unit) else { continue };
            let number = number.parse::<f64>().ok().filter(|number| number.is_finite() && *number >= 0.0)?;
            ms = Some(ms.unwrap_or(0.0) + number * unit_ms);
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    ms.map(|ms| ms as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_takes_the_durations_of_iso_8601() {
        let by = |duration: &str| format!("by_duration:{duration}").parse::<OffsetReset>();
        for (duration, ms) in [("PT1H", 3_600_000), ("P2D", 172_800_000), ("p1dt1m1.5s", 86_461_500), ("PT0S", 0)] {
            assert_eq!(by(duration), Ok(OffsetReset::ByDuration { ms }), "{duration}");
        }
        for wrong in ["", "P", "PT", "1H", "P1M", "PT-1H", "PT1S1H", "PTH", "PT1H ", "PTINFH"] {
            assert!(by(wrong).is_err(), "{wrong}");
        }
    }
}
