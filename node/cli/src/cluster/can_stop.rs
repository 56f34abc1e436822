//! `flotilla cluster can-stop`: whether every partition keeps its majority without one node.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use node_admin::views::{CanStop, RiskView};
use node_base::config::units::parse_duration;
use node_base::retry::Retry;
use node_tools::output::{Format, print, table};
use node_tools::{api, http};

#[derive(Debug, Args)]
pub struct Options {
    /// Node id
    node: u32,
    /// Ignore partitions with one or two replicas, which always become unavailable when a replica stops
    #[arg(long)]
    ignore_unavoidable: bool,
    /// Wait until the node can be stopped safely
    #[arg(long, short)]
    wait: bool,
    /// Maximum time to wait
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    timeout: Duration,
}

pub async fn run(address: &str, options: &Options, format: Format) -> anyhow::Result<ExitCode> {
    http::parse(address)?;
    let mut retry = Retry::SLOW.within(options.timeout);
    let answer = loop {
        let answer = ask(address, options).await;
        let is_safe = answer.as_ref().is_ok_and(|answer| answer.safe);
        if is_safe || !options.wait || !retry.again().await {
            break answer?;
        }
    };

    print(format, &answer, |answer| show(answer, options.node))?;
    if !answer.safe && !options.ignore_unavoidable && answer.risks.iter().any(|risk| risk.unavoidable) {
        eprintln!(
            "Waiting does not help partitions with only one or two replicas. Add replicas with `flotilla topic \
             alter NAME --replication 3`, or accept the downtime with `--ignore-unavoidable`."
        );
    }
    if !answer.safe {
        let nodes = api::nodes(address).await.unwrap_or_default();
        for other in nodes.iter().filter(|other| other.duty == "drained" && other.id.0 != options.node) {
            eprintln!(
                "Node {0} is drained, and counts as stopped until you run `flotilla node undrain {0}`.",
                other.id
            );
        }
    }
    Ok(if answer.safe { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn ask(address: &str, options: &Options) -> anyhow::Result<CanStop> {
    let mut answer = api::can_stop(address, options.node).await?;
    answer.safe |= options.ignore_unavoidable && answer.risks.iter().all(|risk| risk.unavoidable);
    Ok(answer)
}

fn show(answer: &CanStop, node: u32) -> String {
    let verdict = match answer.safe {
        true if answer.risks.is_empty() => return format!("safe: node {node} can stop\n"),
        true => format!("safe: node {node} can stop; these partitions have too few replicas and will be unavailable\n"),
        false => format!("unsafe: without node {node} these partitions have no majority in sync\n"),
    };
    let row = |risk: &RiskView| {
        [format!("{}-{}", risk.topic, risk.partition), risk.left.to_string(), risk.needed.to_string()]
    };
    let rows: Vec<_> = answer.risks.iter().map(row).collect();
    verdict + &table(["PARTITION", "LEFT", "NEEDED"], &rows)
}
