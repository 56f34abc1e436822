//! Reads what a server sends to a client: a line of words, and for a message the bytes that the line announces.

use super::operation::{Announced, number};
use super::{Error, Message, Next, Operation};

/// The longest line, with its end. The line INFO lists the addresses of all servers of a cluster.
const LINE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// The server's description of itself, as JSON.
    Info(&'a str),
    Ping,
    Pong,
    Ok,
    /// The text of an -ERR, without its quotes.
    Error(&'a str),
    Message(Message<'a>),
}

/// Returns the reply at the start of `input` and its length, or `None` if the reply is incomplete. `payload_max`
/// bounds headers and payload together.
///
/// # Errors
/// The bytes begin no reply.
pub fn next_reply(input: &[u8], payload_max: usize) -> Result<Option<(Reply<'_>, usize)>, Error> {
    let Some(end) = input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if input.len() < LINE_BYTES_MAX { Ok(None) } else { Err(Error::LongLine) };
    };
    let line = str::from_utf8(&input[..end]).map_err(|_| Error::Malformed)?.trim_ascii();
    let (verb, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));

    let mut arguments = [""; 6];
    let count = arguments.iter_mut().zip(rest.split_ascii_whitespace()).map(|(place, word)| *place = word).count();
    let message = |subject, reply, header_bytes, bytes| {
        let announced = Announced { subject, reply, header_bytes: number(header_bytes)?, bytes: number(bytes)? };
        Ok(match announced.read(input, end + 1, payload_max)? {
            Next::Whole(Operation::Publish(message), length) => Some((Reply::Message(message), length)),
            _ => None,
        })
    };
    let reply = match (verb, &arguments[..count]) {
        ("MSG", &[subject, _, bytes]) => return message(subject, "", "0", bytes),
        ("MSG", &[subject, _, reply, bytes]) => return message(subject, reply, "0", bytes),
        ("HMSG", &[subject, _, header_bytes, bytes]) => return message(subject, "", header_bytes, bytes),
        ("HMSG", &[subject, _, reply, header_bytes, bytes]) => return message(subject, reply, header_bytes, bytes),
        ("MSG" | "HMSG", _) => return Err(Error::Malformed),
        ("INFO", _) => Reply::Info(rest.trim_ascii()),
        ("-ERR", _) => Reply::Error(rest.trim_ascii().trim_matches('\'')),
        ("PING", []) => Reply::Ping,
        ("PONG", []) => Reply::Pong,
        ("+OK", []) => Reply::Ok,
        _ => return Err(Error::Unknown),
    };
    Ok(Some((reply, end + 1)))
}
