//! `flotilla migrate status`, without the source. Without a recent report of `run`, lags are unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use node_services::migrations::{Migration, MigrationList};
use node_tools::output::{self, Format};
use serde::Serialize;

use crate::claim::is_running;
use crate::ledger::{Stage, Topics};
use crate::notes::{self, Gap, GroupLags, Side};
use crate::rename::Renames;
use crate::report::{lag_in_words, total_lag};
use crate::{plan, way_back};

#[derive(Serialize)]
struct Status {
    migrations: Vec<MigrationStatus>,
}

#[derive(Serialize)]
struct MigrationStatus {
    source: String,
    running: bool,
    lag: Option<u64>,
    remaining_seconds: Option<u64>,
    problems: Vec<String>,
    append_only: bool,
    /// The deletions and shorter limits that were not copied to the source.
    left_out: Vec<String>,
    /// The names in Flotilla, by the names at the source.
    renames: Renames,
    /// The slots of a Redis Cluster, or the selected logs, that the migration does not cover.
    omitted: Option<String>,
    logs: Vec<LogStatus>,
    groups: Vec<GroupStatus>,
}

#[derive(Serialize)]
struct LogStatus {
    name: String,
    side: Side,
    state: &'static str,
    copies_back: bool,
    lag: Option<u64>,
    stopped: Option<String>,
    gaps: Vec<Gap>,
}

#[derive(Serialize)]
struct GroupStatus {
    name: String,
    side: Side,
    conflict: Option<String>,
    copied: bool,
    lag: Option<u64>,
}

pub fn print(list: &MigrationList, topics: &Topics, format: Format) -> anyhow::Result<ExitCode> {
    let migrations = list.migrations.iter().map(|record| describe(record, topics, list.now_ms));
    let migrations = migrations.collect::<Result<_, _>>()?;
    output::print(format, &Status { migrations }, |status| match &status.migrations[..] {
        [] => "there is no migration\n".to_owned(),
        migrations => migrations.iter().map(text).collect::<Vec<_>>().join("\n"),
    })?;
    Ok(ExitCode::SUCCESS)
}

fn describe(record: &Migration, topics: &Topics, now_ms: i64) -> anyhow::Result<MigrationStatus> {
    let lags: Option<BTreeMap<String, Option<u64>>> = notes::get(record, notes::LAGS);
    let running = lags.is_some() && is_running(record, now_ms);
    let lags = lags.filter(|_| running).unwrap_or_default();
    let mut stopped: BTreeMap<String, String> =
        notes::get(record, notes::STOPPED).filter(|_| running).unwrap_or_default();

    let mut logs = Vec::new();
    for (name, entry) in notes::logs(record) {
        let topic = &record.topics[&entry.topic];
        let stop = notes::stop(record, &name).map(|stop| stop.reason).or(stopped.remove(&name));
        logs.push(LogStatus {
            side: Side::active_in(topic.side),
            state: match topic.side {
                Stage::Source => "mirror",
                Stage::Flotilla | Stage::Released => "writable",
                Stage::Returning => "returning",
                Stage::Returned => "returned",
            },
            copies_back: topic.copies_back && topic.side != Stage::Returned,
            lag: lags.get(&name).copied().flatten(),
            stopped: plan::loss(topics, &name, &entry, topic).or(stop),
            gaps: notes::gaps(record, &name),
            name,
        });
    }
    for (name, side) in super::redis::sides(record)? {
        let state = if side == Side::Flotilla { "writable" } else { "returned" };
        let stopped = super::redis::loss(record, topics, &name).map(str::to_owned);
        logs.push(LogStatus { name, side, state, copies_back: false, lag: None, stopped, gaps: Vec::new() });
    }
    for (name, clash) in notes::clashes(record) {
        let side = Side::Source;
        let stopped = Some(clash);
        logs.push(LogStatus { name, side, state: "clash", copies_back: false, lag: None, stopped, gaps: Vec::new() });
    }

    // Without `run`, the report lacks the logs that have stopped since.
    let mut problems = record.report.problems.clone();
    for LogStatus { name, stopped, .. } in &logs {
        let problem = stopped.as_ref().map(|reason| format!("the copy of {name} has stopped: {reason}"));
        problems.extend(problem.filter(|problem| !record.report.problems.contains(problem)));
    }
    Ok(MigrationStatus {
        source: record.source.url.clone(),
        running,
        lag: total_lag(&record.report).filter(|_| running),
        remaining_seconds: record.report.remaining_seconds.filter(|_| running),
        problems,
        append_only: way_back::is_append_only(record),
        left_out: way_back::left_out(record),
        renames: Renames::stored(record),
        omitted: notes::get(record, notes::OMITTED),
        logs,
        groups: describe_groups(record, running),
    })
}

fn describe_groups(record: &Migration, running: bool) -> Vec<GroupStatus> {
    let mut conflicts = notes::conflicts(record);
    let mut groups: BTreeSet<String> = record.groups.keys().chain(conflicts.keys()).cloned().collect();
    groups.extend(notes::logs(record).keys().flat_map(|log| notes::readers(record, log, Side::Source)));
    let lags: GroupLags = notes::get(record, notes::GROUP_LAGS).filter(|_| running).unwrap_or_default();

    let describe = |name: String| {
        let side = Side::active_in(record.group_side(&name));
        let copied = !notes::is_one_way(record, &name);
        let lag = lags.get(&side).filter(|_| copied).and_then(|lags| lags.get(&name).copied().unwrap_or(Some(0)));
        GroupStatus { side, conflict: conflicts.remove(&name), copied, lag, name }
    };
    groups.into_iter().map(describe).collect()
}

fn text(status: &MigrationStatus) -> String {
    let mut lag = lag_in_words(status.lag, status.remaining_seconds);
    if status.omitted.is_some() {
        lag += ", but a part of the source is omitted";
    }
    let mut text = format!("{}: {}\n\n", status.source, if status.running { &lag } else { "no copy is running" });
    let logs = status.logs.iter().map(|log| {
        let state = if log.stopped.is_some() { format!("{}, stopped", log.state) } else { log.state.to_owned() };
        let lag = if log.state == "mirror" || log.copies_back { output::known(log.lag) } else { "-".to_owned() };
        ["log".to_owned(), status.renames.label(&log.name), log.side.to_string(), state, lag]
    });
    let groups = status.groups.iter().map(|group| {
        let state = if group.conflict.is_some() { "conflict" } else { "-" };
        let lag = if group.copied { output::known(group.lag) } else { "-".to_owned() };
        ["group", &group.name, &group.side.to_string(), state, &lag].map(str::to_owned)
    });
    text += &output::table(["KIND", "NAME", "ACTIVE", "STATE", "LAG"], &Vec::from_iter(logs.chain(groups)));
    for remark in status.problems.iter().chain(&status.omitted).chain(&status.left_out) {
        text += &format!("\n{remark}\n");
    }
    text
}
