//! JetStream's requests: finds the one that a subject names, and answers with its JSON or its error.
mod consumers;
mod messages;
mod pauses;
mod streams;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use node_base::memory::Charge;
use node_cluster::access::Rate;
use node_delivery::StreamHandle;
use node_queues::subjects::{Recipients, ReplyInbox, server_name};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

use super::LISTENER;
use super::client::Client;
use super::failure::{Failure, Result};

/// Clients wait for seconds, so a request that takes this long is given up.
const WITHIN: Duration = Duration::from_secs(60);
/// The names, and the descriptions, of one page of a list.
const NAMES_MAX: usize = 1_024;
const DESCRIPTIONS_MAX: usize = 256;

/// `asked` is the request's subject without `$JS.API.`.
pub async fn serve(client: &Client, asked: &str, request: &[u8], inbox: Option<ReplyInbox>) {
    let began = Instant::now();
    let is_get = asked.contains(".GET.");
    let Some(_turn) = turn(client, is_get, began + WITHIN).await else { return };
    let account = client.output.account();
    let mut memory =
        if is_get { account.take_some(client.shared.config.payload_bytes_max).await } else { account.charge(0) };
    if let Some(names) = asked.strip_prefix("DIRECT.GET.") {
        if let Some(inbox) = inbox {
            drop(timeout(WITHIN, Box::pin(messages::direct(client, names, request, &inbox, memory))).await);
        }
        return;
    }

    let dispatching = Box::pin(dispatch(client, asked, request, &mut memory));
    let Ok((kind, outcome)) = timeout(WITHIN, dispatching).await else { return };
    client.shared.metrics().api(LISTENER, kind).observe(began.elapsed(), outcome.is_err());
    client.shared.answered.fetch_add(1, Relaxed);
    client.shared.failed.fetch_add(outcome.is_err().into(), Relaxed);
    let recipients = match asked.strip_prefix("STREAM.MSG.GET.") {
        Some(stream) if outcome.is_ok() => Recipients::ReadersOf(stream),
        _ => Recipients::All,
    };
    let mut answer = outcome.unwrap_or_else(|failure| json!({"error": failure}));
    answer["type"] = format!("io.nats.jetstream.api.v1.{kind}_response").into();
    if let Some(inbox) = inbox {
        client.output.wait_for_space().await;
        let answer = answer.to_string();
        if is_get {
            client.quota.throttle.spend(Rate::Consume, answer.len());
        }
        client.answer_only(recipients, &inbox, &[], answer.as_bytes());
        client.output.adopt(memory);
    }
}

/// A get waits for the client's quota, without a turn. `None` if the client has gone, or has given up by `until`.
async fn turn(client: &Client, is_get: bool, until: Instant) -> Option<SemaphorePermit<'_>> {
    loop {
        let turn = client.turns.acquire().await.ok();
        if !is_get || !client.quota.is_in_debt(Rate::Consume) {
            return turn;
        }
        drop(turn);
        tokio::select! {
            biased;
            () = client.gone() => return None,
            paid = timeout_at(until, client.quota.throttle.wait(Rate::Consume)) => paid.ok()?,
        }
    }
}

/// The kind of the response, and its fields. `memory` grows to cover a message that the response carries.
async fn dispatch(client: &Client, asked: &str, request: &[u8], memory: &mut Charge) -> (&'static str, Result<Value>) {
    match asked.split('.').collect::<Vec<_>>()[..] {
        ["INFO"] => ("account_info", streams::account(client).await),
        ["STREAM", "CREATE", name] => ("stream_create", streams::create(client, name, request).await),
        ["STREAM", "UPDATE", name] => ("stream_update", streams::update(client, name, request).await),
        ["STREAM", "INFO", name] => ("stream_info", streams::info(client, name, request).await),
        ["STREAM", "DELETE", name] => ("stream_delete", streams::delete(client, name).await),
        ["STREAM", "NAMES"] => ("stream_names", streams::names(client, request).await),
        ["STREAM", "LIST"] => ("stream_list", streams::list(client, request).await),

        ["STREAM", "PURGE", name] => ("stream_purge", messages::purge(client, name, request).await),
        ["STREAM", "MSG", "GET", name] => ("stream_msg_get", messages::get(client, name, request, memory).await),
        ["STREAM", "MSG", "DELETE", name] => ("stream_msg_delete", messages::delete(client, name, request).await),

        ["CONSUMER", "CREATE", stream, ref rest @ ..] | ["CONSUMER", "DURABLE", "CREATE", stream, ref rest @ ..] => {
            ("consumer_create", Box::pin(consumers::create(client, stream, rest, request)).await)
        }
        ["CONSUMER", "INFO", stream, name] => ("consumer_info", consumers::info(client, stream, name).await),
        ["CONSUMER", "DELETE", stream, name] => ("consumer_delete", consumers::delete(client, stream, name).await),
        ["CONSUMER", "PAUSE", stream, name] => {
            ("consumer_pause", Box::pin(pauses::pause(client, stream, name, request)).await)
        }
        ["CONSUMER", "NAMES", stream] => ("consumer_names", consumers::names(client, stream, request).await),
        ["CONSUMER", "LIST", stream] => ("consumer_list", consumers::list(client, stream, request).await),
        _ => ("unknown", Err(Failure::bad_request(format!("the request $JS.API.{asked} is not supported")))),
    }
}

/// A request for a list.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listing {
    offset: usize,
    /// Only the streams that listen to a subject of this pattern.
    subject: String,
}

impl Listing {
    fn part<T>(&self, all: Vec<T>, limit: usize) -> (Vec<T>, Value) {
        let page = json!({"total": all.len(), "offset": self.offset, "limit": limit});
        (all.into_iter().skip(self.offset).take(limit).collect(), page)
    }
}

/// The leader and the other replicas of a stream, if the cluster has several nodes. This node knows only whether a
/// replica's node lives.
fn cluster_of(client: &Client, stream: &StreamHandle) -> Option<Value> {
    let image = client.shared.image();
    let leader = client.shared.leader(stream.group()).node;
    let others = image
        .placed(stream.group())
        .filter(|_| image.nodes.len() > 1)?
        .nodes()
        .into_iter()
        .filter(|node| Some(*node) != leader);
    let replica = |node| {
        let is_alive = client.shared.is_alive(node);
        json!({"name": server_name(node), "current": is_alive, "offline": !is_alive, "active": u8::from(is_alive)})
    };
    let replicas: Vec<Value> = others.map(replica).collect();
    let leader = leader.map(server_name).unwrap_or_default();
    Some(json!({"name": client.shared.cluster_id(), "leader": leader, "replicas": replicas}))
}
