//! The steps that `flotilla backup` takes on each node.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use model::GroupId;
use node_archive::backup::{BackupError, Indexes, NodeCut};
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::problem::{InBody, InPath, Problem};

impl From<BackupError> for Problem {
    fn from(rejection: BackupError) -> Self {
        let status = match rejection {
            BackupError::Access(rejection) => rejection.status(),
            BackupError::Unknown => StatusCode::NOT_FOUND,
            BackupError::TooMany => StatusCode::TOO_MANY_REQUESTS,
            BackupError::Deleted => StatusCode::GONE,
            BackupError::NotHeld => StatusCode::CONFLICT,
            BackupError::TooSlow | BackupError::NeedsSpace | BackupError::Unreadable(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        Self::new(status, rejection.to_string())
    }
}

/// Starts a backup by pausing this node's acknowledgements until the resume request, for at most two seconds
#[utoipa::path(post, path = "/v1/backups/{id}/pause", tag = "backups", operation_id = "pause_for_backup",
    params(("id" = u64, Path, description = "A random number that identifies the backup")), request_body = Object,
    responses((status = 200, description = "The node is paused", body = Object),
        (status = "default", description = "The backup did not start", body = Problem,
            content_type = "application/problem+json")))]
pub async fn pause(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(id): InPath<u64>,
    _: InBody<IgnoredAny>,
) -> Result<Json<Value>, Problem> {
    handles.backups.pause(&caller, id).await?;
    Ok(Json(json!({})))
}

/// Resumes acknowledgements after the pause for a backup
#[utoipa::path(post, path = "/v1/backups/{id}/resume", tag = "backups", operation_id = "resume_for_backup",
    params(("id" = u64, Path, description = "The backup id from the pause request")), request_body = Object,
    responses((status = 200, description = "The position of each replica during the pause", body = NodeCut),
        (status = "default", description = "The pause had already ended", body = Problem,
            content_type = "application/problem+json")))]
pub async fn resume(
    State(handles): State<NodeHandles>,
    InPath(id): InPath<u64>,
    _: InBody<IgnoredAny>,
) -> Result<Json<NodeCut>, Problem> {
    Ok(Json(handles.backups.resume(id).await?))
}

/// Continues a backup from this node's replica when the original replica has become unavailable
#[utoipa::path(post, path = "/v1/backups/{id}/rafts/{group}", tag = "backups", operation_id = "stand_in_for_backup",
    params(("id" = u64, Path, description = "The backup id from the pause request"), ("group" = u32, Path,
        description = "The Raft group")),
    request_body = Indexes,
    responses((status = 200, description = "The indexes to read, which can start earlier than requested",
        body = Indexes),
        (status = "default", description = "The node lacks some of the entries", body = Problem, content_type = "application/problem+json")))]
pub async fn stand_in(
    State(handles): State<NodeHandles>,
    InPath((id, group)): InPath<(u64, u32)>,
    InBody(wanted): InBody<Indexes>,
) -> Result<Json<Indexes>, Problem> {
    Ok(Json(handles.backups.stand_in(id, GroupId(group), wanted)?))
}

/// Reads part of a replica as it was during the pause
#[utoipa::path(get, path = "/v1/backups/{id}/rafts/{group}/{index}", tag = "backups", operation_id = "read_backup",
    params(("id" = u64, Path, description = "The backup id from the pause request"), ("group" = u32, Path,
        description = "The Raft group"),
        ("index" = u64, Path, description = "The first Raft index to return")),
    responses((status = 200, description = "One or more whole frames of the copy", content_type = "application/octet-stream"),
        (status = "default", description = "The replica cannot be read", body = Problem, content_type = "application/problem+json")))]
pub async fn read(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath((id, group, index)): InPath<(u64, u32, u64)>,
) -> Result<Vec<u8>, Problem> {
    Ok(handles.backups.read(&caller, id, GroupId(group), index).await?)
}

/// Ends a backup, so that retention frees disk space again
#[utoipa::path(delete, path = "/v1/backups/{id}", tag = "backups", operation_id = "end_backup",
    params(("id" = u64, Path, description = "The backup id from the pause request")),
    responses((status = 200, description = "The node has released the data that it kept for the backup",
        body = Object)))]
pub async fn end(State(handles): State<NodeHandles>, InPath(id): InPath<u64>) -> Json<Value> {
    handles.backups.end(id);
    Json(json!({}))
}
