//! Migration from Redis. Reading a stream changes its groups, so nothing is mirrored: the cutover copies a stopped
//! application's streams and strings with ordinary Redis commands, and the rollback copies them back in the same way.
//!
//! The cluster records the active side of each stream, and the id up to which the other side has its entries
//! (`record`). That id distinguishes an entry that the active side has deleted from one that a forgotten producer has
//! added to the other side. Neither side is made read-only, so `verify` and every later move look for such entries.

mod assess;
mod client;
mod read;
mod record;
mod replies;
mod streams;
mod strings;
mod switch;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use model::controller::topology::DEFAULT_VHOST;
use node_core::migrations::{Migration, RunReport};

use self::client::{Client, Command, retry};
use self::record::{STREAM, STRINGS, StreamNote, StringsNote};
use self::replies::ValueExt;
use self::streams::{BothWritten, StreamCopy};
use self::switch::Switch;
use super::Context;
use super::args::{Move, Run, Verb, is_selected};
use super::assess::Report;
use super::ledger::Ledger;
use super::source::Side;
use crate::{credentials, output};

const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);

/// What a command prints, by stream or pattern.
type Results = BTreeMap<String, String>;

pub async fn run(context: &Context, verb: &Verb) -> Result<ExitCode> {
    ensure!(context.vhost == DEFAULT_VHOST, "Redis clients use only the virtual host '/': omit --vhost");
    match verb {
        Verb::Run(run) => register(context, run).await?,
        Verb::Verify(logs) => verify(context, &logs.topics).await?,
        Verb::Cutover(cutover) => switch(context, &cutover.set, Side::Flotilla, !cutover.no_rollback).await?,
        Verb::Rollback(set) => switch(context, set, Side::Source, false).await?,
        _ => bail!("this command does not use the source"),
    }
    Ok(ExitCode::SUCCESS)
}

pub async fn assess(context: &Context, run: &Run) -> Result<Report> {
    assess::assess(&mut source(context), &context.source.url, &run.only).await
}

/// The active side of each stream and pattern that has ever moved. Empty for another kind of source.
pub fn sides(migration: &Migration) -> Result<Vec<(String, Side)>> {
    let streams = record::notes::<StreamNote>(migration, STREAM)?.into_iter().map(|(key, note)| (key, note.side));
    let strings = record::notes::<StringsNote>(migration, STRINGS)?.into_iter();
    Ok(streams.chain(strings.map(|(pattern, note)| (format!("strings {pattern}"), note.side))).collect())
}

fn source(context: &Context) -> Client {
    let mut client = Client::new(Side::Source, context.source.addresses.clone(), context.source.credentials.clone());
    client.database.clone_from(&context.source.path);
    client.rate = context.rate;
    client
}

async fn target(context: &Context) -> Result<Client> {
    let mut client = Client::new(Side::Flotilla, context.target_addresses().await?, credentials::for_clients());
    let info = client.call(Command::new("INFO")).await?.bytes()?;
    ensure!(String::from_utf8_lossy(&info).contains("flotilla_version"), "the target is not Flotilla: check --target");
    Ok(client)
}

async fn register(context: &Context, run: &Run) -> Result<()> {
    let keys = source(context).keys("*", "stream").await?;
    target(context).await?;
    super::start(context, String::new(), &run.only).await?;
    let count = keys.iter().filter(|key| is_selected(&run.only, &String::from_utf8_lossy(key))).count();
    output::note(format!(
        "Found {}. Redis is copied at the cutover: stop an application, then run `flotilla migrate cutover`.",
        output::counted(count as u64, "stream")
    ));
    Ok(())
}

async fn switch(context: &Context, set: &Move, to: Side, checks_way_back: bool) -> Result<()> {
    ensure!(set.groups.is_empty(), "a Redis stream moves with all its groups: omit --group");
    ensure!(!set.topics.is_empty() || !set.strings.is_empty(), "name what moves with --stream or --strings");
    let ledger = super::start(context, String::new(), &[]).await?;
    let flotilla = retry(set.timeout, async || target(context).await).await?;
    let (origin, destination) = match to {
        Side::Flotilla => (source(context), flotilla),
        Side::Source => (flotilla, source(context)),
    };
    let active = destination.name;
    let results = Box::pin(Switch { origin, destination, set, ledger: &ledger }.run(checks_way_back)).await?;
    print(context, &results)?;
    output::note(format!("Start the application with the address of {active}."));
    Ok(())
}

async fn verify(context: &Context, patterns: &[String]) -> Result<()> {
    let migration = super::choose(&context.admin, Some(&context.source.url)).await?;
    let mut streams = record::notes::<StreamNote>(&migration, STREAM)?;
    streams.retain(|key, _| is_selected(patterns, key));
    ensure!(!streams.is_empty(), "there is nothing to verify: a Redis stream is copied at its cutover");

    let mut redis = source(context);
    let mut flotilla = target(context).await?;
    let mut results = Results::new();
    let mut found = Vec::new();
    for (key, note) in &streams {
        let mut copy = match note.side {
            Side::Source => StreamCopy { origin: &mut redis, destination: &mut flotilla, key },
            Side::Flotilla => StreamCopy { origin: &mut flotilla, destination: &mut redis, key },
        };
        let result = retry(VERIFY_TIMEOUT, async || verify_stream(&mut copy, *note).await).await;
        if let Err(error) = &result {
            found.push(format!("stream {key}: {error:#}"));
        }
        results.insert(format!("stream {key}"), result.unwrap_or_else(|error| format!("{error:#}")));
    }
    print(context, &results)?;

    let mut report = report_without(&migration, &results);
    report.problems.extend_from_slice(&found);
    if report.problems != migration.report.problems {
        Ledger::new(&context.admin, &migration.name).await?.report(Vec::new(), Some(report)).await?;
    }
    ensure!(found.is_empty(), "{} failed the verification", output::counted(found.len() as u64, "stream"));
    Ok(())
}

/// The origin is the active side, whose clients may have added and deleted entries since the copy.
async fn verify_stream(copy: &mut StreamCopy<'_>, note: StreamNote) -> Result<String> {
    let copied = note.copied(note.side.other());
    let last = read::describe(copy.destination, copy.key).await?.unwrap_or_default().last;
    let difference = copy.compare().await?;
    // Entries that were appended late have other ids.
    if let Some(id) = difference.changed.iter().find(|id| **id <= copied.min(note.copied(note.side))) {
        bail!("the entry {id} differs between Redis and Flotilla");
    }
    let active = read::describe(copy.origin, copy.key).await?.unwrap_or_default();
    if let Some(id) = difference.foreign(active.last, last, copied) {
        bail!(BothWritten { side: copy.destination.name, id });
    }
    Ok(format!("equal entries {}, deleted in {} {}", difference.equal, copy.origin.name, difference.surplus.len()))
}

/// The report that health shows, without the problems of the objects in `results`.
fn report_without(migration: &Migration, results: &Results) -> RunReport {
    let is_other = |problem: &&String| !results.keys().any(|name| problem.starts_with(&format!("{name}: ")));
    let problems = migration.report.problems.iter().filter(is_other).cloned().collect();
    RunReport { problems, ..RunReport::default() }
}

fn print(context: &Context, results: &Results) -> Result<()> {
    output::print(context.format, results, |results| {
        results.iter().map(|(name, result)| [name.as_str(), ": ", result, "\n"].concat()).collect()
    })
}
