//! Policies: listed, set and deleted.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::Refusal;
use super::fields::Fields;
use super::request::{Named, Scope, declared};
use crate::broker::{Broker, PolicyDeclaration};

pub async fn list(State(broker): State<Broker>, scope: Scope) -> Json<Vec<PolicyDeclaration>> {
    Json(within(&broker, &scope))
}

pub async fn one(
    State(broker): State<Broker>,
    scope: Scope,
    Path(named): Path<Named>,
) -> Result<Json<PolicyDeclaration>, Refusal> {
    let found = within(&broker, &scope).into_iter().find(|policy| policy.name == named.name);
    found.map(Json).ok_or_else(Refusal::not_found)
}

pub async fn set(
    State(broker): State<Broker>,
    Path(Named { vhost, name }): Path<Named>,
    body: Bytes,
) -> Result<StatusCode, Refusal> {
    let existed = broker.image().topology.vhost(&vhost).ok_or_else(Refusal::not_found)?.policies.contains_key(&*name);
    broker.set_policy(Fields::of_body(&body)?.policy(vhost, name)?).await?;
    Ok(declared(existed))
}

pub async fn delete(State(broker): State<Broker>, Path(named): Path<Named>) -> Result<StatusCode, Refusal> {
    broker.drop_policy(&named.vhost, &named.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub fn within(broker: &Broker, scope: &Scope) -> Vec<PolicyDeclaration> {
    broker.policy_reports().into_iter().map(|report| report.policy).filter(|policy| scope.has(&policy.vhost)).collect()
}
