//! A transactional producer and a read_committed consumer of the topic `t`, made of raw requests.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use wire::compression::Compression;
use wire::kafka::batch::{BatchBuilder, Marker, read_batches};
use wire::kafka::messages::add_partitions_to_txn::AddPartitionsToTxnTopic;
use wire::kafka::messages::describe_transactions::TransactionState;
use wire::kafka::messages::fetch::PartitionData;
use wire::kafka::messages::txn_offset_commit::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
use wire::kafka::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, DescribeTransactionsRequest, EndTxnRequest, FetchRequest,
    FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest, RequestBody, TxnOffsetCommitRequest,
};
use wire::kafka::{ErrorCode, Str};

use crate::kafka::fetch::{TOPIC, fetch, only};
use crate::support::client::Client;
use crate::support::node::{Node, produce, produced, until};

pub const GROUP: Str = Str::from_static("g");
/// Generations of clients. Each sends this version of the APIs of transactions, or the highest below it.
pub const TV1: i16 = 3;
pub const TV2: i16 = 5;
/// The version of Produce that each generation sends.
const PRODUCE_VERSIONS: [i16; 7] = [3, 7, 9, 10, 11, 12, 12];

pub fn error(code: i16) -> ErrorCode {
    ErrorCode::from_i16(code).expect("a code that Kafka knows")
}

/// Repeats a request while its code asks for that, as clients do.
pub async fn ask<Q: RequestBody>(
    client: &mut Client,
    version: i16,
    request: &Q,
    code: impl Fn(&Q::Response) -> i16,
) -> Q::Response {
    use ErrorCode::{ConcurrentTransactions, CoordinatorLoadInProgress, CoordinatorNotAvailable, NotEnoughReplicas};
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let response = client.call(version, request).await;
        let code = error(code(&response));
        if ![ConcurrentTransactions, CoordinatorLoadInProgress, CoordinatorNotAvailable, NotEnoughReplicas]
            .contains(&code)
        {
            return response;
        }
        assert!(Instant::now() < deadline, "{:?} still gets {code:?}", Q::API);
        sleep(Duration::from_millis(10)).await;
    }
}

pub fn find_coordinator(id: &Str) -> FindCoordinatorRequest {
    FindCoordinatorRequest { key: id.clone(), key_type: 1, ..Default::default() }
}

/// The place in `nodes` of the id's coordinator.
pub async fn coordinator(nodes: &[Node], id: &Str) -> usize {
    until("a coordinator", || async {
        let found = nodes[0].client().await.call(3, &find_coordinator(id)).await;
        nodes.iter().position(|node| node.id == found.node_id)
    })
    .await
}

pub struct Producer {
    /// The connection to the coordinator.
    pub client: Client,
    pub name: Str,
    pub version: i16,
    pub id: i64,
    pub epoch: i16,
    pub timeout_ms: i32,
    sequences: BTreeMap<i32, i32>,
}

impl Producer {
    /// A producer that has not asked for its id yet.
    pub fn new(client: Client, name: &str, version: i16) -> Self {
        let name = name.to_owned().into();
        Self { client, name, version, id: -1, epoch: -1, timeout_ms: 60_000, sequences: BTreeMap::new() }
    }

    pub async fn start(nodes: &[Node], name: &str, version: i16) -> Self {
        let client = nodes[coordinator(nodes, &name.to_owned().into()).await].client().await;
        let mut producer = Self::new(client, name, version);
        assert_eq!(producer.init().await, ErrorCode::None);
        producer
    }

    pub fn init_request(&self) -> InitProducerIdRequest {
        InitProducerIdRequest {
            transactional_id: Some(self.name.clone()),
            transaction_timeout_ms: self.timeout_ms,
            producer_id: self.id,
            producer_epoch: self.epoch,
            ..Default::default()
        }
    }

    pub async fn init(&mut self) -> ErrorCode {
        let request = self.init_request();
        let response = ask(&mut self.client, self.version, &request, |response| response.error_code).await;
        if response.error_code == 0 {
            self.go_on_as(response.producer_id, response.producer_epoch);
        }
        error(response.error_code)
    }

    pub fn go_on_as(&mut self, id: i64, epoch: i16) {
        self.id = id;
        self.epoch = epoch;
        self.sequences.clear();
    }

    pub async fn add(&mut self, partitions: &[i32]) -> Vec<ErrorCode> {
        let name = Str::from_static(TOPIC);
        let topic = AddPartitionsToTxnTopic { name, partitions: partitions.to_vec(), ..Default::default() };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.name.clone(),
            v3_and_below_producer_id: self.id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![topic],
            ..Default::default()
        };
        let response = ask(&mut self.client, self.version.min(3), &request, |response| {
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .await;
        let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
        results.iter().map(|result| error(result.partition_error_code)).collect()
    }

    /// The producer's next batch for a partition.
    pub fn batch(&mut self, partition: i32, value: &str) -> ProduceRequest {
        let sequence = self.sequences.entry(partition).or_default();
        let mut batch = BatchBuilder::new(Compression::None).producer(self.id, self.epoch, *sequence).transactional();
        *sequence += 1;
        batch.push(1, None, Some(value.as_bytes()));
        ProduceRequest {
            transactional_id: Some(self.name.clone()),
            ..produce(TOPIC, partition, batch.build().unwrap())
        }
    }

    pub fn produce_version(&self) -> i16 {
        PRODUCE_VERSIONS[usize::try_from(self.version).unwrap()]
    }

    pub async fn send(&self, nodes: &[Node], request: &ProduceRequest) -> ErrorCode {
        let mut client = leader(nodes, request.topic_data[0].partition_data[0].index).await;
        let response =
            ask(&mut client, self.produce_version(), request, |response| produced(response).error_code).await;
        error(produced(&response).error_code)
    }

    pub async fn write(&mut self, nodes: &[Node], partition: i32, value: &str) {
        if self.version < TV2 {
            assert_eq!(self.add(&[partition]).await, [ErrorCode::None]);
        }
        let request = self.batch(partition, value);
        assert_eq!(self.send(nodes, &request).await, ErrorCode::None, "{value}");
    }

    pub async fn add_group(&mut self) -> ErrorCode {
        let request = AddOffsetsToTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            group_id: GROUP,
            ..Default::default()
        };
        error(ask(&mut self.client, self.version.min(4), &request, |response| response.error_code).await.error_code)
    }

    /// An offset of partition 0, from outside the group.
    pub fn offset(&self, committed_offset: i64) -> TxnOffsetCommitRequest {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        TxnOffsetCommitRequest {
            transactional_id: self.name.clone(),
            group_id: GROUP,
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: Str::from_static(TOPIC),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    /// Needs a cluster of one node, where the group has the same coordinator.
    pub async fn send_offset(&mut self, request: &TxnOffsetCommitRequest) -> ErrorCode {
        let version = self.version.min(5);
        let response = ask(&mut self.client, version, request, |of| of.topics[0].partitions[0].error_code).await;
        error(response.topics[0].partitions[0].error_code)
    }

    pub async fn commit_offset(&mut self, offset: i64) {
        if self.version < TV2 {
            assert_eq!(self.add_group().await, ErrorCode::None);
        }
        let request = self.offset(offset);
        assert_eq!(self.send_offset(&request).await, ErrorCode::None);
    }

    pub fn end_request(&self, committed: bool) -> EndTxnRequest {
        EndTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
            ..Default::default()
        }
    }

    pub async fn send_end(&mut self, request: &EndTxnRequest) -> ErrorCode {
        let response = ask(&mut self.client, self.version.min(5), request, |response| response.error_code).await;
        if response.error_code == 0 && self.version >= TV2 {
            self.go_on_as(response.producer_id, response.producer_epoch);
        }
        error(response.error_code)
    }

    pub async fn commit(&mut self) -> ErrorCode {
        let request = self.end_request(true);
        self.send_end(&request).await
    }

    pub async fn abort(&mut self) -> ErrorCode {
        let request = self.end_request(false);
        self.send_end(&request).await
    }

    pub async fn describe(&mut self) -> TransactionState {
        let request = DescribeTransactionsRequest { transactional_ids: vec![self.name.clone()], ..Default::default() };
        let mut response = ask(&mut self.client, 0, &request, |of| of.transaction_states[0].error_code).await;
        response.transaction_states.remove(0)
    }
}

pub fn fetch_committed(partition: i32, offset: i64) -> FetchRequest {
    let mut request = FetchRequest { isolation_level: 1, ..fetch(offset) };
    request.topics[0].partitions[0].partition = partition;
    request
}

pub async fn leader(nodes: &[Node], partition: i32) -> Client {
    until("a leader", || async {
        for node in nodes {
            let mut client = node.client().await;
            if only(&client.call(12, &fetch_committed(partition, 0)).await).error_code == 0 {
                return Some(client);
            }
        }
        None
    })
    .await
}

/// Waits until no transaction is open in a partition. Returns the values that a consumer hands to its application.
pub async fn committed(nodes: &[Node], partition: i32) -> Vec<String> {
    let data = until("the markers", || async {
        let response = leader(nodes, partition).await.call(12, &fetch_committed(partition, 0)).await;
        Some(only(&response).clone()).filter(|of| of.error_code == 0 && of.last_stable_offset == of.high_watermark)
    })
    .await;
    assert_eq!(data.aborted_transactions, Some(Vec::new()), "a log that ends in a marker needs no entry");

    let mut values = Vec::new();
    for batch in read_batches(data.records.unwrap_or_default()) {
        let batch = batch.unwrap();
        if Marker::read(&batch).is_none() {
            let records = batch.records(1 << 20).unwrap();
            values.extend(records.map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap()));
        }
    }
    values
}

pub fn base_offsets(data: &PartitionData) -> Vec<i64> {
    read_batches(data.records.clone().unwrap_or_default()).map(|batch| batch.unwrap().header().base_offset).collect()
}
