//! The bounds, sizes and Raft states of logs, from their leaders.

use std::collections::BTreeMap;

use futures::future::join_all;
use model::{GroupId, NodeId, ReplicaId};

use super::Tools;
use crate::log::bounds;
use crate::peer::requests::Logs;
use crate::peer::tools::{LogState, ReplicaState};
use crate::queues::SeekTo;

/// Logs in one request, far below what a question may hold.
const LOGS_MAX: usize = 2_000;

impl Tools {
    /// The logs whose leader answers, each with the offset of `position`.
    pub async fn logs(&self, logs: Vec<GroupId>, position: SeekTo) -> BTreeMap<GroupId, LogState> {
        let mut by_leader = BTreeMap::<NodeId, Vec<GroupId>>::new();
        for log in logs {
            if let Some(leader) = self.leader(log).node {
                by_leader.entry(leader).or_default().push(log);
            }
        }
        let mut requests = Vec::new();
        for (leader, logs) in by_leader {
            for some in logs.chunks(LOGS_MAX) {
                requests.push(self.ask(leader, Logs { logs: some.to_vec(), position }));
            }
        }
        let states = join_all(requests).await.into_iter().flatten().flatten();
        states.map(|state| (state.log, state)).collect()
    }

    pub(crate) async fn logs_here(&self, logs: Vec<GroupId>, position: SeekTo) -> Vec<LogState> {
        let mut states = Vec::new();
        for log in logs {
            states.extend(self.log_here(log, position).await);
        }
        states
    }

    async fn log_here(&self, log: GroupId, position: SeekTo) -> Option<LogState> {
        if log == GroupId::CONTROLLER {
            return self.router.controller().map(|raft| self.raft_state(&raft));
        }
        let local = self.led(log).ok()?;
        let offset = self.queues.offset_of(&local, position).await.ok()?;
        let bounds = bounds(&local).ok()?;
        Some(LogState { start: bounds.log_start, end: bounds.high_watermark, offset, ..self.raft_state(local.raft()) })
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
            bytes: self.reader.group_bytes(raft.id()),
            term: status.term,
            committed: metrics.committed.unwrap_or(0),
            asleep: raft.is_asleep(),
            replicas: status.voters.iter().chain(&status.learners).map(replica).collect(),
        }
    }
}
