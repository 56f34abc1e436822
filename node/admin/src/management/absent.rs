//! Pages of RabbitMQ for what Flotilla does not have. A list is empty where that is the truth, since monitors and
//! Terraform read such lists unasked. Never pretends that a change was made.

use axum::Json;
use axum::http::{Method, StatusCode, Uri};
use serde_json::{Value, json};

use super::ApiError;

const USERS: &str = "no such page: manage users and permissions individually";
pub const PARAMETERS: &str =
    "runtime parameters are not supported: Flotilla has no shovels, federation or other plugins";
pub const OPERATOR_POLICIES: &str = "operator policies are not supported: set the same keys in a regular policy";

/// Answers every path under `/api` that has no route.
pub async fn page(method: Method, uri: Uri) -> Result<Json<Value>, ApiError> {
    let segments: Vec<&str> = uri.path().split('/').skip(2).collect();
    let (is_list, reason) = match segments.as_slice() {
        ["users" | "permissions" | "topic-permissions", ..] => {
            // Clients take a 404 to DELETE for success, and would believe that a user is locked out.
            let status = if method.is_safe() { StatusCode::NOT_FOUND } else { StatusCode::BAD_REQUEST };
            return Err(ApiError::new(status, USERS));
        }
        ["operator-policies", rest @ ..] => (rest.len() <= 1, OPERATOR_POLICIES),
        ["parameters", rest @ ..] => (rest.len() <= 2, PARAMETERS),
        ["federation-links" | "shovels", rest @ ..] => (rest.len() <= 1, PARAMETERS),
        ["global-parameters" | "extensions", rest @ ..] => (rest.is_empty(), PARAMETERS),
        ["deprecated-features"] | ["deprecated-features", "used"] => (true, "no feature is deprecated"),
        _ => return Err(ApiError::new(StatusCode::NOT_FOUND, format!("Flotilla has no endpoint {}.", uri.path()))),
    };
    match method {
        Method::GET | Method::HEAD if is_list => Ok(Json(json!([]))),
        Method::PUT | Method::POST => Err(ApiError::bad_request(reason)),
        _ => Err(ApiError::new(StatusCode::NOT_FOUND, reason)),
    }
}

pub async fn method(method: Method, uri: Uri) -> ApiError {
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, format!("The endpoint {} does not support {method}.", uri.path()))
}
