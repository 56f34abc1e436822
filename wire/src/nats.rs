//! NATS' client protocol: the operations that clients send, the messages that they get, and blocks of headers.
//! Invariant: an operation borrows from its input, and nothing is allocated for it.

mod headers;
mod operation;
#[cfg(test)]
mod tests;

pub use headers::{Headers, fields};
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
        out.extend_from_slice(if self.headers.is_empty() { b"MSG " } else { b"HMSG " });
        for word in [self.subject, sid, self.reply] {
            if !word.is_empty() {
                out.extend_from_slice(word.as_bytes());
                out.push(b' ');
            }
        }
        if !self.headers.is_empty() {
            put_number(out, self.headers.len());
            out.push(b' ');
        }
        put_number(out, self.headers.len() + self.payload.len());

        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(self.headers);
        out.extend_from_slice(self.payload);
        out.extend_from_slice(b"\r\n");
    }
}

/// Faster than the formatter, which would cost a small message as much as all the rest.
fn put_number(out: &mut Vec<u8>, number: usize) {
    if number >= 10 {
        put_number(out, number / 10);
    }
    out.push(b'0' + (number % 10) as u8);
}
