//! The operator who takes backups amid the faults, as `flotilla backup --partial` does: of all running nodes, or of one
//! node as if the others were lost for good. Each copy that arrives goes to `checker::backup_restores`.
//! Invariant: every backup is ended on each node that it has begun on, so no log stays pinned.

mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use model::{GroupId, NodeId};
use node_archive::backup::{Backups, ChosenReplica, NodeCut};
use node_cluster::access::Caller;
use parking_lot::Mutex;
use raft::backup::Frame;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::checker::backup_restores::{BackupRestores, CopySource, GroupCopy};
use crate::checker::committed_stays::CommittedStays;
use crate::cluster::{State, View};
use crate::disk::Disks;
use crate::history::History;
use crate::history::transactions::Reader;
use crate::plan::{BEGIN_MS, heal_time};
use transactions::RestoredTransactions;

/// The first backup meets no fault, so every run restores something.
const FIRST_BACKUP: Duration = Duration::from_millis(BEGIN_MS - 1_000);
/// Between two backups.
const INTERVAL_MS: std::ops::Range<u64> = 500..3_000;
/// Longer than a step of the world, so that all nodes pause before any resumes.
const PAUSE_LENGTH: Duration = Duration::from_millis(3);

/// What each node is doing for a backup.
type Calls<T> = BTreeMap<NodeId, JoinHandle<T>>;

enum Step {
    Waiting { until: Duration },
    Cutting(Calls<Option<NodeCut>>),
    Copying(Calls<Vec<GroupCopy>>),
}

/// The pauses of one backup. The command waits for all nodes before it resumes any, but here each goes on by itself.
#[derive(Default)]
struct Pauses {
    began: Duration,
    has_one_ended: bool,
    /// A node has paused after another has resumed, so the copies show no single moment.
    are_staggered: bool,
}

pub struct Archivist {
    rng: SmallRng,
    /// The id of the last backup.
    id: u64,
    step: Step,
    pauses: Arc<Mutex<Pauses>>,
    checker: BackupRestores,
}

impl Archivist {
    pub fn new(seed: u64) -> Self {
        let step = Step::Waiting { until: FIRST_BACKUP };
        let rng = SmallRng::seed_from_u64(seed);
        Self { rng, id: 0, step, pauses: Arc::default(), checker: BackupRestores::default() }
    }

    /// Takes the next step of a backup, once all nodes have finished the last one or died.
    pub fn act(&mut self, at: Duration, views: &[View], disks: &Disks, log: &CommittedStays, history: &mut History) {
        match &mut self.step {
            Step::Waiting { until } if *until <= at && at < heal_time() => {
                self.id += 1;
                let id = self.id;
                let reached = self.reach(views, history);
                self.checker = BackupRestores::begin(views, disks, log);
                let pauses = Arc::new(Mutex::new(Pauses { began: at, ..Pauses::default() }));
                self.pauses = pauses.clone();
                let calls =
                    reached.into_iter().filter_map(|view| call(view, |backups| cut(backups, id, pauses.clone())));
                self.step = Step::Cutting(calls.collect());
            }
            Step::Waiting { .. } => {}
            Step::Cutting(calls) => {
                let Some(cuts) = results(calls) else { return };
                let cuts: BTreeMap<_, _> = cuts.into_iter().filter_map(|(node, cut)| Some((node, cut?))).collect();
                self.step = Step::Copying(begin_copies(views, &cuts, self.id));
            }
            Step::Copying(calls) => {
                let Some(copies) = results(calls) else { return };
                let restored = restore_copies(at, copies.into_values().flatten(), &self.checker, views, log, history);
                let Pauses { began, are_staggered, .. } = *self.pauses.lock();
                if !are_staggered {
                    restored.read(at, Reader::Backup(began), history);
                }
                self.step = Step::Waiting { until: at + Duration::from_millis(self.rng.random_range(INTERVAL_MS)) };
            }
        }
    }

    /// The nodes of the next backup. A node that is not ready, as after its start, makes the hardest last survivor.
    fn reach<'a>(&mut self, views: &'a [View], history: &mut History) -> Vec<&'a View> {
        let running: Vec<&View> =
            views.iter().filter(|view| view.state == State::Up && view.handles.is_some()).collect();
        if self.rng.random_bool(0.5) {
            return running;
        }

        let unready: Vec<&View> = running.iter().copied().filter(|view| !view.is_ready()).collect();
        if let Some(&survivor) = unready.choose(&mut self.rng) {
            history.count("backup of a last node that is not ready");
            return vec![survivor];
        }
        running.choose(&mut self.rng).copied().into_iter().collect()
    }
}

/// Restores and checks each copy. Returns what they hold of the transactions.
pub fn restore_copies(
    at: Duration,
    copies: impl IntoIterator<Item = GroupCopy>,
    checker: &BackupRestores,
    views: &[View],
    log: &CommittedStays,
    history: &mut History,
) -> RestoredTransactions {
    let mut restored = RestoredTransactions::default();
    for copy in copies {
        match checker.restore(at, &copy, log, history) {
            Some(shard) => restored.add_shard(&copy, shard, history),
            None => restored.add_log(copy, views),
        }
    }
    restored
}

/// Spawns `work` in a node's process, if the node has one.
fn call<T, F>(view: &View, work: impl FnOnce(Backups) -> F) -> Option<(NodeId, JoinHandle<T>)>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let backups = view.handles.as_ref()?.backups.clone();
    Some((NodeId(view.node), view.runtime.as_ref()?.spawn(work(backups))))
}

/// `None` while a node still works. A node that has died has no result.
fn results<T>(calls: &mut Calls<T>) -> Option<BTreeMap<NodeId, T>> {
    if !calls.values().all(JoinHandle::is_finished) {
        return None;
    }
    Some(calls.iter_mut().filter_map(|(node, call)| Some((*node, call.now_or_never()?.ok()?))).collect())
}

async fn cut(backups: Backups, id: u64, pauses: Arc<Mutex<Pauses>>) -> Option<NodeCut> {
    backups.pause(&Caller::owner(), id).await.ok()?;
    let is_late = pauses.lock().has_one_ended;
    pauses.lock().are_staggered |= is_late;

    sleep(PAUSE_LENGTH).await;
    pauses.lock().has_one_ended = true;
    backups.resume(id).await.ok()
}

fn begin_copies(views: &[View], cuts: &BTreeMap<NodeId, NodeCut>, id: u64) -> Calls<Vec<GroupCopy>> {
    let groups: BTreeSet<GroupId> = cuts.values().flat_map(|cut| cut.replicas.keys().copied()).collect();
    let mut shares: BTreeMap<NodeId, BTreeMap<GroupId, ChosenReplica>> = BTreeMap::new();
    for group in groups {
        let Some(chosen) = ChosenReplica::among(cuts, group) else { continue };
        // A node tells no end of a log that it has failed to read, which counts as any failed read does.
        if chosen.is_whole || cuts[&chosen.node].replicas[&group].log_end.is_some() {
            shares.entry(chosen.node).or_default().insert(group, chosen);
        }
    }

    let begin = |view: &View| {
        let share = shares.remove(&NodeId(view.node)).unwrap_or_default();
        call(view, |backups| copy_share(backups, id, share))
    };
    views.iter().filter(|view| cuts.contains_key(&NodeId(view.node))).filter_map(begin).collect()
}

/// Reads a node's share of the groups, and ends the backup there. A fault may cost any of the copies.
async fn copy_share(backups: Backups, id: u64, share: BTreeMap<GroupId, ChosenReplica>) -> Vec<GroupCopy> {
    let mut copies = Vec::new();
    for (group, source) in share {
        if let Some(bytes) = read(&backups, id, group, source).await {
            copies.push(GroupCopy { group, source: CopySource::Replica(source), bytes });
        }
    }
    backups.end(id);
    copies
}

async fn read(backups: &Backups, id: u64, group: GroupId, source: ChosenReplica) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut next = source.indexes.first;
    while next <= source.indexes.last {
        let piece = backups.read(&Caller::owner(), id, group, next).await.ok()?;
        assert!(!piece.is_empty(), "the copy of group {group} ends before entry {next}");
        let mut rest = &piece[..];
        while let Some(frame) = Frame::read(&mut rest).expect("a node gives whole frames") {
            next = frame.index + 1;
        }
        bytes.extend_from_slice(&piece);
    }
    Some(bytes)
}
