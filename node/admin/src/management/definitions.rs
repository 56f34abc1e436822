//! What is declared, as one document: what `import` takes in, RabbitMQ's too.
//! Only an administrator gets the users and their permissions, and nobody a hash.
//! Invariant: what Redis or NATS has made stands only under keys that RabbitMQ ignores.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::{Extension, Json};
use model::controller::topology::SUBJECTS_EXCHANGE;
use model::stream::StreamLimits;
use node_cluster::access::{Caller, RequiredAccess};
use node_queues::{BindingReport, DestinationKind, RABBITMQ_VERSION, StreamDeclaration};
use node_services::handles::NodeHandles;
use serde_json::{Value, json};

use super::permissions::{Of, Which};
use super::request::Scope;
use super::{bindings, exchanges, limits, policies, users, vhosts};

/// Redis streams, JetStream streams and buckets, of which RabbitMQ would make its own streams.
pub const OWN_STREAMS: &str = "flotilla_streams";
/// The exchange `amq.nats`, whose name RabbitMQ rejects.
pub const OWN_EXCHANGES: &str = "flotilla_exchanges";
/// The bindings with an end in one of the two other lists.
pub const OWN_BINDINGS: &str = "flotilla_bindings";

/// Exclusive queues and their bindings are left out: they end with their connection.
pub async fn export(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    scope: Scope,
) -> Json<Value> {
    let has_users = scope.vhost.is_none() && handles.access.allows(&caller, RequiredAccess::SEE_SECURITY).is_ok();
    let users = if has_users { users::definitions(&handles) } else { json!([]) };
    let grants = |of| if has_users { Which::default().views(&handles, of) } else { Vec::new() };

    let mut queues = handles.queues.reports().queue_declarations();
    let image = handles.image();
    let vhosts = image.topology.vhosts.iter().filter(|(name, _)| scope.has(name));
    let logs =
        image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values()).filter(|log| scope.has(&log.vhost));
    let streams: Vec<_> = logs.filter_map(|log| StreamDeclaration::of(&image, log)).collect();
    let own: BTreeMap<_, _> = streams.iter().map(|stream| ((&stream.vhost, &stream.name), stream)).collect();
    queues.retain(|queue| scope.has(&queue.vhost) && !own.contains_key(&(&queue.vhost, &queue.name)));
    let exported: BTreeSet<_> = queues.iter().map(|queue| (&queue.vhost, &queue.name)).collect();

    let mut exchanges = handles.queues.reports().exchanges();
    exchanges.retain(|exchange| scope.has(&exchange.vhost));
    let own_exchanges = exchanges.iter().filter(|exchange| exchange.name == SUBJECTS_EXCHANGE);
    let own_exchanges: Vec<_> = own_exchanges.map(|one| json!({ "vhost": one.vhost, "name": one.name })).collect();
    exchanges.retain(|exchange| !is_predeclared(&exchange.name));

    let mut common_bindings = Vec::new();
    let mut own_bindings = Vec::new();
    for binding in handles.queues.reports().bindings().iter().filter(|binding| scope.has(&binding.vhost)) {
        let BindingReport { vhost, source, destination, destination_type, .. } = binding;
        let is_own = match (destination_type, own.get(&(vhost, destination))) {
            (DestinationKind::Exchange, _) => destination == SUBJECTS_EXCHANGE,
            // The stream's row names its subjects.
            (DestinationKind::Queue, Some(stream)) if stream.rules.is_some() && source == SUBJECTS_EXCHANGE => continue,
            (DestinationKind::Queue, Some(_)) => true,
            (DestinationKind::Queue, None) if exported.contains(&(vhost, destination)) => false,
            (DestinationKind::Queue, None) => continue,
        };
        let list = if is_own || source == SUBJECTS_EXCHANGE { &mut own_bindings } else { &mut common_bindings };
        list.push(bindings::definition(binding));
    }

    let mut document = json!({
        "product_name": "Flotilla", "product_version": env!("CARGO_PKG_VERSION"),
        "rabbit_version": RABBITMQ_VERSION, "rabbitmq_version": RABBITMQ_VERSION,
        "users": users, "permissions": grants(Of::Names), "topic_permissions": grants(Of::Topics),
        "parameters": parameters(&handles, &scope), "global_parameters": [],
        "vhosts": vhosts.map(|(name, vhost)| vhosts::definition(name, vhost)).collect::<Value>(),
        "policies": policies::within(&handles, &scope),
        "queues": queues,
        "exchanges": exchanges.iter().map(exchanges::view).collect::<Value>(),
        "bindings": common_bindings,
    });
    let own_streams: Vec<_> = streams.iter().map(stream_definition).collect();
    for (key, rows) in [(OWN_STREAMS, own_streams), (OWN_EXCHANGES, own_exchanges), (OWN_BINDINGS, own_bindings)] {
        if !rows.is_empty() {
            document[key] = rows.into();
        }
    }
    Json(document)
}

fn parameters(handles: &NodeHandles, scope: &Scope) -> Vec<Value> {
    let mut rows = limits::within(handles, scope);
    for row in &mut rows {
        row["component"] = limits::COMPONENT.into();
        row["name"] = "limits".into();
    }
    rows
}

fn stream_definition(stream: &StreamDeclaration) -> Value {
    let mut row = json!({ "vhost": stream.vhost, "name": stream.name, "kind": stream.kind().key() });
    if let Some(rules) = &stream.rules {
        row["subjects"] = json!(rules.subjects);
        let limits = StreamLimits { version: 1, ..rules.limits };
        row["limits"] = json!(limits);
        row["note"] = json!(rules.note);
    }
    row
}

/// Whether the name of an exchange is one that only the server gives.
pub fn is_predeclared(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}
