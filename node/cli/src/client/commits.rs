//! All groups of a cluster, and all committed offsets of a group with their metadata.

use std::collections::BTreeMap;

use wire::kafka::ErrorCode;
use wire::kafka::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use wire::kafka::messages::offset_fetch::OffsetFetchRequestGroup;
use wire::kafka::messages::{ListGroupsRequest, OffsetCommitRequest, OffsetFetchRequest, OffsetFetchResponse};

use super::{Client, Error, TopicPartition, text};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    pub offset: i64,
    pub metadata: String,
}

pub type Commits = BTreeMap<TopicPartition, Commit>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupType {
    /// A consumer group of either protocol, or a group that only stores offsets.
    Consumer,
    Share,
    /// Such as `streams` or `connect`.
    Other(String),
}

/// Lists groups of all types, and reads and sets their positions without joining them.
#[derive(Clone, Copy)]
pub struct GroupAdmin<'a>(pub(super) &'a Client);

impl Client {
    pub fn group_admin(&self) -> GroupAdmin<'_> {
        GroupAdmin(self)
    }
}

impl GroupAdmin<'_> {
    /// The groups that this user may describe. Each broker lists only those that it coordinates, so all must answer.
    pub async fn groups(self) -> Result<BTreeMap<String, GroupType>, Error> {
        match self.reachable_groups().await? {
            (groups, None) => Ok(groups),
            (_, Some(error)) => Err(error),
        }
    }

    /// The groups of the brokers that answer, and the error of a broker that does not.
    pub async fn reachable_groups(self) -> Result<(BTreeMap<String, GroupType>, Option<Error>), Error> {
        let mut groups = BTreeMap::new();
        let mut failure = None;
        for broker in self.0.metadata(Some(&[]), false).await?.brokers {
            match self.groups_of(broker.node_id).await {
                Ok(listed) => groups.extend(listed),
                Err(error) => failure = Some(error),
            }
        }
        Ok((groups, failure))
    }

    async fn groups_of(self, broker: i32) -> Result<Vec<(String, GroupType)>, Error> {
        let answer = self.0.broker(broker).await?.call(&ListGroupsRequest::default()).await?;
        Error::check(answer.error_code)?;
        let typed = answer.groups.iter().map(|group| {
            let group_type = match group.protocol_type.as_str() {
                "" | "consumer" => GroupType::Consumer,
                "share" => GroupType::Share,
                other => GroupType::Other(other.to_owned()),
            };
            (group.group_id.to_string(), group_type)
        });
        Ok(typed.collect())
    }

    /// What a group has committed in all topics. Commits of open transactions are left out.
    pub async fn commits(self, group: &str) -> Result<Commits, Error> {
        self.fetch_commits(group, false).await
    }

    /// Like [`Self::commits`], but fails with UNSTABLE_OFFSET_COMMIT while a transaction has commits of the group.
    pub async fn stable_commits(self, group: &str) -> Result<Commits, Error> {
        self.fetch_commits(group, true).await
    }

    async fn fetch_commits(self, group: &str, require_stable: bool) -> Result<Commits, Error> {
        let asked = OffsetFetchRequestGroup { group_id: text(group), topics: None, ..Default::default() };
        let request = OffsetFetchRequest { groups: vec![asked], require_stable, ..Default::default() };
        let read = |answer: OffsetFetchResponse| {
            let answer = answer.groups.into_iter().next().ok_or(Error::NoLeader)?;
            if answer.error_code != ErrorCode::GroupIdNotFound.code() {
                Error::check(answer.error_code)?;
            }
            let mut commits = Commits::new();
            for topic in answer.topics {
                for partition in topic.partitions {
                    Error::check(partition.error_code)?;
                    if partition.committed_offset >= 0 {
                        let metadata = partition.metadata.map(|metadata| metadata.to_string()).unwrap_or_default();
                        let commit = Commit { offset: partition.committed_offset, metadata };
                        commits.insert((topic.name.to_string(), partition.partition_index), commit);
                    }
                }
            }
            Ok(commits)
        };
        self.0.ask_coordinator(group, &request, read).await
    }

    /// Commits offsets of a group without members. They carry no leader epoch, which holds in only one cluster.
    pub async fn commit_all(self, group: &str, commits: &Commits) -> Result<(), Error> {
        let mut by_topic = BTreeMap::<&str, Vec<_>>::new();
        for ((topic, partition), commit) in commits {
            by_topic.entry(topic).or_default().push(OffsetCommitRequestPartition {
                partition_index: *partition,
                committed_offset: commit.offset,
                committed_leader_epoch: -1,
                committed_metadata: Some(text(&commit.metadata)),
                ..Default::default()
            });
        }
        let topic =
            |(name, partitions)| OffsetCommitRequestTopic { name: text(name), partitions, ..Default::default() };
        let request = OffsetCommitRequest {
            group_id: text(group),
            generation_id_or_member_epoch: -1,
            topics: by_topic.into_iter().map(topic).collect(),
            ..Default::default()
        };
        self.0.send_commit(&request).await
    }
}
