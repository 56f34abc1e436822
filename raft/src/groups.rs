//! Hosts all Raft groups of one node: opens, closes and destroys their replicas. Owns the `storage::Writer`.
//! Invariants: a group is open at most once; only replicas of revision 1 found a group, and only on an unused log.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use model::planted::{self, Bug};
use model::{GroupId, NodeId, ReplicaId};
use openraft::raft::{AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use storage::{Reader, Writer};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};

use crate::log_store::{LogStore, failed, settled};
use crate::network::Network;
use crate::published::Published;
use crate::quiesce::ClusterView;
use crate::settings;
use crate::sleep_state::{NeedsCheck, Resumed, SleepState};
use crate::snapshot;
use crate::state_machine::StateMachine;
use crate::throttle::Throttle;
use crate::types::{Ballot, LogId, Position, Raft, Snapshot};
use crate::window::Windows;
use crate::wire::{Answer, Call, Candidacy, Refusal, Request};
use crate::{Error, Frame, Group, Kind, Options, Terms, Transport, owner, quarantine};

/// How long a restarted follower waits for its leader to resume. Nodes that start together open thousands of groups in
/// the same order, but not at the same time.
const RESUME_WAIT: Duration = Duration::from_secs(2);

/// The groups of one node. Clones share them.
#[derive(Clone)]
pub struct Groups {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    writer: Writer,
    reader: Reader,
    transport: Arc<dyn Transport>,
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
        let mut open = self.inner.open();
        match self.becomes.take() {
            Some(group) => drop(open.insert(self.group, Slot::Open(group))),
            None => drop(open.remove(&self.group)),
        }
    }
}

impl Inner {
    fn open(&self) -> MutexGuard<'_, BTreeMap<GroupId, Slot>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn resumable(&self) -> MutexGuard<'_, ResumableTerms> {
        self.resumable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// After a clean shutdown a leader may resume its term without an election, once. After a crash it must not: its
    /// disk may lack entries that followers already have, and it would write different ones at the same index. The
    /// stored vote does not suffice as proof, since it outlasts a crash followed by a clean shutdown.
    /// Returns the term to resume, and whether to wait for another node that may resume.
    fn resumes(&self, group: GroupId, kind: Kind, me: ReplicaId, log: &LogStore) -> (Option<u64>, bool) {
        let mut led = self.resumable();
        let (is_first, closed) = (led.begun.insert(group), led.closed.remove(&group));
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

impl Groups {
    /// Hosts groups on one store and one transport.
    pub fn new(options: Options, writer: Writer, reader: Reader, transport: Arc<dyn Transport>) -> Self {
        let throttle = Arc::new(Throttle::new(options.catch_up_bytes_per_second));
        let led = ResumableTerms { closed: options.resumes.clone().unwrap_or_default(), ..ResumableTerms::default() };
        let inner = Inner {
            options,
            writer,
            reader,
            transport,
            throttle,
            windows: Arc::default(),
            open: Mutex::default(),
            view: RwLock::default(),
            needs_check: Arc::default(),
            woken: Mutex::default(),
            resumable: Mutex::new(led),
        };
        Groups { inner: Arc::new(inner) }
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
    pub async fn open(
        &self,
        group: GroupId,
        kind: Kind,
        replica: ReplicaId,
        founders: Option<Vec<ReplicaId>>,
    ) -> Result<Group, Error> {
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
        let log = LogStore::open(group, writer.clone(), reader.clone()).map_err(quarantined)?;
        let stores = (writer.clone(), reader.clone());
        let machine = StateMachine::open(group, kind, stores, options.effects.clone()).map_err(quarantined)?;
        let published = machine.published();
        let last = log.last().map_err(quarantined)?;
        if published.last() > last {
            let reason = format!("applied {:?} is beyond the last entry {last:?}", published.last());
            return Err(Error::Quarantined { group, reason });
        }
        let uncovered = published.with_checkpoints(|_, checkpoints| log.purged() > checkpoints.base()).unwrap_or(false);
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
        let network = self.network((group, replica), &published, &sleep_state);
        let raft = Raft::new(replica, config, network, log, machine).await.map_err(|error| stopped(&error))?;
        if waits {
            expect_leader(&raft);
        }
        if campaigns && let Err(error) = raft.initialize(founders.into_iter().collect::<BTreeSet<_>>()).await {
            tracing::info!(%group, %error, "the group is founded already");
        }
        let stores = (writer.clone(), reader.clone());
        let opened = Group::new((group, kind, replica), raft, stores, (published, sleep_state));
        if let Some(resumed) = resumed {
            tokio::spawn(self.clone().resume(opened.clone(), resumed));
        }
        reservation.becomes = Some(opened.clone());
        Ok(opened)
    }

    fn network(
        &self,
        (group, replica): (GroupId, ReplicaId),
        published: &Arc<Published>,
        sleep_state: &Arc<SleepState>,
    ) -> Network {
        let (transport, throttle) = (self.inner.transport.clone(), self.inner.throttle.clone());
        let (published, sleep_state, windows) = (published.clone(), sleep_state.clone(), self.inner.windows.clone());
        Network { transport, group, replica, published, sleep_state, throttle, windows }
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
        let mut open = self.inner.open();
        if open.contains_key(&group) {
            return Err(Error::AlreadyOpen(group));
        }
        open.insert(group, Slot::Busy);
        Ok(Reservation { inner: &self.inner, group, becomes: None })
    }

    /// The group, if it is open here.
    pub fn get(&self, group: GroupId) -> Option<Group> {
        match self.inner.open().get(&group) {
            Some(Slot::Open(group)) => Some(group.clone()),
            Some(Slot::Busy) | None => None,
        }
    }

    /// Every open group, by id.
    pub fn all(&self) -> Vec<Group> {
        let open = self.inner.open();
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
    pub async fn close(&self, group: GroupId) -> Result<(), Error> {
        let mark = self.get(group).filter(|open| open.kind() == Kind::Partition).map(|open| open.mark());
        let _reservation = self.shut_down(group).await?;
        self.settled(group).await?;
        let led = mark.filter(|mark| mark.is_leader && !mark.stopped);
        self.inner.resumable().closed.extend(led.map(|mark| (group, mark.term)));
        Ok(())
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
    pub async fn destroy(&self, group: GroupId, replica: ReplicaId) -> Result<(), Error> {
        if self.get(group).is_some_and(|open| open.replica().revision() > replica.revision()) {
            return Ok(());
        }
        let _reservation = match self.shut_down(group).await {
            Err(Error::NotOpen(_)) => self.reserve(group)?,
            other => other?,
        };
        self.settled(group).await?;
        self.inner.resumable().forget(group);
        owner::destroy(&self.inner.writer, &self.inner.reader, group, replica).await
    }

    async fn shut_down(&self, group: GroupId) -> Result<Reservation<'_>, Error> {
        let closing = {
            let mut open = self.inner.open();
            match open.get(&group).cloned() {
                Some(Slot::Open(closing)) => {
                    open.insert(group, Slot::Busy);
                    closing
                }
                Some(Slot::Busy) | None => return Err(Error::NotOpen(group)),
            }
        };
        let reservation = Reservation { inner: &self.inner, group, becomes: None };
        if let Err(error) = closing.raft().shutdown().await {
            tracing::warn!(%group, %error, "a raft group ended in a panic");
        }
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

    /// Answers a peer's request. The request is queued for its group during the call, before the future is polled, so
    /// call this in the order of arrival.
    ///
    /// # Errors
    /// `BadFrame`: close the connection.
    pub fn handle(&self, from: NodeId, group: GroupId, frame: Frame) -> BoxFuture<'static, Result<Frame, Error>> {
        let bad = |reason: String| futures::future::ready(Err(Error::BadFrame { from, reason })).boxed();
        let request = match Request::from_frame(&frame) {
            Ok(request) if request.from.node() == from => request,
            Ok(request) => return bad(format!("it speaks for replica {}", request.from)),
            Err(error) => return bad(error.to_string()),
        };
        let Some(open) = self.get(group) else { return refuse(Refusal::NotOpen) };
        if open.replica() != request.to {
            return refuse(Refusal::OtherReplica(open.replica()));
        }
        if open.quarantined().is_some() {
            return refuse(Refusal::Stopped);
        }
        if let Call::Append(head) = &request.call
            && let Some(difference) = open.published().compare(head.digest)
        {
            open.quarantine(&difference);
            return refuse(Refusal::Stopped);
        }
        if let Err(refusal) = self.wake_on_request(&open, request.from, &request.call) {
            return refuse(refusal);
        }
        let raft = open.raft().clone();
        match request.call {
            Call::Append(head) => match head.into_raft(frame.joined()) {
                Ok(append) => started(async move {
                    answer(raft.append_entries(append).await.map(|response| match response {
                        AppendEntriesResponse::Success => Answer::Appended,
                        AppendEntriesResponse::Conflict => Answer::Conflict,
                        AppendEntriesResponse::HigherVote(vote) => Answer::HigherVote(Ballot::from(&vote)),
                        AppendEntriesResponse::PartialSuccess(_) => {
                            Answer::Refused(Refusal::Malformed("partly appended".to_owned()))
                        }
                    }))
                }),
                Err(error) => bad(error.to_string()),
            },
            Call::Vote(Candidacy { candidate: vote, last, .. }) if planted::is(Bug::VotesUnkept) => {
                futures::future::ready(Ok(Answer::Vote { vote, granted: true, last }.to_frame())).boxed()
            }
            Call::Vote(candidacy) => {
                started(async move { answer(raft.vote(VoteRequest::from(candidacy)).await.map(Answer::from)) })
            }
            Call::PreVote(candidacy) => {
                let view = self.view();
                started(async move {
                    open.forget_leases(&view.ended).await?;
                    answer(raft.pre_vote(VoteRequest::from(candidacy)).await.map(Answer::from))
                })
            }
            Call::Transfer { leader, target, last } => started(async move {
                let request = TransferLeaderRequest::new(leader.into(), target, last.map(LogId::from));
                answer(raft.handle_transfer_leader(request).await.map(|taken| match taken {
                    Ok(()) => Answer::Transferred,
                    Err(error) => Answer::NotTransferred(error.to_string()),
                }))
            }),
            Call::Snapshot { leader, last, members } => match snapshot::meta(last, &members) {
                Ok(meta) => started(async move {
                    let snapshot = Snapshot { meta, snapshot: frame.joined() };
                    let installed = open.installer().install(raft, leader.into(), snapshot).await;
                    answer(installed.map(|vote| Answer::Snapshot(Ballot::from(&vote))))
                }),
                Err(error) => bad(error.to_string()),
            },
            Call::Sleep(agreement) => answered(self.accept_sleep(&open, request.from, agreement)),
            Call::Wake => answered(Answer::Awake(String::new())),
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.inner.options
    }

    pub(crate) fn transport(&self) -> &dyn Transport {
        &*self.inner.transport
    }

    pub(crate) fn needs_check(&self) -> &NeedsCheck {
        &self.inner.needs_check
    }

    /// The partitions that a change of the cluster view woke recently, and when.
    pub(crate) fn woken(&self) -> MutexGuard<'_, BTreeMap<GroupId, Instant>> {
        self.inner.woken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The terms that the next process may resume. `None` unless all groups are closed and the store has not failed.
    pub fn resumable_terms(&self) -> Option<Terms> {
        let at_rest = self.inner.open().is_empty() && self.inner.writer.closed().borrow().is_none();
        at_rest.then(|| self.inner.resumable().closed.clone())
    }

    /// The open partitions.
    pub(crate) fn partitions(&self) -> BTreeSet<GroupId> {
        self.inner.open().keys().copied().filter(|group| group.is_partition()).collect()
    }

    pub(crate) fn partition_count(&self) -> usize {
        // This runs often, so count the few groups that are not partitions.
        let open = self.inner.open();
        open.len() - open.range(..GroupId::FIRST_PARTITION).count()
    }

    /// Whether a group is open, or opens or closes.
    pub(crate) fn is_reserved(&self, group: GroupId) -> bool {
        self.inner.open().contains_key(&group)
    }

    /// The view that `check_idle` received last.
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.inner.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stores the view. Returns it, and whether it has changed.
    pub(crate) fn update_view(&self, now: ClusterView) -> (Arc<ClusterView>, bool) {
        let mut view = self.inner.view.write().unwrap_or_else(PoisonError::into_inner);
        let changed = **view != now;
        if changed {
            *view = Arc::new(now);
        }
        (view.clone(), changed)
    }
}

/// Suspends timed elections for `RESUME_WAIT`, so that the leader can resume its term. [`Group::elect`] still works.
fn expect_leader(raft: &Raft) {
    raft.runtime_config().elect(false);
    let raft = raft.clone();
    tokio::spawn(async move {
        sleep(RESUME_WAIT).await;
        raft.runtime_config().elect(true);
    });
}

/// Only the very first replicas of a group may found it.
fn may_found(replica: ReplicaId, founders: &[ReplicaId]) -> bool {
    founders.contains(&replica) && founders.iter().all(|founder| founder.revision() == 1)
}

fn refuse(refusal: Refusal) -> BoxFuture<'static, Result<Frame, Error>> {
    answered(Answer::Refused(refusal))
}

fn answered(answer: Answer) -> BoxFuture<'static, Result<Frame, Error>> {
    futures::future::ready(Ok(answer.to_frame())).boxed()
}

fn answer<E: std::fmt::Display>(result: Result<Answer, E>) -> Result<Frame, Error> {
    let answer = result.unwrap_or_else(|error| {
        tracing::debug!(%error, "a group that has stopped was asked");
        Answer::Refused(Refusal::Stopped)
    });
    Ok(answer.to_frame())
}

/// Polls the future once at once, because openraft queues a request on the first poll.
fn started<F>(future: F) -> BoxFuture<'static, Result<Frame, Error>>
where
    F: Future<Output = Result<Frame, Error>> + Send + 'static,
{
    let mut future = Box::pin(unconstrained(future));
    match (&mut future).now_or_never() {
        Some(ready) => futures::future::ready(ready).boxed(),
        None => future,
    }
}
