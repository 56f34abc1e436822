//! `/api`: as much of RabbitMQ's management API as scalers, health checks and rabbitmqadmin ask for, under the same names. Fields that
//! Flotilla has nothing to say in are left out. Every page wants the name and password of an AMQP user.
mod auth;
mod connections;
mod declare;
mod definitions;
mod health;
mod import;
mod listing;
mod messages;
mod overview;
mod policies;
mod queues;
mod topology;

use axum::extract::{DefaultBodyLimit, Request};
use axum::http::StatusCode;
use axum::middleware::{from_fn_with_state, map_request};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use model::NodeId;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::broker::{Broker, TopologyFailure};

pub use auth::Peer;

/// Bytes of definitions that are imported.
const DEFINITIONS_BYTES_MAX: usize = 16 << 20;

/// All of them.
pub fn routes(broker: Broker) -> Router<Broker> {
    let (large, of_vhost) = (DefaultBodyLimit::max(DEFINITIONS_BYTES_MAX), get(definitions::export_vhost));
    Router::new()
        .route("/api/overview", get(overview::overview))
        .route("/api/whoami", get(overview::whoami))
        .route("/api/vhosts", get(overview::vhosts))
        .route("/api/vhosts/{name}", get(overview::vhost).put(overview::add_vhost).delete(overview::delete_vhost))
        .route("/api/nodes", get(overview::nodes))
        .route("/api/nodes/{name}", get(overview::node))
        .route("/api/queues", get(queues::all))
        .route("/api/queues/{vhost}", get(queues::of_vhost))
        .route("/api/queues/{vhost}/{name}", get(queues::one).put(declare::queue).delete(declare::delete_queue))
        .route("/api/queues/{vhost}/{name}/contents", delete(messages::purge))
        .route("/api/queues/{vhost}/{name}/get", post(messages::get))
        .route("/api/queues/{vhost}/{name}/bindings", get(topology::bindings_of_queue))
        .route("/api/exchanges", get(topology::exchanges))
        .route("/api/exchanges/{vhost}", get(topology::exchanges_of_vhost))
        .route(
            "/api/exchanges/{vhost}/{name}",
            get(topology::exchange).put(declare::exchange).delete(declare::delete_exchange),
        )
        .route("/api/exchanges/{vhost}/{name}/publish", post(messages::publish))
        .route("/api/exchanges/{vhost}/{name}/bindings/source", get(topology::bindings_from))
        .route("/api/exchanges/{vhost}/{name}/bindings/destination", get(topology::bindings_to))
        .route("/api/bindings", get(topology::bindings))
        .route("/api/bindings/{vhost}", get(topology::bindings_of_vhost))
        .route("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", get(declare::bindings).post(declare::bind))
        .route(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{key}",
            get(declare::binding).delete(declare::unbind),
        )
        .route("/api/policies", get(policies::all))
        .route("/api/policies/{vhost}", get(policies::of_vhost))
        .route("/api/policies/{vhost}/{name}", get(policies::one).put(policies::set).delete(policies::delete))
        .route("/api/connections", get(connections::list))
        .route("/api/connections/{name}", get(connections::one).delete(connections::close))
        .route("/api/definitions", get(definitions::export).post(import::all).layer(large))
        .route("/api/definitions/{vhost}", of_vhost.post(import::of_vhost).layer(large))
        .route("/api/feature-flags", get(overview::feature_flags))
        .route("/api/aliveness-test/{vhost}", get(health::aliveness))
        .route("/api/health/checks/alarms", get(health::alarms))
        .route("/api/health/checks/local-alarms", get(health::local_alarms))
        .route("/api/health/checks/virtual-hosts", get(health::virtual_hosts))
        .route("/api/health/checks/node-is-quorum-critical", get(health::quorum_critical))
        .route("/api/health/checks/ready-to-serve-clients", get(health::ready))
        .route("/api/health/checks/port-listener/{port}", get(health::port))
        .route("/api/health/checks/protocol-listener/{protocol}", get(health::protocol))
        .route_layer(from_fn_with_state(broker, auth::check))
}

/// Serves `/api/queues/` as `/api/queues`, as RabbitMQ does. A layer of `pages` itself would run after the route is chosen.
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

/// Why a request is not answered, in RabbitMQ's form.
#[derive(Debug)]
pub struct Refusal {
    status: StatusCode,
    error: &'static str,
    reason: String,
}

impl Refusal {
    fn not_found() -> Self {
        Self { status: StatusCode::NOT_FOUND, error: "Object Not Found", reason: "Not Found".to_owned() }
    }

    fn unavailable(reason: String) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, error: "unavailable", reason }
    }

    /// Nobody may do that from there.
    pub fn forbidden(reason: impl Into<String>) -> Self {
        Self { status: StatusCode::FORBIDDEN, error: "forbidden", reason: reason.into() }
    }

    fn bad_request(reason: impl Into<String>) -> Self {
        Self { status: StatusCode::BAD_REQUEST, error: "bad_request", reason: reason.into() }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.error, "reason": self.reason }))).into_response()
    }
}

/// What was sent, whatever its sender calls it: as RabbitMQ, that takes all for JSON.
fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    Json::from_bytes(body).map(|Json(read)| read).map_err(|rejection| Refusal::bad_request(rejection.body_text()))
}

impl From<TopologyFailure> for Refusal {
    fn from(failure: TopologyFailure) -> Self {
        match failure {
            TopologyFailure::Refused(error) => Self::bad_request(error.to_string()),
            TopologyFailure::Unavailable(why) => Self::unavailable(why),
        }
    }
}
