//! Runs long administrative operations: rebalances, repairs, partition moves, drains and decommissions (ADR 008).
//!
//! Copying replicas can take hours, and must survive the failure of any node. An operation is therefore planned once
//! (`planner`, `drain`) and stored in the controller with its list of *moves*, each of which reassigns one partition.
//! Several times per second, the controller's leader decides which moves start, wait or are skipped. Starting a move
//! only changes the partition's target replicas in the metadata; the partition's leader then changes the Raft
//! membership (`reassignments`). When a move is complete, the preferred leader takes over the partition.
//!
//! Progress is stored in the controller too, so a new controller leader resumes the operation. A step that fails is
//! retried in the next round. If an operation is cancelled or fails, the moves that are still copying are reverted.
//!
//! Before an automatic repair or rebalance starts further moves, the leader checks that its guards still hold.
//! `observer` collects the facts for that, and `guards` has the messages that explain each guard. `disk_limit`
//! stops the automatic copies to a disk that fills up.
//!
//! While no manual operation is running or paused, the controller's leader adds the replicas for which the cluster had
//! too few nodes (`growth`).
mod copy_progress;
mod disk_limit;
mod drain;
mod growth;
pub(crate) mod guards;
mod observer;
mod planner;
mod reassignments;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::automation::{Restraint, Situation};
use model::balance::{DiskSpace, Move, Risk, Shortage, Stay, Why};
use model::config::THROTTLED_RATE;
use model::controller::internal::has_shard_replication;
use model::controller::operations::{Directive, MoveState, Round, Scheduler, Standing, TargetState};
use model::controller::{
    self, AlterReplicas, Automate, Code, Command, Image, Operate, Operation, OperationKind, OperationState, Placing,
    Progress, ReplicaChange, Terms, Wanted,
};
use model::named::Named;
use model::planted::{self, Bug};
use model::{NodeId, PartitionIndex, limits};
use node_base::retry::Retry;
use tokio::time::{Instant, sleep};

use crate::access::Permit;
use crate::metadata::news::{NEWS_TIMEOUT, await_news};
use crate::metadata::outcome;
use crate::{Base, Cluster, ClusterAdmin, Error, Leaders, Metadata};

pub use copy_progress::CopyProgress;
pub use drain::DrainPlan;
pub(crate) use observer::Observer;
pub use planner::{Planner, Rebalancing};
pub use reassignments::Reassignments;
pub use traffic::TrafficMeter;

/// How often the controller's leader checks each running rebalance, partition move, drain and decommission, to start
/// further reassignments and record the progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may send no heartbeats before the replica moves to that node are abandoned.
const TARGET_TIMEOUT: Duration = Duration::from_secs(60 * limits::TARGET_TIMEOUT_MINUTES);
/// The delay before the controller's leader tries again to add the replicas that partitions lack, after no disk had
/// room for them. Each attempt asks all nodes for their replica sizes.
const GROWTH_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Ends the error message when the replicas that a rebalance, move or decommission would create do not fit on the
/// disks.
const FREE_SPACE: &str = "Add disk space or a node, delete topics or shorten their retention, and then try again. \
                          The reserve is 1.25 times storage.disk_free_bytes_min.";

/// Why an operator's request to rebalance the cluster, move a partition, or drain, decommission or remove a node
/// failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum OperationError {
    /// Stopping the node would leave the listed partitions without a majority of in-sync replicas.
    #[error("{} partition(s) would have no majority of replicas in sync. {}", .0.len(), advice_for_risks(.0))]
    Quorum(Vec<Risk>),
    /// The node to be drained leads the named partition, and all other replicas are on nodes that are drained already.
    #[error(
        "all other nodes with a replica of {0} are drained, so none can become its leader. Run `flotilla node \
         undrain` for one of them, or add `--force` to leave such leaders where they are"
    )]
    Stranded(String),
    /// The node cannot be decommissioned, because no other node can take the listed replicas.
    #[error("{} replica(s) cannot be moved to another node. {}", .0.len(), advice_for_stays(.0))]
    NoPlace(Vec<Stay>),
    /// The listed nodes have too little disk space for the replicas that would be copied to them.
    #[error("the plan does not fit: {}. {}", list_shortages(.0), FREE_SPACE)]
    NoSpace(Vec<Shortage>),
    /// The node cannot be removed from the cluster yet. Each string gives one reason, such as "the node holds 3
    /// replica(s)".
    #[error("node {0} cannot be removed yet: first run `flotilla node decommission {0} --watch`, then stop the node")]
    InUse(NodeId, Vec<String>),
    /// The request is invalid or conflicts with the cluster's metadata, for example because it names an unknown node.
    #[error(transparent)]
    Refused(#[from] controller::Error),
    /// The controller could not be reached in time.
    #[error(transparent)]
    Controller(#[from] Error),
}

/// Tells the operator what to do when a drain is rejected because partitions would lose their majority without the
/// node.
fn advice_for_risks(risks: &[Risk]) -> String {
    let mut ways = Vec::new();
    if risks.iter().any(|risk| !risk.is_unavoidable) {
        ways.push("Start the nodes that `flotilla cluster health` reports, and let them catch up.");
        ways.push("A drained node counts as stopped until you run `flotilla node undrain` for it.");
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

/// Tells the operator what to do when a decommission is rejected because some replicas have no other node to go to.
fn advice_for_stays(stays: &[Stay]) -> String {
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
        Why::Changing => "Wait for the moves that `flotilla operation ls` shows, or cancel them.",
        Why::NoSpace(_) => FREE_SPACE,
        Why::NoMajority | Why::Down(_) => {
            "Start the missing nodes. If they are lost, run the recovery that `flotilla cluster health` advises."
        }
    };
    Vec::from_iter(stays.iter().map(way).collect::<BTreeSet<_>>()).join(" ")
}

fn list_shortages(shortages: &[Shortage]) -> String {
    Vec::from_iter(shortages.iter().map(Shortage::to_string)).join("; ")
}

pub(super) fn require_space(shortages: Vec<Shortage>) -> Result<(), OperationError> {
    if shortages.is_empty() { Ok(()) } else { Err(OperationError::NoSpace(shortages)) }
}

/// Checks that the reassignments which raise a replication factor fit on the disks. Other reassignments are not
/// checked, and their copies wait for space if necessary.
///
/// # Errors
/// [`OperationError::NoSpace`].
pub async fn check_added_replicas(cluster: &Cluster, changes: &[ReplicaChange]) -> Result<(), OperationError> {
    let image = cluster.image();
    let mut moves = Vec::new();
    for change in changes {
        if let Wanted::On(to) = &change.to
            && let Some(partition) = image.any_topic(&change.topic).and_then(|topic| topic.partition(change.index))
            && to.len() > partition.wanted().count()
        {
            let from = partition.nodes();
            moves.push(Move { topic: change.topic.clone(), index: change.index, from, to: to.clone(), bytes: 0 });
        }
    }
    if moves.is_empty() {
        return Ok(());
    }
    require_space(cluster.planner().fleet().await.shortages(&moves))
}

impl ClusterAdmin {
    /// Starts moving replicas and leaderships so that they are spread evenly over the nodes. Returns the id of that
    /// operation, or `None` if nothing needs to move. Fails if none of the replicas that should move fits on its new
    /// disk. An automatic rebalance that is in progress drops the moves that it has not started.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn rebalance(&self, what: Rebalancing) -> Result<Option<u64>, OperationError> {
        await_news(self).await;
        let plan = self.planner().plan_rebalance(what).await;
        if plan.moves.iter().all(|one| one.targets().next().is_none()) {
            require_space(plan.shortages())?;
        }

        let mut moves = plan.moves;
        moves.truncate(limits::OPERATION_MOVES_MAX);
        if moves.is_empty() {
            return Ok(None);
        }

        let token = rand::random();
        let start = match what {
            Rebalancing::Traffic => Operate::Automate(Named(Automate::SpreadTraffic { token, moves })),
            _ => Operate::Start { token, kind: OperationKind::Rebalance, moves, total: 0 },
        };
        self.operations().operate(start).await.map(Some)
    }

    /// Starts reassigning one partition to the nodes in `to`, and returns an operation id for tracking the progress.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn move_partition(
        &self,
        topic: &str,
        index: PartitionIndex,
        to: Vec<NodeId>,
    ) -> Result<u64, OperationError> {
        await_news(self).await;
        // A node that is to receive a replica may have just restarted. Wait briefly for its first heartbeat, so that it
        // is not rejected as down.
        Retry::POLL.within(NEWS_TIMEOUT).wait_for(|| to.iter().all(|node| self.is_alive(*node))).await;

        let fleet = self.planner().fleet().await;
        let piece = fleet.pieces.iter().find(|piece| piece.topic == topic && piece.index == index);
        let piece = piece.ok_or(Error::UnknownPartition)?;
        let copies = to.iter().filter(|node| !piece.replicas.contains(node)).count() as u64;
        let from = piece.replicas.clone();
        let bytes = piece.bytes * copies;
        self.operations().check_targets(&to)?;
        let moves = vec![Move { topic: topic.to_owned(), index, from, to, bytes }];
        require_space(fleet.shortages(&moves))?;
        self.operations().begin(OperationKind::Move, moves, 0).await
    }

    /// Undoes the drain or decommission of a node, and makes it the leader again of the partitions whose preferred
    /// leader it is.
    ///
    /// # Errors
    /// The node is already in service, or the controller cannot be reached.
    pub async fn restore(&self, node: NodeId) -> Result<(), OperationError> {
        let had_duty = self.image().duty(node).is_some();
        let restored = self.operations().operate(Operate::Restore(node)).await;
        // The command to end the drain is retried if its response is lost, and the controller then rejects the
        // duplicate. Ignore the error if the node has in fact returned to service.
        if !had_duty || self.image().duty(node).is_some() {
            restored?;
        }
        self.leaders().give_back(node).await;
        Ok(())
    }

    /// Pauses, resumes or cancels a rebalance, partition move, drain or decommission. Cancelling returns the partitions
    /// that are still being copied to their original replicas.
    ///
    /// # Errors
    /// The operation does not exist or has ended, or the controller cannot be reached.
    pub async fn steer(&self, id: u64, to: OperationState) -> Result<(), OperationError> {
        if to == OperationState::Cancelled {
            await_news(self).await;
            return self.operations().abort(id, to, Operate::Steer { id, to, note: "on demand".to_owned() }).await;
        }
        self.operations().operate(Operate::Steer { id, to, note: String::new() }).await.map(drop)
    }
}

/// Carries out administrative tasks that can take hours, such as moving all replicas off a node. Their progress is
/// stored in the controller, so they continue after any node fails.
#[derive(Clone)]
pub struct Operations {
    base: Arc<Base>,
    metadata: Metadata,
    leaders: Leaders,
    planner: Planner,
    observer: Observer,
}

impl Operations {
    pub(crate) fn new(
        base: Arc<Base>,
        metadata: Metadata,
        leaders: Leaders,
        planner: Planner,
        observer: Observer,
    ) -> Self {
        Self { base, metadata, leaders, planner, observer }
    }

    /// Checks that the target nodes of a partition move are distinct, registered and alive. The controller would
    /// otherwise reject the move after the operation has started.
    fn check_targets(&self, to: &[NodeId]) -> Result<(), OperationError> {
        let reject =
            |message| Err(OperationError::Refused(controller::Error { code: Code::InvalidReplicaAssignment, message }));
        let image = self.base.image();
        let distinct: BTreeSet<&NodeId> = to.iter().collect();
        if to.is_empty() || distinct.len() < to.len() {
            return reject("the list of target nodes must not be empty or contain duplicates".to_owned());
        }
        match to.iter().find(|node| !image.nodes.contains_key(node) || !self.base.is_alive(**node)) {
            Some(node) => reject(format!("node {node} is not registered or is down")),
            None => Ok(()),
        }
    }

    /// Stores a new rebalance, partition move or decommission in the controller, and returns its id. The request
    /// carries a random token, so that a retry does not start the same work twice.
    pub(super) async fn begin(&self, kind: OperationKind, moves: Vec<Move>, total: u32) -> Result<u64, OperationError> {
        self.operate(Operate::Start { token: rand::random(), kind, moves, total }).await
    }

    pub(crate) async fn operate(&self, operate: Operate) -> Result<u64, OperationError> {
        Ok(outcome::operation(self.metadata.control(Permit::node(Command::Operate(operate))).await?.outcome)??)
    }

    /// While this node is the controller's leader, drives all running rebalances, partition moves, drains and
    /// decommissions to completion. Never returns.
    pub async fn run(self) {
        let mut grow_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.base.controller() != Some(self.base.node_id()) {
                continue;
            }
            let image = self.base.image();
            if image.open_operations().all(|operation| operation.kind.is_automatic()) {
                if let Err(error) = self.forget_removed_founders().await {
                    tracing::debug!(%error, "the default replication factor still counts removed nodes; retrying");
                }
                if Instant::now() >= grow_at && !self.add_missing_replicas(&image).await {
                    grow_at = Instant::now() + GROWTH_RETRY_DELAY;
                }
            }
            if image.open_operations().next().is_none() {
                continue;
            }

            let disks = self.base.disk_spaces();
            let mut scheduler = Scheduler::new(&image, |node| self.target_state(node, &disks));
            scheduler.full_disks = growth::full_disks(&disks);
            for operation in image.open_operations() {
                let advanced = match operation.kind {
                    _ if operation.state != OperationState::Running => self.drop_deleted(&image, operation).await,
                    OperationKind::Drain(node) => self.advance_drain(operation, node).await,
                    kind if kind.is_automatic() => self.advance_automatic(&image, operation, &scheduler, &disks).await,
                    _ => self.advance(&image, operation, &mut scheduler).await,
                };
                // An error is expected, and not logged, if the rebalance, move, drain or decommission has ended
                // meanwhile, for example because an operator cancelled it.
                if let Err(error) = advanced
                    && self.base.image().open_operations().any(|open| open.id == operation.id)
                {
                    tracing::info!(operation = operation.id, %error, "an operation cannot make progress; retrying");
                }
            }
        }
    }

    /// Performs one step of a rebalance, partition move or decommission: starts the next reassignments, gives the
    /// reassigned partitions to their preferred leaders, and stores the progress in the controller.
    async fn advance(
        &self,
        image: &Image,
        operation: &Operation,
        scheduler: &mut Scheduler<'_>,
    ) -> Result<(), OperationError> {
        scheduler.throttle = self.lowest_throttle(image);
        if Scheduler::needs_sizes(operation) {
            scheduler.sizes = Some(self.planner.recent_sizes().await);
        }
        if operation.kind.is_automatic() {
            scheduler.directive = self.directive(operation);
        }
        let fleet = if scheduler.needs_fleet(operation) { Some(self.planner.fleet().await) } else { None };
        let Round { starts, mut progress, mut standing } = scheduler.round(operation, fleet);

        let changes = starts.values().map(|one| change(image, one, Wanted::On(one.to.clone()))).collect();
        let results = self.alter(changes).await?;
        for (place, result) in starts.keys().zip(results) {
            if let Err(rejection) = result {
                // A target has reached its limit on replicas. An automatic operation fails instead of waiting, because
                // it runs unattended.
                if rejection.code == Code::PolicyViolation && operation.kind.is_automatic() {
                    standing = Standing::Failed(rejection.message.clone());
                }
                progress.note = rejection.message;
                progress.changed.remove(place);
            }
        }
        self.lead_as_wanted(operation, &progress).await;

        match standing {
            Standing::Unfinished => self.record(operation, progress).await,
            Standing::Complete(note) => self.conclude(operation, progress, note).await,
            Standing::Failed(note) => {
                self.record(operation, progress).await?;
                tracing::warn!(operation = operation.id, note, "an operation has failed");
                let (id, to) = (operation.id, OperationState::Failed);
                self.abort(id, to, Operate::Steer { id, to, note }).await
            }
        }
    }

    /// Marks the moves of a paused operation whose topic is gone as overtaken, so that no new topic inherits them. From
    /// storage level 8 on, the deletion itself does that.
    async fn drop_deleted(&self, image: &Image, operation: &Operation) -> Result<(), OperationError> {
        match operation.overtaking(|one| image.any_topic(&one.topic).is_none()) {
            Some(progress) => self.record(operation, progress).await,
            None => Ok(()),
        }
    }

    /// Decides whether an automatic repair or rebalance may start further moves, from the nodes' present state.
    fn directive(&self, operation: &Operation) -> Directive {
        let image = self.base.image();
        match Situation::new(&image, &self.observer.observe(&image)).restraint(operation) {
            None => Directive::Proceed,
            Some(Restraint::Wait(guard)) => Directive::Wait(guards::reason(&guard)),
            Some(Restraint::Obsolete) => Directive::Drop,
        }
    }

    /// Marks a rebalance, partition move or decommission as finished once its planned reassignments are done. A
    /// decommission continues until its node has no replicas left and is not a voter of the controller.
    async fn conclude(
        &self,
        operation: &Operation,
        mut progress: Progress,
        note: String,
    ) -> Result<(), OperationError> {
        if let OperationKind::Decommission(node) = operation.kind {
            if self.base.image().is_used(node) {
                match self.plan_decommission(node, false).await {
                    Ok(more) => progress.more = more.moves,
                    // Leave the missing bytes out of this status message. They change constantly, and each change of
                    // the message is a write to the controller's log.
                    Err(OperationError::NoSpace(_)) => {
                        progress.note = "waiting because the other nodes have too little disk space".to_owned();
                    }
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
        self.finish(operation, note).await
    }

    /// Asks the preferred leader of each partition that has just been reassigned to take over. Failures are only
    /// logged.
    async fn lead_as_wanted(&self, operation: &Operation, progress: &Progress) {
        let image = self.base.image();
        let preferred = |place: &u32| {
            let is_overtaken = progress.changed.contains_key(place);
            let one = operation.moves.get(*place as usize).filter(|_| !is_overtaken)?;
            let partition = image.any_topic(&one.topic)?.partition(one.index)?;
            Some((partition.group, partition.wanted().next()?.node()))
        };
        self.leaders.hand_over(progress.done.iter().filter_map(preferred).collect::<Vec<_>>()).await;
    }

    /// The lowest limit on copies that this node knows of. The settings of other nodes are not in the metadata.
    fn lowest_throttle(&self, image: &Image) -> Option<u64> {
        let of_node = |node: &NodeId| image.configs().broker_value(THROTTLED_RATE, Some(*node)).parse::<u64>().ok();
        let own = self.base.config.raft.catch_up_bytes_per_second;
        image.nodes.keys().filter_map(of_node).chain([own]).filter(|rate| *rate > 0).min()
    }

    fn target_state(&self, node: NodeId, disks: &BTreeMap<NodeId, DiskSpace>) -> TargetState {
        let is_given_up_early = planted::is(Bug::PausedTargetGivenUp) && self.base.router.is_given_up(node);
        if self.base.router.silence(node) >= Some(TARGET_TIMEOUT) || is_given_up_early {
            TargetState::Lost
        } else if self.base.router.is_given_up(node) || self.base.verdicts().of(node).has_failed() {
            TargetState::Down
        } else if disks.get(&node).is_some_and(|disk| disk.is_waiting) {
            TargetState::Full
        } else {
            TargetState::Ready
        }
    }

    /// Stores the completed reassignments and the status message of a rebalance, move, drain or decommission in the
    /// controller. Skips the write if nothing has changed.
    pub(super) async fn record(&self, operation: &Operation, progress: Progress) -> Result<(), OperationError> {
        let Progress { done, changed, more, handed_over, note, .. } = &progress;
        let counted = handed_over.is_some_and(|count| count != operation.finished);
        let is_news = !done.is_empty() || !changed.is_empty() || !more.is_empty() || counted || *note != operation.note;
        if is_news {
            self.operate(Operate::Progress(Progress { id: operation.id, ..progress })).await?;
        }
        Ok(())
    }

    pub(super) async fn finish(&self, operation: &Operation, note: String) -> Result<(), OperationError> {
        let id = operation.id;
        let to = OperationState::Finished;
        self.operate(Operate::Steer { id, to, note }).await.map(drop)
    }

    /// Asks the controller to change the target replicas of partitions. Returns the result of each change.
    async fn alter(&self, changes: Vec<ReplicaChange>) -> Result<Vec<Result<(), controller::Error>>, OperationError> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let what = Placing::AlterReplicas(AlterReplicas { changes, may_change_count: true });
        Ok(outcome::each(
            self.metadata.control(Permit::node(Command::Place { terms: Terms::default(), what })).await?.outcome,
        )?)
    }

    /// The default replication factor depends on the number of nodes that the cluster started with. This lowers that
    /// number once removals have left fewer nodes. The controller's leader also calls it periodically, in case the call
    /// after a removal failed.
    pub(super) async fn forget_removed_founders(&self) -> Result<(), OperationError> {
        let image = self.base.image();
        if image.founders as usize > image.nodes.len() && image.retired.nodes().next().is_some() {
            self.operate(Operate::ForgetFounders).await?;
        }
        Ok(())
    }

    /// Sends the `command` that marks a rebalance or other operation as cancelled or failed, as `to` says. Partitions
    /// that are still being copied return to their original replicas.
    pub(crate) async fn abort(&self, id: u64, to: OperationState, command: Operate) -> Result<(), OperationError> {
        // Read the operation's planned reassignments before ending it, because the controller then truncates that list,
        // and it is needed to revert them.
        let before = self.base.image().operations.get(&id).cloned();
        let steered = self.operate(command).await;
        let image = self.base.image();
        // The command to end the operation is retried if its response is lost, and the controller then rejects the
        // duplicate. Ignore the error if the operation is in fact cancelled or failed, as requested.
        let was_open = before.as_ref().is_some_and(|operation| !operation.state.is_end());
        if !was_open || image.operations.get(&id).is_none_or(|operation| operation.state != to) {
            steered?;
        }

        let Some(operation) = before else { return Ok(()) };
        let copying = operation.left().filter(|(_, one)| image.move_state(one) == MoveState::Copying);
        let copying: Vec<&Move> = copying.map(|(_, one)| one).collect();
        self.revert(&image, &copying).await
    }

    /// Returns the partitions of running moves to their original replicas and preferred leaders.
    async fn revert(&self, image: &Image, copying: &[&Move]) -> Result<(), OperationError> {
        let back = copying.iter().map(|one| change(image, one, Wanted::Before)).collect();
        self.alter(back).await?;

        // The metadata does not keep the original order of the replicas, which decides the preferred leader.
        let image = self.base.image();
        let reordered = copying.iter().filter(|one| is_reordered(&image, one));
        let orders = reordered.map(|one| change(&image, one, Wanted::On(one.from.clone()))).collect();
        self.alter(orders).await.map(drop)
    }
}

/// Whether the partition of a reverted move is on its original nodes, but in another order.
fn is_reordered(image: &Image, one: &Move) -> bool {
    let Some(partition) = image.any_topic(&one.topic).and_then(|topic| topic.partition(one.index)) else {
        return false;
    };
    let nodes: Vec<NodeId> = partition.wanted().map(|replica| replica.node()).collect();
    nodes != one.from && nodes.len() == one.from.len() && nodes.iter().all(|node| one.from.contains(node))
}

/// Builds the request that assigns new replicas to one partition. The controller applies it only if the partition's
/// assignment is still the one in the metadata `image`.
fn change(image: &Image, one: &Move, to: Wanted) -> ReplicaChange {
    let partition = image.any_topic(&one.topic).and_then(|topic| topic.partition(one.index));
    let revision = partition.map(|partition| partition.revision);
    ReplicaChange { topic: one.topic.clone(), index: one.index, revision, to }
}
