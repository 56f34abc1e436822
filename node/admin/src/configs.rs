//! Reads and changes the cluster's settings and features.

use axum::extract::State;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_cluster::{FeatureChange, FeatureReport, Setting, SettingChanged, SettingsChange};
use node_services::handles::NodeHandles;

use super::problem::{InBody, Problem};

/// Lists the cluster settings
#[utoipa::path(get, path = "/v1/configs", tag = "cluster", responses((status = 200, description = "The settings, sorted by key", body = Vec<Setting>)))]
pub async fn list(State(handles): State<NodeHandles>) -> Json<Vec<Setting>> {
    Json(handles.cluster.settings().list())
}

/// Changes settings of the cluster, or of one node
#[utoipa::path(post, path = "/v1/configs", tag = "cluster", request_body = SettingsChange,
    responses((status = 200, description = "The settings whose value changed", body = Vec<SettingChanged>),
        (status = "default", description = "A key or a value is rejected; nothing is changed", body = Problem,
            content_type = "application/problem+json")))]
pub async fn change(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(change): InBody<SettingsChange>,
) -> Result<Json<Vec<SettingChanged>>, Problem> {
    Ok(Json(handles.cluster.settings().change(&caller, change).await?))
}

/// Lists recent changes to settings, including topic configs
#[utoipa::path(get, path = "/v1/configs/changes", tag = "cluster", responses((status = 200, description = "The changes, newest first", body = Vec<SettingChanged>)))]
pub async fn changes(State(handles): State<NodeHandles>) -> Json<Vec<SettingChanged>> {
    Json(handles.cluster.settings().changes())
}

/// Lists the cluster's features and their levels
#[utoipa::path(get, path = "/v1/features", tag = "cluster", responses((status = 200, description = "The features, sorted by name", body = Vec<FeatureReport>)))]
pub async fn features(State(handles): State<NodeHandles>) -> Json<Vec<FeatureReport>> {
    Json(handles.cluster.metadata().features())
}

/// Raises or lowers feature levels
#[utoipa::path(post, path = "/v1/features", tag = "cluster", request_body = FeatureChange,
    responses((status = 200, description = "The features with their new levels", body = Vec<FeatureReport>),
        (status = "default", description = "A level is rejected; nothing is changed", body = Problem,
            content_type = "application/problem+json")))]
pub async fn change_features(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(change): InBody<FeatureChange>,
) -> Result<Json<Vec<FeatureReport>>, Problem> {
    Ok(Json(handles.cluster.metadata().change_features(&caller, change).await?))
}
