//! `abort` and `finish`, which need no source. The cluster refuses to delete records that the source may lack.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, bail};
use node_services::migrations::{Migration, MigrationAction};
use node_tools::output::{self, Format};
use serde_json::json;

use crate::ledger::{Dismissed, Ledger};
use crate::notes::{self, Side};
use crate::{claim, select_logs};

pub async fn abort(admin: &str, record: &Migration, patterns: &[String], format: Format) -> Result<ExitCode> {
    warn_of_parts(record);
    if let Some((name, _)) = super::redis::sides(record)?.iter().find(|(_, side)| *side == Side::Flotilla) {
        bail!("{name} is active in Flotilla: use `flotilla migrate rollback` first, or `flotilla migrate finish`");
    }
    let logs = select_logs(record, patterns)?;
    let ledger = Ledger::new(admin, &record.name).await?;
    let delete = async {
        for log in logs.keys() {
            if let Some(group) = notes::readers(&ledger.record(), log, Side::Flotilla).first() {
                bail!("group {group} reads {log} in Flotilla: first run `flotilla migrate rollback --group {group}`");
            }
        }
        if patterns.is_empty() {
            ledger.act(MigrationAction::Abort { topics: None }, Vec::new()).await.map(drop)
        } else {
            ledger.abort(&logs).await
        }
    };
    match claim::holding(&ledger, logs.keys().cloned().collect(), delete).await {
        // The renewal of the claim can be the first to learn of the end.
        Err(error) if patterns.is_empty() && matches!(error.downcast_ref(), Some(Dismissed::Ended)) => {}
        outcome => outcome?,
    }

    let next = if patterns.is_empty() { "the migration has ended" } else { "`run` copies again what --only selects" };
    output::print(format, &json!({"deleted": Vec::from_iter(logs.keys())}), |_| {
        format!("deleted {}; {next}\n", output::counted(logs.len() as u64, "mirror"))
    })?;
    Ok(ExitCode::SUCCESS)
}

pub async fn finish(admin: &str, record: &Migration, force: bool, format: Format) -> Result<ExitCode> {
    warn_of_parts(record);
    if let Some(problem) = record.report.problems.first().filter(|_| !force && record.source.url.starts_with("redis")) {
        bail!("{problem}. To finish nevertheless, use --force");
    }
    let logs = Vec::from_iter(notes::logs(record).into_keys());
    for log in &logs {
        if !force && notes::has_diverged(record, log) {
            bail!("the source has late records of {log}: fetch them with `cutover --late`, or leave them with --force");
        }
    }
    let ledger = Ledger::new(admin, &record.name).await?;
    ledger.refresh().await?;
    if !logs.is_empty() && !claim::is_running(record, ledger.now_ms()) {
        output::warn("`flotilla migrate run` is not running, so late records at the source may have gone unnoticed");
    }
    let mut stopped: BTreeMap<String, String> = notes::get(record, notes::STOPPED).unwrap_or_default();
    stopped.extend(notes::clashes(record));
    for (log, reason) in stopped.iter().filter(|(log, _)| !logs.contains(log)) {
        output::warn(format!("{log} was selected, but has never been copied: {reason}"));
    }
    ledger.act(MigrationAction::Finish { force }, Vec::new()).await?;

    for log in &logs {
        for group in notes::readers(record, log, Side::Source) {
            output::warn(format!("group {group} has not moved, and gets no more records of {log} at the source"));
        }
    }
    output::print(format, &json!({"released": logs}), |_| "the migration has ended\n".to_owned())?;
    Ok(ExitCode::SUCCESS)
}

/// Says what the migration has omitted, or has moved only in part.
fn warn_of_parts(record: &Migration) {
    notes::get::<String>(record, notes::OMITTED).into_iter().for_each(output::warn);
    for key in super::redis::partial_copies(record) {
        output::warn(format!("an interrupted cutover may have left a part of {key} in Flotilla: delete it with DEL"));
    }
}
