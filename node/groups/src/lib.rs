//! Coordinates Kafka consumer groups and transactions.
//!
//! Each group id or transactional id hashes to a *coordinator shard*. A shard is a partition of `__consumer_offsets`
//! whose Raft group replicates `model::coordinator` instead of records (ADR 009). This crate finds the shard of an id,
//! and its replica if this node is the leader. Reads use the state machine after a quorum has confirmed the leader.
//! Other requests go to the shard's actor (`coordinator`).
//!
//! The state machine decides membership, assignments, fencing and offsets, so after a failover the new leader continues
//! even in the middle of a rebalance. The actor only proposes commands, runs timers, and holds JoinGroup and SyncGroup
//! requests until the state machine has their results. When a group mixes classic and KIP-848 members, the coordinator
//! assigns the partitions for both (`model::coordinator::migration`, ADR 011).
//!
//! `transactions` describes the steps of a transaction.
#![forbid(unsafe_code)]

pub mod coordinator;
mod lag;
mod reset;
mod share_lag;
mod share_members;
mod transactions;
mod trend;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use model::controller::internal::CONSUMER_OFFSETS;
use model::controller::{Command as Control, CreateTopics, NewTopic};
use model::coordinator::share::ShareGroup;
use model::coordinator::{Beaten, Code, Command, CoordinatorMachine, Group, Kind, Reply, Sync, Who};
use model::{GroupId, NodeId, TopicId};
use node_base::retry::Retry;
use node_base::router::LocalPartition;
use node_base::router::shard::GroupRequest;
use node_cluster::access::{self, Permit, Read, Run};
use node_cluster::log::Log;
use node_cluster::{Base, Cluster, PeerCallError, outcome, random_topic_id};
use node_peer::rpc::requests;
use tokio::time::{Instant, timeout};

pub use coordinator::subscriptions::compile as compile_pattern;
pub use lag::{CoordinatedGroups, LagMeter, ShownGroup};
pub use node_base::router::shard::{
    CoordinatorError, GroupHeartbeat, JoinRequest, JoinResult, LongId, SyncResult, TopicAccess,
};
pub use node_peer::rpc::reports::{ConsumerGroup, GroupMember, GroupState, PartitionLag, Rebalanced};
pub use node_peer::rpc::transactions::{
    PartitionTransactions, TransactionFilter, TransactionKey, TransactionPartition, TransactionReport,
};
pub use reset::{NotChanged, OffsetMove, Reset, ensure_no_members};
pub use share_members::{ShareGroupError, ShareHeartbeat};
pub use transactions::{InitProducer, NotAborted, ProducerCall, TransactionError, TransactionalProduce};
pub use transactions::{add_transaction_handlers, end_forgotten_transactions};

/// How long creating the shards and finding their leaders may take before the client gets a retriable error.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a joining member waits for a new leader to load, before it gets a retriable error.
const LOAD_WAIT: Duration = Duration::from_millis(500);
/// How long a quorum may take to confirm the leader that is read from.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a group was not made to rebalance.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRebalanced {
    #[error("there is no such group")]
    Unknown,
    #[error("the group has no members, so there is nothing to rebalance")]
    Empty,
    #[error("failed to start a rebalance of the group: {0}")]
    Refused(Code),
    #[error("failed to start a rebalance of the group: {0}")]
    Coordinator(#[from] PeerCallError),
}

/// Why a group cannot be reported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReported {
    #[error(transparent)]
    NoCoordinator(#[from] CoordinatorError),
    #[error(transparent)]
    Coordinator(#[from] PeerCallError),
}

/// A handle on the consumer groups; cheap to clone.
#[derive(Clone)]
pub struct Groups(Arc<Inner>);

struct Inner {
    log: Log,
    cluster: Cluster,
    /// Held while the coordinator shards are created.
    making: tokio::sync::Mutex<()>,
    lags: LagMeter,
    unverified: transactions::Unverified,
    consents: transactions::Consents,
    old_rows: transactions::OldRows,
}

impl Deref for Groups {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.log
    }
}

impl Groups {
    pub fn new(log: Log, cluster: Cluster) -> Self {
        Self(Arc::new(Inner {
            lags: LagMeter::new(log.clone()),
            unverified: transactions::Unverified::new(log.clone()),
            log,
            cluster,
            making: Default::default(),
            consents: Default::default(),
            old_rows: Default::default(),
        }))
    }

    pub fn lags(&self) -> &LagMeter {
        &self.0.lags
    }

    /// The node that coordinates a group. The first call in a cluster creates the shards.
    ///
    /// # Errors
    /// `Unavailable`: there are no shards yet, or the group's shard has no leader. `NoRoomForShards`: the cluster has
    /// reached a limit such as `limits.partitions_max`.
    pub async fn coordinator(&self, group: &str) -> Result<NodeId, CoordinatorError> {
        let deadline = Instant::now() + COORDINATOR_TIMEOUT;
        if self.shard(group).is_none() {
            timeout(COORDINATOR_TIMEOUT, self.make_shards()).await.unwrap_or(Ok(()))?;
        }
        // A broken connection is the first sign of a killed node, and franz-go gives up its partitions if it is sent to
        // one. A leader whose heartbeats still arrive after this time is alive, and only unreachable from here.
        let doubt_until = deadline.min(Instant::now() + self.config.raft.node_dead_after);
        let mut retry = Retry::POLL.until(deadline);
        loop {
            let doubts = Instant::now() < doubt_until;
            let serves = |leader: &NodeId| match *leader == self.node_id() {
                true => self.coordinated(group).is_ok(),
                false => !doubts || self.is_connected(*leader),
            };
            let leader = self.shard(group).and_then(|shard| self.leader(shard).node);
            match leader.filter(serves) {
                Some(leader) => return Ok(leader),
                None if self.shard(group).is_some() && retry.again().await => {}
                None => return Err(CoordinatorError::Unavailable),
            }
        }
    }

    /// Whether this node has a connection to another one.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.peers.is_connected(node)
    }

    /// Creates the topic of the coordinator shards once, however many callers ask at the same time.
    async fn make_shards(&self) -> Result<(), CoordinatorError> {
        let _one = self.0.making.lock().await;
        if self.image().topic(CONSUMER_OFFSETS).is_some() {
            return Ok(());
        }
        let topics = vec![NewTopic::named(CONSUMER_OFFSETS, random_topic_id())];
        let create = Control::CreateTopics(CreateTopics { topics, validate_only: false, auto: false });
        match self.0.cluster.metadata().control(Permit::node(create)).await {
            Ok(reply) => match outcome::reached_limit(&reply.outcome) {
                Some(limit) => Err(CoordinatorError::NoRoomForShards(limit.to_owned())),
                None => Ok(()),
            },
            Err(error) => {
                tracing::info!(%error, "cannot create the internal topic {CONSUMER_OFFSETS} yet");
                Ok(())
            }
        }
    }

    pub fn shard(&self, group: &str) -> Option<GroupId> {
        let image = self.image.borrow();
        let (topic, index) = image.shard_of(group)?;
        Some(image.topic_by_id(topic)?.partition(index)?.group)
    }

    fn coordinated(&self, group: &str) -> Result<Arc<LocalPartition>, CoordinatorError> {
        let shard = self.shard(group).ok_or(CoordinatorError::NotCoordinator)?;
        self.router.local(shard).filter(|local| self.router.leads_on(local)).ok_or(CoordinatorError::NotCoordinator)
    }

    /// Like `coordinated`, but gives a new leader a moment to load: a client's first request follows FindCoordinator at
    /// once. Not for commits, which could overtake each other while they wait.
    async fn loaded(&self, group: &str) -> Result<Arc<LocalPartition>, CoordinatorError> {
        let mut retry = Retry::POLL.within(LOAD_WAIT);
        loop {
            let local = self.coordinated(group)?;
            if local.raft().knows_end() || !retry.again().await {
                return Ok(local);
            }
        }
    }

    /// JoinGroup: waits for the next generation.
    ///
    /// # Errors
    /// See [`CoordinatorError`].
    pub async fn join_group(&self, joining: Permit<Read, JoinRequest>) -> Result<JoinResult, CoordinatorError> {
        let local = self.loaded(&joining.join.who.group).await?;
        let handle = local.shard().ok_or(CoordinatorError::NotCoordinator)?;
        handle.request(|reply_to| GroupRequest::Join(joining.into_inner(), reply_to)).await
    }

    /// SyncGroup: waits for the member's assignment. The group's leader supplies all assignments.
    ///
    /// # Errors
    /// See [`CoordinatorError`].
    pub async fn sync_group(&self, sync: Permit<Read, Sync>) -> Result<SyncResult, CoordinatorError> {
        let local = self.coordinated(&sync.who.group)?;
        let handle = local.shard().ok_or(CoordinatorError::NotCoordinator)?;
        handle.request(|reply_to| GroupRequest::Sync(sync.into_inner(), reply_to)).await
    }

    /// A heartbeat of the classic protocol.
    ///
    /// # Errors
    /// See [`CoordinatorError`].
    pub async fn group_heartbeat(&self, who: Permit<Read, Who>) -> Result<(), CoordinatorError> {
        let local = self.coordinated(&who.group)?;
        let handle = local.shard().ok_or(CoordinatorError::NotCoordinator)?;
        handle.request(|reply_to| GroupRequest::Heartbeat(who.into_inner(), reply_to)).await
    }

    /// A heartbeat of the consumer protocol. Returns the member's id with the response.
    ///
    /// # Errors
    /// See [`CoordinatorError`].
    pub async fn consumer_heartbeat(
        &self,
        beating: Permit<Read, GroupHeartbeat>,
    ) -> Result<(String, Beaten), CoordinatorError> {
        let local = self.loaded(&beating.beat.who.group).await?;
        let handle = local.shard().ok_or(CoordinatorError::NotCoordinator)?;
        handle.request(|reply_to| GroupRequest::Beat(beating.into_inner(), reply_to)).await
    }

    /// Runs a command of a group and waits until it is committed.
    ///
    /// # Errors
    /// See [`CoordinatorError`]. The group's own rejection is not an error: it is in the reply.
    pub async fn group_command(&self, group: &str, command: Permit<Run, Command>) -> Result<Reply, CoordinatorError> {
        let local = self.coordinated(group)?;
        let handle = local.shard().ok_or(CoordinatorError::NotCoordinator)?;
        handle.request(|reply_to| GroupRequest::Run(command.into_inner(), reply_to)).await
    }

    /// Makes a group rebalance, whichever node coordinates it. With `dry_run` only reports the group's state.
    ///
    /// # Errors
    /// See [`NotRebalanced`].
    pub async fn rebalance_group(
        &self,
        group: Permit<Read, access::GroupName<'_>>,
        dry_run: bool,
    ) -> Result<Rebalanced, NotRebalanced> {
        let group = group.0;
        let shard = self.shard(group).ok_or(NotRebalanced::Unknown)?;
        match self.call_leader(shard, requests::Rebalance { group: group.to_owned(), dry_run }).await? {
            Ok(rebalanced) => Ok(rebalanced),
            Err(Code::GroupIdNotFound) => Err(NotRebalanced::Unknown),
            Err(Code::UnknownMemberId) => Err(NotRebalanced::Empty),
            Err(code) => Err(NotRebalanced::Refused(code)),
        }
    }

    /// Rebalances a group that is coordinated here. The inner error is the group's own rejection.
    #[doc(hidden)]
    pub async fn rebalance_here(
        &self,
        group: &str,
        dry_run: bool,
    ) -> Result<Result<Rebalanced, Code>, CoordinatorError> {
        let before = match self.read_group(group, |group| group.map(group_state)).await? {
            None => return Ok(Err(Code::GroupIdNotFound)),
            Some(before) if before.members == 0 => return Ok(Err(Code::UnknownMemberId)),
            Some(before) => before,
        };
        if dry_run {
            return Ok(Ok(Rebalanced { after: before.clone(), before }));
        }
        if let Reply::Done(Err(code)) =
            self.group_command(group, Permit::node(Command::Rebalance(group.to_owned()))).await?
        {
            return Ok(Err(code));
        }
        let after = self.read_group(group, |group| group.map(group_state)).await?;
        Ok(after.map(|after| Rebalanced { before, after }).ok_or(Code::GroupIdNotFound))
    }

    /// Reads a group, if it exists, as of everything that was committed before.
    ///
    /// # Errors
    /// `NotCoordinator`, `Loading`.
    pub async fn read_group<R>(
        &self,
        group: &str,
        read: impl FnOnce(Option<&Group>) -> R,
    ) -> Result<R, CoordinatorError> {
        let local = self.coordinated(group)?;
        read_confirmed(&local, |machine| read(machine.group(group))).await
    }

    /// The topics with committed offsets in a shard that this node leads.
    #[doc(hidden)]
    pub async fn committed_topics_here(&self, shard: GroupId) -> Result<Vec<TopicId>, CoordinatorError> {
        let local = self.router.local(shard).ok_or(CoordinatorError::NotCoordinator)?;
        read_confirmed(&local, |machine| Vec::from_iter(machine.topics())).await
    }

    /// Reads every shard that this node leads.
    ///
    /// # Errors
    /// `Loading` or `NotCoordinator`, if any shard fails.
    pub async fn read_shards<R>(
        &self,
        mut read: impl FnMut(&CoordinatorMachine) -> R,
    ) -> Result<Vec<R>, CoordinatorError> {
        let mut all = Vec::new();
        for local in self.router.locals() {
            if local.shard().is_none() || !local.role().is_leader {
                continue;
            }
            confirm(&local).await?;
            all.extend(local.raft().coordinator(&mut read));
        }
        Ok(all)
    }
}

fn group_state(group: &Group) -> GroupState {
    let (generation, members) = match &group.kind {
        Kind::Classic(classic) => (classic.generation, classic.members.len()),
        Kind::Consumer(consumer) | Kind::Share(ShareGroup { membership: consumer, .. }) => {
            (consumer.epoch, consumer.members.len())
        }
    };
    GroupState { state: group.kind.state().to_owned(), generation, members }
}

/// Reads a shard as of everything that was committed before.
async fn read_confirmed<R>(
    local: &LocalPartition,
    read: impl FnOnce(&CoordinatorMachine) -> R,
) -> Result<R, CoordinatorError> {
    confirm(local).await?;
    local.raft().coordinator(read).ok_or(CoordinatorError::NotCoordinator)
}

/// Has a quorum confirm that the replica leads and has applied all committed entries.
async fn confirm(local: &LocalPartition) -> Result<(), CoordinatorError> {
    if !local.raft().knows_end() {
        return Err(CoordinatorError::Loading);
    }
    match timeout(CONFIRM_TIMEOUT, local.raft().linearize()).await {
        Ok(Ok(_)) => Ok(()),
        // The quorum is slow, but this replica still leads. librdkafka retries an offset fetch only after this error.
        _ if local.role().is_leader => Err(CoordinatorError::Loading),
        _ => Err(CoordinatorError::NotCoordinator),
    }
}
