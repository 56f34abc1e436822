//! The workload of consumer groups: a producer, three groups (dynamic members, static members, consumer protocol), and
//! watchers that ask every node for committed offsets. Members leave, crash, crash between join and sync, or stall
//! beyond their session and then commit. At the end one member of each group crashes for good.

mod classic;
pub mod coordinator;
mod jobs;
mod modern;
mod slot;

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use wire::kafka::messages::FindCoordinatorRequest;

use super::client::Client;
use super::{PAUSE, SharedHistory, admin, now};
use crate::plan::{GROUPS, JOBS, SHARDS, workload_end};
use coordinator::FIND_VERSION;

/// Session timeout of a member.
const SESSION: Duration = Duration::from_millis(1_500);
/// How long a rebalance waits for its members.
const REBALANCE: Duration = Duration::from_millis(1_500);
/// How long a new group waits for more members.
const GATHER_MS: u32 = 200;
/// A group that is not done by then never will be.
const GIVE_UP: Duration = Duration::from_secs(48);
/// The most members of a group at a time. Members in the last slot are often short-lived.
const SLOTS: u32 = 4;

/// Sets the group configs and creates the coordinator shards. Runs before any topic is created.
pub async fn prepare(nodes: u32) {
    let mut client = Client::new(nodes, 0);
    let configs = [
        ("group.min.session.timeout.ms", "500".to_owned()),
        ("group.consumer.session.timeout.ms", SESSION.as_millis().to_string()),
        ("group.initial.rebalance.delay.ms", GATHER_MS.to_string()),
        ("offsets.topic.num.partitions", SHARDS.to_string()),
    ];
    admin::configure_cluster(nodes, &configs).await;

    let keys = GROUPS.iter().map(|group| group.name.to_owned().into()).collect();
    let find = FindCoordinatorRequest::default().with_coordinator_keys(keys);
    loop {
        match client.call_any(FIND_VERSION, &find).await {
            Ok(answer) if answer.coordinators.iter().all(|found| found.error_code == 0) => return,
            _ => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Begins all clients of the groups.
pub fn spawn(nodes: u32, history: &SharedHistory, rng: &mut SmallRng, tasks: &mut JoinSet<()>) {
    history.borrow_mut().groups.is_enabled = true;
    let mut fresh = || SmallRng::seed_from_u64(rng.random());
    tasks.spawn_local(jobs::produce(nodes, history.clone(), fresh(), workload_end()));
    for group in GROUPS {
        for number in 0..SLOTS {
            tasks.spawn_local(slot::run(group, number, nodes, history.clone(), fresh()));
        }
    }
    for node in 1..=nodes {
        tasks.spawn_local(coordinator::watch(node, nodes, history.clone(), fresh(), workload_end()));
    }
}

/// Reads the committed offsets at the end of the run.
pub async fn everything(nodes: u32, history: SharedHistory) {
    for group in GROUPS {
        let mut coordinator = coordinator::CoordinatorClient::new(group.name, nodes, history.clone());
        while now() < GIVE_UP && coordinator.offsets(&(0..JOBS.partitions).collect::<Vec<_>>()).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}
