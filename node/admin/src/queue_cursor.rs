//! Where a queue stands: its cursor with its consumers, and its dead letters. Only reads.

use axum::Json;
use axum::extract::State;
use node_core::cursors::require_cursor;
use node_core::queues::{PEEK_MAX, QueueConsumer, Stretch};
use node_core::rooms::Rooms;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::problem::{InPath, InQuery, Problem};
use super::queues::find;

/// Which cursor to show.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichCursor {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
    /// The consumers' `offsets` cover the 1,000 unsettled messages from this offset on. The default is the start.
    from: i64,
}

/// Where a queue is.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct InVhost {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
}

/// The cursor of a queue over its log.
#[derive(Debug, Serialize, ToSchema)]
pub struct CursorReport {
    /// The first offset in the log.
    start: i64,
    /// The unsettled part of the log and a little before it, in at most 96 stretches.
    stretches: Vec<Stretch>,
    /// The consumers on the nodes that answer.
    consumers: Vec<Holder>,
}

/// A consumer, and the messages that it has not acknowledged.
#[derive(Debug, Serialize, ToSchema)]
struct Holder {
    /// The consumer tag.
    tag: String,
    /// The name of the consumer's connection, as in `/v1/connections`.
    connection: String,
    /// The number of messages that the consumer holds; null if the queue's leader does not know the consumer yet.
    unacked: Option<usize>,
    /// The offsets of those messages, as far as the parameter `from` covers them.
    offsets: Vec<i64>,
}

/// The dead letters that have left a queue, and those that it holds.
#[derive(Debug, Serialize, ToSchema)]
pub struct DeadLetterReport {
    /// The queues that have taken dead letters from this queue, as far as their leaders answer.
    targets: Vec<String>,
    /// The first ready messages, at most 1,000, by the queue that they died in. A redrive returns them there.
    origins: Vec<Origin>,
}

/// Messages that died in the same queue.
#[derive(Debug, Serialize, ToSchema)]
struct Origin {
    /// The name of the queue; null for messages that are no dead letters.
    queue: Option<String>,
    /// The number of messages.
    messages: u64,
}

/// The states of a queue's messages along its log, and which consumer holds what
#[utoipa::path(get, path = "/v1/queues/{queue}/cursor", tag = "queues", params(("queue" = String, Path, description = "The queue's name"), WhichCursor),
    responses((status = 200, description = "The cursor as the queue's leader sees it", body = CursorReport),
        (status = "default", description = "The queue does not exist, or its leader does not answer", body = Problem, content_type = "application/problem+json")))]
pub async fn cursor(
    State(rooms): State<Rooms>,
    InPath(queue): InPath<String>,
    InQuery(which): InQuery<WhichCursor>,
) -> Result<Json<CursorReport>, Problem> {
    let queue = find(&rooms, which.vhost.as_deref(), &queue)?;
    require_cursor(&queue)?;
    let cursor = rooms.queues.cursors().cursor(&queue, which.from, PEEK_MAX).await?;

    let mut consumers = Vec::new();
    for QueueConsumer { key, tag, connection, .. } in rooms.queues.cursors().consumers(&queue).await {
        let held = cursor.messages.iter().filter(|message| message.holder == Some(key));
        let offsets = held.map(|message| message.peeked.offset).collect();
        consumers.push(Holder { tag, connection, unacked: cursor.held_by(key), offsets });
    }
    Ok(Json(CursorReport { start: cursor.start, stretches: cursor.strip, consumers }))
}

/// Where the dead letters of a queue have gone, and where those in it came from
#[utoipa::path(get, path = "/v1/queues/{queue}/dead-letters", tag = "queues", params(("queue" = String, Path, description = "The queue's name"), InVhost),
    responses((status = 200, description = "The targets and the origins", body = DeadLetterReport),
        (status = "default", description = "The queue does not exist, or its leader does not answer", body = Problem, content_type = "application/problem+json")))]
pub async fn dead_letters(
    State(rooms): State<Rooms>,
    InPath(queue): InPath<String>,
    InQuery(place): InQuery<InVhost>,
) -> Result<Json<DeadLetterReport>, Problem> {
    let queue = find(&rooms, place.vhost.as_deref(), &queue)?;
    let origins = rooms.queues.origins(&queue, PEEK_MAX).await?;
    let targets = rooms.queues.dead_letter_targets(&queue).await;
    Ok(Json(DeadLetterReport {
        targets: targets.iter().map(|target| target.name.clone()).collect(),
        origins: origins.into_iter().map(|(queue, messages)| Origin { queue, messages }).collect(),
    }))
}
