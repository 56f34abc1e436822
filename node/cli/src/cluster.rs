//! `flotilla cluster info|health|can-stop|config|features|recover`: one answer about all nodes.

mod can_stop;
mod config;
mod features;
mod health;
mod recover;

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use node_admin::views::Strings;
use node_base::config::units::parse_duration;
use node_tools::api;
use node_tools::output::{Format, UNKNOWN, bytes, counted, list, pairs, print};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the cluster id, controller and nodes
    #[command(after_help = "Examples:\n  flotilla cluster info")]
    Info,
    /// Check whether a node can be stopped safely. If partitions would lose their majority of in-sync replicas, list
    /// them and exit with code 1
    #[command(after_help = "Examples:\n  flotilla cluster can-stop 2 --wait --timeout 10m")]
    CanStop(can_stop::Options),
    /// Check quorum, leaders, disks, network links and nodes, and suggest fixes. Exit with code 1 if there is a problem
    #[command(alias = "status")]
    #[command(after_help = "Examples:\n  flotilla cluster health --wait --timeout 2m")]
    Health {
        /// Wait until the cluster is healthy
        #[arg(long, short)]
        wait: bool,
        /// Maximum time to wait
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Cluster settings: get, set, unset, diff, history
    Config {
        #[command(subcommand)]
        verb: config::Verb,
    },
    /// Cluster-wide feature levels: ls, set, finalize
    Features {
        #[command(subcommand)]
        verb: features::Verb,
    },
    /// Repair the cluster after nodes are lost for good, even without a majority. This can lose acknowledged writes.
    /// Without --yes, print the plan and change nothing
    #[command(
        after_help = "Examples:\n  flotilla cluster recover --lost 4,5\n  flotilla cluster recover --lost 4,5 --yes"
    )]
    Recover(recover::Options),
}

pub async fn run(address: &str, format: Format, verb: Verb) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Info => info(address, format).await,
        Verb::Config { verb } => config::run(address, verb, format).await,
        Verb::Features { verb } => features::run(address, verb, format).await,
        Verb::CanStop(options) => can_stop::run(address, &options, format).await,
        Verb::Recover(options) => recover::run(address, &options, format).await,
        Verb::Health { wait, timeout } => {
            health::run(address, if wait { timeout } else { Duration::ZERO }, format).await
        }
    }
}

async fn info(address: &str, format: Format) -> anyhow::Result<ExitCode> {
    let cluster = api::cluster(address).await?;
    let strings = strings(address).await;
    print(format, &cluster, |cluster| {
        let alive: Vec<_> = cluster.nodes.iter().filter(|node| node.alive).map(|node| node.id).collect();
        let mut lines = vec![
            ("cluster", cluster.cluster_id.clone()),
            ("controller", cluster.controller.map_or_else(|| "none".to_owned(), |id| format!("node {id}"))),
            ("nodes", format!("{} of {} alive ({})", alive.len(), cluster.nodes.len(), list(&alive))),
            ("topics", cluster.topics.to_string()),
            ("partitions", format!("{}, {} without a leader", cluster.partitions, cluster.leaderless)),
        ];
        lines.extend(strings.map(|words| ("Redis strings", words)));
        pairs(&lines)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// `None` if the cluster has no strings, or the node does not respond.
async fn strings(address: &str) -> Option<String> {
    match api::strings(address).response().await.ok()?.json() {
        Ok(Strings { restoring: true, .. }) => Some("unavailable until `flotilla restore` finishes".to_owned()),
        Ok(Strings { keys: 0, .. }) => None,
        Ok(Strings { keys, bytes: size, used_percent, .. }) => {
            Some(format!("{}, {}, {used_percent}% of the size limit", counted(keys, "key"), bytes(size)))
        }
        Err(_) => Some(UNKNOWN.to_owned()),
    }
}
