//! Positions in a log, and the parser that the command line, the console and `/v1` share.
//! Never guesses: a form with two meanings is rejected.

use serde::{Deserialize, Serialize};

use super::time::{TimeError, backwards, parse_time};

const EXPECTED: &str = "expected earliest, latest, an offset, -5 for the last five records, a time ago such as 2h, \
    or a time such as 2026-01-31, 2026-01-31T12:00:00+01:00 or @ followed by Unix time in milliseconds";

// This type travels between nodes, so its variants keep their order.
/// A position in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SeekTo {
    /// The first record in the log.
    Start,
    /// The end of the log.
    End,
    /// The record at this offset, or the nearest one.
    Offset(i64),
    /// The first record at or after this time, in ms since 1970; the end if there is none.
    TimeMs(i64),
}

/// A position as people type it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartPosition {
    At(SeekTo),
    /// This many records before the end of each partition.
    Last(u32),
}

/// An offset that no record has had yet. Moving to the end instead would skip everything because of a typo.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("offset {offset} is past the end of {kind} {name}, which is {end}")]
pub struct PastEnd {
    offset: i64,
    kind: &'static str,
    name: String,
    end: i64,
}

/// A position that counts back from the end, for a target that does not support one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NegativeOffset {
    #[error("negative offsets are not supported for a queue: specify an absolute offset, or a time such as 5m")]
    Queue,
    #[error("negative offsets are not supported for a cursor: specify an absolute offset, or a time such as 5m")]
    Cursor,
}

impl StartPosition {
    /// Reads a position; the error says what is expected.
    pub fn parse(text: &str, now_ms: i64) -> Result<Self, TimeError> {
        let text = text.trim();
        if let Some(Ok(count)) = backwards(text).map(str::parse) {
            return Ok(Self::Last(count));
        }
        if let Ok(offset @ 0..) = text.parse() {
            return Ok(Self::At(SeekTo::Offset(offset)));
        }

        Ok(Self::At(match text.to_ascii_lowercase().as_str() {
            "earliest" | "beginning" | "start" | "oldest" => SeekTo::Start,
            "latest" | "end" | "newest" => SeekTo::End,
            _ => SeekTo::TimeMs(parse_time(text, now_ms, EXPECTED)?),
        }))
    }

    /// The position for a queue, whose last messages are not the last records of its log.
    pub fn in_queue(self) -> Result<SeekTo, NegativeOffset> {
        match self {
            Self::At(position) => Ok(position),
            Self::Last(_) => Err(NegativeOffset::Queue),
        }
    }

    /// The position for a named cursor, whose log may have removed records.
    pub fn in_cursor(self) -> Result<SeekTo, NegativeOffset> {
        self.in_queue().map_err(|_| NegativeOffset::Cursor)
    }

    /// Rejects an offset beyond `end`, the highest end among the logs of the topic or queue `name`.
    pub fn check_end(self, kind: &'static str, name: &str, end: i64) -> Result<(), PastEnd> {
        match self {
            Self::At(SeekTo::Offset(offset)) if offset > end => {
                Err(PastEnd { offset, kind, name: name.to_owned(), end })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// 2023-11-14T22:13:20Z.
    const NOW: i64 = 1_700_000_000_000;

    fn at(ms: i64) -> StartPosition {
        StartPosition::At(SeekTo::TimeMs(ms))
    }

    #[test]
    fn the_usual_forms_are_taken() {
        for (forms, meaning) in [
            ("earliest|beginning|EARLIEST", StartPosition::At(SeekTo::Start)),
            ("latest|end", StartPosition::At(SeekTo::End)),
            ("9000000000", StartPosition::At(SeekTo::Offset(9_000_000_000))),
            ("-5|last 5|last:5", StartPosition::Last(5)),
            ("now|@1700000000000|@1700000000|s@1700000000000", at(NOW)),
            ("2023-11-14T22:13:20Z|2023-11-14 22:13:20|2023-11-14 22:13:20 UTC|2023-11-14 17:13:20 -0500", at(NOW)),
            ("2023-11-14|2023-11-14 00:00", at(1_699_920_000_000)),
            ("2h|2 hours|2 hours ago|-2h|last 2h|1h60m", at(NOW - 7_200_000)),
            ("@0", at(0)),
        ] {
            forms.split('|').for_each(|form| assert_eq!(StartPosition::parse(form, NOW).ok(), Some(meaning), "{form}"));
        }
    }

    #[test]
    fn forms_with_two_meanings_are_rejected() {
        let forms = "|soon|last|@x|@1700000000000000|01/02/2024|12:00|12:00:00|1 month|1,000|2023-02-30\
            |2023-11-14 12:00 CST|2023-11-14 10:00 PM|2023-11-14T12:00Z local|2023-10-29 02:30 Europe/Berlin";
        forms.split('|').for_each(|form| assert!(StartPosition::parse(form, NOW).is_err(), "{form}"));
    }

    #[test]
    fn any_time_is_read_back_from_any_zone() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let time = Timestamp::from_millisecond(rng.random_range(0..4 * NOW)).unwrap();
            let offset = jiff::tz::Offset::from_seconds(rng.random_range(-48..56) * 900).unwrap();
            for text in [time.display_with_offset(offset).to_string(), format!("{} {offset}", offset.to_datetime(time))]
            {
                assert_eq!(StartPosition::parse(&text, NOW).ok(), Some(at(time.as_millisecond())), "{text}");
            }
        }
    }
}
