//! A client's request for the next messages of a consumer: waits for them, and ends with the status that says why.
//! Invariant: a take that has begun is delivered, even if the pull expires meanwhile.
use std::sync::Arc;
use std::time::Duration;

use model::subject;
use node_cluster::access::Read;
use node_delivery::{NamedCursor, PullError, StreamError};
use node_queues::subjects::ReplyInbox;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::nats::Headers;

use super::carried::Carried;
use super::client::{Client, REMEMBERED_MAX};
use super::consumer::Consumer;
use super::failure::{Failure, Result};
use super::flow::{Flow, Sent};
use super::json;
use super::source::{Demand, Source};

/// Stands for a pull that never expires.
const FOR_EVER: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// Clients give up a moment after `expires`, and would take a later status for the end of their next pull.
const EARLY: Duration = Duration::from_millis(2);
const HEARTBEAT_NANOS_MIN: i64 = 10 * json::NANOS_PER_MS;
/// The statuses that say what the pull has not got. Clients take that as leave to ask for it again.
const WITH_PENDING: [&str; 5] = [
    "408 Request Timeout",
    "409 Batch Completed",
    "409 Message Size Exceeds MaxBytes",
    "409 Leadership Change",
    "409 Server Shutdown",
];

pub struct Asked {
    stream: String,
    consumer: String,
    inbox: ReplyInbox,
    request: Result<Request>,
    at: Instant,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct Request {
    batch: i64,
    max_bytes: i64,
    expires: i64,
    idle_heartbeat: i64,
    no_wait: bool,
}

/// What a pull still wants.
struct Left {
    messages: usize,
    bytes: Option<usize>,
}

impl Asked {
    /// The body is empty, a number of messages, or JSON.
    pub fn new(stream: &str, consumer: &str, body: &[u8], inbox: ReplyInbox) -> Self {
        let count = str::from_utf8(body.trim_ascii()).ok().and_then(|text| text.parse().ok());
        let request = count.map_or_else(|| Request::read(body), |batch| Ok(Request { batch, ..Request::default() }));
        Self { stream: stream.to_owned(), consumer: consumer.to_owned(), inbox, request, at: Instant::now() }
    }

    /// Whether the pull is for the consumer of these dotted names.
    pub fn is_for(&self, names: &str) -> bool {
        names.split_once('.') == Some((self.stream.as_str(), self.consumer.as_str()))
    }
}

impl Request {
    fn read(body: &[u8]) -> Result<Self> {
        let fields: Map<String, Value> = json::parse(body)?;
        if ["group", "min_pending", "min_ack_pending"].iter().any(|name| fields.get(*name).is_some_and(json::is_set)) {
            return Err(Failure::bad_request("priority groups are not supported"));
        }
        let request: Self = serde_json::from_value(fields.into()).map_err(Failure::bad_request)?;
        if request.idle_heartbeat > request.expires.max(0) / 2 {
            return Err(Failure::bad_request("heartbeat value too large"));
        }
        Ok(request)
    }

    /// The status with which the consumer rejects the pull.
    fn rejection(&self, consumer: &Consumer) -> Option<String> {
        if !consumer.config.push.deliver_subject.is_empty() {
            return Some("409 Consumer is push based".to_owned());
        }
        let pulls = &consumer.config.pulls;
        let exceeds = |asked: i64, max: i64| max > 0 && asked > max;
        if exceeds(self.batch, pulls.max_batch) {
            Some(format!("409 Exceeded MaxRequestBatch of {}", pulls.max_batch))
        } else if exceeds(self.expires, pulls.max_expires) {
            let max = Duration::from_millis(json::ms(pulls.max_expires)?.unsigned_abs());
            Some(format!("409 Exceeded MaxRequestExpires of {max:?}"))
        } else if exceeds(self.max_bytes, pulls.max_bytes) {
            Some(format!("409 Exceeded MaxRequestMaxBytes of {}", pulls.max_bytes))
        } else {
            None
        }
    }
}

/// The places that a pull holds, on its connection and on its node; `None` if it is rejected, and told so.
pub fn admit<'a>(client: &'a Client, asked: &Asked) -> Option<[SemaphorePermit<'a>; 2]> {
    if !subject::is_name(&asked.consumer) {
        client.no_responders(&asked.inbox, "$JS.API.CONSUMER.MSG.NEXT");
        return None;
    }
    let places = client.flows.try_acquire().ok().zip(client.shared.pulls.try_acquire().ok());
    if places.is_none() {
        // Clients take this status for the consumer's own `max_waiting`, and pull again.
        let limit = "a NATS connection or this node has too many waiting pull requests";
        client.shared.note_limit(limit, client.session.caller.address);
        client.answer_status(&asked.inbox, Headers::status("409 Exceeded MaxWaiting"));
    }
    places.map(Into::into)
}

pub async fn run(client: &Client, asked: Asked, carried: Carried) {
    let Asked { stream, consumer, inbox, request, at } = asked;
    let subject = || format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
    let finding = async {
        let cursor = client.session.stream_for(Read, &stream).await?.cursor(&consumer);
        let known = client.consumers.lock().get(&(stream.clone(), consumer.clone())).cloned();
        let consumer = if let Some(known) = known { known } else { describe(client, &cursor).await? };
        client.session.authorize_consumer(Read, &cursor, consumer.ephemeral.as_ref())?;
        Result::Ok((cursor, consumer))
    };

    let found = finding.await;
    let is_refused = found.is_err() || request.is_err();
    match (found, request) {
        (Ok((cursor, consumer)), Ok(request)) => {
            let flow = Flow {
                client,
                cursor,
                inbox,
                subscriber: None,
                sent: Sent::now(None),
                carried: carried.into(),
                waiter: Default::default(),
            };
            let heartbeat =
                if request.idle_heartbeat > 0 { request.idle_heartbeat.max(HEARTBEAT_NANOS_MIN) } else { 0 };
            tokio::select! {
                biased;
                () = serve(&flow, consumer, request, at) => {}
                () = flow.beat(heartbeat) => {}
            }
        }
        (Err(failure), _) if failure.is_gone() => client.no_responders(&inbox, &subject()),
        (Err(failure), _) if failure.code == 403 => client.violate(&subject()),
        (Err(_), _) => client.answer_status(&inbox, Headers::status("409 Leadership Change")),
        (_, Err(failure)) => {
            client.answer_status(&inbox, Headers::status(&format!("400 Bad Request - {}", failure.description)))
        }
    }
    client.shared.apis.pull.observe(at.elapsed(), is_refused);
}

/// Asks the leader for the consumer, and remembers it.
async fn describe(client: &Client, cursor: &NamedCursor) -> Result<Arc<Consumer>> {
    let key = (cursor.stream.name().to_owned(), cursor.name.clone());
    client.consumers.lock().remove(&key);
    let (_, view) = client.session.consumer_for(Read, cursor.stream.name(), &cursor.name).await?;
    let consumer = Arc::new(Consumer::of(&view)?);

    let mut consumers = client.consumers.lock();
    if consumers.len() >= REMEMBERED_MAX {
        consumers.pop_first();
    }
    consumers.insert(key, consumer.clone());
    Ok(consumer)
}

async fn serve(flow: &Flow<'_>, mut consumer: Arc<Consumer>, request: Request, at: Instant) {
    let bytes = json::limit(request.max_bytes).map(|bytes| bytes as usize);
    let mut left = Left { messages: request.batch.max(1) as usize, bytes };
    let status = loop {
        let failure = match deliver(flow, &consumer, request, at, &mut left).await {
            Ok(None) => return,
            Ok(Some(status)) => break status,
            Err(StreamError::NotPulled(PullError::TooLarge)) => break "409 Message Size Exceeds MaxBytes".to_owned(),
            Err(StreamError::NotPulled(PullError::Reconfigured)) => match describe(flow.client, &flow.cursor).await {
                Ok(known) => {
                    consumer = known;
                    continue;
                }
                Err(failure) => failure,
            },
            Err(error) => error.into(),
        };

        flow.client.consumers.lock().remove(&(flow.cursor.stream.name().to_owned(), flow.cursor.name.clone()));
        break match failure {
            _ if failure.code == 403 => return flow.client.violate(flow.inbox.subject()),
            _ if failure.is_gone() => "409 Consumer Deleted".to_owned(),
            _ if failure.is_unavailable() => "409 Leadership Change".to_owned(),
            _ => format!("409 {}", failure.description),
        };
    };

    let mut headers = Headers::status(&status);
    if WITH_PENDING.contains(&status.as_str()) {
        headers = headers.with("Nats-Pending-Messages", left.messages.to_string());
        headers = headers.with("Nats-Pending-Bytes", left.bytes.unwrap_or(0).to_string());
    }
    flow.send_status(headers, "");
}

/// Returns the status that ends the pull, if it needs one.
async fn deliver(
    flow: &Flow<'_>,
    consumer: &Consumer,
    request: Request,
    at: Instant,
    left: &mut Left,
) -> std::result::Result<Option<String>, StreamError> {
    if let Some(rejection) = request.rejection(consumer) {
        // The consumer may have changed, which only a take would tell.
        flow.client.consumers.lock().remove(&(flow.cursor.stream.name().to_owned(), flow.cursor.name.clone()));
        return Ok(Some(rejection));
    }
    let expires = json::ms(request.expires).map(|ms| Duration::from_millis(ms.unsigned_abs()));
    let until = at + expires.unwrap_or(FOR_EVER).saturating_sub(EARLY);
    let ends = |status: &str| Ok(Some(status.to_owned()));
    let may_wait = !request.no_wait || expires.is_some();
    let source = Source::new(flow, consumer, !request.no_wait);

    let mut has_some = false;
    while flow.is_wanted() {
        if flow.client.quota.holds_takes_back() {
            let waits = may_wait && !(request.no_wait && has_some);
            let expired = sleep_until(if waits { until } else { at });
            match Box::pin(source.wait_for_quota(expired)).await? {
                true => {}
                false if !flow.is_wanted() => break,
                false => return ends(if waits { "408 Request Timeout" } else { "404 No Messages" }),
            }
        }
        let round = source.round(Demand { messages: left.messages, bytes: left.bytes, may_wait }).await?;
        left.messages = left.messages.saturating_sub(round.messages);
        left.bytes = left.bytes.map(|bytes| bytes.saturating_sub(round.bytes));
        if left.messages == 0 || left.bytes == Some(0) {
            return if left.bytes > Some(0) { ends("409 Batch Completed") } else { Ok(None) };
        }

        has_some = left.messages < request.batch.max(1) as usize;
        let _while_it_waits = flow.client.waiting_pulls.subscribe();
        if Instant::now() >= until {
            return ends("408 Request Timeout");
        }
        if !round.is_drained {
            continue;
        }
        if !may_wait || (request.no_wait && has_some) {
            return ends("404 No Messages");
        }
        if flow.client.delivery().waiting_for(&flow.cursor) as i64 >= consumer.config.pulls.max_waiting {
            return ends("409 Exceeded MaxWaiting");
        }
        match timeout_at(until, source.news()).await {
            Ok(news) => news?,
            Err(_) => return ends("408 Request Timeout"),
        }
    }
    // Where other nodes exist, the client connects to one and pulls again without an error.
    let shared = &flow.client.shared;
    if shared.is_stopping() && shared.image().nodes.len() == 1 { ends("409 Server Shutdown") } else { Ok(None) }
}
