//! Combines the reports of all nodes on their own health, to determine which links work and which node could lead. Does
//! no I/O.
use std::collections::{BTreeMap, BTreeSet};

use model::{GroupId, NodeId};
use node_base::router::{NodeFault, ProgressReport};

use super::overdue::STALLED_ROUNDS;

pub(super) struct Survey {
    pub me: NodeId,
    /// The nodes from which a majority of the cluster is computed: all registered nodes, except those that are
    /// decommissioned and stopped.
    pub nodes: BTreeSet<NodeId>,
    /// Each node's latest report on its own health, including this node's. A node that is down has none.
    pub reports: BTreeMap<NodeId, ProgressReport>,
}

impl Survey {
    /// Adds the `heartbeats` that are overdue at this node, and lets overdue messages count as broken links if they
    /// show that this node has failed. The doubtful links between other nodes then count as broken too, so that a
    /// fault of all links moves no leader.
    pub(super) fn weigh_overdue(&mut self, heartbeats: BTreeMap<NodeId, u32>) {
        for (node, rounds) in heartbeats {
            if let Some(report) = self.reports.get_mut(&node) {
                let overdue = report.overdue.entry(self.me).or_default();
                *overdue = rounds.max(*overdue);
            }
        }
        if self.is_stalled_to_majority() {
            for report in self.reports.values_mut() {
                report.unreachable.extend(report.overdue.keys().copied());
            }
        }
    }

    /// Whether this node's links to a majority of the nodes are stalled in at least one direction. Packet loss can
    /// stall one connection for a moment, but hardly several at once.
    pub(super) fn is_stalled_to_majority(&self) -> bool {
        self.has_majority(|node| self.is_stalled(self.me, node) || self.is_stalled(node, self.me))
    }

    /// Returns the two nodes whose link is stalled in both directions, the lower id first. Returns `None` if messages
    /// are overdue on another link too, because the fault may be that of a node, or of all links.
    pub(super) fn stalled_pair(&self) -> Option<[NodeId; 2]> {
        let mut doubtful = BTreeSet::new();
        for (&node, report) in &self.reports {
            doubtful.extend(report.overdue.keys().map(|&other| [node.min(other), node.max(other)]));
        }
        let [one, other] = doubtful.pop_first()?;
        (doubtful.is_empty() && self.is_stalled(one, other) && self.is_stalled(other, one)).then_some([one, other])
    }

    fn is_stalled(&self, from: NodeId, to: NodeId) -> bool {
        let overdue = self.reports.get(&from).and_then(|report| report.overdue.get(&to));
        overdue.is_some_and(|rounds| *rounds >= STALLED_ROUNDS)
    }

    pub(super) fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.nodes.iter().filter(|node| counts(**node)).count() > self.nodes.len() / 2
    }

    /// Whether node `from` can reach node `to`, according to its latest health report. True if it has sent no report.
    pub(super) fn can_send(&self, from: NodeId, to: NodeId) -> bool {
        self.reports.get(&from).is_none_or(|report| !report.unreachable.contains(&to))
    }

    pub(super) fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        self.can_send(one, other) && self.can_send(other, one)
    }

    pub(super) fn is_linked_to_majority(&self) -> bool {
        self.has_majority(|node| self.are_linked(self.me, node))
    }

    /// Returns the pairs of running nodes in which at least one cannot reach the other, each with the lower id first.
    pub(super) fn unlinked_pairs(&self) -> BTreeSet<[NodeId; 2]> {
        let mut pairs = BTreeSet::new();
        for (node, report) in &self.reports {
            for other in report.unreachable.iter().filter(|other| self.reports.contains_key(other)) {
                pairs.insert([*node.min(other), *node.max(other)]);
            }
        }
        pairs
    }

    /// Whether `leader` can get an entry onto the disks of a majority of `voters`.
    pub(super) fn can_commit(&self, leader: NodeId, voters: &[NodeId]) -> bool {
        let stores = |voter: NodeId| self.can_send(leader, voter) && self.fault(voter) != Some(NodeFault::DiskHung);
        voters.iter().filter(|voter| stores(**voter)).count() > voters.len() / 2
    }

    /// Whether the other nodes could serve clients without this one: a majority of the cluster has not failed, and one
    /// node of that majority has working links to the rest.
    pub(super) fn has_healthy_majority(&self) -> bool {
        let mut healthy = self.nodes.iter().filter(|node| self.is_healthy_peer(**node));
        healthy.any(|one| self.has_majority(|other| self.is_healthy_peer(other) && self.are_linked(*one, other)))
    }

    /// Chooses the voter that replaces this faulty node as the leader of `group`, or `None` if no other voter could
    /// commit. The group id breaks ties, so that the leaderships do not all go to one node.
    pub(super) fn successor(&self, group: GroupId, voters: &[NodeId], behind: &BTreeSet<NodeId>) -> Option<NodeId> {
        let mut able = voters.to_vec();
        able.retain(|voter| self.is_healthy_peer(*voter) && self.can_commit(*voter, voters));
        let first = (group.0 as usize).checked_rem(able.len())?;
        able.rotate_left(first);
        able.into_iter().min_by_key(|voter| (behind.contains(voter), self.fault(*voter).is_some()))
    }

    fn is_healthy_peer(&self, node: NodeId) -> bool {
        node != self.me && self.reports.get(&node).is_some_and(|report| !report.verdict.has_failed())
    }

    fn fault(&self, node: NodeId) -> Option<NodeFault> {
        self.reports.get(&node)?.verdict.fault
    }
}
