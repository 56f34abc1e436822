//! Recovery from a lost majority: `flotilla cluster recover`.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use node_services::recovery::{PlanError, RecoveryError, RecoveryReport, RecoveryRequest};

use super::problem::{InBody, Problem};

impl From<RecoveryError> for Problem {
    fn from(error: RecoveryError) -> Self {
        let status = match &error {
            RecoveryError::Access(rejection) => rejection.status(),
            RecoveryError::NoLostNodes | RecoveryError::OwnNode(_) => StatusCode::UNPROCESSABLE_ENTITY,
            RecoveryError::Plan(PlanError::UnknownNode(_)) => StatusCode::NOT_FOUND,
            RecoveryError::Plan(PlanError::StillHeard { .. }) | RecoveryError::UnconfirmedLoss(_) => {
                StatusCode::CONFLICT
            }
            RecoveryError::Plan(PlanError::NotRegistered(_))
            | RecoveryError::NotSurveyed { .. }
            | RecoveryError::NotFrozen(_)
            | RecoveryError::StepFailed { .. }
            | RecoveryError::NotReconciled
            | RecoveryError::Interrupted(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

/// Removes nodes that are lost for good and repairs every Raft group without a majority, which can lose writes
#[utoipa::path(post, path = "/v1/cluster/recover", tag = "cluster", operation_id = "recover_cluster",
    request_body = RecoveryRequest,
    responses((status = 200, description = "The plan of a dry run, or the result", body = RecoveryReport),
        (status = "default", description = "The recovery did not start, or was interrupted and must be repeated",
            body = Problem, content_type = "application/problem+json")))]
pub async fn recover(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(request): InBody<RecoveryRequest>,
) -> Result<Json<RecoveryReport>, Problem> {
    Ok(Json(handles.recovery.recover(&caller, &request).await?))
}
