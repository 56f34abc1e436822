//! INFO and CONFIG, which concern this node alone, but for the keyspace and the numbers of channels.
use std::sync::atomic::Ordering;

use model::controller::security::Resource;
use node_cluster::access::AlterConfigs;
use node_queues::subjects::ChannelKind;
use wire::resp::{Reply, shown};

use super::keys::{self, glob};
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::stats::{Calls, Counts};
use crate::words::Words;
use crate::{LISTENER, REDIS_VERSION};

/// The one parameter of CONFIG.
const BLOCK_ENTRIES: &str = "stream-node-max-entries";

pub async fn info(client: &Client, words: Words<'_>) -> Result<Reply> {
    let is_named = |name: &str| words.0.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = words.is_empty() || ["default", "all", "everything"].into_iter().any(is_named);

    // Probes send a plain INFO, which must not wait for another node.
    let mut keyspace = None;
    if is_named("keyspace") {
        let count = keys::count(client).await?;
        keyspace = Some(("Keyspace", Vec::from_iter((count > 0).then(|| format!("db0:keys={count}")))));
    }

    let wanted = sections(client).into_iter().chain(keyspace).filter(|(title, _)| wants_all || is_named(title));
    let texts =
        wanted.map(|(title, lines)| [vec![format!("# {title}")], lines, vec![String::new()]].concat().join("\r\n"));
    Ok(Reply::Text(texts.collect::<Vec<_>>().join("\r\n")))
}

fn sections(client: &Client) -> Vec<(&'static str, Vec<String>)> {
    let Counts { commands, errors } = client.shared.stats.counts.lock().clone();
    let connected = client.shared.metrics().connections.get_or_create(&LISTENER).get();
    let channels = &client.shared.metrics().traffic.channels;
    let server = vec![
        format!("redis_version:{REDIS_VERSION}"),
        format!("flotilla_version:{}", env!("CARGO_PKG_VERSION")),
        "redis_mode:standalone".to_owned(),
        format!("tcp_port:{}", client.via.port()),
    ];
    let stats = vec![
        format!("total_commands_processed:{}", commands.values().map(|calls| calls.all).sum::<u64>()),
        format!("total_error_replies:{}", errors.values().sum::<u64>()),
        format!("pubsub_channels:{}", client.subjects().channel_count(ChannelKind::Plain)),
        format!("pubsub_patterns:{}", client.subjects().channel_count(ChannelKind::Pattern)),
        format!("pubsubshard_channels:{}", client.subjects().channel_count(ChannelKind::Sharded)),
        format!("client_output_buffer_limit_disconnections:{}", channels.slow_clients.get()),
    ];
    vec![
        ("Server", server),
        (
            "Clients",
            vec![
                format!("connected_clients:{connected}"),
                format!("blocked_clients:{}", client.shared.stats.blocked()),
                format!("pubsub_clients:{}", channels.subscribers.get()),
            ],
        ),
        ("Persistence", vec!["loading:0".to_owned()]),
        ("Stats", stats),
        ("Replication", vec!["role:master".to_owned(), "connected_slaves:0".to_owned()]),
        ("Commandstats", commands.iter().map(|(name, calls)| calls_line(name, *calls)).collect()),
        ("Errorstats", errors.iter().map(|(code, count)| format!("errorstat_{code}:count={count}")).collect()),
        // Cluster clients reject a server without this.
        ("Cluster", vec!["cluster_enabled:1".to_owned()]),
    ]
}

fn calls_line(name: &str, calls: Calls) -> String {
    let Calls { all, took, failed, rejected } = calls;
    let micros = took.as_micros();
    let times = format!("usec={micros},usec_per_call={:.2}", micros as f64 / all.max(1) as f64);
    format!("cmdstat_{name}:calls={all},{times},rejected_calls={rejected},failed_calls={failed}")
}

pub fn config_get(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    // A pattern may be read once for each byte of the name, so their number is bounded.
    const PATTERNS_MAX: usize = 64;
    if words.0.len() > PATTERNS_MAX {
        return Err(Failure::err(format!("CONFIG GET accepts at most {PATTERNS_MAX} patterns")));
    }
    while !words.is_empty() {
        if glob(words.name()?)?.is_match(BLOCK_ENTRIES) {
            return Ok(Reply::Map(vec![(BLOCK_ENTRIES, client.shared.block_entries().to_string().into())]));
        }
    }
    Ok(Reply::Map(Vec::new()))
}

/// The value holds until the node stops.
pub fn config_set(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    client.access().authorize(&client.caller(), AlterConfigs, Resource::CLUSTER)?;
    if !words.has(BLOCK_ENTRIES) {
        return Err(Failure::err(format!("CONFIG SET supports only {BLOCK_ENTRIES}, not '{}'", shown(words.word()?))));
    }
    match words.count()? {
        0 => return Err(Failure::err(format!("{BLOCK_ENTRIES} must be 1 or more"))),
        entries => client.shared.block_entries.store(entries as u64, Ordering::Relaxed),
    }
    client.audit(format_args!("CONFIG SET {BLOCK_ENTRIES} {}", client.shared.block_entries()));
    Ok(Reply::OK)
}

pub fn reset_stats(client: &Client) -> Result<Reply> {
    client.access().authorize(&client.caller(), AlterConfigs, Resource::CLUSTER)?;
    *client.shared.stats.counts.lock() = Counts::default();
    Ok(Reply::OK)
}
