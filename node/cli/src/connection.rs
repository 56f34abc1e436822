//! `flotilla connection ls`: the AMQP clients of all nodes.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use node_core::cluster::ConnectionReport;

use super::output::{print, time, warn};
use super::{Admin, Output, get, terminal};

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the AMQP connections of all nodes
    #[command(after_help = "Examples:\n  flotilla connection ls")]
    Ls,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Verb::Ls = options.verb;
    let response = get(&options.admin.admin, "/v1/connections").await?;
    let connections: Vec<ConnectionReport> = response.json()?;
    print(options.output.output, &connections, |connections| {
        let rows: Vec<_> = connections.iter().map(row).collect();
        terminal::table(["FROM", "NODE", "USER", "VHOST", "CHANNELS", "SINCE", "CLIENT"], &rows, &["SINCE"])
    })?;

    // A node that is down has no connections, so the list is most likely right, and the command succeeds.
    if let Some(lacks) = response.lacks {
        warn(lacks);
    }
    Ok(ExitCode::SUCCESS)
}

fn row(connection: &ConnectionReport) -> [String; 7] {
    let client = connection.client.get("connection_name").or(connection.client.get("product"));
    [
        format!("{}:{}", connection.peer_host, connection.peer_port),
        connection.node.to_string(),
        connection.user.clone(),
        connection.vhost.clone(),
        connection.channels.to_string(),
        time(connection.connected_ms),
        client.map_or_else(|| "-".to_owned(), String::clone),
    ]
}
