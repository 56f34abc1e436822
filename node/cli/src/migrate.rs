//! `flotilla migrate`: moves the logs and groups of a running broker, the source, into this cluster.
//!
//! Each log has one writable side, and each group one active side. Records and positions are copied from that side to
//! the other. The cluster keeps all progress, so any command can be killed and repeated. In doubt a message is
//! repeated, never skipped. Kafka and NATS implement [`source::Source`] and share one copy loop. Redis is copied once,
//! at the cutover, and RabbitMQ moves its own messages.

mod args;
mod assess;
mod endpoint;
mod kafka;
mod ledger;
mod nats;
mod rabbitmq;
mod redis;
mod source;
mod status;

use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::output::Format;
pub use args::Options;
use args::{Run, Verb};
use endpoint::{Endpoint, Protocol};

/// What every verb knows about the two sides.
pub struct Context {
    pub source: Endpoint,
    /// Flotilla's admin addresses.
    pub admin: String,
    /// The virtual host in Flotilla.
    pub vhost: String,
    pub format: Format,
    /// The most bytes to read from the source in a second.
    pub rate: Option<u64>,
    target: Option<String>,
}

impl Context {
    /// Flotilla's addresses for the protocol of the source. Log in there with `credentials::for_clients`.
    pub async fn target_addresses(&self) -> anyhow::Result<Vec<String>> {
        if let Some(target) = &self.target {
            return Ok(target.split(',').map(str::to_owned).collect());
        }

        let scheme = self.source.protocol.scheme();
        let cluster: Value = crate::get(&self.admin, "/v1/cluster").await?.json()?;
        let nodes = cluster["nodes"].as_array().context("the cluster lists no nodes")?;
        let addresses = nodes.iter().filter_map(|node| node[scheme].as_str());
        let addresses: Vec<String> = addresses.map(str::to_owned).collect();
        ensure!(!addresses.is_empty(), "no node advertises a {scheme} listener: enable it, or use --target");
        Ok(addresses)
    }
}

async fn dry_run(context: &Context, run: &Run) -> anyhow::Result<ExitCode> {
    let protocol = context.source.protocol;
    ensure!(run.acl_file.is_none() || protocol == Protocol::Kafka, "--acl-file applies only to a Kafka source");
    let report = match protocol {
        Protocol::Nats => Box::pin(nats::assess(context, run)).await?,
        Protocol::Redis => Box::pin(redis::assess(context, run)).await?,
        Protocol::Amqp => Box::pin(rabbitmq::assess(context, run)).await?,
        _ => anyhow::bail!("this build has no dry run for this source"),
    };
    report.print(context.format, context.rate)
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Options { admin, output, source, target, vhost, rate, verb } = options;
    let url = match &verb {
        Verb::Run(run) => run.url.clone(),
        _ => source.url.clone().context("use --source")?,
    };
    let source = Endpoint::new(&url, &source)?;
    let rate = rate.map(|rate| rate.0);
    let context = Context { source, admin: admin.admin, vhost, format: output.output, rate, target };
    match (&verb, context.source.protocol) {
        (Verb::Run(run), _) if run.dry_run => Box::pin(dry_run(&context, run)).await,
        (_, Protocol::Kafka) => Box::pin(kafka::run(&context, &verb)).await,
        (_, Protocol::Nats) => Box::pin(nats::run(&context, &verb)).await,
        (_, Protocol::Redis) => Box::pin(redis::run(&context, &verb)).await,
        (_, Protocol::Amqp) => Box::pin(rabbitmq::run(&context, &verb)).await,
    }
}

/// Runs a verb with the copy loop.
async fn drive(_source: &impl source::Source, _context: &Context, _verb: &Verb) -> anyhow::Result<ExitCode> {
    anyhow::bail!("this build has no copy loop")
}
