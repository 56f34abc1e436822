//! The archive's place: a store of objects that all nodes reach, whatever their links do. Amid the faults it refuses
//! requests, hangs, and loses answers. A write or a deletion that is on its way arrives even if its node has died.
//! Invariant: only the world changes the objects, one at a time, so that the checkers see every state.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use node_core::archive::Archive;
use node_core::config::{self, ArchiveConfig};
use node_core::seams::{EngineFactory, MemoryStore, ObjectError, ObjectFuture, ObjectStore, StoredObject};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::sleep;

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

/// Clones are the same store.
#[derive(Clone)]
pub struct SimObjects {
    stored: MemoryStore,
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
    pub fn new(seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed ^ SALT);
        let state = State { now: Duration::ZERO, rng, under_way: Vec::new(), is_opened: false, faults: Vec::new() };
        Self { stored: MemoryStore::default(), state: Arc::new(Mutex::new(state)) }
    }

    /// The factory through which `node` opens its `disk` and this store.
    pub fn beside(&self, disk: Arc<dyn EngineFactory>, node: u32) -> Arc<dyn EngineFactory> {
        Arc::new(Factory { disk, objects: self.clone(), node })
    }

    /// For the checkers, whose reads meet no fault and take no time.
    pub fn archive(&self) -> Archive {
        Archive::new(Arc::new(self.stored.clone()), None)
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

        self.stored.set_time(due.as_millis() as i64);
        let request = match &change.bytes {
            Some(bytes) => self.stored.put(&change.name, bytes.clone()),
            None => self.stored.delete(&change.name),
        };
        assert!(matches!(request.now_or_never(), Some(Ok(()))), "a store in memory takes every change at once");
        let _heard_or_not = done.send(());
        Some(change)
    }
}

impl State {
    fn draw(&mut self, chance: f64) -> Fate {
        let latency = Duration::from_millis(self.rng.random_range(LATENCY_MS));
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
        if fate.is_refused || fate.loses_answer { Err(failure()) } else { Ok(()) }
    }

    /// The error of a lost answer may come long before the change.
    async fn change(&self, name: &str, bytes: Option<Bytes>) -> Result<(), ObjectError> {
        let fate = self.objects.state.lock().draw(CHANGE_FAULTS);
        let (done, answer) = oneshot::channel();
        if !fate.is_refused {
            let listed = *self.listed.lock();
            let change = Change { name: name.to_owned(), bytes, node: self.node, opened: self.opened, listed };
            let mut state = self.objects.state.lock();
            let due = state.now + fate.delay;
            state.under_way.push(PendingChange { change, due, done });
        }

        if fate.is_refused || fate.loses_answer {
            sleep(fate.delay.min(Duration::from_millis(LATENCY_MS.end))).await;
            return Err(failure());
        }
        answer.await.map_err(|_| failure())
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

fn failure() -> ObjectError {
    ObjectError::Failed("the simulated store fails".to_owned())
}

/// Runs a read of [`SimObjects::archive`] to its end.
pub fn finish<T>(read: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime without sockets").block_on(read)
}
