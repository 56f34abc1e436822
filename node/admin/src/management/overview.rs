//! The cluster in one object, its feature flags, and the user who asks.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use model::exchange::ExchangeKind;
use node_base::config::ExtraListener;
use node_cluster::access::Caller;
use node_queues::RABBITMQ_VERSION;
use node_services::handles::NodeHandles;
use serde_json::{Value, json};

use super::queues::Totals;
use super::request::Scope;
use super::{ApiError, node_name};

/// The flags of RabbitMQ that are shown as enabled, each with its reason: the feature works, or a client does not start
/// without the flag.
const FEATURE_FLAGS: [(&str, &str); 3] = [
    ("detailed_queues_endpoint", "GET /api/queues/detailed lists all queues."),
    ("quorum_queue", "Every queue is replicated by Raft."),
    ("stream_queue", "The queue type stream creates a stream."),
];
/// Some clients want a version of Erlang.
const NO_ERLANG: &str = "none";

pub async fn overview(State(handles): State<NodeHandles>, scope: Scope) -> Json<Value> {
    let all_stats = handles.queues.delivery().reports().all_queue_stats().await;
    let mut connections = handles.cluster.connections().list_amqp().await;
    connections.retain(|connection| scope.has(&connection.vhost));
    let image = handles.image();
    let vhosts = || image.topology.vhosts.iter().filter(|(name, _)| scope.has(name)).map(|(_, vhost)| &**vhost);
    let totals = Totals::of(vhosts(), &all_stats);
    let mut queue_totals = json!({});
    totals.add_messages(&mut queue_totals);
    let queues: usize = vhosts().map(|vhost| vhost.queues.len()).sum();
    let exchanges: usize = vhosts().map(|vhost| vhost.exchanges.len() + 1).sum();
    let channels: usize = connections.iter().map(|connection| connection.channels).sum();
    let types = ExchangeKind::ALL.iter().map(|(name, _)| *name).chain(["x-delayed-message"]);
    Json(json!({
        "product_name": "Flotilla", "product_version": env!("CARGO_PKG_VERSION"),
        "rabbitmq_version": RABBITMQ_VERSION, "management_version": RABBITMQ_VERSION,
        "erlang_version": NO_ERLANG, "erlang_full_version": NO_ERLANG,
        "disable_stats": false, "enable_queue_totals": true, "rates_mode": "basic", "statistics_db_event_queue": 0,
        "default_queue_type": "quorum", "churn_rates": churn(&handles), "listeners": listeners(&handles),
        "cluster_tags": {}, "node_tags": {},
        "cluster_name": handles.cluster_id(), "node": node_name(handles.node_id()),
        "exchange_types": types.map(|name| json!({ "name": name, "enabled": true })).collect::<Value>(),
        "object_totals": {
            "queues": queues, "exchanges": exchanges, "connections": connections.len(), "channels": channels,
            "consumers": totals.consumers(),
        },
        "queue_totals": queue_totals, "message_stats": totals.message_stats(),
    }))
}

/// Connections opened and closed since this node started.
/// Figures that are not counted are 0, since clients require them.
fn churn(handles: &NodeHandles) -> Value {
    let (created, open) = handles.cluster.connections().amqp_counts();
    json!({
        "connection_created": created, "connection_closed": created - open, "channel_created": 0, "channel_closed": 0,
        "queue_declared": 0, "queue_created": 0, "queue_deleted": 0,
    })
}

/// Where nodes listen, as they tell one another.
fn listeners(handles: &NodeHandles) -> Vec<Value> {
    let image = handles.image();
    let rows = image.nodes.values().flat_map(|node| {
        node.listeners.iter().map(|(kind, endpoint)| {
            let protocol = match kind.as_str() {
                "admin" => "http",
                "peer" => "clustering",
                extra if ExtraListener::name_in(extra).is_some() => "kafka",
                other => other,
            };
            let host = if endpoint.host.is_empty() { "::" } else { &endpoint.host };
            json!({ "node": node_name(node.id), "protocol": protocol, "ip_address": host, "port": endpoint.port })
        })
    });
    rows.collect()
}

pub async fn cluster_name(State(handles): State<NodeHandles>) -> Json<Value> {
    Json(json!({ "name": handles.cluster_id() }))
}

pub async fn version() -> Json<&'static str> {
    Json(RABBITMQ_VERSION)
}

pub async fn feature_flags() -> Json<Value> {
    let flags = FEATURE_FLAGS.iter().map(|(name, reason)| {
        json!({
            "name": name, "desc": reason, "doc_url": "", "state": "enabled", "stability": "required", "provided_by": "flotilla",
        })
    });
    Json(flags.collect())
}

/// Succeeds for the flags that are enabled anyway.
pub async fn enable_feature_flag(Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    if FEATURE_FLAGS.iter().any(|(flag, _)| *flag == name) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(ApiError::bad_request(format!("Flotilla has no feature flag '{name}'.")))
}

/// The user that has logged in. One of `amqp.users` is shown as an administrator, since tools look for that tag.
pub async fn whoami(State(handles): State<NodeHandles>, Extension(caller): Extension<Caller>) -> Json<Value> {
    let tags = handles.access.user(&caller).map_or_else(|| json!(["administrator"]), |user| json!(user.tags));
    Json(json!({ "name": caller.principal.name(), "tags": tags }))
}
