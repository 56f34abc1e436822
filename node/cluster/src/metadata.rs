//! Controller commands: proposed here if this node leads the controller, else forwarded to the leader.
//! Owns this node's block of producer ids. Invariant: when a caller gets a reply, this node's image has the change.
pub(crate) mod features;
mod mutation_rate;
pub(crate) mod news;
pub mod outcome;
pub(crate) mod placement;
pub(crate) mod two_replicas;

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
use model::{GroupId, NodeId, limits};
use node_base::forwarding::{LEADER_REPLACED, unless_replaced};
use node_base::peer::link::Failure;
use node_base::peer::rejection::RemoteError;
use node_base::rpc::requests::{AwaitImage, Request};
use node_base::{Base, Error};
use parking_lot::Mutex;
use raft::ProposeError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Cluster;
use crate::access::{Access, IdempotentWrite, Permit, Run};

/// How long a command may take, election of a controller included.
const DEADLINE: Duration = Duration::from_secs(10);
/// Between two attempts to find the controller's leader.
const RETRY: Duration = Duration::from_millis(50);
/// An encoded reply, at most.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The size of the image, as the controller's leader counts it during one term.
#[derive(Default)]
struct ImageSize {
    term: u64,
    tally: Tally,
}

/// How an attempt ended.
enum Attempt {
    /// Nothing was done: try again.
    Again,
    /// The command may have been applied.
    Unknown(String),
}

/// Proposes changes of the metadata to the controller, from any node.
#[derive(Clone)]
pub struct Metadata {
    base: Arc<Base>,
    access: Access,
    /// The ids that are left of this node's block.
    producer_ids: Arc<tokio::sync::Mutex<Range<i64>>>,
    image_size: Arc<Mutex<ImageSize>>,
}

impl Metadata {
    pub(crate) fn new(base: Arc<Base>, access: Access) -> Self {
        Self { base, access, producer_ids: Arc::default(), image_size: Arc::default() }
    }

    /// Runs a command on the controller's leader and waits until this node's image has it. An idempotent command is
    /// retried if its outcome is lost.
    ///
    /// # Errors
    /// No leader within the deadline, or the outcome is unknown. A rejection is in the reply.
    pub fn control(&self, command: Permit<Run, Command>) -> BoxFuture<'_, Result<controller::Reply, Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + DEADLINE;
            let mut command = command.into_inner().in_its_form();
            if let Command::CreateTopics(create) = &mut command {
                self.make_three_of_two(create);
            }
            // The leader may be of an older build, whose gate cannot decode the command. The level never falls.
            if let Err(rejection) = self.require(command.level()).await {
                let outcome = command.refused(&rejection.to_string());
                return Ok(controller::Reply { version: self.base.image().version, outcome });
            }
            let encoded = storage::codec::encode(&command);
            let image = self.base.image();
            loop {
                let attempt = timeout_at(deadline, self.attempt_at_leader(&command, encoded.clone())).await;
                match attempt.map_err(|_| Error::Timeout)? {
                    Ok(reply) => {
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
                if Instant::now() + RETRY >= deadline {
                    return Err(Error::Timeout);
                }
                sleep(RETRY).await;
            }
        })
    }

    async fn attempt(&self, leader: NodeId, command: &Command, encoded: Bytes) -> Result<controller::Reply, Attempt> {
        if leader == self.base.node_id() {
            return self.propose(encoded).await;
        }
        if let Some(rejection) = self.too_early(command, &self.base.image(), std::iter::once(leader)) {
            return Ok(rejection);
        }
        match self.base.peers.control(leader, encoded).await {
            Ok(reply) => storage::codec::decode(&reply, REPLY_BYTES_MAX).map_err(|e| Attempt::Unknown(e.to_string())),
            Err(Failure::Refused(RemoteError::NotController) | Failure::Unreachable(_)) => Err(Attempt::Again),
            Err(Failure::Refused(rejection)) => Err(Attempt::Unknown(rejection.to_string())),
            Err(Failure::Broken(why)) => Err(Attempt::Unknown(why)),
        }
    }

    /// Runs a forwarded command on the leader. Returns the encoded reply.
    ///
    /// # Errors
    /// Not the leader (then nothing was done), or the outcome is unknown.
    pub async fn serve_control(&self, encoded: Bytes) -> Result<Bytes, RemoteError> {
        match self.propose(encoded).await {
            Ok(reply) => Ok(storage::codec::encode(&reply)),
            Err(Attempt::Again) => Err(RemoteError::NotController),
            Err(Attempt::Unknown(why)) => Err(RemoteError::Failed(why)),
        }
    }

    async fn propose(&self, encoded: Bytes) -> Result<controller::Reply, Attempt> {
        let group = self.base.router.controller().ok_or(Attempt::Again)?;
        let command = storage::codec::decode::<Command>(&encoded, limits::ENTRY_BYTES_MAX);
        let command = command.map_err(|error| Attempt::Unknown(error.to_string()))?;
        let image = group.image().unwrap_or_default();
        if let Some(rejection) = self.too_early(&command, &image, image.nodes.keys().copied()) {
            return Ok(rejection);
        }
        let command = placement::avoid_failed_nodes(command.on(self.terms(&image)), &image, &self.base.router);
        let growth = match self.admit(&command, encoded.len(), &image, group.status_now().term) {
            Ok(growth) => growth,
            Err(outcome) => return Ok(controller::Reply { version: image.version, outcome }),
        };
        let body = storage::codec::encode(&command);
        let payload = Payload::command(Tag::Controller, self.base.clock.wall_ms(), body);
        let (proposing, image_size) = (group.propose(vec![payload]), self.image_size.clone());
        // The growth counts until the command is decided, even if the caller stops waiting.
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
            // The sender has checked the level, so this node is about to learn of it.
            Some(Err(ProposeError::Level(_))) => Err(Attempt::Again),
            Some(Err(error)) => Err(Attempt::Unknown(error.to_string())),
            None => Err(Attempt::Unknown(format!("Raft group {} returned no result", GroupId::CONTROLLER))),
        }
    }

    /// Admits a command if the image has room for it. Returns the most bytes that it can add, or the rejection.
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

    /// What this node, as the controller's leader, adds to a command that places replicas.
    pub fn terms(&self, image: &Image) -> Terms {
        let dead = image.nodes.keys().copied().filter(|node| self.base.router.is_given_up(*node)).collect();
        let replicas_per_node_max = u32::try_from(self.base.config.limits.partitions_max).unwrap_or(u32::MAX);
        Terms { dead, replicas_per_node_max }
    }

    /// Waits briefly until the image of every live node has `version`, because the client that made a change may
    /// tell a client of any other node about it.
    pub async fn spread(&self, version: u64) {
        let _known = self.base.call_all(AwaitImage { version }).await;
    }

    /// Makes one attempt at the controller's current leader. The attempt ends early if another node takes over.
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
    /// A fresh producer id with epoch 0.
    ///
    /// # Errors
    /// The controller cannot be reached for a new block.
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

/// Whether a repeat of the command changes nothing more, and gets the same reply. `image` is from before the command.
fn may_repeat(command: &Command, image: &Image) -> bool {
    match command {
        // A retry could delete an object that was declared again in the meantime. A queue that is declared again on an
        // existing topic even has the same topic id.
        Command::Topology(command) => match &command.change {
            TopologyChange::DeleteQueue { topic, .. } => {
                topic.is_some_and(|topic| image.queue_of_topic(topic).is_none_or(|queue| queue.made_topic))
            }
            TopologyChange::DeleteExchange { .. } | TopologyChange::DropPolicy { .. } | TopologyChange::DropVhost => {
                false
            }
            _ => true,
        },
        // A retry would add the new moves twice.
        Command::Operate(Operate::Progress(progress)) => progress.more.is_empty(),
        // A retry would find no reassignment to cancel, or cancel a later one.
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
