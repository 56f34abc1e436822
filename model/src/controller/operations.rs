//! Records long-running operations: rebalances, repairs, partition moves, drains and decommissions.
//!
//! An operation can take hours, so it must survive a failover of the controller. Its plan and its progress are
//! therefore part of the metadata. The controller's leader does the work: `scheduler` chooses the next moves, and the
//! leader starts them as reassignments and records their progress with further commands.
//!
//! A drain or a decommission also gives its node a [`Duty`]. The duty outlasts the operation, until an operator returns
//! the node to service or removes it.
//!
//! An operator starts most operations. The controller's leader starts *automatic* ones with the commands in
//! `automatic`.
//!
//! Invariants: an ended operation never changes. Only a bounded number of ended operations is kept, each with its first
//! few moves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::balance::Move;
use crate::check;
use crate::controller::image::change_automation;
use crate::controller::{Code, Error, Image, Partition, Topic};
use crate::ids::{NodeId, PartitionIndex};
use crate::level::Level;
use crate::limits;
use crate::named::Named;
use crate::planted::{self, Bug};

mod automatic;
mod move_state;
mod scheduler;
mod slots;

pub use super::image::operation::{Duty, Operation, OperationKind, OperationState};
pub use automatic::Automate;
pub use move_state::MoveState;
pub use scheduler::{Directive, Round, Scheduler, Standing, TargetState};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operate {
    Start {
        token: u64,
        kind: OperationKind,
        moves: Vec<Move>,
        total: u32,
    },
    /// Pauses, resumes or ends the rebalance, repair, move, drain or decommission with this id.
    Steer {
        id: u64,
        to: OperationState,
        note: String,
    },
    Progress(Progress),
    /// Returns a drained or decommissioned node to normal service, and cancels its drain or decommission if that is
    /// still in progress.
    Restore(NodeId),
    /// Starts to transfer a node's leaderships away, even if some of its partitions have no other possible leader. The
    /// node keeps leading those partitions.
    Drain(Named<Drain>),
    /// Lowers the recorded initial size of the cluster to the current number of nodes. Otherwise, after nodes are
    /// removed, the default replication factor could exceed the number of nodes.
    ForgetFounders,
    Automate(Named<Automate>),
}

/// A request to drain a node, that is, to transfer its partition leaderships to other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    pub token: u64,
    pub node: NodeId,
    pub total: u32,
}

struct Start {
    token: u64,
    kind: OperationKind,
    moves: Vec<Move>,
    total: u32,
    /// Whether draining a node of its leaderships may start although no other node can lead some of its partitions.
    may_strand: bool,
}

/// An update from the controller's leader about a running rebalance or other operation, such as which partition moves
/// have finished since the last update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub id: u64,
    /// The partition moves that have finished since the last update, as positions in the operation's plan.
    pub done: BTreeSet<u32>,
    /// New destination nodes for planned partition moves, by the move's position in the plan. An empty list means that
    /// the move is obsolete, because its partition was deleted or reassigned by another command.
    pub changed: BTreeMap<u32, Vec<NodeId>>,
    /// Additional partition moves to append to the operation's plan.
    pub more: Vec<Move>,
    /// When a node is being drained: the number of leaderships that it has transferred to other nodes so far.
    pub handed_over: Option<u32>,
    pub note: String,
}

impl Operation {
    /// Builds the command that cancels this operation without an operator's request. Unlike an operator's cancellation,
    /// the command does not suspend automatic repairs or rebalances for an hour.
    pub fn withdrawal(&self, note: String) -> Operate {
        match self.kind.is_automatic() {
            true => Operate::Automate(Named(Automate::Withdraw { id: self.id, note })),
            false => Operate::Steer { id: self.id, to: OperationState::Cancelled, note },
        }
    }

    /// The update that marks the unfinished moves that `is_overtaken` selects as overtaken. `None` if it selects none.
    pub fn overtaking(&self, is_overtaken: impl Fn(&Move) -> bool) -> Option<Progress> {
        let done: BTreeSet<u32> = self.left().filter(|(_, one)| is_overtaken(one)).map(|(place, _)| place).collect();
        if done.is_empty() {
            return None;
        }
        let changed = done.iter().map(|place| (*place, Vec::new())).collect();
        Some(Progress { id: self.id, done, changed, note: self.note.clone(), ..Progress::default() })
    }

    /// Whether this operation decommissions a node that still holds a replica, and so must not finish. A new topic can
    /// put a replica there after the node was last seen empty. Always false while `storage.version` is below 7.
    fn has_late_replica(&self, image: &Image) -> bool {
        image.settings.has(Level::V7) && matches!(self.kind, OperationKind::Decommission(node) if image.is_used(node))
    }

    fn end(&mut self, state: OperationState) {
        self.state = state;
        if state == OperationState::Finished {
            (self.finished, self.bytes_done) = (self.total, self.bytes);
        }
    }

    /// Updates the operation's plan and counters from a progress report. A partition move that is reported as finished
    /// twice counts once.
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

    /// The rebalances, repairs, moves, drains and decommissions that are running or paused, oldest first.
    pub fn open_operations(&self) -> impl Iterator<Item = &Arc<Operation>> {
        self.operations.values().filter(|operation| !operation.state.is_end())
    }

    /// The automatic repair or rebalance that is running or paused. The controller rejects a second one.
    pub fn automatic_operation(&self) -> Option<&Arc<Operation>> {
        self.open_operations().find(|operation| operation.kind.is_automatic())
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

/// Whether a reassignment to `to` would start a move of the automatic operation although manual work has priority: a
/// manual operation plans other nodes for the partition, or a rebalance would move a pinned partition. The scheduler
/// drops such a move, but the operator's command may be committed between its decision and the reassignment.
pub(super) fn is_overruled(image: &Image, topic: &str, index: PartitionIndex, to: &[NodeId]) -> bool {
    let Some(automatic) = image.automatic_operation() else { return false };
    let is_of_partition = |one: &&Move| one.topic == topic && one.index == index;
    let mut planned = automatic.left().map(|(_, one)| one).filter(is_of_partition);
    if !planned.any(|one| one.to == to && image.move_state(one) == MoveState::Waiting) {
        return false;
    }

    let manual = image.open_operations().filter(|operation| !operation.kind.is_automatic());
    let claims: Vec<&Move> =
        manual.flat_map(|operation| operation.left()).map(|(_, one)| one).filter(is_of_partition).collect();
    if !claims.is_empty() {
        return claims.iter().all(|claim| claim.to != to);
    }
    let partition = image.any_topic(topic).and_then(|topic| topic.partition(index));
    let is_pinned = partition.is_some_and(|partition| image.automation().pins.contains(&partition.group));
    is_pinned && automatic.kind == OperationKind::AutomaticRebalance && !planted::is(Bug::PinIgnored)
}

/// Marks the unfinished moves of a topic that is being deleted as overtaken. A move knows its topic only by name, so a
/// new topic of that name would inherit it. Below storage level 8, the controller's leader marks these moves later.
pub(super) fn overtake_moves(image: &mut Image, topic: &str) {
    if !image.settings.has(Level::V8) {
        return;
    }
    let open: Vec<Arc<Operation>> = image.open_operations().cloned().collect();
    for operation in open {
        if let Some(progress) = operation.overtaking(|one| one.topic == topic) {
            let _is_open = operate(image, Operate::Progress(progress), operation.changed_ms);
        }
    }
}

/// Starts, updates or ends a rebalance, repair, move, drain or decommission. Returns that operation's id, or 0 if the
/// command affects none.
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
        Operate::Steer { id, to, note } => {
            steer(image, id, to, note, now_ms)?;
            if to == OperationState::Cancelled {
                automatic::hold_after_cancel(image, id, now_ms);
            }
            Ok(id)
        }
        Operate::Progress(progress) => {
            automatic::keep_newcomers(image, progress.id, |place| progress.changed.contains_key(&place));
            change_operation(image, progress.id, now_ms, |operation| operation.take(progress))
        }
        Operate::Restore(node) => restore_node(image, node, now_ms),
        Operate::Automate(Named(command)) => automatic::apply(image, command, now_ms),
    }
}

fn steer(image: &mut Image, id: u64, to: OperationState, note: String, now_ms: i64) -> Result<u64, Error> {
    if to == OperationState::Finished {
        automatic::settle_newcomers(image, id);
    } else if to.is_end() {
        automatic::keep_newcomers(image, id, |_| true);
    }
    change_operation(image, id, now_ms, |operation| {
        operation.note = note;
        if to.is_end() { operation.end(to) } else { operation.state = to }
    })
}

fn start_operation(image: &mut Image, start: Start, started_ms: i64) -> Result<u64, Error> {
    let Start { token, kind, moves, total, may_strand } = start;

    // A retried request carries the same idempotency token, so return the id of the operation that the first attempt
    // started.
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
    if kind == OperationKind::Move {
        let groups = automatic::groups_of(image, &moves);
        change_automation(image, |state| state.pins.extend(groups));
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

/// Limits the history of ended operations, such as finished rebalances, by dropping the oldest. The newest is always
/// kept, because the next operation's id is derived from it. From storage level 8 on, so is the last repair of each
/// node that has not got its share back, because that repair tells the automation that the node is no new failure.
fn forget_operations(image: &mut Image) {
    let ended = || image.operations.values().filter(|operation| operation.state.is_end());
    let last_repair = |node: &NodeId| Some(ended().rfind(|one| one.kind == OperationKind::Repair(*node))?.id);
    let mut needed: BTreeSet<u64> = BTreeSet::new();
    if image.settings.has(Level::V8) {
        needed.extend(image.automation().newcomers.iter().filter_map(last_repair));
    }

    let ended: Vec<u64> = ended().map(|operation| operation.id).filter(|id| !needed.contains(id)).collect();
    let surplus = ended.len().saturating_sub(limits::OPERATIONS_KEPT);
    for id in ended.into_iter().take(surplus) {
        image.operations.remove(&id);
    }
}

/// Applies `change` to the running or paused operation `id`. If that ends the operation, truncates its list of planned
/// partition moves to save space.
fn change_operation(
    image: &mut Image,
    id: u64,
    now_ms: i64,
    change: impl FnOnce(&mut Operation),
) -> Result<u64, Error> {
    let reject = |message: String| Err(Error::new(Code::InvalidRequest, message));
    // While `storage.version` is below 3, an operation that ends discards its whole list of partition moves, as older
    // releases do.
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
