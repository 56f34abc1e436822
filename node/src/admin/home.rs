//! `/`: tells a person with a browser what this port is, and links to its pages. Holds no text that a client wrote.

use axum::extract::State;
use axum::response::Html;

use crate::rooms::Rooms;

/// The start page.
pub async fn page(State(rooms): State<Rooms>) -> Html<String> {
    Html(format!(
        r#"<!doctype html>
<html lang="en">
<title>Flotilla node {node}</title>
<h1>Flotilla {version}, node {node}</h1>
<p>This is the admin port of a message broker. Kafka and AMQP clients connect to other ports.
<p>As JSON: <a href="v1/cluster">cluster</a>, <a href="v1/nodes">nodes</a>, <a href="v1/topics">topics</a>,
<a href="v1/groups">consumer groups</a>, <a href="v1/queues">queues</a>, <a href="v1/openapi.json">all routes</a>.
<p>For monitoring: <a href="readyz">readiness</a>, <a href="metrics">metrics</a>.
"#,
        node = rooms.node_id(),
        version = env!("CARGO_PKG_VERSION"),
    ))
}
