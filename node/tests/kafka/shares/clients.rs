//! A member of the share group `g`, which reads the topic `t`, and the group's admin, made of raw requests.
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;
use wire::kafka::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use wire::kafka::messages::delete_share_group_offsets::DeleteShareGroupOffsetsRequestTopic;
use wire::kafka::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsResponseGroup,
};
use wire::kafka::messages::share_acknowledge::{self, AcknowledgePartition, AcknowledgeTopic};
use wire::kafka::messages::share_fetch::{self, FetchPartition, FetchTopic, PartitionData};
use wire::kafka::messages::share_group_describe::DescribedGroup;
use wire::kafka::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest,
    ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse, ShareGroupDescribeRequest,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use wire::kafka::{ErrorCode, Str, Uuid};

use crate::kafka::fetch::TOPIC;
use crate::kafka::transactions::clients::{GROUP, ask, error};
use crate::support::client::Client;
use crate::support::node::{Node, batch, coordinated, produce, produced, set_config, start, until};

pub const OK: ErrorCode = ErrorCode::None;
pub const NAME: Str = Str::from_static(TOPIC);
pub const GAP: i8 = 0;
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;
pub const EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");
pub const SHORT_LOCK: (&str, &str) = ("share.record.lock.duration.ms", "1000");

/// An acquired offset, and its count of deliveries.
pub type Delivery = (i64, i16);

/// One node with the topic.
pub struct Queue {
    pub node: Node,
    pub topic: Uuid,
    pub admin: Client,
}

impl Queue {
    pub async fn start(partitions: i32, configs: &[(&str, &str)]) -> Self {
        let node = start().await;
        let topic = node.topic(TOPIC, partitions).await;
        let admin = coordinated(&node, &GROUP).await;
        let mut queue = Self { node, topic, admin };
        queue.configure(configs).await;
        queue
    }

    pub async fn configure(&mut self, configs: &[(&str, &str)]) {
        if !configs.is_empty() {
            set_config(&mut self.admin, (32, GROUP.as_str()), configs).await;
        }
    }

    /// Writes one batch.
    pub async fn write(&mut self, partition: i32, count: usize) {
        let request = produce(TOPIC, partition, batch(&vec!["job"; count]));
        assert_eq!(error(produced(&self.admin.call(9, &request).await).error_code), OK);
    }

    pub async fn join(&mut self, id: &str) -> Member {
        assert_eq!(error(heartbeat(&mut self.admin, id, 0).await.error_code), OK);
        Member::new(self.node.client().await, id, self.topic)
    }

    pub async fn leave(&mut self, id: &str) {
        assert_eq!(error(heartbeat(&mut self.admin, id, -1).await.error_code), OK);
    }

    /// Waits until partition 0 has this start offset and lag.
    pub async fn reaches(&self, start_offset: i64, lag: i64) {
        until(&format!("the start {start_offset} with the lag {lag}"), || async {
            let group = offsets(&mut self.node.client().await, 1).await;
            let partition = group.topics.first()?.partitions.first()?;
            (partition.start_offset == start_offset && partition.lag == lag).then_some(())
        })
        .await;
    }
}

pub async fn heartbeat(client: &mut Client, id: &str, member_epoch: i32) -> ShareGroupHeartbeatResponse {
    let request = ShareGroupHeartbeatRequest {
        group_id: GROUP,
        member_id: id.to_owned().into(),
        member_epoch,
        subscribed_topic_names: (member_epoch == 0).then(|| vec![NAME]),
        ..Default::default()
    };
    ask(client, 1, &request, |response| response.error_code).await
}

pub async fn describe(client: &mut Client) -> DescribedGroup {
    let request = ShareGroupDescribeRequest { group_ids: vec![GROUP], ..Default::default() };
    ask(client, 1, &request, |response| response.groups[0].error_code).await.groups.remove(0)
}

/// The offsets of all topics of the group.
pub async fn offsets(client: &mut Client, version: i16) -> DescribeShareGroupOffsetsResponseGroup {
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: GROUP, topics: None, ..Default::default() }];
    let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
    ask(client, version, &request, |response| response.groups[0].error_code).await.groups.remove(0)
}

/// The error of the group, or else of the partition.
pub async fn alter_offset(client: &mut Client, partition_index: i32, start_offset: i64) -> ErrorCode {
    let partitions =
        vec![AlterShareGroupOffsetsRequestPartition { partition_index, start_offset, ..Default::default() }];
    let topics = vec![AlterShareGroupOffsetsRequestTopic { topic_name: NAME, partitions, ..Default::default() }];
    let request = AlterShareGroupOffsetsRequest { group_id: GROUP, topics, ..Default::default() };
    let response = ask(client, 0, &request, |response| response.error_code).await;
    error(if response.error_code == 0 { response.responses[0].partitions[0].error_code } else { response.error_code })
}

/// The error of the group, or else of the topic.
pub async fn delete_offsets(client: &mut Client, topic_name: Str) -> ErrorCode {
    let topics = vec![DeleteShareGroupOffsetsRequestTopic { topic_name, ..Default::default() }];
    let request = DeleteShareGroupOffsetsRequest { group_id: GROUP, topics, ..Default::default() };
    let response = ask(client, 0, &request, |response| response.error_code).await;
    error(if response.error_code == 0 { response.responses[0].error_code } else { response.error_code })
}

/// A member's side of a share session. It acknowledges in partition 0.
pub struct Member {
    pub client: Client,
    pub id: Str,
    pub topic: Uuid,
    /// The partitions that a new session names.
    pub partitions: Vec<i32>,
    /// The session's epoch in the next request.
    pub epoch: i32,
    pub version: i16,
}

impl Member {
    pub fn new(client: Client, id: &str, topic: Uuid) -> Self {
        Self { client, id: id.to_owned().into(), topic, partitions: vec![0], epoch: 0, version: 2 }
    }

    /// The next ShareFetch, which does not wait.
    pub fn request(&mut self) -> ShareFetchRequest {
        let named = |index: &i32| FetchPartition { partition_index: *index, ..Default::default() };
        let topics =
            if self.epoch == 0 { self.topics(self.partitions.iter().map(named).collect()) } else { Vec::new() };
        self.epoch += 1;
        ShareFetchRequest {
            group_id: Some(GROUP),
            member_id: Some(self.id.clone()),
            share_session_epoch: self.epoch - 1,
            min_bytes: 1,
            max_bytes: 1 << 20,
            max_records: 500,
            batch_size: 500,
            topics,
            ..Default::default()
        }
    }

    /// The next ShareFetch, with one verdict.
    pub fn request_with(&mut self, offsets: Range<i64>, verdict: i8) -> ShareFetchRequest {
        let batch = share_fetch::AcknowledgementBatch {
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
            acknowledge_types: vec![verdict],
            ..Default::default()
        };
        let topics = self.topics(vec![FetchPartition { acknowledgement_batches: vec![batch], ..Default::default() }]);
        ShareFetchRequest { topics, ..self.request() }
    }

    fn topics(&self, partitions: Vec<FetchPartition>) -> Vec<FetchTopic> {
        vec![FetchTopic { topic_id: self.topic, partitions, ..Default::default() }]
    }

    pub async fn send(&mut self, request: &ShareFetchRequest) -> ShareFetchResponse {
        self.client.call(self.version, request).await
    }

    /// Sends the next ShareFetch, with changes.
    pub async fn fetch_with(&mut self, change: impl FnOnce(&mut ShareFetchRequest)) -> ShareFetchResponse {
        let mut request = self.request();
        change(&mut request);
        self.send(&request).await
    }

    /// What is there to acquire at once.
    pub async fn poll(&mut self) -> Vec<Delivery> {
        acquired(&self.fetch_with(|_| {}).await)
    }

    /// The next response's records. The wait is so long that only a wake-up ends it in time.
    pub async fn take(&mut self) -> Vec<Delivery> {
        let began = Instant::now();
        let taken = acquired(&self.fetch_with(|request| request.max_wait_ms = 15_000).await);
        assert!(began.elapsed() < Duration::from_secs(14), "the fetch was not woken");
        taken
    }

    /// The next ShareAcknowledge.
    pub fn acknowledgement(&mut self, batches: &[(Range<i64>, &[i8])]) -> ShareAcknowledgeRequest {
        let batch = |of: &(Range<i64>, &[i8])| share_acknowledge::AcknowledgementBatch {
            first_offset: of.0.start,
            last_offset: of.0.end - 1,
            acknowledge_types: of.1.to_vec(),
            ..Default::default()
        };
        let partition =
            AcknowledgePartition { acknowledgement_batches: batches.iter().map(batch).collect(), ..Default::default() };
        self.epoch += 1;
        ShareAcknowledgeRequest {
            group_id: Some(GROUP),
            member_id: Some(self.id.clone()),
            share_session_epoch: self.epoch - 1,
            is_renew_ack: self.version >= 2 && batches.iter().any(|of| of.1.contains(&RENEW)),
            topics: vec![AcknowledgeTopic { topic_id: self.topic, partitions: vec![partition], ..Default::default() }],
            ..Default::default()
        }
    }

    /// The error of the request, or else of the partition.
    pub async fn send_acknowledgement(&mut self, request: &ShareAcknowledgeRequest) -> ErrorCode {
        let response = self.client.call(self.version, request).await;
        error(if response.error_code == 0 {
            response.responses[0].partitions[0].error_code
        } else {
            response.error_code
        })
    }

    pub async fn acknowledge(&mut self, offsets: Range<i64>, types: &[i8]) -> ErrorCode {
        let request = self.acknowledgement(&[(offsets, types)]);
        self.send_acknowledgement(&request).await
    }

    /// Ends the session; the next fetch opens another.
    pub async fn close(&mut self, batches: &[(Range<i64>, &[i8])]) -> ErrorCode {
        self.epoch = -1;
        let request = self.acknowledgement(batches);
        self.send_acknowledgement(&request).await
    }
}

pub fn partitions(response: &ShareFetchResponse) -> Vec<&PartitionData> {
    assert_eq!(error(response.error_code), OK, "{response:?}");
    response.responses.iter().flat_map(|topic| &topic.partitions).collect()
}

/// The records of a response that has no error.
pub fn acquired(response: &ShareFetchResponse) -> Vec<Delivery> {
    let mut all = Vec::new();
    for partition in partitions(response) {
        assert_eq!((error(partition.error_code), error(partition.acknowledge_error_code)), (OK, OK));
        for range in &partition.acquired_records {
            all.extend(delivered(range.first_offset..range.last_offset + 1, range.delivery_count));
        }
    }
    all
}

pub fn delivered(offsets: Range<i64>, count: i16) -> Vec<Delivery> {
    offsets.map(|offset| (offset, count)).collect()
}
