//! `flotilla partition describe|move`: shows what each replica keeps on disk and why, and moves replicas between nodes.

use std::process::ExitCode;

use anyhow::bail;
use clap::Subcommand;
use node_admin::views::Begun;
use node_cluster::PartitionReport;
use node_tools::discover::Nodes;
use node_tools::output::{Format, print};
use node_tools::{get, operation, post, segment, terminal};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Move the replicas of a partition to other nodes
    #[command(after_help = "Examples:\n  flotilla partition move orders 0 --to 4,2,1 --watch")]
    Move {
        /// Topic name
        topic: String,
        /// Partition number
        partition: u32,
        /// Ids of the target nodes, comma-separated. The first is the preferred leader
        #[arg(long, value_delimiter = ',', required = true)]
        to: Vec<u32>,
        /// Show progress until the move ends
        #[arg(long, short)]
        watch: bool,
    },
    /// Show each replica's offsets and size on disk, and what prevents its old data from being deleted
    #[command(after_help = "Examples:\n  flotilla partition describe orders 0")]
    Describe {
        /// Topic name
        topic: String,
        /// Partition number [default: all partitions]
        partition: Option<u32>,
    },
}

pub async fn run(address: &str, format: Format, verb: Verb) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Describe { topic, partition } => describe(address, &topic, partition, format).await,
        Verb::Move { topic, partition, to, watch } => {
            let path = format!("/v1/topics/{}/partitions/{partition}/replicas", segment(&topic));
            let begun: Begun = post(address, &path, &json!({ "nodes": to })).await?.json()?;
            operation::begun(address, &begun, watch, format).await
        }
    }
}

async fn describe(address: &str, topic: &str, partition: Option<u32>, format: Format) -> anyhow::Result<ExitCode> {
    let nodes = Nodes::answering(address).await?;
    if !nodes.silent.is_empty() {
        eprintln!("warning: the list of replicas may be incomplete{}", nodes.silent);
    }
    let mut replicas = Vec::new();
    for address in nodes.addresses.values() {
        let all: Vec<PartitionReport> = get(address, "/v1/partitions").await?.json()?;
        replicas.extend(all.into_iter().filter(|replica| {
            replica.topic == topic
                && partition.is_none_or(|partition| u32::try_from(replica.partition.0) == Ok(partition))
        }));
    }
    if replicas.is_empty() {
        let name = partition.map_or_else(|| topic.to_owned(), |partition| format!("{topic}-{partition}"));
        bail!("no reachable node has a replica of \"{name}\" (see `flotilla topic ls`)");
    }
    replicas.sort_by_key(|replica| (replica.partition, replica.node));
    print(format, &replicas, |replicas| {
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let row = |replica: &PartitionReport| {
            [
                format!("{}-{}", replica.topic, replica.partition),
                replica.node.to_string(),
                replica.role.clone(),
                replica.log_start.to_string(),
                replica.high_watermark.to_string(),
                replica.clean_end.to_string(),
                replica.bytes.to_string(),
                replica.retained_bytes.to_string(),
                number(replica.purged),
                number(replica.checkpoint),
                replica.pinned_by.clone(),
            ]
        };
        let head = [
            "PARTITION",
            "NODE",
            "ROLE",
            "START",
            "END",
            "CLEAN",
            "BYTES",
            "RETAINED",
            "PURGED",
            "CHECKPOINT",
            "PINNED BY",
        ];
        terminal::table(head, &replicas.iter().map(row).collect::<Vec<_>>(), &["CHECKPOINT", "PURGED", "CLEAN", "ROLE"])
    })?;
    Ok(ExitCode::SUCCESS)
}
