//! Stores the headers of a NATS message, and reads those by which it instructs its stream, for a publish and for a
//! migration's copy.
//! Invariant: a copied message is never judged again. Its `Nats-Expected-*` headers are kept, and have no effect.

use bytes::Bytes;
use jiff::SignedDuration;
use model::stream::{Replaces, StreamLimits, Ttl};
use wire::kafka::batch::Record;

use super::{EXCHANGE, KEY_OPERATION, MESSAGE_TTL, PROPERTIES, ROUTING_KEY, is_marked};

/// The header by which a stream recognizes a duplicate.
pub const MESSAGE_ID: &str = "Nats-Msg-Id";
/// The header by which a message replaces the earlier messages of its subject, or of its stream.
pub const ROLLUP: &str = "Nats-Rollup";

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid per-message TTL")]
pub struct InvalidTtl;

/// What a stream must know about a message that another server has already accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    pub message_id: Option<Bytes>,
    pub replaces: Replaces,
    pub ttl: Option<Ttl>,
}

/// The record headers for a block of NATS headers: one for each line, so that a NATS consumer gets the same lines. The
/// headers `Nats-*` lose their padding, because the gateway and the leader must read the same instructions in them.
pub fn record_headers(block: &[u8]) -> Vec<(&[u8], Option<&[u8]>)> {
    let headers = wire::nats::lines(block).map(|(name, value)| {
        let trimmed = name.trim_ascii();
        if trimmed.starts_with(b"Nats-") { (trimmed, value.map(<[u8]>::trim_ascii)) } else { (name, value) }
    });
    headers.collect()
}

/// Whether a record of `batch` has the headers of [`record_headers`]. A Kafka client's batch has no mark, a Redis entry
/// has no key, and an AMQP message begins with its exchange, routing key and properties.
pub fn is_published(batch: &[u8], record: &Record) -> bool {
    let is_amqp = record.headers.names().take(3).eq([EXCHANGE, ROUTING_KEY, PROPERTIES]);
    record.key.is_some() && is_marked(batch) && !is_amqp
}

/// Reads the headers of a copied message. A header that is invalid, or that the stream does not allow, deletes nothing.
pub fn copied(record: &Record, limits: &StreamLimits) -> Copied {
    let value = |name: &[u8]| record.headers.clone().find(|header| header.key == name).and_then(|header| header.value);
    let text = |name: &[u8]| String::from_utf8_lossy(&value(name).unwrap_or_default()).into_owned();
    Copied {
        message_id: value(MESSAGE_ID.as_bytes()).filter(|id| !id.is_empty()),
        replaces: rollup(&text(ROLLUP.as_bytes())).filter(|_| limits.is_indexed).unwrap_or_default(),
        ttl: if limits.allows_ttl { ttl(&text(MESSAGE_TTL)).unwrap_or_default() } else { None },
    }
}

/// Whether a message deletes a key of a bucket, or an object of an object store. `has_header` tells whether the message
/// has a header with this name and value.
pub fn is_deletion(subject: &[u8], payload: &[u8], has_header: impl Fn(&[u8], &[u8]) -> bool) -> bool {
    if subject.starts_with(b"$O.") && subject.split(|byte| *byte == b'.').nth(2) == Some(&b"M"[..]) {
        let metadata: serde_json::Value = serde_json::from_slice(payload).unwrap_or_default();
        return metadata["deleted"].as_bool() == Some(true);
    }
    payload.is_empty() && (has_header(KEY_OPERATION, b"DEL") || has_header(KEY_OPERATION, b"PURGE"))
}

/// Parses the value of [`ROLLUP`].
pub fn rollup(text: &str) -> Option<Replaces> {
    match text {
        "sub" => Some(Replaces::Key),
        "all" => Some(Replaces::All),
        _ => None,
    }
}

/// `never`, a number of seconds, or a duration as Go writes it, which is cut to whole seconds. To nats-server a single
/// `0` is such a duration, and too short, while more zeros are no TTL.
pub fn ttl(text: &str) -> Result<Option<Ttl>, InvalidTtl> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(Some(Ttl::Never));
    }
    let seconds: Option<i64> = if text != "0" && text.bytes().all(|byte| byte.is_ascii_digit()) {
        text.parse().ok()
    } else {
        text.parse::<SignedDuration>().ok().map(|duration| duration.as_secs()).filter(|seconds| *seconds > 0)
    };
    let seconds = seconds.ok_or(InvalidTtl)?;
    Ok((seconds > 0).then(|| Ttl::Ms(seconds.saturating_mul(1_000))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_instructions_lose_their_padding() {
        let stored = record_headers(b"NATS/1.0\r\n Nats-Msg-Id :  7 \r\n id :  7 \r\n\r\n");
        assert_eq!(stored, [(&b"Nats-Msg-Id"[..], Some(&b"7"[..])), (&b" id "[..], Some(&b" 7 "[..]))]);
    }

    #[test]
    fn a_ttl_is_never_or_whole_seconds() {
        for (text, ms) in [("7", 7_000), ("1.9s", 1_000), ("1h0m30s", 3_630_000), ("9223372036854775807", i64::MAX)] {
            assert_eq!(ttl(text), Ok(Some(Ttl::Ms(ms))), "{text}");
        }
        assert_eq!([ttl("Never"), ttl("00")], [Ok(Some(Ttl::Never)), Ok(None)]);
        for text in ["", "0", "0s", "999ms", "-1", "-5s", "+5", "1.5", "1d", "soon", "99999999999999999999"] {
            assert_eq!(ttl(text), Err(InvalidTtl), "{text}");
        }
    }
}
