//! A group member of the consumer protocol (KIP-848): sends heartbeats, reconciles its assignment, reads and commits.
//! It picks a new member id at each start, and sends its full state only after a change. After a lost response it
//! either sends the full state, as Java's client does, or repeats the request, as librdkafka does.

use std::collections::{BTreeMap, BTreeSet};

use wire::kafka::messages::consumer_group_heartbeat::{request, response};
use wire::kafka::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use super::coordinator::{CoordinatorClient, MemberError};
use super::{REBALANCE, jobs};
use crate::history::groups::{Hold, Who};
use crate::plan::{Group, JOBS};
use crate::workload::{SharedHistory, now};

const HEARTBEAT_VERSION: i16 = 1;
/// The member epochs that mean join and leave.
const JOINS: i32 = 0;
const LEAVES: i32 = -1;

pub struct Member {
    coordinator: CoordinatorClient,
    /// Its generation is the member epoch.
    who: Who,
    /// The member's partitions, each with its index in the history's `holds`.
    held: BTreeMap<i32, usize>,
    /// The next offset of each held partition, once fetched.
    next: BTreeMap<i32, i64>,
    /// The topic's id, from the assignment.
    topic: Vec<request::TopicPartitions>,
    /// Whether the next heartbeat carries the full state.
    must_send_all: bool,
    /// Whether the member repeats a failed request unchanged, as librdkafka does.
    repeats: bool,
}

impl Member {
    /// A member that has not joined yet.
    pub fn new(group: Group, id: String, repeats: bool, nodes: u32, history: SharedHistory) -> Self {
        let who = Who { group: group.name, member: id, instance: None, generation: JOINS };
        let coordinator = CoordinatorClient::new(group.name, nodes, history);
        Self {
            coordinator,
            who,
            held: BTreeMap::new(),
            next: BTreeMap::new(),
            topic: Vec::new(),
            must_send_all: true,
            repeats,
        }
    }

    /// Takes one step: reads, may commit, and sends a heartbeat.
    pub async fn live(&mut self, commits: bool) {
        let result = self.work(commits).await;
        self.recover(result);
    }

    async fn work(&mut self, commits: bool) -> Result<(), MemberError> {
        self.find_offsets().await?;
        self.read().await;
        if commits {
            self.commit().await?;
        }
        let begun = now();
        let response = self.beat().await?;
        for hold in self.held.values() {
            self.coordinator.history.borrow_mut().groups.holds[*hold].until = begun;
        }
        self.must_send_all = false;
        self.note_epoch(response.member_epoch);
        match response.assignment {
            Some(assignment) => self.reconcile(*assignment).await,
            None => Ok(()),
        }
    }

    fn recover(&mut self, result: Result<(), MemberError>) {
        let Err(error) = result else { return };
        self.must_send_all |= !self.repeats;
        if matches!(error, MemberError::UnknownMember | MemberError::Fenced) {
            self.who.generation = JOINS;
            self.held.clear();
            self.next.clear();
        }
    }

    fn note_epoch(&mut self, epoch: i32) {
        if epoch != self.who.generation {
            self.coordinator.history.borrow_mut().count("epochs of members");
        }
        self.who.generation = epoch;
    }

    async fn beat(&mut self) -> Result<ConsumerGroupHeartbeatResponse, MemberError> {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.who.group.to_owned().into())
            .with_member_id(self.who.member.clone().into())
            .with_member_epoch(self.who.generation);
        let request = match self.must_send_all || self.who.generation == JOINS {
            true => request
                .with_rebalance_timeout_ms(REBALANCE.as_millis() as i32)
                .with_subscribed_topic_names(Some(vec![JOBS.name.to_owned().into()]))
                .with_topic_partitions(Some(self.owned())),
            false => request.with_rebalance_timeout_ms(-1).with_topic_partitions(None),
        };
        let response = self.coordinator.call(HEARTBEAT_VERSION, &request).await?;
        self.coordinator.judge(response.error_code)?;
        Ok(response)
    }

    fn owned(&self) -> Vec<request::TopicPartitions> {
        let partitions: Vec<i32> = self.held.keys().copied().collect();
        let topic = self.topic.iter().filter(|_| !partitions.is_empty());
        topic.map(|topic| topic.clone().with_partitions(partitions.clone())).collect()
    }

    /// Commits and releases revoked partitions, then takes the newly assigned ones.
    async fn reconcile(&mut self, assignment: response::Assignment) -> Result<(), MemberError> {
        if let Some(topic) = assignment.topic_partitions.first() {
            self.topic = vec![request::TopicPartitions::default().with_topic_id(topic.topic_id)];
        }
        let target: BTreeSet<i32> =
            assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect();
        if self.held.keys().any(|index| !target.contains(index)) {
            self.must_send_all = true;
            let committed = self.commit().await;
            self.held.retain(|index, _| target.contains(index));
            self.next.retain(|index, _| target.contains(index));
            self.coordinator.history.borrow_mut().count("partition given up to be reassigned");
            committed?;
        }
        for index in target {
            self.held.entry(index).or_insert_with(|| {
                self.must_send_all = true;
                let (cursor, member) = ((self.who.group, index), self.who.member.clone());
                let holds = &mut self.coordinator.history.borrow_mut().groups.holds;
                holds.push(Hold { cursor, member, from: now(), until: now() });
                holds.len() - 1
            });
        }
        Ok(())
    }

    /// Fetches the committed offsets of newly assigned partitions.
    async fn find_offsets(&mut self) -> Result<(), MemberError> {
        let new: Vec<i32> = self.held.keys().filter(|index| !self.next.contains_key(index)).copied().collect();
        if !new.is_empty() {
            self.next.extend(self.coordinator.offsets(&new).await?);
        }
        Ok(())
    }

    async fn read(&mut self) {
        for (index, next) in &mut self.next {
            jobs::go_on(&mut self.coordinator, *index, next).await;
        }
    }

    async fn commit(&mut self) -> Result<(), MemberError> {
        if self.next.is_empty() { Ok(()) } else { self.coordinator.commit(&self.who, &self.next).await }
    }

    /// Resumes after a stall and commits stale offsets, as a zombie does.
    pub async fn wake(&mut self) {
        let result = self.commit().await;
        if matches!(result, Err(MemberError::MustRejoin | MemberError::UnknownMember)) {
            self.coordinator.history.borrow_mut().count("zombie commit of the consumer protocol refused");
        }
        self.recover(result);
    }

    /// Commits and leaves the group, ignoring errors.
    pub async fn leave(&mut self) {
        let _too_late = self.commit().await;
        self.who.generation = LEAVES;
        let _unheard = self.beat().await;
        self.recover(Err(MemberError::UnknownMember));
    }
}
