//! What the pages of `/api` have in common in their paths, queries and bodies.

use std::collections::BTreeSet;

use axum::extract::{FromRequestParts, Path, Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use axum::{Extension, Json};
use model::controller::security::{Operation, Resource};
use node_base::config::text;
use node_cluster::access::{self, Caller, Describe};
use node_services::handles::NodeHandles;
use serde::de::{DeserializeOwned, Error, Unexpected};
use serde::{Deserialize, Deserializer};

use super::ApiError;
use crate::json;

/// The path of a queue, an exchange or a policy.
#[derive(Deserialize)]
pub struct Named {
    pub vhost: String,
    pub name: String,
}

/// The virtual host that the path names, or all that the caller may see. An unknown one is answered with 404.
pub struct Scope {
    pub vhost: Option<String>,
    visible: BTreeSet<String>,
}

#[derive(Deserialize)]
pub struct InVhost {
    vhost: Option<String>,
}

impl Scope {
    pub fn has(&self, vhost: &str) -> bool {
        self.vhost.as_ref().is_none_or(|only| only == vhost) && self.visible.contains(vhost)
    }
}

impl FromRequestParts<NodeHandles> for Scope {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, handles: &NodeHandles) -> Result<Self, ApiError> {
        let path = Path::<InVhost>::from_request_parts(parts, handles).await;
        let Path(InVhost { vhost }) = path.map_err(|rejection| ApiError::bad_request(rejection.body_text()))?;
        let caller = parts.extensions.get::<Caller>().ok_or(access::AccessError::Unsure)?;
        let named = match &vhost {
            Some(vhost) if !handles.queues.topology().has_vhost(vhost) => return Err(ApiError::not_found()),
            Some(vhost) => vec![vhost.clone()],
            None => handles.queues.topology().vhosts(),
        };
        let is_visible = |vhost: &String| handles.access.may(caller, Operation::Describe, &Resource::vhost(vhost));
        Ok(Self { vhost, visible: named.into_iter().filter(is_visible).collect() })
    }
}

/// Stands before every page: a path leads only into a virtual host that the caller may see, whether it exists or not.
pub async fn within_vhost(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(InVhost { vhost }): Path<InVhost>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if let Some(vhost) = &vhost {
        handles.access.authorize(&caller, Describe, Resource::vhost(vhost))?;
    }
    Ok(next.run(request).await)
}

/// The conditions of a deletion.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Conditions {
    #[serde(deserialize_with = "switch", alias = "if_unused")]
    pub if_unused: bool,
    #[serde(deserialize_with = "switch", alias = "if_empty")]
    pub if_empty: bool,
}

/// A switch in a query; its name alone turns it on.
/// An unknown word is rejected, since a safeguard must not be off by a typing error.
pub fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    match String::deserialize(from)?.to_ascii_lowercase().as_str() {
        "" | "true" | "1" | "yes" => Ok(true),
        "false" | "0" | "no" => Ok(false),
        other => Err(D::Error::invalid_value(Unexpected::Str(other), &"true or false")),
    }
}

/// Reads a body as JSON whatever its content type is, as RabbitMQ does.
pub fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    read_within(body, json::REQUEST_BYTES_MAX)
}

/// Like [`read`], for a body whose parsed values may take `bytes_max`.
pub fn read_within<T: DeserializeOwned>(body: &[u8], bytes_max: usize) -> Result<T, ApiError> {
    let text = text::decode(body).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let checked = json::check(text.as_bytes(), bytes_max);
    checked.map_err(|error| ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()))?;

    let read = Json::from_bytes(text.as_bytes());
    read.map(|Json(read)| read).map_err(|rejection| ApiError::bad_request(rejection.body_text()))
}

/// The status of a successful PUT.
pub fn declared(existed: bool) -> StatusCode {
    if existed { StatusCode::NO_CONTENT } else { StatusCode::CREATED }
}
