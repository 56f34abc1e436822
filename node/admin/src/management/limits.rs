//! The limits of users and virtual hosts, in a request and in a definitions document: the part of the table of quotas
//! that RabbitMQ knows. Never shows or changes a rate, or a default.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use model::controller::TopologyError;
use model::controller::quotas::{QUOTA_UNIT, QuotaChange, QuotaEntity, QuotaKey, QuotaName, Quotas};
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiError;
use super::fields::invalid;
use super::request::{self, Scope};

/// The component of the parameter in which definitions hold the limits of a virtual host.
pub const COMPONENT: &str = "vhost-limits";

type Limits = BTreeMap<&'static str, u64>;

/// The path of one limit, which has either a user or a virtual host.
#[derive(Deserialize)]
pub struct LimitPath {
    user: Option<String>,
    vhost: Option<String>,
    key: String,
}

#[derive(Deserialize)]
struct Body {
    value: i64,
}

pub fn of(quotas: &Quotas, entity: &QuotaEntity) -> Limits {
    let keys = QuotaKey::ALL.into_iter().filter(|key| key.is_limit());
    keys.filter_map(|key| Some((key.name(), quotas.get(entity, key)? / QUOTA_UNIT))).collect()
}

/// The rows of the virtual hosts that have limits.
pub fn within(handles: &NodeHandles, scope: &Scope) -> Vec<Value> {
    let image = handles.image();
    let row = |entity: &QuotaEntity| {
        let vhost = entity.vhost.as_ref().filter(|vhost| scope.has(vhost))?;
        Some(json!({ "vhost": vhost, "value": of(image.quotas(), entity) }))
    };
    image.quotas().iter().filter_map(|(entity, _)| row(entity)).collect()
}

pub async fn of_vhosts(State(handles): State<NodeHandles>, scope: Scope) -> Json<Vec<Value>> {
    Json(within(&handles, &scope))
}

pub async fn of_users(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    only: Option<Path<String>>,
) -> Result<Json<Vec<Value>>, ApiError> {
    let quotas = handles.cluster.settings().quotas(&caller)?;
    let only = only.map(|Path(user)| user);
    if only.as_ref().is_some_and(|user| !is_known(&handles, user)) {
        return Err(ApiError::not_found());
    }
    let row = |entity: &QuotaEntity| {
        let Some(QuotaName::Named(user)) = &entity.user else { return None };
        let limits = of(&quotas, entity);
        let is_wanted = !limits.is_empty() && only.as_ref().is_none_or(|only| only == user);
        is_wanted.then(|| json!({ "user": user, "value": limits }))
    };
    Ok(Json(quotas.iter().filter_map(|(entity, _)| row(entity)).collect()))
}

pub async fn set(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(path): Path<LimitPath>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let Body { value } = request::read(&body)?;
    path.change(&handles, &caller, Some(value), StatusCode::BAD_REQUEST).await
}

pub async fn delete(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(path): Path<LimitPath>,
) -> Result<StatusCode, ApiError> {
    path.change(&handles, &caller, None, StatusCode::NOT_FOUND).await
}

impl LimitPath {
    async fn change(
        self,
        handles: &NodeHandles,
        caller: &Caller,
        value: Option<i64>,
        for_unknown_user: StatusCode,
    ) -> Result<StatusCode, ApiError> {
        if let Some(user) = self.user.as_ref().filter(|user| !is_known(handles, user)) {
            return Err(ApiError::new(for_unknown_user, format!("there is no user '{user}'")));
        }
        let entity = QuotaEntity { user: self.user.map(QuotaName::Named), vhost: self.vhost, ..QuotaEntity::default() };
        handles.cluster.settings().change_quota(caller, checked(entity, &BTreeMap::from([(self.key, value)]))?).await?;
        Ok(StatusCode::NO_CONTENT)
    }
}

/// A name with limits counts, since quotas may be set ahead of their user.
fn is_known(handles: &NodeHandles, user: &str) -> bool {
    handles.access.principal(user).is_some()
        || handles.config().listeners.amqp.users.has(user)
        || !of(handles.image().quotas(), &QuotaEntity::of_user(user)).is_empty()
}

/// Whether a table of limits is missing or empty.
pub fn are_none(table: &Value) -> bool {
    [Value::Null, json!([]), json!({})].contains(table)
}

/// Reads a table such as `{"max-queues": 9}`.
pub fn read(entity: QuotaEntity, table: Value) -> Result<QuotaChange, TopologyError> {
    let values = serde_json::from_value(table).map_err(|why| invalid(format!("limits must be integers: {why}")))?;
    checked(entity, &values)
}

fn checked(entity: QuotaEntity, values: &BTreeMap<String, Option<i64>>) -> Result<QuotaChange, TopologyError> {
    if let Some(key) = values.keys().find(|key| !QuotaKey::named(key).is_some_and(QuotaKey::is_limit)) {
        let other = if entity.vhost.is_some() { QuotaKey::MaxQueues } else { QuotaKey::MaxChannels };
        return Err(invalid(format!("unknown limit '{key:.80}': use max-connections or {}", other.name())));
    }
    let values = values.iter().map(|(key, value)| (key.as_str(), value.map(|value| value as f64)));
    QuotaChange::new(entity, values).map_err(|error| invalid(error.message))
}
