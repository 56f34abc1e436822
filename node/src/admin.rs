//! The HTTP listener: metrics, health and the admin API with its OpenAPI document. `listener` bounds the connections,
//! `budget` their memory, and `foreign` keeps other sites' web pages out. Never decides anything, never reaches below
//! the rooms.

mod backups;
mod budget;
mod configs;
mod cursors;
mod describe;
mod foreign;
mod gathered;
mod groups;
mod json;
mod leaders;
mod listener;
mod management;
mod monitor;
mod nodes;
mod operations;
mod problem;
mod queues;
mod records;
mod send;
mod topics;
mod topology;
pub(crate) mod views;

use std::io;
use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use model::invariants::{self, InvariantId};
use tokio::time::Instant;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::metrics::{ApiLabel, ConsumerGroupLabel, GroupLabel, LagLabel, QueueRow};
use crate::queues::QueueStats;
use crate::rooms::Rooms;
use crate::seams::{Listener, Stop};
pub(crate) use gathered::INCOMPLETE;
use listener::Peer;
pub(crate) use problem::Problem;

/// Serves the admin API and the routes of `console` on `listener` until `stop`; returns once every connection is
/// closed.
///
/// # Errors
/// The listener itself failed.
pub async fn serve(rooms: Rooms, console: Router<Rooms>, listener: Box<dyn Listener>, stop: Stop) -> io::Result<()> {
    let connections = listener::Connections::new(listener, rooms.metrics().clone());
    let signal = stop.clone();
    let pages = management::ignoring_last_slash(routes(rooms, console)).into_make_service_with_connect_info::<Peer>();
    let server = axum::serve(connections, pages).with_graceful_shutdown(async move { signal.stopped().await });
    let grace = async {
        stop.stopped().await;
        tokio::time::sleep(listener::GRACE).await;
    };
    tokio::select! {
        result = async { server.await } => result,
        () = grace => Ok(()),
    }
}

#[derive(OpenApi)]
#[openapi(
    info(title = "Flotilla", description = "What operators and consoles ask of any node of a cluster."),
    // utoipa does not collect a type that appears only in a path.
    components(schemas(operations::Steering))
)]
struct Document;

/// Every page, with its description: what is served is what is documented.
fn documented() -> OpenApiRouter<Rooms> {
    OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(metrics))
        .routes(routes!(live))
        .routes(routes!(ready))
        .routes(routes!(monitor::health))
        .routes(routes!(monitor::findings))
        .routes(routes!(monitor::history))
        .routes(routes!(describe::cluster))
        .routes(routes!(configs::list, configs::change))
        .routes(routes!(configs::changes))
        .routes(routes!(configs::features, configs::change_features))
        .routes(routes!(groups::list))
        .routes(routes!(groups::describe, groups::delete_group))
        .routes(routes!(groups::reset_group))
        .routes(routes!(groups::rebalance))
        .routes(routes!(describe::nodes))
        .routes(routes!(describe::connections))
        .routes(routes!(describe::partitions))
        .routes(routes!(describe::rafts))
        .routes(routes!(describe::topics, topics::create_topic))
        .routes(routes!(topics::delete_topic))
        .routes(routes!(topics::topic_configs, topics::change_topic_configs))
        .routes(routes!(records::logs))
        .routes(routes!(records::search_records, send::produce))
        .routes(routes!(records::tail))
        .routes(routes!(records::record))
        .routes(routes!(topology::queues, topology::declare_queue))
        .routes(routes!(topology::delete_queue))
        .routes(routes!(queues::peek))
        .routes(routes!(cursors::cursor))
        .routes(routes!(cursors::dead_letters))
        .routes(routes!(queues::purge))
        .routes(routes!(queues::redrive))
        .routes(routes!(queues::seek))
        .routes(routes!(queues::trim))
        .routes(routes!(send::publish))
        .routes(routes!(topology::vhosts, topology::add_vhost))
        .routes(routes!(topology::delete_vhost))
        .routes(routes!(topology::policies, topology::set_policy))
        .routes(routes!(topology::delete_policy))
        .routes(routes!(topology::exchanges, topology::declare_exchange))
        .routes(routes!(topology::delete_exchange))
        .routes(routes!(topology::bindings, topology::bind, topology::unbind))
        .routes(routes!(leaders::quorum))
        .routes(routes!(leaders::transfer_controller))
        .routes(routes!(leaders::transfer))
        .routes(routes!(operations::move_partition))
        .routes(routes!(nodes::remove))
        .routes(routes!(nodes::can_stop))
        .routes(routes!(nodes::drain))
        .routes(routes!(nodes::undrain))
        .routes(routes!(nodes::decommission))
        .routes(routes!(nodes::recommission))
        .routes(routes!(operations::rebalance))
        .routes(routes!(operations::plan))
        .routes(routes!(operations::list))
        .routes(routes!(operations::reassignments))
        .routes(routes!(operations::get))
        .routes(routes!(operations::watch))
        .routes(routes!(operations::steer))
        .routes(routes!(backups::pause))
        .routes(routes!(backups::resume))
        .routes(routes!(backups::stand_in))
        .routes(routes!(backups::read))
        .routes(routes!(backups::end))
}

fn routes(rooms: Rooms, console: Router<Rooms>) -> Router {
    let (pages, document) = documented().split_for_parts();
    let paths: Vec<&str> = document.paths.paths.keys().map(String::as_str).collect();
    let unknown = format!("no such page; there are {} /v1/openapi.json", paths.join(" "));
    pages
        .merge(console)
        .route("/v1/openapi.json", get(async move || Json(document)))
        .merge(management::routes(rooms.clone()))
        .fallback(async move || Problem::not_found(unknown))
        .method_not_allowed_fallback(async || {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "the page answers to another method")
        })
        .layer(from_fn_with_state(Arc::default(), budget::take_turn))
        .layer(from_fn_with_state(rooms.clone(), foreign::refuse))
        .layer(from_fn_with_state(rooms.clone(), timed))
        .layer(from_fn(listener::pause_deadline))
        .with_state(rooms)
}

/// Counts a request and its seconds by route, so that clients cannot make up labels.
async fn timed(State(rooms): State<Rooms>, request: Request, next: Next) -> Response {
    let api = request.extensions().get::<MatchedPath>().map_or("other", MatchedPath::as_str).to_owned().into();
    let started = Instant::now();
    let response = next.run(request).await;
    let label = ApiLabel { protocol: "admin", api };
    rooms.metrics().requests.get_or_create(&label).observe(started.elapsed().as_secs_f64());
    response
}

/// Whether the process runs
#[utoipa::path(get, path = "/livez", tag = "health", responses((status = 200, description = "The process runs", body = String, content_type = "text/plain")))]
async fn live() -> &'static str {
    "ok\n"
}

/// Whether this node can serve: it reaches a majority, and has caught up since its start
#[utoipa::path(get, path = "/readyz", tag = "health", responses(
    (status = 200, description = "The node is ready", body = String, content_type = "text/plain"),
    (status = 503, description = "Why the node is not ready", body = String, content_type = "text/plain")))]
async fn ready(State(rooms): State<Rooms>) -> (StatusCode, String) {
    let readiness = rooms.cluster.readiness();
    match readiness.ready {
        true => (StatusCode::OK, "ready\n".to_owned()),
        false => (StatusCode::SERVICE_UNAVAILABLE, readiness.reason + "\n"),
    }
}

/// Metrics, in the text format of OpenMetrics
#[utoipa::path(get, path = "/metrics", tag = "health", responses((status = 200, description = "This node's metrics", body = String,
    content_type = "application/openmetrics-text")))]
async fn metrics(State(rooms): State<Rooms>) -> Response {
    // A client's DeleteRecords past the log end also makes a dead entry, which is no bug.
    let checks = InvariantId::ALL.iter().filter(|id| **id != InvariantId::DeadEntry);
    rooms.metrics().raft.broken_invariants.set(checks.map(|id| invariants::broken(*id) as i64).sum());
    rooms.monitor.show_health();
    refresh_rafts(&rooms);
    refresh_lags(&rooms).await;
    refresh_queues(&rooms);
    let kind = [(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")];
    (kind, rooms.metrics().encode()).into_response()
}

/// Each node reports the lags of the groups that it coordinates, so that each group appears once in the cluster.
async fn refresh_lags(rooms: &Rooms) {
    let groups = rooms.groups.groups_coordinated_here().await;
    let lags = &rooms.metrics().lags;
    lags.records.clear();
    lags.seconds.clear();
    lags.members.clear();
    for group in groups {
        let label = ConsumerGroupLabel { group: group.group.clone() };
        lags.members.get_or_create(&label).set(i64::try_from(group.members.len()).unwrap_or(i64::MAX));
        for row in group.partitions {
            let (Some(lag), Some(seconds)) = (row.lag, row.lag_seconds) else { continue };
            let label = LagLabel { group: group.group.clone(), topic: row.topic, partition: row.partition };
            lags.records.get_or_create(&label).set(lag);
            lags.seconds.get_or_create(&label).set(seconds);
        }
    }
}

/// Each node reports the queues that it leads.
fn refresh_queues(rooms: &Rooms) {
    let row = |stats: QueueStats| {
        let QueueStats { counts, dead, traffic } = stats;
        QueueRow {
            ready: counts.ready,
            unacked: counts.unacked,
            delayed: counts.delayed,
            consumers: counts.consumers,
            oldest_unacked_seconds: counts.oldest_unacked_ms.unwrap_or(0) as f64 / 1_000.0,
            published: traffic.published,
            delivered: traffic.delivered,
            redelivered: traffic.redelivered,
            dead: dead.by_reason(),
        }
    };
    let led = rooms.queues.queues_led_here(None).into_iter();
    rooms
        .metrics()
        .queues
        .show(led.map(|(queue, stats)| ((queue.vhost.clone(), queue.name.clone()), row(stats))).collect());
}

/// Leader and term of each raft are read when asked for, so that a group that left leaves the page too.
fn refresh_rafts(rooms: &Rooms) {
    let raft = &rooms.metrics().raft;
    let term = &raft.term;
    let leader = &raft.leader;
    let is_leader = &raft.is_leader;
    term.clear();
    leader.clear();
    is_leader.clear();
    for report in rooms.cluster.groups() {
        let label = GroupLabel { group: report.group.0 };
        let led_by = rooms.leader(report.group).node;
        let leads = led_by == Some(rooms.node_id());
        term.get_or_create(&label).set(i64::try_from(report.term).unwrap_or(i64::MAX));
        leader.get_or_create(&label).set(led_by.map_or(0, |node| node.0.into()));
        is_leader.get_or_create(&label).set(leads.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_has_every_schema_that_it_names() {
        let document = documented().split_for_parts().1;
        let json = serde_json::to_value(&document).unwrap();
        assert_eq!(json["info"]["title"], "Flotilla");
        let text = json.to_string();
        let named: Vec<&str> = text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(named.len() > 10, "{named:?}");
        for name in named {
            assert!(json.pointer(name).is_some(), "{name} is nowhere in the document");
        }
    }
}
