//! `flotilla apply` and `flotilla export`. A node validates and applies the manifest; this module reads and writes the
//! file, and prints the node's report.

mod file;
mod render;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use node_services::manifest::{ApplyReport, ApplyRequest, KeyChange, Manifest};

use self::file::ManifestFile;
pub use self::render::to_toml;
use crate::output::{self, counted, escape, print, warn};
use crate::{Admin, Output, api};

#[derive(Debug, Args)]
pub struct Options {
    /// TOML file to apply
    file: PathBuf,
    /// Validate the file and print the differences, without applying them
    #[arg(long)]
    dry_run: bool,
    /// Confirm changes that can delete messages or committed offsets, declare a stream on a topic, or seal a stream
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let file = ManifestFile::read(&options.file)?;
    let admin = &options.admin.admin;
    let report = if options.dry_run { preview(admin, &file).await? } else { commit(admin, &file, options.yes).await? };
    print(options.output.output, &report, differences)?;
    Ok(ExitCode::SUCCESS)
}

/// Applies a file without writing to standard output. Fails if a change needs confirmation.
pub async fn apply_file(admin: &str, path: &Path) -> anyhow::Result<()> {
    commit(admin, &ManifestFile::read(path)?, false).await?;
    Ok(())
}

/// Reads a file, with the passwords that it refers to.
pub fn read_manifest(path: &Path) -> anyhow::Result<Manifest> {
    Ok(ManifestFile::read(path)?.manifest)
}

pub async fn export(admin: &str) -> anyhow::Result<ExitCode> {
    let exported = api::manifest(admin).bulk().await?;
    if exported.omits_security {
        warn("users, grants and ACLs are not exported: authenticate as an administrator to include them");
    }
    exported.warnings.iter().for_each(warn);
    let text = to_toml(&exported.manifest);
    let text = if output::escapes_bodies(false) { escape::lines(text) } else { text };
    output::write(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Makes a dry run, prints its warnings, and fails with its errors.
async fn preview(admin: &str, file: &ManifestFile) -> anyhow::Result<ApplyReport> {
    let request = ApplyRequest { manifest: file.manifest.clone(), dry_run: true, allow_message_deletion: false };
    let report = send(admin, &request).await?;
    file.locate(&report.warnings).into_iter().for_each(warn);
    ensure!(report.errors.is_empty(), "nothing was applied:\n  {}", file.locate(&report.errors).join("\n  "));

    for permission in &report.extra_permissions {
        warn(format!("a permission beyond the file stays in effect: {permission}"));
    }
    for deletion in &report.message_deletions {
        warn(format!("this can delete messages of {deletion}"));
    }
    Ok(report)
}

async fn commit(admin: &str, file: &ManifestFile, allow_message_deletion: bool) -> anyhow::Result<ApplyReport> {
    let planned = preview(admin, file).await?;
    let irreversible = planned.irreversible_to_confirm();
    ensure!(
        allow_message_deletion || irreversible.is_empty(),
        "nothing was applied, because the file makes irreversible changes: confirm with `flotilla apply --yes`\n  {}",
        irreversible.into_iter().map(escape::line).collect::<Vec<_>>().join("\n  ")
    );
    ensure!(
        allow_message_deletion || planned.message_deletions.is_empty(),
        "nothing was applied, because the file can delete messages: confirm with `flotilla apply --yes`"
    );
    let request = ApplyRequest { manifest: file.manifest.clone(), dry_run: false, allow_message_deletion };
    send(admin, &request).await
}

async fn send(admin: &str, request: &ApplyRequest) -> anyhow::Result<ApplyReport> {
    let response = api::apply_manifest(admin, request).bulk().response().await?;
    ensure!(response.status != 413, "the file is too large for one request: split it into several files");
    response.json()
}

fn differences(report: &ApplyReport) -> String {
    let mut lines = Vec::new();
    for change in &report.changes {
        let verb = if change.created { "create" } else { "update" };
        lines.push(format!("{verb} {}", change.kind.label(&change.identity)));
        for KeyChange { key, before, after } in &change.keys {
            let before = before.as_ref().map(|before| format!("{before} -> ")).unwrap_or_default();
            lines.push(escape::line(format!("  {key}: {before}{}", after.as_deref().unwrap_or("(none)"))));
        }
    }
    for change in &report.irreversible_changes {
        let remark = if change.needs_confirmation && !report.applied { " (needs --yes)" } else { "" };
        lines.push(escape::line(format!("irreversible{remark}: {}", change.message)));
    }
    lines.push(match report.changes.len() as u64 {
        0 => "no changes".to_owned(),
        count if report.applied => format!("applied {}", counted(count, "change")),
        count => format!("dry run: would apply {}", counted(count, "change")),
    });
    lines.join("\n") + "\n"
}
