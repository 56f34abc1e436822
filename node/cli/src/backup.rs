//! `flotilla backup`: pauses all nodes for a moment, then copies each Raft group from one of them while clients go on.
//! Invariant: the backup holds everything that was acknowledged before the command began. Otherwise the command fails,
//! or with `--partial` names what is missing.

mod copy;
mod plan;
mod session;
mod survey;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use model::GroupId;
use node_core::backup::{BackupFolder, Error, Manifest};
use tokio::time::sleep;

use super::http::{NotAllowed, NotCaughtUp};
use super::{Admin, Output, output};
use copy::OnLoss;
use plan::Plan;
use session::{RETRY, Session};
use survey::Survey;

/// The exit code of a backup that lacks something.
pub const PARTIAL: u8 = 3;
/// How often to try pausing the nodes, since a pause fails during an election.
const PAUSES_MAX: u32 = 15;
/// How often to begin the copy, since the moment of a backup is lost with the last replica that shows it.
const COPIES_MAX: u32 = 3;
/// How many partitions a refusal names for each cause.
const NAMES_SHOWN: usize = 5;
const PARTIAL_HINT: &str = "--partial backs up all that can be had, and names what it leaves out";

#[derive(Debug, Args)]
pub struct Options {
    /// A new or empty folder
    folder: PathBuf,
    /// Leave out what cannot be had, name it, and exit with 3 if there is any
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let folder = BackupFolder::create(&options.folder)?;
    let mut manifest = take(&options, &folder).await?;
    let is_whole = manifest.left_out.is_empty();
    if !is_whole {
        manifest.format = Manifest::FORMAT_PARTIAL;
    }
    for part in manifest.left_out.values_mut().filter(|part| part.has_older_copy) {
        part.reason += "; the copy may hold unconfirmed writes";
    }
    folder.seal(&manifest)?;

    output::print(options.output.output, &manifest, |manifest| {
        let mut lines = vec![
            ("backup", options.folder.display().to_string()),
            ("of cluster", manifest.cluster_id.clone()),
            ("as it was at", manifest.time.clone()),
            ("partitions", (manifest.parts.len() - 1).to_string()),
            ("size", output::bytes(manifest.bytes())),
        ];
        lines.extend(manifest.left_out.values().map(|part| ("left out", part.to_string())));
        output::pairs(&lines)
    })?;
    if manifest.lacks_security {
        output::warn("the backup lacks the users, the CA and the switches: an administrator's --user includes them");
    }
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::from(PARTIAL) })
}

/// Fills the folder, and begins again with a new moment if the cluster can no longer show the first.
async fn take(options: &Options, folder: &BackupFolder) -> anyhow::Result<Manifest> {
    let incomplete = || format!("{} is incomplete; delete it and try again", options.folder.display());
    let mut attempt = 1;
    loop {
        let (session, plan) = tokio::select! {
            begun = begin(options) => begun?,
            _ = tokio::signal::ctrl_c() => bail!("no backup was made: interrupted"),
        };
        let is_last = attempt == COPIES_MAX;
        let on_loss = if is_last && options.partial { OnLoss::LeaveOut } else { OnLoss::Fail };
        let copied = tokio::select! {
            copied = copy::all(&session, &plan, folder, on_loss) => Some(copied),
            _ = tokio::signal::ctrl_c() => None,
        };
        session.end().await;

        let error = match copied.context("interrupted").with_context(incomplete)? {
            Ok(manifest) => return Ok(manifest),
            Err(error) if error.is::<Error>() => return Err(error.context(incomplete())),
            Err(error) => error,
        };
        for source in &plan.sources {
            folder.discard_part(source.group)?;
        }
        if is_last {
            let hint = if options.partial { String::new() } else { format!("\n{PARTIAL_HINT}") };
            bail!("no backup was made: {error:#}{hint}");
        }
        output::note(format!("beginning again: {error:#}"));
        attempt += 1;
    }
}

/// Pauses the cluster, unless the survey already shows that the backup would fail.
async fn begin(options: &Options) -> anyhow::Result<(Session, Plan)> {
    let mut survey = Survey::new(&options.admin.admin);
    let mut required = None;
    let mut opening = usize::MAX;
    let mut last_attempt = PAUSES_MAX;
    let mut attempt = 1;
    loop {
        let (nodes, obstacles) = survey.settled(options.partial).await?;
        if !options.partial && !obstacles.is_empty() {
            let causes = obstacles.values().map(|obstacle| (&obstacle.name, &obstacle.cause));
            bail!("no backup was made: {}", refusal(causes));
        }

        let session = Session::new(nodes);
        let is_last = attempt == last_attempt;
        let error = match session.cut().await.and_then(|cuts| Plan::new(&cuts, &obstacles, &mut required)) {
            Ok(plan) if plan.opening > 0 && !is_last => {
                // Thousands of replicas take a minute to open, so a pause that finds progress does not count.
                if plan.opening < opening {
                    opening = plan.opening;
                    last_attempt += 1;
                }
                anyhow!("a node is still opening its replicas")
            }
            // An obstacle that only the pause has met is likely an election, and worth another pause.
            Ok(plan) if plan.left_out.keys().all(|group| obstacles.contains_key(group)) => return Ok((session, plan)),
            Ok(plan) if options.partial && is_last => return Ok((session, plan)),
            Ok(plan) => refusal(plan.left_out.values().map(|part| (&part.name, &part.reason))),
            Err(error) => error,
        };
        session.end().await;

        // A starting node catches up by itself, unless the controller has no majority.
        let stays_behind = error.is::<NotCaughtUp>() && obstacles.contains_key(&GroupId::CONTROLLER);
        let is_final = is_last || stays_behind || error.is::<NotAllowed>();
        ensure!(!is_final, "no backup was made: {error:#}{}", session.nodes.silent);
        if attempt == 2 {
            output::note(format!("waiting: {}", format!("{error:#}").lines().next().unwrap_or_default()));
        }
        attempt += 1;
        sleep(RETRY).await;
    }
}

/// Names partitions by the cause that keeps them out of a backup, and says how to get on.
fn refusal<'a>(causes: impl Iterator<Item = (&'a String, &'a String)>) -> anyhow::Error {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, cause) in causes {
        names.entry(cause).or_default().push(name);
    }

    let count = names.values().map(Vec::len).sum::<usize>();
    let mut text = format!("{} cannot be copied whole", output::counted(count as u64, "partition"));
    for (cause, names) in names {
        let (shown, others) = names.split_at(names.len().min(NAMES_SHOWN));
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        text += &format!("\n  {}{more}: {cause}", shown.join(", "));
    }
    anyhow!("{text}\n{PARTIAL_HINT}")
}
