//! The archive: its state, its switch, and a point on request.

use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use node_core::access::Caller;
use node_core::archive::{ArchiveStatus, ArchiverError, RoundTicket};
use node_core::rooms::Rooms;
use serde::Deserialize;
use serde::de::IgnoredAny;
use utoipa::ToSchema;

use super::problem::{InBody, Problem};

/// What is left out stays as it was last set, or gets its default.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ArchiveSchedule {
    /// The interval between two points: a minute by default, and at least 10 seconds.
    every_ms: Option<u64>,
    /// How far back the points reach, at least: 7 days by default.
    keep_ms: Option<u64>,
}

impl From<ArchiverError> for Problem {
    fn from(error: ArchiverError) -> Self {
        let detail = error.to_string();
        match error {
            ArchiverError::Access(refusal) => refusal.into(),
            ArchiverError::NotSet(why) => why.into(),
            ArchiverError::OutOfRange { .. } => Self::unprocessable(detail),
            ArchiverError::Node { .. } => Self::unavailable(detail),
            ArchiverError::Off | ArchiverError::NoPlace | ArchiverError::NodesDiffer(_) | ArchiverError::Level(_) => {
                Self::conflict(detail)
            }
        }
    }
}

/// Whether the archive is on, and how old it is
#[utoipa::path(get, path = "/v1/archive", tag = "backups", operation_id = "describe_archive",
    responses((status = 200, description = "The state of the archive", body = ArchiveStatus)))]
pub async fn status(State(rooms): State<Rooms>) -> Json<ArchiveStatus> {
    Json(rooms.archiver.status().await)
}

/// Turns the archive on or changes its schedule, once each running node with a place has tried that place
#[utoipa::path(put, path = "/v1/archive", tag = "backups", operation_id = "turn_archive_on", request_body = ArchiveSchedule,
    responses((status = 200, description = "The archive is on", body = ArchiveStatus),
        (status = "default", description = "Nothing was changed, unless the controller did not answer", body = Problem, content_type = "application/problem+json")))]
pub async fn on(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<ArchiveSchedule>,
) -> Result<Json<ArchiveStatus>, Problem> {
    let every = wanted.every_ms.map(Duration::from_millis);
    let keep = wanted.keep_ms.map(Duration::from_millis);
    rooms.archiver.on(&caller, every, keep).await?;
    Ok(Json(rooms.archiver.status().await))
}

/// Turns the archive off, and leaves what is stored
#[utoipa::path(delete, path = "/v1/archive", tag = "backups", operation_id = "turn_archive_off", request_body = Object,
    responses((status = 200, description = "The archive is off", body = ArchiveStatus),
        (status = "default", description = "Nothing was changed, unless the controller did not answer", body = Problem, content_type = "application/problem+json")))]
pub async fn off(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    _: InBody<IgnoredAny>,
) -> Result<Json<ArchiveStatus>, Problem> {
    rooms.archiver.off(&caller).await?;
    Ok(Json(rooms.archiver.status().await))
}

/// Asks for a point with everything acknowledged before this request, and does not wait for it
#[utoipa::path(post, path = "/v1/archive/points", tag = "backups", operation_id = "request_archive_point", request_body = Object,
    responses((status = 200, description = "The round to wait for in the state of the archive", body = RoundTicket),
        (status = "default", description = "The archive is off, or has no archiver", body = Problem, content_type = "application/problem+json")))]
pub async fn now(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    _: InBody<IgnoredAny>,
) -> Result<Json<RoundTicket>, Problem> {
    Ok(Json(rooms.archiver.now(&caller).await?))
}
