//! Exports and applies manifests, for `flotilla export` and `flotilla apply`.

use axum::extract::State;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use node_services::manifest::{self, ApplyReport, ApplyRequest, ManifestExport};

use super::problem::{InBody, Problem};

/// Exports the cluster's topics, queues, users and other objects as a manifest, without secrets
#[utoipa::path(get, path = "/v1/manifest", tag = "cluster", operation_id = "export_manifest",
    responses((status = 200, description = "The manifest", body = ManifestExport),
        (status = "default", description = "The caller is not an administrator, or the controller does not respond",
            body = Problem, content_type = "application/problem+json")))]
pub async fn export(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<ManifestExport>, Problem> {
    Ok(Json(Box::pin(manifest::export(&handles, &caller)).await?))
}

/// Creates and updates the objects that a manifest names; nothing is removed
#[utoipa::path(post, path = "/v1/manifest", tag = "cluster", operation_id = "apply_manifest",
    request_body = ApplyRequest,
    responses((status = 200, description = "The manifest is applied, or the dry run has finished", body = ApplyReport),
        (status = "default", description = "Nothing changed, unless the status is 503; the request can be repeated",
            body = Problem, content_type = "application/problem+json")))]
pub async fn apply(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(request): InBody<ApplyRequest>,
) -> Result<Json<ApplyReport>, Problem> {
    Ok(Json(Box::pin(manifest::apply(&handles, &caller, request)).await?))
}
