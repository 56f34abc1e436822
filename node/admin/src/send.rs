//! Single records and messages from scripts: produce to a topic, publish to an exchange.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use model::controller::topology::DEFAULT_VHOST;
use node_base::message::properties;
use node_cluster::access::{Caller, Write};
use node_cluster::log::{NewRecord, ProduceError};
use node_queues::publication::{InvalidMessage, NotConfirmed, PublishOutcome, PublishRequest};
use node_services::handles::NodeHandles;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::problem::{InBody, InPath, Problem};
use super::topics;

/// How bytes are encoded in a JSON string.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BytesEncoding {
    /// UTF-8 text.
    #[default]
    String,
    /// Base64.
    Base64,
}

impl BytesEncoding {
    fn decode(self, field: &str, text: String) -> Result<Bytes, Problem> {
        match self {
            Self::String => Ok(text.into()),
            Self::Base64 => match STANDARD.decode(text) {
                Ok(bytes) => Ok(bytes.into()),
                Err(error) => Err(Problem::unprocessable(format!("the {field} is not base64: {error}"))),
            },
        }
    }
}

/// A record to produce. The maximum size is 60 KiB, including the key and headers.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordToProduce {
    /// The partition. The default is the partition that Kafka's Java client chooses for the key, or 0 if there is no
    /// key. By default, a tombstone of a compacted topic also goes to all other partitions.
    partition: Option<i32>,
    /// The key. The default is none.
    key: Option<String>,
    /// The value. Null makes a tombstone, which deletes the key from a compacted topic.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required)]
    value: Option<String>,
    /// The encoding of the key and the value. The default is `string`.
    #[serde(default)]
    encoding: BytesEncoding,
    /// The headers, as text by name.
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// Validate the record and report its partition, without writing it.
    #[serde(default)]
    dry_run: bool,
}

/// Where a record was appended.
#[derive(Debug, Serialize, ToSchema)]
pub struct ProducedRecord {
    /// The number of the partition.
    partition: i32,
    /// The offset of the record; null in a dry run.
    offset: Option<i64>,
    /// The other partitions that receive a tombstone. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_partitions: Vec<i32>,
}

/// A message to publish.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MessageToPublish {
    /// The virtual host. The default is `/`.
    vhost: Option<String>,
    /// The exchange. If omitted, the message goes to the queue whose name is the routing key.
    #[serde(default)]
    exchange: String,
    /// The routing key. The default is empty.
    #[serde(default)]
    routing_key: String,
    /// The message's properties by their AMQP names, such as `headers`, `priority` and `expiration`.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    properties: Value,
    /// The body.
    body: String,
    /// The encoding of the body. The default is `string`.
    #[serde(default)]
    body_encoding: BytesEncoding,
    /// Validate the message and report the queues that would receive it, without publishing it.
    #[serde(default)]
    dry_run: bool,
}

/// The queues that a message was routed to.
#[derive(Debug, Serialize, ToSchema)]
pub struct PublishedMessage {
    /// The names of the queues that received the message or, in a dry run, would receive it.
    queues: Vec<String>,
}

/// Appends one record to a topic
#[utoipa::path(post, path = "/v1/topics/{topic}/records", tag = "topics", params(("topic" = String, Path, description = "The topic's name")),
    request_body = RecordToProduce,
    responses((status = 200, description = "A majority of replicas has the record on disk, or the dry run has passed",
        body = ProducedRecord),
        (status = "default",
            description = "The topic does not exist or rejects the record; with status 503, it may have been stored",
            body = Problem, content_type = "application/problem+json")))]
pub async fn produce(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(topic): InPath<String>,
    InBody(record): InBody<RecordToProduce>,
) -> Result<Json<ProducedRecord>, Problem> {
    let key = record.key.map(|key| record.encoding.decode("key", key)).transpose()?;
    let value = record.value.map(|value| record.encoding.decode("value", value)).transpose()?;
    let headers = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let topic = handles.access.authorize(&caller, Write, topics::find(&handles, &topic)?)?;
    let new = NewRecord {
        topic,
        writer: &caller,
        partition: record.partition,
        key: key.as_deref(),
        value: value.as_deref(),
        headers,
    };

    let admitted = handles.log.admit_record(&new)?;
    let partition = admitted.partition();
    let other_partitions = admitted.other_partitions();
    if record.dry_run {
        return Ok(Json(ProducedRecord { partition, offset: None, other_partitions }));
    }

    let offset = admitted.send().await?;
    Ok(Json(ProducedRecord { partition, offset: Some(offset), other_partitions }))
}

/// Publishes one message to an exchange or a queue
#[utoipa::path(post, path = "/v1/messages", tag = "queues", request_body = MessageToPublish,
    responses((status = 200,
        description = "A majority of each queue's replicas has the message on disk, or the dry run has passed",
        body = PublishedMessage),
        (status = "default", description = "The message is rejected, it is unroutable, or a queue did not confirm it",
            body = Problem, content_type = "application/problem+json")))]
pub async fn publish(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(message): InBody<MessageToPublish>,
) -> Result<Json<PublishedMessage>, Problem> {
    let vhost = message.vhost.as_deref().unwrap_or(DEFAULT_VHOST);
    let properties =
        properties::read(&message.properties).map_err(|error| Problem::unprocessable(error.to_string()))?;
    let body = message.body_encoding.decode("body", message.body)?;
    let request = PublishRequest::new(&caller, vhost, &message.exchange, &message.routing_key, &properties, body)?;

    let routing = handles.queues.admit(request)?.route().await?;
    let queues = routing.queues().map(|queue| queue.name.clone()).collect();
    let is_routed = if message.dry_run {
        routing.unroutable().is_none()
    } else {
        matches!(routing.send().await?, PublishOutcome::Routed)
    };
    if !is_routed {
        return Err(Problem::conflict(
            "the message cannot be routed to any queue; check the routing key and the bindings",
        ));
    }
    Ok(Json(PublishedMessage { queues }))
}

impl From<ProduceError> for Problem {
    fn from(error: ProduceError) -> Self {
        let status = match error {
            ProduceError::Log(error) => return error.into(),
            ProduceError::NoPartition { .. } => StatusCode::NOT_FOUND,
            ProduceError::InternalTopic(_) => StatusCode::FORBIDDEN,
            ProduceError::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, error.to_string())
    }
}

impl From<InvalidMessage> for Problem {
    fn from(error: InvalidMessage) -> Self {
        let status = match error {
            InvalidMessage::Forbidden(forbidden) => return forbidden.into(),
            InvalidMessage::NoExchange(..) => StatusCode::NOT_FOUND,
            InvalidMessage::InternalExchange(..) | InvalidMessage::UserId { .. } => StatusCode::FORBIDDEN,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, error.to_string())
    }
}

impl From<NotConfirmed> for Problem {
    fn from(error: NotConfirmed) -> Self {
        if error.is_unavailable() { Self::unavailable(error.to_string()) } else { Self::conflict(error.to_string()) }
    }
}
