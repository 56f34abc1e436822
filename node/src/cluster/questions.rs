//! This node's answers to questions about its replicas, its clients and its own state.
use std::sync::Arc;
use std::time::Duration;

use model::{GroupId, NodeId, ReplicaId};
use tokio::time::Instant;

use super::Cluster;
use super::control::SPREAD;
use crate::base::Ask;
use crate::peer::questions::{Answered, Member, Question, Quorum};
use crate::router::LocalPartition;

impl Ask for Cluster {
    async fn answer(&self, question: Question) -> Result<Answered, String> {
        let raft = |group| self.raft(group).ok_or_else(|| format!("no replica of group {group} runs here"));
        match question {
            Question::HandOver { group, to } => {
                raft(group)?.transfer_leader(to).await.map_err(|error| error.to_string())?;
                Ok(Answered::HandedOver)
            }
            Question::Quorum(group) => members(&raft(group)?, self.node_id()).map(Answered::Quorum),
            Question::Sizes => {
                let size = |local: &Arc<LocalPartition>| (local.group(), self.reader.group_bytes(local.group()));
                Ok(Answered::Sizes(self.router.locals().iter().map(size).collect()))
            }
            Question::State => Ok(Answered::State(self.state_here())),
            Question::Connections => Ok(Answered::Connections(self.connections_here())),
            Question::Image(version) => {
                self.catch_up(version, Instant::now() + SPREAD).await.map_err(|error| error.to_string())?;
                Ok(Answered::Image)
            }
            Question::CloseConnection { name, why } => Ok(Answered::Closed(self.close_connection_here(&name, &why))),
            other => Err(format!("{other:?} is no question about the cluster")),
        }
    }
}

impl Cluster {
    fn raft(&self, group: GroupId) -> Option<raft::Group> {
        match group {
            GroupId::CONTROLLER => self.router.controller(),
            _ => self.router.local(group).map(|local| local.raft().clone()),
        }
    }
}

/// What the leader on `me` knows of the members of its group.
fn members(raft: &raft::Group, me: NodeId) -> Result<Quorum, String> {
    let metrics = raft.metrics();
    let status = &metrics.status;
    if !status.leads() {
        return Err(format!("node {me} does not lead group {}", raft.id()));
    }
    let member = |votes| {
        let (metrics, own) = (&metrics, raft.replica());
        move |replica: &ReplicaId| {
            let is_own = *replica == own;
            let matched = if is_own { metrics.last } else { metrics.matched.get(replica).copied().flatten() };
            let heard = if is_own { Some(Duration::ZERO) } else { metrics.heard_ago.get(replica).copied().flatten() };
            let heard_ms_ago = heard.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
            Member { node: replica.node(), votes, matched, heard_ms_ago, is_caught_up: matched == metrics.last }
        }
    };
    let voters = status.voters.iter().map(member(true));
    let members = voters.chain(status.learners.iter().map(member(false))).collect();
    Ok(Quorum { leader: me, term: status.term, committed: metrics.committed.unwrap_or(0), members })
}
