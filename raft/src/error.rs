//! The errors of Raft groups. They expose no type of openraft.

use model::level::LevelTooLow;
use model::{GroupId, NodeId, ReplicaId};

/// Why a group cannot be opened, changed or asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Raft group {0} is already open")]
    AlreadyOpen(GroupId),
    #[error("Raft group {0} is not open on this node")]
    NotOpen(GroupId),
    /// The stored data is inconsistent. The replica must not vote, serve or purge; it is rebuilt from its peers.
    #[error("Raft group {group} is quarantined: {reason}")]
    Quarantined { group: GroupId, reason: String },
    /// The disk holds a later replica of the group, so the caller's metadata is stale.
    #[error("Raft group {group} already has the newer replica {by} on this node")]
    Superseded {
        group: GroupId,
        /// The replica whose data is here.
        by: ReplicaId,
    },
    /// Storage failed. The group acknowledges nothing any more.
    #[error("Raft group {group} stopped: {reason}")]
    Stopped { group: GroupId, reason: String },
    /// Only the leader can do this.
    #[error("this node is not the leader (known leader: {leader:?})")]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<NodeId>,
    },
    /// A membership change that is not allowed now (another one is in progress, no learner, no voter left).
    #[error("membership change rejected: {0}")]
    Membership(String),
    /// A frame that cannot be decoded, or that names another node as its sender.
    #[error("bad frame from node {from}: {reason}")]
    BadFrame { from: NodeId, reason: String },
    #[error("{what} timed out for replica {replica}")]
    Timeout { what: &'static str, replica: ReplicaId },
}

/// Why a payload was not committed by this proposal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica does not lead. The payload is in no log.
    #[error("this node is not the leader (known leader: {leader:?})")]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<NodeId>,
    },
    /// Leadership was lost after the payload had entered the log: it may commit still, or never.
    #[error("leadership was lost, the outcome is unknown; the leader is {leader:?}")]
    Lost {
        /// The leader, if one is known.
        leader: Option<NodeId>,
    },
    /// The group's queue is full. The payload is in no log.
    #[error("the Raft group has too many pending writes")]
    Busy,
    /// The cluster's storage level does not allow the payload, which is in no log.
    #[error(transparent)]
    Level(#[from] LevelTooLow),
    /// The group is closed or its storage failed; the outcome is unknown.
    #[error("the Raft group has stopped: {0}")]
    Closed(String),
}
