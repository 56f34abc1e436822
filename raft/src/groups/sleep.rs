//! Puts the idle partitions of a node to sleep and wakes them.
//! A sleeping replica wakes on an entry, a request of an awake leader, or a vote request after its leader is gone.
//! Invariant: a sleeping replica that rejects a vote wakes its leader, whose heartbeats end the campaign.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::planted::{self, Bug};
use model::{GroupId, ReplicaId};
use parking_lot::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::RaftGroups;
use crate::settings::RPC_DEADLINE;
use crate::sleep::rules::{self, ClusterView, Member, SleepAgreement, Watched};
use crate::sleep::state::SleepCheck;
use crate::wire::{Answer, Append, Call, Rejection, Request};
use crate::{Group, Kind, Lane};

/// The leader's pause between stopping its timers and offering sleep. A heartbeat still in flight would wake a follower
/// again.
const SETTLE: Duration = Duration::from_millis(50);
/// The leader wakes unless all live members agree within this time. Together with `SETTLE` and one heartbeat interval
/// it is shorter than the time after which a follower campaigns: a lease plus an election timeout.
const ASK_DEADLINE: Duration = Duration::from_millis(400);
/// How many partitions a change of the cluster view may keep awake at once. Thousands would delay the heartbeats
/// between nodes, which would wake all partitions again, without end.
const WOKEN_MAX: usize = 512;
/// After this time a woken partition stops counting towards `WOKEN_MAX`: it is awake for another reason.
const WOKEN: Duration = Duration::from_secs(5);

impl RaftGroups {
    /// Checks which idle partitions can stop their Raft timers and which must start them again, given the latest
    /// heartbeats. Call it every 50 ms; while the view is unchanged, sleeping partitions cost nothing. Returns the
    /// number of sleeping partitions.
    pub fn check_idle(&self, view: ClusterView) -> usize {
        let (view, changed) = self.update_view(view);
        let Some(after) = self.inner.options.quiesce_after else { return 0 };
        let needs_check = self.inner.needs_check.take();
        let to_check = if changed { self.partitions() } else { needs_check };
        let mut asleep = self.partition_count();
        let mut woken = self.woken();
        woken.retain(|_, at| at.elapsed() < WOKEN);
        for id in to_check {
            let Some(group) = self.get(id) else {
                // The group is opening, closing or gone.
                if self.is_reserved(id) {
                    self.inner.needs_check.insert(id);
                }
                continue;
            };
            let delay =
                |leader| rules::campaign_delay(group.id(), group.replica(), leader, &group.status().borrow().voters);
            match group.sleep_state().check(group.replica(), &view, delay) {
                // Only partitions sleep: timers also write to a coordinator's log.
                _ if group.kind() != Kind::Partition => {}
                SleepCheck::Asleep => {
                    woken.remove(&id);
                    continue;
                }
                SleepCheck::Awake => self.check_awake(&group, after, &view),
                SleepCheck::WakeNow if woken.len() < WOKEN_MAX => {
                    woken.insert(id, Instant::now());
                    group.start_timers();
                }
                SleepCheck::WakeNow | SleepCheck::WakeLater => {}
            }
            if id.is_partition() {
                asleep = asleep.saturating_sub(1);
            }
            self.inner.needs_check.insert(group.id());
        }
        asleep
    }

    /// On a leader: offers sleep if the partition is idle, and wakes the other members if the quorum is lost.
    fn check_awake(&self, group: &Group, after: Duration, view: &ClusterView) {
        let (log_status, others) = group.log_status();
        if log_status.leader != Some(group.replica()) {
            return;
        }
        // An offer would count as quorum contact until it fails.
        if !group.status().borrow().quorum_contact {
            if group.sleep_state().alarm_is_due() {
                for other in &others {
                    group.spawn(self.send(group, other.replica, Call::Wake));
                }
            }
            return;
        }
        if group.sleep_state().is_transferring(log_status.term) {
            return;
        }
        let lives = |node| view.boot(node, true);
        let Some((agreement, watched)) = rules::offer(group.replica(), &log_status, &others, lives) else { return };
        if group.sleep_state().is_idle(agreement.last, after)
            && has_reached_quorum_since_waking(group)
            && group.sleep_state().begin_offer(group.raft(), agreement)
        {
            group.spawn(self.clone().fall_asleep(group.clone(), agreement, watched, others));
        }
    }

    async fn fall_asleep(self, group: Group, agreement: SleepAgreement, watched: Watched, others: Vec<Member>) {
        sleep(SETTLE).await;
        let living =
            others.iter().zip(&watched).filter(|(_, (_, boot))| boot.is_some()).map(|(other, _)| other.replica);
        let asking = living.map(|other| self.send(&group, other, Call::Sleep(agreement)));
        let answers = timeout(ASK_DEADLINE, join_all(asking)).await.unwrap_or_default();
        let agreed = answers.len() == watched.iter().filter(|(_, boot)| boot.is_some()).count()
            && answers.iter().all(|answer| *answer == Some(Answer::Asleep));
        let stands = rules::accept(&agreement, &group.log_status().0).is_ok();
        if !(agreed && stands && group.sleep_state().sleep_as_leader(agreement, watched)) {
            tracing::debug!(group = %group.id(), ?answers, "the idle Raft group cannot pause its heartbeats");
            group.start_timers();
        }
    }

    /// Sends a request outside openraft. Returns `None` on an error or a timeout.
    pub(super) fn send(
        &self,
        group: &Group,
        to: ReplicaId,
        call: Call,
    ) -> impl Future<Output = Option<Answer>> + Send + use<> {
        let frame = Request { from: group.replica(), to, call }.to_frame(Vec::new());
        let sent = self.inner.transport.call(to.node(), Lane::Control, group.id(), frame);
        async move {
            let frame = timeout(RPC_DEADLINE, sent).await.ok()?.ok()?;
            Answer::from_frame(&frame).ok()
        }
    }

    /// Answers the leader's request to sleep.
    pub(super) fn accept_sleep(&self, group: &Group, from: ReplicaId, agreement: SleepAgreement) -> Answer {
        let agree = || {
            self.inner.options.quiesce_after.ok_or("pausing idle Raft groups is disabled on the follower")?;
            let view = self.view();
            let boot = view.boot(from.node(), false).ok_or("the follower cannot reach the leader's node")?;
            if agreement.leader != from || view.leads(from.node(), group.id()) != Some(agreement.term) {
                return Err("the leader's node has not announced its leadership");
            }
            rules::accept(&agreement, &group.log_status().0)?;
            let watched = vec![(from.node(), Some(boot))];
            group
                .sleep_state()
                .sleep_as_follower(group.raft(), agreement, watched)
                .then_some(())
                .ok_or("a log entry is in flight")
        };
        match agree() {
            Ok(()) => Answer::Asleep,
            Err(why) => Answer::Awake(why.to_owned()),
        }
    }

    /// Runs before each peer request. A sleeping replica wakes, stays asleep, or rejects a vote because its leader is
    /// alive.
    pub(super) fn wake_on_request(&self, group: &Group, from: ReplicaId, call: &Call) -> Result<(), Rejection> {
        if let Call::Append(Append { entries, .. }) = call
            && let Some(last) = entries.last()
        {
            group.sleep_state().note_entry(last.at);
        }
        let Some(agreement) = group.sleep_state().agreement() else { return Ok(()) };
        let leads = agreement.leader == group.replica();
        match call {
            Call::Append(head) if head.asleep && head.entries.is_empty() && from == agreement.leader => Ok(()),
            Call::Append(_) if planted::is(Bug::SleepThroughEntries) => Ok(()),
            Call::Append(_) | Call::Snapshot { .. } | Call::Transfer { .. } | Call::Wake => {
                group.start_timers();
                Ok(())
            }
            Call::PreVote(candidacy) | Call::Vote(candidacy) => {
                let lives = || self.view().leads(agreement.leader.node(), group.id()) == Some(agreement.term);
                if !candidacy.transfer && from != agreement.leader && (leads || lives()) {
                    self.wake_leader(group, agreement);
                    return Err(Rejection::Asleep);
                }
                if matches!(call, Call::Vote(_)) {
                    group.start_timers();
                }
                Ok(())
            }
            Call::Sleep(_) | Call::Term => Ok(()),
        }
    }

    /// Wakes the leader, whether that is this replica or a remote one.
    fn wake_leader(&self, group: &Group, agreement: SleepAgreement) {
        if agreement.leader == group.replica() {
            group.start_timers();
        } else {
            group.spawn(self.send(group, agreement.leader, Call::Wake));
        }
    }

    /// The partitions that a change of the cluster view woke recently, and when.
    fn woken(&self) -> MutexGuard<'_, BTreeMap<GroupId, Instant>> {
        self.inner.woken.lock()
    }

    /// The open partitions.
    fn partitions(&self) -> BTreeSet<GroupId> {
        self.inner.open.lock().keys().copied().filter(|group| group.is_partition()).collect()
    }

    fn partition_count(&self) -> usize {
        // This runs often, so count the few groups that are not partitions.
        let open = self.inner.open.lock();
        open.len() - open.range(..GroupId::FIRST_PARTITION).count()
    }

    /// Whether a group is open, or opens or closes.
    fn is_reserved(&self, group: GroupId) -> bool {
        self.inner.open.lock().contains_key(&group)
    }

    /// The view that `check_idle` received last.
    pub(super) fn view(&self) -> Arc<ClusterView> {
        self.inner.view.read().clone()
    }

    /// Stores the view. Returns it, and whether it has changed.
    fn update_view(&self, now: ClusterView) -> (Arc<ClusterView>, bool) {
        let mut view = self.inner.view.write();
        let changed = **view != now;
        if changed {
            *view = Arc::new(now);
        }
        (view.clone(), changed)
    }
}

/// A failed offer to sleep wakes the leader, and a woken leader counts as having a quorum for `QUORUM_CONTACT`. Without
/// this condition, a series of failed offers would hide a lost majority for ever.
fn has_reached_quorum_since_waking(group: &Group) -> bool {
    let Some(woken) = group.sleep_state().woken() else { return true };
    let metrics = group.metrics();
    metrics.status.voters.len() <= 1 || metrics.quorum_acked_ago.is_some_and(|ago| ago <= woken.elapsed())
}
