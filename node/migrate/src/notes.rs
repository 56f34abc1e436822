//! The keys and values of the progress that the cluster stores for a migration. The name of a log contains no slash.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use node_services::migrations::{Migration, NoteChange, Side as Stage};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A [`Claim`].
pub const CLAIM: &str = "claim";
/// When the command with the claim was last alive.
pub const CLAIM_RENEWED_MS: &str = "claim_renewed_ms";
/// The token of the last claim for which `run` has stepped aside.
pub const YIELDED: &str = "yielded";
/// The known lags, by log.
pub const LAGS: &str = "lags";
/// A [`GroupLags`].
pub const GROUP_LAGS: &str = "group_lags";
/// Whether the migration deletes and shortens nothing at the source.
pub const APPEND_ONLY: &str = "append_only";
/// The warning that names what the migration leaves at the source: slots of a Redis Cluster, or logs of another kind.
pub const OMITTED: &str = "omitted";
/// Why `run` does not copy a log, by log. Unlike a [`Stop`], such a reason can be temporary.
pub const STOPPED: &str = "stopped";
/// The logs that Flotilla had at the first cutover. Any later log is also created at the source.
pub const EARLIER_LOGS: &str = "earlier_logs";
/// The names of `--rename`.
pub const RENAMES: &str = "renames";
/// Why a selected log clashes with what the cluster has, by log. Unlike [`STOPPED`], this holds without `run`.
const CLASHES: &str = "clashes";
/// Precedes the key of a Redis stream that has moved.
pub const REDIS_STREAM: &str = "redis-stream/";
/// The last id that a copy of a Redis stream has set out to write. An interrupted copy leaves entries up to there.
pub const REDIS_ATTEMPT: &str = "redis-attempt/";
/// Looks like the note of a stream to the command of release 0.5.0, which fails to read it.
pub const REDIS_VERSION_GUARD: &str = "redis-stream/\0";
/// Every node holds the clashes in its metadata.
const CLASHES_MAX: usize = 1_000;
/// Retention can overtake a slow copy again and again. The last gap of a partition then spans all later ones.
const GAPS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    Source,
    Flotilla,
}

impl Side {
    /// The side that has the newest records or positions.
    pub fn active_in(stage: Stage) -> Self {
        if matches!(stage, Stage::Source | Stage::Returned) { Self::Source } else { Self::Flotilla }
    }

    pub fn other(self) -> Self {
        if self == Self::Source { Self::Flotilla } else { Self::Source }
    }

    pub fn in_words(self) -> &'static str {
        if self == Self::Source { "the source" } else { "Flotilla" }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(out)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The log's name at the source.
    pub log: String,
    pub index: i32,
}

impl fmt::Display for Partition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.log, self.index)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub topic: String,
    /// `None` until a log that began in Flotilla exists at the source.
    pub identity: Option<String>,
    /// Where the partitions started when the log joined. Records that were deleted earlier are no gap.
    pub starts: Vec<i64>,
}

/// The logs that a command other than `run` works on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub token: u64,
    pub logs: BTreeSet<String>,
}

/// The source deleted the offsets `from..to` before they were copied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Gap {
    pub partition: i32,
    pub from: i64,
    pub to: i64,
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, from, to } = self;
        write!(out, "the source deleted offsets {from} to {} of partition {partition} before they were copied", to - 1)
    }
}

#[derive(Serialize, Deserialize)]
pub struct Stop {
    pub cause: StopCause,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopCause {
    Record,
    Mismatch,
    MissedTombstone,
    Diverged,
}

impl StopCause {
    pub fn remedy(self, log: &str) -> String {
        match self {
            Self::Record => "Remove the cause, and restart `flotilla migrate run`".to_owned(),
            Self::Mismatch | Self::MissedTombstone => {
                format!(
                    "To delete a mirror and copy it again, run `flotilla migrate abort --topic {log}`. If the log has \
                 moved, `cutover --no-rollback` ends its copy back"
                )
            }
            Self::Diverged => format!(
                "Choose a side: `flotilla migrate cutover --topic {log} --late` keeps Flotilla, and `rollback --late` \
                 keeps a Kafka source. With --dry-run, either only prints what it would append"
            ),
        }
    }
}

/// By partition, the positions of a group on its passive side before and after the migration's last write.
pub type Written = BTreeMap<i32, [i64; 2]>;

/// For each active side whose groups were read recently, the number of offsets by which the copy of a group's positions
/// is behind. A lag of 0 is omitted, and `None` is unknown.
pub type GroupLags = BTreeMap<Side, BTreeMap<String, Option<u64>>>;

pub fn entry_key(log: &str) -> String {
    format!("log/{log}/entry")
}

pub fn stop_key(log: &str) -> String {
    format!("log/{log}/stop")
}

/// The mirror has everything that the source had at this time.
pub fn complete_ms_key(partition: &Partition) -> String {
    format!("log/{}/complete_ms/{}", partition.log, partition.index)
}

pub fn checkpoint_key(partition: &Partition) -> String {
    format!("log/{}/checkpoint/{}", partition.log, partition.index)
}

/// Without a copy back, the offset at the source up to which `cutover --late` has appended.
pub fn late_key(partition: &Partition) -> String {
    format!("log/{}/late/{}", partition.log, partition.index)
}

pub fn written_key(log: &str, group: &str) -> String {
    format!("log/{log}/written/{group}")
}

pub fn conflict_key(group: &str) -> String {
    format!("conflict/{group}")
}

/// Whether the group has moved with `--no-rollback`.
pub fn one_way_key(group: &str) -> String {
    format!("one_way/{group}")
}

pub fn is_one_way(record: &Migration, group: &str) -> bool {
    get(record, &one_way_key(group)) == Some(true)
}

pub fn log_of(key: &str) -> Option<&str> {
    Some(key.strip_prefix("log/")?.split_once('/')?.0)
}

pub fn get<T: DeserializeOwned>(record: &Migration, key: &str) -> Option<T> {
    serde_json::from_str(record.note(key)?).ok()
}

pub fn set(key: impl Into<String>, value: &impl Serialize) -> NoteChange {
    NoteChange::set(key, Some(serde_json::json!(value).to_string()))
}

pub fn unset(key: impl Into<String>) -> NoteChange {
    NoteChange::set(key, None)
}

pub fn omitted(warning: Option<&str>) -> NoteChange {
    warning.map_or_else(|| unset(OMITTED), |warning| set(OMITTED, &warning))
}

/// The notes whose keys start with `prefix`, by the rest of their keys.
fn below<T: DeserializeOwned>(record: &Migration, prefix: &str) -> BTreeMap<String, T> {
    let notes = record.notes.range(prefix.to_owned()..);
    let notes = notes.map_while(|(key, value)| Some((key.strip_prefix(prefix)?, value)));
    notes.filter_map(|(rest, value)| Some((rest.to_owned(), serde_json::from_str(value).ok()?))).collect()
}

/// The topic of each returned log is in [`Migration::topics`].
pub fn logs(record: &Migration) -> BTreeMap<String, LogEntry> {
    let names = record.notes.keys().filter(|key| key.ends_with("/entry")).filter_map(|key| log_of(key));
    let entries = names.filter_map(|log| Some((log.to_owned(), get::<LogEntry>(record, &entry_key(log))?)));
    entries.filter(|(_, entry)| record.topics.contains_key(&entry.topic)).collect()
}

/// Whether a log has joined the migration, or the copy of a Redis stream has begun.
pub fn has_copied(record: &Migration, log: &str) -> bool {
    let keys = [entry_key(log), format!("{REDIS_STREAM}{log}"), format!("{REDIS_ATTEMPT}{log}")];
    keys.iter().any(|key| record.note(key).is_some())
}

/// The keys of the Redis streams that have moved.
pub fn redis_streams(record: &Migration) -> impl Iterator<Item = &str> {
    record.notes.keys().filter(|key| *key != REDIS_VERSION_GUARD).filter_map(|key| key.strip_prefix(REDIS_STREAM))
}

/// The last known clash of each log that has not been copied since.
pub fn clashes(record: &Migration) -> BTreeMap<String, String> {
    let mut clashes: BTreeMap<String, String> = get(record, CLASHES).unwrap_or_default();
    clashes.retain(|log, _| !has_copied(record, log));
    clashes
}

pub fn set_clashes(clashes: BTreeMap<String, String>) -> NoteChange {
    let clashes = BTreeMap::from_iter(clashes.into_iter().take(CLASHES_MAX));
    if clashes.is_empty() { unset(CLASHES) } else { set(CLASHES, &clashes) }
}

pub fn stop(record: &Migration, log: &str) -> Option<Stop> {
    get(record, &stop_key(log))
}

pub fn has_diverged(record: &Migration, log: &str) -> bool {
    stop(record, log).is_some_and(|stop| stop.cause == StopCause::Diverged)
}

/// Adds a gap to those of its partition. A gap that is found again after a kill replaces itself.
pub fn add_gap(record: &Migration, log: &str, gap: Gap) -> NoteChange {
    let key = format!("log/{log}/gaps/{}", gap.partition);
    let mut gaps: Vec<Gap> = get(record, &key).unwrap_or_default();
    let is_full = gaps.len() >= GAPS_MAX;
    match gaps.last_mut() {
        Some(last) if is_full || gap.from <= last.to => last.to = last.to.max(gap.to),
        _ => gaps.push(gap),
    }
    set(key, &gaps)
}

pub fn gaps(record: &Migration, log: &str) -> Vec<Gap> {
    below::<Vec<Gap>>(record, &format!("log/{log}/gaps/")).into_values().flatten().collect()
}

pub fn conflicts(record: &Migration) -> BTreeMap<String, String> {
    below(record, &conflict_key(""))
}

/// The groups that are active on `side`, and whose positions in the log have been copied.
pub fn readers(record: &Migration, log: &str, side: Side) -> Vec<String> {
    let groups = below::<Written>(record, &written_key(log, "")).into_keys();
    groups.filter(|group| Side::active_in(record.group_side(group)) == side).collect()
}
