//! The replies of a connection on their way to the client. Bounded: whoever puts a reply waits while too many bytes are
//! unread, and a client that reads nothing for `STALL` is dropped. Invariant: a large reply has one of the node's few
//! permits until the budget covers it or it is written; a command that waits for a permit keeps no entries.
use std::io;
use std::sync::Arc;
use std::time::Duration;

use node_core::listening::{Budget, Taken};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use wire::resp::{Protocol, Reply};

use super::failure::{Failure, Result};

/// How long a client may leave its replies unread, or its commands waiting behind a blocked one.
pub const STALL: Duration = Duration::from_secs(180);
/// How long a client has for a step of a request or a reply, while it holds memory that others wait for.
pub const STEP_WITHIN: Duration = Duration::from_secs(10);
/// What a client must read within `STALL`.
const STEP_BYTES: usize = 256 << 10;
/// Unread replies that need no budget, and the most with it: clients send a whole pipeline before they read.
const FREE_BYTES: usize = 64 << 10;
const UNREAD_BYTES_MAX: usize = 8 << 20;
/// The replies of more than `FREE_BYTES` that a node keeps beyond its budget, since their size is not known ahead.
pub const LARGE_REPLIES_MAX: usize = 8;

pub struct Outbox {
    large_replies: Arc<Semaphore>,
    state: Mutex<State>,
    filled: Notify,
    written: Notify,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    /// The bytes that the writer has taken, until it has written them all.
    writing: usize,
    /// Kept until the client has caught up.
    budget: Vec<Taken>,
    granted: usize,
    /// The bytes that the running command has gathered; beyond `FREE_BYTES` it has a permit.
    kept: usize,
    permit: Option<OwnedSemaphorePermit>,
    protocol: Protocol,
    is_closed: bool,
}

impl Outbox {
    pub fn new(large_replies: Arc<Semaphore>) -> Self {
        Self { large_replies, state: Mutex::default(), filled: Notify::new(), written: Notify::new() }
    }

    /// Counts further bytes of the running command's reply. After a failure the command drops them, calls
    /// [`Self::wait_for_permit`], and reads them again.
    pub fn keep(&self, bytes: usize) -> Result<()> {
        let mut state = self.state.lock();
        if state.kept + bytes > FREE_BYTES && state.permit.is_none() {
            state.permit = Some(self.large_replies.clone().try_acquire_owned().map_err(|_| Failure::NoMemory)?);
        }
        state.kept += bytes;
        Ok(())
    }

    pub async fn wait_for_permit(&self) {
        if self.state.lock().permit.is_none() {
            let permit = self.large_replies.clone().acquire_owned().await.ok();
            self.state.lock().permit = permit;
        }
    }

    /// The running command keeps nothing: what it has gathered is dropped, or put and given [`Self::room`].
    pub fn release(&self) {
        let mut state = self.state.lock();
        state.kept = 0;
        state.permit = None;
    }

    pub fn protocol(&self) -> Protocol {
        self.state.lock().protocol
    }

    pub fn set_protocol(&self, protocol: Protocol) {
        self.state.lock().protocol = protocol;
    }

    pub fn put(&self, reply: &Reply) {
        let State { bytes, protocol, .. } = &mut *self.state.lock();
        reply.put(bytes, *protocol);
        self.filled.notify_one();
    }

    /// Waits until the unread replies are few, or covered by the budget. A client that has yet to log in gets none.
    pub async fn room(&self, budget: Option<&Budget>) {
        loop {
            let may_grow = {
                let state = self.state.lock();
                if state.bytes.len() + state.writing <= FREE_BYTES + state.granted {
                    return;
                }
                state.granted < UNREAD_BYTES_MAX
            };
            let Some(budget) = budget.filter(|_| may_grow) else {
                self.written.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.written.notified() => {}
                (taken, bytes) = budget.fetch(STEP_BYTES) => {
                    let mut state = self.state.lock();
                    state.budget.push(taken);
                    state.granted += bytes;
                }
            }
        }
    }

    fn note_written(&self) {
        let mut state = self.state.lock();
        state.writing = 0;
        if state.bytes.len() <= FREE_BYTES {
            state.budget.clear();
            state.granted = 0;
        }
        self.written.notify_one();
    }

    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.filled.notify_one();
    }

    /// Writes until the outbox is closed and empty. Replies that are ready together share one write.
    pub async fn write_all(&self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        loop {
            self.filled.notified().await;
            let (bytes, is_closed) = {
                let mut state = self.state.lock();
                state.writing = state.bytes.len();
                (std::mem::take(&mut state.bytes), state.is_closed)
            };

            for some in bytes.chunks(STEP_BYTES) {
                self.in_time(writer.write_all(some)).await?;
            }
            drop(bytes);
            self.note_written();

            self.in_time(writer.flush()).await?;
            if is_closed {
                return self.in_time(writer.shutdown()).await;
            }
        }
    }

    /// Fails after `STALL`, or sooner if the client has a permit and none is left for others.
    async fn in_time(&self, step: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let holds_up_others = async {
            sleep(STEP_WITHIN).await;
            while self.state.lock().permit.is_none() || self.large_replies.available_permits() > 0 {
                sleep(STEP_WITHIN).await;
            }
        };
        tokio::select! {
            biased;
            done = timeout(STALL, step) => done?,
            () = holds_up_others => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// About the bytes of a reply.
pub fn bytes_of(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Encoded(bytes) => bytes.len(),
        Reply::Array(elements) => elements.iter().map(bytes_of).sum(),
        Reply::Map(pairs) => pairs.iter().map(|(name, value)| name.len() + bytes_of(value)).sum(),
        _ => size_of::<Reply>(),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::Instant;

    use super::*;

    fn two_with_one_permit() -> [Outbox; 2] {
        let permits = Arc::new(Semaphore::new(1));
        [(); 2].map(|()| Outbox::new(permits.clone()))
    }

    #[tokio::test]
    async fn large_replies_take_turns_and_small_ones_pass() {
        let [first, second] = two_with_one_permit();
        assert_eq!(first.keep(FREE_BYTES + 1), Ok(()));
        assert_eq!(second.keep(FREE_BYTES), Ok(()));
        assert_eq!(second.keep(1), Err(Failure::NoMemory));
        assert_eq!(second.wait_for_permit().now_or_never(), None);

        first.release();
        second.wait_for_permit().await;
        assert_eq!(second.keep(UNREAD_BYTES_MAX), Ok(()));
        assert_eq!(first.keep(FREE_BYTES + 1), Err(Failure::NoMemory));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_is_dropped_sooner_if_it_has_the_last_permit() {
        let [large, small] = two_with_one_permit();
        for (outbox, bytes, patience) in [(&large, FREE_BYTES + 1, STEP_WITHIN), (&small, FREE_BYTES, STALL)] {
            outbox.keep(bytes).unwrap();
            outbox.put(&Reply::Encoded(vec![0; bytes]));

            let (mut writer, _unread) = tokio::io::duplex(1);
            let began = Instant::now();
            assert_eq!(outbox.write_all(&mut writer).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert_eq!(began.elapsed().as_secs(), patience.as_secs());
        }
    }
}
