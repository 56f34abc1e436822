//! The bytes on their way to a client. Whoever puts them never waits: a client that leaves too much unread, or reads
//! nothing for `STALL`, is closed as a slow consumer. Only messages that can wait in their stream wait for room.
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, SetOnce};
use tokio::time::timeout;

/// A client must read `STEP_BYTES` within this time.
const STALL: Duration = Duration::from_secs(10);
const STEP_BYTES: usize = 256 << 10;
/// A client with more unread bytes is behind. Those that are behind share the node's memory, each up to the most.
const BEHIND_BYTES: usize = 256 << 10;
const UNREAD_BYTES_MAX: usize = 32 << 20;

pub struct Outbox {
    /// The clients of the node that are behind, and the memory that they share.
    behind: Arc<AtomicUsize>,
    shared_bytes: usize,
    state: Mutex<State>,
    filled: Notify,
    is_slow: SetOnce<()>,
    written: Notify,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    /// The bytes that the writer has taken, until it has written them all.
    writing: usize,
    is_behind: bool,
    is_closed: bool,
}

/// Why writing has ended early.
#[derive(Debug, thiserror::Error)]
pub enum Unwritten {
    #[error("Slow Consumer")]
    Slow,
    #[error(transparent)]
    Failed(#[from] io::Error),
}

impl Outbox {
    pub fn new(behind: Arc<AtomicUsize>, shared_bytes: usize) -> Self {
        let state = Mutex::default();
        Self { behind, shared_bytes, state, filled: Notify::new(), is_slow: SetOnce::new(), written: Notify::new() }
    }

    pub fn put_line(&self, line: &str) {
        self.put(|bytes| bytes.extend_from_slice(line.as_bytes()));
    }

    /// Returns false if the client gets nothing more.
    pub fn put(&self, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut state = self.state.lock();
        if state.is_behind && state.bytes.len() > self.share() {
            state.is_closed = true;
            let _known_already = self.is_slow.set(());
        }
        if state.is_closed {
            return false;
        }

        if state.bytes.is_empty() {
            self.filled.notify_one();
        }
        write(&mut state.bytes);
        self.count(&mut state);
        true
    }

    fn share(&self) -> usize {
        (self.shared_bytes / self.behind.load(Ordering::Relaxed).max(1)).clamp(BEHIND_BYTES, UNREAD_BYTES_MAX)
    }

    fn count(&self, state: &mut State) {
        let is_behind = state.bytes.len() + state.writing > BEHIND_BYTES;
        match (std::mem::replace(&mut state.is_behind, is_behind), is_behind) {
            (false, true) => _ = self.behind.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.behind.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }

    /// Waits until a further message cannot overflow the outbox, or it is closed.
    pub async fn room(&self) {
        loop {
            let written = self.written.notified();
            if self.state.lock().has_room() {
                return;
            }
            written.await;
        }
    }

    /// Ends when the client counts as a slow consumer.
    pub async fn cut_off(&self) {
        self.is_slow.wait().await;
    }

    /// What is put already is still written.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.filled.notify_one();
        self.written.notify_waiters();
    }

    /// Writes until the outbox is closed and empty, and leaves it closed.
    pub async fn write_all(&self, writer: &mut (impl AsyncWrite + Unpin)) -> Result<(), Unwritten> {
        let written = tokio::select! {
            biased;
            () = self.cut_off() => Err(Unwritten::Slow),
            written = self.write_on(writer) => written,
        };

        if matches!(written, Err(Unwritten::Slow)) {
            let _known_already = self.is_slow.set(());
        }
        self.close();
        let mut state = self.state.lock();
        *state = State { is_behind: state.is_behind, is_closed: true, ..State::default() };
        self.count(&mut state);
        written
    }

    async fn write_on(&self, writer: &mut (impl AsyncWrite + Unpin)) -> Result<(), Unwritten> {
        loop {
            self.filled.notified().await;
            let (bytes, is_closed) = {
                let mut state = self.state.lock();
                state.writing = state.bytes.len();
                (std::mem::take(&mut state.bytes), state.is_closed)
            };
            self.written.notify_waiters();

            for some in bytes.chunks(STEP_BYTES) {
                timeout(STALL, writer.write_all(some)).await.map_err(|_| Unwritten::Slow)??;
            }
            timeout(STALL, writer.flush()).await.map_err(|_| Unwritten::Slow)??;
            if is_closed {
                return Ok(timeout(STALL, writer.shutdown()).await.map_err(|_| Unwritten::Slow)??);
            }

            let mut state = self.state.lock();
            state.writing = 0;
            self.count(&mut state);
        }
    }
}

impl State {
    fn has_room(&self) -> bool {
        self.is_closed || self.bytes.len() <= BEHIND_BYTES / 2
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.behind.fetch_sub(self.state.get_mut().is_behind.into(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_that_are_behind_share_the_memory_and_give_it_back() {
        let behind = Arc::new(AtomicUsize::new(0));
        let [one, other] = [(); 2].map(|()| Outbox::new(behind.clone(), 4 << 20));
        let fill = |outbox: &Outbox| (0..9).take_while(|_| outbox.put(|bytes| bytes.extend(vec![0; 1 << 20]))).count();
        assert_eq!([fill(&one), fill(&other)], [5, 3]);

        let (mut writer, _unread) = tokio::io::duplex(1);
        assert!(matches!(one.write_all(&mut writer).await, Err(Unwritten::Slow)));
        drop(other);
        assert_eq!(behind.load(Ordering::Relaxed), 0);

        let stalled = Outbox::new(behind, 4 << 20);
        stalled.put_line("PING\r\n");
        assert!(matches!(stalled.write_all(&mut writer).await, Err(Unwritten::Slow)));
    }
}
