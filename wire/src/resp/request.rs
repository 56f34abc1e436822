//! Reads requests as their bytes arrive: arrays of bulk strings, or lines of words as people and health checks type
//! them. Invariant: the requests are the same however the bytes are cut, and no byte is searched twice.

use bytes::{Buf, Bytes, BytesMut};

/// The longest line of words.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The longest line that announces a count or a length.
const HEAD_BYTES_MAX: usize = 24;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub words: usize,
    pub word_bytes: usize,
    /// Compared with [`Request::bytes`].
    pub bytes: usize,
}

/// After an error the connection cannot go on, since the start of the next request is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid multibulk length")]
    Count,
    #[error("invalid bulk length")]
    Length,
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NoBulk(u8),
    #[error("unbalanced quotes in request")]
    Quotes,
    #[error("too big inline request")]
    LongLine,
    /// Any web page can make a browser post lines to a port of the browser's machine.
    #[error("this port serves the Redis protocol, not HTTP")]
    Http,
    #[error("command exceeds the limit of {0} arguments")]
    ManyWords(usize),
    #[error("argument exceeds the limit of {0} bytes")]
    LongWord(usize),
    #[error("command exceeds the limit of {0} bytes")]
    LongRequest(usize),
}

impl Error {
    /// Whether the request is only too large, rather than malformed.
    #[must_use]
    pub const fn is_limit(&self) -> bool {
        matches!(self, Self::ManyWords(_) | Self::LongWord(_) | Self::LongRequest(_))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The command's name and its arguments; never empty.
    pub words: Vec<Bytes>,
    /// The memory that the request holds: its input, and the list of its words.
    pub bytes: usize,
}

#[derive(Debug, Default)]
pub struct Decoder {
    begun: Request,
    /// The words of an array that are still to come.
    missing: usize,
    /// So many bytes of a line of words have no line feed.
    searched: usize,
}

/// A line that announces a count or a length.
struct Head {
    number: i64,
    bytes: usize,
}

impl Decoder {
    /// The memory of the request that is begun, without what is still in the input.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.begun.bytes
    }

    /// Takes the next request off the input; `None` until all of it has arrived. Empty requests are passed over.
    pub fn next(&mut self, input: &mut BytesMut, limits: Limits) -> Result<Option<Request>, Error> {
        while self.missing > 0 || self.begun.words.is_empty() {
            let has_moved = match input.first() {
                None => false,
                Some(b'$') if self.missing > 0 => self.word(input, limits)?,
                Some(other) if self.missing > 0 => return Err(Error::NoBulk(*other)),
                Some(b'*') => self.array(input, limits)?,
                Some(_) => self.line(input, limits)?,
            };
            if !has_moved {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(&mut self.begun)))
    }

    fn array(&mut self, input: &mut BytesMut, limits: Limits) -> Result<bool, Error> {
        let Some(head) = Head::read(input, Error::Count)? else { return Ok(false) };
        let count = usize::try_from(head.number).unwrap_or(0);
        if count > limits.words {
            return Err(Error::ManyWords(limits.words));
        }
        self.begun.bytes = self.grown(head.bytes, limits)?;
        self.missing = count;
        input.advance(head.bytes);
        Ok(true)
    }

    fn word(&mut self, input: &mut BytesMut, limits: Limits) -> Result<bool, Error> {
        let Some(head) = Head::read(input, Error::Length)? else { return Ok(false) };
        let length = usize::try_from(head.number).map_err(|_| Error::Length)?;
        if length > limits.word_bytes {
            return Err(Error::LongWord(limits.word_bytes));
        }
        let end = head.bytes + length;
        let bytes = self.grown(end + 2 + size_of::<Bytes>(), limits)?;
        match input.get(end..end + 2) {
            None => return Ok(false),
            Some(b"\r\n") => {}
            Some(_) => return Err(Error::Length),
        }

        input.advance(head.bytes);
        self.begun.words.push(input.split_to(length).freeze());
        input.advance(2);
        self.begun.bytes = bytes;
        self.missing -= 1;
        Ok(true)
    }

    fn line(&mut self, input: &mut BytesMut, limits: Limits) -> Result<bool, Error> {
        let within = input.len().min(LINE_BYTES_MAX);
        let Some(found) = input[self.searched..within].iter().position(|byte| *byte == b'\n') else {
            self.searched = within;
            return if within == LINE_BYTES_MAX { Err(Error::LongLine) } else { Ok(false) };
        };
        let line = input.split_to(std::mem::take(&mut self.searched) + found + 1);

        let words = split(&line)?;
        if words
            .first()
            .is_some_and(|first| first.eq_ignore_ascii_case(b"POST") || first.eq_ignore_ascii_case(b"Host:"))
        {
            return Err(Error::Http);
        }
        if words.len() > limits.words {
            return Err(Error::ManyWords(limits.words));
        }
        self.begun = Request { bytes: self.grown(line.len() + words.len() * size_of::<Bytes>(), limits)?, words };
        Ok(true)
    }

    fn grown(&self, more: usize, limits: Limits) -> Result<usize, Error> {
        Some(self.begun.bytes + more).filter(|bytes| *bytes <= limits.bytes).ok_or(Error::LongRequest(limits.bytes))
    }
}

impl Head {
    /// The input begins with the byte that names a type.
    fn read(input: &[u8], invalid: Error) -> Result<Option<Self>, Error> {
        let Some(feed) = input.iter().take(HEAD_BYTES_MAX).position(|byte| *byte == b'\n') else {
            return if input.len() < HEAD_BYTES_MAX { Ok(None) } else { Err(invalid) };
        };
        let digits = input[1..feed].strip_suffix(b"\r").and_then(|digits| str::from_utf8(digits).ok());
        let number = digits.and_then(|digits| digits.parse().ok()).ok_or(invalid)?;
        Ok(Some(Self { number, bytes: feed + 1 }))
    }
}

/// The words of a line. Quotes hold spaces, and double quotes also escapes such as `\n` and `\x00`.
fn split(line: &[u8]) -> Result<Vec<Bytes>, Error> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(&first) = rest.first() {
        let word = if matches!(first, b'"' | b'\'') {
            rest = &rest[1..];
            quoted(&mut rest, first)?
        } else {
            let (word, after) = rest.split_at(rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len()));
            rest = after;
            word.to_vec()
        };
        words.push(word.into());
        rest = rest.trim_ascii_start();
    }
    Ok(words)
}

/// Takes a word and its closing quote.
fn quoted(rest: &mut &[u8], quote: u8) -> Result<Vec<u8>, Error> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).unwrap_or(0) as u8;
    let mut word = Vec::new();
    loop {
        let (byte, after) = match (quote, *rest) {
            (_, [last, after @ ..]) if *last == quote && after.first().is_none_or(u8::is_ascii_whitespace) => {
                *rest = after;
                return Ok(word);
            }
            (b'"', [b'\\', b'x', high, low, after @ ..]) if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (digit(high) << 4 | digit(low), after)
            }
            (b'"', [b'\\', b'n', after @ ..]) => (b'\n', after),
            (b'"', [b'\\', b'r', after @ ..]) => (b'\r', after),
            (b'"', [b'\\', b't', after @ ..]) => (b'\t', after),
            (_, [b'\\', byte, after @ ..]) if quote == b'"' || *byte == quote => (*byte, after),
            (_, [byte, after @ ..]) if *byte != quote => (*byte, after),
            _ => return Err(Error::Quotes),
        };
        word.push(byte);
        *rest = after;
    }
}
