//! The routes of `flotilla migrate`. `node_services::migrations` documents their requests and responses.

use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::StatusCode;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use node_services::migrations::{
    self, Migration, MigrationError, MigrationList, MigrationRequest, ProgressRequest, StepResult,
};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::problem::{InBody, InPath, Problem};

impl From<MigrationError> for Problem {
    fn from(error: MigrationError) -> Self {
        match error {
            MigrationError::NotFound(detail) => Self::not_found(detail),
            MigrationError::Fenced(detail) => Self::new(StatusCode::PRECONDITION_FAILED, detail),
            MigrationError::Conflict(detail) => Self::conflict(detail),
            MigrationError::Refused(detail) => Self::unprocessable(detail),
            MigrationError::Unavailable(detail) => Self::unavailable(detail),
            MigrationError::Access(rejection) => rejection.into(),
        }
    }
}

#[derive(Serialize, ToSchema)]
pub struct Migrations {
    /// The cluster's time, in ms since 1970.
    now_ms: i64,
    /// The records that `flotilla migrate` keeps. For a summary, use `flotilla migrate status -o json`.
    #[schema(value_type = Vec<Object>)]
    migrations: Vec<Migration>,
}

/// Lists the migrations from other brokers, with the active side of each topic and group
#[utoipa::path(get, path = "/v1/migrations", tag = "cluster", operation_id = "list_migrations",
    responses((status = 200, description = "The migrations", body = Migrations),
        (status = "default", description = "The controller does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn list(State(handles): State<NodeHandles>) -> Result<Json<Migrations>, Problem> {
    let MigrationList { now_ms, migrations } = migrations::list(&handles.cluster).await?;
    Ok(Json(Migrations { now_ms, migrations }))
}

/// Starts, extends, cuts over, rolls back or ends a migration, for `flotilla migrate`
#[utoipa::path(post, path = "/v1/migrations/{name}", tag = "cluster", operation_id = "change_migration",
    params(("name" = String, Path, description = "The name of the migration")), request_body = Object,
    responses((status = 200, description = "The migration, or null if it has ended", body = Object),
        (status = "default", description = "The action failed. After status 503, repeat it to complete it",
            body = Problem, content_type = "application/problem+json")))]
pub async fn change(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(name): InPath<String>,
    InBody(request): InBody<MigrationRequest>,
) -> Result<Json<Option<Migration>>, Problem> {
    Ok(Json(Box::pin(migrations::change(&handles.cluster, &caller, &name, request)).await?))
}

/// Stores the progress and the heartbeat of `flotilla migrate run`
#[utoipa::path(post, path = "/v1/migrations/{name}/progress", tag = "cluster", operation_id = "report_migration",
    params(("name" = String, Path, description = "The name of the migration")), request_body = Object,
    responses((status = 200, description = "The progress is stored", body = Object),
        (status = "default", description = "Nothing changed, unless the status is 503", body = Problem,
            content_type = "application/problem+json")))]
pub async fn progress(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(name): InPath<String>,
    InBody(request): InBody<ProgressRequest>,
) -> Result<Json<Value>, Problem> {
    Box::pin(migrations::progress(&handles.cluster, &caller, &name, request)).await?;
    Ok(Json(json!({})))
}

/// Sends copied records and other steps of `flotilla migrate` to the partitions of a migration
#[utoipa::path(post, path = "/v1/migrations/{name}/steps", tag = "cluster", operation_id = "send_migration_steps",
    params(("name" = String, Path, description = "The name of the migration")),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = 200, description = "The result of each step", body = Vec<Object>),
        (status = "default", description = "No step was sent", body = Problem,
            content_type = "application/problem+json")))]
pub async fn steps(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(name): InPath<String>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Json<Vec<StepResult>>, Problem> {
    let body = body.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
    let steps = migrations::decode_steps(&body).ok_or_else(|| {
        Problem::bad_request(
            "the body does not contain valid steps: use the `flotilla` binary of the cluster's version",
        )
    })?;
    drop(body);
    Ok(Json(Box::pin(migrations::steps(&handles.cluster, &caller, &name, steps)).await?))
}
