//! What is declared, as one document: what `import` takes in, RabbitMQ's too.
//! Only an administrator gets the users and their permissions, and nobody a hash.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::{Extension, Json};
use node_core::access::{Caller, RequiredAccess};
use node_core::queues::{DestinationKind, RABBITMQ_VERSION};
use node_core::rooms::Rooms;
use serde_json::{Value, json};

use super::permissions::{Of, Which};
use super::request::Scope;
use super::{bindings, exchanges, policies, users, vhosts};

/// Exclusive queues and their bindings are left out: they end with their connection.
pub async fn export(State(rooms): State<Rooms>, Extension(caller): Extension<Caller>, scope: Scope) -> Json<Value> {
    let has_users = scope.vhost.is_none() && rooms.access.allows(&caller, RequiredAccess::SEE_SECURITY).is_ok();
    let users = if has_users { users::definitions(&rooms) } else { json!([]) };
    let grants = |of| if has_users { Which::default().views(&rooms, of) } else { Vec::new() };
    let mut queues = rooms.queues.queue_declarations();
    queues.retain(|queue| scope.has(&queue.vhost));
    let exported: BTreeSet<_> = queues.iter().map(|queue| (&queue.vhost, &queue.name)).collect();
    let exchanges = rooms.queues.exchange_reports();
    let exchanges = exchanges.iter().filter(|exchange| scope.has(&exchange.vhost) && !is_predeclared(&exchange.name));
    let bindings = rooms.queues.binding_reports();
    let bindings = bindings.iter().filter(|binding| match binding.destination_type {
        DestinationKind::Exchange => scope.has(&binding.vhost),
        DestinationKind::Queue => exported.contains(&(&binding.vhost, &binding.destination)),
    });
    let image = rooms.image();
    let vhosts = image.topology.vhosts.iter().filter(|(name, _)| scope.has(name));
    Json(json!({
        "product_name": "Flotilla", "product_version": env!("CARGO_PKG_VERSION"),
        "rabbit_version": RABBITMQ_VERSION, "rabbitmq_version": RABBITMQ_VERSION,
        "users": users, "permissions": grants(Of::Names), "topic_permissions": grants(Of::Topics),
        "parameters": [], "global_parameters": [],
        "vhosts": vhosts.map(|(name, vhost)| vhosts::definition(name, vhost)).collect::<Value>(),
        "policies": policies::within(&rooms, &scope),
        "queues": queues,
        "exchanges": exchanges.map(exchanges::view).collect::<Value>(),
        "bindings": bindings.map(bindings::definition).collect::<Value>(),
    }))
}

/// Whether the name of an exchange is one that only the server gives.
pub fn is_predeclared(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}
