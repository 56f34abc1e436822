//! Forms the cluster of a layout, and creates its topics. Slow links and small disks take effect only afterwards.

use std::time::Duration;

use futures::future::try_join_all;
use model::config::{REBALANCE_AFTER, REPAIR_AFTER};
use model::controller::Command;
use node_cluster::access::Permit;
use node_services::handles::NodeHandles;
use serde_json::json;
use tokio::task::JoinSet;

use super::action::Delays;
use super::rules;
use super::shared::SharedWorld;
use super::tuning::{
    BALLAST_PARTITIONS, BALLAST_RECORDS, LARGE_BALLAST_RECORDS, LONG_LOG_ENTRIES, POLL_INTERVAL, STEP_TIMEOUT,
};
use super::workload::{self, BALLAST, EVENTS, EVENTS_PARTITIONS, Log, QUEUE};
use super::world::{StartOptions, World};

pub async fn prepare(world: &SharedWorld) -> Result<(), String> {
    let layout = world.with(|world| world.layout.clone());
    start_nodes(world, 1, layout.founders).await?;
    start_nodes(world, layout.founders + 1, layout.nodes).await?;

    world.post("/v1/configs", json!({ "set": { "offsets.topic.num.partitions": "1" } })).await?;
    for (name, partitions) in [(BALLAST, BALLAST_PARTITIONS), (EVENTS, EVENTS_PARTITIONS)] {
        world
            .post("/v1/topics", json!({ "name": name, "partitions": partitions, "replicas": layout.replicas }))
            .await?;
    }
    world.post("/v1/queues", json!({ "name": QUEUE })).await?;
    world.call(1, STEP_TIMEOUT, create_shard).await?;
    if layout.has_long_log {
        world.call(1, STEP_TIMEOUT, lengthen_log).await?;
    }

    try_join_all((0..BALLAST_PARTITIONS).map(|partition| write_ballast(world, partition))).await?;
    if let Some(Delays { repair_ms, rebalance_ms }) = layout.delays {
        let set = json!({ REPAIR_AFTER: repair_ms.to_string(), REBALANCE_AFTER: rebalance_ms.to_string() });
        world.post("/v1/configs", json!({ "set": set })).await?;
    }
    world.with(apply_limits);
    Ok(())
}

async fn start_nodes(world: &SharedWorld, first: u32, last: u32) -> Result<(), String> {
    world.with(|world| {
        for node in first..=last {
            let directory = world.empty_directory(node, node);
            directory.disk.free();
            world.start_on(node, directory, StartOptions { is_founding: first == 1, ..StartOptions::default() });
        }
    });
    let is_ready = world.wait_until(STEP_TIMEOUT, rules::is_calm).await;
    if is_ready { Ok(()) } else { Err(format!("the nodes {first} to {last} do not become ready")) }
}

/// The first search for a coordinator creates the shard.
async fn create_shard(handles: NodeHandles) -> Result<(), String> {
    handles.groups.coordinator("any").await.map(drop).map_err(|error| error.to_string())
}

/// A repeated `Found` changes nothing, so these commands only add entries to the controller's log.
async fn lengthen_log(handles: NodeHandles) -> Result<(), String> {
    let mut proposals = JoinSet::new();
    for _ in 0..LONG_LOG_ENTRIES {
        let cluster = handles.cluster.clone();
        let command = Permit::node(Command::Found { cluster_id: String::new(), founders: 0 });
        proposals.spawn(async move { cluster.metadata().control(command).await.is_ok() });
    }
    let _committed_or_not = proposals.join_all().await;
    Ok(())
}

async fn write_ballast(world: &SharedWorld, partition: i32) -> Result<(), String> {
    let is_large = partition == 0 && world.with(|world| world.layout.has_large_ballast);
    for _ in 0..if is_large { LARGE_BALLAST_RECORDS } else { BALLAST_RECORDS } {
        let deadline = world.now() + STEP_TIMEOUT;
        while let Err(error) = workload::write(world, Log::Topic(BALLAST, partition)).await {
            if world.now() >= deadline {
                return Err(error);
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn apply_limits(world: &mut World) {
    for (host, directory) in world.members() {
        directory.disk.set_free(world.initial_free_bytes(host));
    }

    let delay = Duration::from_millis(world.layout.link_delay_ms);
    for from in world.all_hosts() {
        for to in world.all_hosts().filter(|to| *to != from) {
            world.network.slow(from, to, delay, 0);
        }
    }
}
