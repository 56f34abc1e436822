//! Computes the size that a message counts against the `max_bytes` of a JetStream pull.
//!
//! The leader must apply this limit. The size includes the reply subject, whose numbers the gateway cannot know in
//! advance, and a message that the gateway released for being too large would be delivered out of order.
use crate::served_log::ServedLog;
use crate::{DeliveryNumbers, StreamEntry};

/// The fixed bytes of a reply subject: the prefix, the dots, and the zeros that turn milliseconds into nanoseconds.
const REPLY_BYTES: usize = "$JS.ACK.".len() + "......".len() + "000000".len();
/// The fixed bytes of a NATS header block: the version line and the final empty line.
const BLOCK_BYTES: usize = "NATS/1.0\r\n\r\n".len();
/// The bytes of a header line besides the header's name and value.
const LINE_BYTES: usize = ": \r\n".len();

impl ServedLog {
    /// Returns the bytes of `entry` as a JetStream delivery. The caller must add the lengths of the stream and consumer
    /// names. `unread` is the number of messages after this one, which is part of the reply subject.
    pub(crate) fn delivery_size(
        &self,
        entry: &StreamEntry,
        delivery: DeliveryNumbers,
        unread: u64,
        is_headers_only: bool,
    ) -> usize {
        let time_ms = entry.record.timestamp_ms.max(0).unsigned_abs();
        let numbers = [delivery.count, entry.position.offset.unsigned_abs() + 1, delivery.sequence, time_ms, unread];
        let reply = REPLY_BYTES + numbers.into_iter().map(digits).sum::<usize>();
        entry.subject(&self.queue.name).len() + reply + content_bytes(entry, is_headers_only)
    }
}

/// Returns the bytes of a message's headers and payload. A headers-only consumer receives the header `Nats-Msg-Size` in
/// place of the payload.
fn content_bytes(entry: &StreamEntry, is_headers_only: bool) -> usize {
    let headers = entry.record.headers.clone();
    let lines: usize = headers.map(|it| it.key.len() + it.value.map_or(0, |value| value.len()) + LINE_BYTES).sum();
    let payload = entry.record.value.as_ref().map_or(0, |value| value.len());
    if is_headers_only {
        return BLOCK_BYTES + lines + "Nats-Msg-Size".len() + digits(payload as u64) + LINE_BYTES;
    }
    if lines == 0 { payload } else { BLOCK_BYTES + lines + payload }
}

fn digits(number: u64) -> usize {
    number.max(1).ilog10() as usize + 1
}
