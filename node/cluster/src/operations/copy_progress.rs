//! Measures how far the running copies have come, for operators.
//!
//! The metadata counts only the bytes of finished moves, because each update is a write to the controller's log. The
//! node that shows an operation therefore asks the other nodes for the sizes of their replicas. The position of a new
//! replica in the log would mislead, because a copy begins after the entries that retention or compaction has removed.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use model::balance::Move;
use model::controller::operations::MoveState;
use model::controller::{Image, Operation, Partition};
use model::{GroupId, NodeId};
use node_peer::rpc::requests::Sizes;
use tokio::time::timeout;

use crate::Base;

/// How long a node may take to report the sizes of its replicas.
const SIZES_TIMEOUT: Duration = Duration::from_millis(500);

/// The bytes of each replica, for the nodes that have responded.
type ReplicaSizes = BTreeMap<NodeId, BTreeMap<GroupId, u64>>;

/// For each partition that is being copied, the fraction of the log that its slowest new replica holds.
#[derive(Default)]
pub struct CopyProgress(BTreeMap<GroupId, f64>);

impl CopyProgress {
    /// Sends no request unless a partition is being copied.
    pub async fn measure(base: &Base, image: &Image) -> Self {
        let mut copying = Vec::new();
        let mut nodes = BTreeSet::new();
        for topic in image.topics.values() {
            for partition in topic.partitions.iter().filter(|partition| !partition.adding.is_empty()) {
                copying.push(partition);
                nodes.extend(partition.nodes());
            }
        }
        nodes.retain(|node| base.is_alive(*node));

        let requests: Vec<_> =
            nodes.iter().map(|node| timeout(SIZES_TIMEOUT, base.call_node(*node, Sizes {}))).collect();
        let responses = join_all(requests).await;
        let mut sizes = ReplicaSizes::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            if let Ok(Ok(replicas)) = response {
                sizes.insert(node, replicas.into_iter().collect());
            }
        }
        Self(copying.into_iter().filter_map(|partition| Some((partition.group, copied(partition, &sizes)?))).collect())
    }

    /// The percentage of the log that a running move has copied. `None` if a node has not responded.
    pub fn percent(&self, image: &Image, one: &Move) -> Option<u8> {
        self.fraction(image, one).map(|fraction| (fraction * 100.0) as u8)
    }

    /// The planned bytes of the operation's finished moves, plus the copied part of its running moves.
    pub fn bytes_done(&self, image: &Image, operation: &Operation) -> u64 {
        if operation.state.is_end() {
            return operation.bytes_done;
        }
        let of_move = |one: &Move| match image.move_state(one) {
            MoveState::Done => one.bytes,
            MoveState::Copying => (one.bytes as f64 * self.fraction(image, one).unwrap_or(0.0)) as u64,
            MoveState::Waiting | MoveState::Overtaken => 0,
        };
        operation.bytes_done + operation.left().map(|(_, one)| of_move(one)).sum::<u64>()
    }

    fn fraction(&self, image: &Image, one: &Move) -> Option<f64> {
        self.0.get(&image.any_topic(&one.topic)?.partition(one.index)?.group).copied()
    }
}

fn copied(partition: &Partition, sizes: &ReplicaSizes) -> Option<f64> {
    let bytes_on = |node: NodeId| sizes.get(&node).map(|logs| logs.get(&partition.group).copied().unwrap_or(0));
    let whole = partition.before().filter_map(|replica| bytes_on(replica.node())).max()?;
    // `None` is the smallest value, so one silent target makes the result unknown.
    let held = partition.adding.iter().map(|replica| bytes_on(replica.node())).min()??;
    Some(held.min(whole) as f64 / whole.max(1) as f64)
}
