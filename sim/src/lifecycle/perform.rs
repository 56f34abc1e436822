//! Carries out the acts of a schedule concurrently, and counts those that took effect.
//!
//! The times of a schedule count from the end of the setup. An act first waits until `rules` allows it. The later acts
//! of its scenario are delayed by as much, so that a pause still meets the rebalance that it was meant for.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::FutureExt;
use serde_json::json;

use super::action::Action;
use super::shared::{SharedWorld, run_all};
use super::tuning::{ACTIONS_END, AFTERMATH, PRECONDITION_TIMEOUT};
use super::world::World;
use super::{machines, operator, repair_obstacles, rules, runbook, throttled_moves};
use crate::fault::Fault;
use crate::schedule::Act;

/// An action that took effect.
struct Event {
    name: String,
    began: Duration,
    ended: Duration,
}

struct Performer<'a> {
    world: &'a SharedWorld,
    acts: &'a [Act],
    origin: Duration,
    /// When each act began, or was skipped.
    began: Vec<Cell<Option<Duration>>>,
    events: RefCell<Vec<Event>>,
}

/// Returns the number of acts that took effect, once all have ended.
pub async fn all(world: &SharedWorld, acts: &[Act]) -> usize {
    let began = vec![Cell::new(None); acts.len()];
    let performer = Performer { world, acts, origin: world.now(), began, events: RefCell::default() };
    run_all((0..acts.len()).map(|index| performer.perform(index).boxed_local()).collect()).await;

    let events = performer.events.take();
    for (index, event) in events.iter().enumerate() {
        let overlaps = |other: &Event| other.began <= event.ended + AFTERMATH && event.began <= other.ended + AFTERMATH;
        let others = events[..index].iter().chain(&events[index + 1..]);
        let names: Vec<&str> = others.filter(|other| overlaps(other)).map(|other| other.name.as_str()).collect();
        world.with(|world| world.history.coverage_mut().overlapped(&event.name, &names));
    }
    events.len()
}

impl Performer<'_> {
    async fn perform(&self, index: usize) {
        let world = self.world;
        let act = &self.acts[index];
        let Fault::Lifecycle(action) = &act.fault else { panic!("a lifecycle schedule cannot contain {}", act.fault) };
        let duration = act.until_ms.map(|until_ms| Duration::from_millis(until_ms.saturating_sub(act.at_ms)));

        self.wait_until_due(index).await;
        let timeout = PRECONDITION_TIMEOUT.min((self.origin + ACTIONS_END).saturating_sub(world.now()));
        let hosts = world.wait_for(timeout, |world| claim(world, action, index)).await;
        let began = world.now();
        self.began[index].set(Some(began));
        let Some(hosts) = hosts else {
            world.tell(format!("(not allowed now) {action:?}"));
            return;
        };

        let length = duration.map(|duration| format!(" for {duration:?}")).unwrap_or_default();
        world.tell(format!("ACTION {action:?}{length}"));
        let has_effect = carry_out(world, action, &hosts, duration).await;
        world.with(|world| {
            for host in hosts {
                world.host_mut(host).claimed_by.take_if(|claimant| *claimant == index);
            }
        });

        if has_effect {
            self.events.borrow_mut().push(Event { name: action.name(), began, ended: world.now() });
        } else {
            world.tell(format!("(no effect) {action:?}"));
        }
    }

    async fn wait_until_due(&self, index: usize) {
        let act = &self.acts[index];
        let due = match self.acts[..index].iter().rposition(|earlier| earlier.scenario == act.scenario) {
            Some(previous) => {
                let gap = Duration::from_millis(act.at_ms - self.acts[previous].at_ms);
                self.world.until(|_| self.began[previous].get()).await + gap
            }
            None => self.origin + Duration::from_millis(act.at_ms),
        };
        self.world.sleep(due.saturating_sub(self.world.now())).await;
    }
}

fn claim(world: &mut World, action: &Action, index: usize) -> Option<Vec<u32>> {
    let hosts = rules::hosts_for(world, action)?;
    for host in &hosts {
        world.host_mut(*host).claimed_by = Some(index);
    }
    Some(hosts)
}

/// Returns whether the action took effect. [`rules::hosts_for`] gives the order of `hosts`.
async fn carry_out(world: &SharedWorld, action: &Action, hosts: &[u32], duration: Option<Duration>) -> bool {
    let length = duration.unwrap_or_default();
    match *action {
        Action::Rebalance => operator::run_operation(world, "/v1/rebalance", json!({})).await,
        Action::Move { partition, ref to } => operator::move_partition(world, partition, to).await,
        Action::Drain { node, force } => operator::drain(world, node, force, length).await,
        Action::Decommission { node, force } => {
            operator::run_operation(world, &format!("/v1/nodes/{node}/decommission"), json!({ "force": force })).await
        }
        Action::Remove { node, .. } => operator::remove(world, node, hosts.first().copied()).await,
        Action::Suspend => operator::suspend(world, length).await,
        Action::Cancel => operator::steer_all(world, "cancel").await,
        Action::AwaitOperations => operator::await_operations(world).await,
        Action::Recover { interrupt_ms } => runbook::recover(world, interrupt_ms.map(Duration::from_millis)).await,
        Action::Join { node, .. } | Action::ReplaceDisk { node, .. } => {
            world.with(|world| world.start_empty(hosts[0], node));
            true
        }
        Action::ReplaceFirstDisk { is_cut_off: false } => machines::replace_first_disk(world, hosts[0]).await,
        Action::ReplaceFirstDisk { is_cut_off: true } => machines::start_second_cluster(world, hosts[0]).await,
        Action::Outage { cause, .. } => machines::outage(world, hosts[0], cause, length).await,
        Action::Lose { .. } => machines::lose(world, hosts[0], duration).await,
        Action::ReadErrors { is_io, .. } => world.with(|world| machines::fail_reads(world, hosts[0], is_io)),
        Action::BadSector { partition, percent, .. } => machines::bad_sector(world, hosts[0], partition, percent).await,
        Action::NoVolume { .. } => machines::start_without_volume(world, hosts[0], length).await,
        Action::ChangeAddress { .. } => machines::change_address(world, hosts[0], hosts[1]).await,
        Action::WrongAddress { node, .. } => machines::wrong_address(world, node, hosts[1], hosts[0]).await,
        Action::StartClone { is_idle, .. } => machines::start_clone(world, hosts[0], hosts[1], is_idle).await,
        Action::CloneBehindCutLink { .. } => machines::clone_behind_cut_link(world, hosts[0], hosts[1]).await,
        Action::DuplicateId { node } => machines::duplicate_id(world, node, hosts[1]).await,
        Action::OldCopy { .. } => machines::start_old_copy(world, hosts[0]).await,
        Action::WrongMark { .. } => machines::wrong_mark(world, hosts[0]).await,
        Action::Wait => {
            world.sleep(length).await;
            true
        }
        Action::Throttle => operator::throttle(world).await,
        Action::ThrottledMoves => throttled_moves::run(world, length).await,
        Action::PauseAutomation => operator::pause_automation(world, length).await,
        Action::Split { ref nodes, ref from } => machines::split(world, nodes, from, length).await,
        Action::Upgrade { .. } => machines::upgrade(world, hosts[0], length).await,
        Action::FillDisk { node } => machines::fill_disk(world, node, length).await,
        Action::CrowdDisks { room_kib } => repair_obstacles::crowd_disks(world, room_kib << 10, length).await,
        Action::CrashLoop { restart_ms, .. } => {
            repair_obstacles::crash_loop(world, hosts[0], Duration::from_millis(restart_ms), length).await
        }
    }
}
