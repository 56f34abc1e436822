//! The one facade between the protocols and the log: append, read, wake, offsets, control.
//! Owns no data: it finds the partition's actor or replica, waits, and translates outcomes.
//! Invariant: appends of one caller to one partition are proposed in call order. Never a word of one protocol.
mod append;
mod auto_create;
mod channels;
mod compact;
mod configs;
mod connections;
mod control;
mod error;
mod features;
mod fleet;
mod groups;
mod health_log;
mod keep;
mod lag;
mod leadership;
mod locate;
mod node_state;
mod offsets;
mod operations;
pub mod queues;
mod read;
mod replicas;
mod scan;
mod topology;
pub mod trace;
mod types;
mod view;
mod wake;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use model::NodeId;
use model::controller::Image;
use tokio::sync::watch;

use crate::config::Config;
use crate::metrics::Metrics;
use crate::peer::Peers;
use crate::router::{AppendBudget, LocalPartition, Router};
use crate::seams::Clock;
use crate::throttle::Throttle;

pub use crate::peer::channels::{ChannelReport, ChannelState, ConsumerKey, ConsumerReport};
pub use crate::peer::questions::{
    Channels, ConnectionReport, ConsumerGroup, GroupMember, GroupStanding, Member, NodeState, PartitionLag, Quorum,
    Rebalanced,
};
pub use auto_create::{TokenBucket, random_topic_id};
pub use channels::ListedChannel;
pub use configs::{ConfigIntake, NotSet, Setting, SettingChanged, SettingsChange, unknown_setting};
pub use connections::{Connected, Registered};
pub use error::{Error, Leader};
pub use features::{FeatureChange, FeatureReport};
pub use groups::NotRebalanced;
pub use leadership::Unmoved;
pub use operations::NotBegun;
pub use read::bytes_of;
pub use topology::{
    BindingReport, Declaration, DestinationKind, Draft, ExchangeDeclaration, ExchangeReport, PolicyDeclaration,
    PolicyReport, QueueDeclaration, QueueReport, Scalar, TopologyFailure, Values, VhostReport,
};
pub use types::*;
pub use wake::Wake;

pub use crate::router::desk::{Beating, Denied, Joined, Joining, Synced};

/// Whether this node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It looks for one; the words say what it waits for.
    Seeking(String),
    /// It may not take part; the words say why and what to do.
    Refused(String),
    /// It does.
    Member,
}

/// What the facade stands on.
pub struct Parts {
    /// Settings.
    pub config: Config,
    /// Metrics.
    pub metrics: Arc<Metrics>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Where every group is.
    pub router: Arc<Router>,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// The log.
    pub reader: storage::Reader,
    /// Bytes that may be in flight.
    pub budget: Arc<AppendBudget>,
    /// The controller's image.
    pub image: watch::Receiver<Arc<Image>>,
    /// Whether this node belongs to a cluster.
    pub standing: watch::Receiver<Standing>,
}

/// The facade; cheap to clone.
#[derive(Clone)]
pub struct Broker(Arc<Inner>);

struct Inner {
    config: Config,
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
    router: Arc<Router>,
    peers: Arc<Peers>,
    reader: storage::Reader,
    budget: Arc<AppendBudget>,
    image: watch::Receiver<Arc<Image>>,
    standing: watch::Receiver<Standing>,
    control: control::Control,
    wishes: auto_create::Wishes,
    queues: queues::Queues,
    connections: connections::Connections,
    groups: Groups,
    conditions: Conditions,
}

/// Of consumer groups.
#[derive(Default)]
struct Groups {
    /// Held by who makes the coordinator shards.
    making: tokio::sync::Mutex<()>,
    /// What lags were, for their growth.
    lags: lag::Lags,
}

/// Why this node may refuse, for a while or for good.
#[derive(Default)]
struct Conditions {
    disk_full: AtomicBool,
    disk_low: AtomicBool,
    /// So is the disk of another node.
    others_low: AtomicBool,
    stopping: AtomicBool,
    /// A replica that did not serve yet when somebody asked.
    lagged: AtomicU32,
    /// Why messages were refused lately, for the log.
    nacks: Throttle,
}

impl Broker {
    /// The facade of one node.
    pub fn new(parts: Parts) -> Self {
        let Parts { config, metrics, clock, router, peers, reader, budget, image, standing } = parts;
        let wishes = auto_create::Wishes::new();
        let connections = connections::Connections::new(config.limits.connections_max);
        Self(Arc::new(Inner {
            config,
            metrics,
            clock,
            router,
            peers,
            reader,
            budget,
            image,
            standing,
            control: control::Control::default(),
            wishes,
            queues: queues::Queues::new(),
            connections,
            groups: Groups::default(),
            conditions: Conditions::default(),
        }))
    }

    /// The configuration of this node.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The metrics of this node.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.0.metrics
    }

    /// Time.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.clock
    }

    /// The controller's image as applied here: nodes, topics, configs.
    pub fn image(&self) -> Arc<Image> {
        self.0.image.borrow().clone()
    }

    /// Follows the image.
    pub fn image_watch(&self) -> watch::Receiver<Arc<Image>> {
        self.0.image.clone()
    }

    /// This node.
    pub fn node_id(&self) -> NodeId {
        self.0.router.node()
    }

    /// The cluster's id; empty until this node belongs to one.
    pub fn cluster_id(&self) -> String {
        self.0.peers.directory().cluster().unwrap_or_default()
    }

    /// The controller's leader, if known.
    pub fn controller(&self) -> Option<NodeId> {
        self.0.router.leader(model::GroupId::CONTROLLER).node
    }

    /// Whether `node` beats.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.0.router.is_alive(node)
    }

    /// Whether to name `node` to clients: it beats, or this node stood still and cannot know yet.
    pub fn is_presumed_alive(&self, node: NodeId) -> bool {
        self.0.router.is_presumed_alive(node)
    }

    /// Whether so little space is left that appends are refused.
    pub fn is_disk_full(&self) -> bool {
        self.0.conditions.disk_full.load(Ordering::Relaxed)
    }

    /// Why a partition led here takes no appends for now: this disk is full, or too few of its replicas have space. While a majority
    /// has, a node whose disk is full is not waited for, as if it had died; what the last ones keep free lets them go on.
    pub(crate) fn lacks_space(&self, local: &LocalPartition) -> Option<&'static str> {
        if self.is_disk_full() {
            return Some("the disk of the leader is full");
        }
        if !self.0.conditions.others_low.load(Ordering::Relaxed) {
            return None;
        }
        let voters = local.raft().status_now().voters;
        let with_space = voters.iter().filter(|voter| self.0.router.has_space(voter.node())).count();
        (with_space <= voters.len() / 2).then_some("too few replicas have space left on their disks")
    }

    /// Whether `node` is silent for so long that what was its own may be given away.
    pub fn has_gone(&self, node: NodeId) -> bool {
        self.0.router.is_gone(node)
    }

    /// Whether that is near: who would not hear of a refusal has to stop before.
    pub fn is_disk_low(&self) -> bool {
        self.0.conditions.disk_low.load(Ordering::Relaxed)
    }

    /// The living nodes whose disks take no appends, or soon will not.
    pub fn disk_alarms(&self) -> Vec<NodeId> {
        let image = self.image();
        let alarmed = |node: &NodeId| match *node == self.node_id() {
            true => self.is_disk_low(),
            false => self.is_alive(*node) && self.0.router.peer(*node).is_some_and(|peer| !peer.disk_ok),
        };
        image.nodes.keys().copied().filter(alarmed).collect()
    }

    /// Says from now on that this node does not serve: it is about to hand its leaderships over and to stop.
    pub fn stop(&self) {
        self.0.conditions.stopping.store(true, Ordering::Relaxed);
    }

    /// Whether it is about to stop.
    pub fn is_stopping(&self) -> bool {
        self.0.conditions.stopping.load(Ordering::Relaxed)
    }

    /// Looks how much space is left; says so when that begins or ends to be too little.
    pub fn look_at_disk(&self) {
        let Ok(free) = self.0.reader.disk_free() else { return };
        self.0.metrics.storage.disk_free_bytes.set(i64::try_from(free).unwrap_or(i64::MAX));
        let least = self.0.config.storage.disk_free_bytes_min;
        let full = free < least;
        self.0.conditions.disk_low.store(free < least.saturating_add(least / 4), Ordering::Relaxed);
        let others_low = self.disk_alarms().into_iter().any(|node| node != self.node_id());
        self.0.conditions.others_low.store(others_low, Ordering::Relaxed);
        if self.0.conditions.disk_full.swap(full, Ordering::Relaxed) != full {
            match full {
                true => tracing::warn!(free_bytes = free, least, full, "appends are refused while the disk is full"),
                false => tracing::info!(free_bytes = free, least, full, "the disk has space for appends again"),
            }
        }
    }

    /// Counts what the store takes, file by file.
    pub fn look_at_disk_use(&self) {
        let Ok(usage) = self.0.reader.disk_usage() else { return };
        self.0.metrics.storage.disk_used_bytes.set(i64::try_from(usage.used).unwrap_or(i64::MAX));
    }

    /// Whether this node belongs to a cluster, and when that changes.
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.0.standing.clone()
    }
}

/// A Raft term as Kafka's leader epoch; -1 where none is known.
fn epoch_of(term: u64) -> i32 {
    if term == 0 { -1 } else { i32::try_from(term).unwrap_or(i32::MAX) }
}
