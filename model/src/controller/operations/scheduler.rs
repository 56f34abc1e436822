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
//! Invariant: at most [`MOVES_AT_ONCE`] moves are copying, including those of paused operations.

use std::collections::{BTreeMap, BTreeSet};

use super::{MoveState, Operation, OperationKind, Progress};
use crate::balance::{self, Fleet, Move};
use crate::controller::{Duty, Image};
use crate::ids::{NodeId, PartitionIndex};
use crate::limits::{MOVES_AT_ONCE, TARGET_TIMEOUT_MINUTES};
use crate::planted::{self, Bug};

/// The most partitions that an operation's status text lists for each reason. The limit is needed because the text is
/// stored in the metadata.
const NAMES_MAX: usize = 20;

/// Whether a node can receive a new replica. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetState {
    Ready,
    /// Copies to the node wait for disk space.
    Full,
    /// The node is down or has failed, and may return.
    Down,
    /// The node is decommissioned or removed.
    Leaving,
    /// The node has been silent for [`TARGET_TIMEOUT_MINUTES`].
    Lost,
}

impl TargetState {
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

/// Whether an operation can end, according to the scheduler's latest look at its moves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    #[default]
    Unfinished,
    /// Every move is done, or its partition was deleted or reassigned by another command. The string is the operation's
    /// final status text.
    Complete(String),
    /// The operation fails, because its remaining moves cannot proceed. The string is its final status text.
    Failed(String),
}

/// The next steps of one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// The reassignments to request, by the index of their move.
    pub starts: BTreeMap<u32, Move>,
    pub progress: Progress,
    pub standing: Standing,
}

/// Decides the next steps of each running operation, and shares the limit on concurrent partition moves among the
/// operations.
pub struct Scheduler<'a> {
    image: &'a Image,
    targets: BTreeMap<NodeId, TargetState>,
    /// The number of partition moves that may still start before `MOVES_AT_ONCE` moves are copying.
    free: usize,
}

impl<'a> Scheduler<'a> {
    /// Creates a scheduler. `state_of` reports the health of a node, and the scheduler finds the decommissioned nodes
    /// in `image`.
    pub fn new(image: &'a Image, state_of: impl Fn(NodeId) -> TargetState) -> Self {
        let mut targets = BTreeMap::new();
        for node in image.nodes.keys().copied() {
            let duty = if image.duty(node) == Some(Duty::Leaving) { TargetState::Leaving } else { TargetState::Ready };
            targets.insert(node, state_of(node).max(duty));
        }
        Self { image, targets, free: MOVES_AT_ONCE.saturating_sub(copying(image).len()) }
    }

    /// Whether [`Self::round`] would look for nodes to replace lost or decommissioned targets. For that, it needs the
    /// load of all nodes, as a [`Fleet`].
    pub fn needs_fleet(&self, operation: &Operation) -> bool {
        let may_replace =
            matches!(operation.kind, OperationKind::Decommission(_)) || planted::is(Bug::PausedTargetGivenUp);
        may_replace && operation.left().any(|(_, one)| self.is_given_up(one))
    }

    /// Decides the next steps of `operation`. Lost or decommissioned target nodes are replaced only if the caller
    /// passes `fleet`, the load of all nodes.
    pub fn round(&mut self, operation: &Operation, mut fleet: Option<Fleet>) -> Round {
        let mut round = Round::default();
        let mut given_up = 0;
        let mut obstacles = BTreeSet::new();
        let claimed = self.claimed_later(operation);
        for (place, one) in operation.left() {
            let state = match self.image.move_state(one) {
                MoveState::Waiting if claimed.contains(&(one.topic.as_str(), one.index)) => MoveState::Overtaken,
                state => state,
            };
            match (state, self.obstacle(one)) {
                (MoveState::Done, _) => drop(round.progress.done.insert(place)),
                (MoveState::Overtaken, _) if planted::is(Bug::OvertakenAwaited) => {}
                (MoveState::Overtaken, _) => {
                    round.progress.done.insert(place);
                    round.progress.changed.insert(place, Vec::new());
                }
                (_, Some((target, _))) if target.is_given_up() => {
                    let Some(replaced) = fleet.as_mut().and_then(|fleet| self.replace_targets(fleet, one)) else {
                        given_up += 1;
                        continue;
                    };
                    round.progress.changed.insert(place, replaced.to.clone());
                    // Redirect only a move that is already copying. Any other move must wait until fewer than
                    // `MOVES_AT_ONCE` moves are copying.
                    if state == MoveState::Copying || planted::is(Bug::PausedTargetGivenUp) {
                        round.starts.insert(place, replaced);
                    }
                }
                (_, Some((target, node))) => drop(obstacles.insert(target.describe(node))),
                (MoveState::Waiting, None) if self.free > 0 => {
                    self.free -= 1;
                    round.starts.insert(place, one.clone());
                }
                (MoveState::Waiting | MoveState::Copying, None) => {}
            }
        }

        if !obstacles.is_empty() {
            round.progress.note = format!("waiting because {}", Vec::from_iter(obstacles).join(" and "));
        }
        round.standing = self.standing(operation, &round, given_up);
        round
    }

    /// The partitions that newer operations still have to move. `operation` drops its own waiting moves of these
    /// partitions, because two operations with opposite moves would otherwise undo each other forever. The set is empty
    /// for a decommission, which must empty its node.
    fn claimed_later(&self, operation: &Operation) -> BTreeSet<(&'a str, PartitionIndex)> {
        if matches!(operation.kind, OperationKind::Decommission(_)) {
            return BTreeSet::new();
        }
        let later = self.image.open_operations().filter(|other| other.id > operation.id);
        later.flat_map(|other| other.left()).map(|(_, one)| (one.topic.as_str(), one.index)).collect()
    }

    fn standing(&self, operation: &Operation, round: &Round, given_up: usize) -> Standing {
        let left = operation.left().filter(|(place, _)| !round.progress.done.contains(place));
        let left: Vec<&Move> = left.map(|(_, one)| one).collect();
        if left.is_empty() {
            return Standing::Complete(overtaken_note(operation, &round.progress).unwrap_or_default());
        }
        if given_up == 0 || !round.starts.is_empty() {
            return Standing::Unfinished;
        }

        // A move whose target is lost or decommissioned counts toward `MOVES_AT_ONCE` until its operation ends, because
        // its copy resumes if the node returns. If such moves use up that limit, no other move can start, so the
        // operation must fail.
        let blocking = copying(self.image).into_iter().filter(|one| self.is_given_up(one)).count();
        if given_up < left.len() && blocking < MOVES_AT_ONCE {
            return Standing::Unfinished;
        }

        let mut skipped: BTreeMap<String, Vec<&Move>> = BTreeMap::new();
        for one in left {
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
        Standing::Failed(format!("{}. Start the operation again for a new plan", parts.join("; ")))
    }

    fn state_of(&self, node: NodeId) -> TargetState {
        self.targets.get(&node).copied().unwrap_or(TargetState::Leaving)
    }

    /// The node that blocks the move, and its state, or `None` if no node does. Of several such nodes, returns the one
    /// in the worst state. A move needs the nodes that gain a replica. To start, it also needs a majority of the new
    /// replica set, so a node that only keeps its replica can block it too.
    fn obstacle(&self, one: &Move) -> Option<(TargetState, NodeId)> {
        let available = one.to.iter().filter(|node| self.state_of(**node) < TargetState::Down).count();
        let cannot_start = available <= one.to.len() / 2 && self.image.move_state(one) == MoveState::Waiting;
        let needed = one.to.iter().filter(|node| cannot_start || !one.from.contains(node));
        needed.map(|node| (self.state_of(*node), *node)).max().filter(|(state, _)| *state != TargetState::Ready)
    }

    fn is_given_up(&self, one: &Move) -> bool {
        self.obstacle(one).is_some_and(|(state, _)| state.is_given_up())
    }

    /// Returns the move with other nodes in place of its lost or decommissioned targets, and adds the new replicas to
    /// the node loads in `fleet`.
    fn replace_targets(&self, fleet: &mut Fleet, one: &Move) -> Option<Move> {
        let to = balance::replace(fleet, one, |node| self.state_of(node).is_given_up());
        let to = to.filter(|to| *to != one.to)?;
        fleet.count_copies(&[Move { from: one.to.clone(), to: to.clone(), ..one.clone() }]);
        Some(Move { to, ..one.clone() })
    }
}

/// The moves of all open operations whose reassignment is in progress.
fn copying(image: &Image) -> Vec<&Move> {
    let left = image.open_operations().flat_map(|operation| operation.left());
    left.map(|(_, one)| one).filter(|one| image.move_state(one) == MoveState::Copying).collect()
}

/// The status text that lists the operation's partitions that another command has deleted or reassigned, if any.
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
    Some(format!("{} partition(s) were deleted or reassigned meanwhile: {}", overtaken.len(), names(&overtaken)))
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
