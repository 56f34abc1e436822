//! Policies: listed, set and deleted.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_queues::PolicyDeclaration;
use node_services::handles::NodeHandles;

use super::ApiError;
use super::fields::Fields;
use super::request::{Named, Scope, declared};

pub async fn list(State(handles): State<NodeHandles>, scope: Scope) -> Json<Vec<PolicyDeclaration>> {
    Json(within(&handles, &scope))
}

pub async fn one(
    State(handles): State<NodeHandles>,
    scope: Scope,
    Path(named): Path<Named>,
) -> Result<Json<PolicyDeclaration>, ApiError> {
    let found = within(&handles, &scope).into_iter().find(|policy| policy.name == named.name);
    found.map(Json).ok_or_else(ApiError::not_found)
}

pub async fn set(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let existed = handles.image().topology.vhost(&vhost).ok_or_else(ApiError::not_found)?.policies.contains_key(&*name);
    handles.queues.topology().set_policy(&caller, Fields::of_body(&body)?.policy(vhost, name)?).await?;
    Ok(declared(existed))
}

pub async fn delete(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(named): Path<Named>,
) -> Result<StatusCode, ApiError> {
    handles.queues.topology().drop_policy(&caller, &named.vhost, &named.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub fn within(handles: &NodeHandles, scope: &Scope) -> Vec<PolicyDeclaration> {
    handles
        .queues
        .topology()
        .policy_reports()
        .into_iter()
        .map(|report| report.policy)
        .filter(|policy| scope.has(&policy.vhost))
        .collect()
}
