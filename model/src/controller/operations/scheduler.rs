//! Decides the next steps of the operations that move replicas, such as a rebalance. The controller's leader runs the
//! scheduler several times a second.
//!
//! A move waits while a target node is down or lacks disk space. A move is *given up* if a target is lost or is leaving
//! the cluster. A decommission then tries another node, because any node serves its purpose. The other moves continue,
//! and when only given-up moves remain, the operation fails and names them.
//!
//! Every decision follows from the image and the state of the nodes, so a new leader continues where the last stopped.
//! The operation stores two facts for that. A skipped move is never marked as done. An *overtaken* move, whose
//! partition was deleted or reassigned by another command, is marked as done, with an empty list of nodes.
//!
//! An automatic operation yields to manual ones: it drops a waiting move if a manual operation plans to move the same
//! partition. It also obeys a [`Directive`], which says whether the reasons for starting it still hold.
//!
//! Invariant: a move starts only within the limits of `slots`. The copies of paused operations count too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::slots::Slots;
use super::{MoveState, Operation, OperationKind, Progress};
use crate::balance::{self, Fleet, Move};
use crate::controller::internal::has_shard_replication;
use crate::controller::{Duty, Image};
use crate::ids::{GroupId, NodeId, PartitionIndex};
use crate::limits::{MOVES_AT_ONCE, SMALL_MOVE_BYTES_MAX, TARGET_TIMEOUT_MINUTES};
use crate::planted::{self, Bug};

/// The most partition names in one list of an operation's status text, such as the list of skipped moves. The text is
/// stored in the replicated metadata, so it must stay short.
const NAMES_MAX: usize = 20;

/// Whether a node can receive a new replica. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetState {
    Ready,
    /// The node is short of disk space, so partition moves to it wait until space is freed.
    Full,
    /// The node sends no heartbeats, or reports that it cannot work. Partition moves to it wait, because it may
    /// recover.
    Down,
    /// The node is being decommissioned or was removed, so partition moves to it are skipped or sent to another node.
    Leaving,
    /// The node has sent no heartbeat for several minutes, so partition moves to it stop waiting: they are skipped or
    /// sent to another node.
    Lost,
}

impl TargetState {
    /// Whether `operation` stops waiting for a target node in this state. An automatic operation does not wait for disk
    /// space, because its next plan can choose another node.
    fn is_given_up_by(self, operation: &Operation) -> bool {
        self.is_given_up() || (self == TargetState::Full && operation.kind.is_automatic())
    }

    fn is_given_up(self) -> bool {
        self >= TargetState::Leaving
    }

    fn describe(self, node: NodeId) -> String {
        match self {
            TargetState::Ready => format!("node {node} is ready"),
            TargetState::Full => format!("node {node} has too little disk space"),
            TargetState::Down => format!("node {node} is down"),
            TargetState::Leaving => format!("node {node} is decommissioned"),
            TargetState::Lost => format!("node {node} has been down for {TARGET_TIMEOUT_MINUTES} minutes"),
        }
    }
}

/// What happens to the moves of an automatic repair or rebalance that have not started yet. Copies in progress always
/// continue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Directive {
    #[default]
    Proceed,
    /// The partition moves of an automatic repair or rebalance must not start yet. The text tells the operator why.
    Wait(String),
    /// Partition moves that have not started are dropped, for example because the dead node of a repair has returned.
    Drop,
}

/// Whether an operation that moves partitions, such as a rebalance, must continue, has completed or has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    #[default]
    Unfinished,
    /// Every planned partition move has finished or become obsolete. The string is the final status text for the
    /// operator.
    Complete(String),
    /// The remaining partition moves cannot proceed, for example because their target node stays down. The string tells
    /// the operator which moves were skipped and why.
    Failed(String),
}

/// What the controller's leader must do next for one operation, such as a rebalance: which reassignments to start, what
/// progress to record, and whether to end the operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// The partition reassignments to start now, by their position in the operation's plan.
    pub starts: BTreeMap<u32, Move>,
    pub progress: Progress,
    pub standing: Standing,
}

/// Decides which partition moves of the running rebalances and other operations start next. One limit on concurrent
/// moves applies to all manual operations together.
#[derive(Clone)]
pub struct Scheduler<'a> {
    image: &'a Image,
    targets: BTreeMap<NodeId, TargetState>,
    /// The manual moves that earlier rounds of this scheduler have started. The image does not show them yet.
    started: Vec<Move>,
    /// The lowest limit on the rate of copies, in bytes per second.
    pub throttle: Option<u64>,
    /// The present bytes of each log. Without them, the sizes in the plan decide which moves are small.
    pub sizes: Option<Arc<BTreeMap<GroupId, u64>>>,
    /// Whether the automatic repair or rebalance, if one is running, may start further moves.
    pub directive: Directive,
    /// The nodes whose disk is too full for the replicas that partitions lack.
    pub full_disks: BTreeSet<NodeId>,
}

impl<'a> Scheduler<'a> {
    /// Creates the scheduler that decides which partition moves start next. The callback `state_of` reports the health
    /// of a node, and the cluster's metadata says which nodes are decommissioned.
    pub fn new(image: &'a Image, state_of: impl Fn(NodeId) -> TargetState) -> Self {
        let mut targets = BTreeMap::new();
        for node in image.nodes.keys().copied() {
            let duty = if image.duty(node) == Some(Duty::Leaving) { TargetState::Leaving } else { TargetState::Ready };
            targets.insert(node, state_of(node).max(duty));
        }
        Self {
            image,
            targets,
            started: Vec::new(),
            throttle: None,
            sizes: None,
            directive: Directive::Proceed,
            full_disks: BTreeSet::new(),
        }
    }

    /// A copy of this scheduler, for which `nodes` have no disk space.
    pub fn with_full_targets(&self, nodes: &BTreeSet<NodeId>) -> Self {
        let mut scheduler = self.clone();
        for (node, state) in &mut scheduler.targets {
            if nodes.contains(node) {
                *state = TargetState::Full.max(*state);
            }
        }
        scheduler
    }

    /// Whether `operation` must choose new destinations for partition moves whose target node is long dead or
    /// decommissioned. The caller must then collect the placement and size of all partitions to choose from.
    pub fn needs_fleet(&self, operation: &Operation) -> bool {
        let may_replace =
            matches!(operation.kind, OperationKind::Decommission(_)) || planted::is(Bug::PausedTargetGivenUp);
        may_replace && operation.left().any(|(_, one)| self.is_given_up(operation, one))
    }

    /// Whether the caller must set [`Self::sizes`] before a round of `operation`. A plan can be days old, and counts a
    /// log whose nodes did not respond as empty. A few copies that are small only in the plan do no harm.
    pub fn needs_sizes(operation: &Operation) -> bool {
        let copies = operation.left().map(|(_, one)| one).filter(|one| one.targets().next().is_some());
        copies.filter(|one| one.bytes <= SMALL_MOVE_BYTES_MAX).count() > MOVES_AT_ONCE
    }

    /// Decides which partition moves of `operation` to start, and which have finished. A move to a long-dead or
    /// decommissioned node gets another target only if the caller passes `fleet`, the placement and size of all
    /// partitions.
    pub fn round(&mut self, operation: &Operation, mut fleet: Option<Fleet>) -> Round {
        let mut round = Round::default();
        let mut given_up = BTreeSet::new();
        let mut obstacles = BTreeSet::new();
        let claimed = self.claimed_by_others(operation);
        let mut slots = self.slots(operation, |_| true);
        let may_start = !operation.kind.is_automatic() || self.directive == Directive::Proceed;
        for (place, one) in operation.left() {
            let state = match self.image.move_state(one) {
                MoveState::Waiting if claimed.contains(&(one.topic.as_str(), one.index)) => MoveState::Overtaken,
                MoveState::Waiting if self.is_dropped(operation, one) => MoveState::Overtaken,
                MoveState::Waiting | MoveState::Copying if self.is_beyond_repair(operation, one) => {
                    MoveState::Overtaken
                }
                state => state,
            };
            match (state, self.obstacle(one)) {
                (MoveState::Done, _) => drop(round.progress.done.insert(place)),
                (MoveState::Overtaken, _) if planted::is(Bug::OvertakenAwaited) => {}
                (MoveState::Overtaken, _) => {
                    round.progress.done.insert(place);
                    round.progress.changed.insert(place, Vec::new());
                }
                (_, Some((target, _))) if target.is_given_up_by(operation) => {
                    let Some(replaced) = fleet.as_mut().and_then(|fleet| self.replace_targets(fleet, one)) else {
                        given_up.insert(place);
                        continue;
                    };
                    round.progress.changed.insert(place, replaced.to.clone());
                    // A partition move that is already copying switches to its new target node at once. A move that has
                    // not started still waits its turn under the limit on concurrent moves.
                    if state == MoveState::Copying || planted::is(Bug::PausedTargetGivenUp) {
                        round.starts.insert(place, replaced);
                    }
                }
                (_, Some((target, node))) => drop(obstacles.insert(target.describe(node))),
                (MoveState::Waiting, None) if may_start && slots.has_room_for(one, self.bytes_of(one)) => {
                    slots.occupy(one, self.bytes_of(one));
                    round.starts.insert(place, one.clone());
                }
                (MoveState::Waiting | MoveState::Copying, None) => {}
            }
        }

        if let Directive::Wait(reason) = &self.directive
            && operation.kind.is_automatic()
        {
            obstacles.insert(reason.clone());
        }
        if !obstacles.is_empty() {
            round.progress.note = format!("waiting because {}", Vec::from_iter(obstacles).join(" and "));
        }
        round.standing = self.standing(operation, &round, &given_up);
        if !operation.kind.is_automatic() {
            let image = self.image;
            let new = round.starts.values().filter(|one| image.move_state(one) == MoveState::Waiting);
            self.started.extend(new.cloned());
        }
        round
    }

    /// The limits that apply to `operation`, occupied by the running moves that `counts` selects.
    fn slots(&self, operation: &Operation, counts: impl Fn(&Move) -> bool) -> Slots {
        let is_automatic = operation.kind.is_automatic();
        let mut running = copying(self.image, is_automatic);
        if !is_automatic {
            running.extend(&self.started);
        }

        let mut slots = Slots::new(is_automatic, self.throttle);
        for one in running {
            if counts(one) {
                slots.occupy(one, self.bytes_of(one));
            }
        }
        slots
    }

    /// The bytes that a move has to copy. A log that no node has reported counts as large.
    fn bytes_of(&self, one: &Move) -> u64 {
        let Some(sizes) = &self.sizes else { return one.bytes };
        let partition = self.image.any_topic(&one.topic).and_then(|topic| topic.partition(one.index));
        let log_bytes = partition.and_then(|partition| sizes.get(&partition.group)).copied().unwrap_or(u64::MAX);
        one.bytes.max(log_bytes.saturating_mul(one.targets().count() as u64))
    }

    /// The partitions that `operation` must leave to other operations, unless it is already copying them. Otherwise,
    /// two operations could move a partition back and forth forever. An automatic operation yields to all others, and a
    /// manual one to newer manual ones. A decommission never yields, because it must move every replica off its node.
    fn claimed_by_others(&self, operation: &Operation) -> BTreeSet<(&'a str, PartitionIndex)> {
        let has_priority = |other: &Operation| match operation.kind {
            OperationKind::Decommission(_) => false,
            kind => !other.kind.is_automatic() && (kind.is_automatic() || other.id > operation.id),
        };
        let others = self.image.open_operations().filter(|other| has_priority(other));
        others.flat_map(|other| other.left()).map(|(_, one)| (one.topic.as_str(), one.index)).collect()
    }

    /// Whether an automatic repair or rebalance must drop a partition move that has not started: either the work is not
    /// needed any more, or an operator has since excluded the partition from automatic rebalances. A rebalance that
    /// adds missing replicas drops a move whose partition has been pinned, or whose target's disk has filled up.
    fn is_dropped(&self, operation: &Operation, one: &Move) -> bool {
        let partition = self.image.any_topic(&one.topic).and_then(|topic| topic.partition(one.index));
        let is_pinned = partition.is_some_and(|partition| self.image.automation().pins.contains(&partition.group));
        match operation.kind {
            OperationKind::AutomaticRebalance if is_pinned && !planted::is(Bug::PinIgnored) => true,
            OperationKind::Rebalance if one.adds_replicas() && !has_shard_replication(&one.topic) => {
                is_pinned || one.targets().any(|node| self.full_disks.contains(&node))
            }
            kind => kind.is_automatic() && self.directive == Directive::Drop,
        }
    }

    /// Whether a repair's partition has no majority without the lost node, because another replica was being rebuilt
    /// when that node failed. The copy cannot proceed, and must not keep the other partitions from their turn.
    fn is_beyond_repair(&self, operation: &Operation, one: &Move) -> bool {
        let OperationKind::Repair(lost) = operation.kind else { return false };
        !self.image.outlives(&one.topic, one.index, lost)
    }

    fn standing(&self, operation: &Operation, round: &Round, given_up: &BTreeSet<u32>) -> Standing {
        let left: Vec<_> = operation.left().filter(|(place, _)| !round.progress.done.contains(place)).collect();
        if left.is_empty() {
            return Standing::Complete(overtaken_note(operation, &round.progress).unwrap_or_default());
        }
        if given_up.is_empty() || !round.starts.is_empty() {
            return Standing::Unfinished;
        }

        // A partition move that is stuck copying to a long-dead or decommissioned node still counts toward the limit on
        // concurrent moves, because it resumes if the node returns. If stuck moves leave room for no other move, the
        // operation must fail.
        let stuck = self.slots(operation, |one| self.is_given_up(operation, one));
        if left.iter().any(|(place, one)| !given_up.contains(place) && stuck.has_room_for(one, self.bytes_of(one))) {
            return Standing::Unfinished;
        }

        let mut skipped: BTreeMap<String, Vec<&Move>> = BTreeMap::new();
        for (_, one) in left {
            let reason = match self.obstacle(one) {
                Some((target, node)) => target.describe(node),
                None => "no further move could start".to_owned(),
            };
            skipped.entry(reason).or_default().push(one);
        }
        let mut parts = Vec::new();
        for (reason, moves) in &skipped {
            parts.push(format!("skipped {} move(s) because {reason}: {}", moves.len(), names(moves)));
        }
        parts.extend(overtaken_note(operation, &round.progress));
        let next_step = match operation.kind.is_automatic() {
            true => "The cluster retries this automatically",
            false => "Start the operation again for a new plan",
        };
        Standing::Failed(format!("{}. {next_step}", parts.join("; ")))
    }

    fn state_of(&self, node: NodeId) -> TargetState {
        self.targets.get(&node).copied().unwrap_or(TargetState::Leaving)
    }

    /// The node that keeps a partition move from proceeding, for example because it is down or its disk is full. Every
    /// node that gains a replica must be ready, and a move starts only if a majority of the new replica set is up. If
    /// several nodes block the move, returns the one in the worst state.
    fn obstacle(&self, one: &Move) -> Option<(TargetState, NodeId)> {
        let available = one.to.iter().filter(|node| self.state_of(**node) < TargetState::Down).count();
        let cannot_start = available <= one.to.len() / 2 && self.image.move_state(one) == MoveState::Waiting;
        let needed = one.to.iter().filter(|node| cannot_start || !one.from.contains(node));
        needed.map(|node| (self.state_of(*node), *node)).max().filter(|(state, _)| *state != TargetState::Ready)
    }

    fn is_given_up(&self, operation: &Operation, one: &Move) -> bool {
        self.obstacle(one).is_some_and(|(state, _)| state.is_given_up_by(operation))
    }

    /// Chooses other nodes for a partition move whose targets are long dead or decommissioned, or returns `None` if
    /// there are none. Counts the new replicas in `fleet`, so that later choices take them into account.
    fn replace_targets(&self, fleet: &mut Fleet, one: &Move) -> Option<Move> {
        let to = balance::replace(fleet, one, |node| self.state_of(node).is_given_up());
        let to = to.filter(|to| *to != one.to)?;
        fleet.count_copies(&[Move { from: one.to.clone(), to: to.clone(), ..one.clone() }]);
        Some(Move { to, ..one.clone() })
    }
}

/// The partition moves that are copying data now, in either the automatic or the manual operations, including paused
/// ones.
fn copying(image: &Image, is_automatic: bool) -> Vec<&Move> {
    let operations = image.open_operations().filter(|operation| operation.kind.is_automatic() == is_automatic);
    let left = operations.flat_map(|operation| operation.left());
    left.map(|(_, one)| one).filter(|one| image.move_state(one) == MoveState::Copying).collect()
}

/// A status text that names the partitions that the operation did not move because another command deleted or
/// reassigned them. `None` if there are no such partitions.
fn overtaken_note(operation: &Operation, progress: &Progress) -> Option<String> {
    let mut overtaken = Vec::new();
    for (place, one) in (0_u32..).zip(&operation.moves) {
        if progress.changed.get(&place).unwrap_or(&one.to).is_empty() {
            overtaken.push(one);
        }
    }
    if overtaken.is_empty() {
        return None;
    }
    let fate = match operation.kind {
        OperationKind::Repair(node) => {
            format!("were left alone because node {node} returned, an operator took over, or they have no majority")
        }
        OperationKind::AutomaticRebalance => "were left to a manual operation or a later plan".to_owned(),
        OperationKind::Rebalance if operation.moves.iter().any(Move::adds_replicas) => {
            "were deleted, reassigned or pinned meanwhile, or wait for disk space".to_owned()
        }
        _ => "were deleted or reassigned meanwhile".to_owned(),
    };
    Some(format!("{} partition(s) {fate}: {}", overtaken.len(), names(&overtaken)))
}

fn names(moves: &[&Move]) -> String {
    let named: Vec<String> = moves.iter().take(NAMES_MAX).map(|one| format!("{}-{}", one.topic, one.index)).collect();
    match moves.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests;
