//! The archive's place: a store of objects that all nodes reach, whatever their links do. Amid the faults it rejects
//! requests, hangs, and loses answers. A write or a deletion that is on its way arrives even if its node has died.
//! A schedule can add a [`StoreFault`].
//! Invariant: only the world changes the objects, one at a time, so that the checkers see every state.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use node_archive::Archive;
use node_base::config::{self, ArchiveConfig};
use node_base::platform::{EngineFactory, MemoryStore, ObjectError, ObjectFuture, ObjectStore, StoredObject};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::fault::StoreFault;
use crate::history::History;
use crate::plan::{BEGIN_MS, heal_time};

const SALT: u64 = 0x6f62_6a65_6374;
/// More than a tick, so that no pause begins in the tick in which its archiver has opened the store.
const LATENCY_MS: Range<u64> = 3..30;
/// Some requests outlast the archiver's deadline.
const HANG_MS: Range<u64> = 1_000..8_000;
/// The chance of each kind of fault. Reads are many, and pruning needs dozens of them in a row.
const READ_FAULTS: f64 = 0.005;
const CHANGE_FAULTS: f64 = 0.025;
/// Healing ends an outage early.
const OUTAGE_MS: Range<u64> = 8_000..20_000;
/// With slow uploads, a full backup takes this long. A later point takes half of the time that it covers.
const FULL_UPLOAD: Duration = Duration::from_secs(10);
const SCRUB_INTERVAL: Duration = Duration::from_secs(4);

/// Clones are the same store.
#[derive(Clone)]
pub struct SimObjects {
    /// The objects as the nodes read them.
    stored: MemoryStore,
    /// The same objects without corruption.
    written: MemoryStore,
    state: Arc<Mutex<State>>,
}

struct State {
    /// When the running tick began.
    now: Duration,
    rng: SmallRng,
    under_way: Vec<PendingChange>,
    /// Whether a node has opened the store in the running tick.
    is_opened: bool,
    /// The faults of the running tick, by the names under which they are counted.
    faults: Vec<&'static str>,
    store_fault: Option<StoreFault>,
    /// When the store is down, or when an object is due to be corrupted.
    fault_period: Range<Duration>,
    /// For each generation, [`Change::opened`] of the point that was stored last.
    generations: BTreeMap<String, Duration>,
}

/// A write or a deletion.
pub struct Change {
    pub name: String,
    /// `None` deletes the object.
    pub bytes: Option<Bytes>,
    pub node: u32,
    /// When the node opened the store, which is before the moment of any point that it then writes.
    pub opened: Duration,
    /// When the node last listed the objects.
    pub listed: Duration,
}

struct PendingChange {
    change: Change,
    due: Duration,
    done: oneshot::Sender<()>,
}

/// What becomes of a request.
struct Fate {
    delay: Duration,
    is_refused: bool,
    loses_answer: bool,
}

impl SimObjects {
    pub fn new(seed: u64, store_fault: Option<StoreFault>) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ SALT);
        let heal_ms = heal_time().as_millis() as u64;
        let period_ms = match store_fault {
            Some(StoreFault::Corruption) => rng.random_range(BEGIN_MS..=heal_ms)..heal_ms,
            Some(StoreFault::Outage) => {
                let start_ms = rng.random_range(BEGIN_MS..=BEGIN_MS.midpoint(heal_ms));
                start_ms..heal_ms.min(start_ms + rng.random_range(OUTAGE_MS))
            }
            Some(StoreFault::SlowUploads) | None => Range::default(),
        };

        let state = State {
            now: Duration::ZERO,
            rng,
            under_way: Vec::new(),
            is_opened: false,
            faults: Vec::new(),
            store_fault,
            fault_period: Duration::from_millis(period_ms.start)..Duration::from_millis(period_ms.end),
            generations: BTreeMap::new(),
        };
        Self { stored: MemoryStore::default(), written: MemoryStore::default(), state: Arc::new(Mutex::new(state)) }
    }

    /// The nodes' `archive.scrub_interval`. The default can be too long to find corruption within a run.
    pub fn scrub_interval(&self) -> Option<Duration> {
        (self.state.lock().store_fault == Some(StoreFault::Corruption)).then_some(SCRUB_INTERVAL)
    }

    /// The factory through which `node` opens its `disk` and this store.
    pub fn beside(&self, disk: Arc<dyn EngineFactory>, node: u32) -> Arc<dyn EngineFactory> {
        Arc::new(Factory { disk, objects: self.clone(), node })
    }

    /// For the checkers, whose reads meet no fault and take no time.
    pub fn archive(&self) -> Archive {
        Archive::new(Arc::new(self.written.clone()), None)
    }

    /// Like [`Self::archive`], but a corrupted object is read as the nodes read it.
    pub fn archive_with_corruption(&self) -> Archive {
        Archive::new(Arc::new(self.stored.clone()), None)
    }

    /// Flips one bit in the generation of the newest point, if that is due. Returns the name of the object.
    pub fn corrupt(&self) -> Option<String> {
        let mut state = self.state.lock();
        if !state.is_due(StoreFault::Corruption) {
            return None;
        }
        let (generation, _) = state.generations.iter().max_by_key(|(_, opened)| **opened)?;
        let objects = at_once(self.stored.list(generation));
        let object = objects.choose(&mut state.rng).filter(|object| object.bytes > 0)?;

        let mut bytes = at_once(self.stored.get(&object.name, 0..object.bytes)).to_vec();
        let bit: usize = state.rng.random_range(0..bytes.len() * 8);
        bytes[bit / 8] ^= 1_u8 << (bit % 8);
        self.stored.set_time(object.written_ms);
        at_once(self.stored.put(&object.name, Bytes::from(bytes)));
        state.fault_period = Range::default();
        Some(object.name.clone())
    }

    /// Ends a tick. Returns [`Change::opened`] for the nodes that have opened the store in it, if any.
    pub fn advance(&self, at: Duration, history: &mut History) -> Option<Duration> {
        let mut state = self.state.lock();
        state.faults.drain(..).for_each(|fault| history.count(fault));
        let began = std::mem::replace(&mut state.now, at);
        std::mem::take(&mut state.is_opened).then_some(began)
    }

    /// Makes one of the changes that are due.
    pub fn change_next(&self) -> Option<Change> {
        let mut state = self.state.lock();
        let next = state.under_way.iter().position(|pending| pending.due <= state.now)?;
        let PendingChange { change, due, done } = state.under_way.remove(next);

        for store in [&self.stored, &self.written] {
            store.set_time(due.as_millis() as i64);
            match &change.bytes {
                Some(bytes) => at_once(store.put(&change.name, bytes.clone())),
                None => at_once(store.delete(&change.name)),
            }
        }
        if let Some(generation) = change.writes(".point") {
            state.generations.insert(generation.to_owned(), change.opened);
        }
        let _heard_or_not = done.send(());
        Some(change)
    }
}

impl Change {
    /// The object's generation, if this change writes an object whose name ends with `suffix`.
    fn writes(&self, suffix: &str) -> Option<&str> {
        let (generation, file) = self.name.rsplit_once('/')?;
        (self.bytes.is_some() && file.ends_with(suffix)).then_some(generation)
    }
}

impl State {
    fn is_due(&self, fault: StoreFault) -> bool {
        self.store_fault == Some(fault) && self.fault_period.contains(&self.now)
    }

    /// The extra time that a slow upload takes. The archive's first point is exempt, because a run is short.
    fn upload_delay(&self, change: &Change) -> Duration {
        if self.store_fault != Some(StoreFault::SlowUploads) || self.generations.is_empty() {
            return Duration::ZERO;
        }
        let Some(generation) = change.writes(".pack").or(change.writes(".point")) else { return Duration::ZERO };
        let upload = match self.generations.get(generation) {
            Some(parent) => (change.opened.saturating_sub(*parent) / 2).min(FULL_UPLOAD),
            None => FULL_UPLOAD,
        };
        // The pack and the point each take half, so that neither request times out.
        upload / 2
    }

    /// The archiver repeats a request after a temporary error, and gives up its work after a permanent error.
    /// Runs with a [`StoreFault`] cover the first case, and the other runs cover the second.
    fn failure(&self) -> ObjectError {
        let words = "the simulated store fails".to_owned();
        if self.store_fault.is_some() { ObjectError::Unavailable(words) } else { ObjectError::Failed(words) }
    }

    fn draw(&mut self, chance: f64) -> Fate {
        let latency = Duration::from_millis(self.rng.random_range(LATENCY_MS));
        if self.is_due(StoreFault::Outage) {
            self.faults.push("store was down");
            return Fate { delay: latency, is_refused: true, loses_answer: false };
        }
        if self.store_fault == Some(StoreFault::SlowUploads) {
            return Fate { delay: latency, is_refused: false, loses_answer: false };
        }

        let mut delay = latency;
        if self.meets("store hung", chance) {
            let hang = Duration::from_millis(self.rng.random_range(HANG_MS));
            delay += hang.min(heal_time() - self.now);
        }
        let is_refused = self.meets("store refused a request", chance);
        Fate { delay, is_refused, loses_answer: self.meets("store lost an answer", chance) }
    }

    fn meets(&mut self, fault: &'static str, chance: f64) -> bool {
        let is_met = (Duration::from_millis(BEGIN_MS)..heal_time()).contains(&self.now) && self.rng.random_bool(chance);
        if is_met {
            self.faults.push(fault);
        }
        is_met
    }
}

struct Factory {
    disk: Arc<dyn EngineFactory>,
    objects: SimObjects,
    node: u32,
}

impl EngineFactory for Factory {
    fn open(&self, data: &Path, options: &config::Storage) -> Result<Arc<dyn storage::Engine>, storage::Error> {
        self.disk.open(data, options)
    }

    fn open_archive(&self, _: &ArchiveConfig) -> Result<Arc<dyn ObjectStore>, ObjectError> {
        let mut state = self.objects.state.lock();
        state.is_opened = true;
        let opened = state.now;
        Ok(Arc::new(OpenStore { objects: self.objects.clone(), node: self.node, opened, listed: Mutex::new(opened) }))
    }
}

/// The store as a node has opened it for one round, or one pass of pruning.
struct OpenStore {
    objects: SimObjects,
    node: u32,
    opened: Duration,
    listed: Mutex<Duration>,
}

impl OpenStore {
    async fn await_read(&self) -> Result<(), ObjectError> {
        let fate = self.objects.state.lock().draw(READ_FAULTS);
        sleep(fate.delay).await;
        if fate.is_refused || fate.loses_answer { Err(self.objects.state.lock().failure()) } else { Ok(()) }
    }

    /// The error of a lost answer may come long before the change.
    async fn change(&self, name: &str, bytes: Option<Bytes>) -> Result<(), ObjectError> {
        let fate = self.objects.state.lock().draw(CHANGE_FAULTS);
        let (done, answer) = oneshot::channel();
        if !fate.is_refused {
            let listed = *self.listed.lock();
            let change = Change { name: name.to_owned(), bytes, node: self.node, opened: self.opened, listed };
            let mut state = self.objects.state.lock();
            let due = state.now + fate.delay + state.upload_delay(&change);
            state.under_way.push(PendingChange { change, due, done });
        }

        if fate.is_refused || fate.loses_answer {
            sleep(fate.delay.min(Duration::from_millis(LATENCY_MS.end))).await;
            return Err(self.objects.state.lock().failure());
        }
        answer.await.map_err(|_| self.objects.state.lock().failure())
    }
}

impl ObjectStore for OpenStore {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(self.change(name, Some(bytes)))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        Box::pin(async move {
            self.await_read().await?;
            self.objects.stored.get(name, range).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        Box::pin(async move {
            self.await_read().await?;
            *self.listed.lock() = self.objects.state.lock().now;
            self.objects.stored.list(prefix).await
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(self.change(name, None))
    }
}

fn at_once<T>(request: ObjectFuture<'_, T>) -> T {
    request.now_or_never().and_then(Result::ok).expect("a store in memory serves every request at once")
}

/// Runs a read of [`SimObjects::archive`] to its end.
pub fn finish<T>(read: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime without sockets").block_on(read)
}
