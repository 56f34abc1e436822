//! The dry run for RabbitMQ. The import's own dry run judges the definitions. This file adds what definitions do not
//! show: the protocols of the clients, RabbitMQ's defaults, and the ways in which a shovel can lose messages.

use model::controller::topology::DEFAULT_VHOST;
use serde_json::Value;

use super::import::{is_essential, preview};
use super::inventory::{
    Inventory, USERS_REMEDY, VHOST_REMEDY, get, is_movable, label, management_api, rows, setting, text,
};
use super::placement::Placement;
use super::read_target;
use crate::Context;
use crate::args::Run;
use crate::assess::{Report, TemporaryNode, Usage};
use crate::clash::Target;

/// By default, a queue keeps acknowledged messages for seven days.
const HISTORY_SECONDS: u64 = 7 * 24 * 60 * 60;
const OTHER_PROTOCOL: &str = "Change these clients to AMQP 0-9-1, Kafka or NATS, or leave them on RabbitMQ.";

pub async fn assess(context: &Context, run: &Run) -> anyhow::Result<Report> {
    let api = management_api(&context.source, run.source_http.as_deref())?;
    let inventory = Inventory::read(&api, &context.source.path, &run.only).await?;
    let mut report = Report::new(format!("RabbitMQ {} at {}", inventory.version(), api.url));
    let denied = "The source user may not read these definitions.";
    if inventory.lacks_users {
        report.unknown("definitions", "users, permissions and parameters", denied, USERS_REMEDY);
    }
    for vhost in &inventory.hidden_vhosts {
        report.unknown("definitions", format!("the virtual host {vhost}"), denied, VHOST_REMEDY);
    }

    Box::pin(check_names(context, &inventory, &mut report)).await?;

    let node = Box::pin(TemporaryNode::start()).await?;
    judge_definitions(&mut report, &inventory.definitions, &preview(&node.admin, &inventory.definitions).await?);
    for queue in inventory.queues.iter().filter(|queue| queue["exclusive"] != true) {
        judge_queue(&mut report, queue, inventory.has_default_delivery_limit());
    }
    for set in &inventory.sets {
        report.together(set.iter().cloned(), "An exchange moves with all its queues and their dead-letter targets.");
    }
    for queue in &inventory.left_behind {
        let reason = "The queue is not selected, but shares an exchange or dead letters with a selected queue.";
        report.blocks("selection", queue, reason, "Select it with another --only.");
    }

    let connections = api.get("api/connections").await?;
    let user = get(&api, "whoami").await?;
    let sees_all = rows(&user["tags"]).iter().any(|tag| tag == "administrator" || tag == "monitoring");
    if connections.is_none() || !sees_all {
        let reason = "The source user sees only its own connections and virtual hosts.";
        report.unknown("clients", "other users", reason, "Give the source user the tag monitoring.");
    }
    let vhost = context.source.path.as_str();
    let connections = connections.as_ref().map(rows).unwrap_or_default();
    let selected = connections.iter().filter(|it| vhost.is_empty() || it["vhost"] == vhost);
    judge_clients(&mut report, selected, &inventory.overview);
    let reason = "The API does not show rabbitmq.conf. Flotilla has no default consumer timeout, LDAP or plugins.";
    report.unknown("settings", "rabbitmq.conf", reason, "Review the file. Set consumer-timeout in a policy.");

    report.usage = usage(&inventory.queues, average_message_bytes(connections, &inventory.overview));
    if !sees_all || !inventory.hidden_vhosts.is_empty() {
        report.usage = Usage { bytes: None, messages: None, bytes_per_second: None, ..report.usage };
    }
    Ok(report)
}

/// Fails only for a wrong `--vhost` or `--rename`.
async fn check_names(context: &Context, inventory: &Inventory, report: &mut Report) -> anyhow::Result<()> {
    let target = Box::pin(read_target(&context.admin)).await;
    let placement = Placement::new(context, inventory, target.as_ref().unwrap_or(&Target::default()))?;
    for queue in inventory.queues.iter().filter(|queue| placement.name_of(queue) != text(queue, "name")) {
        report.renames("queue", &label(queue), placement.name_of(queue));
    }

    let clashes = match target {
        Ok(target) => Box::pin(placement.clashes(&context.admin, inventory, &target)).await,
        Err(error) => Err(error),
    };
    for (queue, clash) in clashes.iter().flatten() {
        report.clashes("queue", queue, clash);
    }
    report.end_clash_check(&context.admin, clashes.map(drop));
    Ok(())
}

fn judge_definitions(report: &mut Report, definitions: &Value, tried: &Value) {
    for list in ["vhosts", "policies", "queues", "exchanges", "users"] {
        let kind = if list == "policies" { "policy" } else { list.trim_end_matches('s') };
        for row in rows(&definitions[list]).iter().filter(|row| row["name"] != "") {
            report.fits(kind, label(row));
        }
    }

    for row in rows(&tried["left_out"]) {
        let kind = text(row, "kind");
        let reason = format!("The import skips it: {}", text(row, "reason"));
        let remedy = match kind {
            "user" | "permission" => "If clients need it, use `flotilla user add` and `flotilla user grant`.",
            "parameter" => "Put an operator policy's keys into a policy. Keep a RabbitMQ node for shovels.",
            _ => "Check that no application depends on it.",
        };
        if is_essential(row) {
            report.blocks(kind, label(row), reason, "Change or delete it in RabbitMQ, or leave its application there.");
        } else {
            report.changes(kind, label(row), reason, remedy);
        }
    }
    for queue in rows(&tried["delivery_limited"]) {
        let reason = "The queue has no type, so unlike in RabbitMQ it dead-letters at its policy's delivery limit.";
        report.changes("queue", label(queue), reason, "Narrow the pattern of the policy.");
    }
    for exchange in rows(&definitions["exchanges"]).iter().filter(|exchange| exchange["type"] == "x-delayed-message") {
        let reason = "A shovel cannot read the messages that wait in a delayed exchange.";
        report.changes("exchange", label(exchange), reason, "Keep the shovels until the longest delay has passed.");
    }
}

fn judge_queue(report: &mut Report, queue: &Value, has_default_limit: bool) {
    let mut changes = |reason: &str, remedy: &str| report.changes("queue", label(queue), reason, remedy);
    let has = |key| setting(queue, key).is_some();
    if !is_movable(queue) {
        return changes("A transient or auto-delete queue gets no shovel.", "Let its consumers empty it first.");
    }
    if queue["type"] == "stream" {
        return changes(
            "A shovel gives the messages of a stream new offsets and arrival times, and repeats them if it reconnects.",
            "Choose new offsets for the consumers, and let them skip duplicates.",
        );
    }

    match setting(queue, "delivery-limit").and_then(Value::as_i64) {
        _ if queue["type"] != "quorum" => {}
        None if has_default_limit => changes(
            "The queue relies on RabbitMQ's default delivery limit of 20. Flotilla redelivers a message without limit.",
            "After the cutover, set delivery-limit in a policy in Flotilla.",
        ),
        Some(0..) => changes(
            "Each failed attempt of a shovel counts toward its delivery limit, at which the message is dropped.",
            "Give it a dead-letter exchange, remove the limit during the move, or let its consumers empty it first.",
        ),
        _ => {}
    }
    if has("max-length") || has("max-length-bytes") {
        changes(
            "The length limit also applies at the destination, which can drop or reject what a shovel has moved.",
            "Start its publishers only after the backlog has moved.",
        );
    }
    if has("expires") {
        changes(
            "The queue expires at the destination, with the moved messages, because a shovel does not count as a use.",
            "Start its consumers at the destination before the shovel.",
        );
    }
    if has("message-ttl") {
        changes("The TTL of a moved message starts again.", "If that matters, let the queue empty first.");
    }
    if queue.get("effective_policy_definition").is_none() {
        let reason = "RabbitMQ has no statistics of the queue, so the limits from its policies were not checked.";
        report.unknown("queue", label(queue), reason, "Repeat the dry run while the queue reports statistics.");
    }
}

fn judge_clients<'a>(report: &mut Report, connections: impl Iterator<Item = &'a Value>, overview: &Value) {
    for connection in connections {
        let protocol = text(connection, "protocol");
        let vhost = connection["vhost"].as_str().unwrap_or(DEFAULT_VHOST);
        let name = format!("{protocol} of the user {} in {vhost}", text(connection, "user"));
        if protocol.is_empty() {
            report.unknown("clients", label(connection), "RabbitMQ does not show the protocol.", "Repeat the dry run.");
        } else if protocol.starts_with("AMQP 0-") {
            report.fits("clients", name);
        } else if !protocol.starts_with("Direct") {
            report.blocks("clients", name, "Flotilla does not support this protocol.", OTHER_PROTOCOL);
        }
    }
    for protocol in rows(&overview["listeners"]).iter().map(|listener| text(listener, "protocol")) {
        if ["mqtt", "stomp", "stream"].iter().any(|name| protocol.contains(name)) {
            let reason = "Flotilla does not support this protocol. Only its connected clients are visible.";
            report.unknown("listener", protocol, reason, OTHER_PROTOCOL);
        }
    }
}

/// The bytes that RabbitMQ receives for each published message.
fn average_message_bytes(connections: &[Value], overview: &Value) -> Option<u64> {
    let received: f64 = connections.iter().filter_map(|it| it["recv_oct_details"]["rate"].as_f64()).sum();
    Some((received / publish_rate(overview)?) as u64).filter(|bytes| *bytes > 0)
}

/// Messages per second, or `None` while nothing is published.
fn publish_rate(row: &Value) -> Option<f64> {
    row["message_stats"]["publish_details"]["rate"].as_f64().filter(|rate| *rate > 0.0)
}

/// A queue's rate is in messages. Their size is that of its backlog, or else `average_bytes`.
fn usage(queues: &[Value], average_bytes: Option<u64>) -> Usage {
    let total = |field: &str| queues.iter().map(|queue| queue[field].as_u64()).sum::<Option<u64>>();
    let byte_rate = |queue: &Value| {
        let messages = queue["messages"].as_u64()?;
        let Some(rate) = publish_rate(queue) else { return Some(0) };
        let own_bytes = queue["message_bytes"].as_u64().and_then(|bytes| bytes.checked_div(messages));
        Some((rate * own_bytes.or(average_bytes)? as f64) as u64)
    };
    Usage {
        logs: queues.len() as u64,
        partitions: queues.len() as u64,
        bytes: total("message_bytes"),
        messages: total("messages"),
        bytes_per_second: queues.iter().map(byte_rate).sum(),
        pending: total("messages_unacknowledged").unwrap_or(0),
        history_seconds: HISTORY_SECONDS,
        ..Usage::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_delayed_exchange_and_an_amqp_1_client_are_named() {
        let mut report = Report::new("RabbitMQ");
        let definitions = json!({ "exchanges": [{ "name": "later", "type": "x-delayed-message" }] });
        judge_definitions(&mut report, &definitions, &Value::Null);
        judge_clients(&mut report, [json!({ "protocol": "AMQP 1-0", "user": "ann" })].iter(), &Value::Null);

        let report = format!("{report:?}");
        assert!(report.contains(r#"Changes, kind: "exchange""#), "{report}");
        assert!(report.contains(r#"Blocks, kind: "clients""#), "{report}");
    }
}
