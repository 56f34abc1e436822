//! Version, uptime, disk and memory of every node, asked of the nodes when an operator wants them. Only reads.
use futures::future::{join, join_all};
use node_base::rpc::questions::NodeState;
use node_base::rpc::requests;
use node_base::seams::files::Files;
use node_base::seams::process;

use super::{Cluster, NodeReport};

impl Cluster {
    /// The nodes of the cluster, with the state of each node that answers.
    pub async fn nodes_with_state(&self) -> Vec<NodeReport> {
        let asked = self.nodes().into_iter().map(async |mut node| {
            if node.alive {
                let (state, disk) =
                    join(self.ask(node.id, requests::State {}), self.ask(node.id, requests::DiskContents {})).await;
                node.state = state.ok();
                node.disk = disk.ok();
            }
            node
        });
        join_all(asked).await
    }

    pub fn state_here(&self) -> NodeState {
        let disk = self.reader.disk_usage().ok();
        let readiness = self.readiness();
        NodeState {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: self.router.uptime().as_millis() as u64,
            disk_used_bytes: disk.as_ref().map(|disk| disk.used),
            disk_free_bytes: disk.as_ref().map(|disk| disk.free),
            disk_free_bytes_min: self.config.storage.disk_free_bytes_min,
            memory_bytes: process::memory_bytes(),
            memory_total_bytes: process::memory_total_bytes(),
            files_open: process::files_open(),
            files_max: Files::allowed().count(),
            not_ready: (!readiness.ready).then_some(readiness.reason),
        }
    }
}
