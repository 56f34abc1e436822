//! `flotilla archive verify` and `fetch`: each reads one point, and says which moment that shows.

use std::path::Path;
use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use indicatif::ProgressBar;
use node_archive::backup::Manifest;
use node_archive::{Archive, FetchOptions, FormatError, Listing, PointName, Progress, Step};
use node_base::platform::{Clock, SystemClock};
use node_tools::output::{self, Format};
use node_tools::terminal;
use serde_json::json;

use super::histories::{HistoryChoice, describe};
use super::place::{Place, in_flags};
use super::times::{age, exact_time, moment};
use crate::backup::PARTIAL;

/// A point that is further ahead of this machine's clock may have been dated by a wrong clock.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;

#[derive(Debug, Args)]
pub struct Choice {
    /// Use the newest recovery point at or before this time, such as 2h (ago) or 2026-01-31T12:00:00Z [default: the
    /// newest]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<i64>,
    /// Also accept an incomplete recovery point, and fetch damaged logs up to the damage. In that case, list the
    /// missing data and exit with code 3
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    history: HistoryChoice,
}

impl Choice {
    async fn open(&self, place: &Place) -> anyhow::Result<(Archive, Listing)> {
        let (archive, mut listing) = place.open().await?;
        if let Some(conflict) = self.history.apply(&archive, &mut listing).await?
            && conflict.affects(self.at)
        {
            bail!(describe(&listing, conflict));
        }
        Ok((archive, listing))
    }

    fn among<'a>(&self, listing: &'a Listing) -> anyhow::Result<&'a PointName> {
        let point = listing.choose(self.at, self.partial)?;
        if self.at.is_none()
            && let Some(rival) = listing.rival(point, SystemClock::new().wall_ms() + CLOCK_SKEW_MAX_MS)
        {
            bail!(
                "the recovery point at {0} is ahead of this machine's clock, so it may not be the newest: choose \
                 with --at {0} or --at {1}",
                exact_time(point),
                exact_time(rival)
            );
        }
        if let Ok(newer) = listing.choose(self.at, true)
            && newer != point
        {
            output::warn(format!(
                "the recovery point at {} is newer, but partial: use --partial to select it",
                exact_time(newer)
            ));
        }
        Ok(point)
    }
}

pub async fn verify(place: &Place, choice: &Choice, format: Format) -> anyhow::Result<ExitCode> {
    let (archive, listing) = choice.open(place).await?;
    let point = choice.among(&listing)?;

    let bar = terminal::spinner("verifying")?;
    let verified = Box::pin(archive.verify(&listing, point, &|progress| show(&bar, progress))).await;
    drop(bar);

    let state = if point.is_partial { "intact but partial" } else { "intact" };
    report(format, vec![("point", state.to_owned())], point, &verified.map_err(in_flags)?)
}

pub async fn fetch(
    place: &Place,
    choice: &Choice,
    directory: &Path,
    topic: Option<&str>,
    vhost: Option<&str>,
    format: Format,
) -> anyhow::Result<ExitCode> {
    let (archive, listing) = choice.open(place).await?;
    let point = choice.among(&listing)?;

    let options = FetchOptions { topic, vhost, cuts_damaged_logs: choice.partial };
    let bar = terminal::spinner("fetching")?;
    let fetched = Box::pin(archive.fetch(&listing, point, directory, options, &|progress| show(&bar, progress))).await;
    drop(bar);

    let manifest = fetched.map_err(|error| match &error {
        FormatError::Store(_) => in_flags(format!("{error}\nrun the same command again to continue the download")),
        FormatError::Damaged { object, .. } if !choice.partial && object.ends_with(".pack") => {
            in_flags(format!("{error}\nto fetch this recovery point with only the damaged logs cut, add --partial"))
        }
        _ => in_flags(&error),
    })?;
    let directory = directory.display();
    let code = report(format, vec![("backup", directory.to_string())], point, &manifest)?;
    output::note(match topic {
        Some(topic) => {
            let vhost = vhost.map(|vhost| format!(" --vhost {vhost}")).unwrap_or_default();
            let command = format!("flotilla restore {directory} --topic {topic}{vhost}");
            format!("to restore the topic into the running cluster, run `{command}`")
        }
        None => format!("to create the data directories of a new cluster, run `flotilla restore {directory} restored`"),
    });
    Ok(code)
}

fn show(bar: &ProgressBar, progress: Progress) {
    let Progress { step, done, total } = progress;
    if step == Step::Frames {
        bar.set_message("reading");
        terminal::show_bytes(bar, done, total);
    } else {
        bar.set_message(format!("reading recovery point {done} of {total}"));
    }
}

fn report(
    format: Format,
    mut lines: Vec<(&str, String)>,
    point: &PointName,
    manifest: &Manifest,
) -> anyhow::Result<ExitCode> {
    let time = exact_time(point);
    lines.push(("of cluster", manifest.cluster_id.clone()));
    lines.push(("as it was at", format!("{time}, {}", age(point))));
    lines.push(("size", output::bytes(manifest.bytes())));
    lines.extend(manifest.left_out.values().map(|part| ("left out", part.to_string())));

    let report = json!({ "cluster_id": manifest.cluster_id, "point": point.to_string(), "time": time,
        "bytes": manifest.bytes(), "left_out": manifest.left_out });
    output::print(format, &report, |_| output::pairs(&lines))?;
    Ok(if manifest.left_out.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(PARTIAL) })
}
