//! Sends definitions to Flotilla's import. Invariants: nothing is imported if a definition that routes or keeps
//! messages is rejected, and the users, permissions and policies that Flotilla already has stay as they are.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use node_tools::{Request, api, output};
use serde_json::{Value, json};

use super::inventory::{label, retain, rows, text};

/// The lists whose rows an import would replace.
const REPLACED: [&str; 4] = ["users", "permissions", "topic_permissions", "policies"];

/// Returns the report of the import's dry run.
pub async fn preview(admin: &str, definitions: &Value) -> anyhow::Result<Value> {
    send(api::import_definitions(admin, definitions).query("dry_run", true)).await
}

/// Whether messages can be lost without a definition that the report lists as left out.
pub fn is_essential(left_out: &Value) -> bool {
    matches!(text(left_out, "kind"), "vhost" | "policy" | "queue" | "exchange" | "binding")
}

pub async fn import(admin: &str, definitions: &Value) -> anyhow::Result<()> {
    let existing = api::definitions(admin).bulk().response().await?;
    ensure!(
        existing.status != 401,
        "the import needs a valid login to Flotilla: use --user or --token-file. A development cluster accepts \
         --user guest with FLOTILLA_PASSWORD=guest"
    );
    let mut definitions = definitions.clone();
    drop_existing(&mut definitions, &existing.json()?);

    let planned = preview(admin, &definitions).await?;
    check(&planned).context("nothing was imported")?;

    let report = send(api::import_definitions(admin, &definitions)).await?;
    check(&report).context("the import is incomplete")?;
    for row in rows(&report["left_out"]) {
        output::warn(format!("skipped the {}", describe(row)));
    }
    Ok(())
}

fn drop_existing(definitions: &mut Value, existing: &Value) {
    let key =
        |list: &str, row: &Value| json!([list, row["vhost"], row["name"], row["user"], row["exchange"]]).to_string();
    let mut kept = BTreeMap::new();
    for list in REPLACED {
        kept.extend(rows(&existing[list]).iter().map(|row| (key(list, row), row)));
    }

    let mut users = Vec::new();
    retain(definitions, |list, row| {
        let Some(&own) = kept.get(&key(list, row)) else { return true };
        if list == "users" {
            users.push(label(row));
        } else if own != row {
            output::warn(format!("one of the {list} differs from RabbitMQ, and stays as it is in Flotilla: {own}"));
        }
        false
    });
    if !users.is_empty() {
        output::note(format!("these users exist in Flotilla, and keep their passwords and tags: {}", users.join(", ")));
    }
}

fn check(report: &Value) -> anyhow::Result<()> {
    let rejected: Vec<String> =
        rows(&report["left_out"]).iter().filter(|row| is_essential(row)).map(describe).collect();
    ensure!(rejected.is_empty(), "Flotilla rejects these definitions:\n  {}", rejected.join("\n  "));
    Ok(())
}

fn describe(left_out: &Value) -> String {
    format!("{} {}: {}", text(left_out, "kind"), label(left_out), text(left_out, "reason"))
}

async fn send(request: Request<Value>) -> anyhow::Result<Value> {
    let response = request.bulk().response().await?;
    let report: Value = if response.status == 204 { Value::Null } else { response.json()? };
    let is_complete = report.is_null() || report["left_out_count"] == rows(&report["left_out"]).len();
    ensure!(is_complete, "Flotilla skips more definitions than it can list: select one virtual host, or use --only");
    Ok(report)
}
