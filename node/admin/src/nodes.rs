//! Checks, drains, decommissions and removes nodes.

use axum::extract::State;
use axum::{Extension, Json};
use model::NodeId;
use node_cluster::access::Caller;
use node_cluster::await_news;
use node_services::handles::NodeHandles;
use serde::Deserialize;
use utoipa::ToSchema;

use super::operations::Nothing;
use super::problem::{InBody, InPath, Problem};
use super::views::{CanStop, Leaving, RiskView};

/// The options of a change.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Trial {
    /// Report the result without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// The options of a drain or a decommission.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Taking {
    /// Report the result without changing anything.
    dry_run: bool,
    /// Continue even if partitions would become unavailable, lose a replica or span fewer racks. The response lists
    /// these effects in `costs`.
    force: bool,
}

/// Checks whether a node can be stopped without any partition losing its quorum
#[utoipa::path(get, path = "/v1/nodes/{node}/can-stop", tag = "nodes", params(("node" = u32, Path, description = "The node's id")),
    responses((status = 200, description = "The result, with the reasons if the node cannot stop", body = CanStop),
        (status = "default", description = "The node does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn can_stop(State(handles): State<NodeHandles>, InPath(node): InPath<u32>) -> Result<Json<CanStop>, Problem> {
    let node = known(&handles, node).await?;
    let risks: Vec<RiskView> =
        handles.cluster.planner().stop_risks(node).await.into_iter().map(RiskView::from).collect();
    Ok(Json(CanStop { safe: risks.is_empty(), risks }))
}

/// Moves all partition leadership off a node, so that the node can be stopped
#[utoipa::path(post, path = "/v1/nodes/{node}/drain", tag = "nodes", params(("node" = u32, Path, description = "The node's id")),
    request_body = Taking,
    responses((status = 200, description = "The drain has started, or the dry run has passed", body = Leaving),
        (status = "default", description = "Partitions would lose their quorum", body = Problem,
            content_type = "application/problem+json")))]
pub async fn drain(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(node): InPath<u32>,
    InBody(Taking { dry_run, force }): InBody<Taking>,
) -> Result<Json<Leaving>, Problem> {
    let node = known(&handles, node).await?;
    let taken = match dry_run {
        true => handles.cluster.operations().plan_drain(node, force).await?,
        false => handles.cluster.operated_by(&caller)?.drain(node, force).await?,
    };
    Ok(Json(taken.into()))
}

/// Moves all replicas off a node, so that the node can be removed
#[utoipa::path(post, path = "/v1/nodes/{node}/decommission", tag = "nodes", params(("node" = u32, Path, description = "The node's id")),
    request_body = Taking,
    responses((status = 200, description = "The decommission has started, or the dry run has passed", body = Leaving),
        (status = "default", description = "No other node can take the node's replicas, or they do not fit on the disks", body = Problem, content_type = "application/problem+json")))]
pub async fn decommission(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(node): InPath<u32>,
    InBody(Taking { dry_run, force }): InBody<Taking>,
) -> Result<Json<Leaving>, Problem> {
    let node = known(&handles, node).await?;
    let taken = match dry_run {
        true => handles.cluster.operations().plan_decommission(node, force).await?,
        false => handles.cluster.operated_by(&caller)?.decommission(node, force).await?,
    };
    Ok(Json(taken.into()))
}

/// Removes a decommissioned, stopped node from the cluster; its data directory cannot be used again
#[utoipa::path(delete, path = "/v1/nodes/{node}", tag = "nodes", params(("node" = u32, Path, description = "The node's id")),
    request_body = Trial,
    responses((status = 200, description = "The node is removed, or the dry run has passed", body = Nothing),
        (status = "default", description = "The node is still in use", body = Problem, content_type = "application/problem+json")))]
pub async fn remove(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(node): InPath<u32>,
    InBody(trial): InBody<Trial>,
) -> Result<Json<Nothing>, Problem> {
    let cluster = handles.cluster.operated_by(&caller)?;
    cluster.remove_node(known(&handles, node).await?, trial.dry_run).await?;
    Ok(Json(Nothing {}))
}

/// Allows a drained node to lead partitions again
#[utoipa::path(post, path = "/v1/nodes/{node}/undrain", tag = "nodes", params(("node" = u32, Path, description = "The node's id")),
    request_body = Nothing,
    responses((status = 200, description = "The node is back in service", body = Nothing),
        (status = "default", description = "The node is in service already", body = Problem, content_type = "application/problem+json")))]
pub async fn undrain(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(node): InPath<u32>,
    InBody(Nothing {}): InBody<Nothing>,
) -> Result<Json<Nothing>, Problem> {
    restore(&handles, &caller, node).await
}

/// Allows a decommissioned node to store replicas again
#[utoipa::path(post, path = "/v1/nodes/{node}/recommission", tag = "nodes", params(("node" = u32, Path, description = "The node's id")),
    request_body = Nothing,
    responses((status = 200, description = "The node is back in service", body = Nothing),
        (status = "default", description = "The node is in service already", body = Problem, content_type = "application/problem+json")))]
pub async fn recommission(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(node): InPath<u32>,
    InBody(Nothing {}): InBody<Nothing>,
) -> Result<Json<Nothing>, Problem> {
    restore(&handles, &caller, node).await
}

async fn restore(handles: &NodeHandles, caller: &Caller, node: u32) -> Result<Json<Nothing>, Problem> {
    let cluster = handles.cluster.operated_by(caller)?;
    cluster.restore(known(handles, node).await?).await?;
    Ok(Json(Nothing {}))
}

/// The id of a registered node, which may have just joined.
async fn known(handles: &NodeHandles, node: u32) -> Result<NodeId, Problem> {
    let node = NodeId(node);
    if !handles.image().nodes.contains_key(&node) {
        await_news(&handles.cluster).await;
    }
    match handles.image().nodes.contains_key(&node) {
        true => Ok(node),
        false => Err(Problem::not_found(format!("there is no node {node}"))),
    }
}
