//! `flotilla cluster health`: asks one node for the list of nodes, then every node whether it serves.
//! Invariant: the state of an unreachable node is reported as unknown, never as absent.

use std::process::ExitCode;
use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::admin::views::Cluster;
use crate::cli::output::{Format, list, pairs, print};
use crate::cli::{context, get, http, terminal};

const POLL: Duration = Duration::from_millis(200);

#[derive(Default, Serialize)]
struct Health {
    healthy: bool,
    /// Whether any node answered; if none did, `controller` and `nodes_ready` say nothing.
    reached: bool,
    problems: Vec<String>,
    /// What an operator should change. It leaves `healthy` and the exit code as they are.
    warnings: Vec<String>,
    /// What an operator should know, though nothing is wrong.
    notes: Vec<String>,
    controller: Option<u32>,
    nodes_ready: Vec<u32>,
}

/// Polls until the cluster is healthy or `patience` runs out, and prints what is missing on standard error.
pub async fn run(address: &str, patience: Duration, format: Format) -> anyhow::Result<ExitCode> {
    http::parse(address)?;
    let started = Instant::now();
    let mut awaited = String::new();
    let health = loop {
        let unreached =
            |error| Health { problems: vec![format!("cannot ask the cluster: {error:#}")], ..Health::default() };
        let health = check_nodes(address).await.unwrap_or_else(unreached);
        let Some(problem) = health.problems.first().filter(|_| started.elapsed() < patience) else { break health };
        if *problem != awaited && format == Format::Table {
            eprintln!("waiting: {problem}");
            awaited.clone_from(problem);
        }
        sleep(POLL).await;
    };
    print(format, &health, show)?;
    context::refresh(address).await;
    Ok(if health.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn check_nodes(list: &str) -> anyhow::Result<Health> {
    let address = http::choose(list).await?;
    let cluster: Cluster = get(&address, "/v1/cluster").await?.json()?;
    let mut health = Health { reached: true, controller: cluster.controller, ..Health::default() };
    // A node that has found no cluster is not in its own list, and knows the reason.
    let others = cluster.nodes.iter().filter(|node| node.id.0 != cluster.node_id).map(|node| (node.id.0, &node.admin));
    let mut nodes: Vec<_> = others.chain([(cluster.node_id, &address)]).collect();
    nodes.sort_unstable();
    for (id, answer) in join_all(nodes.into_iter().map(async |(id, admin)| (id, get(admin, "/readyz").await))).await {
        match answer {
            Ok(answer) if answer.status == 200 => health.nodes_ready.push(id),
            Ok(answer) => health.problems.push(format!("node {id} is not ready: {}", answer.body.trim())),
            Err(error) => health.problems.push(format!("node {id}: {error:#}")),
        }
    }
    if cluster.controller.is_none() || cluster.nodes.is_empty() {
        health.problems.push("the controller has no leader".to_owned());
    }
    if cluster.founders_missing > 0 {
        health.problems.push(format!("{} of the founding nodes did not register yet", cluster.founders_missing));
    }
    health.problems.extend(cluster.differences.iter().map(ToString::to_string));
    health.problems.extend(cluster.forks);
    if cluster.leaderless > 0 {
        health.problems.push(format!("{} of {} partitions have no leader", cluster.leaderless, cluster.partitions));
    }
    health.warnings.clone_from(&cluster.warnings);
    for node in &cluster.nodes {
        let id = node.id;
        for other in node.cut_from.iter().filter(|other| **other > id) {
            health.problems.push(format!(
                "nodes {id} and {other} cannot reach each other: check the network between their peer ports"
            ));
        }
        match node.duty.as_str() {
            "drained" => {
                health.notes.push(format!("node {id} is drained: `flotilla node undrain {id}` lets it lead again"))
            }
            "leaving" => health.notes.push(format!("node {id} is decommissioned, and not removed yet")),
            _ => {}
        }
    }
    health.healthy = health.problems.is_empty();
    Ok(health)
}

fn show(health: &Health) -> String {
    let missing = || if health.reached { "none" } else { "unknown" }.to_owned();
    let mut rows = vec![
        ("healthy", if health.healthy { "yes" } else { "no" }.to_owned()),
        ("controller", health.controller.map_or_else(missing, |id| format!("node {id}"))),
        ("ready", if health.nodes_ready.is_empty() { missing() } else { list(&health.nodes_ready) }),
    ];
    rows.extend(health.problems.iter().map(|problem| ("problem", problem.clone())));
    rows.extend(health.warnings.iter().map(|warning| ("warning", warning.clone())));
    rows.extend(health.notes.iter().map(|note| ("note", note.clone())));
    terminal::wrap(&pairs(&rows), terminal::width())
}
