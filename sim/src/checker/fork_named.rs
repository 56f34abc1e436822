//! When most nodes have served from old copies of their disks and the newer node returns, every node names the fork
//! and the newer node is not ready (`ForkNamed`). The newer node keeps every entry that it had (`ForkKept`).

use bytes::Bytes;
use model::GroupId;

use crate::cluster::View;
use crate::disk::Disks;

/// The logs of the newer node before it returns.
pub struct NewerLogs {
    node: u32,
    /// The term and bytes of each group's entries, from index 1 on.
    logs: Vec<(GroupId, Vec<(u64, Bytes)>)>,
}

impl NewerLogs {
    pub fn read(disks: &Disks, node: u32, groups: &[GroupId]) -> Self {
        Self { node, logs: groups.iter().map(|group| (*group, entries(disks, node, *group))).collect() }
    }

    /// Returns the violations.
    pub fn check(&self, views: &[View], disks: &Disks) -> Vec<String> {
        let newer = self.node;
        let mut violations = Vec::new();
        for (group, before) in &self.logs {
            if !entries(disks, newer, *group).starts_with(before) {
                violations.push(format!("ForkKept: node {newer} has lost entries of group {group}"));
            }
        }

        for view in views {
            let node = view.node;
            let Some(handles) = &view.handles else {
                violations.push(format!("ForkNamed: node {node} does not run"));
                continue;
            };
            if handles.cluster.health().forks().is_empty() {
                violations.push(format!("ForkNamed: node {node} knows of no fork"));
            }
            if node == newer && view.is_ready() {
                violations.push(format!("ForkNamed: the newer node {node} is ready"));
            }
        }
        violations
    }
}

fn entries(disks: &Disks, node: u32, group: GroupId) -> Vec<(u64, Bytes)> {
    (1..).map_while(|index| disks.durable(node, group, index)).collect()
}
