//! One instance of a transactional producer, on the wire. As real clients do, it repeats a request until it succeeds or
//! is rejected for good: after an error on the same connection, and after a timeout on a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use model::transaction::{Outcome, ProducerEpoch};
use tokio::time::sleep;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;
use wire::kafka::messages::add_partitions_to_txn::AddPartitionsToTxnTopic;
use wire::kafka::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use wire::kafka::messages::txn_offset_commit::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
use wire::kafka::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    OffsetFetchRequest, OffsetFetchResponse, ProduceRequest, RequestBody, TxnOffsetCommitRequest,
};
use wire::kafka::{ErrorCode, Str};

use crate::history::Partition;
use crate::history::transactions::RecordId;
use crate::plan::{COPIERS, NODES, ORDERS};
use crate::workload::client::Client;
use crate::workload::{SharedHistory, now, produce};

/// `transaction.timeout.ms`.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(3);
/// `request.timeout.ms`: short enough for a transaction to outlive a lost request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// `retry.backoff.ms`.
const RETRY_DELAY: Duration = Duration::from_millis(100);

const FIND_VERSION: i16 = 4;
const INIT_VERSION: i16 = 4;
const ADD_VERSION: i16 = 3;
const OFFSET_FETCH_VERSION: i16 = 8;
/// The types of FindCoordinator's keys.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;
const NO_PRODUCER: ProducerEpoch = ProducerEpoch { id: -1, epoch: -1 };
/// No transaction reaches this sequence number, so a batch that has it is out of order whenever it arrives.
const OVERTAKING_SEQUENCE: i32 = 1_000_000;

/// The values of `transaction.version`. In the second, writes add themselves and each end raises the epoch (KIP-890).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    V1,
    V2,
}

impl Protocol {
    fn produce_version(self) -> i16 {
        if self == Self::V1 { produce::PRODUCE_VERSION } else { 12 }
    }

    /// Of EndTxn and TxnOffsetCommit.
    fn commit_version(self) -> i16 {
        if self == Self::V1 { 3 } else { 5 }
    }
}

/// The node that a request goes to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Coordinator,
    GroupCoordinator,
    Leader(&'static str),
}

/// An error after which the transaction cannot go on.
pub struct Rejection {
    /// Whether an earlier copy of the request may have taken effect.
    pub is_of_retry: bool,
    code: Option<ErrorCode>,
}

/// What a producer puts into a record.
pub struct Content {
    pub key: Option<String>,
    pub value: String,
}

impl Content {
    pub fn encode(mut builder: BatchBuilder, contents: &[Self]) -> Bytes {
        for content in contents {
            builder.push(1, content.key.as_deref().map(str::as_bytes), Some(content.value.as_bytes()));
        }
        builder.build().expect("the batch has a record")
    }
}

/// A request that the network holds up, with the connection that its producer has given up.
pub struct Held<T> {
    client: Client,
    node: u32,
    version: i16,
    request: T,
}

impl<T: RequestBody> Held<T> {
    pub async fn arrive(&mut self) -> anyhow::Result<T::Response> {
        self.client.call_node(self.node, self.version, &self.request).await
    }

    /// Makes the held request the second copy on a new connection, whose first has arrived.
    pub async fn become_retry(&mut self) {
        self.client = new_client();
        let _any_answer = self.arrive().await;
    }
}

pub struct Session {
    /// The transactional id.
    pub id: Str,
    pub protocol: Protocol,
    history: SharedHistory,
    client: Client,
    nodes: BTreeMap<Target, u32>,
    producer: ProducerEpoch,
    /// The next sequence of each topic, in this epoch.
    sequences: BTreeMap<&'static str, i32>,
    /// The topics of the open transaction.
    added: BTreeSet<&'static str>,
    /// The topics in which the instance has abandoned a batch and reuses its sequence numbers, in this epoch.
    rewound: BTreeSet<&'static str>,
    /// Abandoned batches, each of which arrives just before the next batch for its topic.
    late_batches: BTreeMap<&'static str, Held<ProduceRequest>>,
}

impl Session {
    /// An instance that has yet to call [`Self::init`].
    pub fn new(id: String, protocol: Protocol, history: SharedHistory) -> Self {
        Self {
            id: id.into(),
            protocol,
            history,
            client: new_client(),
            nodes: BTreeMap::new(),
            producer: NO_PRODUCER,
            sequences: BTreeMap::new(),
            added: BTreeSet::new(),
            rewound: BTreeSet::new(),
            late_batches: BTreeMap::new(),
        }
    }

    /// Gets the next epoch (KIP-360), and begins anew if the instance is fenced.
    pub async fn init(&mut self) {
        loop {
            let request = InitProducerIdRequest {
                transactional_id: Some(self.id.clone()),
                transaction_timeout_ms: TRANSACTION_TIMEOUT.as_millis() as i32,
                producer_id: self.producer.id,
                producer_epoch: self.producer.epoch,
                ..Default::default()
            };
            match self.ask(Target::Coordinator, INIT_VERSION, &request, |response| response.error_code).await {
                Ok(response) => return self.go_on_as(response.producer_id, response.producer_epoch),
                Err(_) => self.producer = NO_PRODUCER,
            }
        }
    }

    fn go_on_as(&mut self, id: i64, epoch: i16) {
        self.producer = ProducerEpoch { id, epoch };
        self.sequences.clear();
        self.rewound.clear();
        self.added.clear();
    }

    pub async fn write(&mut self, batch: &[RecordId]) -> Result<(), Rejection> {
        let topic = self.add_partition(batch).await?;
        Box::pin(self.deliver_late_batch(topic)).await;
        if self.protocol == Protocol::V2 && self.producer.epoch == 0 && self.sequences.is_empty() {
            Box::pin(self.overtake_first_batch(topic)).await;
        }
        let contents = self.contents(batch);
        let base_offset = self.send(topic, &contents).await?;
        for (id, offset) in batch.iter().zip(base_offset..) {
            self.history.borrow_mut().groups.transactions.place(*id, offset);
        }
        Ok(())
    }

    /// Writes to the topic's first partition, which the first protocol must have added. Returns the first offset.
    pub async fn send(&mut self, topic: &'static str, contents: &[Content]) -> Result<i64, Rejection> {
        let request = self.produce_request(topic, contents);
        let version = self.protocol.produce_version();
        let response = self.ask(Target::Leader(topic), version, &request, |of| produce::outcome(of).0).await?;
        Ok(produce::outcome(&response).1)
    }

    /// As [`Self::write`], but the batch has yet to arrive. `None` if no leader is known.
    pub async fn hold_batch(&mut self, batch: &[RecordId]) -> Result<Option<Held<ProduceRequest>>, Rejection> {
        let topic = self.add_partition(batch).await?;
        let contents = self.contents(batch);
        let request = self.produce_request(topic, &contents);
        let version = self.protocol.produce_version();
        let node = self.find(Target::Leader(topic)).await.ok();
        Ok(node.map(|node| Held { client: new_client(), node, version, request }))
    }

    /// Sends a batch, ignores the response and takes back the sequence numbers. The transaction must then be aborted.
    pub async fn abandon_batch(&mut self, batch: &[RecordId], is_late: bool) -> Result<(), Rejection> {
        let topic = self.add_partition(batch).await?;
        let sequences = self.sequences.clone();
        let held = self.hold_batch(batch).await?;
        self.sequences = sequences;

        let Some(mut held) = held else { return Ok(()) };
        self.rewound.insert(topic);
        if is_late {
            self.late_batches.insert(topic, held);
        } else {
            let _ignored = Box::pin(held.arrive()).await;
        }
        Ok(())
    }

    async fn deliver_late_batch(&mut self, topic: &'static str) {
        let Some(mut held) = self.late_batches.remove(topic) else { return };
        if Box::pin(held.arrive()).await.is_ok_and(|response| produce::outcome(&response).0 == 0) {
            self.history.borrow_mut().count("abandoned batch joined a later transaction");
        }
    }

    /// Returns the topic of the batch.
    async fn add_partition(&mut self, batch: &[RecordId]) -> Result<&'static str, Rejection> {
        let topic = self.history.borrow().groups.transactions.record(batch[0]).topic;
        if self.protocol == Protocol::V1 && self.added.insert(topic) {
            let request = self.add_request(topic);
            self.ask(Target::Coordinator, ADD_VERSION, &request, |response| {
                response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })
            .await?;
        }
        Ok(topic)
    }

    fn add_request(&self, topic: &'static str) -> AddPartitionsToTxnRequest {
        let name = Str::from_static(topic);
        AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: self.producer.id,
            v3_and_below_producer_epoch: self.producer.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic { name, partitions: vec![0], ..Default::default() }],
            ..Default::default()
        }
    }

    /// Reconnects and, like librdkafka, aborts without retrying an AddPartitionsToTxn that was lost or rejected.
    pub async fn abort_after_failed_add(&mut self, is_lost: bool) -> Result<(), Rejection> {
        self.client = new_client();
        if !is_lost {
            let request = self.add_request(ORDERS);
            let _not_retried = Box::pin(self.call(Target::Coordinator, ADD_VERSION, &request)).await;
        }

        let aborted = self.end(Outcome::Abort).await;
        if aborted.as_ref().is_err_and(|rejection| rejection.code == Some(ErrorCode::InvalidTxnState)) {
            let words = format!("L13 TransactionsEnd: an abort of {} gets a fatal error", self.id.as_str());
            self.history.borrow_mut().violate(now(), words);
        }
        aborted
    }

    /// Sends an EndTxn with the older protocol, as Flink does after a recovery. Returns whether it succeeds.
    pub async fn end_as_recovered(&mut self, request: &EndTxnRequest) -> bool {
        let version = Protocol::V1.commit_version();
        self.ask(Target::Coordinator, version, request, |response| response.error_code).await.is_ok()
    }

    /// Sends a batch that has overtaken the producer's first batch for the topic.
    async fn overtake_first_batch(&mut self, topic: &'static str) {
        self.sequences.insert(topic, OVERTAKING_SEQUENCE);
        let request = self.produce_request(topic, &[Content { key: Some("early".to_owned()), value: String::new() }]);
        self.sequences.remove(topic);

        let version = self.protocol.produce_version();
        let response = Box::pin(self.call(Target::Leader(topic), version, &request)).await;
        if response.is_ok_and(|response| produce::outcome(&response).0 == 0) {
            let words = format!("S12 ProducedOnce: a batch of {} overtakes its first batch", self.id.as_str());
            self.history.borrow_mut().violate(now(), words);
        }
    }

    fn contents(&self, batch: &[RecordId]) -> Vec<Content> {
        let history = self.history.borrow();
        let transactions = &history.groups.transactions;
        batch.iter().map(|id| Content { key: transactions.key(*id), value: transactions.value(*id) }).collect()
    }

    fn produce_request(&mut self, topic: &'static str, contents: &[Content]) -> ProduceRequest {
        let ProducerEpoch { id, epoch } = self.producer;
        let sequence = self.sequences.entry(topic).or_default();
        let builder = BatchBuilder::new(Compression::None).producer(id, epoch, *sequence).transactional();
        *sequence += contents.len() as i32;

        let request = produce::request(Partition { topic, index: 0 }, Content::encode(builder, contents));
        ProduceRequest { transactional_id: Some(self.id.clone()), ..request }
    }

    /// Adds the copier's offset to the transaction. The copier is no member of its group.
    pub async fn send_offset(&mut self, committed_offset: i64) -> Result<(), Rejection> {
        let ProducerEpoch { id: producer_id, epoch: producer_epoch } = self.producer;
        if self.protocol == Protocol::V1 {
            let request = AddOffsetsToTxnRequest {
                transactional_id: self.id.clone(),
                group_id: Str::from_static(COPIERS),
                producer_id,
                producer_epoch,
                ..Default::default()
            };
            self.ask(Target::Coordinator, ADD_VERSION, &request, |response| response.error_code).await?;
        }

        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let topic = TxnOffsetCommitRequestTopic { name: Str::from_static(ORDERS), partitions, ..Default::default() };
        let request = TxnOffsetCommitRequest {
            transactional_id: self.id.clone(),
            group_id: Str::from_static(COPIERS),
            producer_id,
            producer_epoch,
            topics: vec![topic],
            ..Default::default()
        };
        let version = self.protocol.commit_version();
        self.ask(Target::GroupCoordinator, version, &request, |of| of.topics[0].partitions[0].error_code).await?;
        Ok(())
    }

    /// The copier's offset, once no transaction may still replace it (KIP-447).
    pub async fn committed_offset(&mut self) -> i64 {
        let name = Str::from_static(ORDERS);
        let topics = Some(vec![OffsetFetchRequestTopics { name, partition_indexes: vec![0], ..Default::default() }]);
        let group = OffsetFetchRequestGroup { group_id: Str::from_static(COPIERS), topics, ..Default::default() };
        let request = OffsetFetchRequest { groups: vec![group], require_stable: true, ..Default::default() };
        loop {
            if let Ok(response) = self.ask(Target::GroupCoordinator, OFFSET_FETCH_VERSION, &request, fetch_code).await {
                return response.groups[0].topics[0].partitions[0].committed_offset.max(0);
            }
        }
    }

    pub async fn end(&mut self, outcome: Outcome) -> Result<(), Rejection> {
        let request = self.end_request(outcome);
        let version = self.protocol.commit_version();
        let response = self.ask(Target::Coordinator, version, &request, |response| response.error_code).await?;
        match self.protocol {
            Protocol::V1 => self.added.clear(),
            Protocol::V2 => self.go_on_as(response.producer_id, response.producer_epoch),
        }
        Ok(())
    }

    /// Gives up the instance's connections, with an EndTxn that has yet to arrive. `None` if no coordinator is known.
    pub async fn hold_end(&mut self, outcome: Outcome) -> Option<Held<EndTxnRequest>> {
        let node = self.find(Target::Coordinator).await.ok()?;
        let client = mem::replace(&mut self.client, new_client());
        Some(Held { client, node, version: self.protocol.commit_version(), request: self.end_request(outcome) })
    }

    pub fn end_request(&self, outcome: Outcome) -> EndTxnRequest {
        EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            committed: outcome == Outcome::Commit,
            ..Default::default()
        }
    }

    async fn ask<T: RequestBody>(
        &mut self,
        target: Target,
        version: i16,
        request: &T,
        code: impl Fn(&T::Response) -> i16,
    ) -> Result<T::Response, Rejection> {
        use ErrorCode::{InvalidProducerEpoch, InvalidProducerIdMapping, InvalidTxnState, ProducerFenced};
        let is_rewound = matches!(target, Target::Leader(topic) if self.rewound.contains(topic));
        let mut is_of_retry = false;
        loop {
            let response = Box::pin(self.call(target, version, request)).await.ok();
            let code = response.as_ref().map(&code).and_then(ErrorCode::from_i16);
            match (code, response) {
                (Some(ErrorCode::None), Some(response)) => return Ok(response),
                (Some(InvalidProducerEpoch | InvalidProducerIdMapping | InvalidTxnState | ProducerFenced), _)
                | (Some(ErrorCode::TransactionAbortable), _) => return Err(Rejection { is_of_retry, code }),
                (Some(ErrorCode::UnknownProducerId), _) if is_rewound => {
                    self.history.borrow_mut().count("reused sequence rejected");
                    return Err(Rejection { is_of_retry, code });
                }
                // An instance has one batch in flight and skips no sequence number, so a retry must be acknowledged.
                (Some(ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId), _) => {
                    let words = format!("S12 ProducedOnce: a batch of {} is out of order", self.id.as_str());
                    self.history.borrow_mut().violate(now(), words);
                    return Err(Rejection { is_of_retry, code });
                }
                (Some(ErrorCode::UnstableOffsetCommit), _) => self.history.borrow_mut().count("offset found unstable"),
                (Some(ErrorCode::CoordinatorLoadInProgress | ErrorCode::ConcurrentTransactions), _) => {}
                _ => {
                    self.nodes.remove(&target);
                    self.client.forget_leaders();
                }
            }
            is_of_retry = true;
            sleep(RETRY_DELAY).await;
        }
    }

    async fn call<T: RequestBody>(&mut self, target: Target, version: i16, request: &T) -> anyhow::Result<T::Response> {
        let node = self.find(target).await?;
        self.client.call_node(node, version, request).await
    }

    async fn find(&mut self, target: Target) -> anyhow::Result<u32> {
        if let Some(node) = self.nodes.get(&target) {
            return Ok(*node);
        }
        let (key_type, key) = match target {
            Target::Coordinator => (TRANSACTION_KEY, self.id.clone()),
            Target::GroupCoordinator => (GROUP_KEY, Str::from_static(COPIERS)),
            Target::Leader(topic) => return Ok(self.client.leader(Partition { topic, index: 0 }).await?.node),
        };

        let request = FindCoordinatorRequest { key_type, coordinator_keys: vec![key], ..Default::default() };
        let response = self.client.call_any(FIND_VERSION, &request).await?;
        let found = response.coordinators.first().filter(|found| found.error_code == 0).context("no coordinator")?;
        let node = u32::try_from(found.node_id)?;
        self.nodes.insert(target, node);
        Ok(node)
    }
}

pub fn new_client() -> Client {
    Client::with_deadline(NODES, 0, REQUEST_TIMEOUT)
}

fn fetch_code(response: &OffsetFetchResponse) -> i16 {
    let group = &response.groups[0];
    if group.error_code == 0 { group.topics[0].partitions[0].error_code } else { group.error_code }
}
