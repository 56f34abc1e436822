//! The bounds, sizes and Raft states of logs from their leaders, and the offset of a position in each.
//! Works from any node, and never wakes a sleeping partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use model::partition::OffsetGaps;
use model::{GroupId, NodeId, ReplicaId};
use node_base::config::units::{SeekTo, StartPosition};
use node_base::router::LocalPartition;
use node_peer::peer::rejection::RemoteError;
use node_peer::rpc::requests::Logs;
use node_peer::rpc::tools::{LogState, ReplicaState};

use super::read::bounds;
use super::{Isolation, Log, offset_gap};
use crate::{Error, PeerCallError};

/// Logs in one request, far below what a request may hold.
const LOGS_MAX: usize = 2_000;

impl Log {
    /// The state of one log, with the offset of `position`.
    pub async fn state(&self, log: GroupId, position: StartPosition) -> Result<LogState, PeerCallError> {
        let leader = self.leader(log).node.ok_or(PeerCallError::NoLeader)?;
        let mut states = self.states_from(leader, vec![log], position).await?;
        Ok(states.pop().ok_or(RemoteError::NotLeader)?)
    }

    /// Like [`Self::state`], for those of `logs` whose leader answers.
    pub async fn states(&self, logs: Vec<GroupId>, position: StartPosition) -> BTreeMap<GroupId, LogState> {
        let mut by_leader = BTreeMap::<NodeId, Vec<GroupId>>::new();
        for log in logs {
            if let Some(leader) = self.leader(log).node {
                by_leader.entry(leader).or_default().push(log);
            }
        }

        let mut requests = Vec::new();
        for (leader, logs) in by_leader {
            for some in logs.chunks(LOGS_MAX) {
                requests.push(self.states_from(leader, some.to_vec(), position));
            }
        }

        let states = join_all(requests).await.into_iter().flatten().flatten();
        states.map(|state| (state.log, state)).collect()
    }

    async fn states_from(
        &self,
        leader: NodeId,
        logs: Vec<GroupId>,
        position: StartPosition,
    ) -> Result<Vec<LogState>, PeerCallError> {
        let asked = match position {
            StartPosition::At(position) => position,
            StartPosition::Last(_) => SeekTo::End,
        };
        let mut states = self.call_node(leader, Logs { logs, position: asked }).await?;
        let ends = states.iter().map(|state| (state.log, state.end)).collect();
        let mut gaps = offset_gap::of_logs(self, leader, ends).await?;

        for state in &mut states {
            state.gaps = gaps.remove(&state.log).unwrap_or_default();
            if let StartPosition::Last(count) = position {
                state.offset = state.gaps.back_from(state.offset, i64::from(count)).max(state.start);
            }
        }
        Ok(states)
    }

    /// The states of those of `logs` that this node leads.
    #[doc(hidden)]
    pub async fn states_here(&self, logs: Vec<GroupId>, position: SeekTo) -> Vec<LogState> {
        let mut states = Vec::new();
        for log in logs {
            states.extend(self.state_here(log, position).await);
        }
        states
    }

    async fn state_here(&self, log: GroupId, position: SeekTo) -> Option<LogState> {
        if log == GroupId::CONTROLLER {
            return self.router.controller().map(|raft| self.raft_state(&raft));
        }

        let local = self.partition_led_here(log).ok()?;
        let offset = self.offset_at_position(&local, position).await.ok()?;
        let bounds = bounds(&local).ok()?;
        Some(LogState { start: bounds.log_start, end: bounds.high_watermark, offset, ..self.raft_state(local.raft()) })
    }

    /// The local replica, if it leads and has applied all committed entries.
    #[doc(hidden)]
    pub fn partition_led_here(&self, log: GroupId) -> Result<Arc<LocalPartition>, RemoteError> {
        self.router.local(log).filter(|local| local.raft().knows_end()).ok_or(RemoteError::NotLeader)
    }

    /// The offset of a position in a local log. The end and a time stop at the last stable offset, so that a seek or a
    /// reset skips no part of a transaction that commits later.
    #[doc(hidden)]
    pub async fn offset_at_position(&self, local: &LocalPartition, position: SeekTo) -> Result<i64, Error> {
        self.offset_for(local, position, Isolation::Committed).await
    }

    pub(super) async fn offset_for(
        &self,
        local: &LocalPartition,
        position: SeekTo,
        isolation: Isolation,
    ) -> Result<i64, Error> {
        let bounds = bounds(local)?;
        let end = bounds.end(isolation);
        Ok(match position {
            SeekTo::Start => bounds.log_start,
            SeekTo::End => end,
            SeekTo::Offset(offset) => offset.clamp(bounds.log_start, bounds.high_watermark),
            SeekTo::TimeMs(time) => match self.first_from(local, time).await?.offset {
                ..0 => end,
                offset => offset.min(end),
            },
        })
    }

    fn raft_state(&self, raft: &raft::Group) -> LogState {
        let metrics = raft.metrics();
        let status = &metrics.status;
        let replica = |id: &ReplicaId| {
            let matched = if *id == raft.replica() { metrics.last } else { metrics.matched.get(id).copied().flatten() };
            let lag = matched.map(|matched| metrics.last.unwrap_or(0).saturating_sub(matched));
            ReplicaState { node: id.node(), votes: status.voters.contains(id), lag }
        };
        LogState {
            log: raft.id(),
            start: 0,
            end: 0,
            offset: 0,
            bytes: self.log_reader.group_bytes(raft.id()),
            term: status.term,
            committed: metrics.committed.unwrap_or(0),
            asleep: raft.is_asleep(),
            replicas: status.voters.iter().chain(&status.learners).map(replica).collect(),
            gaps: OffsetGaps::default(),
        }
    }
}
