//! Counts a log's consumers besides those of its queue. Gateways know who waits, and the leader who holds messages.
//! Invariant: a consumer has the same id on every node, so one that both holds and waits counts once.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use model::GroupId;
use model::partition::PartitionMachine;
use parking_lot::Mutex;

use super::DeliveryReports;
use crate::access::Permit;
use crate::delivery::{StreamError, StreamHandle, digest};
use crate::rpc::cursors::ActiveConsumer;
use crate::rpc::requests::ActiveConsumers;

/// The blocked reads of this node's clients, by number. A connection has at most one.
#[derive(Default)]
pub(super) struct BlockedReads {
    last: AtomicU64,
    all: Mutex<BTreeMap<u64, Vec<ActiveConsumer>>>,
}

/// Counts a client as a consumer, until this is dropped.
#[must_use]
pub struct BlockedRead<'a> {
    reads: &'a BlockedReads,
    number: u64,
}

impl Drop for BlockedRead<'_> {
    fn drop(&mut self) {
        self.reads.all.lock().remove(&self.number);
    }
}

/// A consumer of a group, which is a named cursor without leases.
#[derive(Clone, Copy, Debug)]
pub struct GroupConsumer<'a> {
    pub group: &'a str,
    pub consumer: &'a str,
}

impl GroupConsumer<'_> {
    fn id(self) -> u128 {
        digest(&[self.group.as_bytes(), self.consumer.as_bytes()])
    }
}

/// The ids of a log's readers and cursors with leases, and of the consumers of its groups that hold messages.
fn holders(machine: &PartitionMachine) -> Vec<u128> {
    let mut ids: Vec<u128> = machine.stream().readers().map(|(reader, _)| digest(&[reader.name.as_bytes()])).collect();
    for (_, cursor) in machine.stream().cursors() {
        if cursor.leases().is_some() {
            ids.push(digest(&[cursor.name().as_bytes()]));
        } else {
            let holding = cursor.consumers().filter(|consumer| consumer.pending > 0);
            ids.extend(holding.map(|it| GroupConsumer { group: cursor.name(), consumer: &it.name }.id()));
        }
    }
    ids
}

impl DeliveryReports {
    /// Notes that a client waits for messages of these logs, by itself or as the consumer of a group.
    pub fn note_blocked(&self, logs: &[GroupId], member: Option<GroupConsumer<'_>>) -> BlockedRead<'_> {
        let reads = &*self.blocked;
        let number = reads.last.fetch_add(1, Ordering::Relaxed);
        let id = member.map_or((u128::from(self.context.node_id().0) << 64) | u128::from(number), GroupConsumer::id);
        reads.all.lock().insert(number, logs.iter().map(|&log| ActiveConsumer { log, id }).collect());
        BlockedRead { reads, number }
    }

    /// Of all logs, or only of that in group `of`.
    pub(crate) fn active_consumers_here(&self, of: Option<GroupId>) -> Vec<ActiveConsumer> {
        let mut active: Vec<ActiveConsumer> = self.blocked.all.lock().values().flatten().copied().collect();
        active.retain(|consumer| of.is_none_or(|of| of == consumer.log));

        let mut locals = self.context.router.locals();
        locals.retain(|local| of.is_none_or(|of| of == local.group()) && self.context.is_leader_of(local));
        for local in locals {
            let ids = local.raft().partition(holders).unwrap_or_default();
            active.extend(ids.into_iter().map(|id| ActiveConsumer { log: local.group(), id }));
        }
        active
    }

    /// The log of each consumer that a queue's leader does not count: readers, blocked reads, consumers of groups that
    /// hold messages, cursors with leases, and Kafka's members. Of all logs, or only of that in group `of`.
    pub(crate) async fn other_consumers(&self, of: Option<GroupId>) -> Vec<GroupId> {
        let (mut logs, active) =
            tokio::join!(self.stream_subscriptions(of), Box::pin(self.context.ask_all(ActiveConsumers { log: of })));
        let active: BTreeSet<ActiveConsumer> = active.into_iter().flatten().collect();
        logs.extend(active.into_iter().map(|consumer| consumer.log));
        logs
    }

    /// Whether the log has any of [`Self::other_consumers`]. A deletion rests on this, so the leader must answer.
    pub(crate) async fn has_other_consumers(&self, stream: StreamHandle) -> Result<bool, StreamError> {
        if !self.other_consumers(Some(stream.group())).await.is_empty() {
            return Ok(true);
        }
        match self.consumers.cursors_of(&Permit::node(stream)).await {
            Ok(cursors) => Ok(cursors.iter().any(|cursor| cursor.pending > 0 || cursor.rules.leases.is_some())),
            // Below its level, no named cursor exists.
            Err(StreamError::Level(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
