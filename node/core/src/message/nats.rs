//! Reads the headers by which a NATS message instructs its stream, for a publish and for a migration's copy.
//! Invariant: a copied message is never judged again. Its `Nats-Expected-*` headers are kept, and have no effect.

use bytes::Bytes;
use jiff::SignedDuration;
use model::stream::{Replaces, StreamLimits, Ttl};
use wire::kafka::batch::Record;

use super::MESSAGE_TTL;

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
