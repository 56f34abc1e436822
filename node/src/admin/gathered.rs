//! Responses with a list that is gathered from several nodes. A JSON array has no room to say that it is incomplete,
//! so a header does.

use axum::Json;
use axum::http::HeaderValue;
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use crate::base::Gathered;

/// The header that says what a list lacks.
pub const INCOMPLETE: &str = "flotilla-incomplete";

impl<T: Serialize> IntoResponse for Gathered<T> {
    fn into_response(self) -> Response {
        let mut response = Json(self.rows).into_response();
        if let Some(lacks) = self.lacks.and_then(|lacks| HeaderValue::try_from(lacks).ok()) {
            response.headers_mut().insert(INCOMPLETE, lacks);
        }
        response
    }
}
