//! `flotilla rebalance plan|apply|status`: balances replicas and leaders across nodes.

use std::process::ExitCode;

use clap::Subcommand;
use node_admin::views::{Begun, LoadView, OperationView, PlanView, StayView};
use node_tools::output::{Format, bytes, counted, print, table};
use node_tools::{get, operation, post};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the planned moves, the partitions that cannot move and why, and each node's load before and after
    #[command(after_help = "Examples:\n  flotilla rebalance plan")]
    Plan {
        /// Balance only the leaders, without copying data
        #[arg(long)]
        leaders: bool,
    },
    /// Compute a new plan and start it
    #[command(after_help = "Examples:
  flotilla rebalance apply --watch
  flotilla rebalance apply --leaders")]
    Apply {
        /// Balance only the leaders, without copying data
        #[arg(long)]
        leaders: bool,
        /// Show the plan without starting it
        #[arg(long)]
        dry_run: bool,
        /// Show progress until the rebalance ends
        #[arg(long, short)]
        watch: bool,
    },
    /// List running rebalances
    #[command(after_help = "Examples:\n  flotilla rebalance status")]
    Status,
}

pub async fn run(address: &str, format: Format, verb: Verb) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Plan { leaders } | Verb::Apply { leaders, dry_run: true, .. } => {
            let asked = json!({ "leaders_only": leaders });
            let plan: PlanView = post(address, "/v1/rebalance/plan", &asked).await?.json()?;
            print(format, &plan, show)?;
            Ok(ExitCode::SUCCESS)
        }
        Verb::Apply { leaders, dry_run: false, watch } => {
            let asked = json!({ "leaders_only": leaders });
            let begun: Begun = post(address, "/v1/rebalance", &asked).await?.json()?;
            operation::begun(address, &begun, watch, format).await
        }
        Verb::Status => {
            let all: Vec<OperationView> = get(address, "/v1/operations").await?.json()?;
            let open = |one: &&OperationView| one.kind == "rebalance" && !one.is_over();
            let open: Vec<OperationView> = all.iter().filter(open).cloned().collect();
            print(format, &open, |open| match open.is_empty() {
                true => "no rebalance is running\n".to_owned(),
                false => operation::show(open),
            })?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn show(plan: &PlanView) -> String {
    let load = |load: &LoadView| {
        [
            load.node.to_string(),
            format!("{} -> {}", load.replicas, load.replicas_after),
            format!("{} -> {}", load.leaders, load.leaders_after),
            format!("{} -> {}", bytes(load.bytes), bytes(load.bytes_after)),
        ]
    };
    let mut text = table(["NODE", "REPLICAS", "LEADERS", "BYTES"], &plan.nodes.iter().map(load).collect::<Vec<_>>());
    text += &format!("\n{}, {} to copy\n", counted(plan.moves.len() as u64, "move"), bytes(plan.bytes));
    if !plan.moves.is_empty() {
        text += &operation::moves(&plan.moves);
    }
    if !plan.stays.is_empty() {
        let stay = |stay: &StayView| [format!("{}-{}", stay.topic, stay.partition), stay.why.clone()];
        text += "\n";
        text += &table(["STAYS", "WHY"], &plan.stays.iter().map(stay).collect::<Vec<_>>());
    }
    text
}
