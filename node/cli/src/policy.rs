//! `flotilla policy ...`: arguments for all queues whose names match, which can change while the queues live.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use model::controller::topology::DEFAULT_VHOST;
use node_core::queues::{ArgumentsOf, PolicyDeclaration, PolicyReport};
use serde_json::{Value, json};

use super::output::{print, table, warn};
use super::quantity::{argument, arguments};
use super::queue::{absent, shown};
use super::{Admin, Output, delete, get, post, segment};

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
    /// Virtual host
    #[arg(long, global = true, default_value = DEFAULT_VHOST)]
    vhost: String,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the policies of the virtual host
    #[command(after_help = "Examples:\n  flotilla policy ls")]
    Ls,
    /// Create or update a policy
    #[command(aliases = ["create", "add", "declare"], after_help = "Examples:\n  flotilla policy set short '^jobs' message-ttl=1h max-length=10000")]
    Set {
        /// Policy name
        name: String,
        /// Regular expression for queue names; matches anywhere in the name
        pattern: String,
        /// Policy definition, such as message-ttl=1h or max-length=10000
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = argument)]
        definition: Vec<(String, String)>,
        /// Priority; the highest among the matching policies applies
        #[arg(long, default_value_t, allow_hyphen_values = true)]
        priority: i32,
        /// all, exchanges, queues, classic_queues, quorum_queues or streams
        #[arg(long, default_value = "all")]
        apply_to: String,
    },
    /// Delete a policy
    #[command(after_help = "Examples:\n  flotilla policy delete short")]
    Delete {
        /// Policy name
        name: String,
    },
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let address = &*options.admin.admin;
    let format = options.output.output;
    let vhost = options.vhost;
    match options.verb {
        Verb::Ls => {
            let mut policies: Vec<PolicyReport> = get(address, "/v1/policies").await?.json()?;
            policies.retain(|report| report.policy.vhost == vhost);
            if policies.is_empty() {
                absent::vhost(address, &vhost).await;
            }
            print(format, &policies, |policies| {
                let row = |PolicyReport { policy, queues, .. }: &PolicyReport| {
                    let name = policy.name.clone();
                    let pattern = policy.pattern.clone();
                    let priority = policy.priority.to_string();
                    let queues = queues.to_string();
                    [name, pattern, policy.apply_to.clone(), priority, shown(&policy.definition), queues]
                };
                let head = ["POLICY", "PATTERN", "APPLIES TO", "PRIORITY", "DEFINITION", "QUEUES"];
                table(head, &policies.iter().map(row).collect::<Vec<_>>())
                    + &policies.iter().map(older_matching).collect::<String>()
            })?;
        }
        Verb::Set { name, pattern, definition, priority, apply_to } => {
            let definition = arguments(ArgumentsOf::Policy, definition)?;
            let wanted = PolicyDeclaration { vhost, name, pattern, apply_to, priority, definition };
            post(address, "/v1/policies", &json!(wanted)).await?.json::<Value>()?;
            print(format, &wanted, |wanted| format!("policy {} is there\n", wanted.name))?;
            absent::exchanges(address, &wanted.vhost, &wanted.definition).await;
            warn_if_unused(address, &wanted).await;
        }
        Verb::Delete { name } => {
            let path = format!("/v1/policies/{}", segment(&name));
            delete(address, &path, &json!({ "vhost": vhost })).await?.json::<Value>()?;
            print(format, &json!({ "name": name, "result": "deleted" }), |_| format!("deleted {name}\n"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A misspelt pattern matches nothing. Nodes count a policy's queues only, so one that is meant for exchanges passes.
async fn warn_if_unused(address: &str, wanted: &PolicyDeclaration) {
    if wanted.apply_to == "exchanges" || wanted.definition.contains_key("alternate-exchange") {
        return;
    }

    let policies = get(address, "/v1/policies").await.and_then(|response| response.json::<Vec<PolicyReport>>());
    for PolicyReport { policy, queues, .. } in policies.unwrap_or_default() {
        if policy.vhost == wanted.vhost && policy.name == wanted.name && queues == 0 {
            warn(format!("policy {} applies to no queue yet (see `flotilla queue ls`)", policy.name));
        }
    }
}

/// A note on a policy that would apply to other queues if it were set again; else nothing.
fn older_matching(report: &PolicyReport) -> String {
    let name = &report.policy.name;
    let count = report.queues_changed_if_set_again;
    if count == 0 {
        return String::new();
    }
    let change = if report.policy.apply_to == "classic_queues" { "gains" } else { "loses" };
    format!(
        "\nPolicy {name} counts queues without a declared type as quorum queues.\nSet again after \
         `flotilla cluster features finalize`, it counts them as classic\nqueues, as RabbitMQ does, and {change} {count} of them.\n"
    )
}
