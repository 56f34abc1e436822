//! Kafka's transactions: lists and aborts them, and shows where they hold readers up.

use axum::extract::State;
use axum::{Extension, Json};
use node_cluster::access::Caller;
use node_groups::{NotAborted, TransactionFilter, TransactionReport};
use node_services::handles::NodeHandles;
use node_services::monitor::HeldPartition;
use serde::Deserialize;
use utoipa::IntoParams;

use super::gathered::GatheredJson;
use super::nodes::Trial;
use super::problem::{InBody, InPath, InQuery, Problem};
use super::topics;

/// Which transactions to list.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichTransactions {
    /// List every transactional id. By default, only ids with an open, committing or aborting transaction are listed.
    all: Option<bool>,
}

/// Lists the transactions that are open, committing or aborting
#[utoipa::path(get, path = "/v1/transactions", tag = "transactions", params(WhichTransactions),
    responses((status = 200, description = "The transactions of the coordinators that respond, sorted by id",
        body = Vec<TransactionReport>,
        headers(("flotilla-incomplete" = String,
            description = "Present if transactions may be missing; contains the reason")))))]
pub async fn list_transactions(
    State(handles): State<NodeHandles>,
    InQuery(which): InQuery<WhichTransactions>,
) -> GatheredJson<TransactionReport> {
    let filter = if which.all == Some(true) { TransactionFilter::All } else { TransactionFilter::Unfinished };
    GatheredJson(handles.groups.transactions(filter).await)
}

/// Returns a transactional id and its latest transaction
#[utoipa::path(get, path = "/v1/transactions/{id}", tag = "transactions", params(("id" = String, Path, description = "The transactional id")),
    responses((status = 200, description = "The id as its coordinator sees it", body = TransactionReport),
        (status = "default", description = "There is no such id, or its coordinator does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn describe_transaction(
    State(handles): State<NodeHandles>,
    InPath(id): InPath<String>,
) -> Result<Json<TransactionReport>, Problem> {
    let found = handles.groups.transaction(&id).await?;
    found.map(Json).ok_or_else(|| Problem::not_found(format!("there is no transactional id \"{id}\"")))
}

/// Aborts the open transaction of an id, and fences its producer
#[utoipa::path(post, path = "/v1/transactions/{id}/abort", tag = "transactions", params(("id" = String, Path, description = "The transactional id")),
    request_body = Trial,
    responses((status = 200, description = "The transaction as it was before the abort or the dry run", body = TransactionReport),
        (status = "default",
            description = "There is no such id, no transaction is open, or the coordinator does not respond",
            body = Problem, content_type = "application/problem+json")))]
pub async fn abort_transaction(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(id): InPath<String>,
    InBody(trial): InBody<Trial>,
) -> Result<Json<TransactionReport>, Problem> {
    Ok(Json(handles.groups.abort_transaction(&caller, &id, trial.dry_run).await?))
}

/// Lists the partitions of a topic in which an open transaction blocks consumers of committed records
#[utoipa::path(get, path = "/v1/topics/{topic}/transactions", tag = "transactions", params(("topic" = String, Path, description = "The topic's name")),
    responses((status = 200, description = "The partitions, the one with the oldest transaction first", body = Vec<HeldPartition>,
        headers(("flotilla-incomplete" = String,
            description = "Present if partitions may be missing; contains the reason"))),
        (status = "default", description = "The topic does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn held_partitions(
    State(handles): State<NodeHandles>,
    InPath(topic): InPath<String>,
) -> Result<GatheredJson<HeldPartition>, Problem> {
    let topic = topics::find(&handles, &topic)?;
    Ok(GatheredJson(handles.monitor.held_partitions(Some(&topic)).await))
}

impl From<NotAborted> for Problem {
    fn from(error: NotAborted) -> Self {
        let detail = error.to_string();
        match error {
            NotAborted::Forbidden(forbidden) => forbidden.into(),
            NotAborted::UnknownId => Self::not_found(detail),
            NotAborted::NotOpen | NotAborted::Committed | NotAborted::OtherEpoch => Self::conflict(detail),
            NotAborted::NotLeader | NotAborted::Coordinator(_) => Self::unavailable(detail),
        }
    }
}
