//! Named cursors: lists, messages, creation, rules, seeks, redrives and removal.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::{Extension, Json};
use model::controller::topology::DEFAULT_VHOST;
use node_cluster::access::{AlterConfigs, Caller, Delete, Describe, Read};
use node_delivery::{
    CursorAddress, CursorError, CursorMessage, CursorMove, CursorRedriven, NamedCursorDetail, NamedCursorReport, SeekTo,
};
use node_services::handles::NodeHandles;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::nodes::Trial;
use super::problem::{InBody, InPath, InQuery, Problem};
use super::queues::{PEEK_DEFAULT, REDRIVE_DEFAULT};
use crate::gathered::GatheredJson;

/// Which cursors to list.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichCursors {
    /// List only the cursors of this stream, queue or topic.
    stream: Option<String>,
    /// The virtual host of `stream`. The default is `/`.
    vhost: Option<String>,
}

/// The names in a cursor's path.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub struct Names {
    /// The name of the stream, queue or topic. A stream or queue takes precedence over a topic of the same name.
    stream: String,
    /// The name of the cursor.
    cursor: String,
}

/// Where a cursor's log is.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichLog {
    /// The virtual host of the stream or queue. The default is `/`.
    vhost: Option<String>,
    /// The partition, if the topic has several.
    partition: Option<i32>,
}

/// Which messages of a cursor to look at.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichCursorMessages {
    /// The virtual host of the stream or queue. The default is `/`.
    vhost: Option<String>,
    /// The partition, if the topic has several.
    partition: Option<i32>,
    /// The first offset to show. The default is the start of the log.
    from: i64,
    /// The number of messages, at most 1,000. The default is 10.
    limit: Option<usize>,
}

/// A cursor to create.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NewCursor {
    /// The position of the first message. The default is the start of the log.
    from: Option<SeekTo>,
}

/// A change to a cursor's settings (rules).
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CursorRules {
    /// New values for `dead.letter.topic`, `delivery.limit`, `ordered.by` and `pins`. An empty value removes a setting.
    set: BTreeMap<String, String>,
}

/// The position to move a cursor to.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CursorSeek {
    /// The position of the next message.
    to: SeekTo,
    /// Report the result without moving the cursor.
    #[serde(default)]
    dry_run: bool,
}

/// The options of a cursor's redrive.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CursorRedrive {
    /// The maximum number of messages to mark as unread. The default is 1,000.
    limit: Option<u64>,
    /// Report the result without changing anything.
    dry_run: bool,
}

impl Names {
    fn at<'a>(&'a self, log: &'a WhichLog) -> CursorAddress<'a> {
        let vhost = log.vhost.as_deref().unwrap_or(DEFAULT_VHOST);
        CursorAddress { vhost, stream: &self.stream, partition: log.partition, name: &self.cursor }
    }
}

/// Lists the named cursors that the caller may see, with their message counts and lag in seconds
#[utoipa::path(get, path = "/v1/cursors", tag = "cursors", params(WhichCursors),
    responses((status = 200, description = "The cursors, sorted by topic, partition and name", body = Vec<NamedCursorReport>,
        headers(("flotilla-incomplete" = String,
            description = "Present if cursors may be missing; contains the reason"))),
        (status = "default", description = "The stream does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn list_cursors(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InQuery(which): InQuery<WhichCursors>,
) -> Result<GatheredJson<NamedCursorReport>, Problem> {
    let vhost = which.vhost.as_deref().unwrap_or(DEFAULT_VHOST);
    let topic = which
        .stream
        .map(|name| handles.queues.delivery().administration().topic_for(&caller, vhost, &name))
        .transpose()?;
    Ok(GatheredJson(handles.queues.delivery().reports().gather_cursors(&caller, topic.as_deref()).await))
}

/// Returns a named cursor with its consumers
#[utoipa::path(get, path = "/v1/cursors/{stream}/{cursor}", tag = "cursors", params(Names, WhichLog),
    responses((status = 200, description = "The cursor as its leader sees it", body = NamedCursorDetail),
        (status = "default", description = "The cursor does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn describe_cursor(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(names): InPath<Names>,
    InQuery(log): InQuery<WhichLog>,
) -> Result<Json<NamedCursorDetail>, Problem> {
    let administration = handles.queues.delivery().administration();
    let cursor = administration.cursor_for(&caller, Describe, names.at(&log))?;
    Ok(Json(administration.cursor_detail(&cursor).await?))
}

/// Shows the unread, pending and dead messages of a named cursor without consuming them
#[utoipa::path(get, path = "/v1/cursors/{stream}/{cursor}/messages", tag = "cursors", params(Names, WhichCursorMessages),
    responses((status = 200, description = "The messages, in log order", body = Vec<CursorMessage>),
        (status = "default", description = "The cursor does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn peek_cursor(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(names): InPath<Names>,
    InQuery(which): InQuery<WhichCursorMessages>,
) -> Result<Json<Vec<CursorMessage>>, Problem> {
    let WhichCursorMessages { vhost, partition, from, limit } = which;
    let administration = handles.queues.delivery().administration();
    let cursor = administration.cursor_for(&caller, Read, names.at(&WhichLog { vhost, partition }))?;
    Ok(Json(administration.peek_cursor(&cursor, from, limit.unwrap_or(PEEK_DEFAULT)).await?))
}

/// Creates a named cursor
#[utoipa::path(post, path = "/v1/cursors/{stream}/{cursor}", tag = "cursors", params(Names, WhichLog),
    request_body = NewCursor,
    responses((status = 200, description = "The start position of the cursor", body = CursorMove),
        (status = "default",
            description = "The cursor already exists, the stream does not exist, or a limit is reached", body = Problem,
            content_type = "application/problem+json")))]
pub async fn create_cursor(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(names): InPath<Names>,
    InQuery(log): InQuery<WhichLog>,
    InBody(new): InBody<NewCursor>,
) -> Result<Json<CursorMove>, Problem> {
    let administration = handles.queues.delivery().administration();
    let cursor = administration.cursor_for(&caller, Read, names.at(&log))?;
    Ok(Json(administration.create_cursor(&cursor, new.from.unwrap_or(SeekTo::Start)).await?))
}

/// Changes the settings (rules) of a named cursor
#[utoipa::path(post, path = "/v1/cursors/{stream}/{cursor}/rules", tag = "cursors", params(Names, WhichLog),
    request_body = CursorRules,
    responses((status = 200, description = "All settings of the cursor that have a value",
        body = BTreeMap<String, String>),
        (status = "default", description = "The cursor does not exist, or a setting or its value is rejected",
            body = Problem, content_type = "application/problem+json")))]
pub async fn set_cursor_rules(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(names): InPath<Names>,
    InQuery(log): InQuery<WhichLog>,
    InBody(rules): InBody<CursorRules>,
) -> Result<Json<BTreeMap<String, String>>, Problem> {
    let administration = handles.queues.delivery().administration();
    let cursor = administration.cursor_for(&caller, AlterConfigs, names.at(&log))?;
    Ok(Json(administration.set_rules(&caller, &cursor, rules.set).await?))
}

/// Moves a named cursor; pending messages stay pending
#[utoipa::path(post, path = "/v1/cursors/{stream}/{cursor}/seek", tag = "cursors", params(Names, WhichLog),
    request_body = CursorSeek,
    responses((status = 200, description = "The cursor has moved, or the dry run has passed", body = CursorMove),
        (status = "default", description = "The cursor does not exist, or the offset is past the end", body = Problem, content_type = "application/problem+json")))]
pub async fn seek_cursor(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(names): InPath<Names>,
    InQuery(log): InQuery<WhichLog>,
    InBody(seek): InBody<CursorSeek>,
) -> Result<Json<CursorMove>, Problem> {
    let administration = handles.queues.delivery().administration();
    let cursor = administration.cursor_for(&caller, Read, names.at(&log))?;
    Ok(Json(administration.move_cursor(&cursor, seek.to, seek.dry_run).await?))
}

/// Marks the dead messages of a named cursor as unread, without affecting other cursors
#[utoipa::path(post, path = "/v1/cursors/{stream}/{cursor}/redrive", tag = "cursors", params(Names, WhichLog),
    request_body = CursorRedrive,
    responses((status = 200, description = "The number of redriven messages, and why others were not redriven",
        body = CursorRedriven),
        (status = "default", description = "The cursor does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn redrive_cursor(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(names): InPath<Names>,
    InQuery(log): InQuery<WhichLog>,
    InBody(redrive): InBody<CursorRedrive>,
) -> Result<Json<CursorRedriven>, Problem> {
    let administration = handles.queues.delivery().administration();
    let cursor = administration.cursor_for(&caller, Read, names.at(&log))?;
    Ok(Json(administration.redrive_cursor(&cursor, redrive.limit.unwrap_or(REDRIVE_DEFAULT), redrive.dry_run).await?))
}

/// Deletes a named cursor with its consumers, pending messages and unsent dead letters; the records stay in the log
#[utoipa::path(delete, path = "/v1/cursors/{stream}/{cursor}", tag = "cursors", params(Names, WhichLog),
    request_body = Trial,
    responses((status = 200, description = "The cursor as it was before the deletion or the dry run", body = NamedCursorReport),
        (status = "default", description = "The cursor does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn delete_cursor(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(names): InPath<Names>,
    InQuery(log): InQuery<WhichLog>,
    InBody(trial): InBody<Trial>,
) -> Result<Json<NamedCursorReport>, Problem> {
    let administration = handles.queues.delivery().administration();
    let cursor = administration.cursor_for(&caller, Delete, names.at(&log))?;
    Ok(Json(administration.remove_cursor(&cursor, trial.dry_run).await?))
}

impl From<CursorError> for Problem {
    fn from(error: CursorError) -> Self {
        match error {
            CursorError::Forbidden(forbidden) => forbidden.into(),
            CursorError::Missing(detail) => Self::not_found(detail),
            CursorError::Invalid(detail) => Self::unprocessable(detail),
            CursorError::Refused(detail) => Self::conflict(detail),
            CursorError::Unavailable(detail) => Self::unavailable(detail),
        }
    }
}
