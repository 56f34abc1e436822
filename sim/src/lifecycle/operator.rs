//! The commands of operators, as requests to the admin API. Each returns whether the cluster accepted it.

use std::time::Duration;

use node_admin::views::OperationView;
use serde_json::{Value, json};

use super::shared::{Request, SharedWorld};
use super::tuning::{
    OBSERVATION_TIME, RETRY_INTERVAL, STEP_TIMEOUT, TARGET_TIMEOUT, TARGET_TIMEOUT_MARGIN, THROTTLE_BYTES_PER_SECOND,
};
use super::world::StartOptions;
use super::{machines, rules};

pub const THROTTLE_KEY: &str = model::config::THROTTLED_RATE;

/// Starts an operation, and watches it for a while. The operation continues if it takes longer.
pub async fn run_operation(world: &SharedWorld, path: &str, body: Value) -> bool {
    let response = world.post(path, body).await;
    let Some(id) = response.ok().and_then(|response| response["operation"].as_u64()) else { return false };
    watch(world, STEP_TIMEOUT, Some(id)).await;
    true
}

pub async fn open_operations(world: &SharedWorld) -> Result<Vec<OperationView>, String> {
    let mut operations: Vec<OperationView> = world.get("/v1/operations").await?;
    operations.retain(|operation| !operation.is_over());
    Ok(operations)
}

/// Waits until the operation `id` has ended, or all operations if it is `None`.
async fn watch(world: &SharedWorld, timeout: Duration, id: Option<u64>) {
    let deadline = world.now() + timeout;
    while world.now() < deadline {
        world.sleep(RETRY_INTERVAL).await;
        if let Ok(open) = open_operations(world).await
            && open.iter().all(|operation| id.is_some_and(|id| operation.id != id))
        {
            return;
        }
    }
}

pub async fn await_operations(world: &SharedWorld) -> bool {
    let has_open = world.with(|world| world.image.open_operations().next().is_some());
    world.with(|world| world.is_workload_paused = true);
    watch(world, TARGET_TIMEOUT + TARGET_TIMEOUT_MARGIN * 2, None).await;
    world.with(|world| world.is_workload_paused = false);
    has_open
}

pub async fn move_partition(world: &SharedWorld, partition: usize, to: &[u32]) -> bool {
    let path = world.with(|world| {
        let (topic, index) = world.image.partition_of_group(rules::nth_group(world, partition))?;
        Some(format!("/v1/topics/{}/partitions/{index}/replicas", topic.name))
    });
    let Some(path) = path else { return false };
    run_operation(world, &path, json!({ "nodes": to })).await
}

pub async fn drain(world: &SharedWorld, node: u32, force: bool, length: Duration) -> bool {
    if !run_operation(world, &format!("/v1/nodes/{node}/drain"), json!({ "force": force })).await {
        return false;
    }
    world.sleep(length).await;
    let _or_left_to_the_runbook = world.post(&format!("/v1/nodes/{node}/undrain"), json!({})).await;
    true
}

pub async fn suspend(world: &SharedWorld, length: Duration) -> bool {
    if !steer_all(world, "pause").await {
        return false;
    }
    world.sleep(length).await;
    steer_all(world, "resume").await;
    true
}

pub async fn throttle(world: &SharedWorld) -> bool {
    world.post("/v1/configs", json!({ "set": { THROTTLE_KEY: THROTTLE_BYTES_PER_SECOND.to_string() } })).await.is_ok()
}

pub async fn pause_automation(world: &SharedWorld, length: Duration) -> bool {
    if world.post("/v1/automation", json!({ "enabled": false })).await.is_err() {
        return false;
    }
    world.sleep(length).await;
    let _or_left_to_the_runbook = world.post("/v1/automation", json!({ "enabled": true })).await;
    true
}

/// Pauses, resumes or cancels all open operations.
pub async fn steer_all(world: &SharedWorld, verb: &str) -> bool {
    let mut has_effect = false;
    for operation in open_operations(world).await.unwrap_or_default() {
        has_effect |= world.post(&format!("/v1/operations/{}/{verb}", operation.id), json!({})).await.is_ok();
    }
    has_effect
}

/// Stops the node if `host` is given, and repeats `node rm` until the cluster has noticed that.
pub async fn remove(world: &SharedWorld, node: u32, host: Option<u32>) -> bool {
    if let Some(host) = host {
        machines::stop(world, host).await;
    }

    let deadline = world.now() + OBSERVATION_TIME;
    let mut is_removed = false;
    while !is_removed && world.now() < deadline {
        world.sleep(RETRY_INTERVAL).await;
        let request = Request::new("DELETE", &format!("/v1/nodes/{node}"), json!({}));
        is_removed = world.send::<Value>(request).await.is_ok();
    }

    // A removed node starts once more, as if its service were still enabled.
    if let Some(host) = host {
        world.with(|world| world.start(host, StartOptions::default()));
        machines::discard_if_superseded(world, host).await;
    }
    is_removed
}
