//! The sizes that the next deliveries of a cursor will have for a client that pulls by bytes. The gateway cannot know
//! the numbers in their reply subjects, and a message that it gave back for its size would come out of order.
use super::served_log::ServedLog;
use super::{DeliveryNumbers, StreamEntry};

/// What a reply subject has besides its names and numbers, and the zeros that turn its time into nanoseconds.
const REPLY_BYTES: usize = "$JS.ACK.".len() + "......".len() + "000000".len();
/// What a block of headers has besides its lines, and a line besides its name and value.
const BLOCK_BYTES: usize = "NATS/1.0\r\n\r\n".len();
const LINE_BYTES: usize = ": \r\n".len();

impl ServedLog {
    /// Without the names of the stream and the consumer. `unread` messages follow this one.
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

/// The headers and the payload, or the header that stands for the payload.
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
