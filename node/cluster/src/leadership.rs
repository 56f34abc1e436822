//! Transfers leaderships on request, from any node, and reports the replication progress of a group.
//! Never transfers to a replica that is dead or out of sync. A majority elects, so no acknowledged write is lost.
pub(crate) mod backlog;
mod balancing;
pub mod failover;
mod peer_requests;

use std::sync::Arc;
use std::time::Duration;

use model::{GroupId, NodeId, ReplicaId};
use node_base::router::Leadership;
use node_base::rpc::peer_requests::Quorum;
use node_base::rpc::requests::{self, HandOver, Request};
use node_base::{Base, PartitionRef, PeerCallError};
use tokio::time::{Instant, sleep};

use crate::metadata::news::{NEWS_TIMEOUT, wait_until};
use crate::{ClusterAdmin, LocalReplicas};

/// How often the router is polled for the new leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Why a leadership was not handed over.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error("no such topic or partition")]
    UnknownPartition,
    #[error("node {0} is already the leader")]
    NotNeeded(NodeId),
    #[error("there is currently no leader")]
    Leaderless,
    /// The node has no replica that could lead now.
    #[error("node {node} cannot become the leader: {why}")]
    Ineligible { node: NodeId, why: &'static str },
    /// The leader rejected or did not answer.
    #[error("leadership transfer failed: {0}")]
    Leader(#[from] PeerCallError),
    #[error("leadership transfer failed: node {0} was elected instead")]
    OtherElected(NodeId),
    #[error("leadership transfer failed: no other node was elected")]
    NoneElected,
}

impl ClusterAdmin {
    /// Transfers the leadership of a partition to `to`, or to its preferred leader. Returns the new leader once this
    /// node knows of it.
    ///
    /// # Errors
    /// See [`TransferError`].
    pub async fn transfer(&self, partition: PartitionRef, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.transfer_waiting(partition, to, Instant::now() + NEWS_TIMEOUT).await
    }

    /// Like [`Self::transfer`], but waits only until `deadline` for the transfer to become possible. The partitions of
    /// one request share that time.
    ///
    /// # Errors
    /// See [`TransferError`].
    pub async fn transfer_waiting(
        &self,
        partition: PartitionRef,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, TransferError> {
        let (group, to) = {
            let image = self.image.borrow();
            let topic = image.topic_by_id(partition.topic).ok_or(TransferError::UnknownPartition)?;
            let placed = topic.partition(partition.index).ok_or(TransferError::UnknownPartition)?;
            let preferred = || placed.wanted().next().map(ReplicaId::node);
            let to = to.or_else(preferred).ok_or(TransferError::UnknownPartition)?;
            if !placed.wanted().any(|replica| replica.node() == to) {
                return Err(TransferError::Ineligible { node: to, why: "the node has no replica of the partition" });
            }
            (placed.group, to)
        };
        self.leaders().transfer_group_waiting(group, to, deadline).await?;
        Ok(to)
    }

    /// Makes the replica on `to` lead a group.
    ///
    /// # Errors
    /// Why the leadership stays.
    pub async fn transfer_group(&self, group: GroupId, to: NodeId) -> Result<(), TransferError> {
        self.leaders().transfer_group_waiting(group, to, Instant::now() + NEWS_TIMEOUT).await
    }
}

/// Transfers the leadership of Raft groups.
#[derive(Clone)]
pub struct Leaders {
    base: Arc<Base>,
    replicas: LocalReplicas,
}

impl Leaders {
    pub(crate) fn new(base: Arc<Base>, replicas: LocalReplicas) -> Self {
        Self { base, replicas }
    }

    /// The members of a group, as its leader sees them.
    ///
    /// # Errors
    /// The group has no leader, or the leader does not answer.
    pub async fn quorum(&self, group: GroupId) -> Result<Quorum, PeerCallError> {
        self.base.call_leader(group, requests::Quorum { group }).await
    }

    /// Makes the replica on `to` lead a group. Waits until `deadline` for news that would allow the transfer: the
    /// leader of a new partition, the heartbeat of a restarted node, or a replica that is in sync again.
    pub(super) async fn transfer_group_waiting(
        &self,
        group: GroupId,
        to: NodeId,
        deadline: Instant,
    ) -> Result<(), TransferError> {
        let is_decided = || matches!(self.leader_to_replace(group, to), Ok(_) | Err(TransferError::NotNeeded(_)));
        wait_until(deadline, is_decided).await;

        let before = self.base.router.leader(group);
        let leader = self.leader_to_replace(group, to)?;
        let deadline = Instant::now() + HandOver::WITHIN;
        self.base.call_node(leader, HandOver { group, to }).await?;

        loop {
            let Leadership { node, term } = self.base.router.leader(group);
            match node {
                Some(now) if now == to => return Ok(()),
                Some(now) if now != leader && term > before.term => {
                    return Err(TransferError::OtherElected(now));
                }
                _ if Instant::now() >= deadline => return Err(TransferError::NoneElected),
                _ => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// The group's leader, if the replica on `to` can take over from it now.
    fn leader_to_replace(&self, group: GroupId, to: NodeId) -> Result<NodeId, TransferError> {
        let leader = self.base.router.leader(group).node.ok_or(TransferError::Leaderless)?;
        if leader == to {
            return Err(TransferError::NotNeeded(to));
        }
        if !self.base.is_alive(to) {
            return Err(TransferError::Ineligible { node: to, why: "the node is down" });
        }
        if self.base.verdicts().of(to).has_failed() {
            return Err(TransferError::Ineligible { node: to, why: "the node has failed" });
        }
        if self.replicas.behind(group).contains(&to) {
            return Err(TransferError::Ineligible { node: to, why: "its replica is not in sync" });
        }
        Ok(leader)
    }
}
