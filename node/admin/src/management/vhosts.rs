//! Virtual hosts: listed with the sums of their queues, declared and deleted.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use model::GroupId;
use model::controller::topology::Vhost;
use node_cluster::access::Caller;
use node_queues::QueueStats;
use node_services::handles::NodeHandles;
use serde_json::{Value, json};

use super::fields::{Fields, UNDEFINED};
use super::queues::Totals;
use super::request::{Scope, declared};
use super::{ApiError, node_name};

pub async fn list(State(handles): State<NodeHandles>, scope: Scope) -> Json<Value> {
    let all_stats = handles.queues.delivery().reports().all_queue_stats().await;
    let image = handles.image();
    let visible = image.topology.vhosts.iter().filter(|(name, _)| scope.has(name));
    Json(visible.map(|(name, vhost)| view(&handles, name, vhost, &all_stats)).collect())
}

pub async fn one(
    State(handles): State<NodeHandles>,
    scope: Scope,
    Path(name): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let vhost =
        handles.image().topology.vhost(&name).filter(|_| scope.has(&name)).cloned().ok_or_else(ApiError::not_found)?;
    Ok(Json(view(&handles, &name, &vhost, &handles.queues.delivery().reports().all_queue_stats().await)))
}

pub async fn declare(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let existed = handles.queues.topology().has_vhost(&name);
    match Fields::of_body(&body)?.vhost_metadata()? {
        Some(metadata) => handles.queues.topology().put_vhost(&caller, &name, metadata).await?,
        None => handles.queues.topology().add_vhost(&caller, &name).await?,
    }
    Ok(declared(existed))
}

pub async fn delete(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<StatusCode, ApiError> {
    handles.queues.topology().drop_vhost(&caller, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn view(handles: &NodeHandles, name: &str, vhost: &Vhost, all_stats: &BTreeMap<GroupId, QueueStats>) -> Value {
    let totals = Totals::of([vhost], all_stats);
    let metadata = &vhost.metadata;
    let mut view = json!({
        "name": name, "metadata": metadata_view(vhost), "description": metadata.description, "tags": metadata.tags,
        "default_queue_type": metadata.default_queue_type.as_deref().unwrap_or(UNDEFINED),
        "tracing": false, "message_stats": totals.message_stats(),
    });
    totals.add_messages(&mut view);

    // A virtual host runs wherever a node does.
    for node in handles.image().nodes.keys() {
        view["cluster_state"][node_name(*node)] = if handles.is_alive(*node) { "running" } else { "nodedown" }.into();
    }
    view
}

/// A virtual host as definitions show it.
pub fn definition(name: &str, vhost: &Vhost) -> Value {
    json!({ "name": name, "metadata": metadata_view(vhost) })
}

fn metadata_view(vhost: &Vhost) -> Value {
    let mut view = json!({ "description": vhost.metadata.description, "tags": vhost.metadata.tags });
    if let Some(kind) = &vhost.metadata.default_queue_type {
        view["default_queue_type"] = kind.as_str().into();
    }
    view
}
