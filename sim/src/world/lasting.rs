//! A run with one fault that does not heal until the clients have been checked. A healthy majority can always
//! communicate, so every client must resume while the fault is in force. The run then heals the fault and compares the
//! replicas. It ends at its first violation, with a description of every node.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use model::GroupId;
use node_services::handles::NodeHandles;
use raft::Group;
use rand::RngExt;

use super::{NEVER, World};
use crate::checker::clients_progress::{self, RESUME_WITHIN};
use crate::checker::healthy_serves::HealthyServes;
use crate::checker::ready::{EveryNodeReady, READY_WITHIN};
use crate::checker::ready_caught_up::ReadyCaughtUp;
use crate::checker::{confirmed_committed, leaders_leave};
use crate::cluster::View;
use crate::fault::LastingFault;
use crate::history::History;
use crate::lookout::Lookout;
use crate::net::Filter;
use crate::panics;
use crate::plan::{GRACE, NODES, RACKS, set_heal_time};
use crate::probe::Probe;
use crate::report::{HOST_FAILED, PROVES_NOTHING};
use crate::schedule::Schedule;
use crate::workload::SharedHistory;
use crate::workload::sticky::{self, SharedProgress};

/// The longest that the run waits for a condition, such as a node that catches up.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which such a condition is checked.
const WAIT_INTERVAL: Duration = Duration::from_millis(10);
const TRANSFER_INTERVAL: Duration = Duration::from_millis(500);
/// The clients' timeout in a run whose faulty nodes cannot close their connections. Other runs have none.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the fault continues after the clients must have resumed.
const OBSERVATION: Duration = Duration::from_secs(5);
/// A starved node runs for the first tenth of each period.
const STARVATION_PERIOD_MS: Range<u64> = 400..800;
/// How long a node is down while its backlog grows.
const DOWNTIME: Duration = Duration::from_secs(6);
/// With the kernel's window, this delay limits a connection to about 600 KB/s.
const SLOW_LINK_DELAY: Duration = Duration::from_millis(60);
/// The time from the last write to the end of the run, at which no append may be in flight.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// The history has a violation, which ends the run.
struct Violated;

struct LastingRun {
    world: World,
    fault: LastingFault,
    nodes: u32,
    faulty: Vec<u32>,
    progress: SharedProgress,
    /// When the clients must have resumed.
    deadline: Duration,
    probe: Probe,
    lookout: Lookout,
    healthy_serves: HealthyServes,
}

/// Runs `fault` in the world of `seed`, writes the run into `history` and checks it.
pub fn run(seed: u64, fault: LastingFault, history: History) -> History {
    set_heal_time(NEVER);
    let history: SharedHistory = Rc::new(RefCell::new(history));
    panics::watch();
    let mut run = LastingRun::new(seed, fault, history.clone());
    if run.play(seed).is_err() {
        // A sweep prints only violations, so the descriptions are recorded as such.
        for view in run.world.views() {
            let state = view.on_its_clock(describe).unwrap_or_else(|| "it does not run".to_owned());
            let role = if run.faulty.contains(&view.node) { "faulty" } else { "healthy" };
            run.world.violate(format!("state of the {role} node {}: {state}", view.node));
        }
    }

    let (digest, chunks) = run.world.network.digest();
    run.world.tell(format!("{chunks} chunks moved, digest {digest:016x}"));
    drop(run);
    history.take()
}

impl LastingRun {
    fn new(seed: u64, fault: LastingFault, history: SharedHistory) -> Self {
        let schedule = Schedule::lasting(fault);
        let mut world = World::new(seed, &schedule, history);
        let nodes = if fault == LastingFault::LostRack { RACKS.len() as u32 } else { NODES };
        let faulty: Vec<u32> = if fault == LastingFault::LostRack {
            let lost = if seed.is_multiple_of(2) { "b" } else { "a" };
            (1..=nodes).filter(|node| rack_of(*node) == lost).collect()
        } else {
            vec![world.rng.random_range(1..=nodes)]
        };
        Self {
            world,
            fault,
            nodes,
            faulty,
            progress: SharedProgress::default(),
            deadline: NEVER,
            probe: Probe::default(),
            // The schedule does not say when the fault ends, so `finish` checks readiness instead of the lookout.
            lookout: Lookout::new(EveryNodeReady::new(&schedule, NODES, Duration::ZERO)),
            healthy_serves: HealthyServes::default(),
        }
    }

    fn play(&mut self, seed: u64) -> Result<(), Violated> {
        let loses_rack = self.fault == LastingFault::LostRack;
        self.wait_until("the founders are ready", Self::are_all_ready)?;
        if loses_rack {
            for node in NODES + 1..=self.nodes {
                self.world.machine(node).start();
            }
            self.wait_until("all five nodes are ready", Self::are_all_ready)?;
            self.wait_until("the controller has a voter in each rack", Self::are_voters_spread)?;
        }

        let response_timeout = if loses_rack { CLIENT_TIMEOUT } else { NEVER };
        let clients = sticky::run(self.nodes, response_timeout, self.progress.clone(), self.world.history.clone());
        self.world.sim.client("clients", clients);
        self.wait_until("every client has succeeded once", |run| {
            let progress = run.progress.borrow();
            !progress.clients.is_empty() && progress.clients.iter().all(|client| client.succeeded_at.is_some())
        })?;
        if !loses_rack && !seed.is_multiple_of(3) {
            self.gather_leaders(self.faulty[0])?;
        }
        let calm = Duration::from_millis(self.world.rng.random_range(1_000..2_000));
        self.pass(calm)?;

        self.deadline = self.world.now() + RESUME_WITHIN + if loses_rack { CLIENT_TIMEOUT } else { Duration::ZERO };
        self.world.tell(format!("FAULT {:?} of nodes {:?}", self.fault, self.faulty));
        self.set_links(true);
        if self.fault == LastingFault::Backlog {
            self.restart_behind(self.faulty[0])?;
        } else {
            self.hold_fault()?;
        }
        self.heal();
        self.finish()
    }

    /// Makes `node` the leader of every group.
    fn gather_leaders(&mut self, node: u32) -> Result<(), Violated> {
        let until = self.world.now() + WAIT_TIMEOUT;
        while self.world.now() < until {
            let mut has_transferred = false;
            for nth in 0..self.groups().len() as u32 {
                has_transferred |= self.world.transfer(nth, node);
            }
            if !has_transferred {
                return Ok(());
            }
            self.pass(TRANSFER_INTERVAL)?;
        }
        self.report([format!("node {node} does not get all leaderships: {PROVES_NOTHING}")])
    }

    /// Breaks or heals the links of the faulty node.
    fn set_links(&self, is_broken: bool) {
        let network = &self.world.network;
        let node = self.faulty[0];
        let filter = |from: u32, to: u32, filter: Filter| network.set_filter(from, to, is_broken.then_some(filter));
        for peer in (1..=self.nodes).filter(|peer| *peer != node) {
            match self.fault {
                LastingFault::Isolation => {
                    network.cut(node, peer, is_broken);
                    network.cut(peer, node, is_broken);
                }
                LastingFault::BlockedPort => filter(peer, node, Filter::DropConnections),
                LastingFault::RefusedPort => filter(peer, node, Filter::RefuseConnections),
                LastingFault::BlockedOutbound => filter(node, peer, Filter::DropConnections),
                LastingFault::LargePackets => {
                    filter(node, peer, Filter::DropLargeWrites);
                    filter(peer, node, Filter::DropLargeWrites);
                }
                LastingFault::Backlog => {
                    network.slow(peer, node, if is_broken { SLOW_LINK_DELAY } else { Duration::ZERO }, 0);
                }
                LastingFault::HungDisk | LastingFault::Starvation | LastingFault::LostRack => {}
            }
        }
    }

    /// Keeps the fault in force until [`OBSERVATION`] after the clients' deadline.
    fn hold_fault(&mut self) -> Result<(), Violated> {
        if self.fault == LastingFault::LostRack {
            for node in &self.faulty {
                self.world.power_loss(*node);
            }
        } else if self.fault != LastingFault::Starvation {
            self.healthy_serves.failed.clone_from(&self.faulty);
        }

        let node = self.faulty[0];
        let until = self.deadline + OBSERVATION;
        let period_ms: u64 = self.world.rng.random_range(STARVATION_PERIOD_MS);
        while self.world.now() < until {
            let now = self.world.now();
            if self.fault == LastingFault::HungDisk {
                // A sync that begins in this tick ends when the fault is healed.
                self.world.disks.slow(node, until - now);
            } else if self.fault == LastingFault::Starvation {
                self.world.machine(node).pause(now.as_millis() as u64 % period_ms >= period_ms / 10);
            }
            self.step()?;
        }
        self.report(leaders_leave::check(&self.world.views(), &self.faulty))
    }

    /// Keeps `node` down while a backlog grows, and checks its logs as soon as it is ready again.
    fn restart_behind(&mut self, node: u32) -> Result<(), Violated> {
        self.world.machine(node).kill();
        self.progress.borrow_mut().builds_backlog = true;
        self.pass(DOWNTIME)?;
        self.progress.borrow_mut().builds_backlog = false;

        let caught_up = ReadyCaughtUp::new(node, &self.world.views());
        self.world.tell(format!("node {node} starts again"));
        self.world.start(node);
        self.wait_until("the restarted node is ready", |run| {
            run.world.views().iter().any(|view| view.node == node && view.is_ready())
        })?;
        self.report(caught_up.check(&self.world.views()))
    }

    fn heal(&mut self) {
        self.world.tell("the fault is healed");
        set_heal_time(self.world.now());
        self.deadline = NEVER;
        self.set_links(false);
        for &node in &self.faulty {
            self.world.disks.slow(node, Duration::ZERO);
            self.world.machine(node).pause(false);
            self.world.start(node);
        }
    }

    /// Checks that the healed cluster is whole, and has lost nothing.
    fn finish(&mut self) -> Result<(), Violated> {
        self.pass(GRACE + SETTLE_DELAY)?;
        if !self.is_reached_within(READY_WITHIN - GRACE - SETTLE_DELAY, Self::are_all_ready)? {
            return self.report([format!("L1 EveryNodeReady: a node is not ready {READY_WITHIN:?} after healing")]);
        }

        let world = &self.world;
        self.probe.finish(world.now(), &world.views(), &world.disks, &mut world.history.borrow_mut());
        let lost =
            confirmed_committed::check(&self.progress.borrow().confirmed, &self.groups(), self.probe.committed());
        self.report(lost)
    }

    fn replicas(&self) -> Vec<Group> {
        self.world
            .views()
            .into_iter()
            .filter_map(|view| view.handles)
            .flat_map(|handles| handles.cluster.replicas().raft_groups())
            .collect()
    }

    fn groups(&self) -> BTreeSet<GroupId> {
        self.replicas().iter().map(Group::id).collect()
    }

    fn are_all_ready(&self) -> bool {
        self.world.views().iter().all(View::is_ready)
    }

    fn are_voters_spread(&self) -> bool {
        let is_spread = |replica: &Group| {
            let voter_sets = replica.metrics().voter_sets;
            let mut racks: Vec<&str> = voter_sets.iter().flatten().map(|voter| rack_of(voter.node().0)).collect();
            racks.sort_unstable();
            racks == ["a", "b", "c"]
        };
        self.replicas().iter().filter(|replica| replica.id() == GroupId::CONTROLLER).all(is_spread)
    }

    fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), Violated> {
        if !self.is_reached_within(WAIT_TIMEOUT, holds)? {
            return self.report([format!("{WAIT_TIMEOUT:?} pass before {what}: {PROVES_NOTHING}")]);
        }
        self.world.tell(what);
        Ok(())
    }

    fn is_reached_within(&mut self, time: Duration, holds: impl Fn(&Self) -> bool) -> Result<bool, Violated> {
        let until = self.world.now() + time;
        while !holds(self) {
            if self.world.now() >= until {
                return Ok(false);
            }
            self.pass(WAIT_INTERVAL)?;
        }
        Ok(true)
    }

    fn pass(&mut self, time: Duration) -> Result<(), Violated> {
        let until = self.world.now() + time;
        while self.world.now() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Runs one tick and its checkers.
    fn step(&mut self) -> Result<(), Violated> {
        if let Err(error) = self.world.step() {
            return self.report([format!("{HOST_FAILED}: {error}")]);
        }

        let at = self.world.now();
        let views = self.world.views();
        self.probe.look(at, &views, &self.world.disks, &mut self.world.history.borrow_mut());
        self.lookout.look(at, &views, &mut self.world.history.borrow_mut());
        self.healthy_serves.look(at, &views, &mut self.world.history.borrow_mut());
        self.report(clients_progress::check(at, self.deadline, &self.progress.borrow().clients))
    }

    /// Records the violations. Fails if the history has any, including earlier ones.
    fn report(&self, violations: impl IntoIterator<Item = String>) -> Result<(), Violated> {
        for violation in violations {
            self.world.violate(violation);
        }
        if self.world.history.borrow().violations.is_empty() { Ok(()) } else { Err(Violated) }
    }
}

fn rack_of(node: u32) -> &'static str {
    RACKS[node as usize - 1]
}

/// A node's verdict and readiness, and one line for each of its replicas.
fn describe(handles: &NodeHandles) -> String {
    let readiness = handles.cluster.health().readiness();
    let ready = if readiness.ready { "ready".to_owned() } else { format!("not ready ({})", readiness.reason) };
    let mut lines = vec![format!("{:?}, {ready}", handles.verdicts().own())];

    let image = handles.image();
    for replica in handles.cluster.replicas().raft_groups() {
        let name = image.partition_of_group(replica.id()).map_or("controller", |(topic, _)| topic.name.as_str());
        let metrics = replica.metrics();
        let voters: Vec<u32> = metrics.status.voters.iter().map(|voter| voter.node().0).collect();
        lines.push(format!(
            "group {} ({name}): leader {:?} in term {}, voters {voters:?}, last {:?}, committed {:?}, applied {:?}",
            replica.id(),
            metrics.status.leader.map(|leader| leader.0),
            metrics.status.term,
            metrics.last,
            metrics.committed,
            metrics.applied
        ));
    }
    lines.join("\n    ")
}
