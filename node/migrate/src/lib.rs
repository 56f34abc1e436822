//! `flotilla migrate`: moves the logs and groups of a running broker, the source, into this cluster.
//!
//! Each log has one writable side, and each group one active side. Records and positions are copied from that side to
//! the other. The cluster keeps all progress, so any command can be killed and repeated. In doubt a message is
//! repeated, never skipped. Kafka and NATS implement [`source::Source`] and share one copy loop. Redis is copied once,
//! at the cutover, and RabbitMQ moves its own messages.
#![forbid(unsafe_code)]

mod args;
mod assess;
mod claim;
mod clash;
mod copy;
mod dry_run;
mod end;
mod endpoint;
mod follow;
mod kafka;
mod late;
mod ledger;
mod moved;
mod nats;
mod notes;
mod plan;
mod positions;
mod rabbitmq;
mod redis;
mod rename;
mod report;
mod session;
mod source;
mod status;
mod switch;
mod verify;
mod way_back;
mod web;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use model::controller::topology::DEFAULT_VHOST;
use node_services::migrations::{Migration, MigrationAction, MigrationSource};

pub use args::Options;
use args::{Cutover, Logs, Run, Verb, is_selected};
use endpoint::{Endpoint, Protocol};
use ledger::{Fence, Ledger};
use node_tools::output::{self, Format};
use notes::{LogEntry, Side};
use rename::Renames;
use switch::Request;

/// What every verb knows about the two sides.
pub struct Context {
    pub source: Endpoint,
    /// Flotilla's admin addresses.
    pub admin: String,
    /// The virtual host in Flotilla.
    pub vhost: String,
    /// The values of `--rename`, without those that the migration has stored.
    pub renames: Renames,
    pub format: Format,
    /// The most bytes to read from the source in a second.
    pub rate: Option<u64>,
    target: Option<String>,
    /// The URL of `--source`.
    named: Option<String>,
}

impl Context {
    /// Flotilla's addresses for the protocol of the source. Log in there with `credentials::for_clients`.
    pub async fn target_addresses(&self) -> anyhow::Result<Vec<String>> {
        if let Some(target) = &self.target {
            return Ok(target.split(',').map(str::to_owned).collect());
        }

        let scheme = self.source.protocol.scheme();
        let nodes = node_tools::api::cluster(&self.admin).await?.nodes;
        let listeners = nodes.into_iter().filter_map(|node| match self.source.protocol {
            Protocol::Kafka => Some(node.addresses.kafka),
            Protocol::Nats => node.addresses.nats,
            Protocol::Redis => node.addresses.redis,
            Protocol::Amqp => node.addresses.amqp,
        });
        let addresses: Vec<String> = listeners.collect();
        ensure!(!addresses.is_empty(), "no node advertises a {scheme} listener: enable it, or use --target");
        Ok(addresses)
    }
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Options { admin, output, source, target, vhost, rate, rename, verb } = options;
    let renames = Renames::parse(&rename)?;
    ensure!(rate.is_none_or(|rate| rate.0 > 0), "--rate must be more than 0");
    let named = source.url.as_deref().map(|url| Endpoint::new(url, &source)).transpose()?.map(|named| named.url);
    let chosen = async || choose(&admin.admin, named.as_deref()).await;
    let context_for = |url: &str| {
        anyhow::Ok(Context {
            source: Endpoint::new(url, &source)?,
            admin: admin.admin.clone(),
            vhost: vhost.clone(),
            renames: renames.clone(),
            format: output.output,
            rate: rate.map(|rate| rate.0),
            target: target.clone(),
            named: named.clone(),
        })
    };
    let url = match (&verb, &named) {
        (Verb::Run(run), _) => run.url.clone(),
        (Verb::Status, _) => {
            let mut list = ledger::list(&admin.admin).await?;
            list.migrations.retain(|record| named.as_ref().is_none_or(|url| *url == record.source.url));
            if let [record] = &list.migrations[..] {
                renames.check_stored(record)?;
            }
            return status::print(&list, &ledger::topics(&admin.admin).await?, output.output);
        }
        (Verb::Abort(logs), _) => {
            let record = chosen().await?;
            renames.check_stored(&record)?;
            return Box::pin(end::abort(&admin.admin, &record, &logs.topics, output.output)).await;
        }
        (Verb::Finish { force }, _) => {
            let record = chosen().await?;
            renames.check_stored(&record)?;
            if !force && !redis::sides(&record)?.is_empty() {
                Box::pin(redis::verify_before_finish(&context_for(&record.source.url)?)).await?;
            }
            return Box::pin(end::finish(&admin.admin, &chosen().await?, *force, output.output)).await;
        }
        (_, Some(url)) => url.clone(),
        (_, None) => chosen().await?.source.url,
    };
    let context = context_for(&url)?;
    ensure!(
        context.vhost == DEFAULT_VHOST || matches!(context.source.protocol, Protocol::Nats | Protocol::Amqp),
        "Kafka and Redis clients use only the virtual host '/': omit --vhost. Use --rename if a name is taken"
    );
    match (&verb, context.source.protocol) {
        (Verb::Run(run), _) if run.dry_run => tokio::select! {
            code = Box::pin(dry_run::run(&context, run)) => code,
            // Dropping the dry run deletes the data of its temporary node.
            _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("the dry run was interrupted")),
        },
        (_, Protocol::Kafka) => Box::pin(kafka::run(&context, &verb)).await,
        (_, Protocol::Nats) => Box::pin(nats::run(&context, &verb)).await,
        (_, Protocol::Redis) => Box::pin(redis::run(&context, &verb)).await,
        (_, Protocol::Amqp) => Box::pin(rabbitmq::run(&context, &verb)).await,
    }
}

/// The migration from `url`, or else the cluster's only migration.
async fn choose(admin: &str, url: Option<&str>) -> anyhow::Result<Migration> {
    let mut records = ledger::list(admin).await?.migrations;
    ensure!(!records.is_empty(), "there is no migration: start one with `flotilla migrate run URL`");
    let sources = Vec::from_iter(records.iter().map(|record| record.source.url.as_str())).join(", ");
    records.retain(|record| url.is_none_or(|url| url == record.source.url));
    ensure!(records.len() == 1, "choose a migration with --source: {sources}");
    Ok(records.remove(0))
}

/// The logs that match `patterns`. Each pattern must match a log.
fn select_logs(record: &Migration, patterns: &[String]) -> anyhow::Result<BTreeMap<String, LogEntry>> {
    let mut logs = notes::logs(record);
    for pattern in patterns {
        let matches = |log: &String| is_selected(std::slice::from_ref(pattern), log);
        if logs.keys().any(matches) {
            continue;
        }
        match notes::clashes(record).into_iter().find(|(log, _)| matches(log)) {
            Some((log, clash)) => bail!("{log} is not in the migration: {clash}"),
            None => bail!("no log of the migration matches {pattern}: see `flotilla migrate status`"),
        }
    }
    logs.retain(|log, _| is_selected(patterns, log));
    Ok(logs)
}

/// Runs a verb with the copy loop.
async fn drive(source: &mut impl source::Source, context: &Context, verb: &Verb) -> anyhow::Result<ExitCode> {
    // A wrong address or password fails here, before anything is retried.
    let identity = source.identity().await?;
    let is_same = async |record: &Migration| {
        let logs = if identity.is_empty() { source.select(Side::Source, &[]).await?.logs } else { Vec::new() };
        anyhow::Ok(began_with(record, &identity, &logs))
    };
    let known = Box::pin(find(context, is_same)).await?;
    if let Verb::Run(run) = verb {
        let mut names = BTreeSet::new();
        if !context.renames.is_empty() {
            names.extend(Box::pin(source.select(Side::Source, &[])).await?.logs.into_iter().map(|log| log.name));
        }
        let ledger = Box::pin(start(context, known, identity, Some(run), names)).await?;
        source.set_renames(Renames::stored(&ledger.record()));
        return Box::pin(follow::run(&*source, &ledger, context.rate)).await;
    }

    let known = known.with_context(|| unknown_source(context))?;
    let ledger = &Ledger::new(&context.admin, &known.name).await?;
    ledger.refresh().await?;
    context.renames.check_stored(&ledger.record())?;
    source.set_renames(Renames::stored(&ledger.record()));
    let source = &*source;
    ledger.save(Vec::from_iter(way_back::choose(&ledger.record(), None))).await?;
    let request = match verb {
        Verb::Cutover(Cutover { set, no_rollback, accept_gaps }) => {
            Request { to: Side::Flotilla, set, copies_back: !no_rollback, accepts_gaps: *accept_gaps }
        }
        Verb::Rollback(set) => Request { to: Side::Source, set, copies_back: true, accepts_gaps: false },
        Verb::Verify(Logs { topics }) => {
            let logs = select_logs(&ledger.record(), topics)?;
            let survey = Box::pin(plan::Survey::take(source, ledger)).await?;
            survey.omission(topics).into_iter().for_each(output::warn);
            let mut plan = survey.plan(None);
            plan.logs.retain(|log, _| logs.contains_key(log));
            plan.stopped.retain(|log, _| logs.contains_key(log));
            let mut clashes = notes::clashes(&ledger.record());
            for (log, _) in
                plan.unjoined.iter().filter(|(log, side)| **side == Side::Source && is_selected(topics, log))
            {
                let clash = clashes.remove(log).map(|clash| format!(": {clash}")).unwrap_or_default();
                plan.stopped.insert(log.clone(), format!("the log is not copied{clash}"));
            }
            let board = &session::Board::default();
            let session = session::Session { source, ledger, board, plan: &plan, rate: context.rate };
            return Box::pin(verify::run(&session, context.format)).await;
        }
        _ => bail!("this command does not use the source"),
    };
    Box::pin(switch::run(source, ledger, context, request)).await
}

/// Whether a migration began with the source that has this identity, or, without an identity, one of these logs.
fn began_with(record: &Migration, identity: &str, logs: &[source::Log]) -> bool {
    if !identity.is_empty() {
        return record.source.identity == identity;
    }
    let entries = notes::logs(record);
    logs.iter().any(|log| entries.get(&log.name).is_some_and(|it| it.identity.as_ref() == Some(&log.identity)))
}

/// The name that a new migration from the source gets. Each database of a Redis server is a source of its own.
fn new_name(Endpoint { protocol, addresses, path, .. }: &Endpoint) -> String {
    let name = format!("{}:{}", protocol.scheme(), addresses[0].replace(['[', ']'], ""));
    if path.is_empty() { name } else { format!("{name}:{path}") }
}

/// The migration that the command continues. A source with a new address is recognized by `has_its_data`, or named by
/// the operator, as in `run NEW --source OLD`.
async fn find(
    context: &Context,
    has_its_data: impl AsyncFn(&Migration) -> anyhow::Result<bool>,
) -> anyhow::Result<Option<Migration>> {
    let Endpoint { url, protocol, .. } = &context.source;
    let mut records = ledger::list(&context.admin).await?.migrations;
    records.retain(|record| record.source.url.starts_with(protocol.scheme()));
    let is_named =
        |record: &&Migration| record.source.url == *url || Some(&record.source.url) == context.named.as_ref();
    let mut found = Vec::from_iter(records.iter().filter(is_named).cloned());
    if found.is_empty() {
        for record in records {
            if record.name == new_name(&context.source) || has_its_data(&record).await? {
                found.push(record);
            }
        }
    }
    let urls = Vec::from_iter(found.iter().map(|record| record.source.url.as_str())).join(" and ");
    ensure!(found.len() < 2, "{url} cannot continue both the migrations from {urls}: use the URL of each");
    Ok(found.pop())
}

fn unknown_source(context: &Context) -> String {
    let url = &context.source.url;
    format!(
        "no migration began with the data at {url}: start one with `flotilla migrate run {url}`. If that is the \
         new address of a source, add `--source OLD_URL` to that command"
    )
}

/// Creates or resumes the migration, and fences an earlier `run`. `logs` are the names of all logs of the source, and
/// are needed only to check `--rename`.
async fn start(
    context: &Context,
    known: Option<Migration>,
    identity: String,
    run: Option<&Run>,
    mut logs: BTreeSet<String>,
) -> anyhow::Result<Ledger> {
    let url = context.source.url.clone();
    if let Some(known) = known.as_ref().filter(|known| known.source.url != url) {
        output::note(format!("the migration from {} continues at the address {url}", known.source.url));
    }
    let known = known.unwrap_or_else(|| Migration { name: new_name(&context.source), ..Migration::default() });

    let mut changes = vec![notes::unset(notes::LAGS)];
    changes.extend(way_back::choose(&known, run.and_then(|run| run.append_only)));
    // A restart without the option must not begin to copy everything.
    let only = run.map(|run| run.only.clone()).filter(|only| !only.is_empty()).unwrap_or(known.source.only.clone());

    logs.retain(|log| is_selected(&only, log));
    let protocol = context.source.protocol;
    let is_copied = |log: &str| notes::has_copied(&known, log);
    let renames = Renames::stored(&known).extended(&context.renames, protocol, &logs, is_copied)?;
    changes.extend(renames.to_notes(protocol));
    for (old, new) in renames.0.iter().filter(|_| run.is_some()) {
        output::note(format!("{old} has the name {new} in Flotilla"));
    }

    let ledger = Ledger::new(&context.admin, &known.name).await?;
    let start = MigrationAction::Start(MigrationSource { url, identity, only });
    let epoch = ledger.act(start, changes).await?.context("the migration has just ended")?;
    ledger.fence.replace(Fence::Epoch(epoch));
    Ok(ledger)
}
