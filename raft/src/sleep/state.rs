//! The sleep state of one replica; `rules` decides when it changes.
//! Invariant: the Raft ticks are switched under the lock of the state, so an awake replica ticks unless it rests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use model::planted::{self, Bug};
use model::{GroupId, ReplicaId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::rules::{self, ClusterView, SleepAgreement, Watched};
use crate::state_machine::Raft;
use crate::types::Position;

/// A woken leader stays awake at least this long. That allows a round of heartbeats, and prevents a hot loop when a
/// follower refuses to sleep.
const AWAKE_MIN: Duration = Duration::from_millis(500);
/// The idle time after which a leader sleeps if it had no proposal in its term.
const UNUSED: Duration = Duration::from_millis(200);
/// How often a leader without a quorum sends `Wake` to the other members.
const ALARM: Duration = Duration::from_secs(1);

/// The groups that the next `check_idle` has to visit. Undisturbed sleeping replicas are not in the set.
#[derive(Default)]
pub(crate) struct NeedsCheck(Mutex<BTreeSet<GroupId>>);

impl NeedsCheck {
    fn groups(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.0.lock()
    }

    pub(crate) fn insert(&self, group: GroupId) {
        self.groups().insert(group);
    }

    /// Empties the set. The caller puts back the groups that need another check.
    pub(crate) fn take(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.groups())
    }
}

pub(crate) struct SleepState {
    group: GroupId,
    needs_check: Arc<NeedsCheck>,
    resumed: Option<Resumed>,
    /// True while a resumed leader may lack entries that its followers hold.
    doubt: watch::Sender<bool>,
    inner: Mutex<Inner>,
    /// Notified when the replica falls asleep or wakes, and when `doubt` ends.
    pub(crate) changed: Notify,
}

/// A term that the leader resumes after a clean restart.
#[derive(Clone, Copy)]
pub(crate) struct Resumed {
    /// The leader's last entry before the restart. It has the resumed term.
    pub(crate) last: Position,
}

#[derive(Default)]
struct Inner {
    state: State,
    /// The leader's last entry, and when `is_idle` first saw it.
    idle: Option<(Position, Instant)>,
    /// Whether there was a proposal in the term of that entry.
    used: bool,
    /// The time of the last proposal.
    proposed_at: Option<Instant>,
    /// The leader has slept or is new, so it has no lease: it needs a round of heartbeats before it can propose.
    stale: bool,
    woken: Option<Instant>,
    /// The last entry that has arrived from a leader.
    seen: Option<Position>,
    /// When this replica last accepted a request of a leader.
    followed_at: Option<Instant>,
    /// The replica is awake, but its ticks are off.
    rests: bool,
    alarmed: Option<Instant>,
    /// The term in which this leader began a transfer. It stays silent afterwards, so its followers must stay awake.
    transfer_term: Option<u64>,
}

#[derive(Default)]
enum State {
    #[default]
    Awake,
    /// The leader has stopped its ticks and waits for the followers to agree.
    Offering(SleepAgreement),
    Asleep(Sleep),
}

/// The result of checking a replica against the cluster view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SleepCheck {
    Awake,
    /// Asleep, and the watched nodes are unchanged.
    Asleep,
    /// A watched node has changed, but this follower's campaign delay has not passed.
    WakeLater,
    WakeNow,
}

struct Sleep {
    agreement: SleepAgreement,
    watched: Watched,
    /// When a change of a watched node was first seen.
    changed_at: Option<Instant>,
}

impl State {
    fn asleep(agreement: SleepAgreement, watched: Watched) -> Self {
        State::Asleep(Sleep { agreement, watched, changed_at: None })
    }
}

impl SleepState {
    /// Starts awake. A resumed leader may have been deposed meanwhile, so it has to reach a quorum first, as after
    /// sleep.
    pub(crate) fn new(group: GroupId, needs_check: Arc<NeedsCheck>, resumed: Option<Resumed>) -> Self {
        needs_check.insert(group);
        let inner = Mutex::new(Inner { stale: resumed.is_some(), ..Inner::default() });
        let doubt = watch::Sender::new(resumed.is_some());
        Self { group, needs_check, resumed, doubt, inner, changed: Notify::new() }
    }

    /// Whether this replica resumed `term` after a restart, without an election.
    pub(crate) fn is_resumed(&self, term: u64) -> bool {
        self.resumed.is_some_and(|resumed| resumed.last.term == term)
    }

    /// Whether this replica is a resumed leader that may lack entries which its followers hold.
    pub(crate) fn is_in_doubt(&self) -> bool {
        *self.doubt.borrow()
    }

    /// Call when the resumed leader is known to lack nothing, or has lost its leadership.
    pub(crate) fn end_doubt(&self) {
        self.doubt.send_replace(false);
        self.changed.notify_one();
    }

    /// Waits for `end_doubt`, if this replica is in doubt.
    pub(crate) async fn doubt_ended(&self) {
        // Cannot fail: `self` owns the sender.
        drop(self.doubt.subscribe().wait_for(|doubt| !doubt).await);
    }

    /// Whether a leader that resumed `term` still has to apply entries from before its restart. They may be committed.
    pub(crate) fn is_behind(&self, term: u64, applied: u64) -> bool {
        self.resumed.is_some_and(|resumed| resumed.last.term == term && applied < resumed.last.index)
    }

    pub(crate) fn is_awake(&self) -> bool {
        matches!(self.inner.lock().state, State::Awake)
    }

    /// Whether the replica is awake and can propose without reaching a quorum first.
    pub(crate) fn can_propose(&self) -> bool {
        let inner = self.inner.lock();
        matches!(inner.state, State::Awake) && !inner.stale
    }

    /// The agreement under which the replica sleeps, or which it is offering.
    pub(crate) fn agreement(&self) -> Option<SleepAgreement> {
        match &self.inner.lock().state {
            State::Awake => None,
            State::Offering(agreement) | State::Asleep(Sleep { agreement, .. }) => Some(*agreement),
        }
    }

    /// The agreement under which the replica sleeps.
    pub(crate) fn asleep(&self) -> Option<SleepAgreement> {
        match &self.inner.lock().state {
            State::Asleep(sleep) => Some(sleep.agreement),
            State::Awake | State::Offering(_) => None,
        }
    }

    /// When the replica last woke.
    pub(crate) fn woken(&self) -> Option<Instant> {
        self.inner.lock().woken
    }

    /// Starts the ticks. Returns false if the replica was awake already.
    pub(crate) fn wake(&self, raft: &Raft) -> bool {
        let mut inner = self.inner.lock();
        if matches!(inner.state, State::Awake) {
            return false;
        }
        inner.state = State::Awake;
        inner.woken = Some(Instant::now());
        inner.rests = false;
        raft.runtime_config().tick(true);
        drop(inner);
        self.needs_check.insert(self.group);
        self.changed.notify_one();
        true
    }

    /// Stops or starts the ticks of an awake replica.
    pub(crate) fn set_resting(&self, raft: &Raft, rests: bool) {
        let mut inner = self.inner.lock();
        let rests = rests || (inner.rests && planted::is(Bug::RestNeverEnds));
        if matches!(inner.state, State::Awake) && inner.rests != rests {
            inner.rests = rests;
            raft.runtime_config().tick(!rests);
        }
    }

    /// Records that openraft has accepted an append or a heartbeat.
    pub(crate) fn note_followed(&self) {
        self.inner.lock().followed_at = Some(Instant::now());
    }

    pub(crate) fn has_followed_within(&self, time: Duration) -> bool {
        self.inner.lock().followed_at.is_some_and(|at| at.elapsed() < time)
    }

    /// Records an election win. openraft refuses proposals until a quorum has also answered an append.
    pub(crate) fn note_elected(&self) {
        self.inner.lock().stale = true;
    }

    /// Records that a quorum has answered, unless the leader has fallen asleep again.
    pub(crate) fn note_quorum(&self) {
        let mut inner = self.inner.lock();
        inner.stale &= !matches!(inner.state, State::Awake);
    }

    /// Records that the leader of `term` begins a transfer.
    pub(crate) fn note_transfer(&self, term: u64) {
        self.inner.lock().transfer_term = Some(term);
    }

    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.inner.lock().transfer_term == Some(term)
    }

    /// Records a proposal, which keeps the leader awake until openraft has seen it. Returns [`Self::can_propose`].
    pub(crate) fn note_proposal(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.used = true;
        inner.proposed_at = Some(Instant::now());
        matches!(inner.state, State::Awake) && !inner.stale
    }

    /// Whether `last` has been the leader's last entry for `after`. A leader without a proposal in its term waits at
    /// most `UNUSED`, so that thousands of partitions fall asleep quickly after a failover.
    pub(crate) fn is_idle(&self, last: Position, after: Duration) -> bool {
        let mut inner = self.inner.lock();
        let since = match inner.idle {
            Some((seen, since)) if seen == last => since,
            Some((seen, _)) if seen.term == last.term => Instant::now(),
            _ => {
                inner.used = false;
                Instant::now()
            }
        };
        inner.idle = Some((last, since));
        let after = if inner.used { after } else { after.min(UNUSED) };
        let rested = inner.woken.is_none_or(|woken| woken.elapsed() >= AWAKE_MIN);
        matches!(inner.state, State::Awake) && rested && since.elapsed() >= after
    }

    /// Stops the leader's ticks before it offers the agreement. Returns false if the leader is not awake or had a
    /// recent proposal.
    pub(crate) fn begin_offer(&self, raft: &Raft, agreement: SleepAgreement) -> bool {
        let mut inner = self.inner.lock();
        let is_quiet = inner.proposed_at.is_none_or(|at| at.elapsed() >= AWAKE_MIN);
        let awake = matches!(inner.state, State::Awake) && is_quiet;
        if awake {
            inner.state = State::Offering(agreement);
            inner.stale = true;
            raft.runtime_config().tick(false);
        }
        awake
    }

    /// Puts the leader to sleep after the followers have agreed. Returns false if it woke meanwhile.
    pub(crate) fn sleep_as_leader(&self, agreement: SleepAgreement, watched: Watched) -> bool {
        let mut inner = self.inner.lock();
        let asking = matches!(inner.state, State::Offering(asked) if asked == agreement);
        if asking {
            inner.state = State::asleep(agreement, watched);
        }
        drop(inner);
        self.changed.notify_one();
        asking
    }

    /// Records the arrival of an entry, which openraft may not have processed yet.
    pub(crate) fn note_entry(&self, last: Position) {
        let mut inner = self.inner.lock();
        inner.seen = inner.seen.max(Some(last));
    }

    /// Puts a follower to sleep. Returns false if an entry beyond the agreement has arrived.
    pub(crate) fn sleep_as_follower(&self, raft: &Raft, agreement: SleepAgreement, watched: Watched) -> bool {
        let mut inner = self.inner.lock();
        if inner.seen > Some(agreement.last) {
            return false;
        }
        inner.state = State::asleep(agreement, watched);
        inner.stale = true;
        raft.runtime_config().tick(false);
        drop(inner);
        self.needs_check.insert(self.group);
        self.changed.notify_one();
        true
    }

    /// Checks whether the replica has to wake. A follower first waits for the time that `delay` returns for its leader.
    pub(crate) fn check(
        &self,
        me: ReplicaId,
        view: &ClusterView,
        delay: impl FnOnce(ReplicaId) -> Duration,
    ) -> SleepCheck {
        let mut inner = self.inner.lock();
        let State::Asleep(sleep) = &mut inner.state else { return SleepCheck::Awake };
        if !rules::must_wake(self.group, me, &sleep.agreement, &sleep.watched, view) {
            sleep.changed_at = None;
            return SleepCheck::Asleep;
        }
        let since = *sleep.changed_at.get_or_insert_with(Instant::now);
        if sleep.agreement.leader == me || since.elapsed() >= delay(sleep.agreement.leader) {
            SleepCheck::WakeNow
        } else {
            SleepCheck::WakeLater
        }
    }

    /// Whether a leader without a quorum should send `Wake` again. True at most once per `ALARM`.
    pub(crate) fn alarm_is_due(&self) -> bool {
        let mut inner = self.inner.lock();
        let due = inner.alarmed.is_none_or(|at| at.elapsed() >= ALARM);
        if due {
            inner.alarmed = Some(Instant::now());
        }
        due
    }
}
