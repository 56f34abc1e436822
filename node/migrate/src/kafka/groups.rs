//! Reads the positions of consumer groups and share groups, without joining them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use node_client::{Client, Commit, Commits, ConfigChange, Error, GroupType, Offsets, text};
use node_tools::output::warn;
use wire::kafka::messages::HeartbeatRequest;
use wire::kafka::{ApiKey, ErrorCode};

use super::sides::Sides;
use crate::source::{Partition, Position, Positions, Side};

/// The detail of a share group's position.
const SHARE: &str = "share";
/// Precedes the commit's metadata in the detail of a consumer group's position.
const COMMIT: &str = "commit:";
const GROUPS_IN_FLIGHT: usize = 16;

/// Each broker gets one request for the names of its groups, and one for the offsets of its consumer groups.
pub async fn positions(sides: &Sides, side: Side, logs: &BTreeSet<String>) -> Result<BTreeMap<String, Positions>> {
    let admin = sides.client(side).group_admin();
    let mut all = BTreeMap::new();
    // These groups are read one by one, from whichever broker coordinates them by then.
    let mut others = BTreeMap::new();
    for broker in sides.client(side).metadata(Some(&[]), false).await?.brokers {
        let groups = match admin.groups_of(broker.node_id).await {
            // Flotilla keeps listing a node that is down, and a group may be between two coordinators.
            Err(_) if side == Side::Flotilla => {
                others.extend(sides.source.group_admin().groups().await?);
                continue;
            }
            groups => groups?,
        };
        let consumers = groups.iter().filter(|(_, kind)| *kind != GroupType::Share).map(|(name, _)| name.as_str());
        for (group, commits) in admin.commits_at(broker.node_id, &Vec::from_iter(consumers)).await? {
            if !commits.as_ref().is_err_and(Error::is_retriable) {
                all.insert(group.clone(), select(sides, side, &group, commits, COMMIT, logs)?);
            }
        }
        others.extend(groups);
    }

    others.retain(|group, _| !all.contains_key(group));
    let reads = stream::iter(others).map(|(group, kind)| async move {
        let positions = match kind {
            GroupType::Share => select(sides, side, &group, admin.all_share_starts(&group).await, SHARE, logs)?,
            _ => select(sides, side, &group, admin.commits(&group).await, COMMIT, logs)?,
        };
        anyhow::Ok((group, positions))
    });
    all.extend(reads.buffer_unordered(GROUPS_IN_FLIGHT).try_collect::<Vec<_>>().await?);
    all.retain(|_, positions| !positions.is_empty());
    Ok(all)
}

/// The positions in `logs`. `prefix` starts their details.
fn select(
    sides: &Sides,
    side: Side,
    group: &str,
    commits: Result<Commits, Error>,
    prefix: &str,
    logs: &BTreeSet<String>,
) -> Result<Positions> {
    let commits = match commits {
        // A user who may describe the cluster also sees the names of groups that are not theirs to move.
        Err(Error::Code { code: ErrorCode::GroupAuthorizationFailed, .. }) => Commits::new(),
        commits => commits.with_context(|| format!("cannot read the offsets of group {group}"))?,
    };

    let mut positions = Positions::new();
    for ((topic, index), Commit { offset, metadata }) in commits {
        if let Some(log) = sides.renames.log_on(side, &topic).filter(|log| logs.contains(*log)) {
            let partition = Partition { log: log.to_owned(), index };
            positions.insert(partition, Position { offset, detail: format!("{prefix}{metadata}") });
        }
    }
    Ok(positions)
}

/// Divides positions into the commits of a consumer group, and the start offsets of a share group by topic.
pub fn by_type<'a>(sides: &'a Sides, side: Side, positions: &'a Positions) -> (Commits, BTreeMap<&'a str, Offsets>) {
    let mut commits = Commits::new();
    let mut starts = BTreeMap::<&str, Offsets>::new();
    for (partition, position) in positions {
        if let Some(metadata) = position.detail.strip_prefix(COMMIT) {
            let commit = Commit { offset: position.offset, metadata: metadata.to_owned() };
            commits.insert(sides.key(side, partition), commit);
        } else {
            starts.entry(sides.topic(side, &partition.log)).or_default().insert(partition.index, position.offset);
        }
    }
    (commits, starts)
}

/// Copies the configs that are set on a group to Flotilla. The group can move without them, so a rejection is a
/// warning.
pub async fn copy_configs(sides: &Sides, group: &str) -> Result<()> {
    let copied = async {
        let changes = own_configs(&sides.source, group).await?;
        if changes.is_empty() { Ok(()) } else { sides.flotilla.alter_group(group, &changes).await }
    };
    match copied.await {
        Err(error) if !error.is_retriable() => warn(format!("cannot copy the configs of group {group}: {error}")),
        outcome => outcome?,
    }
    Ok(())
}

pub async fn own_configs(source: &Client, group: &str) -> Result<Vec<ConfigChange>, Error> {
    // Kafka 3 has no group configs. Version 4 is the first that does not offer Fetch v0.
    let fetch_versions = source.any().await?.versions().get(&(ApiKey::Fetch as i16)).copied();
    if fetch_versions.is_some_and(|(oldest, _)| oldest == 0) {
        return Ok(Vec::new());
    }
    let own = source.group_configs(group).await?.into_iter().filter(|entry| entry.own);
    Ok(own.filter_map(|entry| Some(ConfigChange::Set(entry.name, entry.value?))).collect())
}

/// An open transaction with offsets of the group counts as a member, because it can still move the group.
pub async fn has_members(client: &Client, group: &str) -> Result<bool> {
    if let Some(members) = client.group_admin().share_members(group).await? {
        return Ok(!members.is_empty());
    }
    match client.group_admin().stable_commits(group).await {
        Err(Error::Code { code: ErrorCode::UnstableOffsetCommit, .. }) => Ok(true),
        Err(error) => Err(error.into()),
        Ok(_) => Ok(!client.members(group).await?.is_empty()),
    }
}

/// A heartbeat needs the same permission as a commit, and changes nothing if it names no member.
pub async fn check_may_commit(source: &Client, group: &str) -> Result<()> {
    let request = HeartbeatRequest { group_id: text(group), ..Default::default() };
    let answer = source.coordinator(group).await?.call(&request).await?;
    ensure!(
        answer.error_code != ErrorCode::GroupAuthorizationFailed.code(),
        "the source's user may not commit offsets of group {group}: allow Read on the group, or use --no-rollback"
    );
    Ok(())
}
