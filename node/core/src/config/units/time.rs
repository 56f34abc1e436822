//! Points in time as people write them. Never guesses: a form with two meanings is refused.

use jiff::Timestamp;
use jiff::fmt::temporal::{DateTimeParser, Pieces};
use jiff::tz::TimeZone;

use super::duration::parse_duration;

/// Numbers of ten digits: as seconds the years 2001 to 2286, as milliseconds the first months of 1970.
pub const SECONDS: std::ops::Range<i64> = 1_000_000_000..10_000_000_000;

/// Reads `now`, `2h`, `2026-01-31 12:00` or `@1769860800` as ms since 1970.
/// The error for an unknown form is `expected`.
pub fn parse_time(text: &str, now_ms: i64, expected: &str) -> Result<i64, String> {
    if let Ok(ago) = parse_duration(backwards(text).or(text.strip_suffix("ago")).unwrap_or(text)) {
        return Ok(now_ms - i64::try_from(ago.as_millis()).map_err(|_| expected)?);
    }
    // kcat writes `s@`.
    match text.strip_prefix('@').or(text.strip_prefix("s@")) {
        Some(number) => since_1970(number.parse().map_err(|_| expected)?),
        None if text.eq_ignore_ascii_case("now") => Ok(now_ms),
        None => Ok(calendar(text, expected)?.as_millisecond()),
    }
}

/// What follows `last` or a minus.
pub fn backwards(text: &str) -> Option<&str> {
    text.strip_prefix("last").map(|rest| rest.trim_start_matches([' ', ':', '-'])).or(text.strip_prefix('-'))
}

/// Milliseconds of a number behind `@`.
pub fn since_1970(number: i64) -> Result<i64, String> {
    let ms = if SECONDS.contains(&number) { number * 1_000 } else { number };
    match Timestamp::from_millisecond(ms) {
        Ok(_) => Ok(ms),
        Err(_) => {
            Err(format!("@{number} is too long: a Unix timestamp has 10 digits in seconds, or 13 in milliseconds"))
        }
    }
}

/// A date, perhaps a time, perhaps a zone. Without a zone it is UTC, so that a script means the same on every machine.
fn calendar(text: &str, expected: &str) -> Result<Timestamp, String> {
    let (moment, zone_word) = match text.rsplit_once(' ') {
        Some((moment, word)) if !word.starts_with(|first: char| first.is_ascii_digit()) => (moment, Some(word)),
        _ => (text, None),
    };
    let pieces = Pieces::parse(moment).map_err(|_| expected)?;
    let own_zone = match pieces.to_numeric_offset() {
        Some(offset) => Some(TimeZone::fixed(offset)),
        None => pieces.to_time_zone().map_err(|error| error.to_string())?,
    };
    let zone = match (own_zone, zone_word) {
        (Some(_), Some(_)) => return Err(format!("\"{text}\" has two time zones: specify only one")),
        (None, Some(word)) => zone(word)?,
        (own_zone, None) => own_zone.unwrap_or(TimeZone::UTC),
    };
    let on_the_clock = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let not_once =
        |_| format!("{moment} is ambiguous or does not exist in that time zone: specify a UTC offset such as +01:00");
    zone.to_ambiguous_timestamp(on_the_clock).unambiguous().map_err(not_once)
}

/// Abbreviations are refused: CST and IST each name three zones.
fn zone(word: &str) -> Result<TimeZone, String> {
    let zone = match word.to_ascii_lowercase().as_str() {
        "utc" | "gmt" | "z" => Some(TimeZone::UTC),
        "local" => TimeZone::try_system().ok(),
        _ if word.starts_with(['+', '-']) || word.contains('/') => DateTimeParser::new().parse_time_zone(word).ok(),
        _ => None,
    };
    zone.ok_or_else(|| format!("expected a time zone such as UTC, local, +01:00 or Europe/Berlin, not \"{word}\""))
}
