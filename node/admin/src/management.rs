//! `/api`: the part of RabbitMQ's management API that scalers, health checks and rabbitmqadmin use. Fields without a
//! meaning in Flotilla are left out. Every page requires a login, and stands in the group of what it needs.
mod absent;
mod bindings;
mod channels;
mod connections;
mod definitions;
mod exchanges;
mod fields;
mod health;
mod import;
mod limits;
mod listing;
mod messages;
mod nodes;
mod overview;
mod permissions;
mod policies;
mod queues;
mod rejection;
mod request;
mod users;
mod vhosts;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Request};
use axum::middleware::{from_fn, from_fn_with_state, map_request, map_response};
use axum::routing::{any, delete, get, post, put};
use axum::{Extension, Router};
use model::NodeId;
use model::controller::security::Role;
use node_cluster::access::{AccessKind, RequiredAccess};
use node_services::handles::NodeHandles;

pub use rejection::ApiError;

/// Bytes of a request: the largest message in base64, or 100,000 bindings with indentation.
const BODY_BYTES_MAX: usize = 32 << 20;

/// Every page under `/api`.
pub fn routes(
    handles: &NodeHandles,
    guarded: impl Fn(Router<NodeHandles>, RequiredAccess) -> Router<NodeHandles>,
) -> Router<NodeHandles> {
    let imports = Extension(Arc::new(import::Imports::default()));
    let groups = [
        (RequiredAccess::new(Role::Management, AccessKind::Look), topology_routes().merge(monitoring_routes())),
        (RequiredAccess::new(Role::Management, AccessKind::Use), message_routes()),
        (RequiredAccess::new(Role::Management, AccessKind::Change), declaring_routes()),
        (RequiredAccess::new(Role::Policymaker, AccessKind::Change), policy_routes()),
        (RequiredAccess::VIEW, viewing_routes()),
        (RequiredAccess::new(Role::Operator, AccessKind::Look), export_routes().route_layer(imports.clone())),
        (RequiredAccess::OPERATE, operating_routes().route_layer(imports)),
        (RequiredAccess::SEE_SECURITY, security_routes()),
        (RequiredAccess::ADMINISTER, administering_routes()),
    ];

    let mut all = Router::new();
    for (need, group) in groups {
        let group = group
            .route_layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .route_layer(from_fn(listing::shape))
            .route_layer(from_fn_with_state(handles.clone(), request::within_vhost))
            .route_layer(map_response(rejection::from_rejection));
        all = all.merge(guarded(group, need));
    }
    all.method_not_allowed_fallback(absent::method)
}

fn topology_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/{*other}", any(absent::page))
        .route("/api/vhosts", get(vhosts::list))
        .route("/api/vhosts/{name}", get(vhosts::one))
        .route("/api/queues", get(queues::list))
        .route("/api/queues/detailed", get(queues::detailed))
        .route("/api/queues/{vhost}", get(queues::list))
        .route("/api/queues/{vhost}/{name}", get(queues::one))
        .route("/api/queues/{vhost}/{name}/bindings", get(bindings::to_queue))
        .route("/api/exchanges", get(exchanges::list))
        .route("/api/exchanges/{vhost}", get(exchanges::list))
        .route("/api/exchanges/{vhost}/{name}", get(exchanges::one))
        .route("/api/exchanges/{vhost}/{name}/bindings/source", get(bindings::from_exchange))
        .route("/api/exchanges/{vhost}/{name}/bindings/destination", get(bindings::to_exchange))
        .route("/api/bindings", get(bindings::list))
        .route("/api/bindings/{vhost}", get(bindings::list))
        .route("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", get(bindings::between))
        .route("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{key}", get(bindings::one))
        .route("/api/policies", get(policies::list))
        .route("/api/policies/{vhost}", get(policies::list))
        .route("/api/policies/{vhost}/{name}", get(policies::one))
        .route("/api/vhost-limits", get(limits::of_vhosts))
        .route("/api/vhost-limits/{vhost}", get(limits::of_vhosts))
}

fn message_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/queues/{vhost}/{name}/get", post(messages::get))
        .route("/api/exchanges/{vhost}/{name}/publish", post(messages::publish))
}

fn declaring_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/queues/{vhost}/{name}", put(queues::declare).delete(queues::delete))
        .route("/api/queues/{vhost}/{name}/contents", delete(messages::purge))
        .route("/api/exchanges/{vhost}/{name}", put(exchanges::declare).delete(exchanges::delete))
        .route("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", post(bindings::bind))
        .route("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{key}", delete(bindings::unbind))
}

fn policy_routes() -> Router<NodeHandles> {
    Router::new().route("/api/policies/{vhost}/{name}", put(policies::set).delete(policies::delete))
}

fn viewing_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/user-limits", get(limits::of_users))
        .route("/api/user-limits/{user}", get(limits::of_users))
}

fn export_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/definitions", get(definitions::export))
        .route("/api/definitions/{vhost}", get(definitions::export))
        .route("/api/import-status", get(import::status))
}

fn operating_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/definitions", post(import::post))
        .route("/api/definitions/{vhost}", post(import::post))
        .route("/api/vhosts/{name}", put(vhosts::declare).delete(vhosts::delete))
        .route("/api/feature-flags/{name}/enable", put(overview::enable_feature_flag))
        .route("/api/connections/{name}", delete(connections::close))
        .route("/api/connections/username/{user}", delete(connections::close_of_user))
        .route("/api/user-limits/{user}/{key}", put(limits::set).delete(limits::delete))
        .route("/api/vhost-limits/{vhost}/{key}", put(limits::set).delete(limits::delete))
}

fn security_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/users", get(users::list))
        .route("/api/users/without-permissions", get(users::without_permissions))
        .route("/api/users/{name}", get(users::one))
        .route("/api/permissions", get(permissions::list))
        .route("/api/permissions/{vhost}/{user}", get(permissions::one))
        .route("/api/users/{user}/permissions", get(permissions::list))
        .route("/api/vhosts/{vhost}/permissions", get(permissions::list))
        .route("/api/topic-permissions", get(permissions::list_topics))
        .route("/api/topic-permissions/{vhost}/{user}", get(permissions::topics_of_one))
        .route("/api/users/{user}/topic-permissions", get(permissions::list_topics))
        .route("/api/vhosts/{vhost}/topic-permissions", get(permissions::list_topics))
}

fn administering_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/users/{name}", put(users::set).delete(users::delete))
        .route("/api/permissions/{vhost}/{user}", put(permissions::set).delete(permissions::delete))
        .route("/api/topic-permissions/{vhost}/{user}", put(permissions::set_topic).delete(permissions::delete_topics))
        .route("/api/topic-permissions/{vhost}/{user}/{exchange}", delete(permissions::delete_topics))
}

fn monitoring_routes() -> Router<NodeHandles> {
    Router::new()
        .route("/api/overview", get(overview::overview))
        .route("/api/whoami", get(overview::whoami))
        .route("/api/version", get(overview::version))
        .route("/api/cluster-name", get(overview::cluster_name))
        .route("/api/feature-flags", get(overview::feature_flags))
        .route("/api/nodes", get(nodes::list))
        .route("/api/nodes/{name}", get(nodes::one))
        .route("/api/nodes/{name}/memory", get(nodes::memory))
        .route("/api/connections", get(connections::list))
        .route("/api/connections/{name}", get(connections::one))
        .route("/api/connections/{name}/channels", get(channels::of_connection))
        .route("/api/connections/username/{user}", get(connections::of_user))
        .route("/api/vhosts/{vhost}/connections", get(connections::list))
        .route("/api/vhosts/{vhost}/channels", get(channels::list))
        .route("/api/channels", get(channels::list))
        .route("/api/channels/{name}", get(channels::one))
        .route("/api/consumers", get(channels::consumers))
        .route("/api/consumers/{vhost}", get(channels::consumers))
        .route("/api/aliveness-test/{vhost}", get(health::aliveness))
        .route("/api/healthchecks/node", get(health::ready))
        .route("/api/health/checks/alarms", get(health::alarms))
        .route("/api/health/checks/local-alarms", get(health::local_alarms))
        .route("/api/health/checks/virtual-hosts", get(health::virtual_hosts))
        .route("/api/health/checks/node-is-quorum-critical", get(health::quorum_critical))
        .route("/api/health/checks/is-in-service", get(health::ready))
        .route("/api/health/checks/ready-to-serve-clients", get(health::ready))
        .route("/api/health/checks/below-node-connection-limit", get(health::connection_limit))
        .route("/api/health/checks/port-listener/{port}", get(health::port))
        .route("/api/health/checks/protocol-listener/{protocol}", get(health::protocol))
}

/// Serves `/api/queues/` as `/api/queues`, as RabbitMQ does.
/// A layer of `pages` itself would run after the route is chosen.
pub fn ignoring_last_slash(pages: Router) -> Router {
    Router::new().fallback_service(pages).layer(map_request(drop_last_slash))
}

async fn drop_last_slash(mut request: Request) -> Request {
    let path = request.uri().path();
    if let Some(shorter) = path.strip_suffix('/').filter(|shorter| shorter.starts_with("/api/"))
        && let Ok(uri) = request.uri().to_string().replacen(path, shorter, 1).parse()
    {
        *request.uri_mut() = uri;
    }
    request
}

/// A node's name.
fn node_name(node: NodeId) -> String {
    format!("flotilla@{node}")
}
