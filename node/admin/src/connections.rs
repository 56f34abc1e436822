//! Lists and closes the client connections of all nodes.

use axum::extract::State;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_cluster::{ClientReport, ClientScope};
use node_services::handles::NodeHandles;
use serde::Deserialize;
use utoipa::IntoParams;

use super::gathered::GatheredJson;
use super::operations::Nothing;
use super::problem::{InPath, InQuery, Problem};

/// Which connections to list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct Protocols {
    /// List the connections of all protocols, including connections that have not authenticated yet. By default, only
    /// AMQP connections are listed.
    all: Option<bool>,
}

/// Lists the client connections of all nodes
#[utoipa::path(get, path = "/v1/connections", tag = "nodes", params(Protocols),
    responses((status = 200, description = "The connections, sorted by name", body = Vec<ClientReport>,
        headers(("flotilla-incomplete" = String,
            description = "Names the nodes whose connections are missing, if any")))))]
pub async fn connections(
    State(handles): State<NodeHandles>,
    InQuery(wanted): InQuery<Protocols>,
) -> GatheredJson<ClientReport> {
    let scope = if wanted.all == Some(true) { ClientScope::All } else { ClientScope::Amqp };
    GatheredJson(handles.cluster.connections().gather_clients(scope).await)
}

/// Closes a client's connection, of any protocol and on any node
#[utoipa::path(delete, path = "/v1/connections/{name}", tag = "nodes", params(("name" = String, Path, description = "The connection's name")),
    responses((status = 200, description = "The node closes the connection", body = Nothing),
        (status = "default", description = "The connection was not found on any responding node", body = Problem,
            content_type = "application/problem+json")))]
pub async fn close_connection(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(name): InPath<String>,
) -> Result<Json<Nothing>, Problem> {
    let cluster = handles.cluster.operated_by(&caller)?;
    if !cluster.close_client(&name).await {
        return Err(Problem::not_found(format!("connection '{name}' was not found on any reachable node")));
    }
    Ok(Json(Nothing {}))
}
