//! Encodes the frames of a connection's channels, and its heartbeats, into its write buffer.
//! Bound: deliveries wait while it holds `DELIVERIES_BYTES_MAX`, and nothing more is read from a client whose unread
//! responses exceed its part of the node's budget. Invariant: a method, its header and its body lie together.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use node_base::memory::Account;
use node_cluster::listening::{WriteBuffer, WriteError};
use node_delivery::ConsumerAccounts;
use tokio::io::AsyncWrite;
use tokio::time::{sleep, timeout};
use wire::amqp::method::basic;
use wire::amqp::{ContentHeader, Method, RawProperties, frame};

/// Unwritten bytes at which deliveries wait.
const DELIVERIES_BYTES_MAX: usize = 1 << 20;
/// The range of the unwritten bytes at which a client's frames are no longer read.
const ANSWERS_BYTES_MIN: usize = 16 << 10;
const ANSWERS_BYTES_MAX: usize = 8 << 20;
/// How often a wait for the client checks whether the connection's part of the budget has changed.
const PART_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The frames to be written.
pub struct Output {
    pub buffer: WriteBuffer<BytesMut>,
    /// The buffer's account in `Share::Responses`.
    pub account: Account,
    /// The length of the queued bytes after the last delivery.
    deliveries_end: AtomicUsize,
    frame_bytes_max: AtomicUsize,
    /// A heartbeat is due when nothing was written for so long; 0: never.
    beat_ms: AtomicU64,
}

/// A method with content.
pub struct Content<'a> {
    pub properties: &'a RawProperties,
    pub body: &'a [u8],
}

impl Output {
    pub fn new(account: Account) -> Self {
        Self {
            buffer: WriteBuffer::new(account.clone()),
            account,
            deliveries_end: AtomicUsize::new(0),
            frame_bytes_max: AtomicUsize::new(0),
            beat_ms: AtomicU64::new(0),
        }
    }

    /// The accounts for a new consumer of this connection.
    pub fn consumer_accounts(&self, acknowledges: bool) -> ConsumerAccounts {
        ConsumerAccounts { waiting: self.account.sibling(), output: Some(self.account.clone()), acknowledges }
    }

    /// Applies the negotiated frame size and heartbeat.
    pub fn tune(&self, frame_bytes_max: usize, beat: Duration) {
        self.frame_bytes_max.store(frame_bytes_max, Ordering::Relaxed);
        self.beat_ms.store(u64::try_from(beat.as_millis()).unwrap_or(0), Ordering::Relaxed);
    }

    /// Takes effect with the next frame that is queued.
    pub fn stop_heartbeats(&self) {
        self.beat_ms.store(0, Ordering::Relaxed);
    }

    async fn beat(&self) {
        let beat_ms = self.beat_ms.load(Ordering::Relaxed);
        sleep(if beat_ms == 0 { Duration::MAX } else { Duration::from_millis(beat_ms) }).await;
        self.buffer.put(frame::put_heartbeat);
    }

    pub fn frame_bytes_max(&self) -> usize {
        self.frame_bytes_max.load(Ordering::Relaxed).max(frame::FRAME_MIN_BYTES)
    }

    /// Bytes as they are: the protocol header.
    pub fn put_raw(&self, bytes: &[u8]) {
        self.buffer.put(|buffer| buffer.extend_from_slice(bytes));
    }

    /// Queues a method. A method that exceeds the frame size is dropped; no response of this server is that long.
    pub fn put_method(&self, channel: u16, method: impl Into<Method>) {
        let method = method.into();
        let max = self.frame_bytes_max();
        self.buffer.put(|buffer| {
            if let Err(error) = frame::put_method(buffer, channel, &method, max) {
                tracing::warn!(method = method.name(), %error, "cannot encode an AMQP response");
            }
        });
    }

    /// Queues a method with its content. Properties cannot be split, so they go in one frame of any length: those of a
    /// delivery obey `Session::frame_limit`, and those of a return have come in one. Returns the bytes of all
    /// frames.
    pub fn put_content(&self, channel: u16, method: impl Into<Method>, content: &Content<'_>) -> usize {
        let method: Method = method.into();
        let is_delivery = !matches!(method, Method::Basic(basic::Method::Return(_)));
        let max = self.frame_bytes_max();
        let properties = content.properties.clone();
        let header = ContentHeader { body_bytes: content.body.len() as u64, properties };
        let mut bytes = 0;
        self.buffer.put(|buffer| {
            let before = buffer.len();
            let head = frame::put_method(buffer, channel, &method, max)
                .and_then(|()| frame::put_header(buffer, channel, &header, usize::MAX));
            debug_assert!(head.is_ok(), "{} has three short texts, and a header no bound: {head:?}", method.name());
            frame::put_body(buffer, channel, content.body, max);
            bytes = buffer.len() - before;
            if is_delivery {
                self.deliveries_end.store(buffer.len(), Ordering::Relaxed);
            }
        });
        bytes
    }

    /// Waits until a delivery may be put. Cancel safe.
    pub async fn room_for_deliveries(&self) {
        self.buffer.below(DELIVERIES_BYTES_MAX).await;
    }

    /// Waits until a message may be put that no consumer's accounts have admitted. Cancel safe.
    pub async fn room_in_budget(&self) {
        while timeout(PART_CHECK_INTERVAL, self.account.until_at_most(self.account.part() / 2)).await.is_err() {}
    }

    /// Waits until the buffer is small enough for the client's frames to be read again. A shortage of memory does not
    /// count deliveries against the client, or its acknowledgements would wait. Cancel safe.
    pub async fn room_for_answers(&self) {
        if self.account.held() < ANSWERS_BYTES_MIN {
            return;
        }
        let answers_max = ANSWERS_BYTES_MIN.max(2 * self.account.part());
        self.buffer.below(ANSWERS_BYTES_MAX.min(self.deliveries_end.load(Ordering::Relaxed) + answers_max)).await;
    }

    /// Writes the buffer until it is closed, and a heartbeat after each idle `beat`. Writes have no timeout: `input`
    /// and the socket detect a dead client.
    pub async fn write_all(&self, mut writer: impl AsyncWrite + Unpin) -> Result<(), WriteError> {
        self.buffer.write_all(&mut writer, std::future::pending, || self.beat()).await
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use wire::amqp::{Properties, TableBuilder, Value};

    use super::*;

    /// For example a busy client that has heartbeats turned off.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_nothing_for_an_hour_gets_the_rest_after_it() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let output = Output::new(crate::test_account());
        output.put_raw(&[7; 16 << 10]);
        output.buffer.close();
        let works = async {
            tokio::time::sleep(Duration::from_secs(3600)).await;
            let mut all = Vec::new();
            client.read_to_end(&mut all).await.expect("the connection is open");
            all.len()
        };
        let (written, read) = tokio::join!(output.write_all(server), works);
        assert_eq!((written.is_ok(), read), (true, 16 << 10));
    }

    #[test]
    fn properties_are_never_split() {
        let output = Output::new(crate::test_account());
        let trace = Value::text(&"at line 7\n".repeat(1_000));
        let headers = TableBuilder::default().put("trace", &trace).build().expect("a small table");
        let properties = Properties { headers: Some(headers), ..Properties::default() }.to_raw();
        output.put_content(1, basic::Deliver::default(), &Content { properties: &properties, body: b"job" });
        let mut bytes = BytesMut::new();
        output.buffer.put(|queued| bytes = queued.split());
        let kinds = std::iter::from_fn(|| frame::next_frame(&mut bytes, 1 << 20).expect("frames"));
        assert_eq!(kinds.map(|frame| frame.payload.len() > 10_000).collect::<Vec<_>>(), [false, true, false]);
    }
}
