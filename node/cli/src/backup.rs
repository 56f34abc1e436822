//! `flotilla backup`: pauses all nodes for a moment, then copies each Raft group from one of them while clients go on.
//! Invariant: the backup holds everything that was acknowledged before the command began. Otherwise the command fails,
//! or with `--partial` names what is missing.

mod session;
mod survey;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::Args;
use futures::FutureExt;
use indicatif::ProgressBar;
use node_archive::backup::{BackupDirectory, CopyError, CopyEvent, CopyOptions, DirectorySink, Manifest, copy_cluster};
use parking_lot::Mutex;

use node_tools::{Admin, Output, output, terminal};
use survey::AdminPorts;

/// The exit code of a backup that lacks something.
pub const PARTIAL: u8 = 3;
const PARTIAL_HINT: &str = "use --partial to skip the unavailable partitions and list them";

#[derive(Debug, Args)]
pub struct Options {
    /// Directory to write the backup to. It must be new or empty
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// Skip unavailable data and list it. Exit with code 3 if the backup is incomplete
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let directory = BackupDirectory::create(&options.directory)?;
    let manifest = take(&options, &directory).await?;
    let is_whole = manifest.left_out.is_empty();
    directory.seal(&manifest)?;

    output::print(options.output.output, &manifest, |manifest| {
        let mut lines = vec![
            ("backup", options.directory.display().to_string()),
            ("of cluster", manifest.cluster_id.clone()),
            ("as it was at", manifest.time.clone()),
            ("partitions", (manifest.parts.len() - 1).to_string()),
            ("size", output::bytes(manifest.bytes())),
        ];
        lines.extend(manifest.left_out.values().map(|part| ("left out", part.to_string())));
        output::pairs(&lines)
    })?;
    if manifest.lacks_security {
        output::warn(
            "the backup does not include the users, the CA and the security settings: to include them, \
             authenticate as an administrator with --user",
        );
    }
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::from(PARTIAL) })
}

/// Fills the directory.
async fn take(options: &Options, directory: &BackupDirectory) -> anyhow::Result<Manifest> {
    let nodes = AdminPorts(options.admin.admin.clone());
    let mut sink = DirectorySink::new(directory);
    let bar = Mutex::new(None);
    let on_event = |event: CopyEvent| show(event, &mut bar.lock());
    let interrupted = tokio::signal::ctrl_c().map(drop).boxed();
    let how = CopyOptions { is_partial: options.partial, on_event: &on_event, interrupted };
    let copied = copy_cluster(&nodes, &mut sink, how).await;
    let was_copying = bar.lock().take().is_some();

    let incomplete = format!("{} is incomplete; delete it and try again", options.directory.display());
    let copied = copied.map_err(|error| match error {
        CopyError::Survey(words) => anyhow!(words),
        CopyError::Obstructed { words, silent } => anyhow!("no backup was made: {words}\n{PARTIAL_HINT}{silent}"),
        CopyError::Pause { words, silent } => anyhow!("no backup was made: {words}{silent}"),
        CopyError::Lost(words) if !options.partial => anyhow!("no backup was made: {words}\n{PARTIAL_HINT}"),
        CopyError::Sink(error) => anyhow!(error).context(incomplete),
        CopyError::Interrupted if was_copying => anyhow!("interrupted").context(incomplete),
        other => anyhow!("no backup was made: {other}"),
    })?;
    Ok(Manifest {
        format: if copied.left_out.is_empty() { Manifest::FORMAT } else { Manifest::FORMAT_PARTIAL },
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: copied.cluster_id,
        time: output::time(copied.wall_ms),
        parts: sink.parts,
        deleted: copied.deleted,
        left_out: copied.left_out,
        lacks_security: copied.lacks_security,
    })
}

/// The `bar` exists while frames are copied.
fn show(event: CopyEvent, bar: &mut Option<ProgressBar>) {
    match (event, bar.clone()) {
        (CopyEvent::Waiting(line), _) => output::note(line),
        (CopyEvent::Began { bytes }, _) => *bar = terminal::bytes_bar("copying", bytes).ok(),
        (CopyEvent::Advanced { bytes }, Some(shown)) => shown.inc(bytes),
        (CopyEvent::Deleted { name }, Some(shown)) => {
            shown.suspend(|| output::warn(format!("{name} was deleted during the backup; its topic is omitted")));
        }
        (CopyEvent::BeginsAgain(words), Some(shown)) => {
            shown.finish_and_clear();
            *bar = None;
            output::note(format!("restarting the backup: {words}"));
        }
        (_, None) => {}
    }
}
