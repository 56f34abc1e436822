//! What the surviving nodes report about their disks, and what follows from that for each Raft group.
//! A group is judged by the memberships in its own logs, because the metadata may be stale.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{INCARNATIONS_SKIPPED, TERMS_SKIPPED};
use crate::controller::{Image, Node};
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::planted::{self, Bug};

/// The id of a log entry. The greater id belongs to the more up-to-date log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

/// A replica on a disk, whether or not it is open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReplica {
    pub id: ReplicaId,
    /// The Raft term of the replica's stored vote.
    pub term: u64,
    /// The last entry, committed or not. `None` if the log is empty or cannot be read.
    pub last: Option<LogPosition>,
    /// The voters of the newest membership in the log: one set, or two in a joint configuration.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    pub is_quarantined: bool,
}

/// The progress of a recovery as a node stores it, so that an interrupted recovery can be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    /// The id of the recovery run that last stopped this node's controller replica. It is cleared when the run
    /// finishes.
    pub token: Option<u64>,
    /// Whether the node's controller replica must stay closed until the recovered metadata is installed.
    pub is_frozen: bool,
    /// The Raft groups that the recovery reduces to one voter, and that may have lost writes. Each maps to the lowest
    /// term that its new leaders can have. They are kept until the recovery finishes, because a repeated recovery finds
    /// them with a majority, but must still report and reconcile them.
    pub forced: BTreeMap<GroupId, u64>,
    /// The Raft groups that the recovery restarts with an empty log. They are recorded because a repeated recovery
    /// finds only their new logs.
    pub emptied: BTreeSet<GroupId>,
    /// The Raft groups that a surviving node holds and the recovered metadata does not know. Their data is never
    /// deleted.
    pub unknown: BTreeSet<GroupId>,
}

/// What one surviving node reports for a recovery, including the replicas on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSurvey {
    /// The nodes that may be running, judging by their heartbeats.
    pub heard: BTreeSet<NodeId>,
    pub replicas: BTreeMap<GroupId, StoredReplica>,
    pub record: RecoveryRecord,
}

/// The responses of the surviving nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey(pub BTreeMap<NodeId, NodeSurvey>);

/// The surviving replicas of one Raft group.
pub(super) struct Replicas<'a>(pub(super) Vec<&'a StoredReplica>);

impl StoredReplica {
    pub(super) fn has_voter(&self, replica: ReplicaId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&replica))
    }

    /// Orders replicas from the worst to the best log to continue from.
    fn rank(&self) -> impl Ord + use<> {
        (!self.is_quarantined, self.last, self.has_voter(self.id), Reverse(self.id))
    }
}

impl Survey {
    /// The node whose controller log is the most up to date.
    pub fn newest_metadata(&self) -> Option<NodeId> {
        self.replicas(GroupId::CONTROLLER).most_up_to_date().map(|replica| replica.id.node())
    }

    /// The nodes that survive the recovery: the registered nodes that are not `named` as lost. A named node also
    /// survives if an earlier recovery removed its id, and it has since joined with an empty directory and is running.
    /// This lets the operator repeat that recovery with the same node ids.
    pub fn survivors(&self, image: &Image, named: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_replacement = |node: &Node| {
            node.incarnation > INCARNATIONS_SKIPPED && self.0.values().any(|other| other.heard.contains(&node.id))
        };
        let survivors = image.nodes.values().filter(|node| !named.contains(&node.id) || is_replacement(node));
        survivors.map(|node| node.id).collect()
    }

    pub(super) fn replicas(&self, group: GroupId) -> Replicas<'_> {
        Replicas(self.0.values().filter_map(|node| node.replicas.get(&group)).collect())
    }

    /// The Raft groups that unfinished recoveries have reduced to one voter, or were about to. Each maps to the lowest
    /// term that its new leaders can have.
    pub(super) fn forced_earlier(&self) -> BTreeMap<GroupId, u64> {
        let mut forced = BTreeMap::new();
        for (&group, &term) in self.0.values().flat_map(|node| &node.record.forced) {
            let lowest = forced.entry(group).or_insert(term);
            *lowest = term.min(*lowest);
        }
        forced
    }

    /// The Raft groups that unfinished recoveries have restarted with an empty log.
    pub(super) fn emptied_earlier(&self) -> BTreeSet<GroupId> {
        self.0.values().flat_map(|node| &node.record.emptied).copied().collect()
    }

    /// The Raft groups on the surviving disks that were created after `image`, or that an earlier recovery has recorded
    /// as unknown to the metadata.
    pub(super) fn unknown(&self, image: &Image) -> BTreeSet<GroupId> {
        let mut unknown = BTreeSet::new();
        for node in self.0.values() {
            let is_unknown = |group: &GroupId| *group >= image.next_group || node.record.unknown.contains(group);
            unknown.extend(node.replicas.keys().copied().filter(is_unknown));
        }
        unknown
    }
}

impl<'a> Replicas<'a> {
    fn with_log(&self) -> impl Iterator<Item = &'a StoredReplica> {
        self.0.iter().copied().filter(|replica| replica.last.is_some())
    }

    /// The most up-to-date replica that can win an election among the survivors. If such a replica exists, its group
    /// still has a majority, and Raft guarantees that the replica holds every committed entry.
    ///
    /// Each candidate counts votes by its own membership. The newest membership alone would not do: it can be an
    /// uncommitted one, which survivors with an older membership overrule by themselves.
    pub(super) fn electable(&self) -> Option<&'a StoredReplica> {
        self.with_log().filter(|candidate| self.would_elect(candidate)).max_by_key(|candidate| candidate.rank())
    }

    fn would_elect(&self, candidate: &StoredReplica) -> bool {
        let is_majority = |voters: &BTreeSet<ReplicaId>| {
            let present = self.0.iter().filter(|voter| voters.contains(&voter.id) && !voter.is_quarantined);
            present.filter(|voter| voter.last <= candidate.last).count() > voters.len() / 2
        };
        !candidate.is_quarantined && candidate.has_voter(candidate.id) && candidate.voters.iter().all(is_majority)
    }

    /// The replica with the highest last term and index. A damaged (quarantined) replica counts only if no other
    /// replica has a log.
    pub(super) fn most_up_to_date(&self) -> Option<&'a StoredReplica> {
        self.with_log().max_by_key(|replica| replica.rank())
    }

    /// The replica from which a partition without a majority continues.
    pub(super) fn source(&self) -> Option<&'a StoredReplica> {
        if planted::is(Bug::RecoveryPicksShortestLog) {
            return self.with_log().min_by_key(|replica| replica.last);
        }
        self.most_up_to_date()
    }

    /// The nodes whose damaged replicas may hold entries that are missing in `source`, the replica from which the
    /// partition continues.
    pub(super) fn damaged_ahead_of(&self, source: Option<&StoredReplica>) -> Vec<NodeId> {
        let continued = source.and_then(|source| source.last);
        let damaged = self.0.iter().filter(|replica| replica.is_quarantined);
        let ahead = damaged.filter(|replica| replica.last.is_none() || replica.last > continued);
        ahead.map(|replica| replica.id.node()).collect()
    }

    /// The Raft term in which a group without a majority continues. It is far above the term of every surviving
    /// replica.
    pub(super) fn forced_term(&self) -> u64 {
        self.0.iter().map(|replica| replica.term).max().unwrap_or(0) + TERMS_SKIPPED
    }

    pub(super) fn last_index(&self) -> u64 {
        self.0.iter().filter_map(|replica| replica.last).map(|last| last.index).max().unwrap_or(0)
    }
}
