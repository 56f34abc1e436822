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
use crate::delivery::stream::gateway::{ATTEMPT, StreamError, StreamGateway};
use crate::delivery::{NamedCursor, ReadWatermark};
use crate::rpc::queues::Request;
use crate::rpc::streams::{Call, CursorCall, Outcome, Ticket};

/// After this time the next call names all waiting places, so that the leader keeps them.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

type Key = (GroupId, String);

/// Lets this node's consumers wait for their turn at a named cursor. Cheap to clone.
#[derive(Clone)]
pub struct WaitQueueGateway(Arc<Inner>);

struct Inner {
    streams: StreamGateway,
    last_number: AtomicU64,
    lines: Mutex<BTreeMap<Key, Line>>,
}

#[derive(Default)]
struct Line {
    /// By number.
    places: BTreeMap<u64, Arc<State>>,
    /// A task asks the leader for turns.
    is_followed: bool,
    /// Below level 5, the consumer that holds this fair lock asks the leader.
    first: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    ticket: Ticket,
    /// 0 while the leader has no such place.
    wanted: AtomicUsize,
    /// Has a receiver while the consumer waits.
    has_turn: watch::Sender<bool>,
}

/// A consumer's place in the line of a cursor, for all takes of one request. Dropping it passes its turn on.
pub struct LinePlace {
    gateway: WaitQueueGateway,
    cursor: NamedCursor,
    state: Arc<State>,
}

fn key(cursor: &NamedCursor) -> Key {
    (cursor.stream.group(), cursor.name.clone())
}

impl Line {
    fn waiting(&self) -> impl Iterator<Item = &Arc<State>> {
        self.places.values().filter(|place| place.has_turn.receiver_count() > 0 && !*place.has_turn.borrow())
    }

    /// Returns the numbers that have no place.
    fn wake(&self, mut numbers: Vec<u64>) -> Vec<u64> {
        for place in numbers.iter().filter_map(|number| self.places.get(number)) {
            place.has_turn.send_replace(true);
        }
        numbers.retain(|number| !self.places.contains_key(number));
        numbers
    }
}

impl LinePlace {
    /// Whether the leader shares messages among the places of all nodes. Otherwise the fastest take wins.
    pub fn gets_shares(&self) -> bool {
        self.gateway.0.streams.context().image.borrow().require(Level::V5).is_ok()
    }

    /// The ticket for a take of `count` messages, which uses the turn. `None` if the leader may know no line.
    pub(crate) fn begin_take(&self, count: usize) -> Option<Ticket> {
        if !self.gets_shares() {
            return None;
        }
        self.state.has_turn.send_replace(false);
        self.state.wanted.store(count.max(1), Ordering::Relaxed);
        Some(self.state.ticket)
    }

    pub(crate) fn end_take(&self, taken: usize) {
        let rest = self.state.wanted.load(Ordering::Relaxed).saturating_sub(taken);
        let stays = taken == 0 || self.state.ticket.wants_rest;
        self.state.wanted.store(if stays { rest } else { 0 }, Ordering::Relaxed);
    }

    /// Passes the turn and the share on to other consumers. The next take joins the line again.
    pub fn leave(&self) {
        let had_turn = self.state.has_turn.send_replace(false);
        if self.state.wanted.swap(0, Ordering::Relaxed) > 0 || had_turn {
            self.gateway.leave_line(&self.cursor, vec![self.state.ticket.number]);
        }
    }
}

impl Drop for LinePlace {
    fn drop(&mut self) {
        self.gateway.with_line(&self.cursor, |line| line.places.remove(&self.state.ticket.number));
        self.leave();
    }
}

impl WaitQueueGateway {
    pub(crate) fn new(streams: StreamGateway) -> Self {
        Self(Arc::new(Inner { streams, last_number: AtomicU64::new(0), lines: Mutex::default() }))
    }

    /// A place for a consumer that will wait if it finds too little. Unless it `wants_rest`, any message ends its wait.
    pub fn line_place(&self, cursor: &NamedCursor, wants_rest: bool) -> LinePlace {
        let number = self.0.last_number.fetch_add(1, Ordering::Relaxed);
        let ticket = Ticket { gateway: self.0.streams.context().session(), number, wants_rest };
        let state = Arc::new(State { ticket, wanted: AtomicUsize::new(0), has_turn: watch::Sender::new(false) });
        self.with_line(cursor, |line| line.places.insert(number, state.clone()));
        LinePlace { gateway: self.clone(), cursor: cursor.clone(), state }
    }

    /// Waits, through any elections, until the place's next take may find more than its last, which has `seen` the log.
    /// Also ends once the cursor or its log is gone. Writes nothing; cancel safe.
    pub async fn wait_turn(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        place: &LinePlace,
        seen: ReadWatermark,
    ) -> Result<(), StreamError> {
        let mut has_turn = place.state.has_turn.subscribe();
        if !place.gets_shares() {
            let first = self.with_line(&place.cursor, |line| line.first.clone());
            let _first = first.lock().await;
            return self
                .0
                .streams
                .wait_for(&cursor.stream, Call::Wait { cursor: Some(cursor.name.clone()), seen })
                .await;
        }

        place.state.wanted.fetch_max(1, Ordering::Relaxed);
        if !self.with_line(&place.cursor, |line| std::mem::replace(&mut line.is_followed, true)) {
            self.0.streams.context().work("turns of a cursor", self.clone().follow_line(place.cursor.clone()));
        }
        let _the_place_has_the_sender = has_turn.wait_for(|has_turn| *has_turn).await.is_ok();
        Ok(())
    }

    /// How many consumers of this node wait for the cursor.
    pub(crate) fn waiting(&self, cursor: &NamedCursor) -> usize {
        self.with_line(cursor, |line| line.waiting().count())
    }

    fn with_line<R>(&self, cursor: &NamedCursor, change: impl FnOnce(&mut Line) -> R) -> R {
        let key = key(cursor);
        let mut all = self.0.lines.lock();
        let mut line = all.remove(&key).unwrap_or_default();
        let result = change(&mut line);
        if line.is_followed || !line.places.is_empty() {
            all.insert(key, line);
        }
        result
    }

    /// Asks the leader for turns, for as long as a place waits.
    async fn follow_line(self, cursor: NamedCursor) {
        let mut renewed: Option<Instant> = None;
        loop {
            let renews = renewed.is_none_or(|at| at.elapsed() >= RENEW_INTERVAL);
            let places = self.with_line(&cursor, |line| {
                let is_waited_for = line.waiting().next().is_some();
                line.is_followed = is_waited_for;
                let named = line.waiting().take(if renews { usize::MAX } else { 0 });
                let named = named.map(|place| (place.ticket, place.wanted.load(Ordering::Relaxed).max(1)));
                is_waited_for.then(|| named.collect::<Vec<_>>())
            });
            let Some(places) = places else { return };
            if renews {
                renewed = Some(Instant::now());
            }

            let call = cursor.call(CursorCall::AwaitTurns { gateway: self.0.streams.context().session(), places });
            let turns = match self.0.streams.call(&cursor.stream, call).await {
                Ok((Outcome::Turns(turns), _)) => turns,
                Err(StreamError::Unavailable(_)) => Vec::new(),
                // Each consumer learns from its own take what is wrong.
                _ => self.with_line(&cursor, |line| line.places.keys().copied().collect()),
            };
            // The leader may be new.
            if turns.is_empty() {
                renewed = None;
            }
            let unknown = self.with_line(&cursor, |line| line.wake(turns));
            if !unknown.is_empty() {
                self.leave_line(&cursor, unknown);
            }
        }
    }

    /// Tries once, since the places lapse anyway.
    fn leave_line(&self, cursor: &NamedCursor, numbers: Vec<u64>) {
        let context = self.0.streams.context();
        let group = cursor.stream.group();
        let Some(leader) = context.router.leader(group).node else { return };
        let leave = Request::Stream(cursor.call(CursorCall::Leave { gateway: context.session(), numbers }));
        let sender = context.clone();
        context.work("places that are given up", async move {
            let _or_lapsed = timeout(ATTEMPT, sender.send_request(leader, group, leave, Vec::new())).await;
        });
    }
}
