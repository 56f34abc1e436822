//! `flotilla queue ...`: declares, binds, shows and deletes queues. `exchange` shares the bindings.

pub(super) mod absent;
mod entries;
pub mod exchange;
mod operate;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use model::controller::topology::{DEFAULT_VHOST, LogKind, SUBJECTS_EXCHANGE};
use node_queues::{
    ArgumentsOf, BindingReport, DestinationKind, EntryForm, QueueCounts, QueueDeclaration, QueueKind, QueueReport,
    QueueStats, QueueTraffic, STREAM_IN_NAME_ONLY, Values, config_in_words,
};
use node_tools::output::{Format, UNKNOWN, bytes, counted, note, pairs, print, table, warn};
use node_tools::quantity::{argument, arguments};
use node_tools::{Admin, Output, api};
use serde_json::json;

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
    /// Virtual host
    #[arg(long, global = true, default_value = DEFAULT_VHOST)]
    vhost: String,
    #[command(subcommand)]
    verb: Verb,
}

/// The admin address, output format and virtual host of a command.
#[derive(Clone, Copy)]
struct At<'a> {
    address: &'a str,
    format: Format,
    vhost: &'a str,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List queues, streams and buckets with their message and consumer counts
    #[command(after_help = "Examples:\n  flotilla queue ls --vhost shop")]
    Ls,
    /// Show the message counts, settings, topic, leader and bindings of a queue, stream or key-value bucket
    #[command(after_help = "Examples:\n  flotilla queue describe jobs")]
    Describe {
        /// Queue name
        name: String,
    },
    /// Declare a queue, or turn an unused or marked topic into a queue
    #[command(after_help = "Examples:\n  flotilla queue declare jobs -a x-message-ttl=1h -a x-max-length-bytes=10MB")]
    Declare {
        /// Queue name
        name: String,
        /// Declare the queue as non-durable. This does not change how it is stored
        #[arg(long)]
        transient: bool,
        /// Delete the queue when its last consumer leaves
        #[arg(long)]
        auto_delete: bool,
        /// Queue argument, such as x-message-ttl=1h. Can be repeated
        #[arg(long, short, value_name = "KEY=VALUE", value_parser = argument)]
        argument: Vec<(String, String)>,
    },
    /// Bind a queue to an exchange
    #[command(after_help = "Examples:\n  flotilla queue bind amq.topic jobs --key 'order.*'")]
    Bind(Binding),
    /// Remove a binding of a queue
    #[command(after_help = "Examples:\n  flotilla queue unbind amq.topic jobs --key 'order.*'")]
    Unbind(Binding),
    /// Show messages, a Redis stream's entries or a bucket's keys without consuming them
    #[command(after_help = "Examples:
  flotilla queue peek jobs --from 100 -n 20 --body
  flotilla queue peek SHOP --subject 'shop.eu.>'
  flotilla queue peek KV_settings --key colour")]
    Peek(operate::Peek),
    /// Purge all messages from a queue, except those that are delivered and not yet acknowledged
    #[command(after_help = "Examples:\n  flotilla queue purge jobs")]
    Purge {
        /// Queue name
        name: String,
    },
    /// Free disk space by deleting a queue's history: the acknowledged and purged messages that `queue seek` can replay
    #[command(after_help = "Examples:\n  flotilla queue trim jobs")]
    Trim {
        /// Queue name
        name: String,
        /// Trim even if the queue has the type stream, its topic existed before the queue, or groups may be reading its
        /// topic
        #[arg(long)]
        force: bool,
    },
    /// Move dead-lettered messages back to their original queues, or to another queue
    #[command(after_help = "Examples:\n  flotilla queue redrive failed --limit 500")]
    Redrive(operate::Redrive),
    /// Move a queue's position backward or forward to an offset or a time, to replay or skip messages
    #[command(
        alias = "reset",
        after_help = "Examples:
  flotilla queue seek jobs --to 2h
  flotilla queue seek jobs --to 2026-01-31T12:00:00+01:00"
    )]
    Seek(operate::Seek),
    /// Delete a queue with its messages and bindings
    #[command(after_help = "Examples:\n  flotilla queue delete jobs")]
    Delete {
        /// Queue name
        name: String,
    },
}

#[derive(Debug, Args)]
struct Binding {
    /// Source exchange
    source: String,
    /// Destination queue or exchange
    destination: String,
    /// Binding key
    #[arg(long, short, alias = "routing-key", default_value = "")]
    key: String,
    /// Binding argument, such as x-match=any. Can be repeated
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = argument)]
    argument: Vec<(String, String)>,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let at = At { address: &options.admin.admin, format: options.output.output, vhost: &options.vhost };
    match options.verb {
        Verb::Ls => ls(at).await?,
        Verb::Describe { name } => describe(at, &name).await?,
        Verb::Declare { name, transient, auto_delete, argument } => {
            let arguments = arguments(ArgumentsOf::Queue, argument)?;
            let vhost = at.vhost.to_owned();
            let wanted = QueueDeclaration { vhost, name, durable: !transient, auto_delete, arguments };
            let response = api::declare_queue(at.address, &wanted).response().await?;
            let queue = response.json()?;
            print(at.format, &queue, |queue| {
                format!("declared queue {}, stored in topic {}\n", queue.name, queue.topic)
            })?;
            if queue.kind == QueueKind::StreamInNameOnly {
                warn(STREAM_IN_NAME_ONLY);
            }
            response.warn_of_rule();
        }
        Verb::Bind(binding) => bind(at, binding, DestinationKind::Queue).await?,
        Verb::Unbind(binding) => unbind(at, binding, DestinationKind::Queue).await?,
        Verb::Peek(peek) => operate::peek(at, peek).await?,
        Verb::Purge { name } => operate::purge(at, &name).await?,
        Verb::Trim { name, force } => operate::trim(at, &name, force).await?,
        Verb::Redrive(redrive) => operate::redrive(at, redrive).await?,
        Verb::Seek(seek) => operate::seek(at, seek).await?,
        Verb::Delete { name } => {
            let queue = report(at, &name).await.ok();
            api::delete_queue(at.address, &name, &json!({ "vhost": at.vhost })).await?;
            print_deleted(at.format, &name)?;
            note_dropped(queue.as_ref().map(std::slice::from_ref));
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn print_deleted(format: Format, name: &str) -> anyhow::Result<()> {
    print(format, &json!({ "name": name, "result": "deleted" }), |_| format!("deleted {name}\n"))
}

/// Names the kind of a deleted log, where the command's own name does not.
pub(super) fn note_kind(name: &str, kind: Option<LogKind>) {
    if let Some(kind) = kind {
        note(format!("{name} was a {kind}"));
    }
}

/// Says how many messages went with deleted queues, by their reports from before. `None` if they could not be listed.
pub(super) fn note_dropped(queues: Option<&[QueueReport]>) {
    for queue in queues.unwrap_or_default() {
        note_kind(&queue.name, queue.known_kind().filter(|kind| *kind != LogKind::Queue));
    }

    let waiting = |stats: QueueStats| stats.counts.ready + stats.counts.unacked + stats.counts.delayed;
    let total: Option<u64> = queues.and_then(|queues| queues.iter().map(|queue| queue.stats.map(waiting)).sum());
    match total {
        Some(total) => note(format!("dropped {}", counted(total, "message"))),
        None => note("dropped an unknown number of messages: a leader did not respond"),
    }
}

fn wanted(vhost: &str, binding: Binding, destination_type: DestinationKind) -> anyhow::Result<BindingReport> {
    let Binding { source, destination, key, argument } = binding;
    let arguments = arguments(ArgumentsOf::Binding, argument)?;
    Ok(BindingReport { vhost: vhost.to_owned(), source, destination, destination_type, key, arguments })
}

async fn bind(at: At<'_>, binding: Binding, to: DestinationKind) -> anyhow::Result<()> {
    let wanted = wanted(at.vhost, binding, to)?;
    let warnings = api::bind(at.address, &wanted).await?.warnings;
    print(at.format, &json!(wanted), |_| "bound\n".to_owned())?;
    warnings.iter().for_each(warn);
    Ok(())
}

/// Succeeds without such a binding, as in RabbitMQ. Only the node can compare arguments, so the bindings are counted.
async fn unbind(at: At<'_>, binding: Binding, to: DestinationKind) -> anyhow::Result<()> {
    let wanted = wanted(at.vhost, binding, to)?;
    let before = absent::binding_keys(at.address, &wanted).await;
    api::unbind(at.address, &wanted).await?;
    print(at.format, &json!(wanted), |_| "unbound\n".to_owned())?;

    if let Some(keys) = absent::binding_keys(at.address, &wanted).await
        && before.as_ref() == Some(&keys)
    {
        absent::binding(&wanted, &keys);
    }
    Ok(())
}

fn leader(queue: &QueueReport) -> String {
    queue.leader.map_or_else(|| "-".to_owned(), |node| node.to_string())
}

fn features(durable: bool, marks: &[(&str, bool)]) -> String {
    let kept = [("durable", durable)];
    let set = kept.iter().chain(marks).filter(|(_, set)| *set).map(|(name, _)| *name);
    set.collect::<Vec<_>>().join(",")
}

pub(super) fn shown(arguments: &Values) -> String {
    arguments.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

fn policy(queue: &QueueReport) -> String {
    let name = queue.policy.as_deref();
    name.map_or_else(|| "-".to_owned(), |name| format!("{name}: {}", shown(&queue.policy_definition)))
}

fn kind_name(queue: &QueueReport) -> String {
    queue.known_kind().map_or_else(|| "stream".to_owned(), |kind| kind.to_string())
}

/// A stream's kind, or else the flags that tell queues apart.
fn marks(queue: &QueueReport) -> String {
    if queue.known_kind() != Some(LogKind::Queue) {
        return kind_name(queue);
    }
    features(queue.durable, &[("exclusive", queue.exclusive), ("auto-delete", queue.auto_delete)])
}

async fn ls(at: At<'_>) -> anyhow::Result<()> {
    let mut queues = api::queues(at.address).await?;
    queues.retain(|queue| queue.vhost == at.vhost);
    print(at.format, &queues, |queues| {
        let row = |queue: &QueueReport| {
            let number = |of: fn(&QueueStats) -> u64| known(queue, |stats| of(stats).to_string());
            [
                queue.name.clone(),
                queue.topic.clone(),
                leader(queue),
                number(|stats| stats.counts.ready),
                number(|stats| stats.counts.unacked),
                number(|stats| stats.counts.delayed),
                number(|stats| stats.dead.all()),
                number(|stats| stats.counts.consumers),
                known(queue, oldest),
                marks(queue),
                shown(&queue.arguments),
            ]
        };
        let head = [
            "QUEUE",
            "TOPIC",
            "LEADER",
            "READY",
            "UNACKED",
            "DELAYED",
            "DEAD",
            "CONSUMERS",
            "OLDEST",
            "KIND",
            "ARGUMENTS",
        ];
        node_tools::terminal::table(head, &queues.iter().map(row).collect::<Vec<_>>(), &["TOPIC", "ARGUMENTS", "KIND"])
    })?;

    let silent = queues.iter().filter(|queue| queue.stats.is_none()).count();
    if silent > 0 {
        let queues = counted(silent as u64, "queue");
        warn(format!(
            "no leader responded for {queues}, so the counts there are unknown; see `flotilla cluster health`"
        ));
    }
    if queues.is_empty() {
        absent::vhost(at.address, at.vhost).await;
    }
    Ok(())
}

/// Formats one of the queue leader's figures, if the leader answered.
fn known(queue: &QueueReport, of: impl FnOnce(&QueueStats) -> String) -> String {
    queue.stats.as_ref().map_or_else(|| UNKNOWN.to_owned(), of)
}

/// The age of the oldest unacknowledged delivery.
fn oldest(stats: &QueueStats) -> String {
    let age = |ms: u64| format!("{:#}", jiff::SignedDuration::from_secs((ms / 1_000).cast_signed()));
    stats.counts.oldest_unacked_ms.map_or_else(|| "-".to_owned(), age)
}

fn messages(stats: &QueueStats) -> String {
    let QueueCounts { ready, unacked, delayed, .. } = stats.counts;
    format!("{ready} ready, {unacked} unacked, {delayed} delayed")
}

fn history(size: u64) -> String {
    let advice = if size > 0 { "; `flotilla queue trim` frees them" } else { "" };
    format!("{} of settled messages{advice}", bytes(size))
}

fn deaths(stats: &QueueStats) -> String {
    let each = stats.dead.by_reason().map(|(reason, count)| format!("{count} {reason}")).join(", ");
    format!("{each}; {} waiting to be dead-lettered", stats.counts.dead_pending)
}

fn traffic(stats: &QueueStats) -> String {
    let QueueTraffic { published, publish_rate, delivered, deliver_rate, redelivered } = stats.traffic;
    format!(
        "{published} published ({publish_rate:.1}/s), {delivered} delivered ({deliver_rate:.1}/s), \
         {redelivered} redelivered"
    )
}

/// What the leader counts. Of a stream it knows no deliveries.
fn contents(queue: &QueueReport) -> Vec<(&'static str, String)> {
    if queue.kind == QueueKind::Stream {
        let published =
            |stats: &QueueStats| format!("{} published ({:.1}/s)", stats.traffic.published, stats.traffic.publish_rate);
        let retained = |stats: &QueueStats| format!("{} retained", stats.counts.ready);
        let mut rows = vec![("messages", known(queue, retained)), ("traffic", known(queue, published))];
        if let Some(ttl_ms) = queue.details.ttl_ms {
            rows.push(("expires", format!("in {} s", ttl_ms / 1_000)));
        }
        return rows;
    }
    let mut rows = vec![
        ("messages", known(queue, messages)),
        ("history", queue.details.history_bytes.map_or_else(|| UNKNOWN.to_owned(), history)),
        ("oldest unacked", known(queue, oldest)),
        ("dead", known(queue, deaths)),
        ("traffic", known(queue, traffic)),
    ];
    if let Some(hot) = &queue.details.hot_key {
        rows.push(("hot key", format!("{} fills the look-ahead with {} messages", hot.key, hot.messages)));
    }
    rows
}

async fn report(at: At<'_>, name: &str) -> anyhow::Result<QueueReport> {
    let mut found = api::queues(at.address).query("vhost", at.vhost).query("queue", name).await?;
    found.pop().ok_or_else(|| anyhow::anyhow!("there is no queue {name} in virtual host {}", at.vhost))
}

async fn describe(at: At<'_>, name: &str) -> anyhow::Result<()> {
    let queue = report(at, name).await?;
    let mut bindings = api::bindings(at.address).query("vhost", at.vhost).query("queue", name).await?;
    let mut described = json!({ "queue": queue, "bindings": bindings });

    // The open transaction for which the queue's consumers wait.
    let held = api::held_partitions(at.address, &queue.topic).await.unwrap_or_default().pop();
    if let Some(held) = &held {
        described["transaction"] = json!(held);
    }

    let mut cursor_table = String::new();
    if let Some(form) = queue.known_kind().and_then(EntryForm::of) {
        match api::cursors(at.address).query("vhost", at.vhost).query("stream", name).await {
            Ok(mut cursors) => {
                cursors.retain(|cursor| !cursor.share);
                cursor_table = format!("\n{}", entries::cursors(form, &cursors));
                described["cursors"] = json!(cursors);
            }
            Err(error) => warn(format!("cannot list the {}s: {error:#}", form.cursor_noun())),
        }
        // The config shows these bindings as subjects.
        bindings.retain(|binding| queue.details.config.is_none() || binding.source != SUBJECTS_EXCHANGE);
    }

    print(at.format, &described, |_| {
        let kind = kind_name(&queue);
        let mut fields = vec![
            (kind.as_str(), queue.name.clone()),
            ("topic", queue.topic.clone()),
            ("group", queue.group.to_string()),
            ("leader", leader(&queue)),
        ];
        fields.extend(contents(&queue));
        fields.extend(held.map(|held| ("waits", held.to_string())));
        fields.extend([
            ("consumers", known(&queue, |stats| stats.counts.consumers.to_string())),
            ("kind", marks(&queue)),
        ]);
        match &queue.details.config {
            Some(config) => fields.extend(config_in_words(config)),
            None => fields.extend([("arguments", shown(&queue.arguments)), ("policy", policy(&queue))]),
        }
        if queue.kind == QueueKind::StreamInNameOnly {
            fields.push(("note", STREAM_IN_NAME_ONLY.to_owned()));
        }
        fields.extend(queue.details.delivery_limit_note.clone().map(|text| ("note", text)));

        let head = pairs(&fields) + &cursor_table;
        if bindings.is_empty() && !cursor_table.is_empty() {
            return head;
        }
        let row = |binding: &BindingReport| [binding.source.clone(), binding.key.clone(), shown(&binding.arguments)];
        let rows: Vec<_> = bindings.iter().map(row).collect();
        format!("{head}\n{}", table(["EXCHANGE", "KEY", "ARGUMENTS"], &rows))
    })
}
