//! Migration from Redis. Reading a stream changes its groups, so nothing is mirrored: the cutover copies a stopped
//! application's streams and strings with ordinary Redis commands, and the rollback copies them back in the same way.
//!
//! The cluster records the active side of each stream, and the id up to which the other side has its entries
//! (`record`). That id distinguishes an entry that the active side has deleted from one that a forgotten producer has
//! added to the other side. Neither side is made read-only, so `verify` and every later move look for such entries.

mod assess;
mod clashes;
mod client;
mod identify;
mod late;
mod patterns;
mod primaries;
mod read;
mod record;
mod replies;
mod selection;
mod server;
mod step;
mod streams;
mod strings;
mod switch;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use node_services::migrations::{Migration, RunReport};
use node_tools::{credentials, output};

use self::client::Client;
use self::record::{ATTEMPT, STREAM, STRINGS, StreamNote, StringsNote};
use self::server::retry;
use self::streams::StreamCopy;
use self::switch::Switch;
use crate::args::{Move, Run, Verb, is_selected};
use crate::assess::Report;
use crate::clash::{Clashes, Target};
use crate::ledger::{self, Ledger, Topics};
use crate::rename::Renames;
use crate::source::{Log, Side};
use crate::{Context, notes, unknown_source, way_back};

const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);
/// Follows the name of a stream that a move has left behind.
const LEFT_BEHIND: &str = "it has not moved";

/// What a command prints, by stream or pattern.
type Results = BTreeMap<String, String>;

pub async fn run(context: &Context, verb: &Verb) -> Result<ExitCode> {
    match verb {
        Verb::Run(run) => Box::pin(register(context, run)).await,
        Verb::Verify(logs) => Box::pin(verify(context, &logs.topics)).await,
        Verb::Cutover(cutover) => Box::pin(switch(context, &cutover.set, Side::Flotilla, !cutover.no_rollback)).await,
        Verb::Rollback(set) => Box::pin(switch(context, set, Side::Source, false)).await,
        _ => bail!("this command does not use the source"),
    }
}

pub async fn assess(context: &Context, run: &Run) -> Result<Report> {
    assess::assess(&mut source(context), &context.source.url, &run.only).await
}

/// The migration that has the data of this Redis.
pub async fn stored_migration(context: &Context) -> Result<Option<Migration>> {
    Ok(Box::pin(Sides::connect(context, Duration::ZERO)).await?.known)
}

/// For the dry run.
pub async fn find_clashes(context: &Context, cluster: &Target, renames: &Renames, logs: &[Log]) -> Result<Clashes> {
    let mut flotilla = target(context).await?;
    flotilla.renames = renames.clone();
    let keys = Vec::from_iter(logs.iter().map(|log| log.name.as_str()));
    Box::pin(clashes::check(&mut flotilla, cluster, &keys, |_| false)).await
}

/// The active side of each stream and pattern that has ever moved. Empty for another kind of source.
pub fn sides(migration: &Migration) -> Result<Vec<(String, Side)>> {
    let streams = record::notes::<StreamNote>(migration, STREAM)?.into_iter().map(|(key, note)| (key, note.side));
    let strings = record::notes::<StringsNote>(migration, STRINGS)?.into_iter();
    Ok(streams.chain(strings.map(|(pattern, note)| (format!("strings {pattern}"), note.side))).collect())
}

/// The streams whose first cutover was interrupted.
pub fn partial_copies(migration: &Migration) -> impl Iterator<Item = &str> {
    let attempted = migration.notes.keys().filter_map(|key| key.strip_prefix(ATTEMPT));
    attempted.filter(|key| migration.note(&format!("{STREAM}{key}")).is_none())
}

/// Why Flotilla no longer has a stream that has moved there.
pub fn loss(migration: &Migration, topics: &Topics, key: &str) -> Option<&'static str> {
    notes::get::<StreamNote>(migration, &format!("{STREAM}{key}"))?.loss(migration, topics, key)
}

fn source(context: &Context) -> Client {
    let mut client = Client::new(Side::Source, context.source.addresses.clone(), context.source.credentials.clone());
    client.database.clone_from(&context.source.path);
    client.rate = context.rate;
    client
}

async fn target(context: &Context) -> Result<Client> {
    Ok(Client::new(Side::Flotilla, context.target_addresses().await?, credentials::for_clients()))
}

/// Both sides, and the migration that has the data of this Redis.
struct Sides {
    redis: Client,
    flotilla: Client,
    known: Option<Migration>,
    omitted: Option<String>,
}

impl Sides {
    async fn connect(context: &Context, timeout: Duration) -> Result<Self> {
        let mut redis = source(context);
        let omitted = retry(timeout, async || Ok(redis.primaries().await?.omitted.clone())).await?;
        omitted.iter().for_each(output::warn);
        let mut flotilla = target(context).await?;
        retry(timeout, async || flotilla.primaries().await.map(drop)).await?;

        let evidence = async |record: &Migration| {
            let ledger = Ledger::new(&context.admin, &record.name).await?;
            let (mut redis, mut flotilla) = (source(context), target(context).await?);
            flotilla.renames = Renames::stored(record);
            retry(timeout, async || identify::gather(&mut redis, &mut flotilla, &ledger, record).await).await
        };
        let known = super::find(context, async |record| Ok(Box::pin(evidence(record)).await?.has_same_stream)).await?;
        let url = &context.source.url;
        if let Some(record) = known.as_ref().filter(|record| record.source.url != *url) {
            let rejection = format!("the migration from {} cannot continue at {url}", record.source.url);
            let is_whole = record.source.url.contains(',') && record.note(notes::OMITTED).is_none();
            ensure!(omitted.is_none() || !is_whole, "{rejection}, which is only one primary: name several nodes");
            if let Some(key) = Box::pin(evidence(record)).await?.other_stream {
                bail!(
                    "{rejection}, where the stream {key} has other or older entries: check the address, or rename it"
                );
            }
        }
        if let Some(record) = &known {
            flotilla.renames = Renames::stored(record);
            retry(timeout, async || identify::warn_of_missing(&mut redis, record).await).await?;
        }
        Ok(Self { redis, flotilla, known, omitted })
    }

    /// The names of all streams in Redis.
    async fn streams(&mut self, timeout: Duration) -> Result<BTreeSet<String>> {
        let keys = retry(timeout, async || self.redis.keys("*", "stream").await).await?;
        Ok(keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect())
    }

    /// `streams` are needed only to check `--rename`.
    async fn start(&mut self, context: &Context, run: Option<&Run>, streams: BTreeSet<String>) -> Result<Ledger> {
        let ledger = Box::pin(super::start(context, self.known.clone(), String::new(), run, streams)).await?;
        self.flotilla.renames = Renames::stored(&ledger.record());
        ledger.save_changed(vec![notes::omitted(self.omitted.as_deref())]).await?;
        Ok(ledger)
    }

    /// For a command that moves nothing, and so must not fence one that does.
    async fn observe(&self, context: &Context) -> Result<Ledger> {
        let name = &self.known.as_ref().with_context(|| unknown_source(context))?.name;
        let ledger = Ledger::new(&context.admin, name).await?;
        ledger.refresh().await?;
        context.renames.check_stored(&ledger.record())?;
        Ok(ledger)
    }

    /// Finds and records the clashes of the streams that match `patterns` and `--only`.
    async fn record_clashes(&mut self, ledger: &Ledger, patterns: &[String]) -> Result<Clashes> {
        let migration = ledger.record();
        let mut keys = self.streams(VERIFY_TIMEOUT).await?;
        keys.retain(|key| is_selected(patterns, key) && is_selected(&migration.source.only, key));
        let found = retry(VERIFY_TIMEOUT, async || clashes::find(&mut self.flotilla, ledger, &keys, &[]).await).await?;
        ledger.save_changed(vec![clashes::to_note(&migration, patterns, &found)]).await?;
        Ok(found)
    }
}

/// The cluster's migrations from other Redis servers.
async fn others(context: &Context, known: Option<&Migration>) -> Result<Vec<Migration>> {
    let mut others = ledger::list(&context.admin).await?.migrations;
    others.retain(|other| other.source.url.starts_with("redis") && known.is_none_or(|known| known.name != other.name));
    Ok(others)
}

async fn register(context: &Context, run: &Run) -> Result<ExitCode> {
    let mut sides = Sides::connect(context, Duration::ZERO).await?;
    let keys = sides.streams(Duration::ZERO).await?;
    if sides.known.is_none() {
        for other in others(context, None).await? {
            output::note(format!("This migration is separate from the one from {}.", other.source.url));
        }
    }
    let ledger = sides.start(context, Some(run), keys.clone()).await?;
    let migration = ledger.record();
    let count = keys.iter().filter(|key| is_selected(&migration.source.only, key)).count();
    output::note(format!(
        "Found {}. Redis is copied at the cutover: stop an application, then run `flotilla migrate cutover`.",
        output::counted(count as u64, "stream")
    ));

    let found = Box::pin(sides.record_clashes(&ledger, &[])).await?;
    for (key, clash) in &found {
        output::warn(format!("stream {key}: {clash}"));
    }
    ensure!(found.is_empty(), "{} cannot move, but any others can", output::counted(found.len() as u64, "stream"));
    Ok(ExitCode::SUCCESS)
}

async fn switch(context: &Context, set: &Move, to: Side, checks_way_back: bool) -> Result<ExitCode> {
    ensure!(set.groups.is_empty(), "a Redis stream moves with all its groups: omit --group");
    ensure!(!set.topics.is_empty() || !set.strings.is_empty(), "name what moves with --stream or --strings");
    let mut sides = Sides::connect(context, set.timeout).await?;
    let others = others(context, sides.known.as_ref()).await?;
    // A first cutover can register its source, unless that may be another source at a new address.
    let has_same_database =
        |other: &Migration| other.source.url.splitn(4, '/').nth(3).unwrap_or("") == context.source.path;
    let may_register = to == Side::Flotilla && !others.iter().any(has_same_database);
    ensure!(sides.known.is_some() || may_register, unknown_source(context));

    let mut streams = BTreeSet::new();
    if let Some(known) = sides.known.as_ref().filter(|_| to == Side::Source) {
        context.renames.check_stored(known)?;
    } else if !context.renames.is_empty() {
        streams = Box::pin(sides.streams(set.timeout)).await?;
    }
    let ledger = &if set.dry_run { sides.observe(context).await? } else { sides.start(context, None, streams).await? };
    let (origin, destination) = match to {
        Side::Flotilla => (sides.redis, sides.flotilla),
        Side::Source => (sides.flotilla, sides.redis),
    };
    let active = destination.name;
    let mut switch =
        Switch { origin, destination, set, ledger, others, foreign: BTreeSet::new(), clashes: Clashes::new() };
    if set.dry_run {
        return super::late::print(&Box::pin(switch.find_late()).await?, to, context.format);
    }

    let mut results = Box::pin(switch.run(checks_way_back)).await?;
    for (old, new) in &Renames::stored(&ledger.record()).0 {
        if let Some(result) = results.get_mut(&format!("stream {old}")) {
            *result += &format!("; its name in Flotilla is {new}");
        }
    }
    results.extend(switch.clashes.iter().map(|(key, clash)| (format!("stream {key}"), format!("not moved: {clash}"))));
    print(context, &results)?;
    let clashing = output::counted(switch.clashes.len() as u64, "stream");
    ensure!(switch.clashes.is_empty(), "the cutover is incomplete: it has left {clashing} in Redis");
    if to == Side::Source {
        way_back::left_out(&ledger.record()).into_iter().for_each(output::warn);
    }
    output::note(format!("Start the application with the address of {active}."));
    Ok(ExitCode::SUCCESS)
}

async fn verify(context: &Context, patterns: &[String]) -> Result<ExitCode> {
    let sides = Sides::connect(context, VERIFY_TIMEOUT).await?;
    let Verdict { results, problems } = Box::pin(inspect(context, sides, patterns)).await?;
    ensure!(!results.is_empty(), "there is nothing to verify: a Redis stream is copied at its cutover");
    print(context, &results)?;
    ensure!(problems.is_empty(), "{} failed the verification", output::counted(problems.len() as u64, "stream"));
    Ok(ExitCode::SUCCESS)
}

/// No process watches a Redis source, so `finish` looks for a forgotten client itself. The problems are stored in the
/// migration's report. `finish` must also work after Redis is shut down.
pub async fn verify_before_finish(context: &Context) -> Result<()> {
    match Sides::connect(context, Duration::ZERO).await {
        Ok(sides) => Box::pin(inspect(context, sides, &[])).await.map(drop),
        Err(error) => {
            if Box::pin(server::is_any_listening(&context.source.addresses)).await {
                return Err(error.context("cannot verify the streams: check the --source-* options, or use --force"));
            }
            output::warn(format!("the streams are not verified, so late entries may go unnoticed: {error:#}"));
            Ok(())
        }
    }
}

#[derive(Default)]
struct Verdict {
    results: Results,
    /// The results that are failures, each with the name of its stream.
    problems: Vec<String>,
}

impl Verdict {
    fn add(&mut self, key: &str, result: Result<String>) {
        if let Err(error) = &result {
            self.problems.push(format!("stream {key}: {error:#}"));
        }
        self.results.insert(format!("stream {key}"), result.unwrap_or_else(|error| format!("{error:#}")));
    }
}

/// Checks the streams that match `patterns`, and replaces their problems in the migration's report.
async fn inspect(context: &Context, mut sides: Sides, patterns: &[String]) -> Result<Verdict> {
    let ledger = &sides.observe(context).await?;
    let migration = ledger.record();
    let others = others(context, sides.known.as_ref()).await?;
    let mut streams = record::notes::<StreamNote>(&migration, STREAM)?;
    streams.retain(|key, _| is_selected(patterns, key));

    let clashing = Box::pin(sides.record_clashes(ledger, patterns)).await?;
    let renames = Renames::stored(&migration);
    let Sides { mut redis, mut flotilla, .. } = sides;
    let topics = ledger.topics().await?;
    let mut verdict = Verdict::default();
    for (key, clash) in &clashing {
        verdict.add(key, Err(anyhow!("{LEFT_BEHIND}: {clash}")));
    }
    for (side, verb) in [(Side::Flotilla, "cutover"), (Side::Source, "rollback")] {
        let (active, passive) = match side {
            Side::Source => (&mut redis, &mut flotilla),
            Side::Flotilla => (&mut flotilla, &mut redis),
        };
        let scan = async || selection::left_behind(passive, active, &migration, patterns).await;
        let mut unmoved = retry(VERIFY_TIMEOUT, scan).await?;
        let is_foreign = |key: &str| selection::owner(&others, renames.name_on(Side::Flotilla, key)).is_some();
        unmoved.retain(|key, _| !clashing.contains_key(key) && (side == Side::Flotilla || !is_foreign(key)));
        for (key, pattern) in &unmoved {
            let problem = anyhow!(
                "{LEFT_BEHIND} to {}, although it matches {pattern}. Stop its clients in {}, and repeat the {verb}",
                active.name,
                passive.name
            );
            verdict.add(key, Err(problem));
        }
    }
    for (key, note) in &streams {
        let mut copy = match note.side {
            Side::Source => StreamCopy { origin: &mut redis, destination: &mut flotilla, key, ledger },
            Side::Flotilla => StreamCopy { origin: &mut flotilla, destination: &mut redis, key, ledger },
        };
        verdict.add(key, retry(VERIFY_TIMEOUT, async || identify::verify(&mut copy, note, &topics).await).await);
    }

    // A stream that was left behind has no result after it is deleted.
    let is_outdated = |problem: &String| {
        let named = problem.strip_prefix("stream ").and_then(|rest| rest.split_once(&format!(": {LEFT_BEHIND}")));
        patterns.is_empty() || named.is_some_and(|(key, _)| is_selected(patterns, key))
    };
    let mut report = report_without(&migration, &verdict.results);
    report.problems.retain(|problem| !is_outdated(problem));
    report.problems.extend_from_slice(&verdict.problems);
    if report.problems != migration.report.problems {
        ledger.report(Vec::new(), Some(report)).await?;
    }
    Ok(verdict)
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
