//! `flotilla backup`: pauses all nodes for a moment, then copies each Raft group from one of them while clients go on.
//! Invariant: the backup holds everything that was acknowledged before the command began, or the command fails.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use futures::future::{join_all, try_join_all};
use indicatif::ProgressBar;
use model::{GroupId, NodeId};
use raft::backup::{Frame, Progress};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

use super::discover::Nodes;
use super::{Admin, Output, delete, http, output, post, terminal};
use crate::backup::{Folder, Manifest, NodeCut, Part, ReplicaCut};

/// How often to try pausing the nodes, since a pause fails during an election.
const ATTEMPTS: u32 = 15;
const RETRY: Duration = Duration::from_secs(1);
/// How many partitions without a leader an error names.
const NAMES_SHOWN: usize = 5;

#[derive(Debug, Args)]
pub struct Options {
    /// A new or empty folder
    folder: PathBuf,
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
}

/// One backup, on the nodes that answer.
struct Backup {
    id: u64,
    nodes: Nodes,
}

/// The moment of a backup, and where to find it.
struct Plan {
    wall_ms: i64,
    sources: Vec<Source>,
}

struct Source {
    group: GroupId,
    name: String,
    cut: ReplicaCut,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let folder = Folder::create(&options.folder)?;
    let (backup, plan) = begin(&options.admin.admin).await?;
    let copied = tokio::select! {
        copied = backup.copy(&plan, &folder) => copied,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    backup.end().await;
    let path = options.folder.display();
    let manifest = copied.with_context(|| format!("{path} is incomplete; delete it and try again"))?;
    folder.seal(&manifest)?;
    output::print(options.output.output, &manifest, |manifest| {
        output::pairs(&[
            ("backup", path.to_string()),
            ("of cluster", manifest.cluster_id.clone()),
            ("as it was at", manifest.time.clone()),
            ("partitions", (manifest.parts.len() - 1).to_string()),
            ("size", output::bytes(manifest.bytes())),
        ])
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn begin(admin: &str) -> anyhow::Result<(Backup, Plan)> {
    let mut required = None;
    let mut attempt = 1;
    loop {
        let backup = Backup { id: rand::random(), nodes: Nodes::answering(admin).await? };
        let error = match backup.cut().await.and_then(|cuts| plan(&cuts, &mut required)) {
            Ok(plan) => return Ok((backup, plan)),
            Err(error) => error,
        };
        backup.end().await;
        ensure!(attempt < ATTEMPTS, "no backup was made: {error:#}{}", backup.nodes.silent);
        if attempt == 2 {
            eprintln!("waiting: {error:#}");
        }
        attempt += 1;
        tokio::time::sleep(RETRY).await;
    }
}

/// Chooses a replica of each group. Only the groups of the first attempt are `required`: where clients keep creating
/// queues, some new group always lacks a leader.
fn plan(cuts: &BTreeMap<NodeId, NodeCut>, required: &mut Option<BTreeSet<GroupId>>) -> anyhow::Result<Plan> {
    let choose = |group: GroupId| {
        let replicas: Vec<&Progress> =
            cuts.values().filter_map(|cut| Some(&cut.replicas.get(&group)?.progress)).collect();
        cuts.get(&Progress::choose(&replicas)?.replica.node())
    };
    let NodeCut { wall_ms, names, .. } =
        choose(GroupId::CONTROLLER).context("the controller has no leader with a majority")?;
    let required = required.get_or_insert_with(|| names.keys().copied().collect());
    let mut sources = Vec::new();
    let mut leaderless = Vec::new();
    for (&group, name) in names {
        match choose(group).and_then(|cut| cut.replicas.get(&group)) {
            Some(cut) => sources.push(Source { group, name: name.clone(), cut: cut.clone() }),
            None if required.contains(&group) => leaderless.push(name),
            None => {}
        }
    }
    let count = output::counted(leaderless.len() as u64, "partition");
    leaderless.truncate(NAMES_SHOWN);
    ensure!(leaderless.is_empty(), "no leader with a majority for {count}, such as {}", output::list(&leaderless));
    Ok(Plan { wall_ms: *wall_ms, sources })
}

impl Backup {
    async fn cut(&self) -> anyhow::Result<BTreeMap<NodeId, NodeCut>> {
        self.tell_all::<IgnoredAny>("pause").await?;
        self.tell_all("resume").await
    }

    async fn tell_all<T: DeserializeOwned>(&self, step: &str) -> anyhow::Result<BTreeMap<NodeId, T>> {
        let path = &format!("/v1/backups/{}/{step}", self.id);
        let told = self.nodes.addresses.iter().map(|(node, address)| async move {
            let response = post(address, path, &json!({})).await?;
            ensure!(response.status != 404, "node {node} runs a version without backups: upgrade it");
            Ok((*node, response.json().with_context(|| format!("node {node}"))?))
        });
        join_all(told).await.into_iter().collect()
    }

    async fn end(&self) {
        join_all(self.nodes.addresses.values().map(|address| self.end_on(address))).await;
    }

    async fn end_on(&self, address: &str) {
        // A node that misses this request ends the backup after a timeout.
        drop(delete(address, &format!("/v1/backups/{}", self.id), &json!({})).await);
    }

    /// Copies from all nodes at once, since a node that gets no request for a while ends the backup.
    async fn copy(&self, plan: &Plan, folder: &Folder) -> anyhow::Result<Manifest> {
        let bar = &terminal::bytes_bar("copying", plan.sources.iter().map(|source| source.cut.bytes).sum())?;
        let copying = self.nodes.addresses.iter().map(|(node, address)| async move {
            let mut copied = Vec::new();
            for source in plan.sources.iter().filter(|source| source.cut.progress.replica.node() == *node) {
                let part = self.copy_group(address, source, folder, bar).await;
                copied.push((source, part.with_context(|| format!("{} on node {node}", source.name))?));
            }
            self.end_on(address).await;
            anyhow::Ok(copied)
        });
        let mut manifest = Manifest {
            format: Manifest::FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: self.nodes.cluster_id.clone(),
            time: output::time(plan.wall_ms),
            parts: BTreeMap::new(),
            deleted: BTreeSet::new(),
        };
        for (source, part) in try_join_all(copying).await?.into_iter().flatten() {
            if let Some(part) = part {
                manifest.parts.insert(source.group, part);
            } else {
                bar.suspend(|| eprintln!("warning: {} was deleted meanwhile; its topic is left out", source.name));
                manifest.deleted.insert(source.group);
            }
        }
        Ok(manifest)
    }

    /// `None` if the group's topic was deleted meanwhile.
    async fn copy_group(
        &self,
        address: &str,
        source: &Source,
        folder: &Folder,
        bar: &ProgressBar,
    ) -> anyhow::Result<Option<Part>> {
        let mut file = folder.write_part(source.group)?;
        let mut next = *source.cut.indexes.start();
        while source.cut.indexes.contains(&next) {
            let path = format!("/v1/backups/{}/rafts/{}/{next}", self.id, source.group);
            let Some(bytes) = http::download(address, &path).await? else {
                file.discard()?;
                return Ok(None);
            };
            ensure!(!bytes.is_empty(), "the log ends before entry {next}");
            let mut rest = &bytes[..];
            while let Some(frame) = Frame::read(&mut rest)? {
                ensure!(frame.index == next, "entry {} came in place of {next}", frame.index);
                next += 1;
            }
            file.write(&bytes)?;
            bar.inc(bytes.len() as u64);
        }
        Ok(Some(file.finish(&source.name)?))
    }
}
