//! Decides whether a resent message is already in the log, is certainly not, or may be.
use std::collections::VecDeque;
use std::sync::Arc;

use model::controller::topology::LogKind;
use model::cursor::Once;
use model::limits::RESEND_KEYS_RESERVED;
use model::planted::{self, Bug};
use model::stream::{Position, WantedId};

use super::Arrival;
use crate::ServedLog;
use crate::queue::leader::recent_appends::{RecentAppends, floor_by_timestamp, outlasts_resend};

/// What the leader knows about the first copies of the resent messages in one request.
pub(super) struct FirstCopies<'a> {
    log: &'a ServedLog,
    appended: Arc<RecentAppends>,
    /// Whether `appended` already reflects the log's deduplication keys.
    is_of_keys: bool,
}

impl<'a> FirstCopies<'a> {
    pub(super) fn of(log: &'a ServedLog, arrivals: &VecDeque<Arrival>) -> Self {
        let of_keys = resent_strings(log, arrivals);
        Self { log, is_of_keys: of_keys.is_some(), appended: of_keys.unwrap_or_else(|| log.queue_loop.recent()) }
    }

    pub(super) fn find(&self, arrival: &Arrival) -> Option<Position> {
        let is_judged_anew = planted::is(Bug::ResendJudgedAnew) && matches!(arrival.id, Some(WantedId::NextIf(_)));
        self.appended.find(&arrival.batch).filter(|_| !is_judged_anew)
    }

    /// Continues the search if a first copy may be further back. Returns whether it does, and the gateway must retry.
    pub(super) fn search_further(&self, arrivals: &VecDeque<Arrival>) -> bool {
        let unfound = arrivals.iter().filter(|one| one.floor.is_some() && self.appended.find(&one.batch).is_none());
        let lowest = unfound.filter_map(|arrival| arrival.floor).min();
        let Some(floor) = lowest.filter(|floor| self.appended.can_extend_to(*floor)) else { return false };
        self.log.queue_loop.search_back(floor);
        true
    }

    /// Whether appending a message that `find` has not found could store it twice. `once` is its deduplication key.
    pub(super) fn may_miss(&self, arrival: &Arrival, once: Option<Once>, now_ms: i64) -> bool {
        let Some(floor) = arrival.floor.filter(|floor| !self.appended.covers(*floor)) else { return false };
        let Some(once) = once.filter(|_| !self.is_of_keys) else { return true };

        // The state machine recognizes the first copy by its key, unless the key has expired or later keys have evicted
        // it.
        let is_left_to_apply = self.log.machine(|machine| {
            let may_be_evicted = machine.next_offset() - floor >= RESEND_KEYS_RESERVED as i64;
            machine.knows(once.key, now_ms) || (!may_be_evicted && outlasts_resend(once, &arrival.batch, now_ms))
        });
        is_left_to_apply != Ok(true)
    }
}

/// Raises the floor that a gateway has sent with `batch`, as far as the timestamps in the log allow.
pub(super) fn narrow_floor(log: &ServedLog, floor: i64, batch: &[u8]) -> i64 {
    let image = log.context.image();
    let topic = image.topic_by_id(log.queue.topic);
    if topic.is_none_or(|topic| image.configs().is_log_append_time(topic, Some(log.context.node_id()))) {
        return floor;
    }
    log.machine(|machine| floor_by_timestamp(machine, batch)).ok().flatten().unwrap_or(floor).max(floor)
}

/// Looks up the first copies of resent writes to the log of Redis strings. Returns `None` for other logs, or if no
/// arrival is a resend.
///
/// That log forgets the deduplication keys of old writes. A `SET` that was applied twice would undo a later write, or
/// fail its condition against its own first copy.
fn resent_strings(log: &ServedLog, arrivals: &VecDeque<Arrival>) -> Option<Arc<RecentAppends>> {
    if log.queue.kind() != LogKind::RedisStrings || planted::is(Bug::ResendJudgedAnew) {
        return None;
    }
    let resent = arrivals.iter().filter(|arrival| arrival.floor.is_some());
    let resent: Vec<(&[u8], u128)> = resent.filter_map(|one| Some((&one.batch[..], one.options.key?))).collect();
    if resent.is_empty() {
        return None;
    }
    log.local.raft().partition(|machine| Arc::new(RecentAppends::of_keys(machine, &resent)))
}
