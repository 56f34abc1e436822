//! Before a disaster recovery, each surviving node reports the replicas on its disk. From these reports, this module
//! decides whether each Raft group can still elect a leader, and which replica has the best log. It takes a group's
//! voters from the group's own logs, because the controller's metadata may be stale.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{INCARNATIONS_SKIPPED, TERMS_SKIPPED};
use crate::controller::{Image, Node};
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::named::is_default;
use crate::planted::{self, Bug};

/// The term and index of a Raft log entry. Of two logs, the one whose last entry compares greater is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

/// The Raft state that a replica has on a surviving node's disk, whether or not the replica is running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReplica {
    pub id: ReplicaId,
    /// The Raft term of the replica's stored vote.
    pub term: u64,
    /// The term and index of the last entry in the replica's log, committed or not. `None` if the log is empty or
    /// cannot be read.
    pub last: Option<LogPosition>,
    /// The voters of the newest membership in the log: one set, or two in a joint configuration.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    pub is_quarantined: bool,
}

/// Where the records of a running replica end, as far as the replica knows them to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsEnd {
    /// The offset after the last record.
    pub offset: i64,
    /// The largest timestamp of a record, in ms since 1970. `None` if no record has one.
    pub newest_ms: Option<i64>,
}

/// The progress of a recovery as a node stores it, so that an interrupted recovery can be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    /// The id of the disaster recovery that is in progress on this node, or that was interrupted. `None` once the
    /// recovery has finished.
    pub token: Option<u64>,
    /// Whether this node must not start its replica of the controller, even after a restart, until the recovery has
    /// installed the new metadata.
    pub is_frozen: bool,
    /// The Raft groups that lost their majority and are forced down to one voter, each with the lowest term that a
    /// leader can have afterwards. If the recovery is interrupted and run again, these groups look healthy, so only
    /// this record shows that they may have lost writes.
    pub forced: BTreeMap<GroupId, u64>,
    /// The Raft groups that restart with an empty log because no copy survived. If the recovery is interrupted and run
    /// again, only this record shows that their data was lost.
    pub emptied: BTreeSet<GroupId>,
    /// The Raft groups that have data on a surviving disk but are missing from the recovered metadata, for example
    /// because they were created later. Their data is never deleted.
    pub unknown: BTreeSet<GroupId>,
}

/// What one surviving node reports for a recovery, including the replicas on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSurvey {
    /// The nodes that the reporting node believes may be running, judging by their heartbeats. A recovery refuses to
    /// treat any of them as lost.
    pub heard: BTreeSet<NodeId>,
    pub replicas: BTreeMap<GroupId, StoredReplica>,
    pub record: RecoveryRecord,
    /// The ends of the partitions' running replicas. A node of release 0.5.0 reports none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ends: BTreeMap<GroupId, RecordsEnd>,
}

/// Each surviving node's report of the replicas on its disk, from which a disaster recovery is planned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey(pub BTreeMap<NodeId, NodeSurvey>);

/// The surviving replicas of one Raft group.
pub(super) struct Replicas<'a>(pub(super) Vec<&'a StoredReplica>);

impl StoredReplica {
    pub(super) fn has_voter(&self, replica: ReplicaId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&replica))
    }

    /// A sort key for choosing the replica whose log a recovery keeps. Undamaged replicas rank highest, and among them
    /// the one with the most up-to-date log.
    fn rank(&self) -> impl Ord + use<> {
        (!self.is_quarantined, self.last, self.has_voter(self.id), Reverse(self.id))
    }
}

impl Survey {
    /// The node whose controller log is the most up to date.
    pub fn newest_metadata(&self) -> Option<NodeId> {
        self.replicas(GroupId::CONTROLLER).most_up_to_date().map(|replica| replica.id.node())
    }

    /// The nodes that stay in the cluster: all except those that the operator has `named` as lost. A running node that
    /// has replaced a lost node under the same id stays too, so that repeating the recovery command does not remove it.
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

    /// The Raft groups that an earlier, interrupted recovery found without a majority, each with the lowest term that a
    /// leader can have after that recovery.
    pub(super) fn forced_earlier(&self) -> BTreeMap<GroupId, u64> {
        let mut forced = BTreeMap::new();
        for (&group, &term) in self.0.values().flat_map(|node| &node.record.forced) {
            let lowest = forced.entry(group).or_insert(term);
            *lowest = term.min(*lowest);
        }
        forced
    }

    /// The Raft groups that an earlier, interrupted recovery restarted with an empty log because no copy survived.
    pub(super) fn emptied_earlier(&self) -> BTreeSet<GroupId> {
        self.0.values().flat_map(|node| &node.record.emptied).copied().collect()
    }

    /// The Raft groups that have data on a surviving disk but are newer than `image`, the recovered metadata. Includes
    /// the groups that an earlier recovery found missing from its metadata.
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
    /// Each candidate is judged by the voters in its own log. Judging all by the newest membership would be wrong: that
    /// membership may be uncommitted, and replicas without it may still elect a leader.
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

    /// The replica whose log ends with the highest term and index. A damaged replica is chosen only if no undamaged
    /// replica has a log.
    pub(super) fn most_up_to_date(&self) -> Option<&'a StoredReplica> {
        self.with_log().max_by_key(|replica| replica.rank())
    }

    /// The replica whose log a partition keeps after losing its majority: the most up-to-date one that survives.
    pub(super) fn source(&self) -> Option<&'a StoredReplica> {
        if planted::is(Bug::RecoveryPicksShortestLog) {
            return self.with_log().min_by_key(|replica| replica.last);
        }
        self.most_up_to_date()
    }

    /// Whether `source` is neither a voter nor as up to date as one. Such a replica was still being copied, and its log
    /// can end anywhere. A replica whose own log makes it a voter has every entry from before that membership.
    pub(super) fn is_incomplete(&self, source: &StoredReplica) -> bool {
        let has_log_of_voter = self.with_log().any(|other| other.has_voter(other.id) && other.last <= source.last);
        !has_log_of_voter && !planted::is(Bug::RecoveryTrustsCopy)
    }

    /// The nodes whose damaged replicas may hold entries that are missing in `source`, the replica from which the
    /// partition continues.
    pub(super) fn damaged_ahead_of(&self, source: Option<&StoredReplica>) -> Vec<NodeId> {
        let continued = source.and_then(|source| source.last);
        let damaged = self.0.iter().filter(|replica| replica.is_quarantined);
        let ahead = damaged.filter(|replica| replica.last.is_none() || replica.last > continued);
        ahead.map(|replica| replica.id.node()).collect()
    }

    /// The Raft term with which a recovery restarts a group that has lost its majority. It is far above the survivors'
    /// terms, so that it also exceeds any term that the lost replicas reached.
    pub(super) fn forced_term(&self) -> u64 {
        self.0.iter().map(|replica| replica.term).max().unwrap_or(0) + TERMS_SKIPPED
    }

    pub(super) fn last_index(&self) -> u64 {
        self.0.iter().filter_map(|replica| replica.last).map(|last| last.index).max().unwrap_or(0)
    }
}
