//! The cluster as one node sees and changes it: metadata, membership, leadership, replica moves, logs and access
//! control. This crate knows no consumer groups, queues or protocols.
//!
//! [`Base`] holds the state that this crate and all higher crates share, such as the metadata image and the peers.
//! [`access`] authenticates clients and issues *permits*: values that prove that an authorization check has passed.
//! [`log`] appends and reads records, and [`listening`] accepts client connections. [`Cluster`] assembles the other
//! components:
//!
//! | directory | job |
//! | --- | --- |
//! | `metadata` | proposes every change of the metadata to the controller |
//! | `topics`, `settings`, `security` | validate and authorize such changes |
//! | `membership` | bootstraps or joins a cluster, and lists its nodes |
//! | `floor` | keeps the node from serving below the previous release's storage level, and raises older data |
//! | `leadership` | fails over, and transfers leaderships |
//! | `operations` | plans and runs rebalances, drains and decommissions |
//! | `automation` | starts repairs and rebalances without an operator |
//! | `replicas` | reports on the local replicas, compares them, and repairs damaged ones |
//! | `verdict` | decides whether this node is healthy, slow or has failed |
//! | `health` | decides whether this node is ready to serve |
//! | `connections` | lists, limits and closes client connections |
//!
//! A component holds only its own state and the components that it calls (ADR 071).
#![forbid(unsafe_code)]

pub mod access;
mod automation;
mod base;
mod connections;
pub mod floor;
#[cfg(test)]
#[path = "../../../tests/golden.rs"]
mod golden;
mod health;
mod leadership;
pub mod listening;
pub mod log;
mod membership;
mod metadata;
mod operations;
mod replicas;
mod reports;
mod security;
mod settings;
mod topics;
mod verdict;

use std::ops::Deref;
use std::sync::Arc;

use model::controller::Image;
use model::controller::security::{Operation, Permission, Resource};

use crate::access::{Access, Alter, Caller, Forbidden, Guarded, Permit};
use crate::operations::Observer;

pub use automation::{Automation, AutomationReport, AutomationStatus};
pub use base::*;
pub use connections::{
    BlockedConnections, CLIENT_NAME_BYTES_MAX, ClientScope, Connections, LimitReached, ListedChannel,
    RegisteredConnection,
};
pub use health::Health;
pub use leadership::{Leaders, TransferError, failover};
pub use membership::{Nodes, bootstrap};
pub use metadata::features::{FeatureChange, FeatureReport};
pub use metadata::news::{NEWS_TIMEOUT, await_news};
pub use metadata::two_replicas::{RAISE_REPLICAS, some_topics, two_replicas_warning};
pub use metadata::{Metadata, MetadataChangeError, outcome, random_topic_id};
pub use node_base::router::{NodeFault, Verdict, Verdicts};
pub use node_peer::rpc::channels::{ChannelReport, ChannelState, ConsumerKey, ConsumerReport};
pub use node_peer::rpc::clients::{ClientReport, ClientTraffic, ConnectionReport, UserTraffic};
pub use node_peer::rpc::reports::{Channels, DiskContents, Member, NodeState, Quorum};
pub use operations::{
    CopyProgress, DrainPlan, OperationError, Operations, Planner, Reassignments, Rebalancing, TrafficMeter,
    check_added_replicas,
};
pub use replicas::{Difference, Digests, LocalReplicas, repair};
pub use reports::*;
pub use security::{
    ClusterSecurity, Decision, MissingPermission, Secured, SecurityError, SecuritySwitch, SwitchChange,
};
pub use settings::{ClusterSettings, ConfigIntake, Setting, SettingChanged, SettingsChange, unknown_setting};
pub use topics::Topics;
pub use verdict::{Judge, Outage, OutageWatch, is_withdrawn};

/// Gives access to this crate's components. Clones share all state.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

/// Proof that a user has the `Alter` permission on the cluster. Administrative actions, such as closing a client's
/// connection, are methods of this type, so they cannot be called without that check.
pub type ClusterAdmin = Permit<Alter, Cluster>;

struct Inner {
    base: Arc<Base>,
    access: Access,
    metadata: Metadata,
    settings: ClusterSettings,
    topics: Topics,
    connections: Connections,
    security: ClusterSecurity,
    nodes: Nodes,
    replicas: LocalReplicas,
    digests: Digests,
    leaders: Leaders,
    planner: Planner,
    operations: Operations,
    automation: Automation,
    health: Health,
}

impl Cluster {
    pub fn new(base: Arc<Base>, access: Access) -> Self {
        let metadata = Metadata::new(base.clone(), access.clone());
        let settings = ClusterSettings::new(base.clone(), access.clone(), metadata.clone());
        let topics = Topics::new(base.clone(), access.clone(), metadata.clone(), settings.clone());
        let connections = Connections::new(base.clone(), access.clone());
        let security = ClusterSecurity::new(base.clone(), access.clone(), metadata.clone(), connections.clone());
        let nodes = Nodes::new(base.clone());
        let replicas = LocalReplicas::new(base.clone());
        let digests = Digests::new(base.clone(), replicas.clone());
        let leaders = Leaders::new(base.clone(), replicas.clone());
        let planner = Planner::new(base.clone(), nodes.clone(), replicas.clone(), leaders.clone());
        let observer = Observer::new(base.clone(), metadata.clone());
        let operations =
            Operations::new(base.clone(), metadata.clone(), leaders.clone(), planner.clone(), observer.clone());
        let automation = Automation::new(base.clone(), observer, planner.clone(), operations.clone());
        let health = Health::new(base.clone(), access.clone(), metadata.clone());
        Self(Arc::new(Inner {
            base,
            access,
            metadata,
            settings,
            topics,
            connections,
            security,
            nodes,
            replicas,
            digests,
            leaders,
            planner,
            operations,
            automation,
            health,
        }))
    }

    pub fn access(&self) -> &Access {
        &self.0.access
    }

    pub fn metadata(&self) -> &Metadata {
        &self.0.metadata
    }

    pub fn settings(&self) -> &ClusterSettings {
        &self.0.settings
    }

    pub fn topics(&self) -> &Topics {
        &self.0.topics
    }

    pub fn connections(&self) -> &Connections {
        &self.0.connections
    }

    pub fn security(&self) -> &ClusterSecurity {
        &self.0.security
    }

    pub fn nodes(&self) -> &Nodes {
        &self.0.nodes
    }

    pub fn replicas(&self) -> &LocalReplicas {
        &self.0.replicas
    }

    pub fn digests(&self) -> &Digests {
        &self.0.digests
    }

    pub fn leaders(&self) -> &Leaders {
        &self.0.leaders
    }

    pub fn planner(&self) -> &Planner {
        &self.0.planner
    }

    pub fn operations(&self) -> &Operations {
        &self.0.operations
    }

    pub fn automation(&self) -> &Automation {
        &self.0.automation
    }

    pub fn reassignments(&self) -> Reassignments {
        Reassignments::new(self.0.base.clone(), self.0.metadata.clone())
    }

    pub fn health(&self) -> &Health {
        &self.0.health
    }

    /// Checks that the requesting user may administer the cluster, and returns the value through which administrative
    /// actions are called.
    ///
    /// # Errors
    /// The caller lacks the `Alter` permission on the cluster.
    pub fn operated_by(&self, caller: &Caller) -> Result<ClusterAdmin, Forbidden> {
        self.access().authorize(caller, Alter, self.clone())
    }
}

impl Guarded for Cluster {
    fn permissions<'a>(&'a self, operation: Operation, _: &'a Image) -> Vec<Permission<'a>> {
        vec![operation.on(Resource::CLUSTER)]
    }
}

impl Deref for Cluster {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.base
    }
}
