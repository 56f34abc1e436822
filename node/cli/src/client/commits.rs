//! All groups of a cluster, and all committed offsets of a group with their metadata.

use std::collections::BTreeMap;

use wire::kafka::messages::ListGroupsRequest;

use super::group::{commit_request, fetch_commits};
use super::{Client, Commits, Error};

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
        fetch_commits(self.0, group, None, false).await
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
