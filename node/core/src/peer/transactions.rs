//! What nodes ask and tell each other about Kafka's transactions. Plain data, encoded with field names.
use model::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// A transactional id and its latest transaction, as the coordinator sees them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TransactionReport {
    /// The transactional id.
    pub id: String,
    /// `Empty`, `Ongoing`, `PrepareCommit`, `PrepareAbort`, `CompleteCommit` or `CompleteAbort`, as Kafka names them.
    pub state: String,
    /// The node that coordinates the id.
    #[schema(value_type = u32)]
    pub coordinator: NodeId,
    /// The id that the producer writes into its batches.
    pub producer_id: i64,
    /// The producer's epoch, which fences all lower ones.
    pub producer_epoch: i16,
    /// A transaction that is open for this long is aborted.
    pub timeout_ms: i32,
    /// When the transaction began, in ms since 1970. Null unless it is open or ending.
    pub started_ms: Option<i64>,
    /// How long ago the transaction began. Null unless it is open or ending.
    pub age_ms: Option<i64>,
    /// The partitions in the transaction. Those of a topic that is deleted, or that you may not see, are left out.
    pub partitions: Vec<TransactionPartition>,
    /// The consumer groups whose offsets the transaction commits.
    pub groups: Vec<String>,
}

/// A partition in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TransactionPartition {
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: i32,
}

/// Which transactional ids of a shard to report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionFilter {
    All,
    /// Those whose transaction is open or ending.
    Unfinished,
    Id(String),
}

/// A partition with open transactions, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionTransactions {
    pub log: GroupId,
    pub topic: String,
    pub partition: i32,
    /// The first offset of the oldest open transaction.
    pub last_stable_offset: i64,
    pub high_watermark: i64,
    /// How many transactions are open.
    pub open: usize,
    /// The transaction that holds readers up.
    pub oldest: TransactionKey,
    /// How long ago the oldest transaction wrote its first batch here.
    pub oldest_age_ms: i64,
}

/// A transaction, as a participant knows it. Only the coordinator knows its transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionKey {
    /// The coordinator: a partition of `__consumer_offsets`.
    pub shard: i32,
    pub producer_id: i64,
    pub number: u64,
}
