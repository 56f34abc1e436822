//! Builds the report on named cursors from which all listings, console pages and metrics are derived.
//!
//! Each node reports on the logs that it leads. A report only reads, so a sleeping Raft group stays asleep. If a log
//! has no leader, the statistics of its cursors are reported as unknown rather than estimated.
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::controller::security::Operation;
use model::controller::{Image, Topic};
use model::partition::PartitionMachine;
use model::stream::{Account, Cursor, Leases, MessageCounts, NamedCursorView, Position, ReaderRef, Usage};
use model::{GroupId, TopicId};
use node_base::router::LocalPartition;
use node_cluster::access::Caller;
use node_cluster::{Gathered, PeerCallError};
use node_peer::peer::rejection::RemoteError;
use node_peer::rpc::cursors::{CursorDeliveries, CursorFigures, CursorTotals, LedLog, LogCursor, LogLosses, Selection};
use node_peer::rpc::requests::NamedCursors;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::DeliveryReports;
use crate::served_log::extent_of;
use crate::{NamedCursor, StreamHandle};

/// How long one report may spend reading message timestamps from logs. Timestamps are cached, so the next report
/// continues the work.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one report may spend matching messages against subject filters. The counts are cached, so the next report
/// continues the work.
const FILTER_TIMEOUT: Duration = Duration::from_millis(250);
/// The number of delayed messages above which a queue's lag is reported as unknown, because the search for the oldest
/// ready message has to step over each delayed message.
const DELAYED_MAX: u64 = 20_000;
/// The maximum size of one node's response. Logs that do not fit are omitted. 50,000 cursors with short names take
/// about half of this size.
const RESPONSE_BYTES_MAX: usize = 96 << 20;
/// The size allowed for one cursor's JSON, excluding its name and the values of its settings.
const CURSOR_BYTES: usize = 1_050;
/// The maximum number of bytes to which JSON escaping expands one byte of a string.
const ESCAPED_BYTES: usize = 6;

/// A cache of the timestamps of the cursors' oldest messages, in ms since 1970, keyed by log and offset.
pub(super) type Times = BTreeMap<(GroupId, i64), i64>;

/// A named cursor, such as a Redis consumer group or a JetStream consumer.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NamedCursorReport {
    /// The name of the stream or queue. For a plain topic, the name of the topic.
    pub stream: String,
    /// The virtual host of the stream or queue; `/` for a plain topic.
    pub vhost: String,
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: i32,
    /// The name of the cursor.
    pub name: String,
    /// The cursor's settings (rules) that have a value.
    pub rules: BTreeMap<String, String>,
    /// The cursor's statistics; null if the partition's leader does not respond or has no quorum.
    pub figures: Option<CursorFigures>,
    /// Whether unacknowledged messages are redelivered automatically, as for a JetStream consumer.
    pub leases: bool,
    /// Whether the cursor is deleted when its client leaves, as for a watcher of a bucket.
    pub ephemeral: bool,
    /// Whether the cursor tracks one partition for the Kafka share group of the same name.
    pub share: bool,
    #[serde(skip)]
    pub deliveries: Option<CursorDeliveries>,
}

/// The combined reports of the leaders of several logs.
#[derive(Default)]
pub struct LogReports {
    pub cursors: Vec<NamedCursorReport>,
    /// How long the oldest message of each queue has waited, in seconds, where that is known.
    pub queue_lags: BTreeMap<GroupId, f64>,
    /// The storage usage of each stream that tracks its size in bytes.
    pub usages: BTreeMap<GroupId, Usage>,
    pub losses: BTreeMap<GroupId, LogLosses>,
    /// An explanation for the user if `cursors` may be incomplete.
    pub lacks: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReportDepth {
    /// Reports message counts, and reads records only to evaluate filters. Message ages and the statistics of ephemeral
    /// cursors are unknown.
    Counts,
    /// Reports all statistics, and reads the timestamp of each cursor's oldest message to compute the lag.
    Ages,
}

/// The remaining time budgets of a report in progress, and the timestamps that the report has used.
struct Reading {
    times_until: Instant,
    filtering_left: Duration,
    times: Times,
}

impl DeliveryReports {
    /// Returns the cluster's named cursors that `caller` may describe, ordered by topic, partition and name. `only`
    /// restricts the result to one topic.
    pub async fn gather_cursors(&self, caller: &Caller, only: Option<&Topic>) -> Gathered<NamedCursorReport> {
        let LogReports { cursors, lacks, .. } = self.gather_reports(caller, only).await;
        Gathered { rows: cursors, lacks }
    }

    /// Returns the same cursors as `gather_cursors`, together with the lag of queues and the storage usage of streams.
    pub async fn gather_reports(&self, caller: &Caller, only: Option<&Topic>) -> LogReports {
        self.gather_selected(caller, Selection { topic: only.map(|topic| topic.id), ..Selection::default() }).await
    }

    /// Returns the losses of all logs, and the cursors with recent dead or lost messages.
    pub async fn gather_losses(&self, caller: &Caller) -> LogReports {
        self.gather_selected(caller, Selection { only_losses: true, ..Selection::default() }).await
    }

    async fn gather_selected(&self, caller: &Caller, of: Selection) -> LogReports {
        let image = self.context.image();
        let responses = self.context.call_all(NamedCursors { of: of.clone() }).await;
        let responses: Vec<LedLog> = responses.into_iter().flatten().collect();
        let queue_lags = queue_lags(&responses);
        let usages = usages(&responses);
        let losses = losses(&responses);
        let mut led: BTreeMap<GroupId, _> = responses.into_iter().map(|led| (led.log, led.cursors)).collect();

        let topics = image.visible_topics().filter(|it| !it.is_internal() && of.topic.is_none_or(|id| id == it.id));
        let logs: Vec<GroupId> = topics.flat_map(|topic| &topic.partitions).map(|placed| placed.group).collect();
        let may_see = |cursor: &NamedCursor| self.context.cluster().access().may(caller, Operation::Describe, cursor);
        let mut rows = Vec::new();
        let mut silent = 0;
        for &log in &logs {
            let cursors = led.remove(&log).unwrap_or_else(|| {
                silent += 1;
                self.names_here(log)
            });
            rows.extend(reports(&image, log, cursors, may_see));
        }

        let lacks = format!("cursors may be missing: no leader responded for {silent} of {} partitions", logs.len());
        LogReports { cursors: rows, queue_lags, usages, losses, lacks: (silent > 0).then_some(lacks) }
    }

    /// Requests the report on one cursor from its log's leader. Returns `None` if the cursor does not exist.
    pub(crate) async fn report(&self, cursor: &NamedCursor) -> Result<Option<NamedCursorReport>, PeerCallError> {
        let log = cursor.stream.group();
        let topic = Some(cursor.stream.queue().topic);
        let of = Selection { topic, name: Some(cursor.name.clone()), ..Selection::default() };
        let response = self.context.call_leader(log, NamedCursors { of }).await?;
        let led = response.into_iter().find(|led| led.log == log).ok_or(RemoteError::NotLeader)?;
        Ok(reports(&self.context.image(), log, led.cursors, |_| true).pop())
    }

    /// Reports on the logs that this node leads, so that each cursor appears once among the reports of all nodes.
    pub async fn reports_here(&self, depth: ReportDepth) -> LogReports {
        let next_log = self.context.image().next_group;
        let logs = self.read_logs(&Selection::default(), depth).await;
        if depth == ReportDepth::Counts {
            self.discards.lock().end_sample(next_log, logs.iter().map(|led| led.log));
        }
        let image = self.context.image();
        let queue_lags = queue_lags(&logs);
        let usages = usages(&logs);
        let losses = losses(&logs);
        let cursors = logs.into_iter().flat_map(|led| reports(&image, led.log, led.cursors, |_| true)).collect();
        LogReports { cursors, queue_lags, usages, losses, lacks: None }
    }

    /// Returns, for each log, its topic and the number of records that this node has delivered by stream reads, readers
    /// and named cursors. Resets the counters.
    #[doc(hidden)]
    pub fn take_records_read(&self) -> Vec<(TopicId, u64)> {
        let served = self.registry.list(None);
        let all = served.iter().map(|it| (it.log.queue.topic, it.log.records_read.swap(0, Ordering::Relaxed)));
        all.filter(|(_, records)| *records > 0).collect()
    }

    #[doc(hidden)]
    pub async fn logs_led_here(&self, of: &Selection) -> Vec<LedLog> {
        let has_ages = of.shares_of.is_empty() && !of.only_losses;
        self.read_logs(of, if has_ages { ReportDepth::Ages } else { ReportDepth::Counts }).await
    }

    /// Reports on the selected logs that this node leads. A log whose leader has lost its quorum is omitted, because
    /// its statistics may be stale.
    async fn read_logs(&self, of: &Selection, depth: ReportDepth) -> Vec<LedLog> {
        let mut locals = self.context.router.locals();
        locals.retain(|local| of.topic.is_none_or(|id| id == local.placement().id));
        locals.retain(|local| of.shares_of.is_empty() || of.shares_of.contains(&local.group()));

        let has_ages = depth == ReportDepth::Ages;
        let times_until = Instant::now() + if has_ages { READ_TIMEOUT } else { Duration::ZERO };
        let filtering_left = if of.only_losses { Duration::ZERO } else { FILTER_TIMEOUT };
        let mut reading = Reading { times_until, filtering_left, times: Times::new() };
        let now_ms = self.context.clock().wall_ms();
        let mut room = RESPONSE_BYTES_MAX;
        let mut logs = Vec::new();
        for local in locals.iter().filter(|local| self.context.is_leader_of(local)) {
            let Some(mut views) = views(local, of, now_ms) else { continue };
            views.retain(|view| of.shares_of.is_empty() || view.rules.share.is_some());
            let Some(left) = room.checked_sub(views.iter().map(encoded_bytes_max).sum()) else { continue };
            room = left;

            let mut cursors = Vec::with_capacity(views.len());
            for view in views {
                let mut cursor = log_cursor(&view);
                if has_ages || !cursor.is_ephemeral {
                    let figures = self.read_figures(local, &view, &mut reading).await;
                    let paused_until_ms =
                        view.rules.leases.as_ref().and_then(|it| it.pause_at(self.context.clock().wall_ms()));
                    let totals = local.raft().partition(|machine| totals(machine, &view.name, now_ms)).flatten();
                    cursor.figures = Some(CursorFigures { paused_until_ms, totals, ..figures });
                    cursor.deliveries = self.deliveries(local, &view);
                }
                cursors.push(cursor);
            }
            let queue_lag_seconds = if has_ages { self.queue_lag(local, &mut reading).await } else { None };
            let losses = self.log_losses(local, now_ms);
            logs.push(LedLog { log: local.group(), cursors, queue_lag_seconds, usage: usage(local), losses });
        }

        // Only a report on all logs replaces the cache, which evicts the timestamps that no cursor needs anymore.
        if has_ages && *of == Selection::default() {
            *self.times.lock() = reading.times;
        }
        logs
    }

    fn log_losses(&self, local: &LocalPartition, now_ms: i64) -> LogLosses {
        let log = local.group();
        let discarded = self.read_cursor(log, |queue| self.discards.lock().observe(log, queue, now_ms)).unwrap_or(0);
        let expired = local.raft().partition(|machine| {
            machine.transactions().markers_end().max(machine.stream().ledger.head().purged_below)..machine.log_start()
        });
        let expired = expired.filter(|offsets| !offsets.is_empty());
        let gaps = local.raft().partition(|machine| machine.gaps.clone()).unwrap_or_default();
        LogLosses { expired: expired.unwrap_or_default(), discarded, gaps }
    }

    fn deliveries(&self, local: &LocalPartition, view: &NamedCursorView) -> Option<CursorDeliveries> {
        let leases = view.rules.consumer_leases().filter(|leases| !view.leases.is_reader && !leases.is_unfinished())?;
        // The waiters of a push consumer are its subscribers, which must not be reported as waiting pulls.
        let pulls = if leases.pushes_to.is_some() {
            Some(0)
        } else {
            self.registry.get(local.group()).map(|it| it.wait_queues.waiter_count(&view.name))
        };
        Some(CursorDeliveries { leases: view.leases, pulls })
    }

    /// Computes a cursor's statistics, including its lag. The unread count of `view` includes messages that the
    /// cursor's filter will skip, so those are subtracted as far as the time budget allows.
    async fn read_figures(
        &self,
        local: &LocalPartition,
        view: &NamedCursorView,
        reading: &mut Reading,
    ) -> CursorFigures {
        let mut figures = figures(view);
        let mut oldest = view.oldest;
        if view.leases.is_reader {
            let live = Box::pin(self.live_view(local, view, &mut reading.filtering_left)).await;
            let Some(live) = live else { return CursorFigures { unfiltered: view.unread, ..figures } };
            figures = self::figures(&live);
            oldest = live.oldest;
        } else if view.unread > 0 && view.rules.leases.as_ref().is_some_and(|leases| !leases.subjects.is_empty()) {
            let unknown = CursorFigures { unfiltered: view.unread, ..figures };
            let Some(components) = self.registry.get(local.group()) else { return unknown };

            let matched =
                Box::pin(components.consumers.filters().count_matches(&view.name, &mut reading.filtering_left)).await;
            let Ok(matched) = matched else { return unknown };
            figures.unread = matched.count + matched.unfiltered;
            figures.unfiltered = matched.unfiltered;
            oldest = matched.oldest;
        }

        figures.lag_seconds = match oldest {
            Some(offset) => self.age_ms(local, offset, reading).await.map(seconds),
            None if figures.unfiltered > 0 => None,
            None => Some(0.0),
        };
        figures
    }

    /// Returns a reader's state from the leader's memory, which may be ahead of `committed`, and deducts the time spent
    /// from `budget`. Returns `None` if the state is unavailable, or if no budget is left to count the filter's
    /// matches.
    async fn live_view(
        &self,
        local: &LocalPartition,
        committed: &NamedCursorView,
        budget: &mut Duration,
    ) -> Option<NamedCursorView> {
        let components = self.registry.get(local.group())?;
        let which = ReaderRef { name: committed.name.clone(), generation: committed.generation };
        let has_filter = committed.rules.leases.as_ref().is_some_and(|leases| !leases.subjects.is_empty());
        let has_time = !budget.is_zero();

        let began = Instant::now();
        let view = components.readers.reader_view(&which, has_time).await.ok();
        *budget = budget.saturating_sub(began.elapsed());
        view.filter(|view| has_time || !has_filter || view.unread == 0)
    }

    /// Returns how many seconds the queue's oldest ready or unacknowledged message has waited. A delayed message counts
    /// from its due time. Returns `None` if the age is unknown or the log has no queue.
    async fn queue_lag(&self, local: &LocalPartition, reading: &mut Reading) -> Option<f64> {
        let now_ms = self.context.clock().wall_ms();
        let counts = self.read_cursor(local.group(), |set| set.counts(now_ms))?;
        if counts.ready == 0 {
            return Some(0.0);
        }
        if counts.delayed > DELAYED_MAX {
            return None;
        }

        let oldest = self.read_cursor(local.group(), |set| {
            let ready = set.priorities().into_iter().filter_map(|priority| set.next_ready(priority, 0, now_ms));
            ready.min().map(|(offset, _)| (offset, set.exception(offset).not_before))
        })?;
        // Messages at or beyond the last stable offset wait for an open transaction, so they count as delayed, not as
        // lag.
        let last_stable = local.raft().partition(PartitionMachine::last_stable_offset)?;
        let Some((offset, due_ms)) = oldest.filter(|(offset, _)| *offset < last_stable) else { return Some(0.0) };
        let age_ms = self.age_ms(local, offset, reading).await?;
        Some(seconds(due_ms.map_or(age_ms, |due_ms| age_ms.min(now_ms.saturating_sub(due_ms)))))
    }

    /// Returns the age of the record at `offset`. Returns `None` if the timestamp is not cached, and the read fails or
    /// the report has run out of time.
    async fn age_ms(&self, local: &LocalPartition, offset: i64, reading: &mut Reading) -> Option<i64> {
        let key = (local.group(), offset);
        let known = reading.times.get(&key).copied().or_else(|| self.times.lock().get(&key).copied());
        let time_ms = match known {
            Some(time_ms) => time_ms,
            None if Instant::now() >= reading.times_until => return None,
            None => match self.context.node_logs().timestamp_at(local, offset).await.ok()? {
                Some(time_ms) => time_ms,
                // Compaction has removed all records from this offset on, so no message is waiting.
                None => return Some(0),
            },
        };
        reading.times.insert(key, time_ms);
        Some(self.context.clock().wall_ms().saturating_sub(time_ms).max(0))
    }

    /// Lists a log's cursors without statistics from the local replica, if there is one. This is the fallback when the
    /// log's leader does not respond.
    fn names_here(&self, log: GroupId) -> Vec<LogCursor> {
        let now_ms = self.context.clock().wall_ms();
        let views = self
            .context
            .router
            .local(log)
            .and_then(|local| views(&local, &Selection::default(), now_ms))
            .unwrap_or_default();
        views.iter().map(log_cursor).collect()
    }
}

fn seconds(ms: i64) -> f64 {
    ms as f64 / 1_000.0
}

fn queue_lags(logs: &[LedLog]) -> BTreeMap<GroupId, f64> {
    logs.iter().filter_map(|led| Some((led.log, led.queue_lag_seconds?))).collect()
}

fn losses(logs: &[LedLog]) -> BTreeMap<GroupId, LogLosses> {
    logs.iter().map(|led| (led.log, led.losses.clone())).collect()
}

fn totals(machine: &PartitionMachine, name: &str, now_ms: i64) -> Option<CursorTotals> {
    let stream = machine.stream();
    let (which, _) = stream.cursor(name)?;
    let account = stream.ledger.account(which)?;
    let MessageCounts { received, acknowledged, skipped, removed, .. } =
        MessageCounts::of(stream, which, machine.extent())?;
    let recently_dead = account.recently_dead.at(now_ms);
    let recently_lost = account.recently_lost.at(now_ms);
    Some(CursorTotals { received, acknowledged, skipped, removed, recently_dead, recently_lost })
}

fn usages(logs: &[LedLog]) -> BTreeMap<GroupId, Usage> {
    logs.iter().filter_map(|led| Some((led.log, led.usage?))).collect()
}

/// Returns a stream's storage usage. Returns `None` before the stream has limits, because it does not track its size
/// until then, and during a restore, because records are still missing.
fn usage(local: &LocalPartition) -> Option<Usage> {
    let read = |machine: &PartitionMachine| {
        let stream = machine.stream();
        (stream.limits().version > 0 && !stream.status.is_loading()).then(|| stream.usage(machine.extent()))
    };
    local.raft().partition(read).flatten()
}

/// Converts `view` into a report row whose statistics are not filled in yet.
fn log_cursor(view: &NamedCursorView) -> LogCursor {
    let leases = view.rules.leases.as_deref();
    let is_ephemeral = view.leases.is_reader || leases.is_some_and(Leases::is_ephemeral);
    LogCursor {
        rules: view.rules.named(),
        name: view.name.clone(),
        figures: None,
        has_leases: leases.is_some(),
        is_ephemeral,
        deliveries: None,
        share_start: view.rules.share.as_ref().map(|_| view.oldest.unwrap_or(view.leases.delivered.next)),
    }
}

/// Returns the replica's named cursors and readers sorted by name, or only the one called `name`. Returns `None` if the
/// replica is not a partition of records.
fn views(local: &LocalPartition, of: &Selection, now_ms: i64) -> Option<Vec<NamedCursorView>> {
    let name = of.name.as_deref();
    let has_losses = |account: Account| account.recently_dead.at(now_ms) > 0 || account.recently_lost.at(now_ms) > 0;
    local.raft().partition(|machine| {
        let stream = machine.stream();
        let chosen = stream.cursors().filter(|(_, cursor)| name.is_none_or(|name| name == cursor.name()));
        let chosen =
            chosen.filter(|(which, _)| !of.only_losses || stream.ledger.account(*which).is_some_and(has_losses));
        let mut views: Vec<NamedCursorView> = chosen.map(|(_, cursor)| view_of(cursor, machine, now_ms)).collect();

        let readers =
            stream.readers.iter().filter(|(reader, _)| !of.only_losses && name.is_none_or(|name| name == reader.name));
        views.extend(readers.map(|(reader, committed)| machine.reader_view(reader, committed)));
        views.sort_by(|one, other| one.name.cmp(&other.name));
        views
    })
}

/// Returns a cursor's state with its counts adjusted for operators. A share group's records that are due for redelivery
/// count as unread, because no member holds them. A Redis group that starts at an id beyond the end of its stream has
/// no unread messages.
fn view_of(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64) -> NamedCursorView {
    let (stream, extent) = (machine.stream(), extent_of(cursor, machine));
    let view = cursor.view(stream, extent);
    if cursor.share().is_some() {
        let due = cursor.due(now_ms, extent).filter(|offset| stream.has(*offset, machine.extent())).count() as u64;
        return NamedCursorView { unread: view.unread + due, pending: view.pending.saturating_sub(due), ..view };
    }

    let id = stream.view(extent).last;
    if cursor.unread(extent).next().is_some_and(|(offset, _)| view.progress.passes_over(Position { offset, id })) {
        return NamedCursorView { unread: 0, oldest: cursor.oldest_pending(stream, extent), ..view };
    }
    view
}

fn encoded_bytes_max(view: &NamedCursorView) -> usize {
    let rules: usize = view.rules.named().values().map(String::len).sum();
    CURSOR_BYTES + ESCAPED_BYTES * (view.name.len() + rules)
}

/// Returns the statistics that follow from `view` alone. The pause, the lag and the effect of a filter need the clock
/// or the log, and are left unset.
pub(crate) fn figures(view: &NamedCursorView) -> CursorFigures {
    CursorFigures {
        unread: view.unread,
        unfiltered: 0,
        pending: view.pending,
        pending_without_record: view.pending_without_record,
        lost: view.progress.lost,
        dead: view.dead,
        dead_waiting: view.dead_pending,
        revivable: view.revivable,
        dead_without_record: view.dead.saturating_sub(view.progress.revived + view.revivable + view.dead_pending),
        consumers: view.consumers as u64,
        lag_seconds: None,
        paused_until_ms: None,
        totals: None,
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
        leases: cursor.has_leases,
        ephemeral: cursor.is_ephemeral,
        share: cursor.share_start.is_some(),
        deliveries: cursor.deliveries,
    };
    cursors.into_iter().map(report).collect()
}
