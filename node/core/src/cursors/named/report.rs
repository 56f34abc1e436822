//! The one report of named cursors, from which lists, pages and metrics are made. Each node answers for the logs that
//! it leads. Only reads, so a sleeping log stays asleep. Never guesses: without a leader the figures are unknown.
use std::collections::BTreeMap;
use std::time::Duration;

use model::GroupId;
use model::controller::security::Operation;
use model::controller::{Image, Topic};
use model::level::Level;
use model::stream::NamedCursorView;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::access::Caller;
use crate::base::{AskError, Gathered};
use crate::cursors::{Cursors, NamedCursor, StreamHandle};
use crate::peer::cursors::{CursorFigures, LedLog, LogCursor, Selection};
use crate::peer::refusal::RemoteError;
use crate::peer::requests::NamedCursors;
use crate::router::LocalPartition;

/// How long one report reads times from logs. The next report goes on, since times are remembered.
const READING: Duration = Duration::from_secs(1);
/// The bytes of one node's answer, of which 50,000 cursors with short names take a third. Further logs are left out.
const ANSWER_BYTES_MAX: usize = 96 << 20;
/// The JSON of a cursor without its texts, and the most that a byte of a text becomes.
const CURSOR_BYTES: usize = 400;
const ESCAPED_BYTES: usize = 6;

/// The times of the cursors' oldest messages, by log and offset, in ms since 1970.
pub(in crate::cursors) type Times = BTreeMap<(GroupId, i64), i64>;

/// A named cursor of a log.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NamedCursorReport {
    /// The name of the log's stream or queue, or else of its topic.
    pub stream: String,
    /// The virtual host of the stream or queue; `/` for another topic.
    pub vhost: String,
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: i32,
    /// The name of the cursor.
    pub name: String,
    /// The rules that are set.
    pub rules: BTreeMap<String, String>,
    /// Null if the partition's leader does not answer, or has no majority.
    pub figures: Option<CursorFigures>,
}

impl Cursors {
    /// The cursors that the caller may see, of one topic or of all; by topic, partition and name.
    pub async fn gather_cursors(&self, caller: &Caller, only: Option<&Topic>) -> Gathered<NamedCursorReport> {
        let image = self.image();
        // No cursor exists yet, and nodes of an older build would count as silent.
        if image.require(Level::V4).is_err() {
            return Gathered { rows: Vec::new(), lacks: None };
        }
        let of = Selection { topic: only.map(|topic| topic.id), name: None };
        let answers = self.ask_all(NamedCursors { of: of.clone() }).await.into_iter().flatten();
        let mut led: BTreeMap<GroupId, Vec<LogCursor>> = answers.map(|led| (led.log, led.cursors)).collect();

        let topics = image.topics.values().filter(|it| !it.is_internal() && of.topic.is_none_or(|id| id == it.id));
        let logs: Vec<GroupId> = topics.flat_map(|topic| &topic.partitions).map(|placed| placed.group).collect();
        let may_see = |cursor: &NamedCursor| self.0.cluster.access().may(caller, Operation::Describe, cursor);
        let mut rows = Vec::new();
        let mut silent = 0;
        for &log in &logs {
            let cursors = led.remove(&log).unwrap_or_else(|| {
                silent += 1;
                self.names_here(log)
            });
            rows.extend(reports(&image, log, cursors, may_see));
        }

        let lacks = format!("cursors may be missing: no leader answers for {silent} of {} partitions", logs.len());
        Gathered { rows, lacks: (silent > 0).then_some(lacks) }
    }

    /// One cursor, if it exists. Only its leader is asked.
    pub(in crate::cursors) async fn report(&self, cursor: &NamedCursor) -> Result<Option<NamedCursorReport>, AskError> {
        let log = cursor.stream.group();
        let of = Selection { topic: Some(cursor.stream.queue().topic), name: Some(cursor.name.clone()) };
        let answer = self.ask_leader(log, NamedCursors { of }).await?;
        let led = answer.into_iter().find(|led| led.log == log).ok_or(RemoteError::NotLeader)?;
        Ok(reports(&self.image(), log, led.cursors, |_| true).pop())
    }

    /// The cursors of the logs that this node leads, so that each appears once in the cluster.
    pub async fn cursors_led_here(&self) -> Vec<NamedCursorReport> {
        let logs = self.logs_led_here(&Selection::default()).await;
        let image = self.image();
        logs.into_iter().flat_map(|led| reports(&image, led.log, led.cursors, |_| true)).collect()
    }

    /// A leader without a majority knows only the last figures, so its log is left out.
    pub(crate) async fn logs_led_here(&self, of: &Selection) -> Vec<LedLog> {
        let mut locals = self.router.locals();
        locals.retain(|local| of.topic.is_none_or(|id| id == local.placement().id));

        let until = Instant::now() + READING;
        let mut times = Times::new();
        let mut room = ANSWER_BYTES_MAX;
        let mut logs = Vec::new();
        for local in locals.iter().filter(|local| self.speaks_for(local)) {
            let Some(views) = views(local, of.name.as_deref()) else { continue };
            let Some(left) = room.checked_sub(views.iter().map(encoded_bytes_max).sum()) else { continue };
            room = left;

            let mut cursors = Vec::with_capacity(views.len());
            for view in views {
                let waited_ms = match view.oldest {
                    Some(offset) => self.age_ms(local, offset, until, &mut times).await,
                    None => Some(0),
                };
                let lag_seconds = waited_ms.map(|ms| ms as f64 / 1_000.0);
                let figures = Some(CursorFigures { lag_seconds, ..figures(&view) });
                cursors.push(LogCursor { rules: view.rules.named(), name: view.name, figures });
            }
            logs.push(LedLog { log: local.group(), cursors });
        }

        if *of == Selection::default() {
            *self.0.times.lock() = times;
        }
        logs
    }

    /// After a pause, a replica may take itself for the leader although heartbeats name its successor.
    pub(in crate::cursors) fn speaks_for(&self, local: &LocalPartition) -> bool {
        local.raft().knows_end()
            && self.router.leads_on(local)
            && self.leader(local.group()).node == Some(self.node_id())
    }

    async fn age_ms(&self, local: &LocalPartition, offset: i64, until: Instant, times: &mut Times) -> Option<i64> {
        let key = (local.group(), offset);
        let known = times.get(&key).copied().or_else(|| self.0.times.lock().get(&key).copied());
        let time_ms = match known {
            Some(time_ms) => time_ms,
            None if Instant::now() >= until => return None,
            None => match self.0.log.timestamp_at(local, offset).await.ok()? {
                Some(time_ms) => time_ms,
                // Compaction has dropped all that was left.
                None => return Some(0),
            },
        };
        times.insert(key, time_ms);
        Some(self.clock().wall_ms().saturating_sub(time_ms).max(0))
    }

    /// The cursors of a log whose leader is silent, as far as this node has a replica.
    fn names_here(&self, log: GroupId) -> Vec<LogCursor> {
        let views = self.router.local(log).and_then(|local| views(&local, None)).unwrap_or_default();
        views.into_iter().map(|view| LogCursor { rules: view.rules.named(), name: view.name, figures: None }).collect()
    }
}

/// `None` for a replica that holds no records.
fn views(local: &LocalPartition, name: Option<&str>) -> Option<Vec<NamedCursorView>> {
    local.raft().partition(|machine| {
        let stream = machine.stream();
        let chosen = stream.cursors().filter(|(_, cursor)| name.is_none_or(|name| name == cursor.name()));
        chosen.map(|(_, cursor)| cursor.view(stream, machine.extent())).collect()
    })
}

fn encoded_bytes_max(view: &NamedCursorView) -> usize {
    let rules: usize = view.rules.named().values().map(String::len).sum();
    CURSOR_BYTES + ESCAPED_BYTES * (view.name.len() + rules)
}

/// All but the lag, for which the log must be read.
pub(in crate::cursors) fn figures(view: &NamedCursorView) -> CursorFigures {
    CursorFigures {
        unread: view.unread,
        pending: view.pending,
        pending_without_record: view.pending_without_record,
        lost: view.progress.lost,
        dead: view.dead,
        dead_waiting: view.dead_pending,
        revivable: view.revivable,
        dead_without_record: view.dead.saturating_sub(view.progress.revived + view.revivable + view.dead_pending),
        consumers: view.consumers as u64,
        lag_seconds: None,
    }
}

fn reports(
    image: &Image,
    log: GroupId,
    mut cursors: Vec<LogCursor>,
    shows: impl Fn(&NamedCursor) -> bool,
) -> Vec<NamedCursorReport> {
    let Some((topic, index)) = image.partition_of_group(log).filter(|_| !cursors.is_empty()) else { return Vec::new() };
    let Some(stream) = StreamHandle::of_partition(image, topic, index) else { return Vec::new() };
    cursors.retain(|cursor| shows(&stream.cursor(&cursor.name)));

    let report = |cursor: LogCursor| NamedCursorReport {
        stream: stream.name().to_owned(),
        vhost: stream.queue().vhost.clone(),
        topic: topic.name.clone(),
        partition: index.0,
        name: cursor.name,
        rules: cursor.rules,
        figures: cursor.figures,
    };
    cursors.into_iter().map(report).collect()
}
