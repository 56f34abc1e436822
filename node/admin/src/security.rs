//! The cluster's CA, and the switches that require TLS and logins.

use axum::extract::State;
use axum::{Extension, Json};
use model::NodeId;
use model::controller::security::Authorization;
use node_core::access::Caller;
use node_core::cluster::{SecuritySwitch, SwitchChange};
use node_core::rooms::Rooms;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problem::{InBody, Problem};

/// What the cluster requires of its clients, and what it has for that.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct SecurityReport {
    /// Clients without TLS are refused.
    pub tls_required: bool,
    /// Clients without a user of the cluster are refused.
    pub login_required: bool,
    /// `open`, `watch` or `closed`: whether what no rule allows is served, served and listed, or refused.
    #[schema(value_type = String)]
    pub authorization: Authorization,
    /// While it is closed, the cluster refuses a grant without an ACL on the streams of Redis and NATS. Closing at
    /// storage level 5 sets this.
    #[serde(default)]
    pub strict: bool,
    /// The number of users.
    pub users: usize,
    /// The name of the CA that signs the nodes' certificates; null before `flotilla tls init`.
    pub ca: Option<String>,
    /// The name of the CA that the next rotation switches to; null unless a rotation has begun.
    pub next_ca: Option<String>,
}

/// The outcome of a change of security.
#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Changed {
    /// The nodes that have not confirmed the change. They go by what held before until they have caught up.
    #[schema(value_type = Vec<u32>)]
    pub lagging: Vec<NodeId>,
}

/// Where to put a switch.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Requirement {
    /// False turns the switch off.
    required: bool,
    /// Turns it on although clients would be refused.
    #[serde(default)]
    force: bool,
    /// Only checks whether it could be turned on.
    #[serde(default)]
    dry_run: bool,
}

/// What the cluster requires of its clients
#[utoipa::path(get, path = "/v1/security", tag = "security", operation_id = "describe_security",
    responses((status = 200, description = "The switches and the CA", body = SecurityReport)))]
pub async fn describe(State(rooms): State<Rooms>) -> Json<SecurityReport> {
    let switches = rooms.access.switches();
    let security = rooms.image().security().clone();
    Json(SecurityReport {
        tls_required: switches.tls_required,
        login_required: switches.requires_login(),
        authorization: switches.authorization,
        strict: switches.is_strict,
        users: security.users.len(),
        ca: security.authority.as_ref().map(|ca| ca.name.clone()),
        next_ca: security.next_authority.as_ref().map(|ca| ca.name.clone()),
    })
}

/// The certificate of the cluster's CA, and during a rotation also of the next one
#[utoipa::path(get, path = "/v1/tls/ca", tag = "security", operation_id = "read_ca",
    responses((status = 200, description = "The certificates in PEM", body = String, content_type = "text/plain"),
        (status = "default", description = "The cluster has no CA", body = Problem, content_type = "application/problem+json")))]
pub async fn authority(State(rooms): State<Rooms>) -> Result<String, Problem> {
    let security = rooms.image().security().clone();
    let pem: String = security.authority.iter().chain(&security.next_authority).map(|ca| &*ca.certificate).collect();
    if pem.is_empty() {
        return Err(Problem::not_found("the cluster has no CA: `flotilla tls init` makes one"));
    }
    Ok(pem)
}

/// Makes the cluster's CA, with which each node signs its certificate
#[utoipa::path(post, path = "/v1/tls/init", tag = "security", operation_id = "make_ca",
    responses((status = 200, description = "The cluster has a CA", body = Changed),
        (status = "default", description = "Nothing was changed, unless the controller did not answer", body = Problem, content_type = "application/problem+json")))]
pub async fn init(State(rooms): State<Rooms>, Extension(caller): Extension<Caller>) -> Result<Json<Changed>, Problem> {
    Ok(Json(Changed { lagging: rooms.cluster.make_authority(&caller).await? }))
}

/// Adds a second CA, or switches to it if there is one
#[utoipa::path(post, path = "/v1/tls/rotate", tag = "security", operation_id = "rotate_ca",
    responses((status = 200, description = "The step is made", body = Changed),
        (status = "default", description = "Nothing was changed, unless the controller did not answer", body = Problem, content_type = "application/problem+json")))]
pub async fn rotate(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Changed>, Problem> {
    Ok(Json(Changed { lagging: rooms.cluster.rotate_authority(&caller).await? }))
}

/// Sets whether clients need TLS
#[utoipa::path(post, path = "/v1/tls/require", tag = "security", request_body = Requirement,
    responses((status = 200, description = "The switch is set", body = Changed),
        (status = "default", description = "With 409, `causes` lists who would be refused", body = Problem, content_type = "application/problem+json")))]
pub async fn require_tls(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<Requirement>,
) -> Result<Json<Changed>, Problem> {
    Ok(Json(Changed { lagging: rooms.cluster.set_switch(&caller, SecuritySwitch::Tls, wanted.throw()).await? }))
}

/// Sets whether clients need a login
#[utoipa::path(post, path = "/v1/login/require", tag = "security", request_body = Requirement,
    responses((status = 200, description = "The switch is set", body = Changed),
        (status = "default", description = "With 409, `causes` lists who would be refused", body = Problem, content_type = "application/problem+json")))]
pub async fn require_login(
    State(rooms): State<Rooms>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<Requirement>,
) -> Result<Json<Changed>, Problem> {
    Ok(Json(Changed { lagging: rooms.cluster.set_switch(&caller, SecuritySwitch::Login, wanted.throw()).await? }))
}

impl Requirement {
    fn throw(&self) -> SwitchChange {
        match self {
            Self { dry_run: true, .. } => SwitchChange::Try,
            Self { required: false, .. } => SwitchChange::Off,
            Self { force: true, .. } => SwitchChange::Forced,
            _ => SwitchChange::On,
        }
    }
}
