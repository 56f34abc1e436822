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
use crate::backup::{Error, Expired, Folder, NewCluster, Shape};
use crate::cluster::random_topic_id;
use crate::config::Storage;
use crate::seams::files::Files;
use crate::seams::{Clock, EngineFactory, Rocks, SystemClock};

/// What expires within this time counts as expired, since the new cluster takes a while to start.
const SOON_MS: i64 = 3_600_000;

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
    /// Turn off retention by age, which would delete the records and committed offsets that have aged
    #[arg(long)]
    keep_expired: bool,
    /// Only verify the backup, and say what retention would delete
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

    let soon_ms = SystemClock::new().wall_ms() + SOON_MS;
    let expired = cluster.expired(soon_ms)?;
    let warnings = warnings(&cluster, &expired, soon_ms);
    let mut report = json!({ "time": time, "nodes": nodes, "expired": expired });
    if options.keep_expired {
        lines.push(("retention", "off: set retention.ms of the topics and offsets.retention.minutes again".to_owned()));
    }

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
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Says what the new cluster deletes by itself until `soon_ms`, and how to keep it.
fn warnings(cluster: &NewCluster, expired: &[Expired], soon_ms: i64) -> Vec<String> {
    let mut warnings = Vec::new();
    for Expired { topic, retention_ms, records, has_queue } in expired {
        let records = output::counted(*records, "record");
        let spared = if *has_queue { ", but no message that its queue has not settled" } else { "" };
        warnings.push(format!("topic {topic} (retention.ms={retention_ms}) loses up to {records}{spared}"));
    }

    let taken_ms = cluster.manifest.time.parse().map_or(soon_ms, jiff::Timestamp::as_millisecond);
    let minutes: i64 = cluster.image.broker_value("offsets.retention.minutes", None).parse().unwrap_or(i64::MAX);
    if (soon_ms - taken_ms) / 60_000 >= minutes {
        warnings.push(format!("groups without members lose their offsets (offsets.retention.minutes={minutes})"));
    }

    if !warnings.is_empty() {
        warnings.push("retention deletes that at the start or within the hour; --keep-expired keeps it".to_owned());
    }

    let mut with_ttl = Vec::new();
    for vhost in cluster.image.topology.vhosts.values() {
        let queues = vhost.queues.values().filter(|queue| queue.spec.arguments.message_ttl_ms.is_some());
        with_ttl.extend(queues.map(|queue| format!("queue {}", queue.name)));
        let policies = vhost.policies.iter().filter(|(_, policy)| policy.definition.message_ttl_ms.is_some());
        with_ttl.extend(policies.map(|(name, _)| format!("policy {name}")));
    }
    if !with_ttl.is_empty() {
        warnings.push(format!("messages past their TTL expire even with --keep-expired: {}", with_ttl.join(", ")));
    }
    warnings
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
    let shape = Shape { cluster_id, nodes: options.nodes, keeps_expired: options.keep_expired };
    Ok(NewCluster::plan(folder, manifest, shape)?)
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
