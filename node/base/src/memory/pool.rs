//! The bytes of one share, the rules that admit a request for them, and the requests that wait.
//!
//! Every rule is a number of bytes that must be free. Released bytes go to the waiting requests in the order of that
//! number, and then of their arrival. So that a large request cannot starve, the oldest request that is not optional
//! gets the *overdraft*: one charge at a time may exceed the share. Invariant: no waiting request could be admitted.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use model::NodeId;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Only holders of at most this many bytes can use the last eighth of a share.
pub(super) const SMALL_BYTES: usize = 16 << 10;
/// When half of a share is in use, a holder can still read ahead into this fraction of the rest.
const CROWDED_PARTS: usize = 1_024;
/// A holder that may take most of a share holds up to this multiple of what it leaves free.
const MOST_FACTOR: usize = 3;

/// Whose bytes an account counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// A client connection, by its id on this node.
    Connection(u64),
    /// A topic, queue or stream, by its name.
    Log(Arc<str>),
    Node(NodeId),
    /// A part of this node, such as the admin API.
    Task(&'static str),
}

#[derive(Clone, Debug)]
pub struct ShareUsage {
    pub capacity: usize,
    /// Includes the overdraft, so it can exceed `capacity`.
    pub used: usize,
    /// The number of requests that wait for memory, apart from those that would only read ahead.
    pub waiting: usize,
    /// How long the oldest of them has waited.
    pub longest_wait: Duration,
    /// The accounts that hold bytes, the largest first.
    pub holders: Vec<HolderUsage>,
}

#[derive(Clone, Debug)]
pub struct HolderUsage {
    pub holder: Holder,
    pub bytes: usize,
    /// How long the account has held bytes without releasing any.
    pub stalled_for: Duration,
}

/// How much a holder may have in flight.
#[derive(Clone, Copy)]
pub(super) enum ReadAhead {
    /// One in this many parts of what is free in the first half of the share.
    Fraction(usize),
    /// Three quarters of what the other holders leave. Suits a few holders, one of which may carry all the traffic.
    Most,
}

/// How much a request depends on the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// The holder has other bytes in flight, so it makes progress without these.
    Ahead,
    /// The holder makes no progress without these bytes.
    Essential,
    /// Like `Essential`, but the holder has kept its bytes for long, so others come first.
    Stalled,
    /// The holder is rejected without these bytes, so it gets most of the share, and its last charge may exceed that.
    Immediate,
    /// Like `Essential`, but the holder may never release the bytes, so it must not get the overdraft.
    Lasting,
    /// Like `Lasting`, for a holder that may have stalled already. It leaves room for the others.
    Doubtful,
}

/// An account's numbers, which change only under the pool's lock.
pub(super) struct Balance {
    pub(super) holder: Holder,
    pub(super) held: AtomicUsize,
    pub(super) released: Notify,
    /// When the account last released bytes, or took its first ones.
    progressed_at: Mutex<Instant>,
}

impl Balance {
    pub(super) fn new(holder: Holder) -> Self {
        Self { holder, held: AtomicUsize::new(0), released: Notify::new(), progressed_at: Mutex::new(Instant::now()) }
    }

    pub(super) fn stalled_for(&self) -> Duration {
        if self.held.load(Relaxed) == 0 { Duration::ZERO } else { self.progressed_at.lock().elapsed() }
    }

    fn note_progress(&self) {
        *self.progressed_at.lock() = Instant::now();
    }
}

/// The bytes of one charge.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bytes {
    pub(super) within: usize,
    /// Above zero for at most one charge of a pool, or for the parts that it was split into.
    pub(super) overdrawn: usize,
}

impl Bytes {
    pub(super) fn total(self) -> usize {
        self.within + self.overdrawn
    }
}

pub(super) struct Pool {
    pub(super) capacity: usize,
    read_ahead: ReadAhead,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: Bytes,
    last_id: u64,
    balances: BTreeMap<u64, Arc<Balance>>,
    waiters: BTreeMap<Place, Waiter>,
    /// The waiters that are not optional, by their tickets.
    by_age: BTreeMap<u64, (Place, Instant)>,
    /// Those of them that may get the overdraft.
    may_overdraw: BTreeMap<u64, Place>,
}

/// A waiter's place in the order of admission.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    free_min: usize,
    ticket: u64,
}

struct Waiter {
    balance: Arc<Balance>,
    bytes: usize,
    granted: oneshot::Sender<Bytes>,
}

/// A request that waits. Dropping it gives back what it was granted in the meantime.
struct Waiting<'a> {
    pool: &'a Pool,
    balance: &'a Balance,
    place: Place,
    granted: oneshot::Receiver<Bytes>,
}

impl Pool {
    pub(super) fn new(capacity: usize, read_ahead: ReadAhead) -> Self {
        Self { capacity, read_ahead, state: Mutex::default() }
    }

    pub(super) fn register(&self, balance: Arc<Balance>) -> u64 {
        let mut state = self.state.lock();
        let id = state.next_id();
        state.balances.insert(id, balance);
        id
    }

    pub(super) fn unregister(&self, id: u64) {
        self.state.lock().balances.remove(&id);
    }

    /// How many bytes must be free for a holder of `held` bytes to take `bytes` more.
    fn free_min(&self, held: usize, bytes: usize, need: Need) -> usize {
        let total = held.saturating_add(bytes);
        let half = self.capacity / 2;
        let kept = if total <= SMALL_BYTES { 0 } else { self.capacity / 8 };
        match need {
            Need::Ahead => match self.read_ahead {
                ReadAhead::Fraction(parts) => {
                    let in_first_half = total.saturating_mul(parts).saturating_add(half);
                    in_first_half.min(total.saturating_mul(CROWDED_PARTS).saturating_add(self.capacity / 8))
                }
                ReadAhead::Most => bytes.saturating_add(total / MOST_FACTOR),
            },
            Need::Immediate => held / MOST_FACTOR + 1,
            Need::Essential if held == 0 || total <= self.capacity / 4 => bytes.saturating_add(kept),
            Need::Essential | Need::Stalled => bytes.saturating_add(half),
            Need::Lasting => bytes.saturating_add(kept),
            Need::Doubtful => bytes.saturating_add(2 * kept),
        }
    }

    /// The most that a holder of `held` bytes may have in flight after its next request with `Need::Ahead`.
    pub(super) fn part(&self, held: usize) -> usize {
        let free = self.free_bytes();
        match self.read_ahead {
            ReadAhead::Fraction(parts) => {
                let in_first_half = free.saturating_sub(self.capacity / 2) / parts;
                in_first_half.max(free.saturating_sub(self.capacity / 8) / CROWDED_PARTS)
            }
            ReadAhead::Most => (free + held) / (MOST_FACTOR + 1) * MOST_FACTOR,
        }
    }

    pub(super) fn free_bytes(&self) -> usize {
        self.free(&self.state.lock())
    }

    fn free(&self, state: &State) -> usize {
        self.capacity.saturating_sub(state.used.within)
    }

    /// Grants `bytes` if the rules admit them now.
    pub(super) fn try_take(&self, balance: &Balance, bytes: usize, need: Need) -> Option<Bytes> {
        let mut state = self.state.lock();
        let is_admitted = self.free_min(balance.held.load(Relaxed), bytes, need) <= self.free(&state);
        is_admitted.then(|| state.grant(balance, Bytes { within: bytes, overdrawn: 0 }))
    }

    /// Waits until the rules admit `bytes`, given what `balance` holds at the call. Cancel safe.
    pub(super) async fn take(&self, balance: &Arc<Balance>, bytes: usize, need: Need) -> Bytes {
        let (sender, granted) = oneshot::channel();
        let place = {
            let mut state = self.state.lock();
            let free_min = self.free_min(balance.held.load(Relaxed), bytes, need);
            let place = Place { free_min, ticket: state.next_id() };
            state.waiters.insert(place, Waiter { balance: balance.clone(), bytes, granted: sender });
            if !matches!(need, Need::Ahead | Need::Doubtful) {
                state.by_age.insert(place.ticket, (place, Instant::now()));
            }
            if matches!(need, Need::Essential | Need::Stalled) {
                state.may_overdraw.insert(place.ticket, place);
            }
            self.admit_waiters(&mut state);
            place
        };

        let mut waiting = Waiting { pool: self, balance, place, granted };
        (&mut waiting.granted).await.expect("a waiter leaves the pool only with its grant")
    }

    /// Grants `bytes` whatever the rules say.
    pub(super) fn force(&self, balance: &Balance, bytes: Bytes) -> Bytes {
        self.state.lock().grant(balance, bytes)
    }

    pub(super) fn release(&self, balance: &Balance, bytes: Bytes) {
        balance.note_progress();
        let mut state = self.state.lock();
        state.used.within -= bytes.within;
        state.used.overdrawn -= bytes.overdrawn;
        balance.held.fetch_sub(bytes.total(), Relaxed);
        self.admit_waiters(&mut state);
        drop(state);
        balance.released.notify_waiters();
    }

    fn admit_waiters(&self, state: &mut State) {
        while let Some(&place) = state.waiters.keys().next()
            && place.free_min <= self.free(state)
        {
            state.admit(place, |within| Bytes { within, overdrawn: 0 });
        }
        while state.used.overdrawn == 0
            && let Some(&place) = state.may_overdraw.values().next()
        {
            state.admit(place, |overdrawn| Bytes { within: 0, overdrawn });
        }
    }

    pub(super) fn longest_wait(&self) -> Duration {
        self.state.lock().longest_wait()
    }

    pub(super) fn usage(&self) -> ShareUsage {
        let state = self.state.lock();
        let mut holders = Vec::new();
        for balance in state.balances.values() {
            let bytes = balance.held.load(Relaxed);
            if bytes > 0 {
                holders.push(HolderUsage { holder: balance.holder.clone(), bytes, stalled_for: balance.stalled_for() });
            }
        }
        let mut usage = ShareUsage {
            capacity: self.capacity,
            used: state.used.total(),
            waiting: state.by_age.len(),
            longest_wait: state.longest_wait(),
            holders,
        };
        drop(state);

        usage.holders.sort_by_key(|usage| std::cmp::Reverse(usage.bytes));
        usage
    }
}

impl State {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn grant(&mut self, balance: &Balance, bytes: Bytes) -> Bytes {
        self.used.within += bytes.within;
        self.used.overdrawn += bytes.overdrawn;
        if balance.held.load(Relaxed) == 0 {
            balance.note_progress();
        }
        balance.held.fetch_add(bytes.total(), Relaxed);
        bytes
    }

    fn leave(&mut self, place: Place) -> Option<Waiter> {
        self.by_age.remove(&place.ticket);
        self.may_overdraw.remove(&place.ticket);
        self.waiters.remove(&place)
    }

    fn admit(&mut self, place: Place, counted_as: impl FnOnce(usize) -> Bytes) {
        if let Some(waiter) = self.leave(place) {
            let bytes = self.grant(&waiter.balance, counted_as(waiter.bytes));
            // A `Waiting` leaves the pool before it drops its receiver.
            let _always_received = waiter.granted.send(bytes);
        }
    }

    fn longest_wait(&self) -> Duration {
        self.by_age.values().next().map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.granted.is_terminated() {
            return;
        }
        let waiter = self.pool.state.lock().leave(self.place);
        if waiter.is_none()
            && let Ok(bytes) = self.granted.try_recv()
        {
            self.pool.release(self.balance, bytes);
        }
    }
}
