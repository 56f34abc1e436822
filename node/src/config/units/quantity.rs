//! Settings that count milliseconds or bytes, typed with a unit: `retention.ms=7d`, `x-max-length-bytes=10MB`.
//! The cluster gets the plain number; a note says what that number means.

use std::time::Duration;

use super::{ByteSize, duration_in_words, parse_duration, rounded_bytes};

/// What a setting counts.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    Millis,
    Bytes,
}

impl Unit {
    /// The number that `text` stands for in the setting `key`.
    pub fn read(self, key: &str, text: &str, mut note: impl FnMut(String)) -> Result<i64, String> {
        let number = match (text.parse::<i64>(), self) {
            // Kafka's values for "no limit" and "inherited".
            (Ok(special @ (..0 | i64::MAX)), _) => return Ok(special),
            (Ok(number), _) => Ok(u128::from(number.unsigned_abs())),
            (Err(_), Self::Millis) => parse_duration(text).map(|duration| duration.as_millis()),
            (Err(_), Self::Bytes) => text.parse().map(|ByteSize(size)| size.into()),
        };
        let number = number.map_err(|reason| format!("{key}: {reason}"))?;
        let number = i64::try_from(number).map_err(|_| format!("{key}: \"{text}\" is too large"))?;

        let meaning = match self {
            Self::Millis => duration_in_words(Duration::from_millis(number.unsigned_abs())),
            Self::Bytes => rounded_bytes(number.unsigned_abs()),
        };
        note(format!("{key}={number} ({meaning})"));
        Ok(number)
    }
}

/// The value of one of Kafka's settings with its unit resolved. The last word of the key says what the setting counts.
pub fn kafka_setting(key: &str, text: &str, note: impl FnMut(String)) -> Result<String, String> {
    let unit = match key.rsplit('.').next() {
        Some("ms") => Unit::Millis,
        Some("bytes") => Unit::Bytes,
        _ => return Ok(text.to_owned()),
    };
    Ok(unit.read(key, text, note)?.to_string())
}
