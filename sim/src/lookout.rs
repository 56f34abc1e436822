//! Observes a run from outside: elections and acknowledgements for the story, the cluster state that each fault meets,
//! and the situations that a sweep must reach. Also runs the readiness checker. Only reads the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use model::GroupId;
use raft::{Group, Mark};

use crate::checker::ready::EveryNodeReady;
use crate::cluster::{State, View};
use crate::fault::Fault;
use crate::history::History;
use crate::plan::{NODES, heal_time};

/// The interval between observations.
const LOOK: Duration = Duration::from_millis(10);
/// The interval between the story's lines on acknowledgements.
const TELL: Duration = Duration::from_secs(1);
/// A dead leader's lease outlasts it by more than this: the lease is 600 ms, renewed every 200 ms.
const LEASE_LEFT: Duration = Duration::from_millis(350);
/// A replica that lacks more committed entries than this catches up.
const BEHIND: u64 = 10;

struct LogEnd {
    index: u64,
    /// How often the replica's tasks had run, which alone move the end.
    wake_ups: u64,
}

pub struct Lookout {
    ready: EveryNodeReady,
    next_look: Duration,
    /// The time of the next line on acknowledgements, and their count at the last one.
    told: (Duration, u64),
    /// The term and the node of each group's last leader.
    leaders: BTreeMap<GroupId, (u64, u32)>,
    /// The end of each replica's log, to see logs cut off.
    last: BTreeMap<(u32, GroupId), LogEnd>,
    /// Groups without a leader since all nodes were down.
    orphaned: BTreeSet<GroupId>,
    /// The leader's node and commit index of each sleeping group.
    asleep: BTreeMap<GroupId, (u32, Option<u64>)>,
    /// Groups that slept when the process of their leader ended, and that node.
    asleep_without_leader: BTreeMap<GroupId, u32>,
    after_power_loss: BTreeSet<GroupId>,
    /// Founders without power.
    unpowered: BTreeSet<u32>,
    /// Since when nodes are down.
    down: BTreeMap<u32, Duration>,
    /// Replicas that were quarantined.
    stopped: BTreeSet<(u32, GroupId)>,
    joined: bool,
    /// Compactions of each node that finished, and that were abandoned.
    compacted: BTreeMap<u32, (u64, u64)>,
}

impl Lookout {
    pub fn new(ready: EveryNodeReady) -> Self {
        Self {
            ready,
            next_look: Duration::ZERO,
            told: (Duration::ZERO, 0),
            leaders: BTreeMap::new(),
            last: BTreeMap::new(),
            orphaned: BTreeSet::new(),
            asleep: BTreeMap::new(),
            asleep_without_leader: BTreeMap::new(),
            after_power_loss: BTreeSet::new(),
            unpowered: BTreeSet::new(),
            down: BTreeMap::new(),
            stopped: BTreeSet::new(),
            joined: false,
            compacted: BTreeMap::new(),
        }
    }

    /// Whether the run must go on although its clients are done.
    pub fn waits(&self, at: Duration) -> bool {
        self.ready.waits(at)
    }

    /// A fault took effect.
    pub fn note(&mut self, fault: &Fault) {
        match *fault {
            Fault::PowerLoss { node } => {
                self.unpowered.insert(node);
            }
            Fault::Start { node } => {
                self.unpowered.remove(&node);
            }
            _ => {}
        }
        if (1..=NODES).all(|node| self.unpowered.contains(&node)) {
            self.after_power_loss = self.leaders.keys().copied().collect();
        }
    }

    /// Looks at the world after a step.
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        if at < self.next_look {
            return;
        }
        self.next_look = at + LOOK;
        if views.iter().all(|view| view.state == State::Down) {
            self.orphaned = self.leaders.keys().copied().collect();
            self.last.clear();
        }
        for view in views {
            if view.state == State::Down {
                self.down.entry(view.node).or_insert(at);
            } else {
                self.down.remove(&view.node);
            }
            self.look_joined(at, view, history);
            self.look_compacted(view, history);
            Self::look_compressed(view, history);
            for group in view.handles.iter().flat_map(|handles| handles.cluster.replicas().raft_groups()) {
                let mark = group.mark();
                self.sleeps(view.node, &group, &mark, views, history);
                if mark.is_leader {
                    self.leads(at, view.node, group.id(), &mark, views, history);
                }
                if mark.stopped {
                    self.stops(at, view.node, &group, history);
                }
                self.log(view.node, &group, history);
            }
        }
        self.tell_acknowledged(at, history);
        self.ready.look(at, views, history);
    }

    /// Counts compactions that ended, well or not.
    fn look_compacted(&mut self, view: &View, history: &mut History) {
        let Some(handles) = &view.handles else { return };
        let metrics = &handles.metrics().compaction;
        let now = (metrics.passes(), metrics.abandoned.get());
        // A restarted process counts from zero.
        let (passes, abandoned) = self.compacted.insert(view.node, now).unwrap_or_default();
        (passes..now.0).for_each(|_| history.count("compaction finished"));
        (abandoned..now.1).for_each(|_| history.count("compaction abandoned"));
    }

    /// Counts a run in which a node stores compressed entries.
    fn look_compressed(view: &View, history: &mut History) {
        const SITUATION: &str = "entries stored compressed";
        if let Some(handles) = &view.handles
            && !history.counts().contains_key(SITUATION)
            && handles.storage_stats().compression_saved_bytes.load(Relaxed) > 0
        {
            history.count(SITUATION);
        }
    }

    /// Counts a node that joined while faults went on.
    fn look_joined(&mut self, at: Duration, view: &View, history: &mut History) {
        let joins = view.node > NODES && at < heal_time() && !self.joined;
        if joins && view.is_ready() {
            self.joined = true;
            history.tell(at, format!("node {} has joined", view.node));
            history.count("node joined amid faults");
        }
    }

    /// Reports a quarantined replica, once.
    fn stops(&mut self, at: Duration, node: u32, group: &Group, history: &mut History) {
        let why = group.status_now().stopped.filter(|why| why.starts_with("quarantined"));
        if let Some(why) = why.filter(|_| self.stopped.insert((node, group.id()))) {
            history.tell(at, format!("the replica of group {} on node {node} is {why}", group.id()));
            history.count("replica quarantined");
        }
    }

    /// Counts groups that fall asleep, and what wakes them.
    fn sleeps(&mut self, node: u32, group: &Group, mark: &Mark, views: &[View], history: &mut History) {
        let id = group.id();
        let down = |node: u32| views.iter().any(|view| view.node == node && view.state == State::Down);
        let under = mark.asleep.map(|(leader, _)| leader.node().0);
        if under == Some(node) && self.asleep.insert(id, (node, mark.committed)).is_none() {
            history.count("a group fell asleep");
        }
        match under {
            Some(leader) if leader != node && down(leader) => drop(self.asleep_without_leader.insert(id, leader)),
            Some(_) => {}
            None if mark.is_leader && self.asleep.get(&id).is_some_and(|(leader, _)| *leader == node) => {
                let slept_at = self.asleep.get(&id).and_then(|(_, last)| *last);
                if group.metrics().last > slept_at {
                    self.asleep.remove(&id);
                    history.count("a write woke a group");
                }
            }
            None => {}
        }
    }

    /// Reports a new leader, and counts the circumstances of its election.
    fn leads(&mut self, at: Duration, node: u32, group: GroupId, mark: &Mark, views: &[View], history: &mut History) {
        let before = self.leaders.get(&group).copied();
        if before.is_some_and(|(term, _)| term >= mark.term) {
            return;
        }
        self.leaders.insert(group, (mark.term, node));
        history.tell(at, format!("LEADER of group {group} is node {node} in term {}", mark.term));
        history.count("elections");
        if self.orphaned.remove(&group) {
            history.count("leader after all nodes were down");
        }
        if self.after_power_loss.remove(&group) {
            history.count("leader after all nodes lost power");
        }
        if self.asleep_without_leader.remove(&group).is_some_and(|gone| gone != node) {
            history.count("a sleeping group's leader died and another was elected");
        }
        self.asleep.remove(&group);
        let Some((_, old)) = before.filter(|(_, old)| *old != node) else { return };
        if self.down.get(&old).is_some_and(|since| at - *since < LEASE_LEFT) {
            history.count("leader replaced before its lease was over");
        }
        let old = views.iter().find(|view| view.node == old);
        if old.is_some_and(|view| view.state == State::Paused) {
            history.count("paused leader replaced");
        }
        let rafts =
            old.iter().flat_map(|view| &view.handles).flat_map(|handles| handles.cluster.replicas().raft_groups());
        if rafts.filter(|raft| raft.id() == group).any(|raft| raft.mark().is_leader) {
            history.count("leader replaced that does not know it");
        }
    }

    /// Counts truncated logs and installed snapshots.
    fn log(&mut self, node: u32, group: &Group, history: &mut History) {
        let replica = (node, group.id());
        let wake_ups = group.wake_ups();
        if self.last.get(&replica).is_some_and(|last| last.wake_ups == wake_ups) {
            return;
        }

        let metrics = group.metrics();
        let now = metrics.last.unwrap_or_default();
        let Some(LogEnd { index: before, .. }) = self.last.insert(replica, LogEnd { index: now, wake_ups }) else {
            return;
        };
        if now < before {
            history.count("log cut back to a leader's");
        }
        if metrics.purged.is_some_and(|purged| purged > before) {
            history.count("snapshot installed");
            if !metrics.status.voters.contains(&group.replica()) {
                history.count("learner installed a snapshot");
            }
        }
    }

    fn tell_acknowledged(&mut self, at: Duration, history: &mut History) {
        let now = history.counts().get("records acknowledged").copied().unwrap_or_default();
        let (next, before) = self.told;
        if at >= next && now != before {
            history.tell(at, format!("{now} records are acknowledged, {} more", now - before));
            self.told = (at + TELL, now);
        }
    }

    /// The states of the cluster that hold now, by the names of [`crate::coverage::STATES`].
    pub fn states(&self, views: &[View]) -> Vec<&'static str> {
        let mut replicas: BTreeMap<GroupId, Vec<Mark>> = BTreeMap::new();
        let mut learner = false;
        let mut joint = false;
        let unready = views.iter().any(|view| view.handles.is_some() && !view.is_ready());
        let mut kept: BTreeMap<GroupId, (u64, u64)> = BTreeMap::new();
        for handles in views.iter().filter_map(|view| view.handles.as_ref()) {
            for group in handles.cluster.replicas().raft_groups() {
                let metrics = group.metrics();
                learner |= !metrics.status.learners.is_empty();
                joint |= metrics.voter_sets.len() > 1;
                replicas.entry(group.id()).or_default().push(group.mark());
                let (purged, last) = kept.entry(group.id()).or_insert((0, u64::MAX));
                *purged = metrics.purged.unwrap_or(0).max(*purged);
                *last = metrics.last.unwrap_or(0).min(*last);
            }
        }
        let led = |marks: &Vec<Mark>| {
            let term = marks.iter().map(|mark| mark.term).max();
            marks.iter().any(|mark| mark.is_leader && Some(mark.term) == term)
        };
        let behind = |marks: &Vec<Mark>| {
            let committed = || marks.iter().map(|mark| mark.committed.unwrap_or_default());
            committed().max().zip(committed().min()).is_some_and(|(max, min)| max > min + BEHIND)
        };
        let is = |state: State| views.iter().any(|view| view.state == state);
        let held = [
            ("no leader", !replicas.values().all(led)),
            ("catching up", replicas.values().any(behind)),
            ("not ready", unready),
            ("learner", learner),
            ("joint", joint),
            ("needs snapshot", kept.values().any(|(purged, last)| last < purged)),
            ("node down", is(State::Down)),
            ("node paused", is(State::Paused)),
        ];
        let held: Vec<_> = held.into_iter().filter(|(_, holds)| *holds).map(|(state, _)| state).collect();
        if held.is_empty() { vec!["steady"] } else { held }
    }
}
