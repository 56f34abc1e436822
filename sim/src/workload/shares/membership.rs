//! One member id at its share group's coordinator: heartbeats, the assignment, and the deletion of the group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;
use wire::kafka::messages::share_group_heartbeat::TopicPartitions;
use wire::kafka::messages::{DeleteGroupsRequest, ShareGroupDescribeRequest, ShareGroupHeartbeatRequest};
use wire::kafka::{ErrorCode, Str};

use super::topics::photos;
use crate::plan::{NODES, PHOTOS};
use crate::workload::groups::coordinator::{CoordinatorClient, MemberError};
use crate::workload::{SharedHistory, now};

/// Of ShareGroupHeartbeat and ShareGroupDescribe.
const VERSION: i16 = 1;
const DELETE_VERSION: i16 = 2;
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
const RETRY_DELAY: Duration = Duration::from_millis(300);

pub struct Membership {
    pub coordinator: CoordinatorClient,
    pub id: String,
    pub assigned: TopicPartitions,
    epoch: i32,
    next_beat: Duration,
}

impl Membership {
    pub fn new(group: &'static str, id: String, history: SharedHistory) -> Self {
        let coordinator = CoordinatorClient::new(group, NODES, history);
        Self { coordinator, id, assigned: TopicPartitions::default(), epoch: JOIN_EPOCH, next_beat: Duration::ZERO }
    }

    /// Sends a heartbeat if one is due. A member that cannot reach its coordinator keeps its partitions.
    pub async fn beat(&mut self) {
        if now() < self.next_beat {
            return;
        }
        let request = self.heartbeat(self.epoch);
        let response = self.coordinator.call(VERSION, &request).await;
        self.next_beat = now() + RETRY_DELAY;
        let Ok(response) = response else { return };

        match self.coordinator.judge(response.error_code) {
            Ok(()) => {
                self.epoch = response.member_epoch;
                self.next_beat = now() + Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
                if let Some(mut assignment) = response.assignment {
                    self.assigned = assignment.topic_partitions.pop().unwrap_or_default();
                }
            }
            Err(MemberError::NoCoordinator) => {}
            Err(_) => {
                self.epoch = JOIN_EPOCH;
                self.assigned.partitions.clear();
            }
        }
    }

    pub async fn leave(&mut self) {
        let request = self.heartbeat(LEAVE_EPOCH);
        let _or_timed_out = self.coordinator.call(VERSION, &request).await;
    }

    fn heartbeat(&self, member_epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest {
            group_id: self.group(),
            member_id: self.id.clone().into(),
            member_epoch,
            subscribed_topic_names: (member_epoch == JOIN_EPOCH).then(|| vec![Str::from_static(PHOTOS.name)]),
            ..Default::default()
        }
    }

    /// The assigned partitions whose leaders are known, by node.
    pub async fn by_leader(&mut self) -> BTreeMap<u32, BTreeSet<i32>> {
        let mut nodes: BTreeMap<u32, BTreeSet<i32>> = BTreeMap::new();
        for &index in &self.assigned.partitions {
            if let Ok(leader) = self.coordinator.client.leader(photos(index)).await {
                nodes.entry(leader.node).or_default().insert(index);
            }
        }
        nodes
    }

    /// Returns once the coordinator serves share groups. Creates no group.
    pub async fn wait_until_served(mut self) {
        let request = ShareGroupDescribeRequest { group_ids: vec![self.group()], ..Default::default() };
        loop {
            let response = self.coordinator.call(VERSION, &request).await;
            if response.is_ok_and(|response| self.is_gone(response.groups[0].error_code)) {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns once the group is gone, for which the members that have crashed must time out.
    pub async fn delete_group(&mut self) {
        let request = DeleteGroupsRequest { groups_names: vec![self.group()], ..Default::default() };
        loop {
            let response = self.coordinator.call(DELETE_VERSION, &request).await;
            if response.is_ok_and(|response| self.is_gone(response.results[0].error_code)) {
                return self.coordinator.history.borrow_mut().count("share group deleted");
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn is_gone(&mut self, code: i16) -> bool {
        code == ErrorCode::GroupIdNotFound as i16 || self.coordinator.judge(code).is_ok()
    }

    fn group(&self) -> Str {
        Str::from_static(self.coordinator.group)
    }
}
