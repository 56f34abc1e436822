//! Exchanges: listed, declared and deleted. The default exchange, whose name is empty, is among them.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::Refusal;
use super::fields::Fields;
use super::request::{Conditions, Named, Scope, declared};
use crate::broker::{Broker, ExchangeReport};

pub async fn list(State(broker): State<Broker>, scope: Scope) -> Json<Value> {
    let mut all = broker.exchange_reports();
    all.extend(broker.vhosts().into_iter().map(default_exchange));
    all.retain(|exchange| scope.has(&exchange.vhost));
    all.sort_by(|one, other| (&one.vhost, &one.name).cmp(&(&other.vhost, &other.name)));
    Json(all.iter().map(view).collect())
}

pub async fn one(State(broker): State<Broker>, Path(named): Path<Named>) -> Result<Json<Value>, Refusal> {
    Ok(Json(view(&find(&broker, named)?)))
}

pub async fn declare(
    State(broker): State<Broker>,
    Path(Named { vhost, name }): Path<Named>,
    body: Bytes,
) -> Result<StatusCode, Refusal> {
    let mut fields = Fields::of_body(&body)?;
    let existed = broker.exchange(&vhost, &name).is_some();
    let kind = fields.text("type")?.unwrap_or_else(|| "direct".to_owned());
    broker.declare_wanted_exchange(fields.exchange(vhost, name, kind)?).await?;
    Ok(declared(existed))
}

pub async fn delete(
    State(broker): State<Broker>,
    Path(Named { vhost, name }): Path<Named>,
    Query(conditions): Query<Conditions>,
) -> Result<StatusCode, Refusal> {
    broker.delete_exchange(&vhost, &name, conditions.if_unused).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The exchange that a path names.
pub fn find(broker: &Broker, Named { vhost, name }: Named) -> Result<ExchangeReport, Refusal> {
    if real_name(&name).is_empty() && broker.has_vhost(&vhost) {
        return Ok(default_exchange(vhost));
    }
    let exchange = broker.exchange(&vhost, &name).ok_or_else(Refusal::not_found)?;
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
