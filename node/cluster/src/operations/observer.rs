//! Collects what the automatic repair and balancing needs to know besides the metadata: which nodes are silent, and for
//! how long the others and the controller have worked.
//!
//! Every node keeps this history in memory, so that a new leader of the controller need not wait for
//! `repair.after.ms` again. After a restart, all times count from zero, which only delays the automation.
mod attendance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::automation::{Observation, Policy, Presence, Situation};
use model::controller::{Image, Node};
use model::limits::REBALANCE_DISK_PERCENT_MAX;
use model::planted::{self, Bug};
use model::{NodeId, StoreId};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::attendance::{Attendance, Sample};
use crate::{Base, Metadata};

/// If the controller has no leader for this long, or this process is paused for this long, the delay before an
/// automatic repair starts again from zero. A shorter gap counts as an ordinary election.
const ELECTION_TIME: Duration = Duration::from_secs(5);
/// For how long a dead node's replicas are not rebuilt elsewhere after a process with an empty disk has asked to take
/// its place. This must exceed the time between two requests. The process pauses for 1 s, its probe of an unreachable
/// seed takes up to 4 s, and it waits up to 5 s for the response, which needs an inquiry at the dead node's address.
const JOIN_REQUEST_TIME: Duration = Duration::from_secs(10);

/// Since when a node has been working, and since when it has been fully healthy. Both times reset when it restarts.
#[derive(Clone, Copy, Default)]
struct Streak {
    /// The random id of the node's process, which reveals a restart.
    boot: Option<u64>,
    working_since: Option<Instant>,
    healthy_since: Option<Instant>,
}

/// A period during which the controller has always had a leader, apart from short gaps for elections.
#[derive(Clone, Copy)]
struct LedPeriod {
    began: Instant,
    last_seen: Instant,
}

#[derive(Default)]
struct History {
    nodes: BTreeMap<NodeId, Streak>,
    /// By data directory, so that a new or replaced node does not inherit an earlier outage.
    attendance: BTreeMap<StoreId, Attendance>,
    controller: Option<LedPeriod>,
}

/// Watches the other nodes' heartbeats, to tell for how long each node has been down or healthy. Clones share all
/// state.
#[derive(Clone)]
pub(crate) struct Observer {
    base: Arc<Base>,
    metadata: Metadata,
    history: Arc<Mutex<History>>,
}

impl Observer {
    pub(crate) fn new(base: Arc<Base>, metadata: Metadata) -> Self {
        Self { base, metadata, history: Arc::default() }
    }

    /// Updates and returns for how long each node has been down or healthy. Call it at least once a second.
    pub(crate) fn observe(&self, image: &Image) -> Observation {
        let now = Instant::now();
        let mut history = self.history.lock();
        history.nodes.retain(|node, _| image.nodes.contains_key(node));
        let mut earlier = std::mem::take(&mut history.attendance);
        let policy = Policy::of(image);
        let mut nodes = BTreeMap::new();
        let mut on_probation = BTreeSet::new();
        for node in image.nodes.values() {
            let mut attendance = earlier.remove(&node.store).unwrap_or_else(|| Attendance::new(now));
            let unbroken = self.presence(node.id, history.nodes.entry(node.id).or_default());
            attendance.record(self.sample(image, node.id, unbroken, now), policy);

            let down_for = attendance.down_for(now, policy);
            if down_for.is_none() && attendance.is_absent() {
                on_probation.insert(node.id);
            }
            nodes.insert(node.id, down_for.map_or(unbroken, Presence::Silent));
            history.attendance.insert(node.store, attendance);
        }

        let unbroken = history.controller.filter(|period| now - period.last_seen < ELECTION_TIME);
        history.controller = match self.base.controller() {
            Some(_) => Some(LedPeriod { began: unbroken.map_or(now, |period| period.began), last_seen: now }),
            None => unbroken,
        };

        let mut disks = self.base.disk_spaces();
        disks.retain(|_, disk| disk.used_percent() > Some(REBALANCE_DISK_PERCENT_MAX));
        let seen = Observation {
            now_ms: self.base.clock.wall_ms(),
            nodes,
            on_probation,
            controller_led_for: history.controller.map_or(Duration::ZERO, |period| now - period.began),
            is_upgrading: false,
            full_disks: disks.into_keys().collect(),
        };
        Observation { is_upgrading: self.is_upgrading(image, &seen), ..seen }
    }

    fn is_upgrading(&self, image: &Image, seen: &Observation) -> bool {
        let directory = self.base.peers.directory();
        // A lost node that is repaired but not removed keeps its old release forever.
        let matters = |node: NodeId| self.base.is_alive(node) || Situation::new(image, seen).depends_on(node);
        let is_different = |node: &Node| {
            directory.formats_of(node.id, node.store).is_some_and(|formats| formats != directory.formats())
        };
        image.nodes.values().any(|node| is_different(node) && matters(node.id))
    }

    fn sample(&self, image: &Image, node: NodeId, unbroken: Presence, at: Instant) -> Sample {
        Sample {
            at,
            boot: self.base.router.heard_last(node),
            silence: if let Presence::Silent(silence) = unbroken { Some(silence) } else { None },
            is_in_service: image.duty(node).is_none(),
            is_being_replaced: self.replacement_asked_ago(node).is_some_and(|ago| ago < JOIN_REQUEST_TIME),
            // First the witnesses must miss the node, and then this node must miss their reports of it.
            detection_time: 2 * self.base.config.raft.node_dead_after,
        }
    }

    fn replacement_asked_ago(&self, node: NodeId) -> Option<Duration> {
        self.metadata.replacement_asked_ago(node).filter(|_| !planted::is(Bug::RepairIgnoresReplacement))
    }

    /// How long a node has been silent or healthy without a break. A few missed heartbeats are no break in its health,
    /// as busy nodes often miss some.
    fn presence(&self, node: NodeId, streak: &mut Streak) -> Presence {
        let router = &self.base.router;
        let boot = router.heard_last(node);
        if streak.boot != boot {
            *streak = Streak { boot, ..Streak::default() };
        }

        let verdict = router.verdicts().of(node);
        let runs = router.is_alive(node) || (streak.working_since.is_some() && !router.is_down(node));
        let works = runs && !verdict.has_failed();
        let is_stopping = router.peer(node).is_some_and(|peer| peer.stopping);
        let is_healthy = works && verdict.fault.is_none() && !is_stopping && router.cut_from(node).is_empty();
        streak.working_since = works.then(|| streak.working_since.unwrap_or_else(Instant::now));
        streak.healthy_since = is_healthy.then(|| streak.healthy_since.unwrap_or_else(Instant::now));

        let asked_ago = self.replacement_asked_ago(node);
        match router.silence(node) {
            Some(silence) if asked_ago.is_none_or(|ago| ago >= JOIN_REQUEST_TIME) => {
                Presence::Silent(asked_ago.map_or(silence, |ago| ago.min(silence)))
            }
            // A request to join delays the repair of the silent node, but does not make that node count as working.
            Some(_) if !planted::is(Bug::SilentReplacementWorks) => {
                Presence::Heard { working_for: None, healthy_for: None }
            }
            _ => Presence::Heard {
                working_for: streak.working_since.map(|since| since.elapsed()),
                healthy_for: streak.healthy_since.map(|since| since.elapsed()),
            },
        }
    }
}
