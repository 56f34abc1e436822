//! A group member of the classic protocol: joins, assigns if it leads, reads its partitions, sends heartbeats and
//! commits. A record counts as consumed before its offset is committed, so a group delivers at least once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use wire::kafka::messages::join_group::{JoinGroupRequestProtocol, JoinGroupResponseMember};
use wire::kafka::messages::leave_group::MemberIdentity;
use wire::kafka::messages::sync_group::SyncGroupRequestAssignment;
use wire::kafka::messages::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest,
};
use wire::kafka::{ErrorCode, Str};

use super::coordinator::{CoordinatorClient, MemberError};
use super::{REBALANCE, SESSION, jobs};
use crate::history::groups::{Assignment, Join, Who};
use crate::plan::{Group, JOBS};
use crate::workload::{SharedHistory, now};

const JOIN_VERSION: i16 = 7;
const SYNC_VERSION: i16 = 5;
const HEARTBEAT_VERSION: i16 = 4;
const LEAVE_VERSION: i16 = 4;
/// The protocol type and the assignor of the members.
const TYPE: Str = Str::from_static("consumer");
const PROTOCOL: Str = Str::from_static("by turns");
/// A subscription to `jobs`, as consumers write it.
const SUBSCRIPTION: &[u8] = b"\0\x01\0\0\0\x01\0\x04jobs\xff\xff\xff\xff";

pub struct Member {
    coordinator: CoordinatorClient,
    who: Who,
    /// The next offset of each assigned partition.
    next: BTreeMap<i32, i64>,
    /// Whether the member believes that it is in a generation.
    joined: bool,
    /// The coordinator that got the first JoinGroup of this rebalance.
    asked: Option<u32>,
}

impl Member {
    /// A member that has not joined yet.
    pub fn new(group: Group, instance: Option<String>, nodes: u32, history: SharedHistory) -> Self {
        let who = Who { group: group.name, member: String::new(), instance, generation: -1 };
        let coordinator = CoordinatorClient::new(group.name, nodes, history);
        Self { coordinator, who, next: BTreeMap::new(), joined: false, asked: None }
    }

    /// Takes one step: joins, or reads and sends a heartbeat.
    /// With `crashes`, the member crashes if it becomes the leader.
    pub async fn live(&mut self, crashes: bool, commits: bool) -> Result<(), Crashed> {
        let result = match self.joined {
            true => self.work(commits).await,
            false => match self.join().await {
                Ok(joined) => self.enter(joined, crashes).await?,
                Err(error) => Err(error),
            },
        };
        self.recover(result);
        Ok(())
    }

    fn recover(&mut self, result: Result<(), MemberError>) {
        match result {
            Ok(()) | Err(MemberError::NoCoordinator) => {}
            Err(MemberError::MustRejoin) => self.joined = false,
            Err(MemberError::IdRequired(id)) => self.who.member = id.to_string(),
            Err(MemberError::UnknownMember | MemberError::Fenced) => {
                self.joined = false;
                self.who.member.clear();
            }
        }
    }

    async fn join(&mut self) -> Result<JoinGroupResponse, MemberError> {
        let protocol = JoinGroupRequestProtocol::default().with_name(PROTOCOL);
        let request = JoinGroupRequest::default()
            .with_group_id(self.who.group.to_owned().into())
            .with_session_timeout_ms(SESSION.as_millis() as i32)
            .with_rebalance_timeout_ms(REBALANCE.as_millis() as i32)
            .with_member_id(self.who.member.clone().into())
            .with_group_instance_id(self.instance())
            .with_protocol_type(TYPE)
            .with_protocols(vec![protocol.with_metadata(Bytes::from_static(SUBSCRIPTION))]);
        let answer = self.coordinator.call(JOIN_VERSION, &request).await;
        self.asked = self.asked.or(self.coordinator.node());
        let joined = answer?;
        if joined.error_code == ErrorCode::MemberIdRequired.code() {
            return Err(MemberError::IdRequired(joined.member_id));
        }
        self.coordinator.judge(joined.error_code)?;
        Ok(joined)
    }

    /// Completes a join: assigns if the member leads, syncs, and fetches the committed offsets.
    async fn enter(&mut self, joined: JoinGroupResponse, crashes: bool) -> Result<Result<(), MemberError>, Crashed> {
        let leads = joined.leader == joined.member_id;
        self.note_join(&joined, leads);
        if leads && crashes {
            self.coordinator.history.borrow_mut().count("group leader died between join and sync");
            return Err(Crashed);
        }
        let assignments = if leads { self.assign(&joined.members) } else { Vec::new() };
        Ok(self.sync(assignments).await)
    }

    fn note_join(&mut self, joined: &JoinGroupResponse, leads: bool) {
        let (member, generation) = (joined.member_id.to_string(), joined.generation_id);
        self.who = Who { member, generation, ..self.who.clone() };
        let mut history = self.coordinator.history.borrow_mut();
        let group = self.who.group;
        let replaced = |join: &Join| {
            let other = join.who.member != self.who.member && join.who.instance == self.who.instance;
            join.who.group == group && other && join.who.generation == generation
        };
        if self.who.instance.is_some() && history.groups.joins.iter().any(replaced) {
            history.count("static member replaced without a rebalance");
        }
        let asked = self.asked.take();
        if asked.is_some() && asked != self.coordinator.node() {
            history.count("rebalance went on at another coordinator");
        }
        if leads {
            history.count("generations of groups");
            let (members, label) = (joined.members.len(), self.who.label());
            let words = format!("GROUP {group} is in generation {generation}, {members} members, {label} assigns");
            history.tell(now(), words);
        }
        history.groups.joins.push(Join { at: now(), who: self.who.clone(), leads });
    }

    /// Assigns round robin, shifted by one in each generation.
    fn assign(&self, members: &[JoinGroupResponseMember]) -> Vec<SyncGroupRequestAssignment> {
        let label = |member: &JoinGroupResponseMember| {
            member.group_instance_id.as_ref().unwrap_or(&member.member_id).to_string()
        };
        let of = |place: usize| -> BTreeSet<i32> {
            let turn = |index: &i32| (index + self.who.generation) as usize % members.len() == place;
            (0..JOBS.partitions).filter(turn).collect()
        };
        let assigned = members.iter().enumerate().map(|(place, member)| (label(member), of(place))).collect();
        let groups = &mut self.coordinator.history.borrow_mut().groups;
        groups.assigned.entry((self.who.group, self.who.generation)).or_default().push(assigned);
        let assignment = |(place, member): (usize, &JoinGroupResponseMember)| {
            let partitions: Vec<u8> = of(place).into_iter().map(|index| index as u8).collect();
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(partitions.into())
        };
        members.iter().enumerate().map(assignment).collect()
    }

    async fn sync(&mut self, assignments: Vec<SyncGroupRequestAssignment>) -> Result<(), MemberError> {
        let request = SyncGroupRequest::default()
            .with_group_id(self.who.group.to_owned().into())
            .with_generation_id(self.who.generation)
            .with_member_id(self.who.member.clone().into())
            .with_group_instance_id(self.instance())
            .with_protocol_type(Some(TYPE))
            .with_protocol_name(Some(PROTOCOL))
            .with_assignments(assignments);
        let synced = self.coordinator.call(SYNC_VERSION, &request).await?;
        self.coordinator.judge(synced.error_code)?;
        let partitions: Vec<i32> = synced.assignment.iter().map(|index| i32::from(*index)).collect();
        let share = Assignment { at: now(), who: self.who.clone(), partitions: partitions.iter().copied().collect() };
        self.coordinator.history.borrow_mut().groups.shares.push(share);
        self.next = self.coordinator.offsets(&partitions).await?;
        self.joined = true;
        Ok(())
    }

    /// Reads each partition, sends a heartbeat, and commits if `commits` is set or a rebalance has begun.
    async fn work(&mut self, commits: bool) -> Result<(), MemberError> {
        self.read().await;
        let response = self.heartbeat().await;
        if commits || matches!(response, Err(MemberError::MustRejoin)) {
            self.commit().await?;
        }
        response
    }

    async fn read(&mut self) {
        for (index, next) in &mut self.next {
            jobs::go_on(&mut self.coordinator, *index, next).await;
        }
    }

    async fn heartbeat(&mut self) -> Result<(), MemberError> {
        let request = HeartbeatRequest::default()
            .with_group_id(self.who.group.to_owned().into())
            .with_generation_id(self.who.generation)
            .with_member_id(self.who.member.clone().into())
            .with_group_instance_id(self.instance());
        let response = self.coordinator.call(HEARTBEAT_VERSION, &request).await?;
        self.coordinator.judge(response.error_code)
    }

    async fn commit(&mut self) -> Result<(), MemberError> {
        if self.next.is_empty() {
            return Ok(());
        }
        self.coordinator.commit(&self.who, &self.next).await
    }

    /// Resumes after a stall and commits stale offsets, as a zombie does.
    pub async fn wake(&mut self) {
        if !self.joined || self.next.is_empty() {
            return;
        }
        let result = self.commit().await;
        let mut history = self.coordinator.history.borrow_mut();
        match &result {
            Err(MemberError::Fenced) => history.count("old life of a static member refused"),
            Err(MemberError::MustRejoin | MemberError::UnknownMember) => history.count("zombie commit refused"),
            _ => {}
        }
        drop(history);
        self.recover(result);
    }

    /// Commits and leaves the group, ignoring errors.
    pub async fn leave(&mut self) {
        if self.joined {
            let _too_late = self.commit().await;
        }
        let member = MemberIdentity::default().with_member_id(self.who.member.clone().into());
        let request = LeaveGroupRequest::default().with_group_id(self.who.group.to_owned().into());
        let request = request.with_members(vec![member.with_group_instance_id(self.instance())]);
        let _unheard = self.coordinator.call(LEAVE_VERSION, &request).await;
        self.joined = false;
    }

    fn instance(&self) -> Option<Str> {
        self.who.instance.clone().map(Str::from)
    }
}

/// The member crashed on purpose between join and sync.
pub struct Crashed;
