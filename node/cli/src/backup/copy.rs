//! Copies the planned replicas into the folder, from all nodes at once. Where a replica moves away or its node dies,
//! another replica stands in with the same entries.
//! Invariant: memory holds one piece for each node, whatever the size of the logs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use indicatif::ProgressBar;
use model::{GroupId, NodeId};
use node_core::backup::{BackupFile, BackupFolder, Error, Indexes, LeftOut, Manifest};
use raft::backup::Frame;
use tokio::time::{Instant, sleep};

use super::plan::{Plan, Source};
use super::session::{RETRY, Session};
use crate::{output, terminal};

/// How many replicas of one group are tried.
const REPLICAS_MAX: u32 = 5;
/// How long to wait for a replica that catches up, or for a node that restarts.
const STAND_IN_WITHIN: Duration = Duration::from_secs(15);

/// What to do about a partition that no replica can deliver.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnLoss {
    Fail,
    LeaveOut,
}

enum Outcome {
    Copied(BackupFile),
    /// The group's topic was deleted meanwhile.
    Deleted,
    Lost(anyhow::Error),
}

/// A cut on a node.
#[derive(Clone, Copy)]
struct Replica {
    node: NodeId,
    indexes: Indexes,
}

struct Copier<'a> {
    session: &'a Session,
    folder: &'a BackupFolder,
    bar: ProgressBar,
    on_loss: OnLoss,
}

/// Writes the file of each group. A failure of the folder is an [`Error`].
pub async fn all(session: &Session, plan: &Plan, folder: &BackupFolder, on_loss: OnLoss) -> anyhow::Result<Manifest> {
    let bar = terminal::bytes_bar("copying", plan.sources.iter().map(|source| source.bytes).sum())?;
    let copier = Copier { session, folder, bar, on_loss };
    let shares = session.nodes.addresses.keys().map(|node| copier.share_of(*node, plan));
    let outcomes = try_join_all(shares).await?;

    let mut manifest = Manifest {
        lacks_security: plan.lacks_security,
        format: Manifest::FORMAT,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: session.nodes.cluster_id.clone(),
        time: output::time(plan.wall_ms),
        parts: BTreeMap::new(),
        deleted: BTreeSet::new(),
        left_out: plan.left_out.clone(),
    };
    for (Source { group, name, .. }, outcome) in outcomes.into_iter().flatten() {
        match outcome {
            Outcome::Copied(part) => {
                manifest.parts.insert(*group, part);
            }
            Outcome::Deleted => {
                copier.bar.suspend(|| output::warn(format!("{name} was deleted meanwhile; its topic is left out")));
                manifest.left_out.remove(group);
                manifest.deleted.insert(*group);
            }
            Outcome::Lost(error) => {
                let lost = LeftOut { name: name.clone(), reason: format!("{error:#}"), has_older_copy: false };
                manifest.left_out.insert(*group, lost);
            }
        }
    }
    Ok(manifest)
}

impl Copier<'_> {
    /// Copies the groups that the plan takes from `node`.
    async fn share_of<'a>(&self, node: NodeId, plan: &'a Plan) -> anyhow::Result<Vec<(&'a Source, Outcome)>> {
        let mut outcomes = Vec::new();
        let mut has_failed = false;
        for source in plan.sources.iter().filter(|source| source.node == node) {
            // A node that hangs must not cost its timeouts again for each of its groups.
            let stand_in = if has_failed { self.stand_in(source, node).await } else { None };
            let first = stand_in.unwrap_or(Replica { node, indexes: source.indexes });

            let may_lose = self.on_loss == OnLoss::LeaveOut && source.group != GroupId::CONTROLLER;
            match self.group(source, first, &mut has_failed).await? {
                Outcome::Lost(error) if !may_lose => return Err(error.context(source.name.clone())),
                outcome => outcomes.push((source, outcome)),
            }
        }
        Ok(outcomes)
    }

    /// Copies a group from `replica`, or else sets `has_failed` and turns to the others.
    async fn group(&self, source: &Source, mut replica: Replica, has_failed: &mut bool) -> anyhow::Result<Outcome> {
        let mut attempt = 1;
        loop {
            let copied = self.replica(source, replica).await;
            let error = match copied.with_context(|| format!("node {} did not deliver it", replica.node)) {
                Ok(Some(part)) => return Ok(Outcome::Copied(part)),
                Ok(None) => {
                    self.folder.discard_part(source.group)?;
                    return Ok(Outcome::Deleted);
                }
                Err(error) => match error.downcast::<Error>() {
                    Ok(of_folder) => return Err(of_folder.into()),
                    Err(error) => error,
                },
            };
            *has_failed = true;
            self.folder.discard_part(source.group)?;
            if attempt == REPLICAS_MAX {
                return Ok(Outcome::Lost(error));
            }

            let deadline = Instant::now() + STAND_IN_WITHIN;
            replica = loop {
                match self.stand_in(source, replica.node).await {
                    Some(other) => break other,
                    None if Instant::now() >= deadline => return Ok(Outcome::Lost(error)),
                    None => sleep(RETRY).await,
                }
            };
            attempt += 1;
        }
    }

    /// Asks each node for a replica that shows the backup's moment, the node that has `failed` last.
    async fn stand_in(&self, source: &Source, failed: NodeId) -> Option<Replica> {
        let mut nodes: Vec<NodeId> = self.session.nodes.addresses.keys().copied().collect();
        nodes.sort_by_key(|node| (*node <= failed, *node));
        for node in nodes {
            if let Ok(indexes) = self.session.stand_in(node, source.group, source.needed).await {
                return Some(Replica { node, indexes });
            }
        }
        None
    }

    /// `None` if the group's topic was deleted meanwhile.
    async fn replica(&self, source: &Source, replica: Replica) -> anyhow::Result<Option<BackupFile>> {
        let mut file = self.folder.write_part(source.group)?;
        let mut next = replica.indexes.first;
        while next <= replica.indexes.last {
            let Some(bytes) = self.session.read(replica.node, source.group, next).await? else { return Ok(None) };
            ensure!(!bytes.is_empty(), "the log ends before entry {next}");
            let mut rest = &bytes[..];
            while let Some(frame) = Frame::read(&mut rest)? {
                ensure!(frame.index == next, "entry {} came in place of {next}", frame.index);
                next += 1;
            }
            file.write(&bytes)?;
            self.bar.inc(bytes.len() as u64);
        }
        Ok(Some(file.finish(&source.name)?))
    }
}
