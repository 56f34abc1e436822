//! Settings that count milliseconds or bytes, typed with a unit: `retention.ms=7d`, `x-max-length-bytes=10MB`.
//! The cluster gets the plain number; standard error says what that number means.

use std::time::Duration;

use anyhow::{Context, anyhow};

use super::output::bytes;
use crate::config::units::{ByteSize, duration_in_words, parse_duration};

/// What a setting counts.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    Millis,
    Bytes,
}

impl Unit {
    /// The number that `text` stands for in the setting `key`.
    pub fn read(self, key: &str, text: &str) -> anyhow::Result<i64> {
        let number = match (text.parse::<i64>(), self) {
            // Kafka's words for "no limit" and "inherited".
            (Ok(special @ (..0 | i64::MAX)), _) => return Ok(special),
            (Ok(number), _) => Ok(u128::from(number.unsigned_abs())),
            (Err(_), Self::Millis) => parse_duration(text).map(|duration| duration.as_millis()),
            (Err(_), Self::Bytes) => text.parse().map(|ByteSize(size)| size.into()),
        };
        let number = number.map_err(|why| anyhow!("{key}: {why}"))?;
        let number = i64::try_from(number).ok().with_context(|| format!("{key}: \"{text}\" is too large"))?;
        let words = match self {
            Self::Millis => duration_in_words(Duration::from_millis(number.unsigned_abs())),
            Self::Bytes => bytes(number.unsigned_abs()),
        };
        eprintln!("{key}={number} ({words})");
        Ok(number)
    }
}

/// Kafka's settings with their units resolved. The last word of a name says what the setting counts.
pub fn kafka_settings(mut settings: Vec<(String, String)>) -> anyhow::Result<Vec<(String, String)>> {
    for (key, value) in &mut settings {
        let unit = match key.rsplit('.').next() {
            Some("ms") => Unit::Millis,
            Some("bytes") => Unit::Bytes,
            _ => continue,
        };
        *value = unit.read(key, value)?.to_string();
    }
    Ok(settings)
}
