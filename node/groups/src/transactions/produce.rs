//! Produce in a transaction. A batch whose transaction is open in its partition is appended at once. Any other waits
//! for the coordinator's word, with only its producer's later batches for that partition behind it.
//! Invariants: those batches reach the log in the order of the calls; each list of them has one task that empties it.
use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, join_all};
use model::coordinator::transaction::{Participants, TransactionCode};
use model::machine::{AppendError, TransactionRejection};
use model::record::BatchFacts;
use model::transaction::{Begin, End, Outcome, ProducerEpoch, digest};
use node_base::memory::{Account, Charge, Holder, Share};
use node_cluster::access::{Permit, TransactionalId, Write};
use node_cluster::log::{AppendRequest, AppendResult, Log, SequenceGaps};
use node_cluster::{Error, PartitionRef};
use node_peer::rpc::transactions::{ITEMS_PER_REQUEST, Verification};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::abandoned::{ProduceConnection, reject_reused_sequence};
use super::{TransactionError, check_length, topic_partition};
use crate::{CoordinatorError, Groups};

/// Waiting batches use only this fraction of the memory for appends, so that a lost coordinator stops no other
/// producer.
const BUDGET_PART: usize = 5;
/// What a waiting batch costs beyond its bytes.
const WAITING_BYTES: usize = 512;
/// The table of connections is emptied at this size. Each active producer enters it again with its next batch.
const CONNECTIONS_MAX: usize = 50_000;

type Appending = BoxFuture<'static, Result<AppendResult, TransactionError>>;

/// Appends the batches of transactions, and holds those that wait for a coordinator.
pub(crate) struct Unverified {
    log: Log,
    lists: Mutex<Lists>,
    account: Account,
}

impl Unverified {
    pub(crate) fn new(log: Log) -> Self {
        let account = log.memory.account(Share::Appends, Holder::Task("transaction verification"));
        Self { log, lists: Mutex::default(), account }
    }

    fn admit(&self, bytes: usize) -> Option<Charge> {
        let has_room = self.account.held() < self.account.capacity() / BUDGET_PART;
        has_room.then(|| self.account.charge(bytes))
    }

    /// The `Begin` of the writer's transaction, if that is open in the partition.
    fn open_for(&self, partition: PartitionRef, writer: Writer) -> Option<Begin> {
        let local = self.log.led_partition(partition, None).ok().filter(|local| local.raft().knows_end())?;
        let open = local.raft().partition(|log| log.transactions().open_of(writer.producer.id)).flatten()?;
        (open.producer == writer.producer && open.begin.digest == writer.digest).then_some(open.begin)
    }

    fn append_in_transaction(&self, request: AppendRequest, begin: Begin) -> Result<Appending, TransactionError> {
        let appending = self.log.try_append(AppendRequest { begin: Some(begin), ..request })?;
        Ok(Box::pin(appending.map(|appended| match appended {
            // `begin` was out of date. The coordinator judges the client's next try.
            Err(Error::Rejected(AppendError::Transaction(TransactionRejection::NotOpen))) => {
                Err(TransactionError::Unverified)
            }
            other => other.map_err(TransactionError::Log),
        })))
    }

    /// Appends or rejects the batches that wait. None overtakes a batch that its client has to send again.
    fn release_batches(&self, partition: PartitionRef, writer: Writer, mut verdict: Result<Begin, TransactionError>) {
        // The lock is held to the end, or a new batch could reach the log before these.
        let mut lists = self.lists.lock();
        let key = (partition, writer);
        let gaps = SequenceGaps::of(&self.log, partition);
        for Waiting { request, facts, is_v2, reply_to, .. } in lists.waiting.remove(&key).unwrap_or_default() {
            if is_v2 && facts.base_sequence != 0 && verdict.is_ok() && gaps.may_be_missed(&facts) {
                require_sequence_zero(&self.log, partition, writer.producer);
            }
            let appending = verdict.clone().and_then(|begin| self.append_in_transaction(request, begin));
            match &appending {
                // The later batches may have come after the coordinator's rejection, and belong to a new transaction.
                Err(TransactionError::Refused(TransactionCode::InvalidTxnState)) => {
                    verdict = Err(TransactionError::Unverified);
                }
                // A final rejection leaves no gap: the client gives up the transaction.
                Err(TransactionError::Refused(code)) if *code != TransactionCode::ConcurrentTransactions => {}
                Err(error) => verdict = Err(error.clone()),
                Ok(_) => {}
            }
            let _gone = reply_to.send(appending);
        }
    }
}

#[derive(Default)]
struct Lists {
    /// The batches that wait for a coordinator, oldest first.
    waiting: BTreeMap<(PartitionRef, Writer), Vec<Waiting>>,
    /// Only for producers of the older protocol.
    connections: BTreeMap<(PartitionRef, Writer), ProduceConnection>,
}

impl Lists {
    fn connection(&mut self, key: (PartitionRef, Writer)) -> &mut ProduceConnection {
        if self.connections.len() >= CONNECTIONS_MAX {
            self.connections.clear();
        }
        self.connections.entry(key).or_default()
    }
}

/// A producer with the digest of the id that it names. A verification holds for no other pair.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Writer {
    producer: ProducerEpoch,
    digest: u128,
}

struct Waiting {
    request: AppendRequest,
    facts: BatchFacts,
    is_v2: bool,
    reply_to: oneshot::Sender<Result<Appending, TransactionError>>,
    _admission: Charge,
}

/// The batches of one Produce request that names a transactional id. Dropping it asks the coordinator, once for all
/// partitions that need it; so drop it before awaiting the futures.
pub struct TransactionalProduce {
    groups: Groups,
    id: String,
    digest: u128,
    connection: u64,
    is_v2: bool,
    /// Of the first transactional batch.
    producer: Option<ProducerEpoch>,
    /// The partitions for which this request has begun a list of waiting batches.
    unverified: Vec<PartitionRef>,
}

impl Groups {
    /// The entry for a Produce with a transactional id. With `is_v2` a batch adds its partition to the transaction.
    /// `connection` is the number of the client's connection, which is higher for a newer one.
    pub fn transactional_produce(
        &self,
        id: Permit<Write, TransactionalId<'_>>,
        connection: u64,
        is_v2: bool,
    ) -> Result<TransactionalProduce, TransactionError> {
        check_length(id.0)?;
        Ok(TransactionalProduce {
            groups: self.clone(),
            id: id.0.to_owned(),
            digest: digest(id.0),
            connection,
            is_v2,
            producer: None,
            unverified: Vec::new(),
        })
    }
}

impl TransactionalProduce {
    /// As `Log::try_append`, for what `Log::admit` has admitted. A batch that is not transactional passes through.
    pub fn try_append(&mut self, request: AppendRequest) -> Result<Appending, TransactionError> {
        let groups = &self.groups;
        let facts = request.batches.first().and_then(|batch| BatchFacts::read(batch).ok());
        let Some(facts) = facts.filter(BatchFacts::is_transactional) else {
            let appending = groups.0.log.try_append(request)?;
            return Ok(appending.map(|appended| appended.map_err(TransactionError::Log)).boxed());
        };
        let producer = ProducerEpoch { id: facts.producer_id, epoch: facts.producer_epoch };
        if *self.producer.get_or_insert(producer) != producer {
            return Err(TransactionCode::InvalidProducerIdMapping.into());
        }

        let writer = Writer { producer, digest: self.digest };
        let partition = request.partition;
        // Each transaction of the newer protocol has its own epoch, which fences abandoned batches.
        if self.is_v2 {
            return self.append_when_verified(request, writer, facts);
        }
        let sequence = facts.base_sequence;
        if !groups.0.unverified.lists.lock().connection((partition, writer)).admit(self.connection, sequence) {
            return Err(TransactionError::Coordinator(CoordinatorError::Loading));
        }

        let log = groups.0.log.clone();
        let batch = request.batches[0].clone();
        let appending = self.append_when_verified(request, writer, facts)?;
        Ok(Box::pin(async move {
            let outcome = appending.await;
            reject_reused_sequence(&log, partition, batch, outcome).await
        }))
    }

    fn append_when_verified(
        &mut self,
        request: AppendRequest,
        writer: Writer,
        facts: BatchFacts,
    ) -> Result<Appending, TransactionError> {
        let unverified = &self.groups.0.unverified;
        let partition = request.partition;
        let open = unverified.open_for(partition, writer);
        let key = (partition, writer);
        let mut lists = unverified.lists.lock();
        if let Some(begin) = open.filter(|_| !lists.waiting.contains_key(&key)) {
            drop(lists);
            return unverified.append_in_transaction(request, begin);
        }

        let bytes = WAITING_BYTES + request.batches.iter().map(Bytes::len).sum::<usize>();
        let admission = unverified.admit(bytes).ok_or(Error::Busy)?;
        let list = lists.waiting.entry(key).or_default();
        if list.is_empty() {
            self.unverified.push(partition);
        }
        let (reply_to, released) = oneshot::channel();
        let request_timeout = request.timeout;
        list.push(Waiting { request, facts, is_v2: self.is_v2, reply_to, _admission: admission });

        let appending = async move { released.await.unwrap_or(Err(TransactionError::Unverified))?.await };
        Ok(timeout(request_timeout, appending).map(|in_time| in_time.unwrap_or(Err(Error::Timeout.into()))).boxed())
    }
}

impl Drop for TransactionalProduce {
    fn drop(&mut self) {
        let Some(producer) = self.producer.filter(|_| !self.unverified.is_empty()) else { return };
        let groups = self.groups.clone();
        let id = std::mem::take(&mut self.id);
        let partitions = std::mem::take(&mut self.unverified);
        let writer = Writer { producer, digest: self.digest };
        let adds = self.is_v2;

        tokio::spawn(self.groups.tasks.finite("transaction verification", async move {
            let mut peer_requests = Vec::new();
            for some in partitions.chunks(ITEMS_PER_REQUEST) {
                let participants = Participants {
                    partitions: some.iter().copied().map(topic_partition).collect(),
                    ..Participants::default()
                };
                let verification = Verification { id: id.clone(), producer, participants, adds };
                peer_requests.push(verify_batches(&groups, verification, writer, some));
            }
            join_all(peer_requests).await;
        }));
    }
}

/// Makes a partition reject the producer's batches until sequence number 0 arrives, with which each transaction of the
/// newer protocol begins (KAFKA-18202). Only apply can tell, because that batch may be on its way into the log.
///
/// No transaction has the number 0, so this marker ends nothing and takes no offset. It only records the epoch.
fn require_sequence_zero(log: &Log, partition: PartitionRef, producer: ProducerEpoch) {
    let end = End { number: 0, outcome: Outcome::Abort, next_epoch: producer.epoch };
    // The call enqueues the marker ahead of the batch, whose own outcome reports a failure of the partition.
    drop(log.end_transaction(partition, producer, end, 0));
}

async fn verify_batches(groups: &Groups, verification: Verification, writer: Writer, partitions: &[PartitionRef]) {
    let verdict = groups.verify(verification).await;
    for partition in partitions {
        groups.0.unverified.release_batches(*partition, writer, verdict.clone());
    }
}
