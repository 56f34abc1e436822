//! Chooses the replica to copy of each Raft group, from what the nodes held while they paused.
//! Invariant: a required group is either copied from a replica that a majority vouches for, or named as left out.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use model::{GroupId, NodeId};
use node_core::backup::{Indexes, LeftOut, NodeCut, ReplicaCut};
use raft::backup::Progress;

use super::survey::Obstacles;

/// The moment of a backup, and where to find it.
pub struct Plan {
    pub wall_ms: i64,
    pub lacks_security: bool,
    pub sources: Vec<Source>,
    pub left_out: BTreeMap<GroupId, LeftOut>,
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

/// The replica to copy.
struct Choice<'a> {
    cut: &'a ReplicaCut,
    /// The replica has all that was acknowledged.
    is_whole: bool,
    /// The latest index at which any replica's log begins.
    latest_start: u64,
}

impl Plan {
    /// Only the groups of the first pause are `required`: where clients keep creating queues, some new group always
    /// lacks a leader. `obstacles` explain why a group is left out.
    pub fn new(
        cuts: &BTreeMap<NodeId, NodeCut>,
        obstacles: &Obstacles,
        required: &mut Option<BTreeSet<GroupId>>,
    ) -> anyhow::Result<Self> {
        let controller =
            choose(cuts, GroupId::CONTROLLER).context("no node that answers has the cluster's metadata")?;
        let metadata = cuts.get(&controller.cut.progress.replica.node()).context("a node has changed its id")?;
        // Metadata that no majority vouches for may be old, so its groups do not stand for those of a later pause.
        let groups = || metadata.names.keys().copied().collect();
        if controller.is_whole {
            required.get_or_insert_with(groups);
        }

        let NodeCut { wall_ms, lacks_security, .. } = *metadata;
        let is_one_caller = cuts.values().all(|cut| cut.lacks_security == lacks_security);
        anyhow::ensure!(is_one_caller, "a node's token serves only that node: use --user, or the setting admin.token");
        let mut plan = Self { wall_ms, lacks_security, sources: Vec::new(), left_out: BTreeMap::new() };
        for (&group, name) in metadata.names.iter().filter(|(group, _)| !metadata.exclusive.contains(group)) {
            let choice = choose(cuts, group);
            if choice.as_ref().is_none_or(|choice| !choice.is_whole) {
                if required.as_ref().is_some_and(|required| !required.contains(&group))
                    && !obstacles.contains_key(&group)
                {
                    continue;
                }
                let cause = obstacles.get(&group).map(|obstacle| obstacle.cause.clone());
                let reason = cause.unwrap_or_else(|| "it had no leader with a majority during the pause".to_owned());
                plan.left_out.insert(group, LeftOut { name: name.clone(), reason, has_older_copy: choice.is_some() });
            }

            if let Some(Choice { cut, latest_start, .. }) = choice {
                let indexes = Indexes::from(&cut.indexes);
                let needed = Indexes { first: latest_start, ..indexes };
                let node = cut.progress.replica.node();
                plan.sources.push(Source { group, name: name.clone(), node, indexes, needed, bytes: cut.bytes });
            }
        }

        // Small groups go first. The controller and the coordinators are among them, and have the fewest stand-ins.
        plan.sources.sort_by_key(|source| source.bytes);
        Ok(plan)
    }
}

/// The most advanced replica of a group; `None` if none has applied anything.
fn choose(cuts: &BTreeMap<NodeId, NodeCut>, group: GroupId) -> Option<Choice<'_>> {
    let replicas: Vec<&ReplicaCut> = cuts.values().filter_map(|cut| cut.replicas.get(&group)).collect();
    let progress: Vec<&Progress> = replicas.iter().map(|cut| &cut.progress).collect();
    let vouched = Progress::choose(&progress);
    let chosen =
        vouched.or_else(|| progress.iter().copied().filter(|one| one.applied > 0).max_by_key(|one| one.applied))?;

    let cut = replicas.iter().copied().find(|cut| cut.progress.replica == chosen.replica)?;
    let latest_start = replicas.iter().map(|cut| *cut.indexes.start()).max()?;
    Some(Choice { cut, is_whole: vouched.is_some(), latest_start })
}
