//! Virtual hosts, policies, exchanges, queues and bindings.

use axum::extract::State;
use axum::{Extension, Json};
use model::controller::topology::DEFAULT_VHOST;
use model::exchange::Binding;
use node_cluster::access::Caller;
use node_queues::{
    BindingReport, ExchangeDeclaration, ExchangeReport, PolicyDeclaration, PolicyReport, QueueDeclaration, QueueReport,
    VhostReport,
};
use node_services::handles::NodeHandles;
use node_services::rule_check::Rule;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::operations::Nothing;
use super::problem::{InBody, InPath, InQuery, Problem};
use super::warnings::{ExchangeDeclared, QueueDeclared, RuleWarnings};

/// The options of a deletion.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Deletion {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
    /// Delete an exchange only if it is not the source of any binding.
    if_unused: bool,
}

/// Narrows a list to one queue.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct OneQueue {
    /// Limit the list to the queue with this name.
    queue: Option<String>,
    /// The virtual host of that queue. The default is `/`.
    vhost: Option<String>,
}

/// A virtual host to create.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewVhost {
    /// The name of the virtual host.
    name: String,
}

impl Deletion {
    fn vhost(&self) -> &str {
        self.vhost.as_deref().unwrap_or(DEFAULT_VHOST)
    }
}

/// Lists the queues
#[utoipa::path(get, path = "/v1/queues", tag = "queues", params(OneQueue), responses((status = 200, description = "The queues, sorted by name", body = Vec<QueueReport>)))]
pub async fn queues(State(handles): State<NodeHandles>, InQuery(only): InQuery<OneQueue>) -> Json<Vec<QueueReport>> {
    let Some(name) = only.queue else { return Json(handles.queues.reports().queues().await) };
    match handles.queues.topology().queue(only.vhost.as_deref().unwrap_or(DEFAULT_VHOST), &name) {
        Some(queue) => Json(vec![handles.queues.reports().queue(&queue).await]),
        None => Json(Vec::new()),
    }
}

/// Declares a queue; succeeds if an equivalent one exists
#[utoipa::path(post, path = "/v1/queues", tag = "queues", request_body = QueueDeclaration,
    responses((status = 200, description = "The queue exists", body = QueueDeclared),
        (status = "default", description = "The declaration is rejected, or the queue exists with other arguments",
            body = Problem, content_type = "application/problem+json")))]
pub async fn declare_queue(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<QueueDeclaration>,
) -> Result<Json<QueueDeclared>, Problem> {
    let spec = wanted.spec()?;
    let queue = handles.queues.reports().declare_wanted_queue(&caller, wanted).await?;
    let warnings = handles.rule_warnings(&caller, Rule::Queue { vhost: &queue.vhost, name: &queue.name, spec: &spec });
    Ok(Json(QueueDeclared { queue, warnings }))
}

/// Deletes a queue with its messages and bindings
#[utoipa::path(delete, path = "/v1/queues/{queue}", tag = "queues", params(("queue" = String, Path, description = "The queue's name")),
    request_body = Deletion,
    responses((status = 200, description = "The queue is deleted", body = Nothing),
        (status = "default", description = "The queue does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn delete_queue(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(queue): InPath<String>,
    InBody(deletion): InBody<Deletion>,
) -> Result<Json<Nothing>, Problem> {
    handles.queues.topology().delete_queue(&caller, deletion.vhost(), &queue).await?;
    Ok(Json(Nothing {}))
}

/// Lists the virtual hosts
#[utoipa::path(get, path = "/v1/vhosts", tag = "queues", responses((status = 200, description = "The virtual hosts, sorted by name", body = Vec<VhostReport>)))]
pub async fn vhosts(State(handles): State<NodeHandles>) -> Json<Vec<VhostReport>> {
    Json(handles.queues.reports().vhosts())
}

/// Creates a virtual host; succeeds if it exists
#[utoipa::path(post, path = "/v1/vhosts", tag = "queues", request_body = NewVhost,
    responses((status = 200, description = "The virtual host exists", body = Nothing),
        (status = "default", description = "The virtual host is rejected", body = Problem,
            content_type = "application/problem+json")))]
pub async fn add_vhost(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<NewVhost>,
) -> Result<Json<Nothing>, Problem> {
    handles.queues.topology().add_vhost(&caller, &wanted.name).await?;
    Ok(Json(Nothing {}))
}

/// Deletes a virtual host with its queues, their messages, and its exchanges
#[utoipa::path(delete, path = "/v1/vhosts/{vhost}", tag = "queues", params(("vhost" = String, Path, description = "The virtual host's name")),
    responses((status = 200, description = "The virtual host is deleted", body = Nothing),
        (status = "default", description = "The virtual host does not exist, or is the default one", body = Problem, content_type = "application/problem+json")))]
pub async fn delete_vhost(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(vhost): InPath<String>,
) -> Result<Json<Nothing>, Problem> {
    handles.queues.topology().drop_vhost(&caller, &vhost).await?;
    Ok(Json(Nothing {}))
}

/// Lists the policies
#[utoipa::path(get, path = "/v1/policies", tag = "queues", responses((status = 200, description = "The policies, sorted by virtual host and name", body = Vec<PolicyReport>)))]
pub async fn policies(State(handles): State<NodeHandles>) -> Json<Vec<PolicyReport>> {
    Json(handles.queues.topology().policy_reports())
}

/// Creates or replaces a policy
#[utoipa::path(post, path = "/v1/policies", tag = "queues", request_body = PolicyDeclaration,
    responses((status = 200, description = "The policy is set", body = RuleWarnings),
        (status = "default", description = "The policy is rejected", body = Problem,
            content_type = "application/problem+json")))]
pub async fn set_policy(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<PolicyDeclaration>,
) -> Result<Json<RuleWarnings>, Problem> {
    let policy = wanted.policy()?;
    handles.queues.topology().set_policy(&caller, wanted.clone()).await?;
    let rule = Rule::Policy { vhost: &wanted.vhost, name: &wanted.name, policy: &policy };
    Ok(Json(RuleWarnings { warnings: handles.rule_warnings(&caller, rule) }))
}

/// Deletes a policy
#[utoipa::path(delete, path = "/v1/policies/{policy}", tag = "queues", params(("policy" = String, Path, description = "The policy's name")),
    request_body = Deletion,
    responses((status = 200, description = "The policy is deleted", body = Nothing),
        (status = "default", description = "The policy does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn delete_policy(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(policy): InPath<String>,
    InBody(deletion): InBody<Deletion>,
) -> Result<Json<Nothing>, Problem> {
    handles.queues.topology().drop_policy(&caller, deletion.vhost(), &policy).await?;
    Ok(Json(Nothing {}))
}

/// Lists the exchanges
#[utoipa::path(get, path = "/v1/exchanges", tag = "queues", responses((status = 200, description = "The exchanges, sorted by name", body = Vec<ExchangeReport>)))]
pub async fn exchanges(State(handles): State<NodeHandles>) -> Json<Vec<ExchangeReport>> {
    Json(handles.queues.reports().exchanges())
}

/// Declares an exchange; succeeds if an equivalent one exists
#[utoipa::path(post, path = "/v1/exchanges", tag = "queues", request_body = ExchangeDeclaration,
    responses((status = 200, description = "The exchange exists", body = ExchangeDeclared),
        (status = "default", description = "The declaration is rejected, or the exchange exists with other arguments",
            body = Problem, content_type = "application/problem+json")))]
pub async fn declare_exchange(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<ExchangeDeclaration>,
) -> Result<Json<ExchangeDeclared>, Problem> {
    let spec = wanted.spec()?;
    let exchange = handles.queues.reports().declare_wanted_exchange(&caller, wanted).await?;
    let rule = Rule::Exchange { vhost: &exchange.vhost, name: &exchange.name, spec: &spec };
    let warnings = handles.rule_warnings(&caller, rule);
    Ok(Json(ExchangeDeclared { exchange, warnings }))
}

/// Deletes an exchange with its bindings
#[utoipa::path(delete, path = "/v1/exchanges/{exchange}", tag = "queues", params(("exchange" = String, Path, description = "The exchange's name")),
    request_body = Deletion,
    responses((status = 200, description = "The exchange is deleted", body = Nothing),
        (status = "default", description = "The exchange does not exist, or is in use", body = Problem, content_type = "application/problem+json")))]
pub async fn delete_exchange(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(exchange): InPath<String>,
    InBody(deletion): InBody<Deletion>,
) -> Result<Json<Nothing>, Problem> {
    handles.queues.topology().delete_exchange(&caller, deletion.vhost(), &exchange, deletion.if_unused).await?;
    Ok(Json(Nothing {}))
}

/// Lists the bindings
#[utoipa::path(get, path = "/v1/bindings", tag = "queues", params(OneQueue), responses((status = 200, description = "The bindings, sorted by exchange and key", body = Vec<BindingReport>)))]
pub async fn bindings(
    State(handles): State<NodeHandles>,
    InQuery(only): InQuery<OneQueue>,
) -> Json<Vec<BindingReport>> {
    Json(match only.queue {
        Some(name) => handles.queues.reports().bindings_of(only.vhost.as_deref().unwrap_or(DEFAULT_VHOST), name),
        None => handles.queues.reports().bindings(),
    })
}

/// Binds a queue or an exchange to an exchange
#[utoipa::path(post, path = "/v1/bindings", tag = "queues", request_body = BindingReport,
    responses((status = 200, description = "The binding exists", body = RuleWarnings),
        (status = "default", description = "The source or the destination does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn bind(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<BindingReport>,
) -> Result<Json<RuleWarnings>, Problem> {
    let vhost = wanted.vhost.clone();
    let binding = Binding::from(wanted);
    handles.queues.topology().bind(&caller, &vhost, binding.clone()).await?;
    let rule = Rule::Binding { vhost: &vhost, binding: &binding };
    Ok(Json(RuleWarnings { warnings: handles.rule_warnings(&caller, rule) }))
}

/// Removes a binding; succeeds if it does not exist
#[utoipa::path(delete, path = "/v1/bindings", tag = "queues", request_body = BindingReport,
    responses((status = 200, description = "The binding is removed, or did not exist", body = Nothing),
        (status = "default", description = "The request is rejected", body = Problem,
            content_type = "application/problem+json")))]
pub async fn unbind(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<BindingReport>,
) -> Result<Json<Nothing>, Problem> {
    let vhost = wanted.vhost.clone();
    handles.queues.topology().unbind(&caller, &vhost, wanted.into()).await?;
    Ok(Json(Nothing {}))
}
