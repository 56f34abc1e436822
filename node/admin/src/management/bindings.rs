//! Bindings: listed, made and deleted. The lists show the default exchange as bound to every queue by the queue's name.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use model::controller::topology::Queue;
use model::exchange::{Args, Binding, Destination};
use node_cluster::access::Caller;
use node_queues::{BindingReport, DestinationKind};
use node_services::handles::NodeHandles;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::fields::{Fields, with_undefined};
use super::request::{Named, Scope};
use super::{ApiError, exchanges};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The path of the bindings between two ends, or of one of them.
#[derive(Deserialize)]
pub struct Ends {
    vhost: String,
    source: String,
    /// `q` or `e`.
    kind: String,
    destination: String,
    /// See [`properties_key`].
    #[serde(default)]
    key: String,
}

impl Ends {
    /// A binding between these ends, without key and arguments.
    fn binding(&self) -> Result<BindingReport, ApiError> {
        let destination_type = match self.kind.as_str() {
            "q" => DestinationKind::Queue,
            "e" => DestinationKind::Exchange,
            _ => return Err(ApiError::not_found()),
        };
        Ok(BindingReport {
            vhost: self.vhost.clone(),
            source: exchanges::real_name(&self.source).to_owned(),
            destination: self.destination.clone(),
            destination_type,
            key: String::new(),
            arguments: Default::default(),
        })
    }

    fn all(&self, handles: &NodeHandles) -> Result<Vec<BindingReport>, ApiError> {
        let Binding { source, destination, .. } = self.binding()?.into();
        Ok(select(handles, &self.vhost, Some(&source), Some(&destination)))
    }

    /// Also matches the unescaped routing key, which scripts use to name a binding.
    fn one(&self, handles: &NodeHandles) -> Result<BindingReport, ApiError> {
        let all = self.all(handles)?;
        let unescaped = || all.iter().find(|binding| with_arguments(&binding.key, binding) == self.key);
        let found = all.iter().find(|binding| properties_key(binding) == self.key).or_else(unescaped);
        found.cloned().ok_or_else(ApiError::not_found)
    }
}

pub async fn list(State(handles): State<NodeHandles>, scope: Scope) -> Json<Value> {
    let vhosts = handles.queues.topology().vhosts().into_iter().filter(|vhost| scope.has(vhost));
    views(vhosts.flat_map(|vhost| select(&handles, &vhost, None, None)))
}

pub async fn from_exchange(
    State(handles): State<NodeHandles>,
    Path(named): Path<Named>,
) -> Result<Json<Value>, ApiError> {
    let exchange = exchanges::find(&handles, named)?;
    Ok(views(select(&handles, &exchange.vhost, Some(&exchange.name), None)))
}

pub async fn to_exchange(
    State(handles): State<NodeHandles>,
    Path(named): Path<Named>,
) -> Result<Json<Value>, ApiError> {
    let exchange = exchanges::find(&handles, named)?;
    Ok(views(select(&handles, &exchange.vhost, None, Some(&Destination::Exchange(exchange.name)))))
}

/// A missing queue has no bindings. A 404 would fail Datadog's whole check when a listed queue is deleted meanwhile.
pub async fn to_queue(State(handles): State<NodeHandles>, _: Scope, Path(queue): Path<Named>) -> Json<Value> {
    views(select(&handles, &queue.vhost, None, Some(&Destination::Queue(queue.name))))
}

pub async fn between(
    State(handles): State<NodeHandles>,
    _: Scope,
    Path(ends): Path<Ends>,
) -> Result<Json<Value>, ApiError> {
    Ok(views(ends.all(&handles)?))
}

pub async fn one(State(handles): State<NodeHandles>, Path(ends): Path<Ends>) -> Result<Json<Value>, ApiError> {
    Ok(Json(view(ends.one(&handles)?)))
}

/// The header `Location` of the response ends with the new binding's `properties_key`.
pub async fn bind(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(ends): Path<Ends>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let mut fields = Fields::of_body(&body)?;
    let key = fields.text("routing_key")?.unwrap_or_default();
    let binding = BindingReport { key, arguments: fields.table("arguments")?, ..ends.binding()? };
    let location = format!("{}/{}", escaped(&binding.destination), escaped(&properties_key(&binding)));
    handles.queues.topology().bind(&caller, &ends.vhost, binding.into()).await?;
    Ok((StatusCode::CREATED, [(header::LOCATION, location.replace("%7E", "~"))]).into_response())
}

pub async fn unbind(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(ends): Path<Ends>,
) -> Result<StatusCode, ApiError> {
    handles.queues.topology().unbind(&caller, &ends.vhost, ends.one(&handles)?.into()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The bindings of a virtual host that have these ends; `None` is any.
fn select(handles: &NodeHandles, vhost: &str, from: Option<&str>, to: Option<&Destination>) -> Vec<BindingReport> {
    let image = handles.image();
    let Some(topology) = image.topology.vhost(vhost) else { return Vec::new() };
    let implicit = |queue: &Arc<Queue>| Binding {
        source: String::new(),
        destination: Destination::Queue(queue.name.clone()),
        key: queue.name.clone(),
        arguments: Args::new(),
    };
    let mut found = Vec::new();
    if let Some(to) = to {
        if let Destination::Queue(name) = to {
            found.extend(topology.queue(name).map(implicit));
        }
        found.extend(topology.bindings_to(to).map(|binding| Binding::clone(binding)));
    } else if let Some(exchange) = from.and_then(|from| topology.exchange(from)) {
        found.extend(exchange.bindings.bindings().cloned());
    } else {
        found.extend(topology.queues.values().map(implicit).chain(topology.bindings()));
    }
    found.retain(|binding| from.is_none_or(|from| from == binding.source));
    found.into_iter().map(|binding| BindingReport::of(vhost, binding)).collect()
}

fn views(bindings: impl IntoIterator<Item = BindingReport>) -> Json<Value> {
    Json(bindings.into_iter().map(view).collect())
}

fn view(binding: BindingReport) -> Value {
    let mut view = with_undefined(definition(&binding));
    view["properties_key"] = properties_key(&binding).into();
    view
}

/// A binding as definitions show it.
pub fn definition(binding: &BindingReport) -> Value {
    let BindingReport { vhost, source, destination, destination_type, key, arguments } = binding;
    json!({
        "source": source, "vhost": vhost, "destination": destination, "destination_type": destination_type,
        "routing_key": key, "arguments": arguments,
    })
}

/// Tells a binding from others between the same ends.
/// The routing key is escaped as RabbitMQ escapes it: Terraform splits its ids at `/`.
fn properties_key(binding: &BindingReport) -> String {
    with_arguments(&escaped(&binding.key).replace("%20", "+"), binding)
}

/// The key (`~` for none), and a hash of the binding's arguments if it has any.
fn with_arguments(key: &str, binding: &BindingReport) -> String {
    let key = if key.is_empty() { "~" } else { key };
    if binding.arguments.is_empty() {
        return key.to_owned();
    }
    let arguments = json!(binding.arguments).to_string();
    format!("{key}~{}", URL_SAFE_NO_PAD.encode(&Sha256::digest(arguments)[..12]))
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}
