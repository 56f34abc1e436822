//! L18 LeadersLeave: at the end of a lasting fault, no healthy node follows a leader on a faulty node. Clients alone
//! would not show this, because a leader that is starved or has a hung disk can still commit.

use crate::cluster::View;

pub fn check(views: &[View], faulty: &[u32]) -> Vec<String> {
    let mut violations = Vec::new();
    for view in views.iter().filter(|view| !faulty.contains(&view.node)) {
        for group in view.handles.iter().flat_map(|handles| handles.cluster.replicas().raft_groups()) {
            if let Some(leader) = group.mark().leader.map(|leader| leader.node().0)
                && faulty.contains(&leader)
            {
                violations.push(format!(
                    "L18 LeadersLeave: node {} still follows the faulty node {leader} in group {}",
                    view.node,
                    group.id()
                ));
            }
        }
    }
    violations
}
