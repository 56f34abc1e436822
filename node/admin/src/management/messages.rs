//! Publish, get and purge for people and set-up scripts.
//! Bounded: `GET_MAX` messages and the budget of an `Unpacker` per response.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use model::cursor::ackset::{Reason, Verdict};
use node_base::message::fields::properties_view;
use node_base::message::unpacker::Unpacker;
use node_base::message::{Content, properties, view};
use node_cluster::access::{Caller, Read};
use node_queues::publication::{InvalidMessage, NotConfirmed, PublishOutcome, PublishRequest};
use node_queues::{ConsumeError, GetResult, PublishError};
use node_services::handles::NodeHandles;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;
use wire::amqp::ReplyCode;

use super::request::{Named, read};
use super::{ApiError, exchanges};

/// Messages of one answer.
const GET_MAX: usize = 1_000;
/// How long a response waits until the messages that it shows are settled or back in their queue.
const SETTLED_WITHIN: Duration = Duration::from_secs(2);

/// A message to be published.
#[derive(Deserialize)]
pub struct Outgoing {
    routing_key: String,
    #[serde(default)]
    properties: Value,
    payload: String,
    payload_encoding: Encoding,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    String,
    Base64,
    Auto,
}

/// How messages are taken.
#[derive(Deserialize)]
pub struct Wanted {
    count: Value,
    ackmode: AckMode,
    encoding: Encoding,
    #[serde(default)]
    truncate: Value,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AckMode {
    AckRequeueTrue,
    AckRequeueFalse,
    RejectRequeueTrue,
    RejectRequeueFalse,
}

impl AckMode {
    const fn verdict(self) -> Verdict {
        match self {
            Self::AckRequeueFalse => Verdict::Accept,
            Self::AckRequeueTrue | Self::RejectRequeueTrue => Verdict::Release { counted: false, delay_ms: None },
            Self::RejectRequeueFalse => Verdict::Reject(Reason::Rejected),
        }
    }
}

/// Publishes a message. The response says whether any queue received it.
pub async fn publish(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    bytes: Bytes,
) -> Result<Json<Value>, ApiError> {
    let Outgoing { routing_key, properties, payload, payload_encoding } = read(&bytes)?;
    let body = match payload_encoding {
        Encoding::Base64 => STANDARD.decode(payload).map_err(|error| ApiError::bad_request(error.to_string()))?,
        Encoding::String | Encoding::Auto => payload.into_bytes(),
    };
    let properties = properties::read(&properties).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let request =
        PublishRequest::new(&caller, &vhost, exchanges::real_name(&name), &routing_key, &properties, body.into())?;

    let published = handles.queues.admit(request)?.route().await?.send().await?;
    Ok(Json(json!({ "routed": matches!(published, PublishOutcome::Routed) })))
}

impl From<InvalidMessage> for ApiError {
    fn from(error: InvalidMessage) -> Self {
        if let InvalidMessage::Forbidden(forbidden) = error {
            return forbidden.into();
        }
        match error.reply_code() {
            ReplyCode::NotFound => Self::not_found(),
            // RabbitMQ publishes through a channel, and answers with the code and text that close the channel.
            code => Self::bad_request(format!("{} {code} - {error}", code.code())),
        }
    }
}

impl From<NotConfirmed> for ApiError {
    fn from(error: NotConfirmed) -> Self {
        match error {
            NotConfirmed::Queue { error: PublishError::Unavailable(why), .. } => Self::unavailable(why),
            NotConfirmed::Queue { error, .. } => Self::bad_request(format!("unable to publish the message: {error}")),
            NotConfirmed::Doubtful => Self::unavailable(error.to_string()),
            NotConfirmed::MailboxFull => Self::bad_request(format!("unable to publish the message: {error}")),
        }
    }
}

/// Takes messages of a queue.
pub async fn get(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    bytes: Bytes,
) -> Result<Json<Value>, ApiError> {
    let Wanted { count, ackmode, encoding, truncate } = read(&bytes)?;
    let queue = handles.queues.topology().queue_for(&caller, Read, &vhost, &name)?.ok_or_else(ApiError::not_found)?;
    let count = number(&count)?.ok_or_else(|| ApiError::bad_request("the field 'count' is required"))?.min(GET_MAX);
    let truncate = number(&truncate)?;

    // Hold all messages until the end: the next get would return a requeued one.
    let mut held = Vec::new();
    let mut rows = Vec::new();
    let mut unpacker = Unpacker::default();
    while rows.len() < count && !unpacker.is_spent() {
        let Some(got) = handles.queues.delivery().queues().get(&queue).await.map_err(refused)? else { break };
        let offset = got.delivered.offset;
        let verdict = if let Some(record) = unpacker.record(&got.delivered.record, offset) {
            let content = view::content(&record, &name);
            unpacker.count_shown(content.properties.as_bytes());
            rows.push(row(&got, &content, encoding, truncate));
            ackmode.verdict()
        } else {
            // A message that the response cannot show stays in its queue.
            AckMode::AckRequeueTrue.verdict()
        };
        held.push((got.subscription, offset, verdict));
    }
    drop(unpacker);

    let mut departures = Vec::new();
    for (subscription, offset, verdict) in held {
        subscription.settle(offset, verdict);
        departures.extend(subscription.departure());
    }
    let _as_far_as_it_goes = timeout(SETTLED_WITHIN, join_all(departures)).await;
    Ok(Json(rows.into()))
}

/// Drops the ready messages of a queue.
pub async fn purge(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
) -> Result<StatusCode, ApiError> {
    let queue = handles.queues.topology().queue_for(&caller, Read, &vhost, &name)?.ok_or_else(ApiError::not_found)?;
    handles.queues.delivery().queues().purge(&queue).await.map_err(refused)?;
    Ok(StatusCode::NO_CONTENT)
}

fn refused(error: ConsumeError) -> ApiError {
    match error {
        ConsumeError::NotFound => ApiError::not_found(),
        ConsumeError::Exclusive | ConsumeError::Stream => ApiError::bad_request(error.to_string()),
        ConsumeError::Unavailable(why) => ApiError::unavailable(why),
    }
}

fn row(got: &GetResult, content: &Content, encoding: Encoding, truncate: Option<usize>) -> Value {
    let body = &content.body[..truncate.unwrap_or(usize::MAX).min(content.body.len())];
    let text = view::text(body).filter(|_| encoding != Encoding::Base64);
    let (payload, encoding) =
        text.map_or_else(|| (STANDARD.encode(body), "base64"), |text| (text.to_owned(), "string"));
    let mut row = json!({
        "payload_bytes": content.body.len(), "redelivered": got.delivered.redelivered,
        "exchange": content.exchange.to_string_lossy(), "routing_key": content.routing_key.to_string_lossy(),
        "message_count": got.remaining, "properties": properties_view(content.properties.read()),
        "payload_encoding": encoding,
    });
    // The macro would copy the payload.
    row["payload"] = payload.into();
    row
}

/// Reads a count from a number or a string; `None` if the value is absent.
fn number(value: &Value) -> Result<Option<usize>, ApiError> {
    let number = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.parse().ok(),
        other => other.as_u64().and_then(|number| usize::try_from(number).ok()),
    };
    number.map(Some).ok_or_else(|| ApiError::bad_request(format!("expected a non-negative integer, not {value}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_numbers_or_texts() {
        let read = |value: Value| number(&value).ok().flatten();
        assert_eq!(
            [read(json!(5)), read(json!("5")), read(json!(-1)), read(json!("x"))],
            [Some(5), Some(5), None, None]
        );
        assert!(number(&Value::Null).is_ok() && number(&json!(-1)).is_err());
    }
}
