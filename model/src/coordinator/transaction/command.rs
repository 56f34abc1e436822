//! The commands of Kafka's transactions, with their replies and rejections.
//! The names of fields and variants are stored (ADR 019).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::assign::TopicPartition;
use crate::coordinator::{Code, Commit};
use crate::transaction::{Begin, End, Outcome, ProducerEpoch};

/// The highest epoch that a client gets. The one above it is left for the marker that fences this client.
pub const EPOCH_MAX: i16 = i16::MAX - 1;

/// `CommitOffsets` and `Marker` go to the shard of a group, and the others to the shard of the transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionCommand {
    /// Changes one transactional id. The reply is `Reply::Transaction`.
    Change {
        id: String,
        /// The number of a transaction whose markers are all applied. It is completed first, even if `change` is
        /// rejected.
        completed: Option<u64>,
        change: TransactionChange,
    },
    /// Completes transactions, by id and number, whose markers are all applied. The reply is `Reply::Done`.
    Complete(Vec<(String, u64)>),
    /// Forgets the ids that have no unfinished transaction and were unused for so long. The reply is `Reply::Done`.
    ExpireIds { expiration_ms: i64 },
    /// Kafka's TxnOffsetCommit. The reply is `Reply::Pending`.
    CommitOffsets(PendingCommit),
    /// Commits or drops a transaction's pending offsets in all groups of the shard. The reply is `Reply::Done`.
    Marker(Marker),
    /// Forgets each id that has no unfinished transaction and still has the given `Transaction::updated_ms`. The reply
    /// is `Reply::Done`. Storage level 6.
    EvictIds(Vec<(String, i64)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionChange {
    /// Kafka's InitProducerId. It aborts an open transaction, and is then rejected with `ConcurrentTransactions`.
    Init(InitProducer),
    /// Kafka's AddPartitionsToTxn and AddOffsetsToTxn. The first one opens the transaction.
    Add { producer: ProducerEpoch, participants: Participants },
    /// Kafka's EndTxn.
    End(EndTransaction),
    /// The transaction has timed out, or an operator aborts it. The producer's epoch rises.
    Abort { number: u64 },
    /// Like `Add`, but also opens a transaction while the one before it is decided and not complete. Storage level 6.
    AddOverlapping { producer: ProducerEpoch, participants: Participants },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitProducer {
    /// The pair that the client has, if it wants the next one (KIP-360).
    pub producer: Option<ProducerEpoch>,
    pub timeout_ms: i32,
    /// `transaction.max.timeout.ms` on the proposer's node.
    pub timeout_max_ms: i32,
    /// An unused producer id, for a new or restored transactional id and for one whose epochs have run out.
    pub fresh_id: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndTransaction {
    pub producer: ProducerEpoch,
    pub outcome: Outcome,
    /// Whether the client takes a new epoch from the reply: EndTxn from version 5 (KIP-890).
    pub raises_epoch: bool,
    /// The id's `Transaction::number` when the request was admitted, so that a late end spares the next transaction.
    /// `None` ends whichever is open.
    pub number: Option<u64>,
    /// An unused producer id, if [`EndTransaction::needs_fresh_id`].
    pub fresh_id: Option<i64>,
}

impl EndTransaction {
    /// Whether the client's epochs run out with this end.
    pub fn needs_fresh_id(&self) -> bool {
        self.raises_epoch && self.producer.epoch == EPOCH_MAX
    }
}

/// The partitions and groups that get a transaction's markers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participants {
    pub partitions: BTreeSet<TopicPartition>,
    pub groups: BTreeSet<String>,
}

impl Participants {
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.groups.is_empty()
    }

    pub fn includes(&self, other: &Self) -> bool {
        other.partitions.is_subset(&self.partitions) && other.groups.is_subset(&self.groups)
    }

    pub fn extend(&mut self, other: Self) {
        self.partitions.extend(other.partitions);
        self.groups.extend(other.groups);
    }
}

/// Offsets that count once their transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingCommit {
    pub producer: ProducerEpoch,
    /// From the transaction's coordinator, which has verified or added the group.
    pub begin: Begin,
    pub commit: Commit,
}

/// A decision, as each participant gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The pair that wrote the transaction.
    pub producer: ProducerEpoch,
    pub end: End,
}

/// A transactional id after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// The pair that the client goes on with.
    pub producer: ProducerEpoch,
    /// Of the id's latest transaction.
    pub number: u64,
}

/// Why a request of a transaction is rejected. Variants are only ever added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransactionCode {
    #[error("a transactional id or group id must be 1 to 1024 bytes long")]
    InvalidId,
    #[error("the transaction's timeout must be positive, and at most transaction.max.timeout.ms")]
    InvalidTimeout,
    #[error("the transactional id is unknown or has another producer id: initialize the producer again")]
    InvalidProducerIdMapping,
    #[error(
        "the producer is fenced: another producer uses the same transactional id, or the coordinator aborted the \
         transaction"
    )]
    ProducerFenced,
    #[error("the producer epoch in the request is stale")]
    InvalidProducerEpoch,
    #[error("the transaction is not open, ended with a different result, or does not include the partition or group")]
    InvalidTxnState,
    #[error("the producer's previous transaction is still completing: try again")]
    ConcurrentTransactions,
    #[error("the limit of transactional ids per coordinator or of partitions per transaction is reached")]
    Full,
    #[error(transparent)]
    Group(#[from] Code),
}

impl TransactionCode {
    /// The number on Kafka's wire, in the newest version of a request to a coordinator.
    pub const fn kafka(self) -> i16 {
        match self {
            Self::InvalidId => 42,
            // POLICY_VIOLATION, at which clients give up.
            Self::Full => 44,
            Self::InvalidProducerEpoch => 47,
            Self::InvalidTxnState => 48,
            Self::InvalidProducerIdMapping => 49,
            Self::InvalidTimeout => 50,
            Self::ConcurrentTransactions => 51,
            Self::ProducerFenced => 90,
            Self::Group(code) => code.kafka(),
        }
    }
}
