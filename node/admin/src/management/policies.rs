//! Policies: listed, set and deleted.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_queues::PolicyDeclaration;
use node_services::rooms::Rooms;

use super::ApiError;
use super::fields::Fields;
use super::request::{Named, Scope, declared};

pub async fn list(State(rooms): State<Rooms>, scope: Scope) -> Json<Vec<PolicyDeclaration>> {
    Json(within(&rooms, &scope))
}

pub async fn one(
    State(rooms): State<Rooms>,
    scope: Scope,
    Path(named): Path<Named>,
) -> Result<Json<PolicyDeclaration>, ApiError> {
    let found = within(&rooms, &scope).into_iter().find(|policy| policy.name == named.name);
    found.map(Json).ok_or_else(ApiError::not_found)
}

pub async fn set(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let existed = rooms.image().topology.vhost(&vhost).ok_or_else(ApiError::not_found)?.policies.contains_key(&*name);
    rooms.queues.topology().set_policy(&caller, Fields::of_body(&body)?.policy(vhost, name)?).await?;
    Ok(declared(existed))
}

pub async fn delete(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    Path(named): Path<Named>,
) -> Result<StatusCode, ApiError> {
    rooms.queues.topology().drop_policy(&caller, &named.vhost, &named.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub fn within(rooms: &Rooms, scope: &Scope) -> Vec<PolicyDeclaration> {
    rooms
        .queues
        .topology()
        .policy_reports()
        .into_iter()
        .map(|report| report.policy)
        .filter(|policy| scope.has(&policy.vhost))
        .collect()
}
