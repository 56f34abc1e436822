//! A member of a consumer group that reads one topic, by the consumer protocol (KIP-848).
//! Invariant: the caller commits before each heartbeat, so that a partition is given up with its last position stored.

use std::time::Duration;

use model::coordinator::consumer::{JOINS, LEAVES};
use node_base::config::units::SeekTo;
use tokio::time::Instant;
use wire::kafka::messages::consumer_group_heartbeat::request::TopicPartitions;
use wire::kafka::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, OffsetCommitRequest};
use wire::kafka::{ErrorCode, Uuid};

use crate::group::{commit_request, commits_of};
use crate::{Client, Error, Offsets, text};

/// Kafka's default `max.poll.interval.ms`.
const REBALANCE_TIMEOUT_MS: i32 = 300_000;
/// A person waits for the rebalance, so the member asks more often than the coordinator demands.
const HEARTBEAT_MS_MAX: u32 = 500;

/// One member; it joins with its first heartbeat.
pub struct Member {
    client: Client,
    group: String,
    topic: String,
    topic_id: Uuid,
    id: String,
    epoch: i32,
    assigned: Vec<i32>,
    committed: Offsets,
    next_heartbeat: Instant,
}

impl Member {
    /// A member of `group` that subscribes to `topic`.
    pub async fn new(client: Client, group: &str, topic: &str) -> Result<Self, Error> {
        Ok(Self {
            topic_id: client.topic_id(topic).await?,
            client,
            group: group.to_owned(),
            topic: topic.to_owned(),
            id: format!("flotilla-{:016x}", rand::random::<u64>()),
            epoch: JOINS,
            assigned: Vec::new(),
            committed: Offsets::new(),
            next_heartbeat: Instant::now(),
        })
    }

    /// Sends a heartbeat if one is due. Gives the member's partitions if they have changed.
    pub async fn heartbeat(&mut self) -> Result<Option<Vec<i32>>, Error> {
        if Instant::now() < self.next_heartbeat {
            return Ok(None);
        }
        let response = match self.send_heartbeat().await {
            Err(error) if is_fenced(&error) => {
                self.epoch = JOINS;
                self.assigned.clear();
                self.send_heartbeat().await?
            }
            response => response?,
        };
        let has_joined = std::mem::replace(&mut self.epoch, response.member_epoch) == JOINS;
        let interval_ms = response.heartbeat_interval_ms.unsigned_abs().min(HEARTBEAT_MS_MAX);
        self.next_heartbeat = Instant::now() + Duration::from_millis(interval_ms.into());
        let before = self.assigned.clone();
        if let Some(assignment) = response.assignment {
            self.assigned = assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect();
        }
        Ok((has_joined || self.assigned != before).then(|| self.assigned.clone()))
    }

    async fn send_heartbeat(&self) -> Result<ConsumerGroupHeartbeatResponse, Error> {
        let owned =
            TopicPartitions { topic_id: self.topic_id, partitions: self.assigned.clone(), ..Default::default() };
        let request = ConsumerGroupHeartbeatRequest {
            group_id: text(&self.group),
            member_id: text(&self.id),
            member_epoch: self.epoch,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            subscribed_topic_names: Some(vec![text(&self.topic)]),
            topic_partitions: Some(if self.assigned.is_empty() { Vec::new() } else { vec![owned] }),
            ..Default::default()
        };
        let read = |response: ConsumerGroupHeartbeatResponse| {
            Error::check_with(response.error_code, response.error_message.as_ref().map(|message| message.as_str()))?;
            Ok(response)
        };
        self.client.ask_coordinator(&self.group, &request, read).await
    }

    /// Where to resume each assigned partition: at the committed offset, else at `starts`, clamped to the log.
    pub async fn resume(&mut self, starts: &Offsets) -> Result<Offsets, Error> {
        self.committed = self.client.committed(&self.group, &self.topic, &self.assigned).await?;
        let mut positions = Offsets::new();
        for &partition in &self.assigned {
            let offset = self.committed.get(&partition).or(starts.get(&partition)).copied().unwrap_or(0);
            positions
                .insert(partition, self.client.await_offset(&self.topic, partition, SeekTo::Offset(offset)).await?);
        }
        Ok(positions)
    }

    /// Commits positions that have moved. A member that the group has dropped joins again with its next heartbeat.
    pub async fn commit(&mut self, positions: &Offsets) -> Result<(), Error> {
        if positions.is_empty() || *positions == self.committed {
            return Ok(());
        }
        let request = OffsetCommitRequest {
            member_id: text(&self.id),
            generation_id_or_member_epoch: self.epoch,
            ..commit_request(&self.group, &commits_of(&self.topic, positions))
        };
        match self.client.send_commit(&request).await {
            Ok(()) => self.committed.clone_from(positions),
            Err(error) if is_fenced(&error) => {
                eprintln!(
                    "warning: group {} rejected an offset commit ({error}): records may be delivered again",
                    self.group
                );
                self.next_heartbeat = Instant::now();
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Commits, and leaves the group.
    pub async fn leave(mut self, positions: &Offsets) -> Result<(), Error> {
        let committed = self.commit(positions).await;
        self.epoch = LEAVES;
        match self.send_heartbeat().await {
            Err(error) if !is_fenced(&error) => Err(error),
            _ => committed,
        }
    }
}

fn is_fenced(error: &Error) -> bool {
    use ErrorCode::{FencedMemberEpoch, StaleMemberEpoch, UnknownMemberId};
    matches!(error, Error::Code { code: UnknownMemberId | FencedMemberEpoch | StaleMemberEpoch, .. })
}
