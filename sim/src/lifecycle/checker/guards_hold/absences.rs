//! How long each node may count as down although it was heard in between, because it has not stayed up. Any node can
//! become the controller's leader, so an absence lasts while any node could still remember it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::NodeId;
use model::automation::Policy;

use crate::cluster::State;
use crate::lifecycle::tuning::{NODE_DEAD_AFTER, REACTION_TIME};
use crate::lifecycle::world::World;

/// A running node counts as down only after this many starts within one absence.
const CRASH_LOOP_STARTS: u32 = 3;

#[derive(Default)]
pub struct Absences {
    open: BTreeMap<NodeId, Absence>,
    /// When the last known process of each node started.
    started: BTreeMap<NodeId, Duration>,
}

struct Absence {
    since: Duration,
    last_missed: Duration,
    starts: u32,
}

impl Absences {
    /// `hears` has the nodes that each gateway hears directly.
    pub fn follow(&mut self, world: &World, hears: &BTreeMap<u32, BTreeSet<NodeId>>) {
        let now = world.now();
        // A process that resumes has missed all other nodes.
        let is_any_paused = world.members().any(|(host, _)| world.host(host).machine.state() == State::Paused);
        for node in world.image.nodes.keys().copied() {
            let run = world.host_of(node.0).and_then(|host| world.host(host).run.as_ref());
            let started = run.map(|run| run.running_since);
            let has_started = started.is_some_and(|at| self.started.insert(node, at).is_some_and(|last| last != at));

            if has_started || is_any_paused || hears.values().any(|heard| !heard.contains(&node)) {
                let since = now.saturating_sub(NODE_DEAD_AFTER);
                let absence = self.open.entry(node).or_insert(Absence { since, last_missed: now, starts: 0 });
                absence.last_missed = now;
                absence.starts += u32::from(has_started);
            }
        }

        let memory = Policy::of(&world.image).probation_time() + NODE_DEAD_AFTER * 2 + REACTION_TIME;
        self.open.retain(|_, absence| now < absence.last_missed + memory);
    }

    /// How long `node` may count as down, given the length of its present `silence`.
    pub fn down_for(&self, now: Duration, node: NodeId, silence: Duration) -> Duration {
        let absence = self.open.get(&node).filter(|absence| !silence.is_zero() || absence.starts >= CRASH_LOOP_STARTS);
        absence.map_or(silence, |absence| silence.max(now - absence.since))
    }
}
