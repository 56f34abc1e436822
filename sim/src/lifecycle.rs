//! The lifecycle simulation: operators add, replace, repair and remove nodes, and sometimes make mistakes.
//!
//! A run has four phases. The cluster forms and gets its topics (`setup`). The schedule's actions are carried out while
//! a light workload writes to every kind of Raft group (`perform`, `workload`). An operator then follows the runbook
//! until the cluster is healthy (`runbook`). Finally, every acknowledged write is read back.
//!
//! These steps are ordinary `async` functions, which [`run`] polls once per tick (`shared`). They reach a node by
//! spawning work in its process, so requests end when that process does.
//!
//! Invariants: the seed and the schedule decide everything. A run ends at its first violation. Any subset of a
//! schedule's acts is a valid schedule, because `rules` checks each action when it is due.

pub mod action;
mod checker;
mod machines;
mod operator;
mod perform;
pub mod recipes;
mod repair_obstacles;
mod rules;
mod runbook;
pub mod scenarios;
mod setup;
mod shared;
mod throttled_moves;
mod tuning;
mod workload;
mod world;

use futures::FutureExt;
use futures::future::{join, select};

use crate::history::History;
use crate::panics;
use crate::report::PROVES_NOTHING;
use crate::schedule::Act;
use action::Layout;
use checker::{Observers, leaderless_reported, logs_replicated, offsets_stay_valid, runbook_heals, writes_survive};
use shared::SharedWorld;
use world::World;

/// Runs `acts` on the cluster of `layout`, and writes the result into `history`.
pub fn run(seed: u64, layout: &Layout, acts: &[Act], history: History) -> History {
    panics::watch();
    let world = SharedWorld::new(World::new(seed, layout.clone(), history));
    let mut observers = Observers::default();

    let mut phases = run_phases(&world, acts).boxed_local();
    let mut has_failed = false;
    while !has_failed && phases.as_mut().now_or_never().is_none() {
        has_failed = world.with(|world| {
            let exits = world.step();
            observers.look(world, &exits);
            !world.history.violations.is_empty()
        });
    }
    drop(phases);

    world.with(|world| {
        world.tell_state();
        std::mem::take(&mut world.history)
    })
}

async fn run_phases(world: &SharedWorld, acts: &[Act]) {
    if let Err(error) = setup::prepare(world).await {
        world.violate(format!("the setup failed: {error}; {PROVES_NOTHING}"));
        return;
    }

    let endless = join(workload::run(world), leaderless_reported::watch(world, acts));
    select(act_and_check(world, acts).boxed_local(), endless.boxed_local()).await;
}

async fn act_and_check(world: &SharedWorld, acts: &[Act]) {
    world.tell("PHASE the actions begin");
    let setup_writes = world.with(|world| world.writes.len());
    let effective = perform::all(world, acts).await;
    let has_written = world.with(|world| world.writes[setup_writes..].iter().any(|write| write.acknowledged.is_some()));

    world.tell("PHASE the operator follows the runbook");
    let Some(contents) = runbook_heals::check(world).await else { return };
    world.with(|world| writes_survive::check(world, &contents));
    logs_replicated::check(world, acts).await;
    offsets_stay_valid::check(world, &contents).await;

    if effective == 0 {
        world.violate(format!("no action took effect: {PROVES_NOTHING}"));
    } else if !has_written {
        world.violate(format!("no write was acknowledged during the actions: {PROVES_NOTHING}"));
    }
}
