//! The places that this node's consumers have in the lines of named cursors. A take gets the place at the leader, and
//! one call for each cursor waits for the turns of all. Below storage level 5 the consumers line up in this node alone.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use model::GroupId;
use model::level::Level;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::access::{Permit, Read};
use crate::delivery::stream::gateway::{ATTEMPT_TIMEOUT, StreamError, StreamGateway};
use crate::delivery::{NamedCursor, ReadWatermark};
use crate::rpc::queues::Request;
use crate::rpc::streams::{Call, CursorCall, Outcome, WaiterId};

/// After this time the next call names all waiting places, so that the leader keeps them.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

type Key = (GroupId, String);

/// Lets this node's consumers wait for their turn at a named cursor. Cheap to clone.
#[derive(Clone)]
pub struct WaitQueueGateway(Arc<Inner>);

struct Inner {
    streams: StreamGateway,
    last_number: AtomicU64,
    queues: Mutex<BTreeMap<Key, LocalQueue>>,
}

#[derive(Default)]
struct LocalQueue {
    /// By number.
    waiters: BTreeMap<u64, Arc<State>>,
    /// A task asks the leader for turns.
    is_followed: bool,
    /// Below level 5, the consumer that holds this fair lock asks the leader.
    first: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    id: WaiterId,
    /// 0 while the leader has no such place.
    wanted: AtomicUsize,
    /// Has a receiver while the consumer waits.
    is_woken: watch::Sender<bool>,
}

/// A consumer's place in the line of a cursor, for all takes of one request. Dropping it passes its turn on.
pub struct Waiter {
    gateway: WaitQueueGateway,
    cursor: NamedCursor,
    state: Arc<State>,
}

fn key(cursor: &NamedCursor) -> Key {
    (cursor.stream.group(), cursor.name.clone())
}

impl LocalQueue {
    fn waiting(&self) -> impl Iterator<Item = &Arc<State>> {
        self.waiters.values().filter(|waiter| waiter.is_woken.receiver_count() > 0 && !*waiter.is_woken.borrow())
    }

    /// Returns the numbers that have no place.
    fn wake(&self, mut numbers: Vec<u64>) -> Vec<u64> {
        for waiter in numbers.iter().filter_map(|number| self.waiters.get(number)) {
            waiter.is_woken.send_replace(true);
        }
        numbers.retain(|number| !self.waiters.contains_key(number));
        numbers
    }
}

impl Waiter {
    /// Whether the leader shares messages among the places of all nodes. Otherwise the fastest take wins.
    pub fn gets_allotments(&self) -> bool {
        self.gateway.0.streams.context().image.borrow().require(Level::V5).is_ok()
    }

    /// The ticket for a take of `count` messages, which uses the turn. `None` if the leader may know no line.
    pub(crate) fn begin_take(&self, count: usize) -> Option<WaiterId> {
        if !self.gets_allotments() {
            return None;
        }
        self.state.is_woken.send_replace(false);
        self.state.wanted.store(count.max(1), Ordering::Relaxed);
        Some(self.state.id)
    }

    pub(crate) fn end_take(&self, taken: usize) {
        let rest = self.state.wanted.load(Ordering::Relaxed).saturating_sub(taken);
        let stays = taken == 0 || self.state.id.wants_rest;
        self.state.wanted.store(if stays { rest } else { 0 }, Ordering::Relaxed);
    }

    /// Passes the turn and the share on to other consumers. The next take joins the line again.
    pub fn leave(&self) {
        let was_woken = self.state.is_woken.send_replace(false);
        if self.state.wanted.swap(0, Ordering::Relaxed) > 0 || was_woken {
            self.gateway.remove_waiters(&self.cursor, vec![self.state.id.number]);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.gateway.with_queue(&self.cursor, |queue| queue.waiters.remove(&self.state.id.number));
        self.leave();
    }
}

impl WaitQueueGateway {
    pub(crate) fn new(streams: StreamGateway) -> Self {
        Self(Arc::new(Inner { streams, last_number: AtomicU64::new(0), queues: Mutex::default() }))
    }

    /// A place for a consumer that will wait if it finds too little. Unless it `wants_rest`, any message ends its wait.
    pub fn new_waiter(&self, cursor: &NamedCursor, wants_rest: bool) -> Waiter {
        let number = self.0.last_number.fetch_add(1, Ordering::Relaxed);
        let id = WaiterId { gateway: self.0.streams.context().session(), number, wants_rest };
        let state = Arc::new(State { id, wanted: AtomicUsize::new(0), is_woken: watch::Sender::new(false) });
        self.with_queue(cursor, |queue| queue.waiters.insert(number, state.clone()));
        Waiter { gateway: self.clone(), cursor: cursor.clone(), state }
    }

    /// Waits, through any elections, until the place's next take may find more than its last, which has `seen` the log.
    /// Also ends once the cursor or its log is gone. Writes nothing; cancel safe.
    pub async fn await_wake_up(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        waiter: &Waiter,
        seen: ReadWatermark,
    ) -> Result<(), StreamError> {
        let mut is_woken = waiter.state.is_woken.subscribe();
        if !waiter.gets_allotments() {
            let first = self.with_queue(&waiter.cursor, |queue| queue.first.clone());
            let _first = first.lock().await;
            return self
                .0
                .streams
                .wait_for(&cursor.stream, Call::Wait { cursor: Some(cursor.name.clone()), seen })
                .await;
        }

        waiter.state.wanted.fetch_max(1, Ordering::Relaxed);
        if !self.with_queue(&waiter.cursor, |queue| std::mem::replace(&mut queue.is_followed, true)) {
            self.0.streams.context().work("turns of a cursor", self.clone().poll_wake_ups(waiter.cursor.clone()));
        }
        let _the_waiter_has_the_sender = is_woken.wait_for(|is_woken| *is_woken).await.is_ok();
        Ok(())
    }

    /// How many consumers of this node wait for the cursor.
    pub(crate) fn waiting(&self, cursor: &NamedCursor) -> usize {
        self.with_queue(cursor, |queue| queue.waiting().count())
    }

    fn with_queue<R>(&self, cursor: &NamedCursor, change: impl FnOnce(&mut LocalQueue) -> R) -> R {
        let key = key(cursor);
        let mut all = self.0.queues.lock();
        let mut queue = all.remove(&key).unwrap_or_default();
        let result = change(&mut queue);
        if queue.is_followed || !queue.waiters.is_empty() {
            all.insert(key, queue);
        }
        result
    }

    /// Asks the leader for turns, for as long as a place waits.
    async fn poll_wake_ups(self, cursor: NamedCursor) {
        let mut renewed: Option<Instant> = None;
        loop {
            let renews = renewed.is_none_or(|at| at.elapsed() >= RENEW_INTERVAL);
            let waiters = self.with_queue(&cursor, |queue| {
                let is_waited_for = queue.waiting().next().is_some();
                queue.is_followed = is_waited_for;
                let named = queue.waiting().take(if renews { usize::MAX } else { 0 });
                let named = named.map(|waiter| (waiter.id, waiter.wanted.load(Ordering::Relaxed).max(1)));
                is_waited_for.then(|| named.collect::<Vec<_>>())
            });
            let Some(waiters) = waiters else { return };
            if renews {
                renewed = Some(Instant::now());
            }

            let call = cursor.call(CursorCall::AwaitWakeUps { gateway: self.0.streams.context().session(), waiters });
            let wake_ups = match self.0.streams.call(&cursor.stream, call).await {
                Ok((Outcome::WakeUps(wake_ups), _)) => wake_ups,
                Err(StreamError::Unavailable(_)) => Vec::new(),
                // Each consumer learns from its own take what is wrong.
                _ => self.with_queue(&cursor, |queue| queue.waiters.keys().copied().collect()),
            };
            // The leader may be new.
            if wake_ups.is_empty() {
                renewed = None;
            }
            let unknown = self.with_queue(&cursor, |queue| queue.wake(wake_ups));
            if !unknown.is_empty() {
                self.remove_waiters(&cursor, unknown);
            }
        }
    }

    /// Tries once, since the places lapse anyway.
    fn remove_waiters(&self, cursor: &NamedCursor, numbers: Vec<u64>) {
        let context = self.0.streams.context();
        let group = cursor.stream.group();
        let Some(leader) = context.router.leader(group).node else { return };
        let leave = Request::Stream(cursor.call(CursorCall::Leave { gateway: context.session(), numbers }));
        let sender = context.clone();
        context.work("places that are given up", async move {
            let _or_lapsed = timeout(ATTEMPT_TIMEOUT, sender.send_request(leader, group, leave, Vec::new())).await;
        });
    }
}
