//! `flotilla migrate run --dry-run`: assesses the source, and compares its names with those of the cluster.
//! Invariants: neither side is changed. If the cluster cannot be read, the report says that no clashes were checked.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use node_services::migrations::Migration;
use node_tools::api;

use crate::args::Run;
use crate::assess::{Found, Report};
use crate::clash::Target;
use crate::endpoint::Protocol;
use crate::notes::{self, Side};
use crate::rename::Renames;
use crate::{Context, began_with, find, kafka, ledger, nats, rabbitmq, redis};

pub async fn run(context: &Context, run: &Run) -> Result<ExitCode> {
    let protocol = context.source.protocol;
    ensure!(run.acl_file.is_none() || protocol == Protocol::Kafka, "--acl-file applies only to a Kafka source");
    let mut report = match protocol {
        Protocol::Nats => Box::pin(nats::assess(context, run)).await?,
        Protocol::Redis => Box::pin(redis::assess(context, run)).await?,
        Protocol::Amqp => Box::pin(rabbitmq::assess(context, run)).await?,
        Protocol::Kafka => Box::pin(kafka::assess(context, run)).await?,
    };
    // RabbitMQ has no stored migration, so its assessment has compared the names.
    if protocol != Protocol::Amqp {
        Box::pin(check_names(context, &mut report)).await?;
    }
    report.print(context.format, context.rate)
}

/// Fails only for a wrong `--rename`.
async fn check_names(context: &Context, report: &mut Report) -> Result<()> {
    let protocol = context.source.protocol;
    let mut found = std::mem::take(&mut report.found);
    let stored = Box::pin(stored_migration(context, &found)).await;
    let known = stored.as_ref().ok().cloned().unwrap_or_default();

    let names: BTreeSet<String> = found.logs.iter().map(|log| log.name.clone()).collect();
    let is_copied = |log: &str| notes::has_copied(&known, log);
    let renames = Renames::stored(&known).extended(&context.renames, protocol, &names, is_copied)?;
    for (old, new) in renames.0.iter().filter(|(old, _)| names.contains(*old)) {
        report.renames(protocol.log_noun(), old, new);
    }

    found.logs.retain(|log| !notes::has_copied(&known, &log.name));
    let own_topics = BTreeSet::from_iter(names.iter().map(|log| renames.name_on(Side::Flotilla, log)));
    let outcome = async {
        stored?;
        Box::pin(check_logs(context, &known, &renames, &found, report)).await?;
        Box::pin(check_groups(context, &found.groups, &own_topics, report)).await
    };
    let outcome = outcome.await;
    report.end_clash_check(&context.admin, outcome);
    Ok(())
}

/// The migration that `run` would resume, or else an empty one.
async fn stored_migration(context: &Context, found: &Found) -> Result<Migration> {
    // This request has a short timeout.
    api::cluster(&context.admin).await?;
    if context.source.protocol == Protocol::Redis {
        return Ok(Box::pin(redis::stored_migration(context)).await?.unwrap_or_default());
    }
    let is_same = async |record: &Migration| anyhow::Ok(began_with(record, &found.identity, &found.logs));
    Ok(Box::pin(find(context, is_same)).await?.unwrap_or_default())
}

async fn check_logs(
    context: &Context,
    known: &Migration,
    renames: &Renames,
    found: &Found,
    report: &mut Report,
) -> Result<()> {
    let protocol = context.source.protocol;
    let mut others = ledger::list(&context.admin).await?.migrations;
    others.retain(|other| other.name != known.name);
    let target = Box::pin(Target::read(&context.admin, protocol, &others)).await?;
    let clashes = match protocol {
        Protocol::Kafka => Box::pin(kafka::find_clashes(context, &target, renames, &found.logs)).await?,
        Protocol::Nats => Box::pin(nats::find_clashes(context, &target, renames, &found.logs)).await?,
        _ => Box::pin(redis::find_clashes(context, &target, renames, &found.logs)).await?,
    };
    for (log, clash) in &clashes {
        report.clashes(protocol.log_noun(), log, clash);
    }
    Ok(())
}

/// Offsets belong to a topic, so two groups of one name overwrite none. But the two would share their members.
async fn check_groups(
    context: &Context,
    groups: &BTreeSet<String>,
    own_topics: &BTreeSet<&str>,
    report: &mut Report,
) -> Result<()> {
    if groups.is_empty() {
        return Ok(());
    }
    for shown in api::groups(&context.admin).bulk().await? {
        let group = shown.group;
        let other = group.partitions.iter().find(|row| !own_topics.contains(row.topic.as_str()));
        if let Some(row) = other.filter(|_| groups.contains(&group.group)) {
            let reason = format!(
                "Name clash: Flotilla has a group of this name that reads {}. Both keep their offsets, but share \
                 their members and configs. Offsets are copied only while the group has no members in Flotilla.",
                row.topic
            );
            let remedy = "Give one application another group id, or stop both for the cutover.";
            report.changes("group", &group.group, reason, remedy);
        }
    }
    Ok(())
}
