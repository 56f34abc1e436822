//! The nodes. A node that does not answer has no figures.

use axum::Json;
use axum::extract::{Path, State};
use node_cluster::NodeReport;
use node_queues::RABBITMQ_VERSION;
use node_services::handles::NodeHandles;
use serde_json::{Value, json};

use super::{ApiError, node_name};

/// The parts of a RabbitMQ node's memory that Flotilla does not have. rabbitmqadmin v2 needs each of them.
const ERLANG_PARTS: [&str; 24] = [
    "allocated_unused",
    "atom",
    "binary",
    "code",
    "connection_channels",
    "connection_other",
    "connection_readers",
    "connection_writers",
    "metadata_store",
    "metadata_store_ets",
    "metrics",
    "mgmt_db",
    "mnesia",
    "msg_index",
    "other_ets",
    "other_proc",
    "plugins",
    "queue_procs",
    "quorum_ets",
    "quorum_queue_procs",
    "reserved_unallocated",
    "stream_queue_coordinator_procs",
    "stream_queue_procs",
    "stream_queue_replica_reader_procs",
];

pub async fn list(State(handles): State<NodeHandles>) -> Json<Value> {
    Json(handles.cluster.nodes().list_with_state().await.iter().map(|node| view(&handles, node)).collect())
}

pub async fn one(State(handles): State<NodeHandles>, Path(name): Path<String>) -> Result<Json<Value>, ApiError> {
    Ok(Json(view(&handles, &find(&handles, &name).await?)))
}

/// All memory counts as `other_system`. Telegraf reports nothing of a node without this page.
pub async fn memory(State(handles): State<NodeHandles>, Path(name): Path<String>) -> Result<Json<Value>, ApiError> {
    let resident = find(&handles, &name).await?.state.and_then(|state| state.memory_bytes);
    Ok(Json(json!({ "memory": resident.map(breakdown) })))
}

fn breakdown(resident: u64) -> Value {
    let total = json!({ "rss": resident, "allocated": resident, "erlang": resident });
    let mut parts = json!({ "strategy": "rss", "total": total, "other_system": resident });
    for part in ERLANG_PARTS {
        parts[part] = 0.into();
    }
    parts
}

async fn find(handles: &NodeHandles, name: &str) -> Result<NodeReport, ApiError> {
    handles
        .cluster
        .nodes()
        .list_with_state()
        .await
        .into_iter()
        .find(|node| node_name(node.id) == name)
        .ok_or_else(ApiError::not_found)
}

fn view(handles: &NodeHandles, node: &NodeReport) -> Value {
    let mut view = json!({
        "name": node_name(node.id), "type": "disc", "running": node.alive, "being_drained": node.duty != "serving",
        "disk_free_alarm": handles.disk_alarms().contains(&node.id), "mem_alarm": false,
        "rates_mode": "basic", "rabbitmq_version": RABBITMQ_VERSION, "enabled_plugins": [], "applications": [], "partitions": [],
        // Not measured, but rabbitmqadmin v2 rejects a node without them.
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
