//! Reports the state of a replica: `Status` is published when the role changes, `Metrics` and `Mark` are read on
//! demand.
//! Invariant: a leader reports lost quorum contact within a tick after two election timeouts.
//! The watching task also starts the snapshots that are due. It must never wake for every entry.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use model::{GroupId, NodeId, ReplicaId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::published::Published;
use crate::roles::RoleChanges;
use crate::settings::{ELECTION_MAX, QUORUM_CONTACT};
use crate::sleep::rules::{LogStatus, Member, SleepAgreement};
use crate::sleep::state::SleepState;
use crate::state_machine::Raft;
use crate::types::{Ballot, LogId, Position, SMALL_BYTES_MAX, TypeConfig};

/// How long a purge waits for openraft to adopt the checkpoint as its snapshot.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(5);
/// How often a leader without quorum contact checks whether the quorum is back.
const CONTACT_TICK: Duration = Duration::from_millis(100);
/// The time allowed for a proposal to reach openraft's core.
const PROPOSAL_WAY: Duration = Duration::from_millis(100);

type RaftMetrics = openraft::RaftMetrics<TypeConfig>;

/// The role of this replica and the members of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The current Raft term: the leader epoch.
    pub term: u64,
    pub is_leader: bool,
    /// On a leader: whether a quorum answered within two election timeouts. If not, clients get NOT_LEADER.
    pub quorum_contact: bool,
    /// How often this replica has ceased to lead since it was opened, also within one term.
    pub breaks: u64,
    pub voters: BTreeSet<ReplicaId>,
    pub learners: BTreeSet<ReplicaId>,
    /// Why the group has stopped; it acknowledges nothing any more.
    pub stopped: Option<String>,
}

impl Status {
    /// Whether this replica may serve clients as the leader.
    pub fn leads(&self) -> bool {
        self.is_leader && self.quorum_contact && self.stopped.is_none()
    }
}

/// The log positions of a group, as this replica sees them. Numbers are Raft indexes; `None` is before the first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    pub status: Status,
    /// Last entry in the log, durable or not.
    pub last: Option<u64>,
    /// Last entry known to be on a majority.
    pub committed: Option<u64>,
    /// Last entry applied to the machine.
    pub applied: Option<u64>,
    /// Last entry of the snapshot.
    pub snapshot: Option<u64>,
    /// Last entry removed from the log's start.
    pub purged: Option<u64>,
    /// On a leader: the match index of each replica.
    pub matched: BTreeMap<ReplicaId, Option<u64>>,
    /// On a leader: the time since each replica last answered; `None` if it never did.
    pub heard_ago: BTreeMap<ReplicaId, Option<Duration>>,
    /// On a leader: the time since a quorum last answered.
    pub quorum_acked_ago: Option<Duration>,
    /// One set, or two in a joint configuration.
    pub voter_sets: Vec<BTreeSet<ReplicaId>>,
}

/// A summary of a replica's state, cheap enough to read every millisecond. [`Metrics`] has the details.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// The current Raft term.
    pub term: u64,
    pub is_leader: bool,
    /// The leader, as far as this replica knows.
    pub leader: Option<ReplicaId>,
    /// Last entry known to be on a majority.
    pub committed: Option<u64>,
    /// Last entry applied to the machine.
    pub applied: Option<u64>,
    /// On a follower: the first commit index that the current leader has reported since this replica was opened. It
    /// covers all entries that were committed before, whereas `committed` never exceeds the replica's own log.
    pub catch_up_goal: Option<u64>,
    /// Entry that holds the members in force, committed or not.
    pub members: Option<u64>,
    pub stopped: bool,
    /// While the replica sleeps: the leader and term of its sleep agreement.
    pub asleep: Option<(ReplicaId, u64)>,
}

pub(crate) fn mark(raft: &Raft) -> Mark {
    let receiver = raft.metrics();
    let metrics = receiver.borrow_watched();
    Mark {
        term: metrics.current_term,
        is_leader: metrics.state == ServerState::Leader,
        leader: metrics.current_leader,
        committed: metrics.local_committed.as_ref().map(|id| id.index),
        applied: metrics.last_applied.as_ref().map(|id| id.index),
        members: metrics.membership_config.log_id().as_ref().map(|id| id.index),
        stopped: metrics.running_state.is_err(),
        asleep: None,
        catch_up_goal: None,
    }
}

/// The replica's log status and, on a leader, the progress of the other members. The status names no leader during a
/// membership change, which keeps the group awake.
pub(crate) fn log_status(raft: &Raft) -> (LogStatus, Vec<Member>) {
    let receiver = raft.metrics();
    let metrics = receiver.borrow_watched();
    let membership = metrics.membership_config.membership();
    let settled = membership.get_joint_config().len() == 1
        && metrics.membership_config.log_id().as_ref() <= metrics.local_committed.as_ref();
    let running = metrics.running_state.is_ok() && settled;
    let position = |id: &Option<LogId>| id.as_ref().map(Position::from);
    let log_status = LogStatus {
        term: metrics.current_term,
        leader: metrics.current_leader.filter(|_| running),
        last: metrics.last_log_index,
        committed: position(&metrics.local_committed),
        applied: position(&metrics.last_applied),
    };
    let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id);
    let votes = |id: &ReplicaId| membership.voter_ids().any(|voter| voter == *id);
    let members = others.map(|(id, at)| Member { replica: *id, votes: votes(id), matched: position(at) });
    (log_status, members.collect())
}

/// Decodes the term in a [`storage::RowKind::Vote`] row. The simulation inspects disks with it.
///
/// # Errors
/// Not a vote.
pub fn voted_term(row: &[u8]) -> Result<u64, storage::Error> {
    storage::codec::decode::<Ballot>(row, SMALL_BYTES_MAX).map(|ballot| ballot.term)
}

/// Decodes the last purged index in a [`storage::RowKind::Purged`] row. The simulation inspects disks with it.
///
/// # Errors
/// Not a purge mark.
pub fn purged_index(row: &[u8]) -> Result<u64, storage::Error> {
    storage::codec::decode::<Position>(row, SMALL_BYTES_MAX).map(|position| position.index)
}

pub(crate) fn has_lease(raft: &Raft) -> bool {
    let receiver = raft.metrics();
    let metrics = receiver.borrow_watched();
    let is_alone = metrics.membership_config.membership().voter_ids().count() <= 1;
    is_alone || acked_ago(&metrics).is_some_and(|ago| ago + PROPOSAL_WAY < ELECTION_MAX)
}

fn acked_ago(metrics: &RaftMetrics) -> Option<Duration> {
    metrics.last_quorum_acked.map(|at| at.elapsed())
}

fn status(metrics: &RaftMetrics, contact: bool) -> Status {
    let membership = metrics.membership_config.membership();
    Status {
        leader: metrics.current_leader.map(ReplicaId::node),
        term: metrics.current_term,
        is_leader: metrics.state == ServerState::Leader,
        quorum_contact: contact,
        breaks: 0,
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        stopped: metrics.running_state.as_ref().err().map(ToString::to_string),
    }
}

/// Takes role and members from the server metrics, which wake `watch`. openraft publishes the full metrics later, so
/// they may still be stale, and their update does not wake `watch`.
fn take_role(now: &mut Status, raft: &Raft) {
    let receiver = raft.server_metrics();
    let roles = receiver.borrow_watched();
    let membership = roles.membership_config.membership();
    now.leader = roles.current_leader.map(ReplicaId::node);
    now.term = now.term.max(roles.vote.leader_id.term);
    now.is_leader = roles.state == ServerState::Leader;
    now.voters = membership.voter_ids().collect();
    now.learners = membership.non_write_voter_ids().collect();
}

pub(crate) fn metrics(raft: &Raft, known: Status) -> Metrics {
    let receiver = raft.metrics();
    let metrics = receiver.borrow_watched();
    let heard = metrics.heartbeat.iter().flatten();
    let index = |id: &Option<crate::types::LogId>| id.as_ref().map(|id| id.index);
    Metrics {
        status: Status { breaks: known.breaks, ..status(&metrics, known.quorum_contact) },
        last: metrics.last_log_index,
        committed: index(&metrics.local_committed),
        applied: index(&metrics.last_applied),
        snapshot: index(&metrics.snapshot),
        purged: index(&metrics.purged),
        matched: metrics.replication.iter().flatten().map(|(id, log_id)| (*id, index(log_id))).collect(),
        heard_ago: heard.map(|(id, at)| (*id, at.as_ref().map(|at| at.elapsed()))).collect(),
        quorum_acked_ago: acked_ago(&metrics),
        voter_sets: metrics.membership_config.membership().get_joint_config().clone(),
    }
}

/// Keeps a group's status current until the group ends or one of its tasks panics, and then publishes the reason.
pub(crate) async fn watch(
    group: GroupId,
    raft: Raft,
    roles: RoleChanges,
    published: Arc<Published>,
    sleep_state: Arc<SleepState>,
    sender: watch::Sender<Status>,
) {
    let following = AssertUnwindSafe(follow(group, &raft, roles, &published, &sleep_state, &sender)).catch_unwind();
    let has_panicked = tokio::select! {
        biased;
        () = published.tasks.panicked() => true,
        followed = following => followed.is_err(),
    };
    sleep_state.wake(&raft);

    let end = raft.metrics().borrow_watched().running_state.clone();
    let why = match (published.quarantine_reason(), end) {
        (Some(verdict), _) => format!("quarantined: {verdict}"),
        (None, Err(fatal)) => fatal.to_string(),
        (None, Ok(())) if has_panicked => "one of the replica's tasks panicked".to_owned(),
        (None, Ok(())) => "closed".to_owned(),
    };
    sender.send_modify(|status| {
        status.is_leader = false;
        status.leader = None;
        status.quorum_contact = false;
        status.stopped = Some(why);
    });
}

/// Publishes each change of the status, and asks for the snapshots that are due, until the group ends.
async fn follow(
    group: GroupId,
    raft: &Raft,
    mut roles: RoleChanges,
    published: &Arc<Published>,
    sleep_state: &SleepState,
    sender: &watch::Sender<Status>,
) {
    let mut led_since = None;
    loop {
        let (mut now, next) = current_status(raft, sleep_state, &mut led_since);
        let still_holds =
            |agreement: SleepAgreement| (agreement.term, Some(agreement.leader.node())) == (now.term, now.leader);
        if sleep_state.agreement().is_some_and(|agreement| !still_holds(agreement)) {
            sleep_state.wake(raft);
        }
        let follows_leader = now.leader.is_some() && !now.is_leader;
        sender.send_if_modified(|status| {
            now.breaks = status.breaks + u64::from(status.leads() && !now.leads());
            let changed = *status != now;
            if now.is_leader && !status.is_leader && !group.is_partition() {
                tracing::info!(%group, term = now.term, "this node is now the controller leader");
            }
            *status = now;
            changed
        });
        tokio::select! {
            biased;
            changed = roles.next(follows_leader) => if changed.is_err() { break },
            () = published.snapshot_due.notified() => {
                published.tasks.spawn(snapshot_and_purge(group, raft.clone(), published.clone()));
            }
            () = sleep_state.changed.notified() => {}
            () = sleep_until(next) => {}
        }
    }
}

/// Takes the snapshot that is due. A partition's log is then purged up to it, never before.
async fn snapshot_and_purge(group: GroupId, raft: Raft, published: Arc<Published>) {
    snapshot_and_purge_to(group, &raft, &published, published.purge_target(None)).await;
}

/// Takes a snapshot, and purges the log up to `target` once the snapshot covers that entry.
pub(crate) async fn snapshot_and_purge_to(group: GroupId, raft: &Raft, published: &Published, target: Option<u64>) {
    // The group has stopped; its checkpoint and its log stay.
    if raft.trigger().snapshot().await.is_err() {
        return;
    }
    let Some(target) = target else { return };
    let has = |metrics: &openraft::RaftMetrics<_>| metrics.snapshot.as_ref().is_some_and(|last| last.index >= target);
    match raft.wait(Some(SNAPSHOT_WAIT)).metrics(has, "the checkpoint is the snapshot").await {
        Ok(_) => {
            if raft.trigger().purge_log(target).await.is_ok() {
                published.purges_to(target);
            }
        }
        Err(error) => tracing::info!(%group, %error, "the log is not purged yet"),
    }
}

/// The current status, and when a leader has to check its quorum contact again.
fn current_status(
    raft: &Raft,
    sleep_state: &SleepState,
    led_since: &mut Option<(u64, Instant)>,
) -> (Status, Option<Instant>) {
    let receiver = raft.metrics();
    let metrics = receiver.borrow_watched();
    let mut now = status(&metrics, true);
    take_role(&mut now, raft);
    if !now.is_leader {
        *led_since = None;
        now.quorum_contact = now.leader.is_some();
        return (now, None);
    }
    let since = match *led_since {
        Some((term, since)) if term == now.term => since,
        _ => {
            sleep_state.note_elected();
            Instant::now()
        }
    };
    *led_since = Some((now.term, since));
    // While the leader sleeps, the heartbeats between nodes show whether it has a quorum.
    if now.voters.len() <= 1 || sleep_state.agreement().is_some() {
        return (now, None);
    }
    let since = sleep_state.woken().map_or(since, |woken| since.max(woken));
    // Winning an election counts as quorum contact.
    let silent = acked_ago(&metrics).map_or(since.elapsed(), |ago| ago.min(since.elapsed()));
    let left = QUORUM_CONTACT.saturating_sub(silent);
    now.quorum_contact = left > Duration::ZERO;
    (now, Some(Instant::now() + left.max(CONTACT_TICK)))
}

async fn sleep_until(when: Option<Instant>) {
    match when {
        Some(when) => tokio::time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}
