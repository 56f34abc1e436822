//! S31 ReadyCaughtUp: a restarted node that reports ready has every entry that was committed before its start, in each
//! group that has a leader and in which the node votes.

use std::collections::BTreeMap;

use model::GroupId;
use raft::Group;

use crate::cluster::View;

pub struct ReadyCaughtUp {
    node: u32,
    /// The commit index of each group when the node started.
    committed: BTreeMap<GroupId, Option<u64>>,
}

impl ReadyCaughtUp {
    /// Records the commit indexes just before `node` starts.
    pub fn new(node: u32, views: &[View]) -> Self {
        Self { node, committed: leaders(views).map(|leader| (leader.id(), leader.mark().committed)).collect() }
    }

    /// Returns the violations, given that the node has just become ready.
    pub fn check(&self, views: &[View]) -> Vec<String> {
        let node = self.node;
        let handles = views.iter().filter(|view| view.node == node).flat_map(|view| &view.handles);
        let replicas: Vec<Group> = handles.flat_map(|handles| handles.cluster.replicas().raft_groups()).collect();

        let mut violations = Vec::new();
        for leader in leaders(views) {
            let group = leader.id();
            let votes = leader.status_now().voters.iter().any(|voter| voter.node().0 == node);
            let due = self.committed.get(&group).copied().flatten().unwrap_or(0);
            let replica = replicas.iter().find(|replica| replica.id() == group);
            let last = replica.and_then(|replica| replica.metrics().last).unwrap_or(0);
            if votes && last < due {
                violations.push(format!(
                    "S31 ReadyCaughtUp: node {node} is ready, but its log of group {group} ends at entry {last}, and \
                     entry {due} was committed before its start"
                ));
            }
        }
        violations
    }
}

fn leaders(views: &[View]) -> impl Iterator<Item = Group> {
    let replicas =
        views.iter().flat_map(|view| &view.handles).flat_map(|handles| handles.cluster.replicas().raft_groups());
    replicas.filter(|replica| replica.mark().is_leader)
}
