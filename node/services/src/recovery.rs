//! Repairs a cluster in place after nodes are lost for good: `flotilla cluster recover` (ADR 066).
//!
//! A Raft group without a majority cannot change its own membership, so a recovery works outside of Raft. The node that
//! gets the request coordinates (`coordinator`), and every surviving node carries out the steps (`participant`).
//!
//! 1. The survivors report their replicas in a *survey*, from which `model::controller::recovery` makes the plan. A dry
//!    run ends here.
//! 2. Every survivor *freezes* its replica of the controller. The survey and the plan are then made again.
//! 3. Every survivor *installs* the recovered metadata, which lacks the lost nodes, as a Raft snapshot.
//! 4. In each partition without a majority, the most up-to-date replica is *forced* to be the only voter, and skips
//!    the offsets that may be lost. Its leader then adds the other replicas, as in any reassignment.
//! 5. Committed offsets, transactions, deliveries and dead letters are adjusted to the shortened logs (`reconcile`).
//!
//! A run that fails is not rolled back. Each survivor stores what a later run needs to finish the work.
//!
//! Invariants: nothing is installed until every survivor is frozen, so the old metadata cannot continue beside the new.
//! A node obeys only the run that froze it last, so two runs cannot interleave.
mod coordinator;
mod participant;
mod reconcile;
mod report;

use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use model::NodeId;
use model::controller::recovery::Installation;
use model::controller::security::Role;
use node_base::retry::Retry;
use node_cluster::access::{Access, AccessError, AccessKind, Caller, RequiredAccess};
use node_cluster::{Base, Context, PeerCallError};
use node_delivery::QueueGateway;
use node_groups::Groups;
use node_peer::peer::handlers::Handlers;
use node_peer::rpc::requests::Request;
use parking_lot::Mutex;

pub use model::controller::recovery::PlanError;
pub use node_peer::rpc::recovery::{ClampedOffset, ResolvedTransaction};
pub use report::{
    MetadataRecovery, RecoveredLog, RecoveryOutcome, RecoveryReport, RecoveryRequest, RecoveryState, UnknownReplica,
};

/// Other changes wait until the node has caught up with its cluster, which it cannot do without a majority. A recovery
/// therefore accepts the users that this node has stored, and checks the caller again once it has the newest metadata.
pub const RECOVER_ACCESS: RequiredAccess = RequiredAccess::new(Role::Admin, AccessKind::Look);

/// How long a connection to a survivor may take to open. The connection for large responses opens on first use.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a recovery has failed. Nothing has changed, unless the error is `Interrupted`.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(
        "no node is named as lost, no partition lacks a majority, and there is no interrupted recovery to finish: \
         name the nodes with --lost"
    )]
    NoLostNodes,
    #[error("node {0} is serving this request, so it is not lost: check the list of lost nodes")]
    OwnNode(NodeId),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error("node {node} must take part in the recovery, because it is not named as lost: {error}")]
    NotSurveyed { node: NodeId, error: PeerCallError },
    #[error(transparent)]
    UnconfirmedLoss(#[from] UnconfirmedLoss),
    #[error("node {0} has just joined the cluster, or takes part in another recovery")]
    NotFrozen(NodeId),
    #[error("a step failed on node {node}: {error}")]
    StepFailed { node: NodeId, error: PeerCallError },
    #[error(
        "offsets and transactions could not be checked, because some partitions have no leader yet; `flotilla cluster \
         health` lists them"
    )]
    NotReconciled,
    #[error("the recovery is not complete, so repeat the command: {0}")]
    Interrupted(Box<RecoveryError>),
}

/// The plan includes a loss that the request does not allow.
#[derive(Debug, thiserror::Error)]
pub enum UnconfirmedLoss {
    #[error(
        "no surviving node has a replica of {0}: add --allow-empty to continue without that data, or restore a backup"
    )]
    NoSurvivor(String),
    #[error(
        "only a half-made copy survives of {0}, so most records may be missing: check where the plan says that the \
         copy ends, and add --allow-incomplete to continue from there, or restore a backup"
    )]
    IncompleteCopy(String),
    #[error(
        "the recovery would delete a damaged replica that may hold the last copy of some records of {0}: copy the data \
         directory of each node that the plan names, and then add --discard-damaged"
    )]
    DamagedReplica(String),
}

/// A handle on this node's part in recoveries; cheap to clone.
#[derive(Clone)]
pub struct Recovery(Arc<Inner>);

struct Inner {
    access: Access,
    groups: Groups,
    queues: QueueGateway,
    /// Weak, because a handle can outlive the node and must not keep its store open.
    context: Weak<Context>,
    /// Held while this node carries out a step.
    stepping: tokio::sync::Mutex<()>,
    offer: Mutex<Option<Offer>>,
}

/// What the survivors fetch from the coordinating node during the installation.
#[derive(Clone)]
struct Offer {
    token: u64,
    installation: Installation,
    metadata: Bytes,
}

impl Deref for Recovery {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.groups
    }
}

impl Recovery {
    pub(crate) fn new(access: Access, groups: Groups, queues: QueueGateway, context: Weak<Context>) -> Self {
        Self(Arc::new(Inner { access, groups, queues, context, stepping: Default::default(), offer: Mutex::default() }))
    }

    /// Plans a recovery and, unless the request is a dry run, carries it out. Dropping the future interrupts the run.
    ///
    /// # Errors
    /// See [`RecoveryError`].
    pub async fn recover(&self, caller: &Caller, request: &RecoveryRequest) -> Result<RecoveryReport, RecoveryError> {
        self.0.access.require(caller, RECOVER_ACCESS).await?;
        Box::pin(coordinator::recover(self, caller, request)).await
    }

    /// Registers the handlers of a recovery's requests.
    #[doc(hidden)]
    pub fn add_handlers(&self, handlers: &mut Handlers) {
        participant::add_handlers(self, handlers);
    }

    /// Like [`Base::call_node`], but waits for the connection to open.
    async fn ask_survivor<R: Request + Clone>(&self, node: NodeId, request: R) -> Result<R::Response, PeerCallError> {
        let is_unreachable = |error: &PeerCallError| matches!(error, PeerCallError::Unreachable(_));
        Retry::RELAXED.within(CONNECT_TIMEOUT).run(|| self.call_node(node, request.clone()), is_unreachable).await
    }
}
