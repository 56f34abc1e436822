//! A client of one group's coordinator. It finds the coordinator again when it moves, and records commits and offset
//! fetches.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use wire::kafka::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use wire::kafka::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponseGroup, OffsetFetchResponsePartitions,
};
use wire::kafka::messages::{FindCoordinatorRequest, OffsetCommitRequest, OffsetFetchRequest, RequestBody};
use wire::kafka::{ErrorCode, Str};

use crate::history::groups::{Fetch, Outcome, Who};
use crate::plan::{GROUPS, JOBS};
use crate::workload::client::Client;
use crate::workload::{SharedHistory, now};

/// The versions of FindCoordinator, OffsetCommit and OffsetFetch that this client sends.
pub const FIND_VERSION: i16 = 4;
const COMMIT_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 8;
/// Pause between two requests of a watcher, milliseconds.
const WATCH_MS: std::ops::Range<u64> = 60..250;
/// A slower failure means that the coordinator was lost while the request waited.
const WAITED: Duration = Duration::from_millis(300);

/// Why a member's request failed.
#[derive(Debug)]
pub enum MemberError {
    /// No response came, or the node is not the coordinator.
    NoCoordinator,
    /// The group is rebalancing, or the member's generation is stale.
    MustRejoin,
    /// The group does not know the member any more.
    UnknownMember,
    /// Another member has taken the instance id.
    Fenced,
    /// The member must join again with this id.
    IdRequired(Str),
}

/// What an error code means to a member.
pub fn judge(code: i16) -> Result<(), MemberError> {
    match ErrorCode::from_i16(code) {
        Some(ErrorCode::None) => Ok(()),
        Some(ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress | ErrorCode::StaleMemberEpoch) => {
            Err(MemberError::MustRejoin)
        }
        Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) => Err(MemberError::UnknownMember),
        Some(ErrorCode::FencedInstanceId) => Err(MemberError::Fenced),
        _ => Err(MemberError::NoCoordinator),
    }
}

pub struct CoordinatorClient {
    pub group: &'static str,
    /// Members also fetch records through this client.
    pub client: Client,
    pub history: SharedHistory,
    node: Option<u32>,
}

impl CoordinatorClient {
    /// A client that has not found its coordinator yet.
    pub fn new(group: &'static str, nodes: u32, history: SharedHistory) -> Self {
        Self { group, client: Client::new(nodes, 2), history, node: None }
    }

    /// The coordinator's node, if known.
    pub fn node(&self) -> Option<u32> {
        self.node
    }

    /// Forgets the coordinator, so that the next call looks for it.
    pub fn lost(&mut self) -> MemberError {
        self.node = None;
        MemberError::NoCoordinator
    }

    /// Maps an error code, and forgets a node that is not the coordinator.
    pub fn judge(&mut self, code: i16) -> Result<(), MemberError> {
        judge(code).map_err(|error| if matches!(error, MemberError::NoCoordinator) { self.lost() } else { error })
    }

    /// Calls the coordinator.
    pub async fn call<T: RequestBody>(&mut self, version: i16, request: &T) -> Result<T::Response, MemberError> {
        let node = match self.node {
            Some(node) => node,
            None => self.find().await?,
        };
        self.node = Some(node);
        let answer = self.client.call_node(node, version, request).await;
        answer.map_err(|_| self.lost())
    }

    async fn find(&mut self) -> Result<u32, MemberError> {
        let key = self.group.to_owned().into();
        let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![key]);
        let answer = self.client.call_any(FIND_VERSION, &find).await.map_err(|_| MemberError::NoCoordinator)?;
        let found =
            answer.coordinators.first().filter(|found| found.error_code == 0).ok_or(MemberError::NoCoordinator)?;
        u32::try_from(found.node_id).map_err(|_| MemberError::NoCoordinator)
    }

    /// The committed offsets of these partitions, or 0 where there is none.
    pub async fn offsets(&mut self, partitions: &[i32]) -> Result<BTreeMap<i32, i64>, MemberError> {
        let begun = now();
        let request = OffsetFetchRequest::default().with_groups(vec![asked(self.group, partitions)]);
        let answer = self.call(FETCH_VERSION, &request).await?;
        let answer = answer.groups.into_iter().next().ok_or(MemberError::NoCoordinator)?;
        self.judge(answer.error_code)?;
        let found = note(&self.history, self.group, begun, answer);
        if found.len() == partitions.len() { Ok(found) } else { Err(MemberError::NoCoordinator) }
    }

    /// Commits `offsets` for `who`, with the commit's number as metadata.
    pub async fn commit(&mut self, who: &Who, offsets: &BTreeMap<i32, i64>) -> Result<(), MemberError> {
        let offsets: Vec<_> = offsets.iter().map(|(index, offset)| (*index, *offset)).collect();
        let begun = now();
        let number = self.history.borrow_mut().groups.commit(begun, who.clone(), offsets.clone());
        let answer = self.call(COMMIT_VERSION, &commit_request(who, &offsets, number)).await;
        let codes = answer.map(|answer| answer.topics.into_iter().flat_map(|topic| topic.partitions));
        let code = codes.map(|codes| codes.map(|partition| partition.error_code).max().unwrap_or(-1));
        let judged = code.and_then(|code| self.judge(code));
        let outcome = match &judged {
            Ok(()) => Outcome::Done,
            Err(MemberError::NoCoordinator) => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        };
        let mut history = self.history.borrow_mut();
        history.count(match outcome {
            Outcome::Done => "commits acknowledged",
            Outcome::Refused => "commits refused",
            Outcome::Unknown if now() - begun >= WAITED => "commit lost its coordinator",
            Outcome::Unknown => "commits of unknown outcome",
        });
        history.end_commit(now(), number, outcome);
        judged
    }
}

fn asked(group: &'static str, partitions: &[i32]) -> OffsetFetchRequestGroup {
    let name = JOBS.name.to_owned().into();
    let topic = OffsetFetchRequestTopics::default().with_name(name).with_partition_indexes(partitions.to_vec());
    let asked = OffsetFetchRequestGroup::default().with_group_id(group.to_owned().into()).with_member_epoch(-1);
    asked.with_topics(Some(vec![topic]))
}

/// Records the committed offsets in a coordinator's response, and returns them.
fn note(
    history: &SharedHistory,
    group: &'static str,
    begun: Duration,
    answer: OffsetFetchResponseGroup,
) -> BTreeMap<i32, i64> {
    let whole = |partition: &OffsetFetchResponsePartitions| partition.error_code == 0;
    let mut offsets = BTreeMap::new();
    for partition in answer.topics.into_iter().flat_map(|topic| topic.partitions).filter(whole) {
        let offset = partition.committed_offset;
        let number = partition.metadata.as_ref().and_then(|metadata| metadata.as_str().parse().ok());
        // An offset without valid metadata gets a number that no commit has, so the checker reports it.
        let found = (offset >= 0).then(|| (offset, number.unwrap_or(usize::MAX)));
        let cursor = (group, partition.partition_index);
        history.borrow_mut().groups.fetches.push(Fetch { cursor, during: (begun, now()), found });
        offsets.insert(partition.partition_index, offset.max(0));
    }
    offsets
}

fn commit_request(who: &Who, offsets: &[(i32, i64)], number: usize) -> OffsetCommitRequest {
    let partition = |(index, offset): &(i32, i64)| {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(*index);
        let partition = partition.with_committed_offset(*offset).with_committed_leader_epoch(-1);
        partition.with_committed_metadata(Some(number.to_string().into()))
    };
    let topic = OffsetCommitRequestTopic::default().with_name(JOBS.name.to_owned().into());
    let topic = topic.with_partitions(offsets.iter().map(partition).collect());
    OffsetCommitRequest::default()
        .with_group_id(who.group.to_owned().into())
        .with_generation_id_or_member_epoch(who.generation)
        .with_member_id(who.member.clone().into())
        .with_group_instance_id(who.instance.clone().map(Str::from))
        .with_topics(vec![topic])
}

/// Asks one node again and again for what all groups have committed, whether it coordinates them or not.
pub async fn watch(node: u32, nodes: u32, history: SharedHistory, mut rng: SmallRng, until: Duration) {
    let mut client = Client::impatient(nodes, node);
    let all: Vec<i32> = (0..JOBS.partitions).collect();
    let request = OffsetFetchRequest::default();
    let request = request.with_groups(GROUPS.iter().map(|group| asked(group.name, &all)).collect());
    while now() < until {
        tokio::time::sleep(Duration::from_millis(rng.random_range(WATCH_MS))).await;
        let begun = now();
        let Ok(answer) = client.call_node(node, FETCH_VERSION, &request).await else { continue };
        for (group, answer) in GROUPS.iter().zip(answer.groups) {
            if answer.error_code == 0 {
                note(&history, group.name, begun, answer);
                history.borrow_mut().count("offsets told to watchers");
            }
        }
    }
}
