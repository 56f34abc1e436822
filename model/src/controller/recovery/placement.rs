//! Decides how each partition continues after nodes are permanently lost, and assigns its replicas to the surviving
//! nodes.
//!
//! Invariant: every replica that a partition needs for its next election stays assigned, because a node deletes the
//! replicas that are not assigned to it.

use std::collections::{BTreeMap, BTreeSet};

use super::survey::{Replicas, StoredReplica, Survey};
use super::{LogOutcome, LogPlan, REVISIONS_SKIPPED};
use crate::controller::Partition;
use crate::controller::placement::Loads;
use crate::ids::{GroupId, NodeId, ReplicaId};

pub(super) struct Placer<'a> {
    pub(super) survey: &'a Survey,
    pub(super) lost: &'a BTreeSet<NodeId>,
    pub(super) loads: Loads,
    /// The Raft groups that have lost their majority, and so may have lost writes. Each maps to the lowest term that a
    /// leader can have after the recovery.
    pub(super) forced: BTreeMap<GroupId, u64>,
    /// The Raft groups that an earlier, interrupted recovery restarted with an empty log because no copy survived.
    pub(super) emptied_earlier: BTreeSet<GroupId>,
    /// Whether the recovery has changed the placement of any partition.
    pub(super) has_changes: bool,
}

impl Placer<'_> {
    /// Replaces the lost replicas of `partition`, and advances the version of its replica assignment beyond any that
    /// the lost nodes may have used. Returns how the partition continues, or `None` if the recovery does not affect it.
    pub(super) fn plan(&mut self, partition: &mut Partition) -> Option<LogPlan> {
        let group = partition.group;
        let replicas = self.survey.replicas(group);
        let electable = replicas.electable();
        let source = electable.or_else(|| replicas.source());

        let voters = source.iter().flat_map(|source| source.voters.iter().flatten());
        let has_lost_replica = partition.replicas.iter().chain(voters).any(|id| self.lost.contains(&id.node()));
        let newest = replicas.0.iter().map(|replica| replica.id.revision()).fold(partition.revision, u32::max);
        let can_elect = electable.is_some() || can_be_founded(partition, &replicas);
        let revision = newest + REVISIONS_SKIPPED;

        if has_lost_replica || newest > partition.revision || !can_elect {
            *partition = self.place(partition, &replicas, source, revision);
            self.has_changes = true;
            if electable.is_none() {
                self.forced.entry(group).or_insert(replicas.forced_term());
            }
        } else {
            partition.revision = revision;
            if !self.forced.contains_key(&group) {
                return None;
            }
        }

        let outcome = match source {
            None => LogOutcome::Empty,
            Some(_) if self.emptied_earlier.contains(&group) => LogOutcome::Empty,
            Some(_) if self.forced.contains_key(&group) => LogOutcome::Forced,
            Some(_) => LogOutcome::Intact,
        };
        let discarded = if electable.is_none() { replicas.damaged_ahead_of(source) } else { Vec::new() };
        let is_source_incomplete =
            outcome == LogOutcome::Forced && source.is_some_and(|source| replicas.is_incomplete(source));
        let source = source.map(|source| source.id).or(partition.replicas.first().copied());
        let nodes = partition.wanted().map(ReplicaId::node).collect();
        Some(LogPlan { group, outcome, source, is_source_incomplete, nodes, discarded })
    }

    /// The partition's replica assignment without the lost nodes. New replicas on surviving nodes restore the
    /// replication factor as far as possible.
    fn place(
        &mut self,
        old: &Partition,
        stored: &Replicas<'_>,
        source: Option<&StoredReplica>,
        revision: u32,
    ) -> Partition {
        let mut replicas = self.kept_replicas(old, stored, source);
        let mut adding: BTreeSet<ReplicaId> = replicas.iter().copied().filter(|id| old.adding.contains(id)).collect();

        let factor = old.wanted().count();
        while replicas.len() < factor {
            let Some(node) = self.next_node(&replicas) else { break };
            self.loads.add(&[node]);
            replicas.push(ReplicaId::new(node, revision));
            adding.insert(ReplicaId::new(node, revision));
        }

        // The replica that holds the surviving log must not be listed as newly added. Otherwise, cancelling the
        // reassignment would delete that replica.
        if let Some(first) = source.map(|source| source.id).or(replicas.first().copied()) {
            adding.remove(&first);
        }
        let removing = replicas.iter().copied().skip(factor).collect();
        Partition { group: old.group, revision, replicas, adding, removing, is_changing: true, is_settled: true }
    }

    /// The surviving replicas that stay assigned to the partition, at most one per node. They keep their old order, and
    /// those that a reassignment was removing come last.
    fn kept_replicas(&self, old: &Partition, stored: &Replicas<'_>, source: Option<&StoredReplica>) -> Vec<ReplicaId> {
        let mut by_node: BTreeMap<NodeId, ReplicaId> = BTreeMap::new();
        for node in old.nodes().into_iter().filter(|node| !self.lost.contains(node)) {
            by_node.extend(old.replica_on(node).map(|replica| (node, replica)));
        }

        for replica in &stored.0 {
            let node = replica.id.node();
            let is_source = source.is_some_and(|source| source.id == replica.id);
            let is_voter = source.is_some_and(|source| source.has_voter(replica.id));
            let is_newer_than_metadata = replica.id.revision() > old.revision;
            if is_source || (!replica.is_quarantined && (is_voter || is_newer_than_metadata)) {
                by_node.insert(node, replica.id);
            } else if replica.is_quarantined && by_node.get(&node).is_some_and(|placed| *placed <= replica.id) {
                // Drop the damaged replica. The reassignment would wait for it to catch up, but a replica is never
                // rebuilt during a reassignment.
                by_node.remove(&node);
            }
        }

        let mut kept: Vec<ReplicaId> = by_node.into_values().collect();
        kept.sort_by_key(|replica| old.wanted().position(|id| id.node() == replica.node()).unwrap_or(usize::MAX));
        kept
    }

    /// Chooses a surviving node for one more replica of a partition. If the partition has no replica at all, even a
    /// node that is decommissioned or at its replica limit will do.
    fn next_node(&self, replicas: &[ReplicaId]) -> Option<NodeId> {
        let nodes = replicas.iter().map(|replica| replica.node()).collect();
        match self.loads.fill(nodes, replicas.len() + 1, 0) {
            Ok(nodes) => nodes.last().copied(),
            Err(_) if replicas.is_empty() => self.survey.0.keys().next().copied(),
            Err(_) => None,
        }
    }
}

/// Whether a majority of the replicas that a partition was created with is still assigned and undamaged. Those replicas
/// can elect a first leader even if they have stored nothing yet, as just after the topic was created.
fn can_be_founded(partition: &Partition, stored: &Replicas<'_>) -> bool {
    let Some(founders) = partition.founders() else { return false };
    let is_usable = |founder: ReplicaId| {
        let is_quarantined = stored.0.iter().any(|replica| replica.id == founder && replica.is_quarantined);
        partition.replica_on(founder.node()) == Some(founder) && !is_quarantined
    };
    founders.iter().filter(|founder| is_usable(**founder)).count() > founders.len() / 2
}
