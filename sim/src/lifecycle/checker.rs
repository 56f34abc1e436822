//! The promises of the lifecycle simulation, one per file. They judge by the disks and by what the world has done.

mod automatic_moves_safe;
pub mod copies_named;
mod guards_hold;
mod headroom_kept;
pub mod impostors_rejected;
pub mod intact_serves;
pub mod leaderless_reported;
pub mod logs_replicated;
mod loss_repaired;
pub mod metadata_prompt;
pub mod offsets_stay_valid;
pub mod one_cluster;
mod plan_reached;
mod reserve_kept;
pub mod runbook_heals;
mod voters_kept;
pub mod writes_survive;

use super::world::{Exit, World};
use automatic_moves_safe::AutomaticSteps;
use guards_hold::GuardsHold;
use headroom_kept::HeadroomKept;
use intact_serves::IntactServes;
use loss_repaired::LossRepaired;
use plan_reached::PlanReached;
use reserve_kept::ReserveKept;
use voters_kept::VotersKept;

/// The checkers that see every tick. Each returns at once unless something that concerns it has changed.
#[derive(Default)]
pub struct Observers {
    intact: IntactServes,
    reserve: ReserveKept,
    plans: PlanReached,
    steps: AutomaticSteps,
    guards: GuardsHold,
    headroom: HeadroomKept,
    repairs: LossRepaired,
    voters: VotersKept,
}

impl Observers {
    pub fn look(&mut self, world: &mut World, exits: &[Exit]) {
        self.intact.look(world, exits);
        self.reserve.look(world);
        self.plans.look(world);
        let steps = self.steps.look(world);
        self.guards.look(world, &steps);
        self.headroom.look(world, &steps);
        self.repairs.look(world);
        self.voters.look(world);
    }
}
