//! Reads the arguments of a command from the front: options, numbers, names and ids.
use bytes::Bytes;
use model::stream::Id;

use super::failure::{Failure, Result};

/// The arguments that are left.
#[derive(Clone, Copy)]
pub struct Words<'a>(pub &'a [Bytes]);

impl<'a> Words<'a> {
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Rejects arguments that are left over.
    pub fn end(self) -> Result<()> {
        if self.is_empty() { Ok(()) } else { Err(Failure::syntax()) }
    }

    pub fn word(&mut self) -> Result<&'a Bytes> {
        self.0.split_off_first().ok_or_else(Failure::syntax)
    }

    /// Takes the next word if it is this option, in any case.
    pub fn has(&mut self, option: &str) -> bool {
        let is_next = self.0.first().is_some_and(|word| word.eq_ignore_ascii_case(option.as_bytes()));
        if is_next {
            self.0 = &self.0[1..];
        }
        is_next
    }

    /// A key, a group or a consumer.
    pub fn name(&mut self) -> Result<&'a str> {
        name(self.word()?)
    }

    /// All that are left.
    pub fn names(self) -> Result<Vec<&'a str>> {
        self.0.iter().map(|word| name(word)).collect()
    }

    pub fn integer(&mut self) -> Result<i64> {
        let number = str::from_utf8(self.word()?).ok().and_then(|text| text.parse().ok());
        number.ok_or_else(|| Failure::err("value is not an integer or out of range"))
    }

    /// `negative` is the error for a number below 0.
    pub fn unsigned(&mut self, negative: &str) -> Result<u64> {
        self.integer()?.try_into().map_err(|_| Failure::err(negative))
    }

    /// A negative count is 0.
    pub fn count(&mut self) -> Result<usize> {
        Ok(self.integer()?.try_into().unwrap_or(0))
    }

    pub fn id(&mut self) -> Result<Id> {
        id(self.word()?, 0).ok_or_else(invalid_id)
    }

    /// All that are left.
    pub fn ids(self) -> Result<Vec<Id>> {
        self.0.iter().map(|word| id(word, 0).ok_or_else(invalid_id)).collect()
    }

    /// The least id of a range. A `(` leaves the given id out.
    pub fn start(&mut self) -> Result<Id> {
        self.bound(0, Id::next)?.ok_or_else(|| Failure::err("invalid start ID for the interval"))
    }

    /// The greatest id of a range.
    pub fn stop(&mut self) -> Result<Id> {
        self.bound(u64::MAX, Id::previous)?.ok_or_else(|| Failure::err("invalid end ID for the interval"))
    }

    fn bound(&mut self, seq: u64, inwards: fn(Id) -> Option<Id>) -> Result<Option<Id>> {
        match &self.word()?[..] {
            b"-" => Ok(Some(Id::ZERO)),
            b"+" => Ok(Some(Id::MAX)),
            [b'(', left_out @ ..] => id(left_out, seq).map(inwards).ok_or_else(invalid_id),
            word => id(word, seq).map(Some).ok_or_else(invalid_id),
        }
    }
}

pub fn name(word: &[u8]) -> Result<&str> {
    str::from_utf8(word).map_err(|_| Failure::err("the names of keys, groups and consumers must be UTF-8"))
}

/// `ms-seq`, or `ms` alone, which gets `seq`.
pub fn id(word: &[u8], seq: u64) -> Option<Id> {
    let text = str::from_utf8(word).ok()?;
    match text.split_once('-') {
        Some((ms, seq)) => Some(Id { ms: ms.parse().ok()?, seq: seq.parse().ok()? }),
        None => Some(Id { ms: text.parse().ok()?, seq }),
    }
}

pub fn invalid_id() -> Failure {
    Failure::err("Invalid stream ID specified as stream command argument")
}

#[cfg(test)]
pub fn split(line: &'static str) -> Vec<Bytes> {
    line.split(' ').map(Bytes::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(line: &'static str) -> Result<String> {
        let all = split(line);
        let mut words = Words(&all);
        Ok(format!("{} {}", words.start()?, words.stop()?))
    }

    #[test]
    fn a_range_includes_whole_milliseconds_and_leaves_out_what_is_in_parentheses() {
        let max = u64::MAX;
        assert_eq!(range("- +"), Ok(format!("0-0 {max}-{max}")));
        assert_eq!(range("5 7"), Ok(format!("5-0 7-{max}")));
        assert_eq!(range("(5 (7-0"), Ok(format!("5-1 6-{max}")));
        assert_eq!(range("- (0-0"), Err(Failure::err("invalid end ID for the interval")));
    }

    #[test]
    fn malformed_ids_are_refused() {
        for line in ["(- +", "1- +", "-1 +", "1-2-3 +", "1-* +", "18446744073709551616 +", "$ +", " +"] {
            assert_eq!(range(line), Err(invalid_id()), "{line}");
        }
    }
}
