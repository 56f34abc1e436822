//! Reads the operations of a client: a line of words, and for a publish the bytes that the line announces.

use super::Message;
use crate::sasl::LOGIN_BYTES_MAX;

/// The longest line, with its end. Only CONNECT may be longer, because it can carry a token.
pub const LINE_BYTES_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation<'a> {
    /// With the client's options, as JSON.
    Connect(&'a str),
    Ping,
    Pong,
    Publish(Message<'a>),
    Subscribe {
        subject: &'a str,
        group: Option<&'a str>,
        sid: &'a str,
    },
    /// With `after`, the subscription ends once it has had so many messages in all.
    Unsubscribe {
        sid: &'a str,
        after: Option<usize>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next<'a> {
    /// An operation, and the bytes that it takes.
    Whole(Operation<'a>, usize),
    /// The operation takes at least so many bytes, which is more than have arrived.
    Needs(usize),
}

/// Why the connection cannot go on, in the words that clients compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Unknown Protocol Operation")]
    Unknown,
    #[error("Parser Error")]
    Malformed,
    #[error("Maximum Control Line Exceeded")]
    LongLine,
    #[error("Maximum Payload Violation")]
    LongPayload,
}

/// The operation at the start of `input`. `payload_max` bounds headers and payload together.
///
/// # Errors
/// The bytes begin no operation.
pub fn next(input: &[u8], payload_max: usize) -> Result<Next<'_>, Error> {
    let line_max = if begins_connect(input) { LOGIN_BYTES_MAX } else { LINE_BYTES_MAX };
    let Some(end) = input.iter().take(line_max).position(|byte| *byte == b'\n') else {
        return if input.len() < line_max { Ok(Next::Needs(input.len() + 1)) } else { Err(Error::LongLine) };
    };
    let line = str::from_utf8(&input[..end]).map_err(|_| Error::Malformed)?;
    let mut words = line.split_ascii_whitespace();
    let verb = words.next().ok_or(Error::Unknown)?;
    let is = |name: &str| verb.eq_ignore_ascii_case(name);
    if is("CONNECT") {
        return Ok(Next::Whole(Operation::Connect(line.trim_ascii()[verb.len()..].trim_ascii()), end + 1));
    }

    let mut arguments = [""; 5];
    let count = arguments.iter_mut().zip(words).map(|(argument, word)| *argument = word).count();
    let publish = |subject, reply, header_bytes, bytes| {
        let announced = Announced { subject, reply, header_bytes: number(header_bytes)?, bytes: number(bytes)? };
        announced.read(input, end + 1, payload_max)
    };
    let operation = match arguments[..count] {
        [subject, bytes] if is("PUB") => return publish(subject, "", "0", bytes),
        [subject, reply, bytes] if is("PUB") => return publish(subject, reply, "0", bytes),
        [subject, header_bytes, bytes] if is("HPUB") => return publish(subject, "", header_bytes, bytes),
        [subject, reply, header_bytes, bytes] if is("HPUB") => return publish(subject, reply, header_bytes, bytes),
        [subject, sid] if is("SUB") => Operation::Subscribe { subject, group: None, sid },
        [subject, group, sid] if is("SUB") => Operation::Subscribe { subject, group: Some(group), sid },
        [sid] if is("UNSUB") => Operation::Unsubscribe { sid, after: None },
        [sid, after] if is("UNSUB") => Operation::Unsubscribe { sid, after: Some(number(after)?) },
        [] if is("PING") => Operation::Ping,
        [] if is("PONG") => Operation::Pong,
        _ if ["PUB", "HPUB", "SUB", "UNSUB"].into_iter().any(is) => return Err(Error::Malformed),
        _ => return Err(Error::Unknown),
    };
    Ok(Next::Whole(operation, end + 1))
}

fn begins_connect(input: &[u8]) -> bool {
    input.first_chunk::<8>().is_some_and(|start| start.eq_ignore_ascii_case(b"CONNECT "))
}

/// The line of a publish.
struct Announced<'a> {
    subject: &'a str,
    reply: &'a str,
    header_bytes: usize,
    /// Of headers and payload.
    bytes: usize,
}

impl<'a> Announced<'a> {
    /// The publish whose headers begin at `start`.
    fn read(self, input: &'a [u8], start: usize, payload_max: usize) -> Result<Next<'a>, Error> {
        let Self { subject, reply, header_bytes, bytes } = self;
        if bytes > payload_max {
            return Err(Error::LongPayload);
        }
        let end = start + bytes + 2;
        let Some(rest) = input.get(start..end) else { return Ok(Next::Needs(end)) };

        let (headers, payload) =
            rest.strip_suffix(b"\r\n").and_then(|all| all.split_at_checked(header_bytes)).ok_or(Error::Malformed)?;
        if !headers.is_empty() && !super::headers::is_block(headers) {
            return Err(Error::Malformed);
        }
        Ok(Next::Whole(Operation::Publish(Message { subject, reply, headers, payload }), end))
    }
}

fn number(word: &str) -> Result<usize, Error> {
    word.parse().ok().filter(|_| !word.starts_with('+')).ok_or(Error::Malformed)
}
