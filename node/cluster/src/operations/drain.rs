//! Takes a node out of service in up to three stages. A *drain* moves its leaderships away, so that it can be
//! restarted. A *decommission* also moves its replicas away. A *removal* deletes the registration of a decommissioned,
//! stopped node.
//!
//! The operator must pass `--force` to drain a node whose stop would leave a partition without a majority. The check is
//! that of `flotilla cluster can-stop`, in which other drained nodes count as stopped. A decommission needs `--force`
//! if it would leave a user's topic with fewer replicas or on fewer racks.
use futures::future::BoxFuture;
use model::balance::{self, Loss, Move, Piece, Risk};
use model::controller::internal::has_shard_replication;
use model::controller::operations::Drain;
use model::controller::{Command, Duty, Operate, Operation, OperationKind, Placing, Progress, Terms};
use model::named::Named;
use model::{GroupId, NodeId, limits};

use super::{Operations, require_space};
use crate::access::Permit;
use crate::metadata::news::await_news;
use crate::metadata::outcome;
use crate::metadata::placement::is_exclusive;
use crate::{ClusterAdmin, Error, OperationError};

/// What taking a node out of service involves: the replicas that move, and warnings about partitions that lose
/// availability or redundancy. A dry run returns this without starting anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainPlan {
    /// The id under which `flotilla operation ls` shows the drain or decommission. `None` in a dry run.
    pub operation: Option<u64>,
    /// The replica reassignments that would empty the node. Set only in the dry run of a decommission.
    pub moves: Vec<Move>,
    /// Warnings for the operator, such as "orders-0 is unavailable while node 2 is down".
    pub costs: Vec<String>,
}

impl ClusterAdmin {
    /// Starts moving all leaderships off a node so that it can be restarted, except those that no other node can take.
    /// The node is avoided as a leader until an operator runs `flotilla node undrain`.
    ///
    /// # Errors
    /// See [`Operations::plan_drain`]. Also fails if the controller rejects the drain or cannot be reached.
    pub fn drain(&self, node: NodeId, force: bool) -> BoxFuture<'_, Result<DrainPlan, OperationError>> {
        Box::pin(async move {
            await_news(self).await;
            let before = self.image();
            let planned = self.operations().plan_drain(node, force).await?;
            let token = rand::random();
            let total = self.operations().leaderships_to_pass(node);
            let start = match self.image().stranded_on(node).next() {
                Some(_) => Operate::Drain(Named(Drain { token, node, total })),
                None => Operate::Start { token, kind: OperationKind::Drain(node), moves: Vec::new(), total },
            };
            let id = self.operations().operate(start).await?;

            // Two drains can pass their checks at the same time. The later one sees the earlier one now.
            let after = self.image();
            let is_new = |other: &NodeId| *other != node && before.duty(*other).is_none();
            if !force
                && before.duty(node).is_none()
                && after.duties.keys().any(is_new)
                && let Err(rejection) = self.operations().plan_drain(node, false).await
            {
                self.restore(node).await?;
                return Err(rejection);
            }
            Ok(DrainPlan { operation: Some(id), ..planned })
        })
    }

    /// Starts moving all replicas off a node, so that it can be removed from the cluster for good.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn decommission(&self, node: NodeId, force: bool) -> BoxFuture<'_, Result<DrainPlan, OperationError>> {
        Box::pin(async move {
            await_news(self).await;
            let DrainPlan { mut moves, costs, .. } = self.operations().plan_decommission(node, force).await?;
            moves.truncate(limits::OPERATION_MOVES_MAX);
            let operation = self.operations().begin(OperationKind::Decommission(node), moves, 0).await?;
            Ok(DrainPlan { operation: Some(operation), moves: Vec::new(), costs })
        })
    }

    /// Removes a node from the cluster's metadata. The node must be decommissioned and stopped, and must not be a voter
    /// in the controller's Raft group. With `dry_run`, only checks these conditions.
    ///
    /// # Errors
    /// The node is still in use, or the controller cannot be reached.
    pub fn remove_node(&self, node: NodeId, dry_run: bool) -> BoxFuture<'_, Result<(), OperationError>> {
        Box::pin(async move {
            await_news(self).await;
            let quorum = self
                .leaders()
                .quorum(GroupId::CONTROLLER)
                .await
                .map_err(|error| Error::Unavailable(error.to_string()))?;
            let mut against = self.image().stands_against_removal(node, self.router.is_given_up(node));
            // This check cannot become outdated before the removal commits, because a decommissioned node is never made
            // a voter of the controller again.
            if quorum.members.iter().any(|member| member.node == node && member.votes) {
                against.push("the node is a voter in the controller quorum".to_owned());
            }
            if !against.is_empty() {
                return Err(OperationError::InUse(node, against));
            }
            if dry_run {
                return Ok(());
            }
            let remove = Command::Place { terms: Terms::default(), what: Placing::RemoveNode(node) };
            outcome::node(self.metadata().control(Permit::node(remove)).await?.outcome)??;

            if let Err(error) = self.operations().forget_removed_founders().await {
                tracing::warn!(%error, "the default replication factor of new topics and queues still counts the \
                                        removed node: set default.replication.factor");
            }
            Ok(())
        })
    }
}

impl Operations {
    /// Checks that `node` can be drained, and lists the partitions that would be unavailable while it is down.
    ///
    /// # Errors
    /// Unless `force` is set: stopping the node would cost a partition its majority, or a partition has no other node
    /// that may lead it.
    pub fn plan_drain(&self, node: NodeId, force: bool) -> BoxFuture<'_, Result<DrainPlan, OperationError>> {
        Box::pin(async move {
            let risks = self.planner.stop_risks(node).await;
            if !force {
                if !risks.is_empty() {
                    return Err(OperationError::Quorum(risks));
                }
                let image = self.base.image();
                if let Some((topic, index)) =
                    image.stranded_on(node).find(|(topic, _)| !is_exclusive(&image, &topic.name))
                {
                    return Err(OperationError::Stranded(format!("{}-{index}", topic.name)));
                }
            }

            let cost = |risk: &Risk| format!("{}-{} is unavailable while node {node} is down", risk.topic, risk.index);
            Ok(DrainPlan { costs: risks.iter().map(cost).collect(), ..DrainPlan::default() })
        })
    }

    /// Stores how many leaderships a drained node has left to transfer, and marks the drain as finished at zero. The
    /// drained node performs the transfers itself.
    pub(super) async fn advance_drain(&self, operation: &Operation, node: NodeId) -> Result<(), OperationError> {
        let left = self.leaderships_to_pass(node);
        if left == 0 {
            let note = match self.base.router.partitions_led_by(node) {
                0 => "the node leads no partitions".to_owned(),
                kept => format!("the node leads only {kept} partition(s) that no other node can lead"),
            };
            return self.finish(operation, note).await;
        }
        let handed_over = Some(operation.total.saturating_sub(left));
        let note = format!("{left} leadership(s) left");
        self.record(operation, Progress { handed_over, note, ..Progress::default() }).await
    }

    /// Counts the Raft groups that `node` leads although another node could take over.
    fn leaderships_to_pass(&self, node: NodeId) -> u32 {
        let image = self.base.image();
        let works = |other: NodeId| !self.base.router.is_down(other) && !self.base.verdicts().of(other).has_failed();
        let may_lead = |other: NodeId| other != node && image.duty(other).is_none() && works(other);
        let mut count = u32::from(self.base.controller() == Some(node) && self.voters().into_iter().any(may_lead));
        for (_, _, partition) in image.groups_of_node(node) {
            let has_successor = partition.wanted().any(|replica| may_lead(replica.node()));
            count += u32::from(has_successor && self.base.leader(partition.group).node == Some(node));
        }
        count
    }

    /// Plans the reassignments that move all replicas off `node`. Dropping a replica that no other node can take needs
    /// `force`, except in internal topics that still keep `offsets.topic.replication.factor` replicas.
    ///
    /// # Errors
    /// Some replicas have no other node to go to, or do not fit on the disks.
    pub fn plan_decommission(&self, node: NodeId, force: bool) -> BoxFuture<'_, Result<DrainPlan, OperationError>> {
        Box::pin(async move {
            let fleet = self.planner.fleet().await;
            let image = self.base.image();
            let is_wanted = |piece: &Piece, loss| {
                loss == Loss::Replica
                    && has_shard_replication(&piece.topic)
                    && piece.replicas.len() > image.shard_replication()
            };
            let accepts = |piece: &Piece, loss| force || is_wanted(piece, loss) || is_exclusive(&image, &piece.topic);
            let departure = balance::plan_departure(fleet, node, accepts);

            // The replica of an exclusive AMQP queue cannot move. It does not block the decommission, because the queue
            // is deleted when its client disconnects.
            let mut stays = departure.stays;
            stays.retain(|stay| !is_exclusive(&image, &stay.topic));
            if !stays.is_empty() {
                return Err(OperationError::NoPlace(stays));
            }
            require_space(departure.shortages)?;

            let cost = |(one, loss): &(Move, Loss)| match loss {
                Loss::Rack => format!("{}-{} spans one fewer rack", one.topic, one.index),
                Loss::Replica => {
                    format!("{}-{} keeps {} of {} replicas", one.topic, one.index, one.to.len(), one.from.len())
                }
            };
            Ok(DrainPlan {
                operation: None,
                costs: departure.losses.iter().map(cost).collect(),
                moves: departure.moves,
            })
        })
    }

    /// Whether `node` is still a voter in the controller's Raft group, and some node remains that could replace it. Its
    /// decommission must then wait, because stopping a voter can cost the controller its majority.
    pub(super) fn has_vote_to_pass(&self, node: NodeId) -> bool {
        let image = self.base.image();
        self.voters().contains(&node) && image.nodes.keys().any(|other| image.duty(*other) != Some(Duty::Leaving))
    }

    fn voters(&self) -> Vec<NodeId> {
        let status = self.base.router.controller().map(|controller| controller.status_now()).unwrap_or_default();
        status.voters.iter().map(|voter| voter.node()).collect()
    }
}
