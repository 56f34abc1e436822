//! The dry run for NATS. It sends a temporary node the same definitions as a migration would.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_nats::ServerInfo;
use model::limits::{STREAM_BYTES_MAX, STREAM_BYTES_SPARE};
use node_client::Credentials;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use super::api::{Consumer, DROPPED_FIELDS, Listing, Rejection, Stream};
use super::client::Client;
use crate::Context;
use crate::args::{Run, is_selected};
use crate::assess::{Report, TemporaryNode};
use crate::source::Side;
use crate::web::SourceApi;

/// The shortest time over which the rate of publishes is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The memory of a stream that new keys can fill, and roughly what a message needs for its key and for its TTL.
const INDEX_BYTES_MAX: u64 = (STREAM_BYTES_MAX - STREAM_BYTES_SPARE) as u64;
const KEY_BYTES: u64 = 102;
const TTL_BYTES: u64 = 80;
const READ_REMEDY: &str = "Allow the user to publish to $JS.API.STREAM.LIST and $JS.API.CONSUMER.LIST.*.";
const CONFIG_REMEDY: &str = "Change the configuration at the source, or leave the stream out with --only.";

pub async fn assess(context: &Context, run: &Run) -> Result<Report> {
    let source = super::source_client(context);
    let server = source.server_info().await?;
    let mut report = Report::new(format!("NATS {} at {}", server.version, context.source.addresses.join(",")));
    let node = TemporaryNode::start().await?;
    let trial = Client::new(Side::Flotilla, vec![node.nats.clone()], Credentials::default());

    check_server(&mut report, &server, &trial.server_info().await?);
    match Box::pin(monitoring(context, run)).await {
        Ok(varz) => check_transports(&mut report, &varz),
        Err(error) => report.unknown(
            "server",
            "leaf nodes, gateways, WebSocket and MQTT",
            format!("Flotilla supports none of them, and only the monitoring port shows them: {error:#}."),
            "Pass the URL of the monitoring port in --source-http.",
        ),
    }

    let sampled = Instant::now();
    let Listing { online: mut streams, offline } = match source.streams().await {
        Ok(listing) => listing,
        Err(error) => {
            report.unknown("stream", "*", format!("The streams cannot be listed: {error:#}."), READ_REMEDY);
            return Ok(report);
        }
    };
    for name in offline.iter().filter(|name| is_selected(&run.only, name)) {
        report.unknown("stream", name, "It is offline.", "Start its servers, or leave it out with --only.");
    }
    streams.retain(|stream| is_selected(&run.only, stream.name()));
    report.found.logs = streams.iter().map(Stream::to_log).collect();
    for stream in &streams {
        let consumers = source.consumers(stream.name()).await.unwrap_or_else(|error| {
            let reason = format!("The consumers cannot be listed: {error:#}.");
            report.unknown("consumer", format!("{}/*", stream.name()), reason, READ_REMEDY);
            Vec::new()
        });
        check_stream(&mut report, stream);
        check_consumers(&mut report, stream, &consumers);
        try_definitions(&mut report, &trial, stream, &consumers).await?;
    }

    sleep_until(sampled + SAMPLE_INTERVAL).await;
    let published = source.streams().await.ok().and_then(|later| published_bytes(&streams, &later.online));
    let usage = &mut report.usage;
    usage.logs = streams.len() as u64;
    usage.partitions = usage.logs;
    usage.bytes = Some(streams.iter().map(|stream| stream.state.bytes).sum());
    usage.messages = Some(streams.iter().map(|stream| stream.state.messages).sum());
    usage.bytes_per_second = published.map(|bytes| bytes / sampled.elapsed().as_secs());
    Ok(report)
}

/// Estimates what was published between two listings. `None` if a stream has kept no message to take the size from.
fn published_bytes(earlier: &[Stream], later: &[Stream]) -> Option<u64> {
    let later: BTreeMap<_, _> = later.iter().map(|stream| (stream.name(), &stream.state)).collect();
    let mut bytes = 0;
    for stream in earlier {
        let state = later.get(stream.name())?;
        if state.end > stream.state.end {
            bytes += state.end.abs_diff(stream.state.end) * state.bytes.checked_div(state.messages)?;
        }
    }
    Some(bytes)
}

fn check_server(report: &mut Report, server: &ServerInfo, flotilla: &ServerInfo) {
    if server.version.split('.').map_while(|number| number.parse::<u32>().ok()).lt([2, 9]) {
        report.blocks("server", "version", "The copy needs nats-server 2.9 or newer.", "Upgrade the source.");
    }
    let [theirs, ours] = [server, flotilla].map(|info| info.max_payload);
    if theirs > ours {
        let reason = format!("The source accepts messages of {theirs} bytes, and Flotilla's default is {ours}.");
        report.changes("server", "max_payload", reason, "Raise nats.payload_bytes_max, which allows up to 16 MiB.");
    }
    if server.domain.is_some() {
        report.changes("server", "domain", "Flotilla has no JetStream domains.", "Remove the domain from the clients.");
    }
    if server.auth_required {
        let remedy = "Create users with passwords, NKeys or certificates, and repeat the dry run for each account.";
        report.unknown("server", "users", "A client cannot read users, permissions or other accounts.", remedy);
    }
    let reason = "Nothing is copied back to NATS after a cutover.";
    report.changes("server", "rollback", reason, "Test each application first, and cut over with --no-rollback.");
}

fn check_transports(report: &mut Report, varz: &Value) {
    let is_positive = |number: &Value| number.as_u64().is_some_and(|number| number > 0);
    let remedy = "Connect those clients directly to Flotilla's NATS port, or keep them on NATS.";
    if is_positive(&varz["leafnodes"]) || varz["leaf"]["remotes"].is_array() {
        report.blocks("server", "leaf nodes", "A nats-server cannot connect to Flotilla as a leaf or a hub.", remedy);
    }
    for listener in ["leaf", "gateway", "websocket", "mqtt"] {
        if is_positive(&varz[listener]["port"]) {
            report.changes("listener", listener, "The source has this listener, and Flotilla does not.", remedy);
        }
    }
}

fn check_stream(report: &mut Report, stream: &Stream) {
    let name = stream.name();
    for field in DROPPED_FIELDS {
        if stream.config.get(field).is_some_and(|value| *value != json!({})) {
            let reason = format!("The copy omits {field}, which Flotilla refuses.");
            report.changes("stream", name, reason, "Remove the field where an application declares the stream.");
        }
    }
    if stream.config["allow_atomic"] == true || stream.config["allow_batched"] == true {
        report.changes("stream", name, "Flotilla rejects batch publishes.", "Publish each message separately.");
    }
    if stream.config["storage"] == "memory" {
        let remedy = "Publish asynchronously, and fetch in batches.";
        report.changes("stream", name, "Flotilla has no memory storage, and syncs each message to disk.", remedy);
    }

    let messages = stream.state.messages;
    let key_bytes = if stream.is_indexed() { messages.saturating_mul(KEY_BYTES) } else { 0 };
    report.usage.index_bytes += key_bytes;
    let remedy = "Purge unused keys, keep less history, or split the stream.";
    if key_bytes > INDEX_BYTES_MAX {
        let limit = INDEX_BYTES_MAX / KEY_BYTES;
        let reason = format!("The stream keeps {messages} messages by subject, and Flotilla's limit is about {limit}.");
        report.blocks("stream", name, reason, remedy);
    } else if stream.config["allow_msg_ttl"] == true && messages > (INDEX_BYTES_MAX - key_bytes) / TTL_BYTES {
        report.unknown("stream", name, format!("The stream does not fit if {messages} messages have a TTL."), remedy);
    }
}

fn check_consumers(report: &mut Report, stream: &Stream, consumers: &[Consumer]) {
    let mut members = vec![format!("stream {}", stream.name())];
    for consumer in consumers {
        let name = format!("{}/{}", stream.name(), consumer.name);
        report.usage.pending += consumer.num_ack_pending;
        members.push(format!("consumer {name}"));
        if !consumer.is_copied() {
            let reason = "An ephemeral consumer without acknowledgements is not copied.";
            report.changes("consumer", name, reason, "Its client creates it again.");
        } else if consumer.num_ack_pending > 0 {
            let reason = "Delivery counts restart, and messages after the oldest pending one may be delivered again.";
            report.changes("consumer", name, reason, "Let the workers finish their messages before the cutover.");
        }
    }
    report.together(members, "A stream moves with all its publishers and consumers.");
}

async fn try_definitions(report: &mut Report, trial: &Client, stream: &Stream, consumers: &[Consumer]) -> Result<()> {
    let name = stream.name();
    if let Err(error) = trial.create_stream(stream).await {
        return report_rejection(report, "stream", name, error);
    }
    report.fits("stream", name);
    for consumer in consumers.iter().filter(|consumer| consumer.is_copied()) {
        let label = format!("{name}/{}", consumer.name);
        match trial.put_consumer(name, consumer).await {
            Ok(_) => report.fits("consumer", label),
            Err(error) => report_rejection(report, "consumer", &label, error)?,
        }
    }
    trial.call::<Value>(&format!("STREAM.DELETE.{name}"), &json!({})).await.map(drop)
}

/// Any other error ends the dry run, which must not succeed with a definition that it has not tried.
fn report_rejection(report: &mut Report, kind: &str, name: &str, error: anyhow::Error) -> Result<()> {
    let Some(rejection) = error.downcast_ref::<Rejection>().filter(|rejection| rejection.code != 503) else {
        return Err(error.context(format!("the temporary node failed to try the {kind} {name}")));
    };
    report.blocks(kind, name, format!("Flotilla refuses it: {rejection}."), CONFIG_REMEDY);
    Ok(())
}

/// Gets `/varz`, which needs no login.
async fn monitoring(context: &Context, run: &Run) -> Result<Value> {
    let url = run.source_http.as_deref().context("its URL was not given")?;
    let tls = context.source.credentials.tls.clone().filter(|_| url.starts_with("https://"));
    let varz = SourceApi::new(url, Credentials { tls, ..Credentials::default() })?.get("varz").await?;
    varz.filter(|varz| varz["leafnodes"].is_number()).context("the port does not serve /varz")
}
