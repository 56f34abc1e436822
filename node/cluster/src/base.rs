//! The state that all services of a node share: the configuration, the clock, the metrics, the controller's image, the
//! router, the peers and the state of the disk. [`Base`] depends on none of those services.
mod advice;
mod call;
pub mod compression;
mod context;
mod current;
mod disk_quotas;
mod disk_space;
mod error;
pub mod forwarding;
mod image_checks;
mod limit_log;
mod majority;
mod pace;
mod pattern;
mod policies;
mod protection;
mod shared_bytes;
mod suspension;
pub mod trace;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use model::controller::Image;
use model::{GroupId, NodeId, PartitionIndex, TopicId};
use node_base::config::Config;
use node_base::log_limit::LogLimit;
use node_base::memory::Memory;
use node_base::metrics::Metrics;
use node_base::router::{LocalPartition, ReportedQuorum, Router, Verdicts};
use node_base::tasks::Tasks;
use node_peer::peer::Peers;
use node_peer::peer::clock::SharedClock;
use tokio::sync::watch;

pub use call::Gathered;
pub use context::Context;
pub use disk_quotas::{DiskQuotaReached, DiskQuotaUsage, DiskQuotas};
pub use disk_space::alarm_bytes;
pub use error::{Error, Leader};
pub use node_peer::peer::requests::PeerCallError;
pub use pace::Pace;
pub use pattern::{Pattern, PatternError};
pub use policies::{Policies, Rules, SPARED_BY_POLICY};
pub(crate) use protection::image_with_protection;
pub use shared_bytes::{SharedBytes, SharedPool};
pub use suspension::SuspensionGuard;
pub use suspension::{SuspensionRequest, Suspensions};

/// Whether this node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Membership {
    /// The node is looking for its cluster; the text says what it waits for.
    Seeking(String),
    /// The cluster rejects the node; the text says why and what to do.
    Refused(String),
    Member,
}

/// One partition of one incarnation of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionRef {
    pub topic: TopicId,
    /// The partition's number, from 0.
    pub index: PartitionIndex,
}

pub struct Base {
    pub config: Config,
    pub metrics: Arc<Metrics>,
    pub clock: Arc<SharedClock>,
    /// Where every group is.
    #[doc(hidden)]
    pub router: Arc<Router>,
    #[doc(hidden)]
    pub peers: Arc<Peers>,
    /// The log.
    #[doc(hidden)]
    pub log_reader: storage::Reader,
    pub memory: Memory,
    /// Says when connections with bulk give way.
    pub fairness: Arc<raft::Fairness>,
    /// The free space that copies to this node must leave.
    pub reserve: Arc<raft::DiskReserve>,
    /// The controller's image.
    pub image: watch::Receiver<Arc<Image>>,
    /// Whether this node belongs to a cluster.
    pub membership: watch::Receiver<Membership>,
    pub conditions: Conditions,
    pub policies: Arc<Policies>,
    pub tasks: Tasks,
}

/// Conditions under which this node rejects work.
#[derive(Default)]
pub struct Conditions {
    disk_full: AtomicBool,
    disk_low: AtomicBool,
    /// The disk of another live node is nearly full.
    others_low: AtomicBool,
    /// How much smaller the store was than its uncompressed logs, at the last measurement.
    compression_saved_percent: AtomicU8,
    disk_quotas: DiskQuotas,
    stopping: AtomicBool,
    image_checks: image_checks::ImageChecks,
    limits_logged: LogLimit,
}

impl Base {
    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub fn clock(&self) -> &Arc<SharedClock> {
        &self.clock
    }

    /// The controller's image as applied here: nodes, topics, configs.
    pub fn image(&self) -> Arc<Image> {
        self.image.borrow().clone()
    }

    /// Follows the image.
    pub fn image_watch(&self) -> watch::Receiver<Arc<Image>> {
        self.image.clone()
    }

    pub fn node_id(&self) -> NodeId {
        self.router.node()
    }

    /// The cluster's id; empty until this node belongs to one.
    pub fn cluster_id(&self) -> String {
        self.peers.directory().cluster().unwrap_or_default()
    }

    /// The controller's leader, if known.
    pub fn controller(&self) -> Option<NodeId> {
        self.leader(GroupId::CONTROLLER).node
    }

    /// The leader of `group`, from the local replica or from other nodes' heartbeats. A leader keeps its role when
    /// its majority is down, but serves nothing, and so counts as none.
    pub fn leader(&self, group: GroupId) -> Leader {
        let found = self.router.leader(group);
        Leader { node: found.node.filter(|_| !self.is_majority_down(group)), epoch: epoch_of(found.term) }
    }

    /// Like [`Self::leader`], but names the former leader during a transfer, as Kafka does. Some Kafka clients retry a
    /// write that a former leader rejects, but fail a write to a partition without a leader.
    pub fn leader_or_former(&self, group: GroupId) -> Leader {
        let leader = self.leader(group);
        if leader.node.is_some() || self.is_majority_down(group) {
            return leader;
        }
        self.router
            .former_leader(group)
            .map_or(leader, |former| Leader { node: former.node, epoch: epoch_of(former.term) })
    }

    /// Whether `group` has no leader with a quorum. A node that runs may have lost its replica, so only the leader's
    /// own report of a quorum counts.
    pub fn is_leaderless(&self, group: GroupId) -> bool {
        let has_quorum = match self.router.reported_quorum(group) {
            Some(ReportedQuorum::Present) => true,
            Some(ReportedQuorum::Unconfirmed) => self.image().nodes.keys().all(|node| self.is_alive(*node)),
            Some(ReportedQuorum::Lacking) | None => false,
        };
        self.leader(group).node.is_none() || !has_quorum
    }

    /// Whether another node would take over leaderships from this one.
    pub fn has_successor(&self) -> bool {
        self.router.heard_nodes().into_iter().any(|node| self.router.takes_leaderships(node))
    }

    /// Whether so many voters of `group` are down or lost that it can have no leader.
    pub fn is_majority_down(&self, group: GroupId) -> bool {
        majority::is_lacking(self, group, |node| self.router.is_down(node))
    }

    /// Whether `group` has been without a majority for 5 s, which is longer than an election or a pause.
    pub fn is_majority_gone(&self, group: GroupId) -> bool {
        majority::is_lacking(self, group, |node| self.router.is_down(node) && self.router.is_gone(node))
    }

    /// Says which running nodes are slow or have failed.
    pub fn verdicts(&self) -> &Verdicts {
        self.router.verdicts()
    }

    /// Whether `node` is this node or has sent a heartbeat recently.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.router.is_alive(node)
    }

    /// Whether to list `node` to clients: it is alive, or this process was suspended and cannot know yet.
    pub fn is_presumed_alive(&self, node: NodeId) -> bool {
        self.router.is_presumed_alive(node)
    }

    /// Whether `node` is presumed alive, or has been silent for less than 5 s and is not known to have ended.
    pub fn is_alive_or_paused(&self, node: NodeId) -> bool {
        self.router.is_alive_or_paused(node)
    }

    /// Whether so little space is left that appends are rejected.
    pub fn is_disk_full(&self) -> bool {
        self.conditions.disk_full.load(Ordering::Relaxed)
    }

    /// Why a partition led here rejects appends: this disk is full, or no majority of its voters has space. A minority
    /// with full disks is treated like a dead one.
    pub fn lacks_space(&self, local: &LocalPartition) -> Option<&'static str> {
        if self.is_disk_full() {
            return Some("the disk of the leader is full");
        }
        if !self.conditions.others_low.load(Ordering::Relaxed) {
            return None;
        }
        let voters = local.raft().status_now().voters;
        let with_space = voters.iter().filter(|voter| self.router.has_space(voter.node())).count();
        (with_space <= voters.len() / 2).then_some("too few replicas have space left on their disks")
    }

    /// Whether `node` has been silent long enough that its node id and its exclusive queues may be released.
    pub fn has_gone(&self, node: NodeId) -> bool {
        self.router.is_gone(node)
    }

    /// Whether the disk is nearly full. Publishers that would not notice a rejection must be blocked from here on.
    pub fn is_disk_low(&self) -> bool {
        self.conditions.disk_low.load(Ordering::Relaxed)
    }

    /// The living nodes whose disks take no appends, or soon will not.
    pub fn disk_alarms(&self) -> Vec<NodeId> {
        let image = self.image();
        let alarmed = |node: &NodeId| match *node == self.node_id() {
            true => self.is_disk_low(),
            false => self.is_alive(*node) && self.router.peer(*node).is_some_and(|peer| !peer.disk_ok),
        };
        image.nodes.keys().copied().filter(alarmed).collect()
    }

    /// Marks the node as not ready, before it transfers its leaderships and stops.
    pub fn stop(&self) {
        self.conditions.stopping.store(true, Ordering::Relaxed);
    }

    pub fn is_stopping(&self) -> bool {
        self.conditions.stopping.load(Ordering::Relaxed)
    }

    /// Updates the disk conditions from the free space, and logs when the disk becomes full or recovers.
    pub fn check_free_space(&self) {
        let Ok(free) = self.log_reader.disk_free() else { return };
        self.metrics.storage.disk_free_bytes.set(i64::try_from(free).unwrap_or(i64::MAX));
        let least = self.config.storage.disk_free_bytes_min;
        let full = free < least;
        let low = free < alarm_bytes(least);
        let advice =
            || self.disk_advice(self.node_id(), self.sizes_here(), self.log_reader.disk_usage().ok().map(Into::into));
        if !self.conditions.disk_low.swap(low, Ordering::Relaxed) && low && !full {
            tracing::warn!(free_bytes = free, least, advice = advice(), "the disk is nearly full");
        }
        let others_low = self.disk_alarms().into_iter().any(|node| node != self.node_id());
        self.conditions.others_low.store(others_low, Ordering::Relaxed);
        if self.conditions.disk_full.swap(full, Ordering::Relaxed) != full {
            match full {
                true => tracing::warn!(
                    free_bytes = free,
                    least,
                    full,
                    advice = advice(),
                    "writes are rejected while the disk is full"
                ),
                false => tracing::info!(
                    free_bytes = free,
                    least,
                    full,
                    "the disk has enough free space again; writes are accepted"
                ),
            }
        }
    }

    /// The bytes of the log of each partition on this node.
    #[doc(hidden)]
    pub fn sizes_here(&self) -> Vec<(GroupId, u64)> {
        self.router.locals().iter().map(|local| (local.group(), self.log_reader.group_bytes(local.group()))).collect()
    }

    /// Updates the metrics of used disk space, and the estimate of what compression saves.
    pub async fn measure_disk_use(&self) {
        let log_bytes: u64 = self.sizes_here().into_iter().map(|(_, bytes)| bytes).sum();
        let Ok(usage) = self.log_reader.measure_disk_use().await else { return };
        let live_bytes = usage.used.saturating_sub(usage.reclaimable);
        let saved_percent = log_bytes.saturating_sub(live_bytes) * 100 / log_bytes.max(1);
        self.conditions.compression_saved_percent.store(saved_percent as u8, Ordering::Relaxed);

        let gauges = &self.metrics.storage;
        gauges.disk_used_bytes.set(usage.used.cast_signed());
        gauges.disk_live_bytes.set(live_bytes.cast_signed());
        gauges.disk_reclaimable_bytes.set(usage.reclaimable.cast_signed());
    }

    /// Whether this node belongs to a cluster, and when that changes.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.membership.clone()
    }
}

/// A Raft term as Kafka's leader epoch; -1 where none is known.
pub fn epoch_of(term: u64) -> i32 {
    if term == 0 { -1 } else { i32::try_from(term).unwrap_or(i32::MAX) }
}
