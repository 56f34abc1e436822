//! Proposes metadata changes to the controller, from any node.
//!
//! The controller is the Raft group that stores the cluster's metadata, as in KRaft. Only its leader can accept a
//! command, but a client may be connected to any node. `Metadata::control` therefore proposes the command locally if
//! this node is the leader, and otherwise forwards it. The leader adds the list of nodes that must get no new replicas
//! (`placement`), checks the metadata size limit, and appends the command to its log. The caller gets the reply only
//! once this node's *image*, its local copy of the metadata, contains the change, so a client reads its own writes.
//!
//! A command that was not appended is retried until a deadline. If the leader fails or the reply is lost, the command
//! may have been applied. It is then retried only if it is idempotent; otherwise the caller gets a timeout.
//!
//! This file also assigns producer ids. `features` manages feature levels, `mutation_rate` enforces Kafka's quota on
//! partition changes, and `two_replicas` handles topics with a replication factor of two. `outcome` unpacks the
//! controller's replies, and `news` lets a request wait for recent changes to reach this node.
mod error;
pub(crate) mod features;
mod mutation_rate;
pub(crate) mod news;
pub mod outcome;
pub(crate) mod placement;
pub(crate) mod two_replicas;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::command::{Payload, Tag};
use model::controller::topology::TopologyChange;
use model::controller::{self, AllocateProducerIds, Command, Image, Operate, Outcome, Placing, Terms, Wanted};
use model::machine::Reply;
use model::tally::Tally;
use model::{GroupId, NodeId, TopicId, limits};
use node_base::retry::Retry;
use node_peer::peer::link::Failure;
use node_peer::peer::rejection::RemoteError;
use node_peer::rpc::requests::{AwaitImage, Request};
use parking_lot::Mutex;
use raft::ProposeError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::access::{Access, IdempotentWrite, Permit, Run};
use crate::forwarding::{LEADER_REPLACED, unless_replaced};
use crate::{Base, Cluster, Error, floor};

pub use error::MetadataChangeError;

/// The time limit of a metadata change, including retries and the election of a controller leader.
const DEADLINE: Duration = Duration::from_secs(10);
/// The maximum size of an encoded reply from the controller.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The controller leader's estimate of how large the cluster's metadata will be once the pending commands commit. The
/// leader uses it to enforce the metadata size limit, and resets it in each Raft term.
#[derive(Default)]
struct ImageSize {
    term: u64,
    tally: Tally,
}

/// Why an attempt to run a controller command produced no reply.
enum Attempt {
    /// The command was not appended to the controller's log, so a retry is safe.
    Again,
    /// The controller may or may not have applied the command, for example because the connection to its leader broke.
    /// The string gives the cause, which is logged.
    Unknown(String),
}

/// Sends changes of the cluster's metadata, such as a new topic or user, to the controller's leader, whichever node
/// that is.
#[derive(Clone)]
pub struct Metadata {
    base: Arc<Base>,
    access: Access,
    /// The unused part of the block of producer ids that the controller has allocated to this node.
    producer_ids: Arc<tokio::sync::Mutex<Range<i64>>>,
    image_size: Arc<Mutex<ImageSize>>,
    /// When this node, as the controller's leader, last saw each node ask to rejoin with an empty data directory.
    replacement_requests: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

impl Metadata {
    pub(crate) fn new(base: Arc<Base>, access: Access) -> Self {
        Self {
            base,
            access,
            producer_ids: Arc::default(),
            image_size: Arc::default(),
            replacement_requests: Arc::default(),
        }
    }

    /// Runs a command on the controller's leader, and waits until this node's copy of the metadata contains the change.
    /// An idempotent command is retried if its reply is lost.
    ///
    /// # Errors
    /// No leader responded before the deadline, or the outcome is unknown. If the controller rejects the command, the
    /// rejection is part of the reply.
    pub fn control(&self, command: Permit<Run, Command>) -> BoxFuture<'_, Result<controller::Reply, Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + DEADLINE;
            let mut command = command.into_inner().in_its_form();
            if !floor::may_precede(&self.base, &command) {
                timeout_at(deadline, floor::reached(&self.base)).await.map_err(|_| Error::Timeout)?;
            }
            if let Command::CreateTopics(create) = &mut command {
                self.make_three_of_two(create);
            }
            // During a rolling upgrade, the controller's leader may be unable to decode a new kind of command. So check
            // first that the cluster-wide format version (`storage.version`) allows the command. That version never
            // decreases, so the check still holds when the command arrives.
            if let Some(level) = command.level()
                && let Err(rejection) = self.require(level).await
            {
                let outcome = command.refused(&rejection.to_string());
                return Ok(controller::Reply { version: self.base.image().version, outcome });
            }

            let encoded = storage::codec::encode(&command);
            let image = self.base.image();
            loop {
                let attempt = timeout_at(deadline, self.attempt_at_leader(&command, encoded.clone())).await;
                match attempt.map_err(|_| Error::Timeout)? {
                    Ok(reply) => {
                        if let Some(limit) = outcome::reached_limit(&reply.outcome) {
                            self.base.note_limit("the controller rejects an addition to the metadata", limit);
                        }
                        self.base.catch_up(reply.version, deadline).await?;
                        return Ok(reply);
                    }
                    Err(Attempt::Again) => {}
                    Err(Attempt::Unknown(why)) => {
                        tracing::info!(why, "the outcome of a controller command is unknown");
                        if !may_repeat(&command, &image) {
                            return Err(Error::Timeout);
                        }
                    }
                }
                if Instant::now() + Retry::STANDARD.delay() >= deadline {
                    return Err(Error::Timeout);
                }
                sleep(Retry::STANDARD.delay()).await;
            }
        })
    }

    /// Proposes a metadata change to the controller's Raft group if this node is its leader, and otherwise forwards the
    /// change to the leader.
    async fn attempt(&self, leader: NodeId, command: &Command, encoded: Bytes) -> Result<controller::Reply, Attempt> {
        if leader == self.base.node_id() {
            return self.propose(encoded).await;
        }

        // A controller leader that runs an older release may be unable to decode a command that raises the cluster-wide
        // format version (`storage.version`). Reject such a command here if the leader is not known to support the new
        // version.
        if let Some(rejection) = self.reject_unsupported_upgrade(command, &self.base.image(), std::iter::once(leader)) {
            return Ok(rejection);
        }
        match self.base.peers.control(leader, encoded).await {
            Ok(reply) => storage::codec::decode(&reply, REPLY_BYTES_MAX).map_err(|e| Attempt::Unknown(e.to_string())),
            Err(Failure::Refused(RemoteError::NotController) | Failure::Unreachable(_)) => Err(Attempt::Again),
            Err(Failure::Refused(rejection)) => Err(Attempt::Unknown(rejection.to_string())),
            Err(Failure::Broken(why)) => Err(Attempt::Unknown(why)),
        }
    }

    /// Commits a metadata change that another node has forwarded to this node as the controller's leader, and returns
    /// the encoded reply.
    ///
    /// # Errors
    /// This node does not lead the controller or is busy, so nothing has changed; or the outcome is unknown.
    pub async fn serve_control(&self, encoded: Bytes) -> Result<Bytes, RemoteError> {
        match self.propose(encoded).await {
            Ok(reply) => Ok(storage::codec::encode(&reply)),
            Err(Attempt::Again) => Err(RemoteError::NotController),
            Err(Attempt::Unknown(why)) => Err(RemoteError::Failed(why)),
        }
    }

    /// Checks a command on the controller's leader, appends it to the Raft log, and waits until it is applied.
    async fn propose(&self, encoded: Bytes) -> Result<controller::Reply, Attempt> {
        let group = self.base.router.controller().ok_or(Attempt::Again)?;
        let command = storage::codec::decode::<Command>(&encoded, limits::ENTRY_BYTES_MAX);
        let command = command.map_err(|error| Attempt::Unknown(error.to_string()))?;
        let image = group.image().unwrap_or_default();
        if let Some(rejection) = self.reject_unsupported_upgrade(&command, &image, image.nodes.keys().copied()) {
            return Ok(rejection);
        }
        if let Command::Place { what: Placing::ReplaceStore(registration), .. } = &command {
            self.replacement_requests.lock().insert(registration.id, Instant::now());
        }

        // The controller's leader writes the list of nodes that it considers dead into the command, so that every
        // controller replica chooses the same nodes for new partitions when it applies the command.
        let command = placement::avoid_failed_nodes(command.on(self.terms(&image)), &image, &self.base.router);
        let command = placement::avoid_full_disks(command, &image, &self.base.disk_spaces());
        let growth = match self.admit(&command, encoded.len(), &image, group.status_now().term) {
            Ok(growth) => growth,
            Err(outcome) => return Ok(controller::Reply { version: image.version, outcome }),
        };

        let body = storage::codec::encode(&command);
        let payload = Payload::command(Tag::Controller, self.base.clock.wall_ms(), body);
        let (proposing, image_size) = (group.propose(vec![payload]), self.image_size.clone());
        // A pending command counts toward the size limit of the cluster's metadata until Raft commits or rejects it. A
        // separate task waits for that result and releases the reserved bytes, because the caller may stop waiting
        // earlier.
        let decided = tokio::spawn(async move {
            let decided = proposing.await;
            image_size.lock().tally.landed(growth);
            decided
        });
        match decided.await.unwrap_or_default().into_iter().next() {
            Some(Ok(proposed)) => match proposed.reply {
                Reply::Controller(reply) => Ok(reply),
                other => Err(Attempt::Unknown(format!("unexpected reply {other:?}"))),
            },
            Some(Err(ProposeError::NotLeader { .. } | ProposeError::Busy)) => Err(Attempt::Again),
            // This node does not know yet that the cluster has reached the format version (`storage.version`) that the
            // command needs. The node that sent the command has seen that version, so a retry will soon succeed.
            Some(Err(ProposeError::Level(_))) => Err(Attempt::Again),
            Some(Err(error)) => Err(Attempt::Unknown(error.to_string())),
            None => Err(Attempt::Unknown(format!("Raft group {} returned no result", GroupId::CONTROLLER))),
        }
    }

    /// Rejects a controller command that is too large, or that could grow the cluster's metadata beyond its size limit.
    /// Otherwise reserves the most bytes that the command can add to the metadata, and returns that number.
    fn admit(&self, command: &Command, bytes: usize, image: &Image, term: u64) -> Result<usize, Outcome> {
        if bytes > limits::COMMAND_BYTES_MAX {
            let most = limits::COMMAND_BYTES_MAX >> 20;
            return Err(command.refused(&format!(
                "one request can change at most {most} MiB of the cluster's metadata: split it into smaller requests"
            )));
        }
        let mut image_size = self.image_size.lock();
        if image_size.term != term {
            *image_size = ImageSize { term, tally: Tally::default() };
        }
        image.size().admit(command, &mut image_size.tally)
    }

    /// Returns what the controller needs, besides the metadata, to choose nodes for new replicas: the nodes that this
    /// node considers dead, and the configured maximum number of replicas per node.
    pub fn terms(&self, image: &Image) -> Terms {
        let dead = image.nodes.keys().copied().filter(|node| self.base.router.is_given_up(*node)).collect();
        let replicas_per_node_max = u32::try_from(self.base.config.limits.partitions_max).unwrap_or(u32::MAX);
        Terms { dead, replicas_per_node_max }
    }

    /// How long ago a process with an empty data directory last asked to take the place of `node`. Only the
    /// controller's leader learns of such requests.
    pub(crate) fn replacement_asked_ago(&self, node: NodeId) -> Option<Duration> {
        self.replacement_requests.lock().get(&node).map(Instant::elapsed)
    }

    /// Waits up to half a second until every live node has applied the metadata up to `version`. A client that has
    /// created a topic, for example, can then use it right away through another node.
    pub async fn await_on_all_nodes(&self, version: u64) {
        let _known = self.base.call_all(AwaitImage { version }).await;
    }

    /// Sends the command once to the controller's current leader. The attempt ends early if another node becomes
    /// leader.
    async fn attempt_at_leader(&self, command: &Command, encoded: Bytes) -> Result<controller::Reply, Attempt> {
        let leader = self.base.controller().ok_or(Attempt::Again)?;
        let attempt = Box::pin(self.attempt(leader, command, encoded));
        let reply = unless_replaced(&self.base.router, GroupId::CONTROLLER, leader, attempt).await;
        reply.unwrap_or_else(|| Err(Attempt::Unknown(LEADER_REPLACED.to_owned())))
    }

    #[doc(hidden)]
    pub async fn await_image_here(&self, version: u64) -> Result<(), RemoteError> {
        self.base.catch_up(version, Instant::now() + AwaitImage::WITHIN).await.map_err(RemoteError::failed)
    }
}

impl Permit<IdempotentWrite, Cluster> {
    /// Returns an unused producer id and its epoch, which is 0. Ids come from a block that this node reserves in the
    /// controller, so most calls need no controller command.
    ///
    /// # Errors
    /// The block is used up, and the controller does not allocate a new one.
    pub async fn producer_id(&self) -> Result<(i64, i16), Error> {
        let mut block = self.metadata().producer_ids.lock().await;
        if block.is_empty() {
            let allocate = AllocateProducerIds { node: self.node_id(), count: limits::PRODUCER_ID_BLOCK };
            let reply = self.metadata().control(Permit::node(Command::AllocateProducerIds(allocate))).await?;
            let given = outcome::producer_ids(reply.outcome)?.map_err(|error| Error::Unavailable(error.message))?;
            *block = given.first..given.first + given.count;
        }
        block
            .next()
            .map(|id| (id, 0))
            .ok_or_else(|| Error::Unavailable("the controller allocated no producer ids".to_owned()))
    }
}

/// Whether a controller command can safely be sent again after its reply was lost: the retry has no further effect and
/// gets the same reply. `image` is the cluster's metadata from before the first attempt.
fn may_repeat(command: &Command, image: &Image) -> bool {
    match command {
        // Retrying a deletion could delete a queue, exchange, policy or virtual host that a client has created again in
        // the meantime. A queue's deletion is safe to retry only if it names the id of the topic that stores the queue,
        // and deletes that topic too: a new queue then has another topic id.
        Command::Topology(command) => match &command.change {
            TopologyChange::DeleteQueue { topic, .. } => {
                topic.is_some_and(|topic| image.queue_of_topic(topic).is_none_or(|queue| queue.made_topic))
            }
            TopologyChange::DeleteExchange { .. } | TopologyChange::DropPolicy { .. } | TopologyChange::DropVhost => {
                false
            }
            _ => true,
        },
        // A progress update can add replica moves to a running operation, such as a rebalance. A retry would add those
        // moves twice.
        Command::Operate(Operate::Progress(progress)) => progress.more.is_empty(),
        // Retrying the cancellation of a reassignment would find nothing to cancel, or cancel a later reassignment.
        Command::Place { what: Placing::AlterReplicas(alter), .. } => {
            alter.changes.iter().all(|change| change.to != Wanted::Before || change.revision.is_some())
        }
        Command::Found { .. }
        | Command::RegisterNode(_)
        | Command::UpdateNode(_)
        | Command::CreateTopics(_)
        | Command::AlterConfigs(_)
        | Command::AllocateProducerIds(_)
        | Command::ReportReplicas(_)
        | Command::UpdateFeatures(_)
        | Command::Upgrade(_)
        | Command::Begin(_)
        | Command::SwitchStreams(_)
        | Command::SetArchive(_)
        | Command::SetQuotas(_)
        | Command::Operate(_)
        | Command::Place { what: Placing::ReplaceStore(_), .. } => true,
        Command::DeleteTopics(_)
        | Command::CreatePartitions(_)
        | Command::IncrementalAlterConfigs(_)
        | Command::Secure(_)
        | Command::Migrate(_)
        | Command::Place { .. } => false,
    }
}

/// Returns a random version 4 UUID as a topic id. The version bits ensure that it is never zero.
pub fn random_topic_id() -> TopicId {
    let mut bytes: [u8; 16] = rand::random();
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    TopicId(bytes)
}
