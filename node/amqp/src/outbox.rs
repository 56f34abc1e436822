//! What a connection has to write: channels encode straight into one buffer, the connection's writer empties it.
//! Bound: deliveries wait while it holds `DELIVERIES_BYTES_MAX`, and nothing more is read from a client that lets it
//! grow to `ANSWERS_BYTES_MAX`. Invariant: a method, its header and its body lie together.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::timeout;
use wire::amqp::{ContentHeader, Method, RawProperties, frame};

/// Unwritten bytes at which deliveries wait.
const DELIVERIES_BYTES_MAX: usize = 1 << 20;
/// Unwritten bytes at which a client's frames are no longer read.
const ANSWERS_BYTES_MAX: usize = 8 << 20;
/// A buffer larger than this is not kept.
const KEPT_BYTES: usize = 16 << 10;

/// The frames to be written.
#[derive(Default)]
pub struct Outbox {
    state: Mutex<State>,
    frame_bytes_max: AtomicUsize,
    /// A heartbeat is due when nothing was written for so long; 0: never.
    beat_ms: AtomicU64,
    /// Wakes the writer on new bytes or on close.
    filled: Notify,
    /// Wakes the tasks that wait for room.
    emptied: Notify,
    /// Fires when the socket accepts bytes.
    taken: Notify,
}

#[derive(Default)]
struct State {
    buffer: BytesMut,
    is_closed: bool,
}

/// A method with content.
pub struct Content<'a> {
    pub properties: &'a RawProperties,
    pub body: &'a [u8],
}

impl Outbox {
    /// Applies the negotiated frame size and heartbeat.
    pub fn tune(&self, frame_bytes_max: usize, beat: Duration) {
        self.frame_bytes_max.store(frame_bytes_max, Ordering::Relaxed);
        self.beat_ms.store(u64::try_from(beat.as_millis()).unwrap_or(0), Ordering::Relaxed);
    }

    fn beat(&self) -> Duration {
        let beat_ms = self.beat_ms.load(Ordering::Relaxed);
        if beat_ms == 0 { Duration::MAX } else { Duration::from_millis(beat_ms) }
    }

    fn frame_bytes_max(&self) -> usize {
        self.frame_bytes_max.load(Ordering::Relaxed).max(frame::FRAME_MIN_BYTES)
    }

    /// Bytes as they are: the protocol header.
    pub fn put_raw(&self, bytes: &[u8]) {
        self.put(|buffer| buffer.extend_from_slice(bytes));
    }

    /// Queues a method. A method that exceeds the frame size is dropped; no response of this server is that long.
    pub fn put_method(&self, channel: u16, method: impl Into<Method>) {
        let method = method.into();
        let max = self.frame_bytes_max();
        self.put(|buffer| {
            if let Err(error) = frame::put_method(buffer, channel, &method, max) {
                tracing::warn!(method = method.name(), %error, "an answer cannot be written");
            }
        });
    }

    /// Queues a method with its content. Properties cannot be split, so they go in one frame of any length, as in
    /// RabbitMQ. If the client refuses that frame, the message is left for other consumers.
    pub fn put_content(&self, channel: u16, method: impl Into<Method>, content: &Content<'_>) {
        let method = method.into();
        let max = self.frame_bytes_max();
        let properties = content.properties.clone();
        let header = ContentHeader { body_bytes: content.body.len() as u64, properties };
        self.put(|buffer| {
            let head = frame::put_method(buffer, channel, &method, max)
                .and_then(|()| frame::put_header(buffer, channel, &header, usize::MAX));
            debug_assert!(head.is_ok(), "{} has three short texts, and a header no bound: {head:?}", method.name());
            frame::put_body(buffer, channel, content.body, max);
        });
    }

    fn put(&self, write: impl FnOnce(&mut BytesMut)) {
        let mut state = self.state.lock();
        if !state.is_closed {
            write(&mut state.buffer);
            self.filled.notify_one();
        }
    }

    /// Nothing more is put; the writer ends when all is written.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.filled.notify_one();
    }

    /// Waits until a delivery may be put. Cancel safe.
    pub async fn room_for_deliveries(&self) {
        self.below(DELIVERIES_BYTES_MAX).await;
    }

    /// Waits until the outbox is small enough for the client's frames to be read again. Cancel safe.
    pub async fn room_for_answers(&self) {
        self.below(ANSWERS_BYTES_MAX).await;
    }

    /// Waits until the socket accepts bytes. Supports only one caller. Cancel safe.
    pub async fn taken(&self) {
        self.taken.notified().await;
    }

    async fn below(&self, bytes: usize) {
        loop {
            let emptied = self.emptied.notified();
            if self.state.lock().buffer.len() < bytes {
                return;
            }
            emptied.await;
        }
    }

    /// Writes the buffer until it is closed, and a heartbeat after each idle `beat`. Writes have no timeout: `input`
    /// and the socket detect a dead client.
    pub async fn write_all(&self, mut writer: impl AsyncWriteExt + Unpin) -> std::io::Result<()> {
        loop {
            let filled = self.filled.notified();
            let (bytes, is_closed) = self.take();
            if !bytes.is_empty() {
                self.write(&mut writer, bytes).await?;
            } else if is_closed {
                return writer.shutdown().await;
            } else if timeout(self.beat(), filled).await.is_err() {
                self.put(frame::put_heartbeat);
            }
        }
    }

    async fn write(&self, writer: &mut (impl AsyncWriteExt + Unpin), mut bytes: BytesMut) -> std::io::Result<()> {
        while !bytes.is_empty() {
            if writer.write_buf(&mut bytes).await? == 0 {
                return Err(std::io::ErrorKind::WriteZero.into());
            }
            self.taken.notify_one();
        }
        writer.flush().await
    }

    fn take(&self) -> (BytesMut, bool) {
        let mut state = self.state.lock();
        let bytes = state.buffer.split();
        if bytes.len() > KEPT_BYTES {
            state.buffer = BytesMut::new();
        }
        self.emptied.notify_waiters();
        (bytes, state.is_closed)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use wire::amqp::method::basic;
    use wire::amqp::{Properties, TableBuilder, Value};

    use super::*;

    /// For example a busy client that has heartbeats turned off.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_nothing_for_an_hour_gets_the_rest_after_it() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let outbox = Outbox::default();
        outbox.put_raw(&[7; 16 << 10]);
        outbox.close();
        let works = async {
            tokio::time::sleep(Duration::from_secs(3600)).await;
            let mut all = Vec::new();
            client.read_to_end(&mut all).await.expect("the connection is open");
            all.len()
        };
        let (written, read) = tokio::join!(outbox.write_all(server), works);
        assert_eq!((written.is_ok(), read), (true, 16 << 10));
    }

    #[test]
    fn properties_longer_than_a_frame_of_the_client_are_delivered() {
        let outbox = Outbox::default();
        let trace = Value::text(&"at line 7\n".repeat(1_000));
        let headers = TableBuilder::default().put("trace", &trace).build().expect("a small table");
        let properties = Properties { headers: Some(headers), ..Properties::default() }.to_raw();
        outbox.put_content(1, basic::Deliver::default(), &Content { properties: &properties, body: b"job" });
        let (mut bytes, _) = outbox.take();
        let kinds = std::iter::from_fn(|| frame::next_frame(&mut bytes, 1 << 20).expect("frames"));
        assert_eq!(kinds.map(|frame| frame.payload.len() > 10_000).collect::<Vec<_>>(), [false, true, false]);
    }
}
