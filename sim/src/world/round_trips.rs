//! A run of its own, which counts the round trips between nodes that operations take (docs/operate/networks.md). The
//! links between nodes have a fixed latency, disks have none, and clients have one tick. The time of an operation
//! therefore shows how many messages between nodes it has waited for. Every row is measured, even if another one fails.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{FutureExt, LocalBoxFuture};
use model::GroupId;
use node_base::config::{Config, Limits, Raft};

use super::{TICK, World};
use crate::cluster::View;
use crate::history::History;
use crate::panics;
use crate::plan::{COPIERS, NODES, ORDERS, SHIPMENTS, host};
use crate::report::PROVES_NOTHING;
use crate::schedule::Schedule;
use crate::workload::SharedHistory;
use crate::workload::round_trips::Offsets::{AfterRecords, BeforeRecords, Never};
use crate::workload::round_trips::Operation::{
    DeclareExisting, PublishAfterQuiet, PublishBesideAnother, PublishBurst, Transactions,
};
use crate::workload::round_trips::{Operation, TRANSACTIONAL_ID, prepare};
use crate::workload::transactions::session::Protocol::{V1, V2};

const ROUND_TRIP: Duration = Duration::from_millis(160);
/// The part of a round trip that ticks and batching may add. One more message between nodes adds a half.
const TOLERANCE: f64 = 0.45;
/// Long enough for new groups to elect their leaders, and for the nodes to measure their distances.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
const TRANSFER_INTERVAL: Duration = Duration::from_millis(200);
const TRANSFER_ATTEMPTS: usize = 20;

/// Leads the controller, the queue and the topic.
const LEADER: u32 = 1;
const ELSEWHERE: u32 = 2;
const TRANSACTION_COORDINATOR: u32 = 2;
const GROUP_COORDINATOR: u32 = 3;

/// Each operation with the most round trips that it may take.
const ROWS: &[(&str, Operation, u32)] = &[
    ("publish beside another publisher, at the leader", PublishBesideAnother(LEADER), 1),
    ("publish beside another publisher, elsewhere", PublishBesideAnother(ELSEWHERE), 2),
    ("first publish after 4 s of quiet, at the leader", PublishAfterQuiet(LEADER), 1),
    ("first publish after 4 s of quiet, elsewhere", PublishAfterQuiet(ELSEWHERE), 2),
    ("declare an existing queue, at the leader", DeclareExisting(LEADER), 2),
    ("declare an existing queue, elsewhere", DeclareExisting(ELSEWHERE), 3),
    // Without pipelining, each of the three requests would take two round trips.
    ("1,500 publishes at once, elsewhere", PublishBurst(ELSEWHERE), 3),
    ("transactions in a row, version 1", Transactions(V1, Never), 4),
    ("transactions in a row, version 2", Transactions(V2, Never), 4),
    ("transactions with offsets, version 1", Transactions(V1, AfterRecords), 6),
    ("transactions with offsets, version 2", Transactions(V2, AfterRecords), 6),
    ("transactions with offsets first, version 2", Transactions(V2, BeforeRecords), 6),
];

/// Writes the table into `history`, followed by a violation for each row that exceeds its limit.
pub fn run(seed: u64, history: History) -> History {
    let history: SharedHistory = Rc::new(RefCell::new(history));
    panics::watch();
    let mut world = World::new(seed, &Schedule::default(), history.clone());
    let failures = match set_up(&mut world) {
        Ok(()) => measure(&mut world),
        Err(failure) => vec![failure],
    };
    for failure in failures {
        world.violate(failure);
    }
    drop(world);
    history.take()
}

fn set_up(world: &mut World) -> Result<(), String> {
    world.sim.set_max_message_latency(TICK);
    for node in 1..=NODES {
        world.disks.remove_latency(node);
        world.machine(node).kill();
        world.machine(node).start_with(use_default_timing);
    }
    world.wait_until("the nodes are ready", |world| world.views().iter().all(View::is_ready))?;

    let preparing = prepare(world.history.clone()).boxed_local();
    run_client(world, preparing)?;
    world.pass(SETTLE_DELAY)?;
    let leaders = wanted_leaders(world).ok_or_else(|| format!("a Raft group is missing: {PROVES_NOTHING}"))?;
    for (group, node) in leaders {
        move_leader(world, group, node)?;
    }

    for one in 1..=NODES {
        for other in 1..one {
            world.sim.set_link_latency(host(one), host(other), ROUND_TRIP / 2);
        }
    }
    world.pass(SETTLE_DELAY)
}

/// Undoes the settings with which other runs provoke rare states.
fn use_default_timing(config: &mut Config) {
    config.limits = Limits::default();
    config.raft.quiesce_after = Raft::default().quiesce_after;
    config.raft.catch_up_bytes_per_second = Raft::default().catch_up_bytes_per_second;
}

fn wanted_leaders(world: &World) -> Option<[(GroupId, u32); 5]> {
    let image = world.running()?.1.image();
    let partition = |name: &str| image.topic(name).map(|topic| topic.partitions[0].group);
    let shard = |key: &str| -> Option<GroupId> {
        let (topic, index) = image.shard_of(key)?;
        Some(image.topic_by_id(topic)?.partition(index)?.group)
    };
    assert_ne!(shard(TRANSACTIONAL_ID)?, shard(COPIERS)?, "the two coordinators need different shards");

    Some([
        (GroupId::CONTROLLER, LEADER),
        (partition(SHIPMENTS)?, LEADER),
        (partition(ORDERS)?, LEADER),
        (shard(TRANSACTIONAL_ID)?, TRANSACTION_COORDINATOR),
        (shard(COPIERS)?, GROUP_COORDINATOR),
    ])
}

fn move_leader(world: &mut World, group: GroupId, node: u32) -> Result<(), String> {
    let nth = (0..u32::MAX).find(|nth| world.group(*nth) == Some(group)).expect("the image has the group");
    let handles = world.machine(node).view().handles.expect("a ready node runs");
    for _ in 0..TRANSFER_ATTEMPTS {
        if handles
            .cluster
            .replicas()
            .raft_groups()
            .into_iter()
            .any(|raft| raft.id() == group && raft.status_now().is_leader)
        {
            return Ok(());
        }
        world.transfer(nth, node);
        world.pass(TRANSFER_INTERVAL)?;
    }
    Err(format!("node {node} does not become the leader of {group:?}: {PROVES_NOTHING}"))
}

/// Returns the failures.
fn measure(world: &mut World) -> Vec<String> {
    let mut failures = Vec::new();
    for &(name, operation, limit) in ROWS {
        let timing = operation.time(world.history.clone());
        match run_client(world, timing) {
            Ok(time) => {
                let count = time.div_duration_f64(ROUND_TRIP);
                world.tell(format!("{name:<50} {count:.2} round trips, limit {limit}"));
                // No operation can do without a quorum.
                if !(1.0 - TOLERANCE..f64::from(limit) + TOLERANCE).contains(&count) {
                    failures.push(format!("{name}: {count:.2} round trips instead of {limit}"));
                }
            }
            Err(failure) => failures.push(format!("{name}: {failure}")),
        }
    }
    failures
}

/// Runs `work` on a new client host, and steps the world until it ends.
fn run_client<T: 'static>(world: &mut World, work: LocalBoxFuture<'static, anyhow::Result<T>>) -> Result<T, String> {
    let outcome: Rc<RefCell<Option<anyhow::Result<T>>>> = Rc::default();
    let report = outcome.clone();
    let name = format!("client{}", world.now().as_millis());
    world.sim.client(name, async move {
        let result = work.await;
        *report.borrow_mut() = Some(result);
        Ok(())
    });

    world.wait_until("a client is done", |_| outcome.borrow().is_some())?;
    outcome.take().expect("the wait has ended").map_err(|error| format!("{error:#}"))
}
