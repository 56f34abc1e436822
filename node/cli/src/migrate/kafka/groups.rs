//! Reads and writes the positions of consumer groups and share groups, without joining them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use wire::kafka::messages::HeartbeatRequest;
use wire::kafka::{ApiKey, ErrorCode};

use super::sides::{Sides, key};
use crate::client::{Client, Commit, Commits, ConfigChange, Error, GroupType, Offsets, text};
use crate::migrate::source::{Partition, Position, Positions, Side};
use crate::output::warn;

/// The detail of a share group's position.
const SHARE: &str = "share";
/// Precedes the commit's metadata in the detail of a consumer group's position.
const COMMIT: &str = "commit:";
const GROUPS_IN_FLIGHT: usize = 16;

pub async fn positions(sides: &Sides, side: Side, logs: &BTreeSet<String>) -> Result<BTreeMap<String, Positions>> {
    let client = sides.client(side);
    let groups = match client.group_admin().reachable_groups().await? {
        (groups, None) => groups,
        // Flotilla keeps listing a node that is down, and a group may be between two coordinators.
        (groups, Some(_)) if side == Side::Flotilla => {
            sides.source.group_admin().groups().await?.into_iter().chain(groups).collect()
        }
        (_, Some(error)) => return Err(error.into()),
    };
    let reads = stream::iter(groups).map(|(group, group_type)| async move {
        let positions = positions_of(client, &group, &group_type, logs).await;
        let positions = positions.with_context(|| format!("cannot read the offsets of group {group}"))?;
        anyhow::Ok((group, positions))
    });
    let mut all: BTreeMap<String, Positions> = reads.buffer_unordered(GROUPS_IN_FLIGHT).try_collect().await?;
    all.retain(|_, positions| !positions.is_empty());
    Ok(all)
}

async fn positions_of(
    client: &Client,
    group: &str,
    group_type: &GroupType,
    logs: &BTreeSet<String>,
) -> Result<Positions> {
    let (commits, prefix) = match group_type {
        GroupType::Share => (client.group_admin().all_share_starts(group).await, SHARE),
        _ => (client.group_admin().commits(group).await, COMMIT),
    };
    let commits = match commits {
        // A user who may describe the cluster also sees the names of groups that are not theirs to move.
        Err(Error::Code { code: ErrorCode::GroupAuthorizationFailed, .. }) => Commits::new(),
        commits => commits?,
    };

    let mut positions = Positions::new();
    for ((log, index), Commit { offset, metadata }) in commits {
        if logs.contains(&log) {
            positions.insert(Partition { log, index }, Position { offset, detail: format!("{prefix}{metadata}") });
        }
    }
    Ok(positions)
}

pub async fn write(client: &Client, group: &str, positions: &Positions) -> Result<()> {
    let mut commits = Commits::new();
    let mut starts = BTreeMap::<&str, Offsets>::new();
    for (partition, position) in positions {
        if let Some(metadata) = position.detail.strip_prefix(COMMIT) {
            commits.insert(key(partition), Commit { offset: position.offset, metadata: metadata.to_owned() });
        } else {
            starts.entry(&partition.log).or_default().insert(partition.index, position.offset);
        }
    }

    if !commits.is_empty() {
        client.group_admin().commit_all(group, &commits).await?;
    }
    for (topic, starts) in starts {
        client.group_admin().set_share_starts(group, topic, &starts).await?;
    }
    Ok(())
}

/// Copies the configs that are set on a group to Flotilla. The group can move without them, so a refusal is a warning.
pub async fn copy_configs(sides: &Sides, group: &str) -> Result<()> {
    // Kafka 3 has no group configs. Version 4 is the first that does not offer Fetch v0.
    let fetch_versions = sides.source.any().await?.versions().get(&(ApiKey::Fetch as i16)).copied();
    if fetch_versions.is_some_and(|(oldest, _)| oldest == 0) {
        return Ok(());
    }
    let copied = async {
        let own = sides.source.group_configs(group).await?.into_iter().filter(|entry| entry.own);
        let changes = Vec::from_iter(own.filter_map(|entry| Some(ConfigChange::Set(entry.name, entry.value?))));
        if changes.is_empty() { Ok(()) } else { sides.flotilla.alter_group(group, &changes).await }
    };
    match copied.await {
        Err(error) if !error.is_retriable() => warn(format!("cannot copy the configs of group {group}: {error}")),
        outcome => outcome?,
    }
    Ok(())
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
