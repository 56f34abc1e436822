//! Reads a client's frames. Bound: one frame and one read ahead; a frame's size is checked at its header. Invariant:
//! `frame` is cancel safe, and keeps both the buffered bytes and the heartbeat deadline.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::amqp::{Frame, frame};

/// The read size of an idle connection.
const IDLE_BYTES: usize = 4 << 10;
/// The read size of a busy connection.
const BUSY_BYTES: usize = 64 << 10;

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
}

impl<R: AsyncRead + Unpin> Input<R> {
    /// With the limits that hold until the connection is tuned.
    pub fn new(stream: R, silence_max: Duration) -> Self {
        let frame_bytes_max = frame::UNTUNED_FRAME_BYTES;
        let buffer = BytesMut::new();
        let heard = Instant::now();
        Self { stream, buffer, read_bytes: IDLE_BYTES, frame_bytes_max, silence_max, heard }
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
        self.buffer.len() >= BUSY_BYTES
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
        self.buffer.reserve(self.read_bytes);
        let reading = self.stream.read_buf(&mut self.buffer);
        // Available bytes are read even after the deadline. Without heartbeats there is no deadline.
        let read = match self.heard.checked_add(self.silence_max) {
            Some(end) => timeout_at(end, reading).await.map_err(|_elapsed| Error::Silent(self.silence_max))??,
            None => reading.await?,
        };
        self.heard = Instant::now();
        match read {
            0 => Err(Error::Ended),
            count => {
                self.read_bytes = if count >= self.read_bytes { BUSY_BYTES } else { IDLE_BYTES };
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_idle_timeout_keeps_running_across_cancelled_reads() {
        let (_client, reader) = tokio::io::duplex(64);
        let (mut input, begun) = (Input::new(reader, Duration::from_secs(25)), Instant::now());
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
