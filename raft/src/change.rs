//! Changes the members of a group step by step. [`next`] is a pure function of the leader's view, so a new leader
//! continues a change that the previous leader began.
//! Invariants: a learner becomes a voter only after it has caught up; a joint configuration begins only when a majority
//! of the new voters is alive and caught up; a leader that leaves the group transfers leadership first.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use model::planted::{self, Bug};
use model::{NodeId, ReplicaId};

use crate::settings::CAUGHT_UP_BYTES;
use crate::{Error, Group, Metrics};

/// The members that a group should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    pub voters: BTreeSet<ReplicaId>,
    pub learners: BTreeSet<ReplicaId>,
}

/// The leader's next step towards a [`Goal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The committed members are those of the goal.
    Done,
    /// No step is possible yet, for the given reason.
    Wait(&'static str),
    AddLearner(ReplicaId),
    RemoveLearner(ReplicaId),
    /// Make exactly these replicas the voters. All other voters leave the group.
    Vote(BTreeSet<ReplicaId>),
    /// Hand leadership to the voter on this node.
    HandOver(NodeId),
}

/// The members of a group as its leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderView {
    /// The leader itself.
    pub me: ReplicaId,
    /// One set, or two in a joint configuration.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    pub learners: BTreeSet<ReplicaId>,
    /// Whether these members are committed.
    pub is_committed: bool,
    /// The replicas whose nodes are alive.
    pub alive: BTreeSet<ReplicaId>,
    /// For each replica that is able to vote: the bytes that it lacks, up to the commit index of the previous plan.
    pub missing: BTreeMap<ReplicaId, u64>,
}

impl LeaderView {
    /// Whether the replica is the leader itself, or alive and caught up.
    fn is_ready(&self, replica: ReplicaId) -> bool {
        let has_bytes = self.missing.get(&replica).is_some_and(|bytes| *bytes <= CAUGHT_UP_BYTES);
        replica == self.me || (self.alive.contains(&replica) && has_bytes)
    }

    fn majority_is_ready(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        voters.iter().filter(|voter| self.is_ready(**voter)).count() > voters.len() / 2
    }

    fn may_vote(&self, learner: ReplicaId) -> bool {
        self.is_ready(learner) || planted::is(Bug::LearnerNotCaughtUp)
    }
}

/// The next step from `view` to `goal`.
pub fn next(view: &LeaderView, goal: &Goal) -> Step {
    let Some(current) = view.voters.last().filter(|_| view.is_committed) else {
        return Step::Wait("the last change is not committed yet");
    };
    if view.voters.len() > 1 {
        return leave_joint(view, current);
    }
    let wanted = |replica: &ReplicaId| goal.voters.contains(replica) || goal.learners.contains(replica);
    if let Some(stray) = view.learners.iter().find(|learner| !wanted(learner)) {
        return Step::RemoveLearner(*stray);
    }
    let is_member = |replica: &ReplicaId| current.contains(replica) || view.learners.contains(replica);
    let is_missing = |replica: &&ReplicaId| !is_member(replica);
    let mut newcomers = goal.voters.iter().chain(&goal.learners).filter(is_missing);
    if let Some(newcomer) = newcomers.find(|replica| view.alive.contains(replica)) {
        return Step::AddLearner(*newcomer);
    }
    if goal.voters.iter().any(|replica| is_missing(&replica)) {
        return Step::Wait("a target node is down");
    }
    if *current == goal.voters { Step::Done } else { vote(view, current, goal) }
}

/// The step out of a joint configuration that another leader began. The new leader may be a voter that has to leave.
fn leave_joint(view: &LeaderView, current: &BTreeSet<ReplicaId>) -> Step {
    let successor = || current.iter().find(|voter| view.is_ready(**voter));
    match current.contains(&view.me) {
        true => Step::Vote(current.clone()),
        false => successor()
            .map_or(Step::Wait("no other voter can take over yet"), |successor| Step::HandOver(successor.node())),
    }
}

/// The step from the current voters to the goal's voters, all of which are members already.
fn vote(view: &LeaderView, current: &BTreeSet<ReplicaId>, goal: &Goal) -> Step {
    if !goal.voters.difference(current).all(|learner| view.may_vote(*learner)) {
        return Step::Wait("a new replica is catching up");
    }
    if !view.majority_is_ready(&goal.voters) && !planted::is(Bug::LearnerNotCaughtUp) {
        return Step::Wait("too few target replicas are running and caught up to form a quorum");
    }
    if goal.voters.contains(&view.me) {
        return Step::Vote(goal.voters.clone());
    }
    let successor = current.intersection(&goal.voters).find(|voter| view.is_ready(**voter));
    match successor {
        Some(successor) => Step::HandOver(successor.node()),
        None => {
            // Only a voter can take over, so the leader stays until the learners are promoted.
            let with_me: BTreeSet<ReplicaId> = goal.voters.iter().copied().chain([view.me]).collect();
            if *current == with_me { Step::Wait("no other voter can take over yet") } else { Step::Vote(with_me) }
        }
    }
}

impl Group {
    /// This leader's view of the current and future members. Their lag is measured up to the index `before`.
    fn view(
        &self,
        metrics: &Metrics,
        goal: &Goal,
        before: Option<u64>,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> LeaderView {
        let members = metrics.voter_sets.iter().flatten().chain(&metrics.status.learners);
        let all: BTreeSet<ReplicaId> = members.chain(&goal.voters).chain(&goal.learners).copied().collect();
        let rejected = self.published().rejected.lock().clone();
        let members_index = self.mark().members;
        let missing = |replica: &ReplicaId| {
            let matched = metrics.matched.get(replica).copied().flatten()?;
            // A voter may use the disk's reserve, so a learner must first copy the whole log up to its own addition.
            if metrics.status.learners.contains(replica) && Some(matched) < members_index {
                return None;
            }
            // A replica that waits for disk space could not store the entry that promotes it, however little it lacks.
            if rejected.get(replica).is_some_and(|backlog| matched < *backlog.end()) {
                return None;
            }
            Some((*replica, self.bytes_between(matched, before?)))
        };
        LeaderView {
            me: self.replica(),
            voters: metrics.voter_sets.clone(),
            learners: metrics.status.learners.clone(),
            is_committed: members_index <= metrics.committed,
            missing: all.iter().filter_map(missing).collect(),
            alive: all.into_iter().filter(|replica| is_alive(replica.node())).collect(),
        }
    }

    /// The next step of this leader towards `goal`. Call it repeatedly: a replica's lag is measured against the commit
    /// index of the previous call, because newer entries may still be in flight. On the first call no follower counts
    /// as caught up.
    ///
    /// # Errors
    /// `NotLeader`.
    pub fn plan(&self, goal: &Goal, is_alive: impl Fn(NodeId) -> bool) -> Result<Step, Error> {
        let metrics = self.metrics();
        if !metrics.status.is_leader {
            return Err(Error::NotLeader { leader: metrics.status.leader });
        }
        let term = metrics.status.term;
        let committed = metrics.committed.unwrap_or(0);
        let mut last_plan = self.last_plan();
        let before = last_plan.filter(|(then, _)| *then == term).map(|(_, committed)| committed);
        let step = next(&self.view(&metrics, goal, before, is_alive), goal);
        // A step can take long, after which this commit index is too old to measure against.
        *last_plan = matches!(step, Step::Done | Step::Wait(_)).then_some((term, committed));
        Ok(step)
    }

    /// Carries out a step, and returns when the change is committed or leadership is transferred.
    ///
    /// # Errors
    /// `NotLeader`, `Membership`, `Stopped`; `Timeout` when no replica took over.
    pub fn take(&self, step: Step) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match step {
                Step::Done | Step::Wait(_) => Ok(()),
                Step::AddLearner(replica) => self.add_learner(replica).await,
                Step::RemoveLearner(replica) => self.remove_learner(replica).await,
                Step::Vote(voters) => self.change_voters(voters).await,
                Step::HandOver(node) => self.transfer_leader(node).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicas(ids: &str) -> BTreeSet<ReplicaId> {
        let one = |text: &str| {
            let (node, revision) = text.split_once('.').unwrap_or((text, "1"));
            ReplicaId::new(NodeId(node.parse().unwrap()), revision.parse().unwrap())
        };
        ids.split_whitespace().map(one).collect()
    }

    /// Parses `members`: voters, then `+` and the learners; `&` separates two sets of voters. `*` marks the leader
    /// (node 1 by default), `!` a dead replica, `?` a lagging replica, `~` a replica that never responded.
    fn view(members: &str) -> LeaderView {
        let plain = |text: &str| text.replace(['*', '!', '?', '~'], "");
        let marked = |mark: char| -> BTreeSet<ReplicaId> {
            members
                .split_whitespace()
                .filter(|word| word.contains(mark))
                .flat_map(|word| replicas(&plain(word)))
                .collect()
        };
        let (voters, learners) = members.split_once('+').unwrap_or((members, ""));
        let voters: Vec<_> = voters.split('&').map(|set| replicas(&plain(set))).collect();
        let all: BTreeSet<_> = (1..=9).flat_map(|node| replicas(&format!("{node} {node}.2"))).collect();
        let lack = |replica: &ReplicaId| if marked('?').contains(replica) { CAUGHT_UP_BYTES + 1 } else { 9 };
        LeaderView {
            me: marked('*').first().copied().unwrap_or(ReplicaId::new(NodeId(1), 1)),
            voters,
            learners: replicas(&plain(learners)),
            is_committed: true,
            alive: all.difference(&marked('!')).copied().collect(),
            missing: all.difference(&marked('~')).map(|replica| (*replica, lack(replica))).collect(),
        }
    }

    fn goal(ids: &str) -> Goal {
        let (voters, learners) = ids.split_once('+').unwrap_or((ids, ""));
        Goal { voters: replicas(voters), learners: replicas(learners) }
    }

    #[test]
    fn each_membership_state_has_the_expected_next_step() {
        let add = |ids| Step::AddLearner(replicas(ids).pop_first().unwrap());
        let vote = |ids| Step::Vote(replicas(ids));
        let over = |node| Step::HandOver(NodeId(node));
        let catching_up = Step::Wait("a new replica is catching up");
        let dead = Step::Wait("a target node is down");
        let weak = Step::Wait("too few target replicas are running and caught up to form a quorum");
        let table = [
            ("1 2 3", "1 2 3", Step::Done),
            // Growing: both new replicas become learners, then voters in one step.
            ("1 2 3", "1 2 3 4 5", add("4")),
            ("1 2 3 + 4", "1 2 3 4 5", add("5")),
            ("1 2 3 + ?4 5", "1 2 3 4 5", catching_up.clone()),
            ("1 2 3 + ~4 5", "1 2 3 4 5", catching_up.clone()),
            ("1 2 3 + 4 !5", "1 2 3 4 5", catching_up.clone()),
            ("1 2 3 + 4 5", "1 2 3 4 5", vote("1 2 3 4 5")),
            // A dead voter does not hold up a finished change, and a joint configuration is completed first.
            ("1 2 3 !4", "1 2 3 4", Step::Done),
            ("1 2 3 & 1 2 3 4", "1 2 3", vote("1 2 3 4")),
            // A leader that was elected in a joint configuration and has to leave.
            ("1 2 *3 & 1 2 4", "1 2 4", over(1)),
            ("!1 ?2 *3 & !1 ?2 4", "1 2 4", over(4)),
            ("!1 ?2 *3 & !1 ?2 ~4", "1 2 4", Step::Wait("no other voter can take over yet")),
            // Shrinking needs a majority of the remaining voters.
            ("1 2 3 4 5", "1 2 3", vote("1 2 3")),
            ("1 2 !3", "1 2", vote("1 2")),
            ("1 !2 3", "1 2", weak.clone()),
            ("1 ?2 3", "1 2", weak.clone()),
            ("1 2 !3", "1", vote("1")),
            // A move; a remaining voter may be dead.
            ("1 2 3", "1 2 4", add("4")),
            ("1 !2 3 + 4", "1 2 4", vote("1 2 4")),
            ("1 !2 3 + ?4", "1 2 4", catching_up.clone()),
            // The leader leaves: it hands over to a caught-up voter, and promotes the learners first if there is none.
            ("1 2 3 + 4", "2 3 4", over(2)),
            ("1 !2 3 + 4", "2 3 4", over(3)),
            ("1 ?2 3 + 4", "2 3 4", over(3)),
            ("1 *2 3 + 4", "2 3 4", vote("2 3 4")),
            ("1 2 3 + 4 5 6", "4 5 6", vote("1 4 5 6")),
            ("1 4 5 6", "4 5 6", over(4)),
            ("1 *4 5 6", "4 5 6", vote("4 5 6")),
            ("1 + 2", "2", vote("1 2")),
            ("1 2", "2", over(2)),
            ("1 ?2", "2", weak),
            // The goal changes on the way: unwanted learners leave first.
            ("1 2 3 + 4", "1 2 5", Step::RemoveLearner(replicas("4").pop_first().unwrap())),
            ("1 2 4", "1 2 3", add("3")),
            // A new replica on the same node, whose old one is dead.
            ("1 2 !3", "1 2 3.2", add("3.2")),
            ("1 2 !3 + 3.2", "1 2 3.2", vote("1 2 3.2")),
            ("!1 *2 3 + 1.2", "1.2 2 3", vote("1.2 2 3")),
            // Learners that stay learners.
            ("1 2 3", "1 2 3 + 4", add("4")),
            ("1 2 3 + ?4", "1 2 3 + 4", Step::Done),
            ("1 2 3 + !4.2 4", "1 2 3 + 4.2", Step::RemoveLearner(replicas("4").pop_first().unwrap())),
        ];
        for (members, wanted, step) in table {
            assert_eq!(next(&view(members), &goal(wanted)), step, "{members} -> {wanted}");
        }
        let none = LeaderView { alive: BTreeSet::new(), ..view("1 2 3") };
        assert_eq!(next(&none, &goal("1 2 3 4")), dead);
        let uncommitted = LeaderView { is_committed: false, ..view("1 2 3") };
        assert_eq!(next(&uncommitted, &goal("1 2 3")), Step::Wait("the last change is not committed yet"));
    }

    /// With all replicas alive and caught up, a few steps lead from any members to any goal. The number of voters never
    /// falls below that of the smaller end.
    #[test]
    fn every_membership_change_reaches_its_goal() {
        let sets: Vec<BTreeSet<ReplicaId>> =
            ["1", "1 2", "1 2 3", "2 3 4", "1 2 3 4 5", "4 5 6", "1.2 2 3"].map(replicas).into();
        for (from, to) in sets.iter().flat_map(|from| sets.iter().map(move |to| (from, to))) {
            let Some(me) = from.first().copied() else { continue };
            let mut view = LeaderView { me, voters: vec![from.clone()], is_committed: true, ..LeaderView::default() };
            let goal = Goal { voters: to.clone(), learners: BTreeSet::new() };
            let mut steps = Vec::new();
            loop {
                view.alive = from.union(to).copied().collect();
                view.missing = view.alive.iter().map(|replica| (*replica, 0)).collect();
                let step = next(&view, &goal);
                steps.push(step.clone());
                assert!(steps.len() < 12, "{from:?} -> {to:?}: {steps:?}");
                match step {
                    Step::Done => break,
                    Step::Wait(why) => panic!("{from:?} -> {to:?} waits: {why}"),
                    Step::AddLearner(replica) => drop(view.learners.insert(replica)),
                    Step::RemoveLearner(replica) => drop(view.learners.remove(&replica)),
                    Step::Vote(voters) => {
                        assert!(voters.len() >= from.len().min(to.len()), "{from:?} -> {to:?}: {steps:?}");
                        view.learners.retain(|learner| !voters.contains(learner));
                        view.voters = vec![voters];
                    }
                    Step::HandOver(node) => {
                        let successor = view.voters[0].iter().find(|voter| voter.node() == node && to.contains(voter));
                        view.me = *successor.expect("an heir that stays");
                    }
                }
            }
            assert_eq!(view.voters, std::slice::from_ref(to), "{from:?} -> {to:?}");
        }
    }
}
