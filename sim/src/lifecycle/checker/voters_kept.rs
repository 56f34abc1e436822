//! C11: the number of the controller's voters never falls because a node is down, and growing to five voters never
//! costs the controller its tolerance of a lost rack.

use std::collections::BTreeSet;
use std::time::Duration;

use model::controller::Duty;
use model::{GroupId, NodeId};

use crate::lifecycle::tuning::{POLL_INTERVAL, REACTION_TIME};
use crate::lifecycle::world::World;

const NAME: &str = "C11 VotersKept";

#[derive(Default)]
pub struct VotersKept {
    next_poll: Duration,
    voters: BTreeSet<NodeId>,
    /// A decommissioned node gives up its seat, even if the decommission is undone a moment later.
    ever_leaving: BTreeSet<NodeId>,
}

impl VotersKept {
    pub fn look(&mut self, world: &mut World) {
        let leaving = world.image.duties.iter().filter(|(_, duty)| **duty == Duty::Leaving);
        self.ever_leaving.extend(leaving.map(|(node, _)| *node));
        if world.recovery.is_unfinished {
            self.voters.clear();
            return;
        }
        if world.now() < self.next_poll {
            return;
        }
        self.next_poll = world.now() + POLL_INTERVAL;

        let Some(voters) = voters_of_leader(world) else { return };
        let before = std::mem::replace(&mut self.voters, voters.clone());
        if !before.is_disjoint(&self.ever_leaving) {
            return;
        }

        // An even number of voters may fall by one, which can spread them better and tolerates as many failures.
        let has_dropped_absent = before.difference(&voters).any(|node| world.absence(*node) > REACTION_TIME);
        if voters.len() < before.len() && before.len() % 2 == 1 && has_dropped_absent {
            world.violate(format!("{NAME}: the voters fall from {before:?} to {voters:?} because a node is down"));
        }
        if (before.len(), voters.len()) == (3, 5) && tolerates_rack(world, &before) && !tolerates_rack(world, &voters) {
            world.violate(format!("{NAME}: the voters {before:?} tolerate a lost rack, but {voters:?} do not"));
        }
    }
}

/// The voters that the controller's leader has or is changing to.
fn voters_of_leader(world: &World) -> Option<BTreeSet<NodeId>> {
    let replicas = world.replicas(world.leader_of(GroupId::CONTROLLER)?);
    let metrics = replicas.iter().find(|replica| replica.id() == GroupId::CONTROLLER)?.metrics();
    Some(metrics.voter_sets.last()?.iter().map(|voter| voter.node()).collect())
}

fn tolerates_rack(world: &World, voters: &BTreeSet<NodeId>) -> bool {
    let outside = |rack: u32| voters.iter().filter(|voter| voter.0 % world.layout.racks != rack).count();
    (0..world.layout.racks).all(|rack| outside(rack) > voters.len() / 2)
}
