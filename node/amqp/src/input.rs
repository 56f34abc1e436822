//! Reads a client's frames. Bound: one frame and one read ahead; a frame's size is checked at its header. Invariant:
//! `frame` is cancel safe, and keeps both the buffered bytes and the heartbeat deadline. A busy connection reads in
//! larger steps, which are charged to the node's budget, and only while that has plenty of room.

use std::time::Duration;

use bytes::BytesMut;
use node_base::memory::{Account, Charge};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::amqp::{Frame, frame};

/// The read size of an idle connection.
const IDLE_BYTES: usize = 4 << 10;
/// The read size of a busy connection.
const BUSY_BYTES: usize = 64 << 10;
/// A connection stays busy for this long after its last large read. It is below the shortest limit of silence.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection becomes busy only if its part of the budget is at least this fraction of the share.
const BUSY_PARTS: usize = 64;

/// Why no frame comes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bytes are no frame.
    #[error(transparent)]
    Wire(#[from] wire::amqp::Error),
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The client closed the connection.
    #[error("the client disconnected without sending connection.close")]
    Ended,
    /// Neither frames nor heartbeats came.
    #[error("received no frames or heartbeats from the client for {0:?}")]
    Silent(Duration),
}

/// The reading half of a connection.
pub struct Input<R> {
    stream: R,
    buffer: BytesMut,
    read_bytes: usize,
    frame_bytes_max: usize,
    silence_max: Duration,
    /// When the client last showed a sign of life.
    heard: Instant,
    account: Account,
    busy: Option<Busy>,
}

/// The permission to read `BUSY_BYTES` ahead.
struct Busy {
    _charge: Charge,
    until: Instant,
}

impl<R: AsyncRead + Unpin> Input<R> {
    /// With the limits that hold until the connection is tuned. `account` must have no other use.
    pub fn new(stream: R, silence_max: Duration, account: Account) -> Self {
        let frame_bytes_max = frame::UNTUNED_FRAME_BYTES;
        let buffer = BytesMut::new();
        let heard = Instant::now();
        Self { stream, buffer, read_bytes: IDLE_BYTES, frame_bytes_max, silence_max, heard, account, busy: None }
    }

    /// Applies the negotiated frame size and heartbeat.
    pub fn tune(&mut self, frame_bytes_max: usize, silence_max: Duration) {
        self.frame_bytes_max = frame_bytes_max;
        self.silence_max = silence_max;
    }

    /// Waits for the protocol header.
    pub async fn protocol_header(&mut self) -> Result<(), Error> {
        while !frame::take_protocol_header(&mut self.buffer)? {
            self.fill().await?;
        }
        Ok(())
    }

    pub async fn frame(&mut self) -> Result<Frame, Error> {
        loop {
            if let Some(frame) = frame::next_frame(&mut self.buffer, self.frame_bytes_max)? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    /// A time by which all frames returned so far had been read from the socket.
    pub fn received(&self) -> Instant {
        self.heard
    }

    /// Restarts the heartbeat deadline.
    pub fn lives(&mut self) {
        self.heard = Instant::now();
    }

    /// Whether [`Self::end`] reads no further.
    pub fn is_full(&self) -> bool {
        self.buffer.len() >= if self.busy.is_some() { BUSY_BYTES } else { IDLE_BYTES }
    }

    /// Waits for the end of the connection, and reads no more than a little ahead. Cancel safe.
    pub async fn end(&mut self) -> Error {
        while !self.is_full() {
            if let Err(error) = self.fill().await {
                return error;
            }
        }
        match self.heard.checked_add(self.silence_max) {
            Some(end) => sleep_until(end).await,
            None => std::future::pending().await,
        }
        Error::Silent(self.silence_max)
    }

    /// Discards input until the client closes the connection.
    pub async fn forget(&mut self) {
        while self.fill().await.is_ok() {
            self.buffer.clear();
        }
    }

    pub fn into_reader(self) -> R {
        self.stream
    }

    async fn fill(&mut self) -> Result<(), Error> {
        let count = self.read().await?;
        self.heard = Instant::now();
        if count == 0 {
            return Err(Error::Ended);
        }

        if self.buffer.len() >= IDLE_BYTES {
            self.stay_busy();
        }
        self.read_bytes = if count >= self.read_bytes && self.busy.is_some() { BUSY_BYTES } else { IDLE_BYTES };
        Ok(())
    }

    async fn read(&mut self) -> Result<usize, Error> {
        if let Some(Busy { until, .. }) = self.busy
            && self.buffer.len() < IDLE_BYTES
        {
            self.buffer.reserve(self.read_bytes);
            if let Ok(read) = timeout_at(until, self.stream.read_buf(&mut self.buffer)).await {
                return Ok(read?);
            }
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.read_bytes = IDLE_BYTES;
            self.busy = None;
        }

        self.buffer.reserve(self.read_bytes);
        let reading = self.stream.read_buf(&mut self.buffer);
        // Available bytes are read even after the deadline. Without heartbeats there is no deadline.
        Ok(match self.heard.checked_add(self.silence_max) {
            Some(end) => timeout_at(end, reading).await.map_err(|_elapsed| Error::Silent(self.silence_max))??,
            None => reading.await?,
        })
    }

    fn stay_busy(&mut self) {
        let until = self.heard + BUSY_TIMEOUT;
        if let Some(busy) = &mut self.busy {
            busy.until = until;
        } else if self.account.part() >= BUSY_BYTES.max(self.account.capacity() / BUSY_PARTS) {
            self.busy = Some(Busy { _charge: self.account.charge(BUSY_BYTES), until });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_pays_for_its_large_buffer_until_it_is_idle() {
        let (mut client, reader) = tokio::io::duplex(BUSY_BYTES);
        let account = crate::test_account();
        let mut input = Input::new(reader, Duration::MAX, account.clone());
        let mut bytes = BytesMut::new();
        frame::put_body(&mut bytes, 1, &[7; 4_000], frame::FRAME_MIN_BYTES);
        client.write_all(&bytes.repeat(2)).await.expect("the frames fit");

        assert!(input.frame().await.is_ok() && input.frame().await.is_ok());
        assert_eq!(account.held(), BUSY_BYTES);
        assert!(tokio::time::timeout(2 * BUSY_TIMEOUT, input.frame()).await.is_err());
        assert_eq!(account.held(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_idle_timeout_keeps_running_across_cancelled_reads() {
        let (_client, reader) = tokio::io::duplex(64);
        let (mut input, begun) = (Input::new(reader, Duration::from_secs(25), crate::test_account()), Instant::now());
        let ended = loop {
            // Cancel the read now and then, as a connection with other work does.
            if let Ok(ended) = tokio::time::timeout(Duration::from_secs(10), input.frame()).await {
                break ended;
            }
            assert!(begun.elapsed() < Duration::from_secs(60), "the silence is not noticed");
        };
        assert!(matches!(ended, Err(Error::Silent(_))), "{ended:?}");
        assert_eq!(begun.elapsed(), Duration::from_secs(25));
    }
}
