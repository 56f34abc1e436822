//! The nodes. A node that does not answer has no figures.

use axum::Json;
use axum::extract::{Path, State};
use serde_json::{Value, json};

use super::{Refusal, node_name};
use crate::broker::queues::RABBITMQ_VERSION;
use crate::broker::{Broker, NodeReport};

pub async fn list(State(broker): State<Broker>) -> Json<Value> {
    Json(broker.nodes_with_state().await.iter().map(|node| view(&broker, node)).collect())
}

pub async fn one(State(broker): State<Broker>, Path(name): Path<String>) -> Result<Json<Value>, Refusal> {
    Ok(Json(view(&broker, &find(&broker, &name).await?)))
}

/// Only the total is known. Telegraf reports nothing of a node without this page.
pub async fn memory(State(broker): State<Broker>, Path(name): Path<String>) -> Result<Json<Value>, Refusal> {
    let resident = find(&broker, &name).await?.state.and_then(|state| state.memory_bytes);
    Ok(Json(json!({ "memory": resident.map(|bytes| json!({ "strategy": "rss", "total": { "rss": bytes } })) })))
}

async fn find(broker: &Broker, name: &str) -> Result<NodeReport, Refusal> {
    broker.nodes_with_state().await.into_iter().find(|node| node_name(node.id) == name).ok_or_else(Refusal::not_found)
}

fn view(broker: &Broker, node: &NodeReport) -> Value {
    let mut view = json!({
        "name": node_name(node.id), "type": "disc", "running": node.alive, "being_drained": node.duty != "serving",
        "disk_free_alarm": broker.disk_alarms().contains(&node.id), "mem_alarm": false,
        "rates_mode": "basic", "rabbitmq_version": RABBITMQ_VERSION, "enabled_plugins": [], "applications": [], "partitions": [],
        // Not measured, but rabbitmqadmin v2 refuses a node without them.
        "run_queue": 0, "proc_total": 0, "processors": 0, "os_pid": "0",
    });
    if let Some(state) = &node.state {
        let figures = [
            ("uptime", Some(state.uptime_ms)),
            ("mem_used", state.memory_bytes),
            ("mem_limit", state.memory_total_bytes),
            ("disk_free", state.disk_free_bytes),
            ("disk_free_limit", Some(state.disk_free_bytes_min)),
            ("fd_used", state.files_open),
            ("fd_total", Some(state.files_max)),
        ];
        for (name, figure) in figures {
            view[name] = figure.into();
        }
    }
    view
}
