//! Exchanges: listed, declared and deleted. The default exchange, whose name is empty, is among them.

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_queues::ExchangeReport;
use node_services::handles::NodeHandles;
use serde_json::{Value, json};

use super::ApiError;
use super::fields::{Fields, with_undefined};
use super::request::{Conditions, Named, Scope, declared};

pub async fn list(State(handles): State<NodeHandles>, scope: Scope) -> Json<Value> {
    let mut all = handles.queues.reports().exchanges();
    all.extend(handles.queues.topology().vhosts().into_iter().map(default_exchange));
    all.retain(|exchange| scope.has(&exchange.vhost));
    all.sort_by(|one, other| (&one.vhost, &one.name).cmp(&(&other.vhost, &other.name)));
    Json(all.iter().map(view).map(with_undefined).collect())
}

pub async fn one(State(handles): State<NodeHandles>, Path(named): Path<Named>) -> Result<Json<Value>, ApiError> {
    Ok(Json(with_undefined(view(&find(&handles, named)?))))
}

pub async fn declare(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let mut fields = Fields::of_body(&body)?;
    let existed = handles.queues.topology().exchange(&vhost, &name).is_some();
    let kind = fields.text("type")?.unwrap_or_else(|| "direct".to_owned());
    handles.queues.reports().declare_wanted_exchange(&caller, fields.exchange(vhost, name, kind)?).await?;
    Ok(declared(existed))
}

pub async fn delete(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    Query(conditions): Query<Conditions>,
) -> Result<StatusCode, ApiError> {
    handles.queues.topology().delete_exchange(&caller, &vhost, &name, conditions.if_unused).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The exchange that a path names.
pub fn find(handles: &NodeHandles, Named { vhost, name }: Named) -> Result<ExchangeReport, ApiError> {
    if real_name(&name).is_empty() && handles.queues.topology().has_vhost(&vhost) {
        return Ok(default_exchange(vhost));
    }
    let exchange = handles.queues.topology().exchange(&vhost, &name).ok_or_else(ApiError::not_found)?;
    Ok(ExchangeReport::of(&vhost, &exchange))
}

/// In a path, `amq.default` stands for the empty name.
pub fn real_name(name: &str) -> &str {
    if name == "amq.default" { "" } else { name }
}

fn default_exchange(vhost: String) -> ExchangeReport {
    ExchangeReport {
        vhost,
        name: String::new(),
        kind: "direct".to_owned(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Default::default(),
        bindings: 0,
    }
}

/// An exchange as lists and definitions show it.
pub fn view(exchange: &ExchangeReport) -> Value {
    let ExchangeReport { vhost, name, kind, durable, auto_delete, internal, arguments, .. } = exchange;
    json!({
        "name": name, "vhost": vhost, "type": kind, "durable": durable, "auto_delete": auto_delete, "internal": internal,
        "arguments": arguments,
    })
}
