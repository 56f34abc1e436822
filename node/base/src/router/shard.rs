//! The request queue of a coordinator shard's actor, and the types of its requests and responses.
//! Bounded by `REQUESTS_MAX`; the listener's budget bounds the bytes.
//! Reads bypass the queue and use the replicated machine directly.
use std::sync::Arc;

use model::assign::Assignor;
use model::coordinator::transaction::{Changed, PendingCommit, TransactionChange, TransactionCode};
use model::coordinator::{Beat, Beaten, Code, Command, GrowthRejection, Join, Reply, Share, Sync, Who};
use model::level::LevelTooLow;
use model::limits::GROUP_ID_BYTES_MAX;
use tokio::sync::{mpsc, oneshot};

/// How many requests may wait for the actor.
const REQUESTS_MAX: usize = 4096;

/// Why a group's request is not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    /// Another node coordinates the group. If this node was deposed meanwhile, the request may have been applied.
    #[error("this node does not coordinate the group")]
    NotCoordinator,
    /// This node has just become the coordinator and learns what was committed.
    #[error("the coordinator is loading")]
    Loading,
    /// No node can coordinate the group at the moment.
    #[error("the coordinator is not available")]
    Unavailable,
    /// The member must join again with this id (KIP-394).
    #[error("a member id is required")]
    MemberIdRequired(String),
    /// The regular expression is invalid; the text says why.
    #[error("{0}")]
    BadPattern(String),
    #[error(transparent)]
    LongId(#[from] LongId),
    /// A limit of the cluster prevents the creation of the shards; the text names the limit.
    #[error("cannot create the internal topic of the group coordinators: {0}")]
    NoRoomForShards(String),
    /// The cluster's storage level does not allow the request.
    #[error(transparent)]
    Level(LevelTooLow),
    /// The group rejects the request.
    #[error(transparent)]
    Refused(#[from] Code),
    /// The coordinator of a transactional id rejects the request.
    #[error(transparent)]
    Transaction(#[from] TransactionCode),
}

/// The id that is too long. The limit applies only to new groups and members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LongId {
    #[error("the group id is longer than {GROUP_ID_BYTES_MAX} bytes")]
    Group,
    #[error("the member id or group.instance.id is longer than {GROUP_ID_BYTES_MAX} bytes")]
    Member,
}

impl From<GrowthRejection> for CoordinatorError {
    fn from(rejection: GrowthRejection) -> Self {
        match rejection {
            GrowthRejection::Full(code) => CoordinatorError::Refused(code),
            GrowthRejection::GroupId => LongId::Group.into(),
            GrowthRejection::MemberId => LongId::Member.into(),
            GrowthRejection::Transaction(code) => CoordinatorError::Transaction(code),
        }
    }
}

pub type ReplySender<T> = oneshot::Sender<Result<T, CoordinatorError>>;

/// A JoinGroup request.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// The member id is empty on a first join. The actor sets `is_new`.
    pub join: Join,
    /// Whether a new member without an instance id first receives its member id, and must join again with it.
    pub comes_again: bool,
}

/// A ConsumerGroupHeartbeat or ShareGroupHeartbeat request. The actor resolves its subscription to topics.
#[derive(Clone)]
pub struct GroupHeartbeat {
    /// The heartbeat without subscription and topics. A joining member without an id gets one.
    pub beat: Beat,
    /// Topic names; `None`: as before.
    pub names: Option<Vec<String>>,
    /// A regular expression of topic names; empty: none any more; `None`: as before.
    pub pattern: Option<String>,
    /// How the group should assign; `None`: as before.
    pub assignor: Option<Assignor>,
    /// Limits the topics that the member's pattern matches. `None` in a share group, which has no patterns.
    pub access: Option<TopicAccess>,
}

/// The permissions of the connection on which a member sends its heartbeats.
#[derive(Clone)]
pub struct TopicAccess {
    /// The number of the connection on this node.
    pub connection: u64,
    /// Whether the current rules allow the connection's user to describe the topic with this name.
    pub may_describe: Arc<dyn Fn(&str) -> bool + Send + std::marker::Sync>,
}

/// A change of a transactional id.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    pub id: String,
    /// The actor sets the number of an end.
    pub change: TransactionChange,
    /// The producer's connection to this node. `None` for the request of a node or an operator.
    pub connection: Option<u64>,
}

/// A JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResult {
    pub generation: i32,
    /// Such as `consumer`.
    pub protocol_type: Option<String>,
    /// The protocol that was chosen.
    pub protocol: Option<String>,
    /// The id of the member that computes the assignment.
    pub leader: String,
    /// The leader need not assign (KIP-814).
    pub skip_assignment: bool,
    pub member: String,
    /// Only for the leader: the id, instance id and metadata of every member.
    pub members: Vec<(String, Option<String>, Vec<u8>)>,
}

/// A SyncGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncResult {
    /// Such as `consumer`.
    pub protocol_type: Option<String>,
    /// The protocol that was chosen.
    pub protocol: Option<String>,
    /// The member's assignment.
    pub share: Share,
}

pub enum GroupRequest {
    /// JoinGroup: answered when the generation is made.
    Join(JoinRequest, ReplySender<JoinResult>),
    /// SyncGroup: answered when the leader has assigned.
    Sync(Sync, ReplySender<SyncResult>),
    /// Heartbeat: answered at once.
    Heartbeat(Who, ReplySender<()>),
    /// ConsumerGroupHeartbeat: answered with the member's id after the commit, or at once if it changes nothing.
    Beat(GroupHeartbeat, ReplySender<(String, Beaten)>),
    /// ShareGroupHeartbeat: answered like `Beat`.
    ShareBeat(GroupHeartbeat, ReplySender<(String, Beaten)>),
    /// Anything that is answered as soon as it is committed.
    Run(Command, ReplySender<Reply>),
    /// Answered when it is committed. It first waits a moment for the markers of the id's last transaction.
    Transaction(TransactionRequest, ReplySender<Changed>),
    /// TxnOffsetCommit. `connection` is set in the older protocol, where the request may be a late one.
    CommitOffsets { pending: PendingCommit, connection: Option<u64>, reply_to: ReplySender<Reply> },
}

/// Sends requests to a shard's actor; cheap to clone.
#[derive(Clone)]
pub struct ShardHandle(mpsc::Sender<GroupRequest>);

impl ShardHandle {
    /// Returns the handle and the actor's end of the queue.
    pub fn new() -> (Self, mpsc::Receiver<GroupRequest>) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        (Self(sender), requests)
    }

    /// Queues a request and waits for its response.
    ///
    /// # Errors
    /// The actor's rejection, or `Unavailable` if the queue is full or the actor is gone.
    pub async fn request<T>(
        &self,
        request: impl FnOnce(ReplySender<T>) -> GroupRequest,
    ) -> Result<T, CoordinatorError> {
        let (reply_to, answer) = oneshot::channel();
        self.0.try_send(request(reply_to)).map_err(|_| CoordinatorError::Unavailable)?;
        answer.await.unwrap_or(Err(CoordinatorError::Unavailable))
    }
}
