//! `flotilla migrate status`, from the cluster's record alone. Without a recent report of `run`, lags are unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use node_core::migrations::{Migration, MigrationList};
use serde::Serialize;

use super::claim::is_running;
use super::ledger::Stage;
use super::notes::{self, Gap, Side};
use super::report::{lag_in_words, total_lag};
use crate::output::{self, Format};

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
}

pub fn print(list: &MigrationList, format: Format) -> anyhow::Result<ExitCode> {
    let migrations = list.migrations.iter().map(|record| describe(record, list.now_ms)).collect::<Result<_, _>>()?;
    output::print(format, &Status { migrations }, |status| match &status.migrations[..] {
        [] => "there is no migration\n".to_owned(),
        migrations => migrations.iter().map(text).collect::<Vec<_>>().join("\n"),
    })?;
    Ok(ExitCode::SUCCESS)
}

fn describe(record: &Migration, now_ms: i64) -> anyhow::Result<MigrationStatus> {
    let lags: Option<BTreeMap<String, Option<u64>>> = notes::get(record, notes::LAGS);
    let running = lags.is_some() && is_running(record, now_ms);
    let lags = lags.filter(|_| running).unwrap_or_default();
    let mut stopped: BTreeMap<String, String> =
        notes::get(record, notes::STOPPED).filter(|_| running).unwrap_or_default();
    let mut conflicts = notes::conflicts(record);
    let mut groups: BTreeSet<String> = record.groups.keys().chain(conflicts.keys()).cloned().collect();

    let mut logs = Vec::new();
    for (name, entry) in notes::logs(record) {
        let topic = &record.topics[&entry.topic];
        groups.extend(notes::readers(record, &name, Side::Source));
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
            stopped: notes::stop(record, &name).map(|stop| stop.reason).or(stopped.remove(&name)),
            gaps: notes::gaps(record, &name),
            name,
        });
    }
    for (name, side) in super::redis::sides(record)? {
        let state = if side == Side::Flotilla { "writable" } else { "returned" };
        logs.push(LogStatus { name, side, state, copies_back: false, lag: None, stopped: None, gaps: Vec::new() });
    }
    let groups = groups.into_iter().map(|name| GroupStatus {
        side: Side::active_in(record.group_side(&name)),
        conflict: conflicts.remove(&name),
        name,
    });
    Ok(MigrationStatus {
        source: record.source.url.clone(),
        running,
        lag: total_lag(&record.report).filter(|_| running),
        remaining_seconds: record.report.remaining_seconds.filter(|_| running),
        problems: record.report.problems.clone(),
        logs,
        groups: groups.collect(),
    })
}

fn text(status: &MigrationStatus) -> String {
    let lag = lag_in_words(status.lag, status.remaining_seconds);
    let mut text = format!("{}: {}\n\n", status.source, if status.running { &lag } else { "no copy is running" });
    let logs = status.logs.iter().map(|log| {
        let state = if log.stopped.is_some() { format!("{}, stopped", log.state) } else { log.state.to_owned() };
        let lag = if log.state == "mirror" || log.copies_back { output::known(log.lag) } else { "-".to_owned() };
        ["log".to_owned(), log.name.clone(), log.side.to_string(), state, lag]
    });
    let groups = status.groups.iter().map(|group| {
        let state = if group.conflict.is_some() { "conflict" } else { "-" };
        ["group", &group.name, &group.side.to_string(), state, "-"].map(str::to_owned)
    });
    text += &output::table(["KIND", "NAME", "ACTIVE", "STATE", "LAG"], &Vec::from_iter(logs.chain(groups)));
    for problem in &status.problems {
        text += &format!("\n{problem}\n");
    }
    text
}
