//! `flotilla group`: shows the members, assignments and lag of consumer groups, and resets their committed offsets.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};

use super::output::{Format, counted, print, table};
use super::whence::{offsets, understood, whence};
use super::{Admin, Bootstrap, Output, get, post, segment};
use crate::client::Client;
use crate::config::units::Whence;
use crate::groups::{ConsumerGroup, GroupState, OffsetMove, PartitionLag, Rebalanced, ensure_no_members};

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List consumer groups with their members and lag
    #[command(after_help = "Examples:\n  flotilla group ls")]
    Ls,
    /// Show the committed offset, lag and member of each partition
    #[command(after_help = "Examples:\n  flotilla group describe readers")]
    Describe {
        /// Group id
        group: String,
    },
    /// Reset the committed offsets of a group without members
    #[command(
        alias = "seek",
        after_help = "Examples:
  flotilla group reset readers --topic orders --to 2h --dry-run
  flotilla group reset readers --topic orders --to '2026-01-31 12:00 local'
  flotilla group reset readers --topic orders -p 0 --to 1500"
    )]
    Reset(Reset),
    /// Trigger a rebalance of a group
    #[command(after_help = "Examples:\n  flotilla group rebalance readers --watch")]
    Rebalance(Rebalance),
    /// Remove a member from a group; its partitions are reassigned
    #[command(after_help = "Examples:\n  flotilla group remove readers rdkafka-2239475")]
    Remove {
        /// Group id
        group: String,
        /// Member id, as `describe -o json` gives it
        member: String,
    },
    /// Delete groups without members, and their committed offsets
    #[command(after_help = "Examples:\n  flotilla group rm readers")]
    Rm {
        /// Group ids
        #[arg(required = true)]
        groups: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct Reset {
    /// Group id
    group: String,
    /// Topic
    #[arg(long, short)]
    topic: String,
    /// Only these partitions
    #[arg(long, short, value_delimiter = ',')]
    partition: Vec<i32>,
    /// earliest, latest, an offset, 2h (ago), a time, or @ and Unix time
    #[arg(long, value_name = "POSITION", value_parser = whence, allow_hyphen_values = true)]
    to: Whence,
    /// Show the new offsets without committing them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
struct Rebalance {
    /// Group id
    group: String,
    /// Only show the group's state
    #[arg(long)]
    dry_run: bool,
    /// Wait until the group is stable
    #[arg(long, short, conflicts_with = "dry_run")]
    watch: bool,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let client = Client::new(&options.bootstrap.bootstrap);
    let format = options.output.output;
    let admin = &options.admin.admin;
    match options.verb {
        Verb::Ls => ls(format, &groups(admin).await?)?,
        Verb::Describe { group } => describe(format, &one(admin, &group).await?)?,
        Verb::Reset(reset) => self::reset(&client, format, reset).await?,
        Verb::Rebalance(wanted) => rebalance(admin, format, &wanted).await?,
        Verb::Remove { group, member } => {
            let before = one(admin, &group).await?;
            let failed = || format!("cannot remove \"{member}\" (`flotilla group describe {group}` names the members)");
            client.remove_member(&group, &member).await.with_context(failed)?;
            let after = one(admin, &group).await?;
            told(format, &group, &[("members", before.members.len()), ("members_after", after.members.len())])?;
        }
        Verb::Rm { groups } => {
            for group in groups {
                let offsets = one(admin, &group).await?.partitions.len();
                ensure_no_members(&group, client.members(&group).await?)?;
                client.delete_group(&group).await?;
                told(format, &group, &[("offsets_removed", offsets)])?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn groups(admin: &str) -> anyhow::Result<Vec<ConsumerGroup>> {
    get(admin, "/v1/groups").await?.json()
}

async fn one(admin: &str, group: &str) -> anyhow::Result<ConsumerGroup> {
    get(admin, &format!("/v1/groups/{}", segment(group))).await?.json()
}

/// `-` if no partition's lag is known: 0 would say that all is read.
fn lag(group: &ConsumerGroup) -> String {
    if group.partitions.iter().any(|partition| partition.lag.is_some()) {
        group.lag.to_string()
    } else {
        "-".to_owned()
    }
}

/// The polling interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

async fn rebalance(admin: &str, format: Format, wanted: &Rebalance) -> anyhow::Result<()> {
    let path = format!("/v1/groups/{}/rebalance", segment(&wanted.group));
    let ask = async |dry_run: bool| -> anyhow::Result<Rebalanced> {
        post(admin, &path, &serde_json::json!({ "dry_run": dry_run })).await?.json()
    };
    let mut rebalanced = ask(wanted.dry_run).await?;
    while wanted.watch && rebalanced.after.state != "Stable" {
        tokio::time::sleep(WATCH_INTERVAL).await;
        rebalanced.after = ask(true).await?.after;
    }
    print(format, &rebalanced, |Rebalanced { before, after }| {
        let row = |name: &str, group_state: &GroupState| {
            let generation = group_state.generation.to_string();
            let members = group_state.members.to_string();
            [name.to_owned(), group_state.state.clone(), generation, members]
        };
        table(["", "STATE", "GENERATION", "MEMBERS"], &[row("before", before), row("after", after)])
    })
}

fn told(format: Format, group: &str, facts: &[(&str, usize)]) -> anyhow::Result<()> {
    let mut value = serde_json::json!({ "group": group });
    facts.iter().for_each(|(name, count)| value[*name] = (*count).into());
    print(format, &value, |_| {
        let facts: Vec<String> =
            facts.iter().map(|(name, count)| format!("{} {count}", name.replace('_', " "))).collect();
        format!("{group}: {}\n", facts.join(", "))
    })
}

fn ls(format: Format, groups: &Vec<ConsumerGroup>) -> anyhow::Result<()> {
    print(format, groups, |groups| {
        let row = |group: &ConsumerGroup| {
            [
                group.group.clone(),
                group.protocol.clone(),
                group.state.clone(),
                group.members.len().to_string(),
                group.partitions.len().to_string(),
                lag(group),
                group.coordinator.to_string(),
            ]
        };
        let head = ["GROUP", "PROTOCOL", "STATE", "MEMBERS", "PARTITIONS", "LAG", "COORDINATOR"];
        table(head, &groups.iter().map(row).collect::<Vec<_>>())
    })
}

fn describe(format: Format, group: &ConsumerGroup) -> anyhow::Result<()> {
    print(format, group, |group| {
        let show = |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let tenths = |number: Option<f64>| number.map_or_else(|| "-".to_owned(), |number| format!("{number:.1}"));
        let row = |partition: &PartitionLag| {
            [
                format!("{}-{}", partition.topic, partition.partition),
                show(partition.committed),
                show(partition.end),
                show(partition.lag),
                tenths(partition.lag_seconds),
                tenths(partition.growth_per_second),
                partition.owner.clone().unwrap_or_else(|| "-".to_owned()),
                partition.host.clone().unwrap_or_else(|| "-".to_owned()),
            ]
        };
        let head = ["PARTITION", "COMMITTED", "END", "LAG", "SECONDS", "GROWTH/S", "MEMBER", "HOST"];
        let members = counted(group.members.len() as u64, "member");
        let title =
            format!("{}: {}, {} protocol, {members}, lag {}\n", group.group, group.state, group.protocol, lag(group));
        title + &super::terminal::table(head, &group.partitions.iter().map(row).collect::<Vec<_>>(), &["GROWTH/S"])
    })
}

/// Speaks Kafka's protocol, since the bootstrap address alone says which cluster is meant. The checks and the rows are
/// those of `Groups::reset_group`, and both commit through `Groups::group_command`.
async fn reset(client: &Client, format: Format, reset: Reset) -> anyhow::Result<()> {
    let Reset { group, topic, partition, to, dry_run } = reset;
    let partitions = client.chosen_partitions(&topic, &partition, false).await?;
    ensure_no_members(&group, client.members(&group).await?)?;

    let before = client.committed(&group, &topic, &partitions).await?;
    let after = offsets(client, &topic, &partitions, to).await?;
    if !dry_run {
        client.commit(&group, &topic, &after).await?;
    }
    eprintln!("{} {group} to {}", if dry_run { "would move" } else { "moved" }, understood(to));

    let mut moved = Vec::new();
    for (partition, after) in after {
        moved.push(OffsetMove { topic: topic.clone(), partition, before: before.get(&partition).copied(), after });
    }
    print(format, &moved, |moved| {
        let row = |one: &OffsetMove| {
            let before = one.before.map_or_else(|| "-".to_owned(), |before| before.to_string());
            [format!("{}-{}", one.topic, one.partition), before, one.after.to_string()]
        };
        table(["PARTITION", "BEFORE", "AFTER"], &moved.iter().map(row).collect::<Vec<_>>())
    })
}
