//! Transactions through the methods of their service, on one real node in paused time.
mod abandoned_tests;
mod end_tests;
mod limit_tests;
mod overlap_tests;

use model::assign::TopicPartition;
use model::config::PRODUCER_ID_EXPIRATION;
use model::controller::{Command as Control, CreateTopics, DeleteTopics, NewTopic, TopicRef};
use model::coordinator::transaction::{PendingCommit, TransactionCode, TransactionCommand};
use model::coordinator::{Command, Commit, Offset, Who};
use model::named::Named;
use model::transaction::{Begin, Outcome, ProducerEpoch, digest};
use model::{PartitionIndex, TopicId};
use node_cluster::access::{Caller, Permit, TransactionalId};
use node_cluster::log::AppendRequest;
use node_cluster::{PartitionRef, SettingsChange};
use node_groups::{CoordinatorError, InitProducer, NotAborted, ProducerCall, TransactionError};
use node_peer::rpc::tools::{ChartTarget, Span};
use storage::engine::sim::SimDisk;
use tokio::time::Instant;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use super::migration_tests::PausedClock;
use super::tests::{WAIT_TIMEOUT, serving, serving_with, settle};
use super::*;

const ID: &str = "till";
const GROUP: &str = "readers";
const TOPIC: TopicId = TopicId([7; 16]);
const TIMEOUT: Duration = Duration::from_secs(100);
const SECOND: Duration = Duration::from_secs(1);

/// The producer of [`ID`].
#[derive(Clone)]
struct Client {
    handles: NodeHandles,
    producer: ProducerEpoch,
    connection: u64,
    is_v2: bool,
}

fn partition(index: i32) -> PartitionRef {
    PartitionRef { topic: TOPIC, index: PartitionIndex(index) }
}

fn commit_of(offset: i64) -> Commit {
    let who = Who { group: GROUP.to_owned(), generation: -1, ..Who::default() };
    let name = "orders".to_owned();
    let offset =
        Offset { offset, leader_epoch: -1, metadata: String::new(), retention_ms: None, committed_ms: 0, name };
    Commit { who, offsets: vec![(TopicPartition { topic: TOPIC, partition: PartitionIndex(0) }, offset)] }
}

impl Client {
    async fn new(node: &Node, is_v2: bool) -> Self {
        let handles = node.handles().clone();
        let topics = vec![NewTopic { partitions: 4, ..NewTopic::named("orders", TOPIC) }];
        let create = Control::CreateTopics(CreateTopics { topics, validate_only: false, auto: false });
        handles.cluster.metadata().control(Permit::node(create)).await.unwrap();
        settle().await;

        let id = Permit::node(TransactionalId(ID));
        let init = InitProducer { id, timeout_ms: TIMEOUT.as_millis() as i32, current: None, connection: 1 };
        let producer = handles.groups.init_producer(init).await.unwrap();
        Self { handles, producer, connection: 1, is_v2 }
    }

    fn call(&self) -> ProducerCall<'static> {
        let id = Permit::node(TransactionalId(ID));
        ProducerCall { id, producer: self.producer, connection: self.connection, is_v2: self.is_v2 }
    }

    fn batch(&self, index: i32, sequence: i32) -> AppendRequest {
        self.batch_of(index, sequence, &["order"])
    }

    fn batch_of(&self, index: i32, sequence: i32, values: &[&str]) -> AppendRequest {
        let ProducerEpoch { id, epoch } = self.producer;
        let mut batch = BatchBuilder::new(Compression::None).producer(id, epoch, sequence).transactional();
        for value in values {
            batch.push(self.handles.clock().wall_ms(), None, Some(value.as_bytes()));
        }
        AppendRequest {
            partition: partition(index),
            batches: vec![batch.build().unwrap()],
            timeout: WAIT_TIMEOUT,
            begin: None,
        }
    }

    /// Sends one request at once; the future gives the offset.
    fn send(&self, id: &str, index: i32, sequence: i32) -> BoxFuture<'static, Result<i64, TransactionError>> {
        self.send_batch(id, self.batch(index, sequence))
    }

    fn send_batch(&self, id: &str, request: AppendRequest) -> BoxFuture<'static, Result<i64, TransactionError>> {
        let id = Permit::node(TransactionalId(id));
        let mut produce = self.handles.groups.transactional_produce(id, self.connection, self.is_v2).unwrap();
        let appending = produce.try_append(request);
        Box::pin(async move { appending?.await.map(|appended| appended.base_offset) })
    }

    async fn add(&self, index: i32) -> Result<(), TransactionError> {
        self.handles.groups.add_partitions(self.call(), vec![Permit::node(partition(index))]).await
    }

    async fn commit_offset(&self, offset: i64) {
        self.handles.groups.commit_in_transaction(self.call(), Permit::node(commit_of(offset))).await.unwrap();
    }

    async fn end(&mut self, outcome: Outcome) -> Result<(), TransactionError> {
        self.producer = self.handles.groups.end_transaction(self.call(), outcome).await?;
        Ok(())
    }

    async fn state(&self) -> String {
        self.handles.groups.transaction(ID).await.unwrap().unwrap().state
    }

    fn open_partitions(&self) -> Vec<i32> {
        self.handles.groups.open_transactions_here().iter().map(|open| open.partition).collect()
    }

    /// The group's committed offset, and whether another one is pending.
    async fn offset(&self) -> (Option<i64>, bool) {
        let read = self.handles.groups.read_group_with_pending(GROUP, |group, pending| {
            (group.and_then(|group| group.offsets.values().next()).map(|offset| offset.offset), !pending.is_empty())
        });
        read.await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn batches_keep_their_order_and_the_next_transaction_follows_the_markers_without_a_timer() {
    let node = serving(SimDisk::new(1)).await;
    let mut client = Client::new(&node, true).await;

    let sent = [0, 1, 2].map(|sequence| client.send(ID, 0, sequence));
    assert_eq!(futures::future::join_all(sent).await, [Ok(0), Ok(1), Ok(2)]);
    let foreign = client.send("other", 0, 3).await;
    assert_eq!(foreign, Err(TransactionCode::InvalidProducerIdMapping.into()));
    client.commit_offset(5).await;
    assert_eq!(client.offset().await, (None, true));

    let began = Instant::now();
    client.end(Outcome::Commit).await.unwrap();
    assert_eq!(client.send(ID, 0, 0).await, Ok(4), "the marker comes first");
    assert!(began.elapsed() < Duration::from_millis(50), "{:?}", began.elapsed());
    assert_eq!(client.offset().await, (Some(5), false));

    let delete = Control::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Id(TOPIC)] });
    client.handles.cluster.metadata().control(Permit::node(delete)).await.unwrap();
    client.end(Outcome::Commit).await.unwrap();
    settle().await;
    assert_eq!(client.state().await, "CompleteCommit");
    assert_eq!(client.handles.metrics().traffic.transactions.committed.get(), 2);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_producer_of_the_newer_protocol_begins_with_sequence_zero() {
    let node = serving(SimDisk::new(1)).await;
    let mut client = Client::new(&node, true).await;
    let gap = node_cluster::Error::Rejected(model::machine::AppendError::OutOfOrderSequence { first: 1, last: -1 });
    assert_eq!(client.send(ID, 0, 1).await, Err(TransactionError::Log(gap)));

    // In partition 1, the second batch is admitted before the first is applied.
    for index in [0, 1] {
        let sent = [0, 1].map(|sequence| client.send(ID, index, sequence));
        assert_eq!(futures::future::join_all(sent).await, [Ok(0), Ok(1)]);
    }
    client.end(Outcome::Commit).await.unwrap();
    settle().await;
    assert!(client.open_partitions().is_empty());
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_expiring_producer_of_the_newer_protocol_begins_with_sequence_zero() {
    let disk = SimDisk::new(1);
    let node = serving_with(disk.clone(), Arc::new(PausedClock(Instant::now()))).await;
    let mut client = Client::new(&node, true).await;
    client.send(ID, 0, 0).await.unwrap();
    client.end(Outcome::Commit).await.unwrap();
    settle().await;
    node.stop().await;

    // A day later, the partition's next entry forgets the producer.
    let node = serving_with(disk, Arc::new(PausedClock(Instant::now() - SECOND * 25 * 3_600))).await;
    client.handles = node.handles().clone();
    settle().await;
    let local = client.handles.log.led_partition(partition(0), None).unwrap();
    assert_eq!(local.raft().partition(|machine| machine.producers().len()), Some(1));

    let gap = node_cluster::Error::Rejected(model::machine::AppendError::OutOfOrderSequence { first: 1, last: -1 });
    assert_eq!(client.send(ID, 0, 1).await, Err(TransactionError::Log(gap)));
    assert_eq!(client.send(ID, 0, 0).await, Ok(2));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_waits_behind_a_rejected_one_is_to_be_sent_again() {
    let node = serving(SimDisk::new(1)).await;
    let client = Client::new(&node, false).await;
    let again = Err(TransactionError::Unverified);
    // The first rejection is final. The batch behind it is to be sent again.
    let [_, second] = [0, 1].map(|sequence| client.send(ID, 0, sequence));
    assert_eq!(second.await, again);

    client.add(0).await.unwrap();
    let sent = [1, 2].map(|sequence| client.send(ID, 0, sequence));
    assert_eq!(futures::future::join_all(sent).await, [Ok(0), Ok(1)]);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_late_end_or_batch_of_the_older_protocol_spares_the_next_transaction() {
    let node = serving(SimDisk::new(1)).await;
    let mut abandoned = Client::new(&node, false).await;
    let repeat = Err(TransactionError::Coordinator(CoordinatorError::Loading));
    abandoned.add(0).await.unwrap();
    abandoned.send(ID, 0, 0).await.unwrap();

    let mut client = Client { connection: 2, ..abandoned.clone() };
    assert_eq!(client.end(Outcome::Commit).await, repeat);
    client.end(Outcome::Commit).await.unwrap();
    client.add(1).await.unwrap();
    client.send(ID, 1, 0).await.unwrap();

    assert_eq!(abandoned.end(Outcome::Commit).await, repeat);
    assert_eq!(abandoned.add(0).await, repeat);
    assert_eq!(abandoned.send(ID, 0, 1).await, Err(TransactionCode::InvalidTxnState.into()));
    assert_eq!(client.open_partitions(), [1]);
    client.end(Outcome::Abort).await.unwrap();
    settle().await;
    assert_eq!(client.state().await, "CompleteAbort");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_times_a_transaction_out_but_not_early() {
    let disk = SimDisk::new(1);
    let node = serving(disk.clone()).await;
    let mut client = Client::new(&node, true).await;
    client.send(ID, 0, 0).await.unwrap();
    client.commit_offset(5).await;
    let began = Instant::now();
    node.stop().await;

    let node = serving(disk).await;
    let restarted = Instant::now();
    client.handles = node.handles().clone();
    tokio::time::sleep_until(began + TIMEOUT - SECOND).await;
    assert_eq!(client.open_partitions(), [0], "the check of old rows spares a known transaction");
    assert_eq!(client.offset().await, (None, true));

    tokio::time::sleep_until(restarted + TIMEOUT).await;
    settle().await;
    assert!(client.open_partitions().is_empty());
    assert_eq!(client.offset().await, (None, false));
    assert_eq!(client.handles.metrics().traffic.transactions.timed_out.get(), 1);
    assert!(matches!(client.end(Outcome::Commit).await, Err(TransactionError::Refused(_))));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_abort_in_one_partition_ends_the_whole_transaction_and_forgotten_rows_end_by_themselves() {
    let node = serving(SimDisk::new(1)).await;
    let client = Client::new(&node, true).await;
    let groups = &client.handles.groups;
    client.send(ID, 0, 0).await.unwrap();
    client.send(ID, 1, 0).await.unwrap();
    groups.abort_in_partition(&Caller::owner(), partition(0), client.producer).await.unwrap();
    settle().await;
    assert!(client.open_partitions().is_empty());
    assert_eq!(groups.abort_transaction(&Caller::owner(), ID, false).await, Err(NotAborted::NotOpen));

    let lost = Client { producer: ProducerEpoch { id: 1 << 40, epoch: 0 }, ..client.clone() };
    let begin = Begin { number: 9, shard: 0, digest: digest("lost") };
    client.handles.log.append(AppendRequest { begin: Some(begin), ..lost.batch(2, 0) }).await.unwrap();
    let pending = PendingCommit { producer: lost.producer, begin, commit: commit_of(5) };
    let command = Command::Transaction(Named(TransactionCommand::CommitOffsets(pending)));
    groups.group_command(GROUP, Permit::node(command)).await.unwrap();
    assert_eq!(client.open_partitions(), [2]);
    assert_eq!(client.offset().await, (None, true));

    sleep(70 * SECOND).await;
    assert!(client.open_partitions().is_empty());
    assert_eq!(client.offset().await, (None, false));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_producer_expires_as_configured_but_not_while_it_may_retry() {
    let node = serving_with(SimDisk::new(1), Arc::new(PausedClock(Instant::now()))).await;
    let mut client = Client::new(&node, true).await;
    let set = [(PRODUCER_ID_EXPIRATION.to_owned(), "1000".to_owned())].into();
    let change = SettingsChange { set, ..SettingsChange::default() };
    client.handles.cluster.settings().change(&Caller::owner(), change).await.unwrap();
    client.send(ID, 0, 0).await.unwrap();
    client.end(Outcome::Commit).await.unwrap();

    for (minutes, producers) in [(14_u32, 1), (2, 0)] {
        sleep(SECOND * 60 * minutes).await;
        let local = client.handles.log.led_partition(partition(0), None).unwrap();
        assert_eq!(local.raft().partition(|machine| machine.producers().len()), Some(producers));
    }
    client.send(ID, 0, 0).await.unwrap();
    client.end(Outcome::Commit).await.unwrap();
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_topic_leaves_no_chart_and_no_metric() {
    let node = serving_with(SimDisk::new(1), Arc::new(PausedClock(Instant::now()))).await;
    let mut client = Client::new(&node, true).await;
    client.send(ID, 0, 0).await.unwrap();
    client.end(Outcome::Commit).await.unwrap();
    let traces = || {
        let chart = client.handles.monitor.series_here(&ChartTarget::Topic(TOPIC), Span::Hour);
        let has_metric = client.handles.metrics().encode().contains("{topic=\"orders\"}");
        (chart.points.iter().any(|point| point.written > 0.0), has_metric)
    };
    sleep(30 * SECOND).await;
    assert_eq!(traces(), (true, true));

    let delete = Control::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Id(TOPIC)] });
    client.handles.cluster.metadata().control(Permit::node(delete)).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(traces(), (false, false));
    node.stop().await;
}
