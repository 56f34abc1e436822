//! `flotilla cluster recover`: prints the plan of a recovery from a lost majority, or carries it out.

use std::process::ExitCode;

use clap::Args;
use model::NodeId;
use node_services::recovery::{
    RecoveredLog, RecoveryOutcome, RecoveryReport, RecoveryRequest, RecoveryState, ResolvedTransaction,
};
use node_tools::api;
use node_tools::output::{Format, list, pairs, print, table, time};

const CONFIRMATION: &str = "\
Nothing was changed. To carry out this plan, repeat the command with --yes.
--yes confirms that the lost machines are off. A network split looks the same as a loss, and nodes that still run can
accept writes that the recovered cluster never gets.
";

const DAMAGED_LAST_COPY: &str = "\
The recovery deletes damaged replicas that may hold the last copy of some records, so this plan needs
--discard-damaged. Copy the data directories of their nodes first.
";

const NO_SURVIVOR: &str = "Some partitions have no readable replica, so this plan needs --allow-empty.\n";

const INCOMPLETE_COPY: &str =
    "Some partitions continue from a half-made copy, so this plan needs --allow-incomplete.\n";

const COLUMNS: [&str; 8] =
    ["NAME", "KIND", "PARTITION", "CONTINUES FROM", "REPLICAS", "MAY BE MISSING", "END OFFSET", "LAST RECORD"];

#[derive(Debug, Args)]
pub struct Options {
    /// Ids of the nodes that are lost for good, separated by commas
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    lost: Vec<u32>,
    /// Confirm that the lost machines are off, and carry out the plan
    #[arg(long)]
    yes: bool,
    /// Restart a partition with an empty log if no surviving node has a readable replica of it
    #[arg(long)]
    allow_empty: bool,
    /// Continue a partition from a half-made copy if no other replica of it survives
    #[arg(long)]
    allow_incomplete: bool,
    /// Delete damaged replicas even if they may hold the last copy of some records
    #[arg(long)]
    discard_damaged: bool,
}

pub async fn run(address: &str, options: &Options, format: Format) -> anyhow::Result<ExitCode> {
    let lost = options.lost.iter().copied().map(NodeId).collect();
    let Options { yes, allow_empty, allow_incomplete, discard_damaged, .. } = *options;
    let request = RecoveryRequest { lost, dry_run: !yes, allow_empty, allow_incomplete, discard_damaged };
    let report = api::recover_cluster(address, &request).bulk().await?;
    print(format, &report, |report| show(report, options))?;
    Ok(ExitCode::SUCCESS)
}

/// The report in paragraphs.
fn show(report: &RecoveryReport, options: &Options) -> String {
    let mut paragraphs = Vec::new();
    if report.state != RecoveryState::NothingToDo {
        paragraphs.push(summary(report));
    }
    if !report.logs.is_empty() {
        let rows: Vec<_> = report.logs.iter().map(log_row).collect();
        paragraphs.push(table(COLUMNS, &rows));
    }
    paragraphs.push(details(report));

    if report.state == RecoveryState::Planned {
        paragraphs.extend(missing_options(report, options));
    }
    let conclusion = match report.state {
        RecoveryState::Planned => CONFIRMATION,
        RecoveryState::Recovered => "The cluster is recovered. New replicas are catching up in the background.\n",
        RecoveryState::NothingToDo => "Nothing to do: the nodes are already removed, and no majority is missing.\n",
    };
    paragraphs.push(conclusion.to_owned());

    paragraphs.retain(|paragraph| !paragraph.is_empty());
    paragraphs.join("\n")
}

fn missing_options(report: &RecoveryReport, options: &Options) -> Vec<String> {
    let mut notes = Vec::new();
    if !options.allow_empty && report.logs.iter().any(|log| log.outcome == RecoveryOutcome::Empty) {
        notes.push(NO_SURVIVOR.to_owned());
    }
    if !options.allow_incomplete && report.logs.iter().any(|log| log.source_incomplete) {
        notes.push(INCOMPLETE_COPY.to_owned());
    }
    if !options.discard_damaged && report.logs.iter().any(|log| !log.discarded.is_empty()) {
        notes.push(DAMAGED_LAST_COPY.to_owned());
    }
    notes
}

fn summary(report: &RecoveryReport) -> String {
    let missing = if report.metadata.may_have_lost_writes { "the last changes may be" } else { "nothing is" };
    pairs(&[
        ("lost nodes", if report.lost.is_empty() { "none to remove".to_owned() } else { list(&report.lost) }),
        ("survivors", list(&report.survivors)),
        ("metadata", format!("continues from {}; {missing} missing", source(report.metadata.source))),
    ])
}

fn log_row(log: &RecoveredLog) -> [String; 8] {
    let name = match (&log.queue, log.vhost.as_deref()) {
        (Some(queue), Some(vhost)) if vhost != "/" => format!("{queue} (vhost {vhost})"),
        (Some(queue), _) => queue.clone(),
        (None, _) => log.topic.clone(),
    };
    let missing = match log.outcome {
        RecoveryOutcome::Intact => "nothing",
        RecoveryOutcome::Forced if log.source_incomplete => "most records: only a half-made copy survives",
        RecoveryOutcome::Forced => "the last writes",
        RecoveryOutcome::Empty => "everything: no readable replica survives",
        RecoveryOutcome::Deleted => "everything: the exclusive queue is deleted",
    };
    let missing = if log.discarded.is_empty() {
        missing.to_owned()
    } else {
        format!("{missing}; the damaged replica on node {} is deleted", list(&log.discarded))
    };
    let end = log.end_offset.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
    let last = log.last_record_ms.map_or_else(|| "-".to_owned(), time);
    [name, log.kind.clone(), log.partition.to_string(), source(log.source), list(&log.replicas), missing, end, last]
}

fn source(node: Option<NodeId>) -> String {
    node.map_or_else(|| "-".to_owned(), |node| format!("node {node}"))
}

/// One sentence for each offset, transaction, unknown replica and warning.
fn details(report: &RecoveryReport) -> String {
    let mut lines = Vec::new();
    for offset in &report.offsets {
        lines.push(format!(
            "The offset of group {} in {}-{} was moved back from {} to {}.\n",
            offset.group, offset.topic, offset.partition, offset.before, offset.after
        ));
    }
    lines.extend(report.transactions.iter().map(transaction_line));
    for replica in &report.unknown_replicas {
        lines.push(format!(
            "Node {} keeps a replica of Raft group {}, which the recovered metadata does not know.\n",
            replica.node, replica.group
        ));
    }
    lines.extend(report.warnings.iter().map(|warning| format!("{warning}\n")));
    lines.concat()
}

fn transaction_line(transaction: &ResolvedTransaction) -> String {
    let subject = match &transaction.id {
        Some(id) => format!("The transaction of {id}"),
        None => "A transaction that its coordinator does not know".to_owned(),
    };
    let outcome = if transaction.committed { "committed" } else { "aborted" };
    match (&transaction.topic, transaction.partition) {
        (Some(topic), Some(partition)) => format!("{subject} was {outcome} in {topic}-{partition}.\n"),
        _ => format!("{subject} was {outcome}.\n"),
    }
}
