//! Publish, get and purge for people and set-up scripts.
//! Bounded: `GET_MAX` messages and `GET_BYTES` of bodies per response.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use model::cursor::ackset::{Reason, Verdict};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use wire::amqp::{Properties, ShortStr};

use super::request::{Named, read};
use super::{Refusal, exchanges};
use crate::base::message::Content;
use crate::queues::fields::table_from_json;
use crate::queues::publication::Publication;
use crate::queues::{ConsumeError, ExchangeReport, Got, PublishError, properties_view};
use crate::rooms::Rooms;

/// Messages of one answer.
const GET_MAX: usize = 1_000;
/// The last body may exceed this limit.
const GET_BYTES: usize = 16 << 20;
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
    State(rooms): State<Rooms>,
    Path(named): Path<Named>,
    bytes: Bytes,
) -> Result<Json<Value>, Refusal> {
    let Outgoing { routing_key, properties, payload, payload_encoding } = read(&bytes)?;
    let ExchangeReport { vhost, name: exchange, .. } = exchanges::find(&rooms, named)?;
    let body = match payload_encoding {
        Encoding::Base64 => STANDARD.decode(payload).map_err(|error| Refusal::bad_request(error.to_string()))?,
        Encoding::String | Encoding::Auto => payload.into_bytes(),
    };
    let properties = properties_of(&properties)?;
    let short = |text: String| ShortStr::new(text).map_err(|error| Refusal::bad_request(error.to_string()));
    let publication =
        Publication::new(short(exchange)?, short(routing_key)?, properties.to_raw(), properties, body.into());
    let copies = publication.and_then(|publication| rooms.queues.copies(&vhost, &publication, false));
    let copies = copies.map_err(|error| Refusal::bad_request(error.to_string()))?;
    let sent = join_all(copies.into_iter().map(|(queue, message)| rooms.queues.publish(&queue, message))).await;
    let routed = !sent.is_empty();
    match sent.into_iter().find_map(|sent| sent.err().filter(|error| *error != PublishError::NotFound)) {
        Some(PublishError::Unavailable(why)) => Err(Refusal::unavailable(why)),
        Some(error) => Err(Refusal::bad_request(format!("unable to publish the message: {error}"))),
        None => Ok(Json(json!({ "routed": routed }))),
    }
}

/// Takes messages of a queue.
pub async fn get(
    State(rooms): State<Rooms>,
    Path(Named { vhost, name }): Path<Named>,
    bytes: Bytes,
) -> Result<Json<Value>, Refusal> {
    let Wanted { count, ackmode, encoding, truncate } = read(&bytes)?;
    let queue = rooms.queues.queue(&vhost, &name).ok_or_else(Refusal::not_found)?;
    let count = number(&count)?.ok_or_else(|| Refusal::bad_request("count is missing"))?.min(GET_MAX);
    let truncate = number(&truncate)?;
    let mut held = Vec::new();
    let mut rows = Vec::new();
    let mut taken = 0;
    // Hold all messages until the end: the next get would return a requeued one.
    while rows.len() < count && taken < GET_BYTES {
        let Some(got) = rooms.queues.get(&queue).await.map_err(refused)? else { break };
        if let Some(content) = Content::from_batch(&got.delivered.record, got.delivered.offset, &name) {
            taken += content.body.len();
            rows.push(row(&got, &content, encoding, truncate));
        }
        held.push(got);
    }
    held.iter().for_each(|got| got.subscription.settle(got.delivered.offset, ackmode.verdict()));
    let departures: Vec<_> = held.into_iter().filter_map(|got| got.subscription.departure()).collect();
    let _as_far_as_it_goes = timeout(SETTLED_WITHIN, join_all(departures)).await;
    Ok(Json(rows.into()))
}

/// Drops the ready messages of a queue.
pub async fn purge(
    State(rooms): State<Rooms>,
    Path(Named { vhost, name }): Path<Named>,
) -> Result<StatusCode, Refusal> {
    let queue = rooms.queues.queue(&vhost, &name).ok_or_else(Refusal::not_found)?;
    rooms.queues.purge(&queue).await.map_err(refused)?;
    Ok(StatusCode::NO_CONTENT)
}

fn refused(error: ConsumeError) -> Refusal {
    match error {
        ConsumeError::NotFound => Refusal::not_found(),
        ConsumeError::Exclusive => Refusal::bad_request(error.to_string()),
        ConsumeError::Unavailable(why) => Refusal::unavailable(why),
    }
}

fn row(got: &Got, content: &Content, encoding: Encoding, truncate: Option<usize>) -> Value {
    let body = &content.body[..truncate.unwrap_or(usize::MAX).min(content.body.len())];
    let text = std::str::from_utf8(body).ok().filter(|_| encoding != Encoding::Base64);
    let (payload, encoding) =
        text.map_or_else(|| (STANDARD.encode(body), "base64"), |text| (text.to_owned(), "string"));
    json!({
        "payload_bytes": content.body.len(), "redelivered": got.delivered.redelivered,
        "exchange": content.exchange.to_string_lossy(), "routing_key": content.routing_key.to_string_lossy(),
        "message_count": got.remaining, "properties": properties_view(content.properties.read()),
        "payload": payload, "payload_encoding": encoding,
    })
}

/// Reads a count from a number or a string; `None` if the value is absent.
fn number(value: &Value) -> Result<Option<usize>, Refusal> {
    let number = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.parse().ok(),
        other => other.as_u64().and_then(|number| usize::try_from(number).ok()),
    };
    number.map(Some).ok_or_else(|| Refusal::bad_request(format!("{value} is no count")))
}

/// Reads properties by RabbitMQ's names. Null and an empty array mean no properties.
fn properties_of(given: &Value) -> Result<Properties, Refusal> {
    let none = Map::new();
    let given = match given {
        Value::Object(given) => given,
        Value::Null => &none,
        Value::Array(empty) if empty.is_empty() => &none,
        other => return Err(Refusal::bad_request(format!("properties {other} are no object"))),
    };
    let mut properties = Properties::default();
    for (name, value) in given.iter().filter(|(_, value)| !value.is_null() && **value != json!([])) {
        let wrong = || Refusal::bad_request(format!("property {name}: {value} is not of its kind"));
        let text = || value.as_str().and_then(|text| ShortStr::new(text.to_owned()).ok()).ok_or_else(wrong);
        let number = || value.as_u64().or_else(|| value.as_str()?.parse().ok()).ok_or_else(wrong);
        let small = || number()?.try_into().map_err(|_| wrong());
        match name.as_str() {
            "content_type" => properties.content_type = Some(text()?),
            "content_encoding" => properties.content_encoding = Some(text()?),
            "headers" => {
                properties.headers = Some(table_from_json(value.as_object().ok_or_else(wrong)?).map_err(|_| wrong())?)
            }
            "delivery_mode" => properties.delivery_mode = Some(small()?),
            "priority" => properties.priority = Some(small()?),
            "correlation_id" => properties.correlation_id = Some(text()?),
            "reply_to" => properties.reply_to = Some(text()?),
            "expiration" => properties.expiration = Some(text()?),
            "message_id" => properties.message_id = Some(text()?),
            "timestamp" => properties.timestamp = Some(number()?),
            "type" => properties.kind = Some(text()?),
            "user_id" => properties.user_id = Some(text()?),
            "app_id" => properties.app_id = Some(text()?),
            // A cluster id means nothing since AMQP 0-9-1.
            "cluster_id" => {}
            _ => return Err(Refusal::bad_request(format!("there is no property {name}"))),
        }
    }
    Ok(properties)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_read_and_shown_alike() {
        let given = json!({
            "delivery_mode": 2, "priority": 3, "content_type": "text/plain", "expiration": "60000", "timestamp": 7,
            "headers": { "n": -1, "f": 1.5, "list": [true, null], "deep": { "text": "größe" } },
        });
        let read = properties_of(&given).expect("legal");
        assert_eq!(json!(properties_view(read)), given);
        assert_eq!(properties_of(&json!([])).ok(), Some(Properties::default()));
        assert_eq!(properties_of(&json!({ "delivery_mode": "2" })).ok().and_then(|read| read.delivery_mode), Some(2));
        for bad in [json!({ "priority": 300 }), json!({ "headers": 1 }), json!({ "colour": "red" }), json!(5)] {
            assert!(properties_of(&bad).is_err(), "{bad}");
        }
    }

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
