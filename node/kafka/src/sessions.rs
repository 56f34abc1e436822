//! The fetch session cache (KIP-227), bounded in sessions and in partitions. When it is full, a new session evicts one
//! that is idle for `EVICT_AFTER`, or a smaller one of that age; otherwise the client goes on with full fetches.
//! Invariant: accepting a request raises the session's epoch, so no request is answered twice.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use node_base::metrics::{FetchKind, Sessions as Gauges};
use parking_lot::Mutex;
use tokio::time::Instant;
use wire::kafka::ErrorCode;
use wire::kafka::fetch_writer::FetchedPartition;
use wire::kafka::messages::FetchRequest;

mod session;
#[cfg(test)]
mod tests;

use session::Session;
pub use session::{Key, Wanted};

/// Kafka's `min.incremental.fetch.session.eviction.ms`.
const EVICT_AFTER: Duration = Duration::from_secs(120);
/// "No session": the id of requests and answers without one.
const NONE: i32 = 0;
/// Asks for a new session, and closes the session that the request names.
const EPOCH_NEW: i32 = 0;
/// Closes the session that the request names, without a new one.
const EPOCH_FINAL: i32 = -1;
/// The epoch of the first incremental request.
const EPOCH_FIRST: i32 = 1;

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub sessions: usize,
    /// The number of partitions in all sessions together.
    pub partitions: usize,
}

/// All sessions of a node.
pub struct Sessions {
    bounds: Bounds,
    gauges: Gauges,
    cache: Mutex<Cache>,
}

/// A request that was accepted.
#[derive(Debug)]
pub struct Accepted {
    mode: Mode,
    /// What to read, in this order.
    pub wanted: Vec<Wanted>,
}

impl Accepted {
    /// The session id of a response that lists no partition for a quota's sake. Its session learns nothing, and no new
    /// one begins, since Java drops such a response to a full fetch.
    pub fn throttled_id(&self) -> i32 {
        match self.mode {
            Mode::Incremental(id) => id,
            Mode::Sessionless | Mode::Full { .. } => NONE,
        }
    }
}

/// How a request uses a session.
#[derive(Debug)]
enum Mode {
    Sessionless,
    /// The response creates this session, if the cache has room.
    Full {
        session: Session,
        by_id: bool,
    },
    /// The request continues the session with this id.
    Incremental(i32),
}

/// A session and its book-keeping.
struct Entry {
    session: Session,
    epoch: i32,
    by_id: bool,
    created: Instant,
    used: Instant,
    /// Its partitions, as counted in the cache.
    size: usize,
}

#[derive(Default)]
struct Cache {
    entries: BTreeMap<i32, Entry>,
    /// Least recently used first.
    by_use: BTreeSet<(Instant, i32)>,
    /// Sessions that were at least `EVICT_AFTER` old at their last use, smallest first.
    by_size: BTreeSet<(usize, i32)>,
    partitions: usize,
}

impl Sessions {
    pub fn new(bounds: Bounds, gauges: Gauges) -> Self {
        Self { bounds, gauges, cache: Mutex::default() }
    }

    /// Accepts a request; `by_id` where topics are named by id.
    ///
    /// # Errors
    /// The session is not there (any more), the request is not its next one, or it names topics in the other way.
    pub fn accept(&self, request: &FetchRequest, by_id: bool) -> Result<Accepted, ErrorCode> {
        let mut cache = self.cache.lock();
        let accepted = match request.session_epoch {
            EPOCH_NEW | EPOCH_FINAL => Ok(cache.accept_full(request, by_id)),
            _ => cache.accept_incremental(request, by_id, self.bounds, Instant::now()),
        };
        self.gauges.show(cache.entries.len(), cache.partitions);
        let accepted = accepted?;
        self.gauges.accepted(match accepted.mode {
            Mode::Sessionless => FetchKind::Sessionless,
            Mode::Full { .. } => FetchKind::Full,
            Mode::Incremental(_) => FetchKind::Incremental,
        });
        Ok(accepted)
    }

    /// Returns the session id and the partitions that the response must list. `read` is in the order of `wanted`.
    pub fn answer(&self, accepted: Accepted, read: Vec<FetchedPartition>) -> (i32, Vec<(Key, FetchedPartition)>) {
        let keys = accepted.wanted.into_iter().map(|wanted| wanted.key);
        let mut answers: Vec<_> = keys.zip(read).collect();
        let id = match accepted.mode {
            Mode::Sessionless => NONE,
            Mode::Full { mut session, by_id } => {
                for (key, answer) in &answers {
                    session.record_response(key, answer);
                }
                self.keep(session, by_id)
            }
            Mode::Incremental(id) => {
                let mut cache = self.cache.lock();
                // If the session ended meanwhile, the response lists every partition, and the next request is rejected.
                if let Some(entry) = cache.entries.get_mut(&id) {
                    answers.retain(|(key, answer)| entry.session.record_response(key, answer));
                }
                id
            }
        };
        (id, answers)
    }

    /// Caches the session and returns its id, or `NONE` if there is no room.
    fn keep(&self, session: Session, by_id: bool) -> i32 {
        let size = session.len();
        let now = Instant::now();
        let mut cache = self.cache.lock();
        let before = cache.entries.len();
        let fits = size > 0 && cache.make_room(size, self.bounds, now);
        self.gauges.evicted(before - cache.entries.len());
        let id = if fits { cache.insert(session, by_id, now) } else { NONE };
        self.gauges.show(cache.entries.len(), cache.partitions);
        id
    }
}

impl Cache {
    /// Accepts a full fetch, and closes the session that it names.
    fn accept_full(&mut self, request: &FetchRequest, by_id: bool) -> Accepted {
        self.remove(request.session_id);
        let wanted = Wanted::all(request);
        if request.session_epoch == EPOCH_FINAL {
            return Accepted { mode: Mode::Sessionless, wanted };
        }
        let mut session = Session::default();
        session.update(request);
        // A partition that is listed twice is answered once.
        Accepted { wanted: session.wanted(), mode: Mode::Full { session, by_id } }
    }

    /// Accepts an incremental fetch.
    fn accept_incremental(
        &mut self,
        request: &FetchRequest,
        by_id: bool,
        bounds: Bounds,
        now: Instant,
    ) -> Result<Accepted, ErrorCode> {
        let id = request.session_id;
        let entry = self.entries.get_mut(&id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if entry.epoch != request.session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if entry.by_id != by_id {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        entry.session.update(request);
        if entry.session.len() == 0 {
            self.remove(id);
            return Ok(Accepted { mode: Mode::Sessionless, wanted: Wanted::all(request) });
        }
        entry.epoch = entry.epoch.checked_add(1).unwrap_or(EPOCH_FIRST);
        let wanted = entry.session.wanted();
        if self.partitions - entry.size + wanted.len() > bounds.partitions {
            // The session outgrew the cache, so its client must start again with a full fetch.
            self.remove(id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        self.touch(id, now);
        Ok(Accepted { mode: Mode::Incremental(id), wanted })
    }

    /// Notes a use of the session, and its size.
    fn touch(&mut self, id: i32, now: Instant) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        self.by_use.remove(&(entry.used, id));
        self.by_size.remove(&(entry.size, id));
        self.partitions -= entry.size;
        (entry.used, entry.size) = (now, entry.session.len());
        self.partitions += entry.size;
        self.by_use.insert((now, id));
        if now - entry.created > EVICT_AFTER {
            self.by_size.insert((entry.size, id));
        }
    }

    fn insert(&mut self, session: Session, by_id: bool, now: Instant) -> i32 {
        // Ids are random, so that an id from before a restart is unlikely to match another client's session.
        let drawn = std::iter::repeat_with(|| rand::random::<i32>() & i32::MAX);
        let fresh = |id: &i32| *id != NONE && !self.entries.contains_key(id);
        let id = drawn.into_iter().find(fresh).unwrap_or(NONE);
        let entry = Entry { session, epoch: EPOCH_FIRST, by_id, created: now, used: now, size: 0 };
        self.entries.insert(id, entry);
        self.touch(id, now);
        id
    }

    fn remove(&mut self, id: i32) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.by_use.remove(&(entry.used, id));
        self.by_size.remove(&(entry.size, id));
        self.partitions -= entry.size;
    }

    /// Evicts until one more session of `size` partitions fits. Returns whether it does.
    fn make_room(&mut self, size: usize, bounds: Bounds, now: Instant) -> bool {
        while self.entries.len() >= bounds.sessions || self.partitions + size > bounds.partitions {
            match self.evictable(size, now) {
                Some(id) if size <= bounds.partitions => self.remove(id),
                _ => return false,
            }
        }
        true
    }

    /// The session that a new one of `size` partitions may evict, as in Kafka.
    fn evictable(&self, size: usize, now: Instant) -> Option<i32> {
        let (used, oldest) = *self.by_use.first()?;
        if now - used > EVICT_AFTER {
            return Some(oldest);
        }
        self.by_size.first().filter(|(least, _)| *least <= size).map(|(_, id)| *id)
    }
}
