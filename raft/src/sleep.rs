//! Puts the idle partitions of a node to sleep and wakes them.
//! A sleeping replica wakes on an entry, a request of an awake leader, or a vote request after its leader is gone.
//! Invariant: a sleeping replica that refuses a vote wakes its leader, whose heartbeats end the campaign.

use std::time::Duration;

use futures::future::join_all;
use model::ReplicaId;
use model::planted::{self, Bug};
use tokio::time::{Instant, sleep, timeout};

use crate::groups::Groups;
use crate::quiesce::{self, Around, Eyes, Member, Pact};
use crate::rest::Sleeps;
use crate::settings::RPC_DEADLINE;
use crate::wire::{Answer, Append, Call, Refusal, Request};
use crate::{Group, Kind, Lane};

/// The leader's pause between stopping its ticks and offering sleep. A heartbeat still in flight would wake a follower
/// again.
const SETTLE: Duration = Duration::from_millis(50);
/// The leader wakes unless all live members agree within this time. Together with `SETTLE` and one heartbeat interval
/// it is shorter than a lease.
const ASK_DEADLINE: Duration = Duration::from_millis(250);
/// How many partitions a change of the cluster view may keep awake at once. Thousands would delay the heartbeats
/// between nodes, which would wake all partitions again, without end.
const WOKEN_MAX: usize = 512;
/// After this time a woken partition stops counting towards `WOKEN_MAX`: it is awake for another reason.
const WOKEN: Duration = Duration::from_secs(5);

impl Groups {
    /// Checks which idle partitions can stop their Raft ticks and which must start them again, given the latest
    /// heartbeats. Call it every 50 ms; while the view is unchanged, sleeping partitions cost nothing. Returns the
    /// number of sleeping partitions.
    pub fn tend(&self, around: Around) -> usize {
        let (around, changed) = self.look_around(around);
        let Some(after) = self.options().quiesce_after else { return 0 };
        let restless = self.restless().take();
        let looked_at = if changed { self.partitions() } else { restless };
        let (mut asleep, mut woken) = (self.partition_count(), self.woken());
        woken.retain(|_, at| at.elapsed() < WOKEN);
        for id in looked_at {
            let Some(group) = self.get(id) else {
                // The group is opening, closing or gone.
                if self.is_reserved(id) {
                    self.restless().insert(id);
                }
                continue;
            };
            let turn = |leader| quiesce::turn(group.id(), group.replica(), leader, &group.status().borrow().voters);
            match group.rest().sleeps(group.replica(), &around, turn) {
                // Only partitions sleep: timers also write to a coordinator's log.
                _ if group.kind() != Kind::Partition => {}
                Sleeps::Well => {
                    woken.remove(&id);
                    continue;
                }
                Sleeps::No => self.look_awake(&group, after, &around),
                Sleeps::Up if woken.len() < WOKEN_MAX => {
                    woken.insert(id, Instant::now());
                    group.wake();
                }
                Sleeps::Up | Sleeps::Badly => {}
            }
            asleep = asleep.saturating_sub(1);
            self.restless().insert(group.id());
        }
        asleep
    }

    /// On a leader: offers sleep if the partition is idle, and wakes the other members if the quorum is lost.
    fn look_awake(&self, group: &Group, after: Duration, around: &Around) {
        let (standing, others) = group.standing();
        if standing.leader != Some(group.replica()) {
            return;
        }
        if !group.status().borrow().quorum_contact && group.rest().alarms() {
            others.iter().for_each(|other| drop(tokio::spawn(self.tell(group, other.replica, Call::Wake))));
        }
        if group.rest().has_handed_over(standing.term) {
            return;
        }
        let lives = |node| around.boot(node, true);
        let Some((pact, eyes)) = quiesce::offer(group.replica(), &standing, &others, lives) else { return };
        if group.rest().is_idle(pact.last, after) && group.rest().ask(group.raft(), pact) {
            tokio::spawn(self.clone().fall_asleep(group.clone(), pact, eyes, others));
        }
    }

    async fn fall_asleep(self, group: Group, pact: Pact, eyes: Eyes, others: Vec<Member>) {
        sleep(SETTLE).await;
        let living = others.iter().zip(&eyes).filter(|(_, (_, boot))| boot.is_some()).map(|(other, _)| other.replica);
        let asking = living.map(|other| self.tell(&group, other, Call::Sleep(pact)));
        let answers = timeout(ASK_DEADLINE, join_all(asking)).await.unwrap_or_default();
        let agreed = answers.len() == eyes.iter().filter(|(_, boot)| boot.is_some()).count()
            && answers.iter().all(|answer| *answer == Some(Answer::Asleep));
        let stands = quiesce::accept(&pact, &group.standing().0).is_ok();
        if !(agreed && stands && group.rest().agreed(pact, eyes)) {
            tracing::debug!(group = %group.id(), ?answers, "the group does not fall asleep");
            group.wake();
        }
    }

    /// Sends a request outside openraft. Returns `None` on an error or a timeout.
    pub(crate) fn tell(
        &self,
        group: &Group,
        to: ReplicaId,
        call: Call,
    ) -> impl Future<Output = Option<Answer>> + Send + use<> {
        let frame = Request { from: group.replica(), to, call }.to_frame(Vec::new());
        let sent = self.transport().call(to.node(), Lane::Control, group.id(), frame);
        async move {
            let frame = timeout(RPC_DEADLINE, sent).await.ok()?.ok()?;
            Answer::from_frame(&frame).ok()
        }
    }

    /// Answers the leader's request to sleep.
    pub(crate) fn lie_down(&self, group: &Group, from: ReplicaId, pact: Pact) -> Answer {
        let agree = || {
            self.options().quiesce_after.ok_or("it never sleeps")?;
            let around = self.around();
            let boot = around.boot(from.node(), false).ok_or("it does not hear its leader's node")?;
            if pact.leader != from || around.leads(from.node(), group.id()) != Some(pact.term) {
                return Err("its leader's node does not say that it leads");
            }
            quiesce::accept(&pact, &group.standing().0)?;
            let eyes = vec![(from.node(), Some(boot))];
            group.rest().follow(group.raft(), pact, eyes).then_some(()).ok_or("an entry is on its way")
        };
        match agree() {
            Ok(()) => Answer::Asleep,
            Err(why) => Answer::Awake(why.to_owned()),
        }
    }

    /// Runs before each peer request. A sleeping replica wakes, stays asleep, or refuses a vote because its leader is
    /// alive.
    pub(crate) fn disturb(&self, group: &Group, from: ReplicaId, call: &Call) -> Result<(), Refusal> {
        if let Call::Append(Append { entries, .. }) = call
            && let Some(last) = entries.last()
        {
            group.rest().saw(last.at);
        }
        let Some(pact) = group.rest().pact() else { return Ok(()) };
        let leads = pact.leader == group.replica();
        match call {
            Call::Append(head) if head.asleep && head.entries.is_empty() && from == pact.leader => Ok(()),
            Call::Append(_) if planted::is(Bug::SleepThroughEntries) => Ok(()),
            Call::Append(_) | Call::Snapshot { .. } | Call::Transfer { .. } | Call::Wake => {
                group.wake();
                Ok(())
            }
            Call::PreVote(candidacy) | Call::Vote(candidacy) => {
                let lives = || self.around().leads(pact.leader.node(), group.id()) == Some(pact.term);
                if !candidacy.transfer && from != pact.leader && (leads || lives()) {
                    self.call_leader(group, pact);
                    return Err(Refusal::Asleep);
                }
                if matches!(call, Call::Vote(_)) {
                    group.wake();
                }
                Ok(())
            }
            Call::Sleep(_) => Ok(()),
        }
    }

    /// Wakes the leader, whether that is this replica or a remote one.
    fn call_leader(&self, group: &Group, pact: Pact) {
        if pact.leader == group.replica() {
            group.wake();
        } else {
            tokio::spawn(self.tell(group, pact.leader, Call::Wake));
        }
    }
}

impl Group {
    /// Wakes this replica, without waiting for a quorum.
    pub(crate) fn wake(&self) {
        if self.rest().wake(self.raft()) {
            tracing::debug!(group = %self.id(), "awake");
        }
    }
}
