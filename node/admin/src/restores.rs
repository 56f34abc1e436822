//! The steps by which `flotilla restore --topic` brings back a queue, a stream or a bucket.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use model::TopicId;
use model::limits::ENTRY_BYTES_MAX;
use node_cluster::access::Caller;
use node_delivery::StreamError;
use node_queues::{NotRestored, PublishError, QueueRestoreRequest, RestoreRequest};
use node_services::handles::NodeHandles;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::problem::{InBody, InPath, Problem};

/// The last step holds all of a stream but its records, in base64.
pub const STEP_BYTES_MAX: usize = ENTRY_BYTES_MAX;

/// A part of a stream or queue in a backup.
#[derive(Deserialize, ToSchema)]
pub struct RestoreStep {
    /// The part as `flotilla restore` encodes it, in base64.
    step: String,
}

impl From<NotRestored> for Problem {
    fn from(why: NotRestored) -> Self {
        let detail = why.to_string();
        match why {
            NotRestored::Unsuited(_) => Self::new(StatusCode::PRECONDITION_FAILED, detail),
            NotRestored::Taken(_) | NotRestored::StringsExist => Self::conflict(detail),
            NotRestored::Forbidden(forbidden) => forbidden.into(),
            NotRestored::Topology(failure) => failure.into(),
            NotRestored::Stream(StreamError::Deleted) => Self::not_found(detail),
            NotRestored::Stream(StreamError::Unavailable(_)) => Self::unavailable(detail),
            NotRestored::Publish(PublishError::NotFound) => Self::not_found(detail),
            NotRestored::Publish(PublishError::Unavailable(_)) => Self::unavailable(detail),
            NotRestored::Stream(_) | NotRestored::Publish(_) | NotRestored::Malformed => Self::unprocessable(detail),
        }
    }
}

/// Starts a restore by creating a stream that stays sealed until the restore is complete
#[utoipa::path(post, path = "/v1/restores", tag = "backups", operation_id = "begin_restore", request_body = Object,
    responses((status = 200, description = "The stream's topic, and the subjects that could not be assigned to it",
        body = Object),
        (status = "default", description = "The restore did not start", body = Problem,
            content_type = "application/problem+json")))]
pub async fn begin(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(request): InBody<RestoreRequest>,
) -> Result<Json<Value>, Problem> {
    let plan = handles.queues.restore().begin(&caller, request).await?;
    Ok(Json(json!(plan)))
}

/// Starts a restore by declaring a queue that does not exist yet
#[utoipa::path(post, path = "/v1/restores/queue", tag = "backups", operation_id = "begin_queue_restore",
    request_body = Object,
    responses((status = 200, description = "The queue's topic, and the limits that apply to the queue", body = Object),
        (status = "default", description = "The restore did not start", body = Problem,
            content_type = "application/problem+json")))]
pub async fn begin_queue(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(request): InBody<QueueRestoreRequest>,
) -> Result<Json<Value>, Problem> {
    let plan = handles.queues.restore().begin_queue(&caller, request).await?;
    Ok(Json(json!(plan)))
}

/// Uploads the next part of a restore: the messages of a queue, the records of a stream, or its ids and consumers
#[utoipa::path(post, path = "/v1/restores/{id}", tag = "backups", operation_id = "continue_restore",
    params(("id" = String, Path, description = "The id of the topic of the stream or queue")), request_body = RestoreStep,
    responses((status = 200, description = "A majority of replicas has stored the part", body = Object),
        (status = "default", description = "The part may not have been stored", body = Problem,
            content_type = "application/problem+json")))]
pub async fn step(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(id): InPath<String>,
    InBody(body): InBody<RestoreStep>,
) -> Result<Json<Value>, Problem> {
    let topic: TopicId = id.parse().map_err(|_| Problem::bad_request(format!("{id} is not a valid topic id")))?;
    let bytes = STANDARD
        .decode(body.step)
        .map_err(|error| Problem::bad_request(format!("'step' is not valid base64: {error}")))?;
    handles.queues.restore().advance(&caller, topic, bytes.into()).await?;
    Ok(Json(json!({})))
}
