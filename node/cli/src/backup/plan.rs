//! Lists the replica to copy of each Raft group, from what the nodes held while they paused.
//! Invariant: a required group is either copied from a replica that a majority vouches for, or named as left out.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use model::{GroupId, NodeId};
use node_core::backup::{ChosenReplica, Indexes, LeftOut, NodeCut};

use super::survey::Obstacles;

/// The moment of a backup, and where to find it.
pub struct Plan {
    pub wall_ms: i64,
    pub lacks_security: bool,
    pub sources: Vec<Source>,
    pub left_out: BTreeMap<GroupId, LeftOut>,
    /// How many of the groups that are left out have a replica that its node has yet to open. A later pause gets them.
    pub opening: usize,
}

pub struct Source {
    pub group: GroupId,
    pub name: String,
    pub node: NodeId,
    pub indexes: Indexes,
    /// What another replica must hold to stand in for this one.
    pub needed: Indexes,
    pub bytes: u64,
}

impl Plan {
    /// Only the groups of the first pause are `required`: where clients keep creating queues, some new group always
    /// lacks a leader. `obstacles` explain why a group is left out.
    pub fn new(
        cuts: &BTreeMap<NodeId, NodeCut>,
        obstacles: &Obstacles,
        required: &mut Option<BTreeSet<GroupId>>,
    ) -> anyhow::Result<Self> {
        let controller = ChosenReplica::among(cuts, GroupId::CONTROLLER)
            .context("no node that answers has the cluster's metadata")?;
        let metadata = cuts.get(&controller.node).context("a node has changed its id")?;
        // Metadata that no majority vouches for may be old, so its groups do not stand for those of a later pause.
        let groups = || metadata.names.keys().copied().collect();
        if controller.is_whole {
            required.get_or_insert_with(groups);
        }

        let NodeCut { wall_ms, lacks_security, .. } = *metadata;
        let is_one_caller = cuts.values().all(|cut| cut.lacks_security == lacks_security);
        anyhow::ensure!(is_one_caller, "a node's token serves only that node: use --user, or the setting admin.token");
        let mut plan = Self { wall_ms, lacks_security, sources: Vec::new(), left_out: BTreeMap::new(), opening: 0 };
        let unapplied = metadata.unapplied_names.iter().filter(|_| !controller.is_whole);
        let names = metadata.names.iter().chain(unapplied);
        for (&group, name) in names.filter(|(group, _)| !metadata.exclusive.contains(group)) {
            let choice = ChosenReplica::among(cuts, group);
            if choice.as_ref().is_none_or(|choice| !choice.is_whole) {
                if required.as_ref().is_some_and(|required| !required.contains(&group))
                    && !obstacles.contains_key(&group)
                {
                    continue;
                }
                let cause = obstacles.get(&group).map(|obstacle| obstacle.cause.clone());
                let mut reason =
                    cause.unwrap_or_else(|| "it had no leader with a majority during the pause".to_owned());
                if let Some((node, _)) = cuts.iter().find(|(_, cut)| cut.opening.contains(&group)) {
                    reason += &format!("; node {node} has yet to open its replica, so try again");
                    plan.opening += 1;
                }
                plan.left_out.insert(group, LeftOut { name: name.clone(), reason, has_older_copy: choice.is_some() });
            }

            if let Some(ChosenReplica { node, indexes, needed, bytes, .. }) = choice {
                plan.sources.push(Source { group, name: name.clone(), node, indexes, needed, bytes });
            }
        }

        // Small groups go first. The controller and the coordinators are among them, and have the fewest stand-ins.
        plan.sources.sort_by_key(|source| source.bytes);
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use model::ReplicaId;
    use node_core::backup::ReplicaCut;
    use raft::backup::Progress;

    use super::*;

    #[test]
    fn a_last_node_names_the_partitions_of_its_unapplied_metadata_and_those_that_it_still_opens() {
        let progress = Progress { replica: ReplicaId::new(NodeId(1), 1), term: 1, applied: 5, leads: None };
        let controller = ReplicaCut { progress, indexes: 5..=5, bytes: 0, log_end: None };
        let cut = NodeCut {
            names: [(GroupId(1024), "old-0".to_owned())].into(),
            unapplied_names: [(GroupId(1025), "new-0".to_owned())].into(),
            replicas: [(GroupId::CONTROLLER, controller)].into(),
            opening: [GroupId(1024)].into(),
            ..NodeCut::default()
        };

        let plan = Plan::new(&[(NodeId(1), cut)].into(), &Obstacles::new(), &mut None).unwrap();
        assert_eq!(plan.left_out.values().map(|part| &part.name).collect::<Vec<_>>(), ["old-0", "new-0"]);
        assert_eq!(plan.opening, 1);
    }
}
