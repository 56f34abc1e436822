//! Peek, purge, trim, redrive and seek.

use std::num::NonZeroU32;
use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use model::controller::topology::{DEFAULT_VHOST, Queue};
use node_cluster::access::{Action, Caller, Permit, Read, Write};
use node_queues::{
    ConsumeError, EntryPage, EntryQuery, MessageReport, NotSought, NotTrimmed, QueueChange, Redriven, SeekTo, Trimmed,
};
use node_services::handles::NodeHandles;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::problem::{InBody, InPath, InQuery, Problem};

pub const PEEK_DEFAULT: usize = 10;
pub const REDRIVE_DEFAULT: u64 = 1_000;

/// Which messages to look at.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichMessages {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
    /// The first offset to show. The default is the start of the queue.
    from: i64,
    /// The number of messages, at most 1,000. The default is 10.
    limit: Option<usize>,
    /// Whether to include the bodies.
    body: bool,
}

/// Which entries to look at.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichEntries {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
    /// The offset at which the page starts. Use `next` from the previous page.
    from: Option<i64>,
    /// The number of entries, from 1 to 1,000. The default is 10.
    limit: Option<usize>,
    /// Whether the pages go from newer to older entries.
    newest_first: bool,
    /// A subject, or a key of a bucket. `*` and `>` are wildcards. If omitted for a bucket, the latest revision of each
    /// key is returned.
    filter: Option<String>,
}

/// The options of a purge.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Purge {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
}

/// The options of a trim.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Trim {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
    /// Trim even if the queue has the type `stream`, its topic existed before the queue, or groups may be reading its
    /// topic.
    force: bool,
}

/// The position from which the queue delivers next.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Seek {
    /// The virtual host. The default is `/`.
    #[serde(default)]
    vhost: Option<String>,
    /// The position from which the queue delivers next.
    to: SeekTo,
}

/// The options of a redrive.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Redrive {
    /// The virtual host of both queues. The default is `/`.
    vhost: Option<String>,
    /// The target queue. By default, each message returns to the queue that dead-lettered it.
    to: Option<String>,
    /// The maximum number of messages to move. The default is 1,000.
    limit: Option<u64>,
    /// The maximum number of messages to move per second. The default is no limit.
    #[schema(value_type = Option<u32>, minimum = 1)]
    rate: Option<NonZeroU32>,
}

fn find_for<A: Action>(
    handles: &NodeHandles,
    caller: &Caller,
    action: A,
    vhost: Option<&str>,
    name: &str,
) -> Result<Permit<A, Arc<Queue>>, Problem> {
    handles
        .queues
        .topology()
        .queue_for(caller, action, vhost.unwrap_or(DEFAULT_VHOST), name)?
        .ok_or_else(|| no_queue(name))
}

/// For its name and its figures, which the role alone shows.
pub fn find(handles: &NodeHandles, vhost: Option<&str>, name: &str) -> Result<Arc<Queue>, Problem> {
    handles.queues.topology().queue(vhost.unwrap_or(DEFAULT_VHOST), name).ok_or_else(|| no_queue(name))
}

fn no_queue(name: &str) -> Problem {
    Problem::not_found(format!("there is no queue {name}"))
}

/// Shows the messages of a queue without consuming them
#[utoipa::path(get, path = "/v1/queues/{queue}/messages", tag = "queues", params(("queue" = String, Path, description = "The queue's name"), WhichMessages),
    responses((status = 200, description = "The messages, in log order", body = Vec<MessageReport>),
        (status = "default", description = "The queue does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn peek(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(queue): InPath<String>,
    InQuery(which): InQuery<WhichMessages>,
) -> Result<Json<Vec<MessageReport>>, Problem> {
    let queue = find_for(&handles, &caller, Read, which.vhost.as_deref(), &queue)?;
    Ok(Json(
        handles.queues.inspection().peek(&queue, which.from, which.limit.unwrap_or(PEEK_DEFAULT), which.body).await?,
    ))
}

/// Lists the entries of a Redis stream, a JetStream stream or a bucket, as Redis or NATS clients see them
#[utoipa::path(get, path = "/v1/queues/{queue}/entries", tag = "queues", params(("queue" = String, Path, description = "The stream's name"), WhichEntries),
    responses((status = 200, description = "One page of entries", body = EntryPage),
        (status = "default",
            description = "The stream does not exist, is of another kind, or its leader does not respond",
            body = Problem, content_type = "application/problem+json")))]
pub async fn entries(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(name): InPath<String>,
    InQuery(which): InQuery<WhichEntries>,
) -> Result<Json<EntryPage>, Problem> {
    let queue = find(&handles, which.vhost.as_deref(), &name)?;
    let stream = handles.queues.inspection().authorize_stream(&caller, &queue)?;
    let query = EntryQuery {
        from: which.from,
        newest_first: which.newest_first,
        limit: which.limit.unwrap_or(PEEK_DEFAULT),
        filter: which.filter.as_deref(),
    };
    Ok(Json(handles.queues.inspection().entries(&stream, query).await?))
}

/// Purges all messages from a queue, except those that are delivered and not yet acknowledged
#[utoipa::path(post, path = "/v1/queues/{queue}/purge", tag = "queues", params(("queue" = String, Path, description = "The queue's name")),
    request_body = Purge,
    responses((status = 200, description = "The messages are dropped", body = QueueChange),
        (status = "default", description = "The queue does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn purge(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(queue): InPath<String>,
    InBody(purge): InBody<Purge>,
) -> Result<Json<QueueChange>, Problem> {
    let queue = find_for(&handles, &caller, Read, purge.vhost.as_deref(), &queue)?;
    Ok(Json(handles.queues.purge_and_report(&queue).await?))
}

/// Frees disk space by deleting a queue's settled messages, which a seek can then no longer replay
#[utoipa::path(post, path = "/v1/queues/{queue}/trim", tag = "queues", params(("queue" = String, Path, description = "The queue's name")),
    request_body = Trim,
    responses((status = 200, description = "The settled messages are deleted", body = Trimmed),
        (status = "default",
            description = "The queue does not exist, its topic may have other readers, or its leader does not respond",
            body = Problem, content_type = "application/problem+json")))]
pub async fn trim(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(queue): InPath<String>,
    InBody(trim): InBody<Trim>,
) -> Result<Json<Trimmed>, Problem> {
    let queue = find_for(&handles, &caller, Read, trim.vhost.as_deref(), &queue)?;
    Ok(Json(handles.queues.history().trim(&caller, &queue, trim.force).await?))
}

/// Moves the position of a queue; acknowledged messages after it are delivered again
#[utoipa::path(post, path = "/v1/queues/{queue}/seek", tag = "queues", params(("queue" = String, Path, description = "The queue's name")),
    request_body = Seek,
    responses((status = 200, description = "The queue delivers from the new position", body = QueueChange),
        (status = "default",
            description = "The queue does not exist, the offset is past its end, or its leader does not respond",
            body = Problem, content_type = "application/problem+json")))]
pub async fn seek(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(name): InPath<String>,
    InBody(seek): InBody<Seek>,
) -> Result<Json<QueueChange>, Problem> {
    let queue = find_for(&handles, &caller, Read, seek.vhost.as_deref(), &name)?;
    Ok(Json(handles.queues.seek(&queue, seek.to).await?))
}

/// Moves dead-lettered messages back to their original queues, or to another queue
#[utoipa::path(post, path = "/v1/queues/{queue}/redrive", tag = "queues", params(("queue" = String, Path, description = "The queue that holds the dead letters")),
    request_body = Redrive,
    responses((status = 200, description = "How many messages moved or stayed; more may be waiting", body = Redriven),
        (status = "default", description = "The queue does not exist, or has an exclusive consumer", body = Problem, content_type = "application/problem+json")))]
pub async fn redrive(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(queue): InPath<String>,
    InBody(redrive): InBody<Redrive>,
) -> Result<Json<Redriven>, Problem> {
    let vhost = redrive.vhost.as_deref();
    let from = find_for(&handles, &caller, Read, vhost, &queue)?;
    let to = redrive.to.map(|to| find_for(&handles, &caller, Write, vhost, &to)).transpose()?;
    let limit = redrive.limit.unwrap_or(REDRIVE_DEFAULT);
    Ok(Json(handles.queues.redrive(&caller, &from, to.as_ref(), limit, redrive.rate.map(NonZeroU32::get)).await?))
}

impl From<NotSought> for Problem {
    fn from(error: NotSought) -> Self {
        match error {
            NotSought::PastEnd(error) => Self::conflict(error.to_string()),
            NotSought::Leader(error) => error.into(),
            NotSought::Queue(error) => error.into(),
        }
    }
}

impl From<NotTrimmed> for Problem {
    fn from(error: NotTrimmed) -> Self {
        match error {
            NotTrimmed::Forbidden(forbidden) => forbidden.into(),
            NotTrimmed::Shared(_) | NotTrimmed::Stream { .. } => Self::conflict(error.to_string()),
            NotTrimmed::GroupsUnknown | NotTrimmed::Leader(_) => Self::unavailable(error.to_string()),
        }
    }
}

impl From<ConsumeError> for Problem {
    fn from(error: ConsumeError) -> Self {
        match error {
            ConsumeError::NotFound => Self::not_found(error.to_string()),
            ConsumeError::Exclusive | ConsumeError::Stream => Self::conflict(error.to_string()),
            ConsumeError::Unavailable(_) => Self::unavailable(error.to_string()),
        }
    }
}
