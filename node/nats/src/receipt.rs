//! The reply subject of a delivery. It names all that an acknowledgement needs, so any node takes one.
use model::stream::{LeaseVerdict, Receipt};
use node_delivery::{DeliveryNumbers, StreamEntry, Termination};
use serde::Deserialize;
use wire::Decimal;

use super::json;

/// An advisory must fit into one message, however its reason is escaped.
const REASON_BYTES_MAX: usize = 1 << 10;

#[derive(Deserialize)]
struct Delay {
    delay: i64,
}

/// Writes the reply subjects of one consumer, each over the last.
pub struct ReplySubjects {
    text: Vec<u8>,
    /// The length of the part that ends with the consumer's name.
    names_end: usize,
}

impl ReplySubjects {
    pub fn new(stream: &str, consumer: &str) -> Self {
        let text = format!("$JS.ACK.{stream}.{consumer}").into_bytes();
        Self { names_end: text.len(), text }
    }

    /// Clients also read from the subject what they know of the delivery.
    pub fn of(&mut self, entry: &StreamEntry, delivery: DeliveryNumbers, unread: u64) -> &str {
        let stream_sequence = entry.position.offset.unsigned_abs() + 1;
        let nanos = entry.record.timestamp_ms.max(0).saturating_mul(json::NANOS_PER_MS).unsigned_abs();

        self.text.truncate(self.names_end);
        for number in [delivery.count, stream_sequence, delivery.sequence, nanos, unread] {
            self.text.push(b'.');
            self.text.extend_from_slice(Decimal::of(number).as_bytes());
        }
        str::from_utf8(&self.text).unwrap_or_default()
    }
}

/// The names of the stream and the consumer, and the receipt.
pub fn read<'a>(subject: &'a str, body: &[u8]) -> Option<(&'a str, Receipt)> {
    let mut words = subject.strip_prefix("$JS.ACK.")?.rsplitn(6, '.').skip(3);
    let offset = words.next()?.parse::<i64>().ok()?.checked_sub(1).filter(|offset| *offset >= 0)?;
    let deliveries = words.next()?.parse().ok()?;

    let verdict = match body.split_at_checked(4).unwrap_or((body, b"")) {
        (b"" | b"+OK" | b"+ACK" | b"+NXT", _) => LeaseVerdict::Accept,
        (b"+WPI", _) => LeaseVerdict::Renew,
        (b"+TER", _) => LeaseVerdict::Reject,
        (b"-NAK", rest) => LeaseVerdict::Release { delay_ms: delay_nanos(rest).and_then(json::ms).unwrap_or(0) },
        _ => return None,
    };
    Some((words.next()?, Receipt { offset, deliveries, verdict }))
}

/// What the advisory says of a receipt that terminates its message.
pub fn termination(subject: &str, body: &[u8], receipt: Receipt) -> Option<Termination> {
    let reason = body.strip_prefix(b"+TERM")?.trim_ascii();
    let reason = String::from_utf8_lossy(&reason[..reason.len().min(REASON_BYTES_MAX)]).into_owned();
    let sequence = subject.rsplit('.').nth(2)?.parse().ok()?;
    Some(Termination { offset: receipt.offset, deliveries: receipt.deliveries, sequence, reason })
}

/// A delay is JSON, or a duration as Go writes it, such as `1m30s`.
fn delay_nanos(text: &[u8]) -> Option<i64> {
    if let Ok(given) = json::parse::<Delay>(text) {
        return Some(given.delay);
    }
    let delay: jiff::SignedDuration = str::from_utf8(text).ok()?.trim().parse().ok()?;
    delay.as_nanos().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_is_read_from_the_subject_and_its_verdict_from_the_body() {
        let verdict = |body: &str| {
            read("$JS.ACK.S.c.2.7.9.1000.0", body.as_bytes()).map(|(names, receipt)| {
                assert_eq!((names, receipt.offset, receipt.deliveries), ("S.c", 6, 2));
                receipt.verdict
            })
        };
        assert_eq!(["", "+ACK", "+NXT 5"].map(verdict), [Some(LeaseVerdict::Accept); 3]);
        assert_eq!(
            ["+TERM too old", "+WPI", "hello"].map(verdict),
            [Some(LeaseVerdict::Reject), Some(LeaseVerdict::Renew), None]
        );
        assert_eq!(verdict(r#"-NAK {"delay": 1500000}"#), Some(LeaseVerdict::Release { delay_ms: 2 }));
        for (delay, delay_ms) in [("", 0), (" 5s", 5_000), (" 1m30.5s", 90_500), (" 250ms", 250), (" soon", 0)] {
            assert_eq!(verdict(&format!("-NAK{delay}")), Some(LeaseVerdict::Release { delay_ms }), "{delay}");
        }

        for malformed in ["$JS.ACK.S.c.1.0.1.1.0", "$JS.ACK.S.c.1.x.1.1.0", "$JS.ACK.1.1.1.1.0"] {
            assert_eq!(read(malformed, b""), None, "{malformed}");
        }
    }

    #[test]
    fn a_termination_has_the_consumers_sequence_and_a_bounded_reason() {
        let receipt = Receipt { offset: 6, deliveries: 2, verdict: LeaseVerdict::Reject };
        let told = |body: &str| {
            termination("$JS.ACK.S.c.2.7.9.1000.0", body.as_bytes(), receipt).map(|it| (it.sequence, it.reason))
        };
        assert_eq!(told("+TERM  too old "), Some((9, "too old".to_owned())));
        assert_eq!(told(&format!("+TERM {}", "x".repeat(5_000))), Some((9, "x".repeat(REASON_BYTES_MAX))));
        assert_eq!(told("+ACK"), None);
    }
}
