//! `flotilla restore`: verifies a backup, and writes the data folders of a new cluster from it.
//! Invariants: no data is overwritten; a folder gets its name only when it is complete.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use model::{NodeId, limits};
use serde_json::json;

use super::{Output, output, terminal};
use crate::backup::{Error, Folder, NewCluster};
use crate::cluster::random_topic_id;
use crate::config::Storage;
use crate::seams::files::Files;
use crate::seams::{EngineFactory, Rocks};

#[derive(Debug, Args)]
pub struct Options {
    /// The folder of the backup
    backup: PathBuf,
    /// Where to put the data folders node-1, node-2 and so on
    #[arg(required_unless_present = "dry_run")]
    into: Option<PathBuf>,
    /// Number of nodes in the new cluster [default: as in the backup]
    #[arg(long, value_parser = value_parser!(u32).range(1..=limits::NODES_MAX as i64))]
    nodes: Option<u32>,
    /// Write only this node's folder; give all machines the same --cluster-id
    #[arg(long, requires = "cluster_id")]
    node_id: Option<u32>,
    /// Id of the new cluster, never used before [default: random]
    #[arg(long)]
    cluster_id: Option<String>,
    /// Only verify the backup
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: Output,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let cluster = plan(&options)?;
    let nodes = cluster.image.nodes.len();
    let wanted = cluster.image.nodes.keys().filter(|node| options.node_id.is_none_or(|only| only == node.0));
    let wanted: Vec<NodeId> = wanted.copied().collect();
    ensure!(!wanted.is_empty(), "--node-id must be from 1 to {nodes}");
    let (cluster_id, time) = (&cluster.image.cluster_id, &cluster.manifest.time);
    let mut lines = vec![("backup", format!("intact, {}, of {time}", output::bytes(cluster.manifest.bytes())))];
    let mut report = json!({ "time": time, "nodes": nodes });
    if let Some(into) = options.into.filter(|_| !options.dry_run) {
        let folders: Vec<PathBuf> = wanted.iter().map(|node| into.join(format!("node-{node}"))).collect();
        for folder in &folders {
            ensure!(
                !fs::read_dir(folder).is_ok_and(|mut files| files.next().is_some()),
                Error::NotEmpty(folder.clone())
            );
        }
        Files::raise();
        lines.push(("new cluster", format!("{cluster_id}, {}", output::counted(nodes as u64, "node"))));
        for (node, folder) in wanted.into_iter().zip(&folders) {
            write(&cluster, node, folder).await.with_context(|| format!("{} was not written", folder.display()))?;
            lines.push(("data folder", folder.display().to_string()));
        }
        Folder(into).sync()?;
        report["cluster_id"] = json!(cluster_id);
        report["folders"] = folders.iter().map(|folder| folder.display().to_string()).collect();
    }
    output::print(options.output.output, &report, |_| output::pairs(&lines))?;
    Ok(ExitCode::SUCCESS)
}

fn plan(options: &Options) -> anyhow::Result<NewCluster> {
    let folder = Folder(options.backup.clone());
    let manifest = folder.manifest()?;
    let cluster_id = options.cluster_id.clone().unwrap_or_else(|| random_topic_id().to_string());
    ensure!(
        (1..=limits::NAME_BYTES_MAX).contains(&cluster_id.len()),
        "--cluster-id needs 1 to {} bytes",
        limits::NAME_BYTES_MAX
    );
    ensure!(cluster_id != manifest.cluster_id, "{cluster_id} is the id of the copied cluster: choose a new one");
    let bar = terminal::bytes_bar("verifying", manifest.bytes())?;
    folder.verify(&manifest, &|bytes| bar.inc(bytes))?;
    Ok(NewCluster::plan(folder, manifest, cluster_id, options.nodes)?)
}

async fn write(cluster: &NewCluster, node: NodeId, folder: &Path) -> anyhow::Result<()> {
    let partial = folder.with_extension("partial");
    ensure!(!partial.exists(), "{} is left from an interrupted restore: delete it", partial.display());
    Folder::create(&partial)?;
    let bar = terminal::bytes_bar(&format!("node {node}"), cluster.bytes_of(node))?;
    let filled = cluster.fill(node, Rocks.open(&partial, &Storage::default())?, &|bytes| bar.inc(bytes)).await;
    let is_closed = Rocks::wait_closed(&partial);
    filled?;
    ensure!(is_closed, "the store does not close");
    Ok(fs::rename(partial, folder)?)
}
