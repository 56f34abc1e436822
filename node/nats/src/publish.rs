//! A publish that a stream listens to: reads what its headers ask for, and answers with the PubAck.
//! Invariant: a PubAck with a sequence means that a majority has the message on disk.
use futures::future::BoxFuture;
use model::named::is_default;
use node_base::message::nats::{MESSAGE_ID, ROLLUP, rollup, ttl};
use node_queues::subjects::{BoundStream, ReplyInbox, StoreOptions};
use serde::Serialize;
use tokio::time::Instant;
use wire::nats::{self, Message};

use super::allowance::Held;
use super::client::Client;
use super::failure::{Failure, Result};
use super::stream::StreamConfig;

/// A message with one of these headers would be stored too soon, or alone, or with another value.
const NOT_SUPPORTED: [&str; 3] = ["Nats-Batch-Id", "Nats-Incr", "Nats-Schedule"];

#[derive(Default, Serialize)]
struct PubAck<'a> {
    #[serde(skip_serializing_if = "is_default")]
    duplicate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Failure>,
    seq: i64,
    stream: &'a str,
}

/// Queues the message before it returns. The job waits for its commit, and answers.
pub fn store<'a>(
    client: &'a Client,
    listening: BoundStream,
    message: Message<'_>,
    inbox: Option<ReplyInbox>,
    held: &Held,
) -> BoxFuture<'a, ()> {
    let began = Instant::now();
    let stream = client.stream_of(&listening);
    let inbox = inbox.filter(|_| !stream.config.no_ack);
    let storing = if !held.may_wait() && client.shared.is_majority_gone(listening.stream.group()) {
        client.shared.metrics().traffic.subjects.refused.inc();
        Err(Failure::unavailable("the message was not stored: the stream has had no quorum for 5 s"))
    } else {
        storing(&stream, message).and_then(|storing| {
            let storing = StoreOptions { is_unacknowledged: !sends_ack(&stream, message), ..storing };
            Ok(client.session.store(listening, message, storing)?)
        })
    };
    if inbox.is_none() && storing.as_ref().is_err_and(|failure| failure.code == 403) {
        client.violate(message.subject);
    }

    Box::pin(async move {
        let stored = match storing {
            Ok(storing) => storing.await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        client.shared.apis.publish.observe(began.elapsed(), stored.is_err());
        let Some(inbox) = inbox else { return };

        let mut answer = PubAck { stream: &stream.config.name, ..PubAck::default() };
        match stored {
            Ok(stored) => {
                answer.seq = stored.offset + 1;
                answer.duplicate = stored.is_duplicate;
            }
            Err(failure) => answer.error = Some(failure),
        }
        client.answer_json(&inbox, &answer);
    })
}

/// Whether the message must wait for a disk quota, because its publisher would not learn of a rejection.
pub fn is_blocked(client: &Client, message: Message<'_>) -> bool {
    client.session.is_blocked_by_disk_quota(message, |listening| sends_ack(&client.stream_of(listening), message))
}

fn sends_ack(stream: &StreamConfig, message: Message<'_>) -> bool {
    !message.reply.is_empty() && !stream.config.no_ack
}

fn storing(stream: &StreamConfig, message: Message<'_>) -> Result<StoreOptions> {
    let config = &stream.config;
    if super::json::limit(config.max_msg_size)
        .is_some_and(|max| (message.headers.len() + message.payload.len()) as u64 > max)
    {
        return Err(Failure::new(400, 10054, "message size exceeds maximum allowed"));
    }

    let mut storing = StoreOptions::default();
    for (name, value) in
        nats::fields(message.headers).filter(|(name, value)| name.starts_with(b"Nats-") && !value.is_empty())
    {
        let name = str::from_utf8(name).unwrap_or_default();
        let text = str::from_utf8(value).unwrap_or_default();
        let sequence = || {
            let number = text.parse().ok().filter(|number| *number >= 0);
            number.map(Some).ok_or_else(|| Failure::bad_request(format!("the header {name} must be a sequence number")))
        };
        match name {
            MESSAGE_ID => storing.id = Some(value.to_vec()),
            "Nats-Expected-Stream" if text != config.name => {
                return Err(Failure::new(400, 10060, "expected stream does not match"));
            }
            "Nats-Expected-Last-Sequence" => storing.last_sequence = sequence()?,
            "Nats-Expected-Last-Msg-Id" => storing.last_id = Some(value.to_vec()),
            "Nats-Expected-Last-Subject-Sequence" => storing.last_of_subject = sequence()?,
            "Nats-Expected-Last-Subject-Sequence-Subject" => storing.of_subject = Some(text.to_owned()),
            ROLLUP if !config.allow_rollup_hdrs || config.deny_purge => {
                return Err(Failure::new(500, 10111, "rollup not permitted"));
            }
            ROLLUP => {
                storing.replaces = rollup(text).ok_or_else(|| Failure::new(500, 10111, "rollup value invalid"))?
            }
            "Nats-TTL" => storing.ttl = ttl(text).map_err(|invalid| Failure::new(400, 10165, invalid.to_string()))?,
            _ if NOT_SUPPORTED.contains(&name) => {
                return Err(Failure::bad_request(format!("the header {name} is not supported")));
            }
            _ => {}
        }
    }
    if storing.ttl.is_some() && !config.limits.allow_msg_ttl {
        return Err(Failure::new(400, 10166, "per-message TTL is disabled"));
    }
    Ok(storing)
}
