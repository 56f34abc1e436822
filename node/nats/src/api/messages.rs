//! The requests that read and delete single messages, and purge streams. Reads ask the leader's quorum, direct ones
//! too, so a client never reads an old value.
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use model::stream::UnmetCondition;
use model::subject;
use node_base::memory::Charge;
use node_cluster::access::{Delete, Describe, Permit, Rate, Read};
use node_delivery::{RangeBound, ReadRange, StreamEntry};
use node_queues::subjects::{PurgeRequest, Recipients, ReplyInbox};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::Instant;
use wire::nats::Headers;

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::headers::headers_of;
use crate::json;
use crate::stream::{Config, StreamConfig};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    seq: u64,
    last_by_subj: String,
    next_by_subj: String,
    start_time: String,
    filter: String,
    keep: u64,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Request {
    /// The offset of `seq`, if that is given.
    fn offset(&self) -> Option<i64> {
        self.seq.checked_sub(1).map(|offset| offset.min(i64::MAX as u64 - 1).cast_signed())
    }

    /// Whether a get names no message.
    fn is_empty(&self) -> bool {
        let texts = [&self.last_by_subj, &self.next_by_subj, &self.start_time];
        self.seq == 0 && texts.iter().all(|text| text.is_empty()) && !self.others.values().any(json::is_set)
    }

    /// Where to look, and for which subjects.
    fn span(&self) -> Result<(ReadRange, &str)> {
        if let Some(field) =
            ["batch", "multi_last"].into_iter().find(|it| self.others.get(*it).is_some_and(json::is_set))
        {
            return Err(Failure::bad_request(format!("the field {field} is not supported")));
        }
        let from = |mark| ReadRange { confirmed: true, ..ReadRange::tail(mark, 1) };
        let next = if self.next_by_subj.is_empty() { subject::REST } else { &self.next_by_subj };
        Ok(match (self.offset(), &*self.last_by_subj, &*self.next_by_subj, &*self.start_time) {
            (Some(offset), "", "", "") => {
                (ReadRange { to: RangeBound::Offset(offset + 1), ..from(RangeBound::Offset(offset)) }, next)
            }
            (None, "", "", "") => return Err(Failure::bad_request("bad request")),
            (offset, "", _, "") => (from(RangeBound::Offset(offset.unwrap_or(0))), next),
            (None, "", _, time) => (from(RangeBound::TimeMs(json::time_ms(time)?)), next),
            (None, last, "", "") => (ReadRange { backwards: true, ..from(RangeBound::START) }, last),
            _ => return Err(Failure::bad_request("bad request")),
        })
    }
}

/// Finds a message, and makes `memory` cover it. If that takes a wait, the message is read again afterward.
async fn find(
    client: &Client,
    stream: &Permit<Read, node_delivery::StreamHandle>,
    request: &Request,
    memory: &mut Charge,
) -> Result<StreamEntry> {
    let (span, pattern) = request.span()?;
    loop {
        let entries = client.delivery().streams().search(stream, span, pattern).await?.entries;
        let entry = entries.into_iter().next().ok_or_else(Failure::no_message)?;
        let bytes = entry.record.value.as_deref().unwrap_or_default().len();
        if memory.try_cover(bytes) {
            return Ok(entry);
        }
        drop(entry);
        memory.retake(bytes).await;
    }
}

pub async fn get(client: &Client, name: &str, request: &[u8], memory: &mut Charge) -> Result<Value> {
    let stream = client.session.stream_for(Read, name).await?;
    let entry = find(client, &stream, &json::parse(request)?, memory).await?;

    let time = json::time(Some(entry.record.timestamp_ms));
    let subject = entry.subject(name);
    let mut message = json!({"subject": subject, "seq": entry.position.offset + 1, "time": time});
    let value = entry.record.value.as_deref().unwrap_or_default();
    for (field, bytes) in [("hdrs", &headers_of(&entry, &subject, &[]).build()[..]), ("data", value)] {
        if !bytes.is_empty() {
            message[field] = STANDARD.encode(bytes).into();
        }
    }
    Ok(json!({"message": message}))
}

/// Answers with the message itself. `names` is the stream's name, and may go on with the subject whose last is wanted.
pub async fn direct(client: &Client, names: &str, request: &[u8], inbox: &ReplyInbox, mut memory: Charge) {
    let (name, last) = names.split_once('.').unwrap_or((names, ""));
    let finding = async {
        let stream = client.session.stream_for(Read, name).await?;
        if rejects_direct(client, &stream) {
            // Another node may just have updated the stream.
            if !Box::pin(client.shared.check_image()).await {
                return Err(Failure::no_controller());
            }
            if rejects_direct(client, &stream) {
                return Err(Failure::no_stream());
            }
        }
        // A bucket's get has no body.
        let mut request = if request.is_empty() { Request::default() } else { json::parse(request)? };
        request.last_by_subj += last;
        if request.is_empty() {
            return Err(Failure::bad_request("Empty Request"));
        }
        find(client, &stream, &request, &mut memory).await
    };

    let began = Instant::now();
    let found = finding.await;
    client.shared.apis.direct_get.observe(began.elapsed(), found.is_err());

    let entry = match found {
        Ok(entry) => entry,
        Err(failure) if failure.is_gone() => {
            return client.no_responders(inbox, &format!("$JS.API.DIRECT.GET.{names}"));
        }
        Err(failure) if failure.code == 403 => return client.violate(&format!("$JS.API.DIRECT.GET.{names}")),
        Err(failure) if failure.code == 404 => {
            return client.answer_status(inbox, Headers::status("404 Message Not Found"));
        }
        Err(failure) => return client.answer_status(inbox, Headers::status(&format!("408 {}", failure.description))),
    };
    let subject = entry.subject(name);
    let own = [
        ("Nats-Stream", name.to_owned()),
        ("Nats-Subject", subject.to_string()),
        ("Nats-Sequence", (entry.position.offset + 1).to_string()),
        ("Nats-Time-Stamp", json::time(Some(entry.record.timestamp_ms))),
    ];
    let headers = headers_of(&entry, &subject, &own.each_ref().map(|(name, _)| *name));
    let headers = own.iter().fold(headers, |block, (name, value)| block.with(name, value));
    let headers = headers.build();
    let payload = entry.record.value.as_deref().unwrap_or_default();
    client.quota.throttle.spend(Rate::Consume, headers.len() + payload.len());
    client.output.wait_for_space().await;
    client.answer_only(Recipients::ReadersOf(name), inbox, &headers, payload);
    client.output.adopt(memory);
}

fn rejects_direct(client: &Client, stream: &node_delivery::StreamHandle) -> bool {
    let Ok(listening) = client.session.listening(stream) else { return false };
    let known = client.stream_of(&listening);
    known.has_declined_direct && !known.config.allow_direct
}

pub async fn delete(client: &Client, name: &str, request: &[u8]) -> Result<Value> {
    let stream = client.session.stream_for(Delete, name).await?;
    if config_unless_sealed(client, &stream)?.deny_delete {
        return Err(Failure::new(500, 10057, "message delete not permitted"));
    }
    let offset = json::parse::<Request>(request)?.offset().ok_or_else(|| Failure::bad_request("bad request"))?;
    if client.session.delete_message(&stream, offset).await? {
        return Ok(json!({"success": true}));
    }

    let view = client.delivery().streams().describe(&client.session.stream_for(Describe, name).await?).await?;
    if (view.start..view.next).contains(&offset) {
        return Err(Failure::new(400, 10043, format!("sequence {} not found", offset + 1)));
    }
    Err(Failure::new(500, 10057, "no message found"))
}

pub async fn purge(client: &Client, name: &str, request: &[u8]) -> Result<Value> {
    let stream = client.session.stream_for(Delete, name).await?;
    if config_unless_sealed(client, &stream)?.deny_purge {
        return Err(Failure::new(500, 10110, "stream purge not permitted"));
    }
    let request: Request = json::parse(request)?;
    if (request.seq > 0 && request.keep > 0) || !(request.filter.is_empty() || subject::is_valid(&request.filter)) {
        return Err(Failure::bad_request("bad request"));
    }

    client.audit(format_args!("purge of stream {name}"));
    let purge = PurgeRequest {
        before: request.offset(),
        keep: request.keep,
        pattern: Some(request.filter).filter(|it| !it.is_empty()),
    };
    Ok(json!({"success": true, "purged": client.session.purge(&stream, purge).await?}))
}

fn config_unless_sealed(client: &Client, stream: &node_delivery::StreamHandle) -> Result<Config> {
    let config = StreamConfig::of(&client.session.listening(stream)?).config;
    if config.sealed { Err(UnmetCondition::Sealed.into()) } else { Ok(config) }
}
