//! Durations as people write them, in whole milliseconds.
//! A day has 24 hours; months and years have no length and are refused.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};

/// Symbol, word and milliseconds, the largest first.
const UNITS: [(&str, &str, u128); 5] = [
    ("d", "day", 86_400_000),
    ("h", "hour", 3_600_000),
    ("m", "minute", 60_000),
    ("s", "second", 1_000),
    ("ms", "millisecond", 1),
];

/// Reads `250ms`, `5s`, `1h30m`, `1.5h`, `7 days`, `2w`, `PT5M`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let expected = || format!("expected a duration such as \"5s\" or \"250ms\", not \"{text}\"");
    let plain = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    if text.trim_end().ends_with('M') && !plain.starts_with('p') {
        return Err(format!("\"{text}\" could mean minutes or months: write min for minutes, or days such as 30d"));
    }
    // jiff would read a time of day as a duration, and "1,500s" as one and a half seconds.
    if plain.replace(", ", " ").contains([':', ',']) {
        return Err(expected());
    }
    // A huge number such as "99999999d" is a way to say "never", and is beyond jiff's range.
    for (symbol, _, size) in UNITS {
        if let Some(Ok(count)) = plain.strip_suffix(symbol).map(|number| number.trim().parse::<u64>())
            && let Ok(millis) = u64::try_from(u128::from(count) * size)
        {
            return Ok(Duration::from_millis(millis));
        }
    }
    let signed = match plain.parse::<SignedDuration>() {
        Ok(signed) => signed,
        Err(_) => {
            let span: Span = plain.parse().map_err(|_| expected())?;
            let uneven = |_| format!("months and years differ in length: write \"{text}\" in days, such as 30d");
            span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(uneven)?
        }
    };
    let duration = Duration::try_from(signed).map_err(|_| expected())?;
    let millis = u64::try_from(duration.as_millis()).map_err(|_| format!("\"{text}\" is too large"))?;
    if duration != Duration::from_millis(millis) {
        return Err(format!("\"{text}\" is not a whole number of milliseconds"));
    }
    Ok(duration)
}

/// The shortest exact way to write a duration.
pub fn show_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let unit = UNITS.into_iter().find(|(_, _, size)| millis > 0 && millis.is_multiple_of(*size));
    unit.map_or_else(|| "0ms".to_owned(), |(symbol, _, size)| format!("{}{symbol}", millis / size))
}

/// A duration for people, to the second, or from an hour on to the minute.
pub fn rounded_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    duration_in_words(Duration::from_secs(if seconds < 3_600 { seconds } else { seconds / 60 * 60 }))
}

/// A duration for people: `1 hour 30 minutes`.
pub fn duration_in_words(duration: Duration) -> String {
    let mut rest = duration.as_millis();
    let mut words = Vec::new();
    for (_, word, size) in UNITS {
        match rest / size {
            0 => {}
            1 => words.push(format!("1 {word}")),
            count => words.push(format!("{count} {word}s")),
        }
        rest %= size;
    }
    if words.is_empty() { "0 seconds".to_owned() } else { words.join(" ") }
}
