//! The digests that nodes exchange to check that the replicas of the controller and of the coordinator shards agree.
//! The types are encoded with field names (`model::named`).
use model::{GroupId, NodeId};
use raft::StateDigest;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDigests {
    pub replicas: Vec<ReplicaDigests>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaDigests {
    pub group: GroupId,
    pub node: NodeId,
    pub leads: bool,
    /// The index of the last applied entry.
    pub applied: u64,
    /// Oldest first.
    pub digests: Vec<StateDigest>,
}
