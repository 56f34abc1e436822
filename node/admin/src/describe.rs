//! Read-only pages about the cluster.

use axum::Json;
use axum::extract::State;
use node_cluster::{GroupReport, NodeReport, PartitionReport};
use node_services::handles::NodeHandles;

use super::problem::Problem;
use super::views;

/// Returns a summary of the cluster
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster", responses((status = 200, description = "The cluster as this node sees it", body = views::Cluster)))]
pub async fn cluster(State(handles): State<NodeHandles>) -> Json<views::Cluster> {
    Json(views::cluster(&handles))
}

/// Returns the number of Redis strings, and how much of their size limit is used
#[utoipa::path(get, path = "/v1/strings", tag = "cluster", responses((status = 200,
    description = "The statistics, which are all 0 if no string was ever set", body = views::Strings),
    (status = "default", description = "The leader of the Redis strings log does not respond", body = Problem,
        content_type = "application/problem+json")))]
pub async fn strings(State(handles): State<NodeHandles>) -> Result<Json<views::Strings>, Problem> {
    let state = handles.queues.streams().strings_state().await?.unwrap_or_default();
    Ok(Json(views::Strings {
        keys: state.keys,
        bytes: state.bytes,
        used_percent: state.percent,
        restoring: state.is_restoring,
    }))
}

/// Lists the nodes with their version, uptime, disk and memory
#[utoipa::path(get, path = "/v1/nodes", tag = "nodes", responses((status = 200, description = "The nodes, sorted by id", body = Vec<NodeReport>)))]
pub async fn nodes(State(handles): State<NodeHandles>) -> Json<Vec<NodeReport>> {
    Json(handles.cluster.nodes().list_with_state().await)
}

/// Lists the partition replicas on this node
#[utoipa::path(get, path = "/v1/partitions", tag = "topics", responses((status = 200,
    description = "The replicas, with their disk usage and the reason for it", body = Vec<PartitionReport>)))]
pub async fn partitions(State(handles): State<NodeHandles>) -> Json<Vec<PartitionReport>> {
    Json(handles.cluster.replicas().partitions())
}

/// Lists the Raft groups of this node
#[utoipa::path(get, path = "/v1/rafts", tag = "nodes", responses((status = 200, description = "The Raft groups, the controller's first", body = Vec<GroupReport>)))]
pub async fn rafts(State(handles): State<NodeHandles>) -> Json<Vec<GroupReport>> {
    Json(handles.cluster.replicas().groups())
}

/// Lists the topics with the leader of each partition
#[utoipa::path(get, path = "/v1/topics", tag = "topics", responses((status = 200, description = "The topics, sorted by name", body = Vec<views::TopicView>)))]
pub async fn topics(State(handles): State<NodeHandles>) -> Json<Vec<views::TopicView>> {
    Json(views::topics(&handles))
}
