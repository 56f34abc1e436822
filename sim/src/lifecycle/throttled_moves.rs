//! The situation in which copies use up a throttle: the operator moves the whole ballast, while clients keep changing
//! the metadata. The action occupies all hosts, so no process starts or ends, and no link fails meanwhile.

use std::time::Duration;

use futures::FutureExt;
use model::NodeId;
use serde_json::json;

use super::checker::metadata_prompt::Probe;
use super::operator::{self, THROTTLE_KEY};
use super::shared::{SharedWorld, run_all};
use super::workload::BALLAST;
use super::world::World;

/// Returns whether the changes of the metadata were judged.
pub async fn run(world: &SharedWorld, length: Duration) -> bool {
    let Some(probe) = Probe::prepare(world).await else { return false };
    let was_throttled = world.with(|world| world.image.settings.cluster.contains_key(THROTTLE_KEY));

    if operator::throttle(world).await {
        let mut procedures = vec![probe.watch(world, length).boxed_local()];
        for (index, nodes) in world.with(|world| ballast_moves(world)) {
            procedures.push(start_move(world, index, nodes).boxed_local());
        }
        run_all(procedures).await;
    }

    if !was_throttled {
        let _or_left_to_the_runbook = world.post("/v1/configs", json!({ "unset": [THROTTLE_KEY] })).await;
    }
    true
}

/// The index and the new nodes of each ballast partition. Its last replica moves, so its leader sends the copy.
fn ballast_moves(world: &World) -> Vec<(usize, Vec<NodeId>)> {
    let mut moves = Vec::new();
    let Some(ballast) = world.image.topic(BALLAST) else { return moves };
    for (index, partition) in ballast.partitions.iter().enumerate() {
        if let Some(target) = world.image.nodes.keys().find(|node| !partition.is_on(**node)) {
            let mut nodes = partition.nodes();
            nodes.pop();
            nodes.push(*target);
            moves.push((index, nodes));
        }
    }
    moves
}

async fn start_move(world: &SharedWorld, index: usize, nodes: Vec<NodeId>) {
    let path = format!("/v1/topics/{BALLAST}/partitions/{index}/replicas");
    let _started_or_too_large = world.post(&path, json!({ "nodes": nodes })).await;
}
