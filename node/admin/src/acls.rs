//! Kafka's ACLs, the switch that puts all rules in force, and what the rules refuse.
use std::net::IpAddr;

use axum::extract::State;
use axum::{Extension, Json};
use model::controller::security::{ANY, Acl, Asker, Authorization, Kind, Operation, Resource, SecurityChange};
use model::controller::topology::DEFAULT_VHOST;
use node_core::access::Caller;
use node_core::cluster::{Decision, MissingRight};
use node_core::rooms::Rooms;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::problem::{InBody, InQuery, Problem};
use super::security::Changed;
use crate::gathered::GatheredJson;

/// One of Kafka's ACLs.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AclEntry {
    /// `User:NAME`, or `User:*` for every user.
    pub principal: String,
    /// Such as `read`, `write`, `create`, `delete`, `alter`, `describe`, `describe-configs`, `alter-configs` or `all`.
    #[schema(value_type = String)]
    pub operation: Operation,
    /// `topic`, `group`, `cluster`, or `vhost` for the streams of a virtual host. Kafka's other types are kept too.
    #[schema(value_type = String)]
    pub kind: Kind,
    /// The name of the resource, or `*` for every one. That of the cluster is `kafka-cluster`.
    pub name: String,
    /// The ACL is for every name that begins with `name`.
    #[serde(default)]
    pub prefix: bool,
    /// The client's IP address. The default is `*`, every one.
    #[serde(default = "any")]
    pub host: String,
    /// The ACL refuses, whatever another one allows.
    #[serde(default)]
    pub deny: bool,
}

fn any() -> String {
    ANY.to_owned()
}

/// What becomes of requests that no rule allows.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Mode {
    /// `open` serves them, `watch` serves and lists them, and `closed` refuses them and requires logins.
    #[schema(value_type = String)]
    mode: Authorization,
    /// Closes although clients would be refused.
    #[serde(default)]
    force: bool,
}

/// A right of a user.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Question {
    /// The name of the user.
    user: String,
    /// As in an ACL, or `configure`.
    #[param(value_type = String)]
    operation: Operation,
    /// `topic`, `group`, `cluster`, `vhost`, `queue` or `exchange`.
    #[param(value_type = String)]
    kind: Kind,
    /// The name of the resource. The cluster needs none.
    name: Option<String>,
    /// The virtual host of a queue, of an exchange, or of a stream that is asked for as a topic. The default is `/`.
    vhost: Option<String>,
    /// A routing key of the exchange. With `write`, the logs that it leads to count too.
    key: Option<String>,
    /// The client's IP address. Without one, only the ACLs for every host count.
    #[param(value_type = Option<String>)]
    host: Option<IpAddr>,
}

/// The ACLs
#[utoipa::path(get, path = "/v1/acls", tag = "security", operation_id = "list_acls",
    responses((status = 200, description = "The ACLs, sorted by resource", body = Vec<AclEntry>),
        (status = "default", description = "The caller is no administrator", body = Problem, content_type = "application/problem+json")))]
pub async fn list(State(rooms): State<Rooms>) -> Json<Vec<AclEntry>> {
    Json(rooms.image().security().rules.acls().iter().map(|acl| Acl::clone(acl).into()).collect())
}

/// Adds ACLs; succeeds for those that exist
#[utoipa::path(post, path = "/v1/acls", tag = "security", operation_id = "add_acls", request_body = Vec<AclEntry>,
    responses((status = 200, description = "The ACLs exist", body = Changed),
        (status = "default", description = "The first ACL that is refused; the others are changed all the same", body = Problem, content_type = "application/problem+json")))]
pub async fn add(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    InBody(acls): InBody<Vec<AclEntry>>,
) -> Result<Json<Changed>, Problem> {
    let adding = |acl: Acl| {
        if acl.kind == Kind::Vhost { SecurityChange::AddStreamsAcl(acl) } else { SecurityChange::AddAcl(acl) }
    };
    let changes = acls.into_iter().map(Acl::from).map(adding).collect();
    Ok(Json(Changed { lagging: rooms.cluster.secure_all(&caller, changes).await? }))
}

/// Removes ACLs, and ends what only they allowed
#[utoipa::path(delete, path = "/v1/acls", tag = "security", operation_id = "remove_acls", request_body = Vec<AclEntry>,
    responses((status = 200, description = "The ACLs are removed", body = Changed),
        (status = "default", description = "The first ACL that is refused; the others are changed all the same", body = Problem, content_type = "application/problem+json")))]
pub async fn remove(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    InBody(acls): InBody<Vec<AclEntry>>,
) -> Result<Json<Changed>, Problem> {
    let changes = acls.into_iter().map(|acl| SecurityChange::RemoveAcl(acl.into())).collect();
    Ok(Json(Changed { lagging: rooms.cluster.secure_all(&caller, changes).await? }))
}

/// Sets what becomes of requests that no ACL or grant allows
#[utoipa::path(post, path = "/v1/acls/mode", tag = "security", operation_id = "set_authorization", request_body = Mode,
    responses((status = 200, description = "The mode is set", body = Changed),
        (status = "default", description = "With 409, `causes` lists what closing would refuse", body = Problem, content_type = "application/problem+json")))]
pub async fn set_mode(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<Mode>,
) -> Result<Json<Changed>, Problem> {
    Ok(Json(Changed { lagging: rooms.cluster.set_authorization(&caller, wanted.mode, wanted.force).await? }))
}

/// What clients have asked for and a closed cluster refuses, each with the command that allows it
#[utoipa::path(get, path = "/v1/acls/missing", tag = "security", operation_id = "list_missing_rights",
    responses((status = 200, description = "What is missing since the cluster was last open, sorted by user", body = Vec<MissingRight>,
        headers(("flotilla-incomplete" = String, description = "Present if a node does not answer, and names it"))),
        (status = "default", description = "The caller is no administrator", body = Problem, content_type = "application/problem+json")))]
pub async fn missing(State(rooms): State<Rooms>) -> GatheredJson<MissingRight> {
    GatheredJson(rooms.cluster.missing_rights().await)
}

/// Whether a closed cluster allows a user something, and which rule decides
#[utoipa::path(get, path = "/v1/acls/check", tag = "security", operation_id = "check_right", params(Question),
    responses((status = 200, description = "The decision", body = Decision),
        (status = "default", description = "The caller is no administrator", body = Problem, content_type = "application/problem+json")))]
pub async fn check(State(rooms): State<Rooms>, InQuery(asked): InQuery<Question>) -> Json<Decision> {
    let resource = Resource::named(
        asked.kind,
        asked.name.as_deref().unwrap_or_default(),
        asked.vhost.as_deref().unwrap_or(DEFAULT_VHOST),
        asked.key.as_deref(),
    );
    Json(rooms.cluster.decide(Asker { user: &asked.user, address: asked.host }, asked.operation, resource))
}

impl From<AclEntry> for Acl {
    fn from(AclEntry { principal, operation, kind, name, prefix, host, deny }: AclEntry) -> Self {
        Self { kind, is_prefix: prefix, name, principal, host, operation, is_deny: deny }
    }
}

impl From<Acl> for AclEntry {
    fn from(Acl { kind, is_prefix, name, principal, host, operation, is_deny }: Acl) -> Self {
        Self { principal, operation, kind, name, prefix: is_prefix, host, deny: is_deny }
    }
}
