//! Manages the cluster: membership, metadata, leadership, replica moves, settings and reports for operators. This
//! module never reads or appends records, and does not depend on consumer groups or queues.
//!
//! # Metadata
//! Every metadata change is a command to `model::controller` (`control`). The client gets its response once the command
//! is committed, and applied on the node that the client is connected to.
//!
//! # Failover
//! When a node's heartbeats stop, the surviving voters of the groups that it led campaign one after another
//! (`failover`, ADR 015). After a clean shutdown, each partition's previous leader campaigns first (ADR 013).
//! A node that sends heartbeats but makes no progress gives up its leaderships itself (`judge`, ADR 039).
//!
//! # Replica changes
//! A partition's leader changes its Raft membership step by step toward the replicas that the metadata image lists
//! (`replicas`, ADRs 004 and 007). On each node, `actors::root` opens and deletes the local replicas accordingly.
//! Rebalances and drains are also stored in the image, so a new controller leader resumes them (`operations`, ADR 008).
//!
//! # Damaged replicas
//! A replica whose stored data is unreadable gives up its leadership. It is quarantined and rebuilt as soon as the
//! other replicas can do without it (`repair`, ADR 067).
//!
//! # Divergent replicas
//! Each partition chains a digest over its log, and a replica whose digest differs from its leader's is rebuilt. The
//! controller and the coordinator shards instead checksum the bytes of their snapshot, on request and, when they are
//! busy, at fixed log indexes (`raft::digests`). Every node compares these checksums (`digests`). A difference is only
//! reported, because a checksum cannot tell which replica is right.
mod auto_create;
mod backlog;
pub mod bootstrap;
mod channels;
mod clients;
mod configs;
mod connections;
mod control;
mod digests;
pub mod failover;
mod features;
mod fleet;
mod health_log;
pub mod judge;
mod keep;
mod leadership;
mod leaving;
mod news;
mod node_state;
mod operations;
mod outage;
pub mod outcome;
mod questions;
mod quotas;
mod readiness;
pub mod repair;
mod replicas;
mod rules;
mod security;
mod tally;
mod topics;
mod two_replicas;
mod types;
mod view;

use std::ops::Deref;
use std::sync::Arc;

use model::controller::Image;
use model::controller::security::{Operation, Resource, Right};
use node_base::Base;
use node_base::log_limit::LogLimit;

use crate::access::{Access, Alter, Caller, Forbidden, Guarded, Permit};

pub use auto_create::random_topic_id;
pub use channels::ListedChannel;
pub use clients::BlockedConnections;
pub use configs::{ConfigIntake, NotSet, Setting, SettingChanged, SettingsChange, unknown_setting};
pub use connections::{CLIENT_NAME_BYTES_MAX, ClientScope, LimitReached, RegisteredConnection};
pub use digests::Difference;
pub use features::{FeatureChange, FeatureReport};
pub use leadership::TransferError;
pub use leaving::DrainPlan;
pub use news::{NEWS_TIMEOUT, await_news};
pub use node_base::router::{NodeFault, Verdict, Verdicts};
pub use node_base::rpc::channels::{ChannelReport, ChannelState, ConsumerKey, ConsumerReport};
pub use node_base::rpc::clients::{ClientReport, ClientTraffic, ConnectionReport, UserTraffic};
pub use node_base::rpc::questions::{Channels, DiskContents, Member, NodeState, Quorum};
pub use operations::{NotBegun, check_added_replicas};
pub use outage::{Outage, OutageWatch, is_withdrawn};
pub use rules::{Decision, MissingRight};
pub use security::{NotSecured, Secured, SecuritySwitch, SwitchChange};
pub use two_replicas::{RAISE_REPLICAS, some_topics, two_replicas_warning};
pub use types::*;

/// This node's handle on the cluster; cheap to clone.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

/// The cluster in the hands of a caller that may change its nodes, leaders and replicas.
pub type ClusterAdmin = Permit<Alter, Cluster>;

struct Inner {
    base: Arc<Base>,
    access: Access,
    control: control::Control,
    pending_topics: auto_create::PendingTopics,
    connections: connections::Connections,
    differences: digests::Differences,
    progress: readiness::Progress,
    /// Throttles the log lines about refused messages.
    nacks: LogLimit,
}

impl Cluster {
    pub fn new(base: Arc<Base>, access: Access) -> Self {
        let pending_topics = auto_create::PendingTopics::new();
        let connections = connections::Connections::new(base.config.limits.connections_max);
        Self(Arc::new(Inner {
            base,
            access,
            control: control::Control::default(),
            pending_topics,
            connections,
            differences: digests::Differences::default(),
            progress: readiness::Progress::default(),
            nacks: LogLimit::default(),
        }))
    }

    pub fn access(&self) -> &Access {
        &self.0.access
    }

    /// # Errors
    /// The caller may not alter the cluster.
    pub fn operated_by(&self, caller: &Caller) -> Result<ClusterAdmin, Forbidden> {
        self.access().authorize(caller, Alter, self.clone())
    }
}

impl Guarded for Cluster {
    fn rights<'a>(&'a self, operation: Operation, _: &'a Image) -> Vec<Right<'a>> {
        vec![operation.on(Resource::CLUSTER)]
    }
}

impl Deref for Cluster {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.base
    }
}
