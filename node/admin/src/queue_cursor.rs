//! Where a queue stands: its cursor with its consumers, and its dead letters. Only reads.

use axum::Json;
use axum::extract::State;
use node_delivery::require_cursor;
use node_queues::{PEEK_MAX, QueueConsumer, Stretch};
use node_services::handles::NodeHandles;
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
    /// The consumers' `offsets` cover the 1,000 unsettled messages that start at this offset. The default is the start
    /// of the queue.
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

/// The delivery state of the messages in a queue's log.
#[derive(Debug, Serialize, ToSchema)]
pub struct CursorReport {
    /// The first offset in the log.
    start: i64,
    /// The unsettled part of the log and a short part before it, divided into at most 96 offset ranges.
    stretches: Vec<Stretch>,
    /// The consumers on the nodes that respond.
    consumers: Vec<Holder>,
}

/// A consumer, and the messages that it has not acknowledged.
#[derive(Debug, Serialize, ToSchema)]
struct Holder {
    /// The consumer tag.
    tag: String,
    /// The name of the consumer's connection, as in `/v1/connections`.
    connection: String,
    /// The number of the consumer's unacknowledged messages; null if the queue's leader does not know the consumer yet.
    unacked: Option<usize>,
    /// The offsets of the unacknowledged messages, within the range that the parameter `from` selects.
    offsets: Vec<i64>,
}

/// The destinations of a queue's dead-lettered messages, and the origins of the dead letters that the queue contains.
#[derive(Debug, Serialize, ToSchema)]
pub struct DeadLetterReport {
    /// The queues that have received dead letters from this queue. Queues whose leader does not respond are omitted.
    targets: Vec<String>,
    /// Up to 1,000 of the first ready messages, grouped by the queue that dead-lettered them. A redrive returns the
    /// messages to that queue.
    origins: Vec<Origin>,
}

/// Messages that were dead-lettered by the same queue.
#[derive(Debug, Serialize, ToSchema)]
struct Origin {
    /// The name of the queue; null for messages that were not dead-lettered.
    queue: Option<String>,
    /// The number of messages.
    messages: u64,
}

/// Returns the states of a queue's messages by offset, and each consumer's unacknowledged messages
#[utoipa::path(get, path = "/v1/queues/{queue}/cursor", tag = "queues", params(("queue" = String, Path, description = "The queue's name"), WhichCursor),
    responses((status = 200, description = "The cursor as the queue's leader sees it", body = CursorReport),
        (status = "default", description = "The queue does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn cursor(
    State(handles): State<NodeHandles>,
    InPath(queue): InPath<String>,
    InQuery(which): InQuery<WhichCursor>,
) -> Result<Json<CursorReport>, Problem> {
    let queue = find(&handles, which.vhost.as_deref(), &queue)?;
    require_cursor(&queue)?;
    let reports = handles.queues.delivery().reports();
    let cursor = reports.cursor(&queue, which.from, PEEK_MAX).await?;

    let mut consumers = Vec::new();
    for QueueConsumer { key, tag, connection, .. } in reports.consumers(&queue).await {
        let held = cursor.messages.iter().filter(|message| message.holder == Some(key));
        let offsets = held.map(|message| message.peeked.offset).collect();
        consumers.push(Holder { tag, connection, unacked: cursor.held_by(key), offsets });
    }
    Ok(Json(CursorReport { start: cursor.start, stretches: cursor.strip, consumers }))
}

/// Returns where a queue has sent dead letters, and where the dead letters in the queue came from
#[utoipa::path(get, path = "/v1/queues/{queue}/dead-letters", tag = "queues", params(("queue" = String, Path, description = "The queue's name"), InVhost),
    responses((status = 200, description = "The targets and the origins", body = DeadLetterReport),
        (status = "default", description = "The queue does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn dead_letters(
    State(handles): State<NodeHandles>,
    InPath(queue): InPath<String>,
    InQuery(place): InQuery<InVhost>,
) -> Result<Json<DeadLetterReport>, Problem> {
    let queue = find(&handles, place.vhost.as_deref(), &queue)?;
    let origins = handles.queues.inspection().origins(&queue, PEEK_MAX).await?;
    let targets = handles.queues.inspection().dead_letter_targets(&queue).await;
    Ok(Json(DeadLetterReport {
        targets: targets.iter().map(|target| target.name.clone()).collect(),
        origins: origins.into_iter().map(|(queue, messages)| Origin { queue, messages }).collect(),
    }))
}
