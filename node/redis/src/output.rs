//! The replies of a connection on their way to the client. Bounded: whoever puts a reply waits while too many bytes are
//! unread. A client that reads nothing is dropped after `STALL`, or sooner if others wait for its memory.
//! Invariants: a large reply is charged before it is put, and a command that waits for memory keeps no entries.
//! Messages of channels never wait, and never land inside a reply.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use node_base::memory::{Account, Charge};
use node_cluster::SharedBytes;
use node_cluster::listening::{WriteBuffer, WriteError};
use node_queues::subjects::{ChannelMessage, ChannelReceiver};
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::time::timeout;
use wire::Decimal;
use wire::resp::{Protocol, Reply, put_bulk, put_push};

use super::failure::{Failure, Result};

/// How long a client may leave its replies unread, or its commands waiting behind a blocked one.
pub const STALL: Duration = Duration::from_secs(180);
/// How long a client has for a step of a large request.
pub const STEP_WITHIN: Duration = Duration::from_secs(10);
/// A reply up to this size never waits for memory.
const SMALL_BYTES: usize = 16 << 10;

pub struct Output {
    pub buffer: WriteBuffer,
    state: Mutex<State>,
    is_resp3: AtomicBool,
}

/// The reply of the running command.
struct State {
    /// The bytes that are gathered and not put. Beyond `SMALL_BYTES`, `charge` covers them.
    kept: usize,
    charge: Charge,
    /// The most bytes that the command has failed to keep.
    wanted: usize,
}

impl Output {
    /// `account` is the connection's account in `Share::Responses`.
    pub fn new(account: Account) -> Self {
        let state = Mutex::new(State { kept: 0, charge: account.charge(0), wanted: 0 });
        Self { buffer: WriteBuffer::new(account), state, is_resp3: AtomicBool::new(false) }
    }

    /// Counts further bytes of the running command's reply. After a failure the command drops what it has gathered,
    /// calls [`Self::wait_for_memory`], and reads again.
    pub fn keep(&self, bytes: usize) -> Result<()> {
        let mut state = self.state.lock();
        let total = state.kept + bytes;
        if total > SMALL_BYTES && !state.charge.try_cover(total) {
            state.wanted = state.wanted.max(total);
            return Err(Failure::NoMemory);
        }
        state.kept = total;
        Ok(())
    }

    /// Waits for the bytes that [`Self::keep`] has refused.
    pub async fn wait_for_memory(&self) {
        let wanted = self.state.lock().wanted;
        self.release();
        let mut charge = self.buffer.account().charge(0);
        charge.grow(wanted).await;
        *self.state.lock() = State { kept: 0, charge, wanted };
    }

    /// The running command keeps nothing: what it has gathered is dropped or put.
    pub fn release(&self) {
        let mut state = self.state.lock();
        state.kept = 0;
        state.wanted = 0;
        state.charge.shrink_to(0);
    }

    pub fn protocol(&self) -> Protocol {
        if self.is_resp3.load(Ordering::Relaxed) { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    pub fn set_protocol(&self, protocol: Protocol) {
        self.is_resp3.store(matches!(protocol, Protocol::Resp3), Ordering::Relaxed);
    }

    /// The head of a reply that is sent piece by piece holds the messages back, until the pipeline ends the command.
    /// Returns the reply's bytes.
    pub fn put(&self, reply: &Reply) -> usize {
        if matches!(reply, Reply::ArrayOf(_) | Reply::KeysOf(_)) {
            self.buffer.hold_pushes();
        }
        let mut added = 0;
        self.buffer.put(|bytes| {
            let before = bytes.len();
            reply.put(bytes, self.protocol());
            added = bytes.len() - before;
        });

        if added > SMALL_BYTES {
            let mut state = self.state.lock();
            state.kept = state.kept.saturating_sub(added);
            self.buffer.adopt(state.charge.split(added));
        }
        added
    }

    pub async fn write_all(&self, writer: &mut (impl AsyncWrite + Unpin)) -> std::result::Result<(), WriteError> {
        self.buffer.write_all(writer, || self.stalled(), std::future::pending).await
    }

    async fn stalled(&self) {
        let _either_way = timeout(STALL, self.buffer.displaced()).await;
    }
}

/// A connection as its subscriptions reach it.
pub struct Subscriber {
    pub output: Arc<Output>,
}

impl ChannelReceiver for Subscriber {
    fn deliver(&self, message: ChannelMessage<'_>, pattern: Option<&[u8]>, shared: Option<&Arc<SharedBytes>>) {
        let ChannelMessage { channel, is_sharded, payload } = message;
        let head: &[&[u8]] = match pattern {
            Some(pattern) => &[b"pmessage".as_slice(), pattern, channel],
            None if is_sharded => &[b"smessage".as_slice(), channel],
            None => &[b"message".as_slice(), channel],
        };
        let encode = |bytes: &mut Vec<u8>| {
            put_push(bytes, head.len() + 1, self.output.protocol());
            head.iter().for_each(|word| put_bulk(bytes, word));
            if shared.is_some() {
                bytes.push(b'$');
                bytes.extend_from_slice(Decimal::of(payload.len() as u64).as_bytes());
                bytes.extend_from_slice(b"\r\n");
            } else {
                put_bulk(bytes, payload);
            }
        };
        self.output.buffer.push(encode, shared);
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
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};
    use tokio::time::Instant;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Two clients of a node with one mebibyte for responses.
    fn two_clients() -> [Output; 2] {
        let memory = Memory::new(&Limits { request_memory_bytes: MIB, ..Limits::default() });
        [1, 2].map(|id| Output::new(memory.account(Share::Responses, Holder::Connection(id))))
    }

    async fn put_above_the_share(output: &Output) {
        assert_eq!(output.keep(2 * MIB), Err(Failure::NoMemory));
        output.wait_for_memory().await;
        assert_eq!(output.keep(2 * MIB), Ok(()));
        output.put(&Reply::Encoded(vec![0; 2 * MIB]));
        output.release();
    }

    #[tokio::test]
    async fn replies_above_the_share_take_turns_and_smaller_ones_pass() {
        let [first, second] = two_clients();
        put_above_the_share(&first).await;
        assert_eq!(second.keep(MIB / 2), Ok(()));
        assert_eq!(second.keep(MIB), Err(Failure::NoMemory));
        assert_eq!(second.wait_for_memory().now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_gives_way_unless_it_would_lose_messages() {
        for (is_protected, seconds) in [(false, 1), (true, STALL.as_secs())] {
            let [frozen, healthy] = two_clients();
            if is_protected {
                frozen.buffer.protect();
            }
            put_above_the_share(&frozen).await;

            let (mut writer, _unread) = tokio::io::duplex(1);
            let began = Instant::now();
            let (written, ()) = tokio::join!(frozen.write_all(&mut writer), put_above_the_share(&healthy));
            assert!(matches!(written, Err(WriteError::Slow)));
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
