//! `flotilla restore`: verifies a backup, and writes the data directories of a new cluster from it, or one `topic`.
//! Invariants: no data is overwritten; a store gets its place only when it is complete.

mod losses;
mod topic;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use indicatif::ProgressBar;
use model::level::Level;
use model::{GroupId, NodeId, limits};
use node_archive::backup::{BackupDirectory, Manifest, NewCluster, RestoreOptions};
use node_base::config::Storage;
use node_base::platform::files::Files;
use node_base::platform::{Clock, EngineFactory, Rocks, SystemClock};
use node_cluster::bootstrap::new_cluster_id;
use node_tools::{Bootstrap, Output, output, terminal};
use rustix::fs::Mode;
use serde_json::json;

const STRINGS_WARNING: &str = "Redis strings expire even with --keep-expired, so that no lock is held forever";
const PARTIAL_WARNING: &str = "the backup is partial, and a partition that is missing starts empty. Reset the groups \
    that read such a partition (`flotilla group reset`), or they may skip its new records";
const TORN_WARNING: &str = "a partial backup can break the atomicity of Kafka transactions: a committed transaction \
    may be restored with only some of its records and offsets";

#[derive(Debug, Args)]
pub struct Options {
    /// Directory that contains the backup
    backup: PathBuf,
    /// Directory in which to create the data directories node-1, node-2 and so on
    #[arg(required_unless_present_any = ["dry_run", "topic"])]
    into: Option<PathBuf>,
    /// Restore only this topic, queue, stream or bucket, by creating it in the running cluster.
    /// Use redis:strings to restore all Redis strings
    #[arg(long, value_name = "NAME", conflicts_with_all = ["into", "nodes", "node_id", "cluster_id"])]
    pub topic: Option<String>,
    /// Virtual host of the queue or stream in the backup, needed if several virtual hosts use its name
    #[arg(long, requires = "topic", conflicts_with_all = ["into", "nodes", "node_id", "cluster_id"])]
    vhost: Option<String>,
    /// Name of the restored topic, queue or stream, which must not exist yet [default: the name in the backup]
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    #[arg(conflicts_with_all = ["into", "nodes", "node_id", "cluster_id"])]
    new_name: Option<String>,
    /// Restore a queue or stream as a plain topic. The topic also gets the acknowledged messages of a queue
    #[arg(long, requires = "topic", conflicts_with_all = ["into", "nodes", "node_id", "cluster_id"])]
    as_topic: bool,
    /// Number of nodes in the new cluster [default: the number in the backup]
    #[arg(long, value_parser = value_parser!(u32).range(1..=limits::NODES_MAX as i64))]
    nodes: Option<u32>,
    /// Write only this node's data directory. Use the same --cluster-id on every machine
    #[arg(long, requires = "cluster_id")]
    node_id: Option<u32>,
    /// Id of the new cluster. It must never have been used before [default: random]
    #[arg(long, allow_hyphen_values = true)]
    cluster_id: Option<String>,
    #[command(flatten)]
    expired: Expired,
    #[command(flatten)]
    changes: ClusterChanges,
    /// Verify the backup and report what retention would delete, without restoring anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    bootstrap: Bootstrap,
    // Without a default or a variable, since those must not decide the login of a command that may not need them.
    /// Admin API addresses, needed to restore a queue, stream or bucket [default: from the context, FLOTILLA_ADMIN, or
    /// a node at --bootstrap]
    #[arg(long)]
    admin: Option<String>,
    #[command(flatten)]
    output: Output,
}

/// What becomes of the data that would be deleted right after the restore.
#[derive(Debug, Args)]
struct Expired {
    /// Disable time-based retention and TTLs, so that expired records, messages and committed offsets are not deleted
    #[arg(long = "keep-expired")]
    keep: bool,
    /// Restore although retention or a TTL deletes some of the data immediately or within an hour
    #[arg(long = "drop-expired", conflicts_with = "keep")]
    drop: bool,
}

/// How the new cluster differs from the cluster in the backup.
#[derive(Debug, Args)]
struct ClusterChanges {
    /// Do not require TLS, authentication or authorization in the new cluster, so that `flotilla dev` can run it
    #[arg(long)]
    open: bool,
    /// Continue each log after a gap in its offsets, so that no new message gets an offset or a sequence number that a
    /// client holds from after the backup
    #[arg(long, conflicts_with = "topic")]
    skip_offsets: bool,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    if let Some(name) = &options.topic {
        return topic::run(&options, name).await;
    }

    let cluster = plan(&options)?;
    let nodes = cluster.image.nodes.len();
    let wanted = cluster.image.nodes.keys().filter(|node| options.node_id.is_none_or(|only| only == node.0));
    let wanted: Vec<NodeId> = wanted.copied().collect();
    ensure!(!wanted.is_empty(), "--node-id must be from 1 to {nodes}");
    let (cluster_id, time) = (&cluster.image.cluster_id, &cluster.manifest.time);
    let left_out = &cluster.manifest.left_out;
    let state = if left_out.is_empty() { "intact" } else { "intact but partial" };
    let mut lines = vec![("backup", format!("{state}, {}, of {time}", output::bytes(cluster.manifest.bytes())))];
    lines.extend(left_out.values().map(|part| ("missing", part.to_string())));

    let soon_ms = losses::soon_ms();
    let reading = terminal::spinner("checking for expired data")?;
    let expired = cluster.expired(soon_ms)?;
    let lost = losses::of_cluster(&cluster, &expired, soon_ms)?;
    let mut warnings = warnings(&cluster);
    let mut report = json!({ "time": time, "nodes": nodes, "expired": expired, "left_out": left_out });
    let aborted = cluster.aborted_transactions()?;
    drop(reading);
    losses::confirm(&options, &lost)?;
    report["aborted_transactions"] = json!(aborted);
    if aborted > 0 {
        lines.push(("transactions", format!("{aborted} open, aborted")));
    }
    if options.expired.keep {
        let limits = "retention.ms, max_age of JetStream streams, max-age of policies and offsets.retention.minutes";
        lines.push(("retention", format!("off: set {limits} again")));
        lines.push(("TTLs", "removed, except in queues that have a dead letter queue".to_owned()));
        if cluster.image.streams().strings().is_some() {
            warnings.push(STRINGS_WARNING.to_owned());
        }
    }

    if let Some(into) = options.into.filter(|_| !options.dry_run) {
        let directories: Vec<PathBuf> = wanted.iter().map(|node| into.join(format!("node-{node}"))).collect();
        for directory in &directories {
            BackupDirectory::check_empty(directory)?;
        }
        Files::raise();
        // The store makes files of its own, and all hold messages.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        lines.push(("new cluster", format!("{cluster_id}, {}", output::counted(nodes as u64, "node"))));
        let bar = terminal::bytes_bar("restoring", wanted.iter().map(|node| cluster.bytes_of(*node)).sum())?;
        for (node, directory) in wanted.into_iter().zip(&directories) {
            write(&cluster, node, directory, &bar)
                .await
                .with_context(|| format!("cannot write {}", directory.display()))?;
            lines.push(("data folder", directory.display().to_string()));
        }
        BackupDirectory(into).sync()?;
        report["cluster_id"] = json!(cluster_id);
        report["folders"] = directories.iter().map(|directory| directory.display().to_string()).collect();
    }
    output::print(options.output.output, &report, |_| output::pairs(&lines))?;
    for warning in warnings {
        output::warn(warning);
    }
    Ok(ExitCode::SUCCESS)
}

fn warnings(cluster: &NewCluster) -> Vec<String> {
    let mut warnings = Vec::new();
    if !cluster.manifest.left_out.is_empty() {
        warnings.extend([PARTIAL_WARNING, TORN_WARNING].map(str::to_owned));
    }
    warnings.extend(security_warnings(cluster).into_iter().map(str::to_owned));
    warnings
}

fn security_warnings(cluster: &NewCluster) -> Vec<&'static str> {
    let security = cluster.image.security();
    let mut warnings = Vec::new();
    if cluster.manifest.lacks_security {
        warnings.push("the backup was made without administrator credentials: the new cluster has no users and no CA");
    }
    if !security.users.is_empty() {
        warnings.push(
            "users and passwords are restored as they were at the time of the backup, even if they were \
             removed or changed later",
        );
    }
    if security.users.values().any(|user| user.binding.is_some()) {
        warnings.push("some users authenticate with OAuth tokens, so the new nodes need the [oauth.NAME] settings");
    }
    if security.switches.tls_required && security.authority.is_none() {
        warnings
            .push("the new cluster requires TLS, so its nodes need tls.certificate; use --open to disable security");
    }
    if security.switches.requires_login() {
        warnings.push(
            "the new cluster requires authentication, so its nodes need cluster.secret; use --open to disable security",
        );
    }
    warnings
}

fn plan(options: &Options) -> anyhow::Result<NewCluster> {
    let directory = BackupDirectory(options.backup.clone());
    let manifest = directory.manifest()?;
    let cluster_id = options.cluster_id.clone().unwrap_or_else(|| new_cluster_id(SystemClock::new().wall_ms()));
    ensure!(
        (1..=limits::NAME_BYTES_MAX).contains(&cluster_id.len()),
        "--cluster-id must be 1 to {} bytes long",
        limits::NAME_BYTES_MAX
    );
    ensure!(
        cluster_id != manifest.cluster_id,
        "{cluster_id} is the id of the cluster in the backup: choose a new --cluster-id"
    );
    verify(&directory, &manifest, |_| true)?;
    let ClusterChanges { open: is_open, skip_offsets: skips_offsets } = options.changes;
    let keeps_expired = options.expired.keep;
    let shape = RestoreOptions { cluster_id, nodes: options.nodes, keeps_expired, is_open, skips_offsets };
    let cluster = NewCluster::plan(directory, manifest, shape)?;
    ensure!(
        !skips_offsets || cluster.image.settings.has(Level::V8),
        "--skip-offsets needs a backup of storage.version 8: restore without it, and restart the clients"
    );
    Ok(cluster)
}

/// Checks the files of the groups that are `wanted`.
fn verify(directory: &BackupDirectory, manifest: &Manifest, wanted: impl Fn(GroupId) -> bool) -> anyhow::Result<()> {
    let parts: Vec<_> = manifest.parts.iter().filter(|(group, _)| wanted(**group)).collect();
    let bar = terminal::bytes_bar("verifying", parts.iter().map(|(_, part)| part.bytes).sum())?;
    Ok(directory.verify(&parts, &|bytes| bar.inc(bytes))?)
}

async fn write(cluster: &NewCluster, node: NodeId, directory: &Path, bar: &ProgressBar) -> anyhow::Result<()> {
    // A directory that exists may be the root of a volume, which no other directory can replace.
    let exists = directory.exists();
    let partial = if exists { directory.join("restore.partial") } else { directory.with_extension("partial") };
    ensure!(!partial.exists(), "{} is left from an interrupted restore: delete it", partial.display());
    BackupDirectory::create(&partial)?;

    bar.set_message(format!("restoring node {node}"));
    let filled = cluster.fill(node, Rocks.open(&partial, &Storage::default())?, &|bytes| bar.inc(bytes)).await;
    let is_closed = Rocks::wait_closed(&partial);
    filled?;
    ensure!(is_closed, "timed out waiting for the storage engine to close");
    if !exists {
        return Ok(fs::rename(partial, directory)?);
    }

    for entry in fs::read_dir(&partial)? {
        let entry = entry?;
        fs::rename(entry.path(), directory.join(entry.file_name()))?;
    }
    fs::remove_dir(partial)?;
    // Only its owner can close the directory; the store inside is closed either way.
    drop(fs::set_permissions(directory, Permissions::from_mode(0o700)));
    Ok(BackupDirectory(directory.to_owned()).sync()?)
}
