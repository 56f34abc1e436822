//! Operations: long work that the controller's leader carries out step by step. Progress is in the image, so a new
//! leader resumes it. Also the methods that plan, start, pause and cancel operations.
//! Bounded: `MOVES_AT_ONCE` partitions change at a time. Never decides where replicas may be: `model` does.
use std::collections::BTreeSet;
use std::time::Duration;

use model::balance::{self, Move, Risk, Stay, Why};
use model::controller::internal::has_shard_replication;
use model::controller::operations::MoveState;
use model::controller::{
    self, AlterReplicas, Code, Command, Image, Operate, Operation, OperationKind, OperationState, Placing, Progress,
    ReplicaChange, Terms, Wanted,
};
use model::planted::{self, Bug};
use model::{NodeId, PartitionIndex, limits};
use tokio::time::{sleep, timeout};

use super::ClusterAdmin;
use super::{Cluster, outcome};
use crate::access::Permit;
use crate::base::Error;

/// How often operations are advanced.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a partition's leader may take to report its progress.
const ANSWER: Duration = Duration::from_millis(500);
/// Partitions that change at a time, of all operations.
const MOVES_AT_ONCE: usize = 8;

/// Why an operation was not begun.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum NotBegun {
    /// Partitions would lose their majority.
    #[error("{} partition(s) would have no majority of replicas in sync. {}", .0.len(), past_risks(.0))]
    Quorum(Vec<Risk>),
    /// Only drained nodes hold the other replicas of this partition.
    #[error(
        "all other nodes with a replica of {0} are drained, so none can become its leader. Run `flotilla node \
         undrain` for one of them, or add `--force` to leave such leaders where they are"
    )]
    Stranded(String),
    /// Replicas have no other place.
    #[error("{} replica(s) cannot be moved to another node. {}", .0.len(), past_stays(.0))]
    NoPlace(Vec<Stay>),
    /// The node is still in use, in these ways.
    #[error("node {0} cannot be removed yet: first run `flotilla node decommission {0} --watch`, then stop the node")]
    InUse(NodeId, Vec<String>),
    /// The controller's refusal.
    #[error(transparent)]
    Refused(#[from] controller::Error),
    /// The controller could not be reached in time.
    #[error(transparent)]
    Controller(#[from] Error),
}

/// What to do about partitions that would lose their majority.
fn past_risks(risks: &[Risk]) -> String {
    let mut ways = Vec::new();
    if risks.iter().any(|risk| !risk.is_unavoidable) {
        ways.push("Start the nodes that `flotilla cluster health` reports, and let them catch up.");
    }
    if risks.iter().any(|risk| risk.is_unavoidable) {
        ways.push(
            "A topic with one or two replicas cannot tolerate the loss of a node: add replicas with `flotilla \
             topic alter NAME --replication 3`.",
        );
    }
    ways.push("Use `--force` to drain anyway; these partitions are then unavailable while the node is down");
    ways.join(" ")
}

/// What to do about replicas that cannot leave their node.
fn past_stays(stays: &[Stay]) -> String {
    let way = |stay: &Stay| match stay.why {
        Why::NoNode(_) if has_shard_replication(&stay.topic) => {
            "`flotilla cluster config set offsets.topic.replication.factor=1` reduces the replicas that \
             consumer groups and Redis strings need."
        }
        Why::NoNode(_) => {
            "Start or add a node, or lower the replication factor with `flotilla topic alter NAME \
             --replication N`. `--force` drops this node's replica wherever a majority of the others is \
             in sync."
        }
        Why::NoPlace(_) => "Add a node to the rack. `--force` moves the replicas to fewer racks.",
        Why::NoMajority | Why::Down(_) => "Start the missing nodes, or delete the topic with `flotilla topic rm NAME`.",
        Why::Changing => "Wait for the moves that `flotilla operation ls` shows.",
    };
    Vec::from_iter(stays.iter().map(way).collect::<BTreeSet<_>>()).join(" ")
}

impl ClusterAdmin {
    /// Starts a rebalance and returns its id, or `None` if the cluster is balanced.
    ///
    /// # Errors
    /// See [`NotBegun`].
    pub async fn rebalance(&self, leaders_only: bool) -> Result<Option<u64>, NotBegun> {
        let mut moves = self.plan_rebalance(leaders_only).await.moves;
        moves.truncate(limits::OPERATION_MOVES_MAX);
        match moves.is_empty() {
            true => Ok(None),
            false => self.begin(OperationKind::Rebalance, moves, 0).await.map(Some),
        }
    }

    /// Starts moving the replicas of one partition.
    ///
    /// # Errors
    /// See [`NotBegun`].
    pub async fn move_partition(&self, topic: &str, index: PartitionIndex, to: Vec<NodeId>) -> Result<u64, NotBegun> {
        let fleet = self.fleet().await;
        let piece = fleet.pieces.iter().find(|piece| piece.topic == topic && piece.index == index);
        let piece = piece.ok_or(Error::UnknownPartition)?;
        let copies = to.iter().filter(|node| !piece.replicas.contains(node)).count() as u64;
        let from = piece.replicas.clone();
        let bytes = piece.bytes * copies;
        self.check_targets(&to)?;
        let one = Move { topic: topic.to_owned(), index, from, to, bytes };
        self.begin(OperationKind::Move, vec![one], 0).await
    }

    /// Returns a drained or decommissioned node to service, and gives its leaderships back.
    ///
    /// # Errors
    /// The node is in service already, or the controller cannot be reached.
    pub async fn restore(&self, node: NodeId) -> Result<(), NotBegun> {
        self.operate(Operate::Restore(node)).await?;
        self.give_back(node).await;
        Ok(())
    }

    /// Pauses, resumes or cancels an operation. Cancelling reverts the moves that are still copying.
    ///
    /// # Errors
    /// The operation does not exist or has ended, or the controller cannot be reached.
    pub async fn steer(&self, id: u64, to: OperationState) -> Result<(), NotBegun> {
        let before = self.image().operations.get(&id).cloned();
        let note = if to.is_end() { "on demand" } else { "" };
        self.operate(Operate::Steer { id, to, note: note.to_owned() }).await?;
        let (Some(operation), OperationState::Cancelled) = (before, to) else { return Ok(()) };
        let image = self.image();
        let copying = operation.left().filter(|(_, one)| image.move_state(one) == MoveState::Copying);
        let back = copying.map(|(_, one)| change(&image, one, Wanted::Before)).collect();
        drop(self.alter(back).await?);
        Ok(())
    }
}

impl Cluster {
    /// Refuses, before an operation starts, the targets that the controller would refuse later.
    fn check_targets(&self, to: &[NodeId]) -> Result<(), NotBegun> {
        let refuse =
            |message| Err(NotBegun::Refused(controller::Error { code: Code::InvalidReplicaAssignment, message }));
        let image = self.image();
        let distinct: BTreeSet<&NodeId> = to.iter().collect();
        if to.is_empty() || distinct.len() < to.len() {
            return refuse("the list of target nodes must not be empty or contain duplicates".to_owned());
        }
        match to.iter().find(|node| !image.nodes.contains_key(node) || !self.is_alive(**node)) {
            Some(node) => refuse(format!("node {node} is not registered or is down")),
            None => Ok(()),
        }
    }

    /// How much of the log the new replicas of a move hold, if the partition's leader answers.
    pub async fn copied_percent(&self, image: &Image, one: &Move) -> Option<u8> {
        let group = image.any_topic(&one.topic)?.partition(one.index)?.group;
        let quorum = timeout(ANSWER, self.quorum(group)).await.ok()?.ok()?;
        let new = quorum.members.iter().filter(|member| !one.from.contains(&member.node));
        let held = new.map(|member| member.matched.unwrap_or(0)).min().unwrap_or(0).min(quorum.committed);
        u8::try_from(held * 100 / quorum.committed.max(1)).ok()
    }

    pub(super) async fn begin(&self, kind: OperationKind, moves: Vec<Move>, total: u32) -> Result<u64, NotBegun> {
        self.operate(Operate::Start { token: rand::random(), kind, moves, total }).await
    }

    pub(super) async fn operate(&self, operate: Operate) -> Result<u64, NotBegun> {
        Ok(outcome::operation(self.control(Permit::node(Command::Operate(operate))).await?.outcome)??)
    }

    /// Carries operations out while this node leads the controller, for ever.
    pub async fn run_operations(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.controller() != Some(self.node_id()) {
                continue;
            }
            let image = self.image();
            if image.open_operations().next().is_none() {
                self.widen_shards(&image).await;
            }
            let running = || image.open_operations().filter(|operation| operation.state == OperationState::Running);
            let copying = |operation: &Operation| {
                operation.left().filter(|(_, one)| image.move_state(one) == MoveState::Copying).count()
            };
            let mut free = MOVES_AT_ONCE.saturating_sub(running().map(|operation| copying(operation)).sum::<usize>());
            for operation in running() {
                let advanced = match operation.kind {
                    OperationKind::Drain(node) => self.advance_drain(operation, node).await,
                    _ => self.advance(&image, operation, &mut free).await,
                };
                // An operator or the controller's previous leader may have ended the operation meanwhile.
                if let Err(error) = advanced
                    && self.image().open_operations().any(|open| open.id == operation.id)
                {
                    tracing::info!(operation = operation.id, %error, "an operation cannot make progress; retrying");
                }
            }
        }
    }

    /// Coordinator shards get more replicas once there are more nodes.
    async fn widen_shards(&self, image: &Image) {
        let moves = image.thin_shards(&self.terms(image));
        if !moves.is_empty()
            && let Err(error) = self.begin(OperationKind::Rebalance, moves, 0).await
        {
            tracing::info!(%error, "cannot add replicas to the coordinator shards yet");
        }
    }

    async fn advance(&self, image: &Image, operation: &Operation, free: &mut usize) -> Result<(), NotBegun> {
        let mut progress = Progress::default();
        let mut begun = Vec::new();
        for (place, one) in operation.left() {
            match image.move_state(one) {
                MoveState::Done => drop(progress.done.insert(place)),
                MoveState::Overtaken if planted::is(Bug::OvertakenAwaited) => {}
                MoveState::Overtaken => {
                    progress.note = format!("skipped {}-{}: another change superseded the move", one.topic, one.index);
                    progress.done.insert(place);
                }
                MoveState::Waiting | MoveState::Copying if self.is_lost(one) => {
                    let fleet = self.fleet().await;
                    match balance::replace(&fleet, one, |node| !self.is_alive(node)) {
                        Some(to) => {
                            let moved = Move { to: to.clone(), ..one.clone() };
                            begun.push((place, change(image, &moved, Wanted::On(to.clone()))));
                            progress.changed.insert(place, to);
                        }
                        None => progress.note = format!("no running node can take {}-{}", one.topic, one.index),
                    }
                }
                MoveState::Waiting if *free > 0 => {
                    *free -= 1;
                    begun.push((place, change(image, one, Wanted::On(one.to.clone()))));
                }
                MoveState::Waiting | MoveState::Copying => {}
            }
        }
        let (places, changes): (Vec<u32>, Vec<ReplicaChange>) = begun.into_iter().unzip();
        for (place, result) in places.into_iter().zip(self.alter(changes).await?) {
            if let Err(refusal) = result {
                progress.note = refusal.message;
                progress.changed.remove(&place);
            }
        }
        self.lead_as_wanted(operation, &progress.done).await;
        if operation.finished as usize + progress.done.len() < operation.total as usize {
            return self.record(operation, progress).await;
        }
        self.conclude(operation, progress).await
    }

    /// Finishes an operation whose moves are done. A decommission goes on until its node may stop.
    async fn conclude(&self, operation: &Operation, mut progress: Progress) -> Result<(), NotBegun> {
        if let OperationKind::Decommission(node) = operation.kind {
            if self.image().is_used(node) {
                match self.plan_leaving(node, false).await {
                    Ok(more) => progress.more = more.moves,
                    Err(why) => progress.note = format!("cancel this operation and start it again: {why}"),
                }
                return self.record(operation, progress).await;
            }
            if self.has_vote_to_pass(node) {
                progress.note = "the node is still a voter of the controller".to_owned();
                return self.record(operation, progress).await;
            }
        }
        self.record(operation, progress).await?;
        self.finish(operation, String::new()).await
    }

    /// Hands the partitions of finished moves to their preferred leaders, where possible.
    async fn lead_as_wanted(&self, operation: &Operation, done: &BTreeSet<u32>) {
        let image = self.image();
        let preferred = |place: &u32| {
            let one = operation.moves.get(*place as usize)?;
            let partition = image.any_topic(&one.topic)?.partition(one.index)?;
            Some((partition.group, partition.wanted().next()?.node()))
        };
        self.hand_over(done.iter().filter_map(preferred).collect::<Vec<_>>()).await;
    }

    /// Whether a node that shall get a replica has died.
    fn is_lost(&self, one: &Move) -> bool {
        one.to.iter().any(|node| !one.from.contains(node) && self.router.is_given_up(*node))
    }

    pub(super) async fn record(&self, operation: &Operation, progress: Progress) -> Result<(), NotBegun> {
        let Progress { done, changed, more, handed_over, note, .. } = &progress;
        let counted = handed_over.is_some_and(|count| count != operation.finished);
        let is_news = !done.is_empty() || !changed.is_empty() || !more.is_empty() || counted || *note != operation.note;
        if is_news {
            self.operate(Operate::Progress(Progress { id: operation.id, ..progress })).await?;
        }
        Ok(())
    }

    pub(super) async fn finish(&self, operation: &Operation, note: String) -> Result<(), NotBegun> {
        let id = operation.id;
        let to = OperationState::Finished;
        self.operate(Operate::Steer { id, to, note }).await.map(drop)
    }

    /// Requests changes of replicas. Returns the result of each change.
    async fn alter(&self, changes: Vec<ReplicaChange>) -> Result<Vec<Result<(), controller::Error>>, NotBegun> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let what = Placing::AlterReplicas(AlterReplicas { changes, may_change_count: true });
        Ok(outcome::each(self.control(Permit::node(Command::Place { terms: Terms::default(), what })).await?.outcome)?)
    }
}

/// A change that applies only if the placement still has the revision that `image` shows.
fn change(image: &Image, one: &Move, to: Wanted) -> ReplicaChange {
    let partition = image.any_topic(&one.topic).and_then(|topic| topic.partition(one.index));
    let revision = partition.map(|partition| partition.revision);
    ReplicaChange { topic: one.topic.clone(), index: one.index, revision, to }
}
