//! Serves the requests of a recovery on a surviving node, and carries out its steps.
//! Invariant: steps run one at a time, and only with the token of this node's newest freeze.
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::controller::recovery::{ForcedReplica, NodeSurvey, RecordsEnd, StoredReplica};
use model::partition::PartitionMachine;
use model::{GroupId, NodeId};
use node_base::retry::Retry;
use node_base::router::Liveness;
use node_cluster::log::offset_gap;
use node_cluster::{Context, SuspensionGuard, floor};
use node_peer::peer::handlers::Handlers;
use node_peer::peer::rejection::RemoteError;
use node_peer::rpc::recovery::{RecoveryStep, ResolvedTransaction, StepReport};
use node_peer::rpc::requests::{RecoveredEnds, RecoveredMetadata, RecoverySurvey, StoredMetadata, TakeRecoveryStep};
use tokio::time::{Instant, sleep};

use super::{Recovery, reconcile};

/// How long a survey waits to learn whether a silent node is only paused.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a survey waits for a damaged replica to repair itself.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the controller may take to open with the recovered metadata.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the partitions of a node that has waited for the floor may take to start and to elect their leaders.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const SUPERSEDED: &str = "another recovery has started";

pub(super) fn add_handlers(recovery: &Recovery, handlers: &mut Handlers) {
    handlers.on(recovery, |recovery, RecoverySurvey {}| async move {
        let context = running_context(&recovery)?;
        survey(&recovery, &context).await
    });
    handlers.on(recovery, |recovery, StoredMetadata {}| async move {
        let _keeps_the_store_open = running_context(&recovery)?;
        raft::stored_metadata(&recovery.log_reader).await.map_err(RemoteError::failed)
    });
    handlers.on(recovery, |recovery, RecoveredMetadata { token }| async move {
        let offer = recovery.0.offer.lock().clone().filter(|offer| offer.token == token);
        offer.map(|offer| (offer.installation, offer.metadata)).ok_or_else(|| RemoteError::failed(SUPERSEDED))
    });
    handlers.on(recovery, |recovery, RecoveredEnds {}| async move {
        let record = running_context(&recovery)?.groups.recovery_record().map_err(RemoteError::failed)?;
        Ok(reconcile::recovered_ends(&recovery, &record.forced).await)
    });
    handlers.on(recovery, |recovery, TakeRecoveryStep { token, step }| async move {
        let context = running_context(&recovery)?;
        Box::pin(take_step(&recovery, &context, token, step)).await
    });
}

fn running_context(recovery: &Recovery) -> Result<Arc<Context>, RemoteError> {
    recovery.0.context.upgrade().ok_or_else(not_running)
}

async fn survey(recovery: &Recovery, context: &Context) -> Result<NodeSurvey, RemoteError> {
    let heard = heard_nodes(recovery).await;
    let mut replicas = stored_replicas(recovery).await.map_err(RemoteError::failed)?;
    let mut ends = BTreeMap::new();
    for (group, replica) in &mut replicas {
        // A replica that fails to open is quarantined without a record on the disk.
        replica.is_quarantined |= recovery.router.quarantined(*group).is_some();
        if let Some(end) = recovery.router.raft(*group).and_then(|raft| raft.partition(records_end)) {
            ends.insert(*group, end);
        }
    }
    let record = context.groups.recovery_record().map_err(RemoteError::failed)?;
    Ok(NodeSurvey { heard, replicas, record, ends })
}

fn records_end(log: &PartitionMachine) -> RecordsEnd {
    let (newest_ms, _) = log.max_timestamp();
    RecordsEnd { offset: log.next_offset(), newest_ms: (newest_ms >= 0).then_some(newest_ms) }
}

/// The replicas on the disk. If the read finds damage in a running replica, this function waits for the repair: the
/// controller and the shards are rewritten from memory (ADR 067), and a partition stores its state past the damage.
async fn stored_replicas(recovery: &Recovery) -> io::Result<BTreeMap<GroupId, StoredReplica>> {
    let is_running = |group: GroupId| recovery.router.raft(group).is_some_and(|raft| raft.quarantined().is_none());
    let mut retry = Retry::BACKGROUND.within(REPAIR_TIMEOUT);
    loop {
        let replicas = raft::stored_replicas(&recovery.log_reader).await?;
        let awaits_repair = replicas.iter().any(|(group, replica)| replica.is_quarantined && is_running(*group));
        if !awaits_repair || !retry.again().await {
            return Ok(replicas);
        }
    }
}

/// The nodes that may be running.
async fn heard_nodes(recovery: &Recovery) -> BTreeSet<NodeId> {
    // A node that has just started has not loaded its metadata yet.
    let image = raft::stored_image(&recovery.log_reader).await.unwrap_or_else(|_| recovery.image());
    // A node of a release that is too old exchanges no heartbeats with this node, but it can still serve clients.
    let too_old = if floor::is_reached(&image) { Vec::new() } else { floor::nodes_of_old_releases(recovery).await };
    // A node that was turned off a moment ago still counts as alive.
    sleep(recovery.config.raft.node_dead_after.min(SILENCE_TIMEOUT / 2)).await;

    let mut retry = Retry::RELAXED.within(SILENCE_TIMEOUT);
    loop {
        let mut heard = recovery.router.heard_nodes();
        heard.extend(image.nodes.keys().copied());
        heard.retain(|node| !matches!(recovery.router.liveness(*node), Liveness::Missing | Liveness::Ended));
        if heard.iter().all(|node| recovery.is_alive(*node)) || !retry.again().await {
            heard.extend(too_old);
            return heard;
        }
    }
}

async fn take_step(
    recovery: &Recovery,
    context: &Context,
    token: u64,
    step: RecoveryStep,
) -> Result<StepReport, RemoteError> {
    let _one_step = recovery.0.stepping.lock().await;
    let record = context.groups.recovery_record().map_err(RemoteError::failed)?;
    if step != RecoveryStep::Freeze && record.token != Some(token) {
        return Err(RemoteError::failed(SUPERSEDED));
    }

    let mut report = StepReport::default();
    match step {
        RecoveryStep::Freeze => {
            let _suspended = suspend(context, GroupId::CONTROLLER).await?;
            context.groups.freeze_controller(token).await.map_err(RemoteError::failed)?;
            tracing::warn!("a recovery has frozen the controller replica");
        }
        RecoveryStep::Install { coordinator } => install(recovery, context, token, coordinator).await?,
        RecoveryStep::Prepare => reconcile::before_forcing(recovery, &record.forced, &mut report).await,
        RecoveryStep::Force(replicas) => {
            let mut forcing = Vec::new();
            for forced in replicas {
                forcing.push(force(recovery, context, forced));
            }
            for aborted in join_all(forcing).await {
                report.transactions.extend(aborted?.into_iter().map(ResolvedTransaction::aborted));
            }
        }
        RecoveryStep::Reconcile => reconcile::after_forcing(recovery, &record.forced, &mut report).await,
        RecoveryStep::Finish => context.groups.finish_recovery().await.map_err(RemoteError::failed)?,
    }

    // The response may be lost, and a repeated step finds nothing left to report.
    for offset in &report.offsets {
        tracing::warn!(?offset, "a recovery has moved a committed offset back");
    }
    for transaction in &report.transactions {
        tracing::warn!(?transaction, "a recovery has ended a transaction");
    }
    Ok(report)
}

async fn install(recovery: &Recovery, context: &Context, token: u64, coordinator: NodeId) -> Result<(), RemoteError> {
    let fetched = recovery.ask_survivor(coordinator, RecoveredMetadata { token }).await;
    let (installation, metadata) = fetched.map_err(RemoteError::failed)?;
    let image = raft::decode_metadata(&metadata).map_err(RemoteError::failed)?;
    let registered = image.nodes.get(&context.node).filter(|me| me.store == context.store);
    let replica = registered.ok_or_else(|| RemoteError::failed("the metadata does not list this node"))?.controller();

    let runs_partitions = floor::is_reached(&recovery.image());
    let forced = BTreeSet::from_iter(installation.forced.keys().copied());
    let suspended = suspend(context, GroupId::CONTROLLER).await?;
    context.groups.install_metadata(replica, installation, metadata).await.map_err(RemoteError::failed)?;
    drop(suspended);
    tracing::warn!(version = image.version, "installed the recovered metadata");

    recovery.catch_up(image.version, Instant::now() + REOPEN_TIMEOUT).await.map_err(RemoteError::failed)?;
    if !runs_partitions {
        await_partitions(recovery, &forced).await;
    }
    Ok(())
}

/// The partitions of an old cluster start only when the recovered controller has raised the storage level. The later
/// steps adjust the groups that have a leader, so this function waits for the groups that have kept their majority.
async fn await_partitions(recovery: &Recovery, forced: &BTreeSet<GroupId>) {
    let have_leaders = || {
        let image = recovery.image();
        let mut groups = image.groups_of_node(recovery.node_id()).map(|(_, _, partition)| partition.group);
        floor::is_reached(&image) && groups.all(|group| forced.contains(&group) || !recovery.is_leaderless(group))
    };
    Retry::RELAXED.within(START_TIMEOUT).wait_for(have_leaders).await;
}

/// Returns the transactional ids whose open transactions were aborted.
async fn force(recovery: &Recovery, context: &Context, forced: ForcedReplica) -> Result<Vec<String>, RemoteError> {
    let ForcedReplica { group, replica, term } = forced;
    let image = recovery.image();
    // The topic can be deleted as soon as the controller works again.
    let Some((topic, index)) = image.partition_of_group(group) else { return Ok(Vec::new()) };
    let name = format!("{}-{index}", topic.name);
    if image.placed(group).and_then(|placed| placed.replica_on(context.node)) != Some(replica) {
        return Err(RemoteError::failed(format!("the replicas of {name} have changed")));
    }

    let kind = if topic.is_internal() { raft::Kind::Coordinator } else { raft::Kind::Partition };
    let gap = offset_gap::entries(&image, topic, known_size(recovery, forced));
    let _suspended = suspend(context, group).await?;
    let result = context.groups.force(forced, kind, gap).await;
    let aborted = result.map_err(|error| RemoteError::failed(format!("{name}: {error}")))?;
    tracing::warn!(group = group.0, partition = %name, term, "a recovery has made this replica the only voter");
    Ok(aborted)
}

/// The number of records that the partition has had. A new replica or a half-made copy says nothing about that.
fn known_size(recovery: &Recovery, forced: ForcedReplica) -> Option<u64> {
    let raft = recovery.router.raft(forced.group)?;
    let is_voter = raft.metrics().status.voters.contains(&forced.replica);
    raft.partition(|log| log.next_offset().unsigned_abs()).filter(|_| is_voter)
}

async fn suspend(context: &Context, group: GroupId) -> Result<SuspensionGuard<'_>, RemoteError> {
    context.suspensions.suspend(group).await.ok_or_else(not_running)
}

fn not_running() -> RemoteError {
    RemoteError::failed("the node is starting or stopping")
}
