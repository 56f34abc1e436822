//! Hosts all Raft groups of one node: opens, closes and destroys their replicas. Owns the `storage::Writer`.
//! Invariants: a group is open at most once; only replicas of revision 1 found a group, and only on an unused log.

mod requests;
mod resume;
mod sleep;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::{GroupId, ReplicaId};
use parking_lot::{Mutex, RwLock};
use storage::{Reader, Writer};
use tokio::time::Instant;

use crate::fairness::LogWatch;
use crate::gate::Gate;
use crate::group::Host;
use crate::log_store::{LogStore, failed, settled};
use crate::network::Network;
use crate::published::Published;
use crate::settings;
use crate::sleep::rules::ClusterView;
use crate::sleep::state::{NeedsCheck, Resumed, SleepState};
use crate::state_machine::{Raft, StateMachine};
use crate::throttle::Throttle;
use crate::types::Position;
use crate::window::Windows;
use crate::{Error, Group, Kind, Options, Terms, Transport, owner, quarantine};

/// The groups of one node. Clones share them.
#[derive(Clone)]
pub struct RaftGroups {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    writer: Writer,
    reader: Reader,
    transport: Arc<dyn Transport>,
    gate: Arc<Gate>,
    throttle: Arc<Throttle>,
    windows: Arc<Windows>,
    open: Mutex<BTreeMap<GroupId, Slot>>,
    view: RwLock<Arc<ClusterView>>,
    needs_check: Arc<NeedsCheck>,
    woken: Mutex<BTreeMap<GroupId, Instant>>,
    resumable: Mutex<ResumableTerms>,
}

/// Tracks the terms that this node's partition leaders may resume after a clean shutdown.
#[derive(Default)]
struct ResumableTerms {
    /// The groups that this process has opened.
    begun: BTreeSet<GroupId>,
    /// The term of each partition that this node led when it closed the partition, in this process or the previous one.
    /// Opening the partition removes its entry.
    closed: Terms,
}

impl ResumableTerms {
    /// Forgets a destroyed replica.
    fn forget(&mut self, group: GroupId) {
        self.begun.remove(&group);
        self.closed.remove(&group);
    }
}

/// A group that is open, or reserved while it opens or closes.
#[derive(Clone)]
enum Slot {
    Busy,
    Open(Group),
}

/// Holds a group's slot while the group opens or closes. Dropping it stores `becomes` in the slot, or frees the slot.
struct Reservation<'a> {
    inner: &'a Inner,
    group: GroupId,
    becomes: Option<Group>,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut open = self.inner.open.lock();
        match self.becomes.take() {
            Some(group) => drop(open.insert(self.group, Slot::Open(group))),
            None => drop(open.remove(&self.group)),
        }
    }
}

impl Inner {
    /// After a clean shutdown a leader may resume its term without an election, once. After a crash it must not: its
    /// disk may lack entries that followers already have, and it would write different ones at the same index. The
    /// stored vote does not suffice as proof, since it outlasts a crash followed by a clean shutdown.
    /// Returns the term to resume, and whether to wait for another node that may resume.
    fn resumes(&self, group: GroupId, kind: Kind, me: ReplicaId, log: &LogStore) -> (Option<u64>, bool) {
        let mut led = self.resumable.lock();
        let is_first = led.begun.insert(group);
        let closed = led.closed.remove(&group);
        drop(led);
        if !is_first || self.options.resumes.is_none() || kind != Kind::Partition {
            return (None, false);
        }
        match log.leader() {
            Some((term, leader)) if leader == me => (closed.filter(|closed| *closed == term), false),
            other => (None, other.is_some()),
        }
    }
}

impl RaftGroups {
    /// Hosts groups on one store and one transport.
    pub fn new(options: Options, writer: Writer, reader: Reader, transport: Arc<dyn Transport>) -> Self {
        let throttle = Arc::new(Throttle::new(options.catch_up_bytes_per_second));
        let led = ResumableTerms { closed: options.resumes.clone().unwrap_or_default(), ..ResumableTerms::default() };
        let inner = Inner {
            options,
            writer,
            reader,
            transport,
            gate: Arc::new(Gate::new()),
            throttle,
            windows: Arc::default(),
            open: Mutex::default(),
            view: RwLock::default(),
            needs_check: Arc::default(),
            woken: Mutex::default(),
            resumable: Mutex::new(led),
        };
        RaftGroups { inner: Arc::new(inner) }
    }

    /// Lets all groups propose the entries of this level of `storage.version`. The level starts at 1 and never falls.
    pub fn raise_level(&self, level: i16) {
        self.inner.gate.raise(level);
    }

    /// Sets the cluster's limit on catch-up traffic; 0 is no limit. The lower of it and `catch_up_bytes_per_second`
    /// applies.
    pub fn limit_catch_up(&self, bytes_per_second: u64) {
        self.inner.throttle.limit(bytes_per_second);
    }

    /// Opens a replica from its stored data, or empty. Data of an earlier replica on this node is destroyed first.
    ///
    /// Pass `founders` if the group may be new; they count only if all have revision 1. Each founder writes the same
    /// first entry into its unused log, and the first founder campaigns at once, so the group has a leader within a
    /// round trip.
    ///
    /// # Errors
    /// `AlreadyOpen`; `Superseded` when this node had a later replica; `Quarantined` when the stored data is
    /// inconsistent; `Stopped` when storage has failed.
    pub fn open(
        &self,
        group: GroupId,
        kind: Kind,
        replica: ReplicaId,
        founders: Option<Vec<ReplicaId>>,
    ) -> BoxFuture<'_, Result<Group, Error>> {
        Box::pin(async move {
            let mut reservation = self.reserve(group)?;
            self.settled(group).await?;
            let Inner { options, writer, reader, .. } = &*self.inner;
            owner::claim(writer, reader, group, replica).await?;
            let quarantined = |error: io::Error| match error.kind() {
                io::ErrorKind::InvalidData => Error::Quarantined { group, reason: error.to_string() },
                _ => Error::Stopped { group, reason: error.to_string() },
            };
            let verdict = quarantine::read(reader, group).map_err(|error| quarantined(failed(&error)))?;
            if let Some(reason) = verdict {
                return Err(Error::Quarantined { group, reason });
            }
            let watch = (kind == Kind::Partition).then(|| LogWatch::new(options.fairness.clone(), group));
            let log = LogStore::open(group, writer.clone(), reader.clone()).map_err(quarantined)?.watched(watch);
            let machine = StateMachine::open(group, kind, writer.clone(), reader.clone(), options.effects.clone())
                .map_err(quarantined)?;
            let published = machine.published();
            let last = log.last().map_err(quarantined)?;
            if published.last() > last {
                let reason = format!("applied {:?} is beyond the last entry {last:?}", published.last());
                return Err(Error::Quarantined { group, reason });
            }
            let uncovered =
                published.with_checkpoints(|_, checkpoints| log.purged() > checkpoints.base()).unwrap_or(false);
            if uncovered {
                let reason = format!("its log is purged to {:?} without a checkpoint", log.purged());
                return Err(Error::Quarantined { group, reason });
            }
            let stopped = |error: &dyn std::fmt::Display| Error::Stopped { group, reason: error.to_string() };
            let founders = founders.filter(|founders| may_found(replica, founders)).unwrap_or_default();
            let campaigns = founders.first() == Some(&replica) && log.is_new().map_err(quarantined)?;
            if !campaigns && !founders.is_empty() {
                log.found(&founders).await.map_err(quarantined)?;
            }
            let (term, waits) = self.inner.resumes(group, kind, replica, &log);
            // Every leader begins its term with an entry, so a log that ends in another term cannot be resumed.
            let last = last.as_ref().map(Position::from).filter(|last| Some(last.term) == term);
            let resumed = last.map(|last| Resumed { last });
            let config = settings::config(kind, resumed.is_some()).map_err(|error| stopped(&error))?;
            let sleep_state = Arc::new(SleepState::new(group, self.inner.needs_check.clone(), resumed));
            let network = self.network(group, replica, &published, &sleep_state);
            let reads = network.reads.clone();
            let raft = published.tasks.adopt(Raft::new(replica, config, network, log, machine)).await;
            let raft = raft.map_err(|error| stopped(&error))?;
            if waits {
                resume::expect_leader(&raft, &published.tasks);
            }
            if campaigns && let Err(error) = raft.initialize(founders.into_iter().collect::<BTreeSet<_>>()).await {
                tracing::info!(%group, %error, "the group is founded already");
            }
            let host = Host { writer: writer.clone(), reader: reader.clone(), gate: self.inner.gate.clone() };
            let opened = Group::new(group, replica, raft, host, published, reads, sleep_state);
            if let Some(resumed) = resumed {
                opened.spawn(self.clone().resume(opened.clone(), resumed));
            }
            reservation.becomes = Some(opened.clone());
            Ok(opened)
        })
    }

    fn network(
        &self,
        group: GroupId,
        replica: ReplicaId,
        published: &Arc<Published>,
        sleep_state: &Arc<SleepState>,
    ) -> Network {
        Network {
            transport: self.inner.transport.clone(),
            group,
            replica,
            published: published.clone(),
            reads: Arc::default(),
            sleep_state: sleep_state.clone(),
            throttle: self.inner.throttle.clone(),
            windows: self.inner.windows.clone(),
        }
    }

    /// The replicas that have data on this disk, open or not. May block on the device.
    ///
    /// # Errors
    /// `Stopped` when the disk cannot be read.
    pub fn on_disk(&self) -> Result<Vec<(GroupId, ReplicaId)>, Error> {
        let group = GroupId::CONTROLLER;
        owner::all(&self.inner.reader).map_err(|error| Error::Stopped { group, reason: error.to_string() })
    }

    fn reserve(&self, group: GroupId) -> Result<Reservation<'_>, Error> {
        let mut open = self.inner.open.lock();
        if open.contains_key(&group) {
            return Err(Error::AlreadyOpen(group));
        }
        open.insert(group, Slot::Busy);
        Ok(Reservation { inner: &self.inner, group, becomes: None })
    }

    /// The group, if it is open here.
    pub fn get(&self, group: GroupId) -> Option<Group> {
        match self.inner.open.lock().get(&group) {
            Some(Slot::Open(group)) => Some(group.clone()),
            Some(Slot::Busy) | None => None,
        }
    }

    /// Every open group, by id.
    pub fn all(&self) -> Vec<Group> {
        let open = self.inner.open.lock();
        open.values()
            .filter_map(|slot| match slot {
                Slot::Open(group) => Some(group.clone()),
                Slot::Busy => None,
            })
            .collect()
    }

    /// Stops a replica and waits for its writes. Its data stays on disk.
    ///
    /// # Errors
    /// `NotOpen`; `Stopped` when storage has failed (the replica is closed all the same).
    pub fn close(&self, group: GroupId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let mark = self.get(group).filter(|open| open.kind() == Kind::Partition).map(|open| open.mark());
            let _reservation = self.shut_down(group).await?;
            self.settled(group).await?;
            let led = mark.filter(|mark| mark.is_leader && !mark.stopped);
            self.inner.resumable.lock().closed.extend(led.map(|mark| (group, mark.term)));
            Ok(())
        })
    }

    /// Waits until all submitted writes are done. openraft treats the entries that it finds on opening as durable, so
    /// it must not see entries that are still queued, or that a failed store will never write.
    async fn settled(&self, group: GroupId) -> Result<(), Error> {
        settled(&self.inner.writer).await.map_err(|error| Error::Stopped { group, reason: error.to_string() })
    }

    /// Stops a replica, if it is open, and deletes its log and rows. Afterwards the node may hold the group again only
    /// under a new replica id. Does nothing if the data belongs to a later replica than `replica`.
    ///
    /// # Errors
    /// `AlreadyOpen` while the group opens or closes; `Stopped` when storage has failed.
    pub fn destroy(&self, group: GroupId, replica: ReplicaId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.get(group).is_some_and(|open| open.replica().revision() > replica.revision()) {
                return Ok(());
            }
            let _reservation = match self.shut_down(group).await {
                Err(Error::NotOpen(_)) => self.reserve(group)?,
                other => other?,
            };
            self.settled(group).await?;
            self.inner.resumable.lock().forget(group);
            owner::destroy(&self.inner.writer, &self.inner.reader, group, replica).await
        })
    }

    async fn shut_down(&self, group: GroupId) -> Result<Reservation<'_>, Error> {
        let closing = {
            let mut open = self.inner.open.lock();
            match open.get(&group).cloned() {
                Some(Slot::Open(closing)) => {
                    open.insert(group, Slot::Busy);
                    closing
                }
                Some(Slot::Busy) | None => return Err(Error::NotOpen(group)),
            }
        };
        let reservation = Reservation { inner: &self.inner, group, becomes: None };
        closing.halt().await;
        closing.published().ended().await;
        Ok(reservation)
    }

    /// Bytes queued for the disk. A peer listener reads its next append frame only while they are within its budget.
    pub fn queued_bytes(&self) -> usize {
        self.inner.writer.queued_bytes()
    }

    /// Waits until fewer than `limit` bytes are queued for the disk.
    pub async fn below(&self, limit: usize) {
        self.inner.writer.below(limit).await;
    }

    /// The terms that the next process may resume. `None` unless all groups are closed and the store has not failed.
    pub fn resumable_terms(&self) -> Option<Terms> {
        let at_rest = self.inner.open.lock().is_empty() && self.inner.writer.closed().borrow().is_none();
        at_rest.then(|| self.inner.resumable.lock().closed.clone())
    }
}

/// Only the very first replicas of a group may found it.
fn may_found(replica: ReplicaId, founders: &[ReplicaId]) -> bool {
    founders.contains(&replica) && founders.iter().all(|founder| founder.revision() == 1)
}
