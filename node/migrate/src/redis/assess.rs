//! The dry run for Redis: the commands that clients have used, the streams, the other keys, and the channels.
//! It only reads the source. A stream has no definition to try, so the server's own tables and limits decide what fits.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use model::limits::{CURSOR_NAME_BYTES_MAX, NAME_BYTES_MAX, NAMED_CURSORS_MAX, STREAM_BYTES_MAX, STREAM_BYTES_SPARE};
use model::stream::Id;
use wire::resp::{COMMANDS, shown};

use super::client::Client;
use super::read::{Entries, Entry, consumers, describe};
use super::replies::ValueExt;
use super::server::Command;
use super::streams::ENTRY_BYTES_MAX;
use crate::args::is_selected;
use crate::assess::Report;
use crate::source::Log;

/// The memory for an entry with an explicit id.
const ID_BYTES: usize = 48;
const ENTRIES_MAX: i64 = ((STREAM_BYTES_MAX - STREAM_BYTES_SPARE) / ID_BYTES) as i64;
const PENDING_PER_GROUP_MAX: i64 = 200_000;
/// Operators, monitoring, replicas and the move of a slot send these commands. `redis-cli --cluster add-node` copies
/// the functions. An application that uses a function shows by its FCALL.
const OPERATOR_COMMANDS: &str = "acl asking bgrewriteaof bgsave client cluster command config debug failover function \
    lastsave latency memory migrate module monitor object psync replconf replicaof restore-asking role save shutdown \
    slaveof slowlog sync trimslots";
/// A primary that has this statistic may have imported slots with CLUSTER MIGRATION, which runs RESTORE there.
const SLOT_IMPORTS: &str = "cmdstat_cluster|syncslots";
const GRANT: &str = "Give the source user +@read +@connection +info +config|get +pubsub on all keys.";
const KEEP_REDIS: &str = "Keep a Redis server for these clients, or change them.";

pub async fn assess(source: &mut Client, url: &str, only: &[String]) -> Result<Report> {
    let omitted = source.primaries().await?.omitted.clone();
    let info = info(source).await;
    let version = info.iter().flatten().find(|(name, _)| name == "redis_version").map(|(_, version)| version.as_str());
    let mut report = Report::new(format!("Redis {} at {url}", version.unwrap_or("of unknown version")));
    match info {
        Ok(info) => info.iter().for_each(|(name, value)| judge_info(&mut report, name, value, &source.database)),
        Err(error) => report.unknown("server", "commands", error, GRANT),
    }
    if let Some(omitted) = omitted {
        report.unknown("server", "other primaries", omitted, "Name all primaries in the URL.");
    }
    if let Err(error) = streams(source, only, &mut report).await {
        report.unknown("server", "streams", error, GRANT);
    }
    if let Err(error) = other_keys(source, only, &mut report).await {
        report.unknown("server", "types of keys", error, GRANT);
    }

    match strings(source, Command::new("PUBSUB CHANNELS")).await {
        Ok(channels) => channels.iter().for_each(|name| {
            report.together([format!("channel {}", shown(name))], "Publishers and subscribers move together.");
        }),
        Err(error) => report.unknown("server", "channels", error, GRANT),
    }
    match strings(source, Command::new("CONFIG GET").arg("notify-keyspace-events")).await {
        Ok(settings) if settings.iter().skip(1).step_by(2).all(Bytes::is_empty) => {}
        Ok(_) => report.blocks("server", "keyspace notifications", "Flotilla does not send them.", KEEP_REDIS),
        Err(error) => report.unknown("server", "keyspace notifications", error, GRANT),
    }
    report.changes("server", "users", "Users and ACLs are not copied.", "Create them with `flotilla user add`.");
    Ok(report)
}

/// The lists of all primaries, one after the other.
async fn strings(source: &mut Client, command: Command) -> Result<Vec<Bytes>> {
    let lists: Result<Vec<_>> = source.call_each(command).await?.iter().map(ValueExt::strings).collect();
    Ok(lists?.concat())
}

/// The names and values in the INFO of all primaries, without the RESTORE commands of an import of slots.
async fn info(source: &mut Client) -> Result<Vec<(String, String)>> {
    let mut fields = Vec::new();
    for reply in source.call_each(Command::new("INFO").arg("all")).await? {
        let text = String::from_utf8_lossy(&reply.bytes()?).into_owned();
        for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
            if name != "cmdstat_restore" || !text.contains(SLOT_IMPORTS) {
                fields.push((name.to_owned(), value.to_owned()));
            }
        }
    }
    Ok(fields)
}

fn judge_info(report: &mut Report, name: &str, value: &str, database: &str) {
    if let Some(command) = name.strip_prefix("cmdstat_").filter(|_| !value.starts_with("calls=0,")) {
        judge_command(report, command);
    } else if let Some(Ok(number)) = name.strip_prefix("db").map(str::parse::<u32>) {
        if number != database.parse::<u32>().unwrap_or(0) {
            report.unknown("database", number, "The URL names another database.", "Append /NUMBER to the URL.");
        } else if number != 0 {
            report.changes("database", number, "Flotilla has only database 0.", "Let the clients use database 0.");
        }
    }
}

fn judge_command(report: &mut Report, command: &str) {
    let name = command.replace('|', " ").to_uppercase();
    let first = command.split('|').next().unwrap_or_default();
    let is_known = COMMANDS.iter().any(|known| known.name == command || known.first() == command);
    let remedy = format!("{KEEP_REDIS} If they are gone, run CONFIG RESETSTAT and assess again later.");
    match first {
        "multi" => {
            let reason = "A transaction keeps its order, but is neither atomic nor isolated.";
            report.changes("command", name, reason, "Check that the clients rely only on the order.");
        }
        "wait" | "waitaof" => {
            report.blocks("command", name, "Flotilla replicates every write, and rejects this command.", "Remove it.");
        }
        _ if is_known && first != "watch" => report.fits("command", name),
        _ if first.starts_with("eval") || first.starts_with("fcall") || first == "script" => {
            report.blocks("command", name, "Flotilla does not run Lua, which most lock libraries need.", remedy);
        }
        _ if command != "client|tracking" && OPERATOR_COMMANDS.split(' ').any(|other| other == first) => {
            let reason = "Flotilla does not have this administrative command.";
            report.changes("command", name, reason, "Use Flotilla's command line and metrics.");
        }
        _ => report.blocks("command", name, "Clients have used this command, which Flotilla does not support.", remedy),
    }
}

async fn streams(source: &mut Client, only: &[String], report: &mut Report) -> Result<()> {
    let keys = source.keys("*", "stream").await?;
    report.usage.bytes = Some(0);
    report.usage.messages = Some(0);
    for key in keys.iter().filter(|key| is_selected(only, &String::from_utf8_lossy(key))) {
        report.usage.logs += 1;
        report.usage.partitions += 1;
        let Some(name) = valid_name(key, NAME_BYTES_MAX) else {
            let reason = format!("A key must be UTF-8 of at most {NAME_BYTES_MAX} bytes.");
            report.blocks("stream", shown(key), reason, "Rename the stream.");
            continue;
        };
        report.found.logs.push(Log { name: name.to_owned(), partitions: 1, ..Log::default() });
        if let Err(error) = stream(source, name, report).await {
            report.unknown("stream", name, error, GRANT);
            report.usage.bytes = None;
            report.usage.messages = None;
        }
    }
    Ok(())
}

fn valid_name(name: &[u8], bytes_max: usize) -> Option<&str> {
    std::str::from_utf8(name).ok().filter(|name| name.len() <= bytes_max)
}

async fn stream(source: &mut Client, key: &str, report: &mut Report) -> Result<()> {
    let Some(stream) = describe(source, key).await? else { return Ok(()) };
    report.fits("stream", key);
    if stream.length > ENTRIES_MAX {
        let reason = format!("A stream can have about {ENTRIES_MAX} copied entries.");
        report.blocks("stream", key, reason, "Trim the stream with XTRIM.");
    }
    if stream.groups.len() > NAMED_CURSORS_MAX {
        report.blocks("stream", key, format!("A stream can have {NAMED_CURSORS_MAX} groups."), "Delete unused groups.");
    }
    let pending: i64 = stream.groups.values().map(|group| group.pending).sum();
    if pending > 2 * PENDING_PER_GROUP_MAX || stream.groups.values().any(|one| one.pending > PENDING_PER_GROUP_MAX) {
        let reason = format!("A group can have about {PENDING_PER_GROUP_MAX} pending entries, a stream twice as many.");
        report.blocks("stream", key, reason, "Acknowledge entries with XACK.");
    }

    let mut members = vec![format!("stream {key}")];
    for group in stream.groups.keys() {
        let consumers = consumers(source, key, group).await?;
        if consumers.keys().chain([group]).any(|name| valid_name(name, CURSOR_NAME_BYTES_MAX).is_none()) {
            let reason = format!("Names of groups and consumers must be UTF-8 of up to {CURSOR_NAME_BYTES_MAX} bytes.");
            report.blocks("stream", key, reason, "Create them again with other names.");
        }
        members.push(format!("group {}", shown(group)));
    }
    report.together(members, "A stream moves with all its clients. Groups of the same name may share their workers.");

    let sample = Entries::after(key, Id::ZERO).page(source).await?;
    if sample.iter().any(|entry| entry.size() > ENTRY_BYTES_MAX) {
        report.blocks("stream", key, "An entry exceeds 16 MiB.", "Delete it, and send smaller entries.");
    }
    let entry_bytes = sample.iter().map(Entry::size).sum::<usize>() / sample.len().max(1);
    let length = stream.length as u64;
    let usage = &mut report.usage;
    usage.bytes = usage.bytes.map(|bytes| bytes + length * entry_bytes as u64);
    usage.messages = usage.messages.map(|messages| messages + length);
    usage.pending += pending as u64;
    usage.index_bytes += length * ID_BYTES as u64;
    Ok(())
}

async fn other_keys(source: &mut Client, only: &[String], report: &mut Report) -> Result<()> {
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    let count = async |source: &mut Client, mut keys: Vec<Bytes>| {
        keys.retain(|key| is_selected(only, &String::from_utf8_lossy(key)));
        for kind in source.read(&Vec::from_iter(keys.iter().map(|key| Command::new("TYPE").arg(key)))).await? {
            *counts.entry(shown(&kind.bytes()?)).or_default() += 1;
        }
        Ok(())
    };
    source.scan("*", None, count).await?;

    for (kind, count) in counts {
        match kind.as_str() {
            "stream" | "none" => {}
            "string" => {
                let reason = format!("Strings are copied only on request, and Flotilla is no cache. Keys: {count}.");
                let remedy = "Name locks and deduplication keys with --strings, and move all their users together.";
                report.changes("type", kind, reason, remedy);
            }
            _ => report.blocks("type", kind, format!("Flotilla does not store this type. Keys: {count}."), KEEP_REDIS),
        }
    }
    Ok(())
}
