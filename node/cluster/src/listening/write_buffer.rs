//! The bytes on their way to one client: a protocol encodes straight into the buffer, and one loop writes it to the
//! socket.
//! Charges what the client has not read to the node's memory budget. Invariant: `put` never waits, and the bytes of one
//! `put` lie together. Knows no protocol.
use std::future::poll_fn;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, mem};

use bytes::BytesMut;
use node_base::memory::{Account, Charge};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, SetOnce};
use tokio::time::{Instant, timeout};

use crate::SharedBytes;

/// How long a client has to read the last bytes.
pub const LINGER: Duration = Duration::from_secs(1);
/// Unread bytes that are not charged, and that nothing waits for.
const FREE_BYTES: usize = 4 << 10;
/// The charge runs ahead of the unread bytes by half of them, within these bounds, so that it changes rarely.
const SLACK_BYTES_MIN: usize = 8 << 10;
const SLACK_BYTES_MAX: usize = 64 << 10;
/// The queued bytes at which [`WriteBuffer::wait_for_space`] waits.
const SPACE_BYTES: usize = 128 << 10;
/// The most unread replies of one client. Clients send a whole pipeline before they read.
const REPLIES_BYTES_MAX: usize = 8 << 20;
/// How often a client with too many unread replies looks whether the share has room again.
const REPLIES_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The bounds of the backlog at which a client is cut off.
const BACKLOG_BYTES_MIN: usize = 32 << 10;
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// The backlog that a full share allows a client whose socket still accepts bytes.
const BURST_BYTES_MAX: usize = 256 << 10;
/// A client whose socket has accepted nothing for this long has stopped reading, and is not merely behind.
const FROZEN_TIMEOUT: Duration = Duration::from_secs(1);
/// What a client must read within the protocol's timeout.
const STEP_BYTES: usize = 256 << 10;
/// The allocation of a larger write is not used again.
const KEPT_BYTES: usize = 16 << 10;
/// How long a throttled client that has gone may keep its place for one message.
const UNPROBED_WAIT_MAX: Duration = Duration::from_secs(10);

/// The shared ends of large pushes, each with its place among a client's own bytes.
type Inserts = Vec<(usize, Arc<SharedBytes>)>;

/// By default the protocol bounds the buffer by waiting, in [`Self::below`] or [`Self::wait_for_reader`]. A protocol
/// that cannot wait uses [`Self::closing`], and one that cannot wait with some of its bytes uses [`Self::push`].
pub struct WriteBuffer<B = Vec<u8>> {
    account: Account,
    /// Whether [`Self::put`] cuts off a client that is too far behind.
    is_closing: bool,
    state: Mutex<State<B>>,
    /// Wakes the writer on the first queued byte, and on close.
    filled: Notify,
    /// The writer has taken the queued bytes, or has written them.
    emptied: Notify,
    /// The socket has accepted some of the taken bytes.
    progressed: Notify,
    is_slow: SetOnce<()>,
    /// Set while the writer waits for the socket.
    blocked_since: Mutex<Option<Instant>>,
    is_protected: AtomicBool,
    /// All bytes that the socket has accepted.
    sent: AtomicU64,
}

struct State<B> {
    queued: B,
    inserts: Inserts,
    /// The pushes that wait for the end of a reply, while they are held.
    held: Option<Vec<u8>>,
    held_inserts: Inserts,
    /// The bytes of `inserts` and `held_inserts`.
    shared_bytes: usize,
    /// The queued bytes that have waited for space or for memory, and so are no backlog.
    paced: usize,
    /// The bytes that the writer has taken, until it has written them all.
    writing: usize,
    /// All bytes that the writer has taken.
    taken: u64,
    charge: Charge,
    /// Whether the charge has grown since the last look at the free memory, which takes the share's lock.
    has_grown: bool,
    /// Whether a task waits for `emptied`.
    has_waiters: bool,
    is_closed: bool,
}

impl<B: EncodeTarget> State<B> {
    /// The own bytes that the writer has yet to take.
    fn waiting(&self) -> usize {
        self.queued.len() + self.held.as_ref().map_or(0, Vec::len)
    }

    /// The own bytes that only wait for the client.
    fn unread(&self) -> usize {
        self.queued.len() + self.writing
    }

    fn grow_charge(&mut self) {
        let bytes = self.waiting() + self.writing;
        if bytes > self.charge.bytes().max(FREE_BYTES) {
            let missing = charge_for(bytes) - self.charge.bytes();
            self.charge.add(missing);
            self.has_grown = true;
        }
    }
}

fn charge_for(bytes: usize) -> usize {
    if bytes <= FREE_BYTES { 0 } else { bytes + (bytes / 2).clamp(SLACK_BYTES_MIN, SLACK_BYTES_MAX) }
}

/// Bytes that the writer has taken.
#[derive(Clone, Copy)]
enum Part<'a> {
    Own(&'a [u8]),
    Shared(&'a SharedBytes),
}

impl Part<'_> {
    fn length(self) -> usize {
        match self {
            Self::Own(bytes) => bytes.len(),
            Self::Shared(shared) => shared.length(),
        }
    }

    fn poll_write(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
        from: usize,
    ) -> Poll<Result<usize, WriteError>> {
        let mut write = |bytes: &[u8]| Pin::new(&mut *writer).poll_write(context, &bytes[from..]);
        let polled = match self {
            Self::Own(bytes) => Some(write(bytes)),
            Self::Shared(shared) => shared.with(write),
        };
        match polled {
            Some(polled) => polled.map_err(WriteError::Failed),
            None => Poll::Ready(Err(WriteError::Slow)),
        }
    }
}

/// What a protocol's encoder appends to.
pub trait EncodeTarget: Default + Deref<Target = [u8]> {
    fn take_all(&mut self) -> Self {
        mem::take(self)
    }
}

impl EncodeTarget for Vec<u8> {}

impl EncodeTarget for BytesMut {
    fn take_all(&mut self) -> Self {
        if self.len() > KEPT_BYTES { mem::take(self) } else { self.split() }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("Slow Consumer")]
    Slow,
    #[error(transparent)]
    Failed(#[from] io::Error),
}

impl WriteBuffer {
    /// A buffer that cuts its client off when the backlog is too large for the free memory.
    pub fn closing(account: Account) -> Self {
        Self { is_closing: true, ..Self::new(account) }
    }

    pub fn put_line(&self, line: &str) {
        self.put(|bytes| bytes.extend_from_slice(line.as_bytes()));
    }

    /// Puts a message that the client has not asked for: its own bytes, and then the `rest` that it shares with others.
    /// The client is cut off as by [`Self::closing`], or once the pool has dropped a rest that it has not read. Returns
    /// as [`Self::put`].
    pub fn push(&self, encode: impl FnOnce(&mut Vec<u8>), rest: Option<&Arc<SharedBytes>>) -> bool {
        let mut state = self.state.lock();
        if rest.is_some() && state.waiting() + state.shared_bytes > BACKLOG_BYTES_MAX {
            self.give_up(&mut state);
        }
        self.check_backlog(&mut state);
        if state.is_closed {
            return false;
        }

        let State { queued, inserts, held, held_inserts, .. } = &mut *state;
        if held.is_none() && queued.is_empty() {
            self.filled.notify_one();
        }
        let (bytes, inserts) = match held {
            Some(held) => (held, held_inserts),
            None => (queued, inserts),
        };
        encode(bytes);
        if let Some(rest) = rest {
            inserts.push((bytes.len(), rest.clone()));
            state.shared_bytes += rest.length();
        }
        state.grow_charge();
        true
    }

    /// Keeps further pushes back until [`Self::release_pushes`], so that none lands between the next puts.
    pub fn hold_pushes(&self) {
        self.state.lock().held.get_or_insert_default();
    }

    pub fn release_pushes(&self) {
        let mut state = self.state.lock();
        if let Some(held) = state.held.take().filter(|held| !held.is_empty())
            && !state.is_closed
        {
            let State { queued, inserts, held_inserts, .. } = &mut *state;
            inserts.extend(held_inserts.drain(..).map(|(place, shared)| (queued.len() + place, shared)));
            queued.extend_from_slice(&held);
            self.filled.notify_one();
        }
    }
}

impl<B: EncodeTarget> WriteBuffer<B> {
    /// `account` is the connection's account in `Share::Responses`.
    pub fn new(account: Account) -> Self {
        let state = State {
            queued: B::default(),
            inserts: Vec::new(),
            held: None,
            held_inserts: Vec::new(),
            shared_bytes: 0,
            paced: 0,
            writing: 0,
            taken: 0,
            charge: account.charge(0),
            has_grown: false,
            has_waiters: false,
            is_closed: false,
        };
        Self {
            account,
            is_closing: false,
            state: Mutex::new(state),
            filled: Notify::new(),
            emptied: Notify::new(),
            progressed: Notify::new(),
            is_slow: SetOnce::new(),
            blocked_since: Mutex::new(None),
            is_protected: AtomicBool::new(false),
            sent: AtomicU64::new(0),
        }
    }

    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Returns false if the client gets nothing more.
    pub fn put(&self, encode: impl FnOnce(&mut B)) -> bool {
        let mut state = self.state.lock();
        if self.is_closing {
            self.check_backlog(&mut state);
        }
        if state.is_closed {
            return false;
        }

        if state.queued.is_empty() {
            self.filled.notify_one();
        }
        encode(&mut state.queued);
        state.grow_charge();
        true
    }

    /// Takes over the charge, of [`Self::account`], under which the bytes were read that have just been put. If it were
    /// dropped instead, each stalled client in turn could fill its buffer by the share's overdraft.
    pub fn adopt(&self, mut charge: Charge) {
        let mut state = self.state.lock();
        let needed = state.charge.bytes();
        charge.shrink_to(needed);
        state.charge.shrink_to(needed - charge.bytes());
        state.charge.merge(charge);
        state.paced = state.queued.len();
    }

    /// Notes that the queued bytes have waited for space, so that they cannot get the client cut off.
    pub fn note_paced(&self) {
        let mut state = self.state.lock();
        state.paced = state.queued.len();
    }

    /// Notes that the client gets messages that it cannot ask for again, so that it is never [`Self::displaced`].
    pub fn protect(&self) {
        self.is_protected.store(true, Ordering::Relaxed);
    }

    /// Ends when the client should lose its connection to those that wait for memory. For a protocol's `stalled`.
    pub async fn displaced(&self) {
        self.account.displaced().await;
        if self.is_protected.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    }

    /// Looks for a client that a quota keeps unread for `wait`: only a failing write shows that it has gone. That write
    /// also makes a closed socket discard what it has yet to send, so a short wait has none. Returns as [`Self::put`].
    pub fn probe(&self, wait: Duration, encode: impl FnOnce(&mut B)) -> bool {
        if wait > UNPROBED_WAIT_MAX { self.put(encode) } else { !self.state.lock().is_closed }
    }

    /// Cuts off a client whose backlog is too large. The backlogs of frozen clients can fill three quarters of the
    /// share. A client that still reads can use another eighth, so that frozen clients do not get it cut off. A client
    /// whose writer has only had no turn yet is spared for longest.
    fn check_backlog(&self, state: &mut State<B>) {
        let backlog = state.waiting().saturating_sub(state.paced);
        if backlog <= BACKLOG_BYTES_MIN || !mem::take(&mut state.has_grown) {
            return;
        }

        let free = self.account.free();
        let capacity = self.account.capacity();
        let blocked_since = *self.blocked_since.lock();
        let bytes_max = match blocked_since {
            Some(since) if since.elapsed() >= FROZEN_TIMEOUT => 2 * free.saturating_sub(capacity / 4),
            Some(_) => 2 * free.saturating_sub(capacity / 8),
            None if free == 0 => BURST_BYTES_MAX,
            None => BACKLOG_BYTES_MAX,
        };
        if backlog > bytes_max.min(BACKLOG_BYTES_MAX) {
            self.give_up(state);
        }
    }

    fn give_up(&self, state: &mut State<B>) {
        state.is_closed = true;
        let _known_already = self.is_slow.set(());
    }

    /// The number of bytes that were put so far.
    pub fn position(&self) -> u64 {
        let state = self.state.lock();
        state.taken + state.queued.len() as u64
    }

    /// Whether the socket has accepted a byte that was put at or after a [`Self::position`].
    pub fn has_sent(&self, position: u64) -> bool {
        self.sent.load(Ordering::Relaxed) > position
    }

    /// Waits until fewer than `bytes` are queued, or the buffer is closed. Cancel safe.
    pub async fn below(&self, bytes: usize) {
        self.until(|state| state.queued.len() < bytes).await;
    }

    /// Waits until a further message that can wait may be put. In a crowded share, the client must have read the
    /// earlier ones. Cancel safe.
    pub async fn wait_for_space(&self) {
        self.until(|state| {
            state.unread() <= FREE_BYTES || (state.queued.len() < SPACE_BYTES && !self.account.is_crowded())
        })
        .await;
    }

    /// Waits until the unread replies are few, or fit into the first half of the share if the client `may_buffer`.
    pub async fn wait_for_reader(&self, may_buffer: bool) {
        let fits = |state: &mut State<B>| {
            if state.unread() <= FREE_BYTES || !state.has_grown {
                return true;
            }
            let room = self.account.free().saturating_sub(self.account.capacity() / 2).min(REPLIES_BYTES_MAX);
            state.has_grown = !may_buffer || state.unread() > room;
            !state.has_grown
        };
        if fits(&mut self.state.lock()) {
            return;
        }
        while timeout(REPLIES_CHECK_INTERVAL, self.until(fits)).await.is_err() {}
    }

    /// Waits until `is_done`, or the buffer is closed.
    async fn until(&self, is_done: impl Fn(&mut State<B>) -> bool) {
        loop {
            let emptied = self.emptied.notified();
            {
                let mut state = self.state.lock();
                if state.is_closed || is_done(&mut state) {
                    return;
                }
                state.has_waiters = true;
            }
            emptied.await;
        }
    }

    /// Waits until the socket accepts bytes. Supports only one caller. Cancel safe.
    pub async fn progress(&self) {
        self.progressed.notified().await;
    }

    /// Ends when the client counts as a slow consumer.
    pub async fn cut_off(&self) {
        self.is_slow.wait().await;
    }

    /// What is put already is still written.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.filled.notify_one();
        self.emptied.notify_waiters();
    }

    /// Writes until the buffer is closed and empty; after a failure too, it is closed and holds no memory.
    /// `stalled` is the protocol's timeout: the client is cut off if it ends before the socket accepts `STEP_BYTES`.
    /// `idle` runs while there is nothing to write, and may put a heartbeat.
    pub async fn write_all<S: Future<Output = ()>, I: Future<Output = ()>>(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        stalled: impl Fn() -> S,
        idle: impl Fn() -> I,
    ) -> Result<(), WriteError> {
        let writing = async {
            loop {
                tokio::select! {
                    biased;
                    () = self.filled.notified() => {}
                    () = idle() => continue,
                }
                let (bytes, inserts, is_closed) = self.take_queued();
                let mut done = 0;
                for (place, shared) in inserts {
                    self.write_part(writer, Part::Own(&bytes[done..place]), &stalled).await?;
                    self.write_part(writer, Part::Shared(&shared), &stalled).await?;
                    done = place;
                }
                self.write_part(writer, Part::Own(&bytes[done..]), &stalled).await?;
                drop(bytes);
                self.note_written();

                in_time(writer.flush(), stalled()).await?;
                if is_closed {
                    return in_time(writer.shutdown(), stalled()).await;
                }
            }
        };
        let written = tokio::select! {
            biased;
            () = self.cut_off() => Err(WriteError::Slow),
            written = writing => written,
        };

        if matches!(written, Err(WriteError::Slow)) {
            self.give_up(&mut self.state.lock());
        }
        self.close();
        self.discard();
        written
    }

    fn discard(&self) {
        let mut state = self.state.lock();
        state.queued = B::default();
        state.inserts.clear();
        state.held = None;
        state.held_inserts.clear();
        state.writing = 0;
        state.charge.shrink_to(0);
    }

    fn take_queued(&self) -> (B, Inserts, bool) {
        let mut state = self.state.lock();
        state.writing = state.queued.len();
        state.taken += state.writing as u64;
        state.paced = 0;
        state.shared_bytes = state.held_inserts.iter().map(|(_, shared)| shared.length()).sum();
        self.wake_waiters(&mut state);
        (state.queued.take_all(), mem::take(&mut state.inserts), state.is_closed)
    }

    async fn write_part<S: Future<Output = ()>>(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        part: Part<'_>,
        stalled: &impl Fn() -> S,
    ) -> Result<(), WriteError> {
        let mut done = 0;
        while done < part.length() {
            done = in_time(self.write_step(writer, part, done), stalled()).await?;
        }
        Ok(())
    }

    /// Writes `STEP_BYTES` or more, or else all the rest, and returns the position that it has reached.
    async fn write_step(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        part: Part<'_>,
        from: usize,
    ) -> Result<usize, WriteError> {
        let mut done = from;
        while done < part.length().min(from + STEP_BYTES) {
            let writing = poll_fn(|context| {
                let polled = part.poll_write(&mut *writer, context, done);
                self.note_blocked(polled.is_pending());
                polled
            });
            let accepted = writing.await?;
            if accepted == 0 {
                return Err(WriteError::Failed(io::ErrorKind::WriteZero.into()));
            }
            done += accepted;
            self.sent.fetch_add(accepted as u64, Ordering::Relaxed);
            self.progressed.notify_one();
        }
        Ok(done)
    }

    fn note_blocked(&self, is_blocked: bool) {
        let mut since = self.blocked_since.lock();
        if !is_blocked {
            *since = None;
        } else if since.is_none() {
            *since = Some(Instant::now());
        }
    }

    fn note_written(&self) {
        let mut state = self.state.lock();
        state.writing = 0;
        let needed = charge_for(state.waiting());
        state.charge.shrink_to(needed);
        self.wake_waiters(&mut state);
    }

    fn wake_waiters(&self, state: &mut State<B>) {
        if mem::take(&mut state.has_waiters) {
            self.emptied.notify_waiters();
        }
    }
}

async fn in_time<T, E: Into<WriteError>>(
    step: impl Future<Output = Result<T, E>>,
    stalled: impl Future<Output = ()>,
) -> Result<T, WriteError> {
    tokio::select! {
        biased;
        done = step => done.map_err(Into::into),
        () = stalled => Err(WriteError::Slow),
    }
}

/// Discards input until the client closes, for `LINGER` at most. Closing a socket with unread input resets the
/// connection, and the client loses the last bytes.
pub async fn linger(mut reader: impl AsyncRead + Unpin) {
    drop(timeout(LINGER, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await);
}

#[cfg(test)]
mod tests;
