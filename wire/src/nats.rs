//! NATS' client protocol: the operations that clients send, the messages that they get, and blocks of headers.
//! Invariants: an operation borrows from its input, and nothing is allocated for it; no text that is given to an
//! encoder ends its word or its line.

mod headers;
mod operation;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use crate::Decimal;

pub use headers::{Headers, fields, lines};
pub use operation::{Error, LINE_BYTES_MAX, Next, Operation, next};

/// A message as it is published or delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Message<'a> {
    pub subject: &'a str,
    /// Empty if the message wants no reply.
    pub reply: &'a str,
    /// A whole block of headers, or nothing.
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

impl Message<'_> {
    /// The size by which clients count a message.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.subject.len() + self.reply.len() + self.headers.len() + self.payload.len()
    }

    /// The value of the first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        fields(self.headers).find(|(known, _)| *known == name.as_bytes()).map(|(_, value)| value)
    }

    /// Writes the message as MSG or HMSG for the subscription `sid`.
    pub fn put(&self, out: &mut Vec<u8>, sid: &str) {
        self.put_head(out, sid);
        out.extend_from_slice(self.payload);
        out.extend_from_slice(b"\r\n");
    }

    /// Writes what precedes the payload in [`Self::put`].
    pub fn put_head(&self, out: &mut Vec<u8>, sid: &str) {
        out.extend_from_slice(if self.headers.is_empty() { b"MSG " } else { b"HMSG " });
        put_word(out, self.subject);
        put_word(out, sid);
        if !self.reply.is_empty() {
            put_word(out, self.reply);
        }
        if !self.headers.is_empty() {
            put_number(out, self.headers.len());
            out.push(b' ');
        }
        put_number(out, self.headers.len() + self.payload.len());

        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(self.headers);
    }
}

/// The line INFO. JSON has line breaks only where a blank means the same.
#[must_use]
pub fn info_line(json: &str) -> String {
    format!("INFO {}\r\n", json.replace(['\r', '\n'], " "))
}

/// The line -ERR. Line breaks in the text become blanks.
#[must_use]
pub fn error_line(why: &str) -> String {
    format!("-ERR '{}'\r\n", why.replace(['\r', '\n'], " "))
}

/// Whether every client reads the text as one word of a line.
#[must_use]
pub fn is_word(text: &str) -> bool {
    // Without an early exit, the compiler compares many bytes at once.
    !text.is_empty() && text.bytes().filter(|byte| ends_word(char::from(*byte))).count() == 0
}

/// The text as one word: `_` stands for each blank or line break, and for an empty text.
#[must_use]
pub fn word(text: &str) -> Cow<'_, str> {
    match text {
        _ if is_word(text) => text.into(),
        "" => "_".into(),
        _ => text.replace(ends_word, "_").into(),
    }
}

/// nats.py also ends a word at a vertical tab and at a form feed.
fn ends_word(letter: char) -> bool {
    matches!(letter, ' ' | '\t'..='\r')
}

fn put_word(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(word(text).as_bytes());
    out.push(b' ');
}

fn put_number(out: &mut Vec<u8>, number: usize) {
    out.extend_from_slice(Decimal::of(number as u64).as_bytes());
}
