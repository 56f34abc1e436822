//! A position in a log as people type it: an end, an offset, the last records, a time.
//! Never guesses: a form with two meanings is refused, and `Display` says what was understood.

use std::fmt;
use std::time::Duration;

use anyhow::bail;

use super::output::{counted, time};
use crate::client::{Client, Offsets, Start};
use crate::config::units::{SECONDS, backwards, duration_in_words, parse_time, since_1970};
use crate::seams::{Clock, SystemClock};

const EXPECTED: &str = "earliest, latest, an offset, -5 for the last five records, a time ago such as 2h, \
    or a time such as 2026-01-31, 2026-01-31T12:00:00+01:00 or @ and ms since 1970 is expected";

/// A position in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whence {
    /// An end, an offset or a time.
    At(Start),
    /// This many records before the end of each partition.
    Last(u32),
}

impl Whence {
    /// The position in each of the partitions, within the records that exist.
    ///
    /// # Errors
    /// An offset lies past the end of all partitions, or a leader does not answer.
    pub async fn offsets(self, client: &Client, topic: &str, partitions: &[i32]) -> anyhow::Result<Offsets> {
        let mut offsets = Offsets::new();
        for &partition in partitions {
            let find = |start| client.await_offset(topic, partition, start);
            let offset = match self {
                Self::At(start) => find(start).await?,
                Self::Last(count) => (find(Start::Latest).await? - i64::from(count)).max(find(Start::Earliest).await?),
            };
            offsets.insert(partition, offset);
        }
        match (self, offsets.values().max()) {
            (Self::At(Start::Offset(offset)), Some(&end)) if offset > end => {
                bail!("offset {offset} is past the end of topic {topic}, which is {end}{}", self.hint())
            }
            _ => Ok(offsets),
        }
    }

    /// A hint to append to an error, for an offset that looks like a time.
    pub fn hint(self) -> String {
        match self {
            Self::At(Start::Offset(number)) if number >= SECONDS.start => since_1970(number)
                .map(|ms| format!("; did you mean @{number}, the time {}?", time(ms)))
                .unwrap_or_default(),
            _ => String::new(),
        }
    }
}

impl fmt::Display for Whence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::At(Start::Earliest) => f.write_str("the beginning"),
            Self::At(Start::Latest) => f.write_str("the end"),
            Self::At(Start::Offset(offset)) => write!(f, "offset {offset}"),
            Self::Last(count) => write!(f, "the last {} of each partition", counted(count.into(), "record")),
            Self::At(Start::Time(ms)) => {
                let now_ms = SystemClock::new().wall_ms();
                let seconds = now_ms.abs_diff(ms) / 1_000;
                let rounded = if seconds < 3_600 { seconds } else { seconds / 60 * 60 };
                let side = if ms > now_ms { "in the future" } else { "ago" };
                write!(f, "{} (UTC; {} {side})", time(ms), duration_in_words(Duration::from_secs(rounded)))
            }
        }
    }
}

/// Reads a position; the error says what is expected.
pub fn whence(text: &str) -> Result<Whence, String> {
    parse(text.trim(), SystemClock::new().wall_ms())
}

fn parse(text: &str, now_ms: i64) -> Result<Whence, String> {
    if let Some(Ok(count)) = backwards(text).map(str::parse) {
        return Ok(Whence::Last(count));
    }
    if let Ok(offset @ 0..) = text.parse() {
        return Ok(Whence::At(Start::Offset(offset)));
    }
    Ok(Whence::At(match text.to_ascii_lowercase().as_str() {
        "earliest" | "beginning" | "start" | "oldest" => Start::Earliest,
        "latest" | "end" | "newest" => Start::Latest,
        _ => Start::Time(parse_time(text, now_ms, EXPECTED)?),
    }))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;

    /// 2023-11-14T22:13:20Z.
    const NOW: i64 = 1_700_000_000_000;

    fn at(ms: i64) -> Whence {
        Whence::At(Start::Time(ms))
    }

    #[test]
    fn the_usual_forms_are_taken() {
        for (forms, meaning) in [
            ("earliest|beginning|EARLIEST", Whence::At(Start::Earliest)),
            ("latest|end", Whence::At(Start::Latest)),
            ("9000000000", Whence::At(Start::Offset(9_000_000_000))),
            ("-5|last 5|last:5", Whence::Last(5)),
            ("now|@1700000000000|@1700000000|s@1700000000000", at(NOW)),
            ("2023-11-14T22:13:20Z|2023-11-14 22:13:20|2023-11-14 22:13:20 UTC|2023-11-14 17:13:20 -0500", at(NOW)),
            ("2023-11-14|2023-11-14 00:00", at(1_699_920_000_000)),
            ("2h|2 hours|2 hours ago|-2h|last 2h|1h60m", at(NOW - 7_200_000)),
            ("@0", at(0)),
        ] {
            forms.split('|').for_each(|form| assert_eq!(parse(form, NOW), Ok(meaning), "{form}"));
        }
    }

    #[test]
    fn forms_with_two_meanings_are_refused() {
        let forms = "|soon|last|@x|@1700000000000000|01/02/2024|12:00|12:00:00|1 month|1,000|2023-02-30\
            |2023-11-14 12:00 CST|2023-11-14 10:00 PM|2023-11-14T12:00Z local|2023-10-29 02:30 Europe/Berlin";
        forms.split('|').for_each(|form| assert!(parse(form, NOW).is_err(), "{form}"));
    }

    #[test]
    fn any_time_is_read_back_from_any_zone() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let time = Timestamp::from_millisecond(rng.random_range(0..4 * NOW)).unwrap();
            let offset = jiff::tz::Offset::from_seconds(rng.random_range(-48..56) * 900).unwrap();
            for text in [time.display_with_offset(offset).to_string(), format!("{} {offset}", offset.to_datetime(time))]
            {
                assert_eq!(parse(&text, NOW), Ok(at(time.as_millisecond())), "{text}");
            }
        }
    }
}
