//! Records long-running operations: rebalances, partition moves, drains and decommissions.
//!
//! An operation can take hours, so it must survive a failover of the controller. Its plan and its progress are
//! therefore part of the metadata. The controller's leader does the work: `scheduler` chooses the next moves, and the
//! leader starts them as reassignments and records their progress with further commands.
//!
//! A drain or a decommission also gives its node a [`Duty`]. The duty outlasts the operation, until an operator returns
//! the node to service or removes it.
//!
//! Invariants: an ended operation never changes. Only a bounded number of ended operations is kept, each with its first
//! few moves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::balance::Move;
use crate::check;
use crate::controller::{Code, Error, Image, Partition, Topic};
use crate::ids::{NodeId, PartitionIndex};
use crate::level::Level;
use crate::limits;
use crate::named::Named;

mod move_state;
mod scheduler;

pub use move_state::MoveState;
pub use scheduler::{Round, Scheduler, Standing, TargetState};

/// A long-running operation and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Operation ids start at 1 and are never reused.
    pub id: u64,
    /// An idempotency token from the requester: a retry does not start a second operation.
    pub token: u64,
    pub kind: OperationKind,
    pub state: OperationState,
    /// The start time, in ms since 1970.
    pub started_ms: i64,
    /// The time of the last change, in ms since 1970.
    pub changed_ms: i64,
    /// The planned moves. An ended operation keeps at most the first few.
    pub moves: Vec<Move>,
    /// The indexes of the finished `moves`.
    pub done: BTreeSet<u32>,
    /// The number of partition moves. For a drain, the number of partitions that the node led when the drain started.
    pub total: u32,
    /// The number of finished moves, or for a drain the number of transferred leaderships.
    pub finished: u32,
    /// The total bytes that the moves must copy.
    pub bytes: u64,
    /// Bytes copied by the moves that are done.
    pub bytes_done: u64,
    /// A text for the operator that says what the operation is waiting for, or how it ended.
    pub note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    /// Evens out the load of the nodes.
    Rebalance,
    /// Moves partitions to given nodes.
    Move,
    /// Transfers all leaderships away from a node. The node keeps its replicas.
    Drain(NodeId),
    /// Moves all replicas away from a node.
    Decommission(NodeId),
}

impl OperationKind {
    pub fn node(self) -> Option<NodeId> {
        match self {
            OperationKind::Drain(node) | OperationKind::Decommission(node) => Some(node),
            OperationKind::Rebalance | OperationKind::Move => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationState {
    Running,
    /// The operation starts no further partition moves until it is resumed.
    Paused,
    /// The operation was stopped before it finished.
    Cancelled,
    Finished,
    /// The operation ended and skipped its unfinished moves. `Operation::note` says why.
    Failed,
}

impl OperationState {
    /// Whether an operation in this state has ended, so that it is neither running nor paused.
    pub fn is_end(self) -> bool {
        !matches!(self, OperationState::Running | OperationState::Paused)
    }
}

/// A restriction on a node. A node without a duty serves normally.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Duty {
    /// The node gives up its leaderships.
    Drained,
    /// The node gives up its leaderships and its replicas.
    Leaving,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operate {
    Start {
        token: u64,
        kind: OperationKind,
        moves: Vec<Move>,
        total: u32,
    },
    /// Pauses, resumes or ends an operation.
    Steer {
        id: u64,
        /// The new state of the operation.
        to: OperationState,
        note: String,
    },
    Progress(Progress),
    /// Clears a node's duty and cancels its open drain or decommission.
    Restore(NodeId),
    /// Starts a drain even if some partitions have no other possible leader. The node keeps leading those partitions.
    Drain(Named<Drain>),
    /// Lowers the number of initial nodes to the number of registered nodes, so that removed nodes stop counting toward
    /// the default replication factor.
    ForgetFounders,
}

/// A request to drain a node, that is, to transfer its leaderships away. It holds the fields of [`Operate::Start`] that
/// a drain uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    pub token: u64,
    pub node: NodeId,
    pub total: u32,
}

/// An operation to start.
struct Start {
    token: u64,
    kind: OperationKind,
    moves: Vec<Move>,
    total: u32,
    /// Whether a drain may start although the node has partitions that no other node can lead.
    may_strand: bool,
}

/// The progress of an operation, as the controller's leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub id: u64,
    /// The indexes of newly finished moves.
    pub done: BTreeSet<u32>,
    /// The new target nodes of moves, by index. An empty list marks a move whose partition was deleted or reassigned by
    /// another command.
    pub changed: BTreeMap<u32, Vec<NodeId>>,
    /// Moves to append to the plan.
    pub more: Vec<Move>,
    /// For a drain: the number of leaderships transferred so far.
    pub handed_over: Option<u32>,
    pub note: String,
}

impl Operation {
    /// The unfinished moves, with their indexes.
    pub fn left(&self) -> impl Iterator<Item = (u32, &Move)> {
        (0..).zip(&self.moves).filter(|(place, _)| !self.done.contains(place))
    }

    /// Whether this is a decommission whose node still holds a replica. That happens if a topic is created after the
    /// controller's leader last checked the node, but before its command to finish. Always false below storage level 7
    /// (`storage.version`).
    fn has_late_replica(&self, image: &Image) -> bool {
        image.settings.has(Level::V7) && matches!(self.kind, OperationKind::Decommission(node) if image.is_used(node))
    }

    fn end(&mut self, state: OperationState) {
        self.state = state;
        if state == OperationState::Finished {
            (self.finished, self.bytes_done) = (self.total, self.bytes);
        }
    }

    /// Merges a progress report into the operation. A move that is reported twice counts once.
    fn take(&mut self, progress: Progress) {
        let Progress { id: _, done, changed, more, handed_over, note } = progress;
        for (place, to) in changed {
            if let Some(one) = self.moves.get_mut(place as usize) {
                one.to = to;
            }
        }
        for place in done {
            if let Some(one) = self.moves.get(place as usize).filter(|_| !self.done.contains(&place)) {
                self.bytes_done += one.bytes;
                self.finished += 1;
                self.done.insert(place);
            }
        }
        self.bytes += more.iter().map(|one| one.bytes).sum::<u64>();
        self.total += more.len() as u32;
        self.moves.extend(more);
        self.finished = handed_over.map_or(self.finished, |count| count.min(self.total));
        self.note = note;
        check!(self.finished <= self.total, OperationCounts, "{} of {} are done", self.finished, self.total);
    }
}

impl Image {
    pub fn duty(&self, node: NodeId) -> Option<Duty> {
        self.duties.get(&node).copied()
    }

    /// The operations that have not ended, oldest first.
    pub fn open_operations(&self) -> impl Iterator<Item = &Arc<Operation>> {
        self.operations.values().filter(|operation| !operation.state.is_end())
    }

    /// The partitions on `node` that no other node can lead, because all their other replicas, if any, are on drained
    /// or decommissioned nodes.
    pub fn stranded_on(&self, node: NodeId) -> impl Iterator<Item = (&Arc<Topic>, PartitionIndex)> {
        let leads = move |other: NodeId| other != node && self.duty(other).is_none();
        let led = move |partition: &Partition| partition.wanted().map(|replica| replica.node()).any(leads);
        let stranded = self.groups_of_node(node).filter(move |(_, _, partition)| !led(partition));
        stranded.map(|(topic, index, _)| (topic, index))
    }
}

/// Applies a command for an operation. Returns the operation's id, or 0 if the command concerns no operation.
pub(super) fn operate(image: &mut Image, operate: Operate, now_ms: i64) -> Result<u64, Error> {
    match operate {
        Operate::Start { token, kind, moves, total } => {
            start_operation(image, Start { token, kind, moves, total, may_strand: false }, now_ms)
        }
        Operate::Drain(Named(Drain { token, node, total })) => {
            let kind = OperationKind::Drain(node);
            start_operation(image, Start { token, kind, moves: Vec::new(), total, may_strand: true }, now_ms)
        }
        Operate::ForgetFounders => {
            image.founders = image.founders.min(image.nodes.len() as u32);
            Ok(0)
        }
        Operate::Steer { id, to: OperationState::Finished, .. }
            if image.operations.get(&id).is_some_and(|operation| operation.has_late_replica(image)) =>
        {
            Err(Error::new(Code::InvalidRequest, "the decommissioned node has received a new replica".to_owned()))
        }
        Operate::Steer { id, to, note } => change_operation(image, id, now_ms, |operation| {
            operation.note = note;
            if to.is_end() { operation.end(to) } else { operation.state = to }
        }),
        Operate::Progress(progress) => {
            change_operation(image, progress.id, now_ms, |operation| operation.take(progress))
        }
        Operate::Restore(node) => restore_node(image, node, now_ms),
    }
}

fn start_operation(image: &mut Image, start: Start, started_ms: i64) -> Result<u64, Error> {
    let Start { token, kind, moves, total, may_strand } = start;

    // A retry carries the same token, and gets the id of the operation that the first attempt started.
    if let Some(known) = image.operations.values().find(|known| known.token == token) {
        return Ok(known.id);
    }
    let reject = |message: String| Err(Error::new(Code::InvalidRequest, message));
    if moves.len() > limits::OPERATION_MOVES_MAX {
        return reject(format!(
            "{} moves exceed the limit of {} per operation",
            moves.len(),
            limits::OPERATION_MOVES_MAX
        ));
    }
    if let Some(other) = image.open_operations().find(|other| other.kind == kind && kind != OperationKind::Move) {
        return reject(format!("operation {} of the same kind is still in progress", other.id));
    }
    if image.open_operations().count() >= limits::OPERATIONS_OPEN_MAX {
        return reject(format!("the limit of {} unfinished operations is reached", limits::OPERATIONS_OPEN_MAX));
    }
    if let Some(node) = kind.node() {
        if !image.nodes.contains_key(&node) {
            return Err(Error::new(Code::NodeNotRegistered, format!("node {node} is not registered")));
        }
        let duty = if matches!(kind, OperationKind::Drain(_)) { Duty::Drained } else { Duty::Leaving };
        if duty == Duty::Drained && image.duty(node) == Some(Duty::Leaving) {
            return reject(format!("node {node} is being decommissioned, which includes draining it"));
        }
        if duty == Duty::Drained
            && !may_strand
            && let Some((topic, index)) = image.stranded_on(node).next()
        {
            let partition = format!("{}-{index}", topic.name);
            return reject(format!("all other nodes of {partition} are drained, so none can become its leader"));
        }
        image.duties.insert(node, duty);
    }
    let id = image.operations.last_key_value().map_or(0, |(last, _)| *last) + 1;
    let total = total.max(moves.len() as u32);
    let bytes = moves.iter().map(|one| one.bytes).sum();
    let operation = Operation {
        id,
        token,
        kind,
        state: OperationState::Running,
        started_ms,
        changed_ms: started_ms,
        moves,
        done: BTreeSet::new(),
        total,
        finished: 0,
        bytes,
        bytes_done: 0,
        note: String::new(),
    };
    image.operations.insert(id, Arc::new(operation));
    forget_operations(image);
    Ok(id)
}

/// Drops the oldest ended operations. The newest always stays, so that no id is reused.
fn forget_operations(image: &mut Image) {
    let ended = image.operations.values().filter(|operation| operation.state.is_end());
    let ended: Vec<u64> = ended.map(|operation| operation.id).collect();
    let surplus = ended.len().saturating_sub(limits::OPERATIONS_KEPT);
    for id in ended.into_iter().take(surplus) {
        image.operations.remove(&id);
    }
}

/// Applies `change` to an unfinished operation. If the operation ends, truncates its list of moves to save space.
fn change_operation(
    image: &mut Image,
    id: u64,
    now_ms: i64,
    change: impl FnOnce(&mut Operation),
) -> Result<u64, Error> {
    let reject = |message: String| Err(Error::new(Code::InvalidRequest, message));
    // Below storage level 3 (`storage.version`), an ended operation keeps none of its moves.
    let kept = if image.has_level3() { limits::OPERATION_MOVES_KEPT } else { 0 };
    let Some(operation) = image.operations.get_mut(&id) else {
        return reject(format!("there is no operation {id}"));
    };
    if operation.state.is_end() {
        return reject(format!("operation {id} has ended"));
    }
    let operation = Arc::make_mut(operation);
    operation.changed_ms = now_ms;
    change(operation);
    if operation.state.is_end() {
        operation.moves.truncate(kept);
        operation.moves.shrink_to_fit();
        operation.done.retain(|place| (*place as usize) < kept);
    }
    Ok(id)
}

/// Returns a node to service, and cancels its unfinished drain or decommission.
fn restore_node(image: &mut Image, node: NodeId, now_ms: i64) -> Result<u64, Error> {
    if image.duties.remove(&node).is_none() {
        return Err(Error::new(Code::InvalidRequest, format!("node {node} is already in service")));
    }
    let about = |operation: &&Arc<Operation>| operation.kind.node() == Some(node);
    let open: Vec<u64> = image.open_operations().filter(about).map(|operation| operation.id).collect();
    for id in &open {
        change_operation(image, *id, now_ms, |operation| {
            operation.end(OperationState::Cancelled);
            operation.note = format!("node {node} serves again");
        })?;
    }
    Ok(open.last().copied().unwrap_or(0))
}

#[cfg(test)]
mod tests;
