//! Errors as RabbitMQ's tools read them. Invariant: every error under `/api` but a failed health check is JSON with
//! `error` and `reason`.

use axum::Json;
use axum::body::to_bytes;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use model::controller::{self, Code, TopologyError};
use node_cluster::{MetadataChangeError, SecurityError, access};
use node_queues::TopologyFailure;
use serde_json::json;

/// Bytes of a rejection's text that are repeated.
const REJECTION_BYTES_MAX: usize = 4 << 10;

/// Why a request fails.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    reason: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self { status, reason: reason.into() }
    }

    pub(super) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not Found")
    }

    pub(super) fn unavailable(reason: String) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    pub fn forbidden(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, reason)
    }

    pub(super) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let error = match self.status {
            StatusCode::NOT_FOUND => "Object Not Found",
            StatusCode::UNAUTHORIZED => "not_authorized",
            StatusCode::FORBIDDEN => "forbidden",
            StatusCode::METHOD_NOT_ALLOWED => "method_not_allowed",
            StatusCode::SERVICE_UNAVAILABLE => "unavailable",
            _ => "bad_request",
        };
        (self.status, Json(json!({ "error": error, "reason": self.reason }))).into_response()
    }
}

impl From<TopologyError> for ApiError {
    fn from(error: TopologyError) -> Self {
        match error {
            TopologyError::NotFound { .. } => Self::new(StatusCode::NOT_FOUND, error.to_string()),
            _ => Self::bad_request(error.to_string()),
        }
    }
}

impl From<access::AccessError> for ApiError {
    fn from(rejection: access::AccessError) -> Self {
        match rejection {
            access::AccessError::LoginRequired | access::AccessError::WrongLogin => {
                Self::new(rejection.status(), "Login failed")
            }
            access::AccessError::Role(_) => Self::new(StatusCode::UNAUTHORIZED, rejection.to_string()),
            _ => Self::new(rejection.status(), rejection.to_string()),
        }
    }
}

impl From<access::Forbidden> for ApiError {
    fn from(forbidden: access::Forbidden) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, forbidden.to_string())
    }
}

impl From<controller::Error> for ApiError {
    fn from(refused: controller::Error) -> Self {
        if refused.code == Code::ResourceNotFound { Self::not_found() } else { Self::bad_request(refused.message) }
    }
}

impl From<SecurityError> for ApiError {
    fn from(why: SecurityError) -> Self {
        match why {
            SecurityError::Access(rejection) => rejection.into(),
            SecurityError::Refused(refused) => refused.into(),
            other => Self::unavailable(other.to_string()),
        }
    }
}

impl From<MetadataChangeError> for ApiError {
    fn from(why: MetadataChangeError) -> Self {
        match why {
            MetadataChangeError::Refused(refused) => refused.into(),
            MetadataChangeError::Forbidden(forbidden) => forbidden.into(),
            MetadataChangeError::Controller(_) => Self::unavailable(why.to_string()),
        }
    }
}

impl From<TopologyFailure> for ApiError {
    fn from(failure: TopologyFailure) -> Self {
        match failure {
            TopologyFailure::Refused(error) => error.into(),
            TopologyFailure::Forbidden(forbidden) => forbidden.into(),
            TopologyFailure::Unavailable(why) => Self::unavailable(why),
        }
    }
}

/// Turns the plain text with which axum rejects a path, a query or a body into a [`ApiError`].
pub async fn from_rejection(response: Response) -> Response {
    let status = response.status();
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if is_json || !status.is_client_error() {
        return response;
    }
    if status == StatusCode::PAYLOAD_TOO_LARGE {
        let reason = format!(
            "The request body is larger than {} MiB: split it into several requests.",
            super::BODY_BYTES_MAX >> 20
        );
        return ApiError::new(status, reason).into_response();
    }
    let text = to_bytes(response.into_body(), REJECTION_BYTES_MAX).await.unwrap_or_default();
    ApiError::new(status, String::from_utf8_lossy(&text)).into_response()
}
