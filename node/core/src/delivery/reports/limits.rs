//! Which queues and named cursors are at a bound that stops their work. Each node answers for the logs that it leads,
//! from what their loops have published, so a question wakes no loop and no sleeping log.
use std::sync::Arc;
use std::time::Duration;

use model::controller::Image;
use model::controller::topology::LogKind;
use model::cursor::ackset::keys::HotLine;
use model::limits::{CURSOR_BYTES_PUBLISHED, NAMED_CURSORS_MAX, QUEUE_HELD_MAX, STRINGS_PERCENT_WARNED};
use model::stream::{Cursor, CursorRef, OrderedBy, Reply, StreamRefusal};
use tokio::time::Instant;

use crate::delivery::dead_letters::share_target;
use crate::delivery::{CURSOR, Cursors, Handle, NamedCursor};
use crate::rpc::cursors::{CursorBound, ReachedBound};
use crate::rpc::requests::ReachedBounds;

/// The bounds that one node's answer names. A spent budget may fill thousands of windows, and each key costs a read.
const ANSWER_MAX: usize = 32;
/// How long a share group counts as blocked after its last fetch.
const NAME_TAKEN_TIMEOUT: Duration = Duration::from_secs(60);
/// The waiting dead letters at which a share group is reported although their topic is fit, since it may be full or
/// leaderless. About 35,000 fill a cursor.
const LETTERS_WARNED: u64 = 10_000;

/// A reached bound whose keys are not read yet.
struct Reached {
    report: ReachedBound,
    ordered_by: Option<OrderedBy>,
    lines: Vec<HotLine>,
}

impl Cursors {
    /// The bounds that are reached on all nodes that answer.
    pub async fn reached_bounds(&self) -> Vec<ReachedBound> {
        self.ask_all(ReachedBounds {}).await.into_iter().flatten().collect()
    }

    /// All bounds that are reached on this node, without keys.
    pub fn reached_bounds_here(&self) -> Vec<ReachedBound> {
        let image = self.image();
        self.led_handles().iter().flat_map(|handle| handle.reached(&image)).map(|reached| reached.report).collect()
    }

    pub(crate) async fn reached_bounds_with_keys_here(&self) -> Vec<ReachedBound> {
        let image = self.image();
        let mut reports = Vec::new();
        for handle in self.led_handles() {
            for Reached { mut report, ordered_by, lines } in handle.reached(&image) {
                if reports.len() == ANSWER_MAX {
                    return reports;
                }
                if let Some(by) = ordered_by {
                    report.keys = self.hot_keys(&handle, &by, &lines).await;
                }
                reports.push(report);
            }
        }
        reports
    }

    /// Notes that a share group finds another protocol's cursor under its name, in a log that is led here.
    pub(crate) fn note_name_taken(&self, cursor: &NamedCursor) {
        let Some(handle) = self.0.leaders.lock().get(&cursor.stream.group()).cloned() else { return };
        let mut cache = handle.of_named.cache();
        if cache.taken_names.len() > NAMED_CURSORS_MAX {
            cache.taken_names.clear();
        }
        cache.taken_names.insert(cursor.name.clone(), Instant::now());
    }

    fn led_handles(&self) -> Vec<Arc<Handle>> {
        let mut handles: Vec<Arc<Handle>> = self.0.leaders.lock().values().cloned().collect();
        handles.retain(|handle| self.speaks_for(&handle.local));
        handles
    }
}

impl Handle {
    /// Notes whether a take has found its cursor full. Only apply knows all that counts against the bound.
    pub(crate) fn note_room(&self, which: CursorRef, reply: &Result<Reply, StreamRefusal>) {
        if !matches!(reply, Err(StreamRefusal::CursorFull | StreamRefusal::LogFull)) {
            self.of_named.cache().full.remove(&which);
            return;
        }

        let pending = self.local.raft().partition(|machine| machine.stream().cursor_at(which).map(Cursor::owned_count));
        let mut cache = self.of_named.cache();
        // Closed cursors leave their entries behind.
        if cache.full.len() > NAMED_CURSORS_MAX {
            cache.full.clear();
        }
        cache.full.insert(which, pending.flatten().unwrap_or_default());
    }

    fn reached(&self, image: &Image) -> Vec<Reached> {
        let full_windows = self.full_windows.lock().clone();
        let full_cursors = self.of_named.cache().full.clone();
        let mut taken_names = self.of_named.cache().taken_names.clone();
        taken_names.retain(|_, noted| noted.elapsed() < NAME_TAKEN_TIMEOUT);
        let mut all = Vec::new();
        if self.of_queue.shown().unacked >= QUEUE_HELD_MAX as u64 {
            all.push(self.at(CursorBound::Unacknowledged, None));
        }

        self.local.raft().partition(|machine| {
            if machine.cursor(CURSOR).is_some_and(|cursor| cursor.bytes() >= CURSOR_BYTES_PUBLISHED) {
                all.push(self.at(CursorBound::Times, None));
            }
            let is_strings = self.queue.kind() == LogKind::RedisStrings;
            if is_strings && machine.stream().fill_percent() >= STRINGS_PERCENT_WARNED {
                all.push(self.at(CursorBound::Strings, None));
            }
            for (which, lines) in full_windows {
                let cursor = which.and_then(|which| machine.stream().cursor_at(which));
                if cursor.is_some() == which.is_some() {
                    all.push(Reached { lines, ..self.at(CursorBound::LookAhead, cursor) });
                }
            }
            for (which, pending) in full_cursors {
                let cursor = machine.stream().cursor_at(which);
                if cursor.is_some_and(|cursor| cursor.owned_count() >= pending) {
                    all.push(self.at(CursorBound::Pending, cursor));
                }
            }
            for (_, cursor) in machine.stream().cursors().filter(|(_, cursor)| self.has_stuck_letters(image, cursor)) {
                all.push(self.at(CursorBound::Letters, Some(cursor)));
            }
            for name in taken_names.into_keys() {
                let is_taken = machine.stream().cursor(&name).is_some_and(|(_, cursor)| cursor.share().is_none());
                if is_taken || machine.stream().reader(&name).is_some() {
                    let mut reached = self.at(CursorBound::Name, None);
                    reached.report.cursor = Some(name);
                    all.push(reached);
                }
            }
        });
        all
    }

    fn has_stuck_letters(&self, image: &Image, cursor: &Cursor) -> bool {
        let (Some(_), Some(topic)) = (cursor.share(), &cursor.rules().dead_letter_topic) else { return false };
        let waiting = cursor.set().counts(0).dead_pending;
        waiting >= LETTERS_WARNED || (waiting > 0 && share_target(image, topic, self.queue.topic).is_err())
    }

    /// A named cursor at `bound`, or without one the queue.
    fn at(&self, bound: CursorBound, cursor: Option<&Cursor>) -> Reached {
        let report = ReachedBound {
            bound,
            vhost: self.queue.vhost.clone(),
            name: self.queue.name.clone(),
            partition: self.queue.is_partition().then(|| self.local.placement().index.0),
            cursor: cursor.map(|cursor| cursor.name().to_owned()),
            keys: Vec::new(),
        };
        let ordered_by = match cursor {
            Some(cursor) => cursor.rules().ordered_by.clone(),
            None => self.queue.spec.ordered_by(),
        };
        Reached { report, ordered_by, lines: Vec::new() }
    }
}
