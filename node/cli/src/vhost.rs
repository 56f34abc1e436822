//! `flotilla vhost ...`: virtual hosts, which are separate namespaces for queues and exchanges.

use std::process::ExitCode;

use clap::Subcommand;
use node_queues::{QueueReport, VhostReport};
use node_tools::output::{Format, print, table};
use node_tools::{delete, get, post, segment};
use serde_json::{Value, json};

use crate::queue::note_dropped;

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List virtual hosts
    #[command(after_help = "Examples:\n  flotilla vhost ls")]
    Ls,
    /// Create a virtual host
    #[command(after_help = "Examples:\n  flotilla vhost add shop")]
    Add {
        /// Virtual host name
        name: String,
    },
    /// Delete a virtual host with its queues, messages and exchanges, and close its connections
    #[command(after_help = "Examples:\n  flotilla vhost delete shop")]
    Delete {
        /// Virtual host name
        name: String,
    },
}

pub async fn run(address: &str, format: Format, verb: Verb) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Ls => {
            let vhosts: Vec<VhostReport> = get(address, "/v1/vhosts").await?.json()?;
            print(format, &vhosts, |vhosts| {
                let row = |one: &VhostReport| [one.name.clone(), one.queues.to_string(), one.exchanges.to_string()];
                table(["VHOST", "QUEUES", "EXCHANGES"], &vhosts.iter().map(row).collect::<Vec<_>>())
            })?;
        }
        Verb::Add { name } => {
            post(address, "/v1/vhosts", &json!({ "name": name })).await?.json::<Value>()?;
            print(format, &json!({ "name": name }), |_| format!("declared virtual host {name}\n"))?;
        }
        Verb::Delete { name } => {
            let queues = queues(address, &name).await.ok();
            delete(address, &format!("/v1/vhosts/{}", segment(&name)), &json!({})).await?.json::<Value>()?;
            print(format, &json!({ "name": name, "result": "deleted" }), |_| format!("deleted {name}\n"))?;
            note_dropped(queues.as_deref());
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn queues(address: &str, vhost: &str) -> anyhow::Result<Vec<QueueReport>> {
    let all: Vec<QueueReport> = get(address, "/v1/queues").await?.json()?;
    Ok(all.into_iter().filter(|queue| queue.vhost == vhost).collect())
}
