//! Kafka's transactions (ADR 032): the entries for producers and tools.
use std::collections::BTreeMap;

use futures::future::BoxFuture;
use model::NodeId;
use model::assign::Spot;
use model::controller::Topic;
use model::coordinator::{Commit, Group};
use model::transaction::{Outcome, ProducerEpoch};

use super::{CoordinatorError, Groups};
use crate::access::{Caller, Describe, Forbidden, GroupName, Permit, Read, TransactionalId, Write};
use crate::base::{AskError, Gathered, PartitionRef};
use crate::log::{AppendRequest, AppendResult};
use crate::peer::transactions::{PartitionTransactions, TransactionFilter, TransactionKey, TransactionReport};

/// Why a producer's request is not carried out.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TransactionError {
    /// The coordinator refuses. `TransactionCode` is the shard's enum of Kafka's codes (47 to 51, 90 and so on), with
    /// `kafka() -> i16`. The door lowers 90 to 47 and raises 48 to 120 by the request's version.
    #[error(transparent)]
    Refused(#[from] TransactionCode),
    /// As for groups: `NotCoordinator` 16, `Loading` 14 (also the answer of the defence against a late request),
    /// `Unavailable` 15, `Refused` for a group's refusal of offsets. `Level` is 53, with its words.
    #[error(transparent)]
    Coordinator(#[from] CoordinatorError),
    /// The id is empty or too long: 42.
    #[error("a transactional id must have 1 to 1024 bytes")]
    InvalidId,
    /// Nothing was written, and the client sends it again: 19 in Produce, 15 in TxnOffsetCommit.
    #[error("the transaction's coordinator has not confirmed the write; send it again")]
    Unverified,
    /// Only of a produce.
    #[error(transparent)]
    Log(#[from] crate::base::Error),
}

/// A producer's request in a transaction.
pub struct ProducerCall<'a> {
    pub id: Permit<Write, TransactionalId<'a>>,
    pub producer: ProducerEpoch,
    /// `RegisteredConnection::id` of the client's connection, or any other number that is unique on this node.
    pub connection: u64,
    /// Whether the request's version is one of KIP-890's second part: EndTxn and TxnOffsetCommit from 5.
    pub is_v2: bool,
}

/// An InitProducerId with a transactional id.
pub struct InitProducer<'a> {
    pub id: Permit<Write, TransactionalId<'a>>,
    pub timeout_ms: i32,
    /// What the producer has had so far (KIP-360).
    pub current: Option<ProducerEpoch>,
    /// As in [`ProducerCall`].
    pub connection: u64,
}

/// Why an operator's abort is not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAborted {
    #[error("there is no such transactional id")]
    UnknownId,
    #[error("no transaction is open")]
    NotOpen,
    #[error("the transaction is committed already, and its markers are on their way")]
    Committed,
    #[error("the open transaction has another producer epoch")]
    OtherEpoch,
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// Only by partition.
    #[error("this node does not lead the partition")]
    NotLeader,
    #[error("the transaction's coordinator does not answer: {0}")]
    Coordinator(#[from] AskError),
}

/// The batches of one Produce request that names a transactional id. Dropping it asks the coordinator, once for all
/// partitions that need it; so drop it before awaiting the futures.
pub struct TransactionalProduce;

impl TransactionalProduce {
    /// As `Log::try_append`, for what `Log::admit` has admitted. A batch that is not transactional passes through.
    pub fn try_append(
        &mut self,
        request: AppendRequest,
    ) -> Result<BoxFuture<'static, Result<AppendResult, TransactionError>>, TransactionError> {
        unimplemented!()
    }
}

impl Groups {
    /// FindCoordinator.
    pub async fn transaction_coordinator(
        &self,
        id: Permit<Describe, TransactionalId<'_>>,
    ) -> Result<NodeId, TransactionError> {
        unimplemented!()
    }

    /// InitProducerId.
    pub async fn init_producer(&self, init: InitProducer<'_>) -> Result<ProducerEpoch, TransactionError> {
        unimplemented!()
    }

    /// AddPartitionsToTxn: all or none. The door answers for unknown and forbidden partitions, and for those of a topic
    /// that `Image::check_transactional` refuses, and then does not call this.
    pub async fn add_partitions(
        &self,
        call: ProducerCall<'_>,
        partitions: Vec<Permit<Write, PartitionRef>>,
    ) -> Result<(), TransactionError> {
        unimplemented!()
    }

    /// AddOffsetsToTxn.
    pub async fn add_group(
        &self,
        call: ProducerCall<'_>,
        group: Permit<Read, GroupName<'_>>,
    ) -> Result<(), TransactionError> {
        unimplemented!()
    }

    /// EndTxn. Returns the producer's next id and epoch. An unknown outcome is `Loading` or `NotCoordinator`.
    pub async fn end_transaction(
        &self,
        call: ProducerCall<'_>,
        outcome: Outcome,
    ) -> Result<ProducerEpoch, TransactionError> {
        unimplemented!()
    }

    /// Produce. `is_v2`: from version 12 on, a batch adds its partition to the transaction.
    pub fn transactional_produce(
        &self,
        id: Permit<Write, TransactionalId<'_>>,
        is_v2: bool,
    ) -> Result<TransactionalProduce, TransactionError> {
        unimplemented!()
    }

    /// TxnOffsetCommit, on the group's coordinator. `Commit` is `Guarded`: the group and each topic.
    pub async fn commit_in_transaction(
        &self,
        call: ProducerCall<'_>,
        commit: Permit<Read, Commit>,
    ) -> Result<(), TransactionError> {
        unimplemented!()
    }

    /// OffsetFetch with `require_stable`: as `read_group`, with the partitions that have a pending offset.
    pub async fn read_group_with_pending<R>(
        &self,
        group: &str,
        read: impl FnOnce(Option<&Group>, &BTreeSet<Spot>) -> R,
    ) -> Result<R, CoordinatorError> {
        unimplemented!()
    }

    /// ListTransactions: the ids of the shards that this node leads, and that the caller may describe.
    pub async fn transactions_here(&self, caller: &Caller) -> Result<Vec<TransactionReport>, CoordinatorError> {
        unimplemented!()
    }

    /// DescribeTransactions, on the id's coordinator. `None`: there is no such id.
    pub async fn transaction_here(
        &self,
        caller: &Caller,
        id: Permit<Describe, TransactionalId<'_>>,
    ) -> Result<Option<TransactionReport>, CoordinatorError> {
        unimplemented!()
    }

    /// The ids of the whole cluster that the caller may describe, in order. `lacks` names the shards that are missing.
    pub async fn transactions(&self, caller: &Caller, filter: TransactionFilter) -> Gathered<TransactionReport> {
        unimplemented!()
    }

    /// One id, from any node. `None`: there is no such id.
    pub async fn transaction(
        &self,
        caller: &Caller,
        id: Permit<Describe, TransactionalId<'_>>,
    ) -> Result<Option<TransactionReport>, AskError> {
        unimplemented!()
    }

    /// Aborts the open transaction of an id from any node, and fences its producer. Returns the id as it was before.
    /// Needs Alter or ClusterAction on the cluster.
    pub async fn abort_transaction(
        &self,
        caller: &Caller,
        id: &str,
        dry_run: bool,
    ) -> Result<TransactionReport, NotAborted> {
        unimplemented!()
    }

    /// WriteTxnMarkers with an abort, on the partition's leader. Aborts the whole transaction, with the same rights.
    pub async fn abort_in_partition(
        &self,
        caller: &Caller,
        partition: PartitionRef,
        producer: ProducerEpoch,
    ) -> Result<(), NotAborted> {
        unimplemented!()
    }

    /// The partitions that this node leads and that have an open transaction. Reads memory, and asks nobody.
    pub fn open_transactions_here(&self) -> Vec<PartitionTransactions> {
        unimplemented!()
    }

    /// The same of every node that answers; of all partitions, or of one. Asks nobody while the cluster has no shards.
    pub async fn open_transactions(&self, only: Option<model::GroupId>) -> Gathered<PartitionTransactions> {
        unimplemented!()
    }

    /// The transactional ids of unfinished transactions. A key is missing if its coordinator does not answer or does
    /// not know it.
    pub async fn transactional_ids(&self, keys: Vec<TransactionKey>) -> BTreeMap<TransactionKey, String> {
        unimplemented!()
    }
}
