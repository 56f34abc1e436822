//! All groups of a cluster, and all committed offsets of a group with their metadata.

use std::collections::BTreeMap;

use wire::kafka::messages::offset_fetch::OffsetFetchRequestGroup;
use wire::kafka::messages::{ListGroupsRequest, OffsetFetchRequest};

use crate::group::{commit_request, fetch_commits, read_commits};
use crate::{Client, Commits, Error, text};

const GROUPS_PER_REQUEST: usize = 500;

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
pub struct GroupAdmin<'a>(pub(crate) &'a Client);

impl Client {
    pub fn group_admin(&self) -> GroupAdmin<'_> {
        GroupAdmin(self)
    }
}

impl GroupAdmin<'_> {
    /// The groups that this user may describe. Each broker lists only those that it coordinates, so all must answer.
    pub async fn groups(self) -> Result<BTreeMap<String, GroupType>, Error> {
        let mut groups = BTreeMap::new();
        for broker in self.0.metadata(Some(&[]), false).await?.brokers {
            groups.extend(self.groups_of(broker.node_id).await?);
        }
        Ok(groups)
    }

    /// The groups that one broker coordinates.
    pub async fn groups_of(self, broker: i32) -> Result<Vec<(String, GroupType)>, Error> {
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
        fetch_commits(self.0, group, None, false).await
    }

    /// Like [`Self::commits`], for many groups of one coordinator (KIP-709). Does not retry.
    pub async fn commits_at(
        self,
        broker: i32,
        groups: &[&str],
    ) -> Result<Vec<(String, Result<Commits, Error>)>, Error> {
        let asked =
            |group: &&str| OffsetFetchRequestGroup { group_id: text(group), topics: None, ..Default::default() };
        let mut commits = Vec::new();
        for groups in groups.chunks(GROUPS_PER_REQUEST) {
            let request = OffsetFetchRequest { groups: groups.iter().map(asked).collect(), ..Default::default() };
            let answers = self.0.broker(broker).await?.call(&request).await?.groups;
            commits.extend(answers.into_iter().map(|answer| (answer.group_id.to_string(), read_commits(answer))));
        }
        Ok(commits)
    }

    /// Like [`Self::commits`], but fails with UNSTABLE_OFFSET_COMMIT while a transaction has commits of the group.
    pub async fn stable_commits(self, group: &str) -> Result<Commits, Error> {
        fetch_commits(self.0, group, None, true).await
    }

    /// Commits offsets of a group without members.
    pub async fn commit_all(self, group: &str, commits: &Commits) -> Result<(), Error> {
        self.0.send_commit(&commit_request(group, commits)).await
    }
}
