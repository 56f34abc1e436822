//! Tells when bulk should give way to *quiet* logs, which take mostly small writes (ADR 035). Every replica takes part,
//! so a node also knows of the writes that other nodes lead. Delays nothing itself: the readers of sockets ask it.

use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A write is small up to this size, and large beyond it.
const SMALL_BYTES: usize = 8 << 10;
/// A log stays quiet with so many bytes of large writes a second, since a stall merges small writes into large ones.
const QUIET_BYTES_PER_SECOND: u32 = 128 << 10;
/// How long a write is remembered.
const MEMORY: Duration = Duration::from_secs(2);
/// A large write is followed by a rest only this soon after a quiet one, so that rare writes cost bulk little.
const RESTS_WITHIN: Duration = Duration::from_millis(200);
/// A rest is this many times as long as the large write took.
const REST_FACTOR: u32 = 3;

/// The latest writes to the partitions of a node.
#[derive(Debug, Default)]
pub struct Fairness(Mutex<Latest>);

#[derive(Debug, Default)]
struct Latest {
    /// The last write to a quiet log.
    quiet: Option<(GroupId, Instant)>,
    /// When the rest after the last large write ends.
    rest_until: Option<Instant>,
}

impl Fairness {
    /// When the rest of bulk ends, which may be in the past. `None` unless there are both quiet and large writes.
    pub fn rest_until(&self) -> Option<Instant> {
        let latest = self.0.lock();
        let is_recent = |time: &Instant| time.elapsed() < MEMORY;
        latest.quiet.filter(|(_, at)| is_recent(at)).and(latest.rest_until.filter(is_recent))
    }

    /// Notes a small write to a quiet log.
    pub fn note_quiet(&self, group: GroupId) {
        self.0.lock().quiet = Some((group, Instant::now()));
    }

    /// Notes a large write that has just become durable.
    pub fn note_large(&self, group: GroupId, began: Instant) {
        let now = Instant::now();
        let mut latest = self.0.lock();
        // A flood begins with small writes too.
        latest.quiet.take_if(|(quiet, _)| *quiet == group);
        let rests = latest.quiet.is_some_and(|(_, at)| now - at < RESTS_WITHIN);
        let rest = if rests { (now - began) * REST_FACTOR } else { Duration::ZERO };
        latest.rest_until = latest.rest_until.max(Some(now + rest));
    }
}

/// Reports the writes of one log.
#[derive(Clone)]
pub(crate) struct LogWatch {
    fairness: Arc<Fairness>,
    group: GroupId,
    /// When the log's large writes would be done at the quiet rate; at most `MEMORY` ahead.
    due: Instant,
}

impl LogWatch {
    pub(crate) fn new(fairness: Arc<Fairness>, group: GroupId) -> Self {
        Self { fairness, group, due: Instant::now() }
    }

    /// Notes a write. For a large one, returns what to call once it is durable.
    pub(crate) fn begin(&mut self, bytes: usize) -> Option<impl FnOnce() + use<>> {
        let now = Instant::now();
        if bytes <= SMALL_BYTES {
            if self.due < now + MEMORY / 2 {
                self.fairness.note_quiet(self.group);
            }
            return None;
        }

        let cost = Duration::from_secs(bytes as u64) / QUIET_BYTES_PER_SECOND;
        self.due = (self.due.max(now) + cost).min(now + MEMORY);
        let (fairness, group) = (self.fairness.clone(), self.group);
        Some(move || fairness.note_large(group, now))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const TOOK: Duration = Duration::from_millis(10);

    fn logs() -> (Arc<Fairness>, [LogWatch; 2]) {
        let fairness = Arc::new(Fairness::default());
        let logs = [1, 2].map(|group| LogWatch::new(fairness.clone(), GroupId(group)));
        (fairness, logs)
    }

    async fn write_large(log: &mut LogWatch) {
        let durable = log.begin(1 << 20).expect("a large write");
        sleep(TOOK).await;
        durable();
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_gives_way_among_quiet_logs_or_among_busy_ones() {
        let (fairness, mut logs) = logs();
        for log in &mut logs {
            assert!(log.begin(SMALL_BYTES).is_none());
        }
        assert_eq!(fairness.rest_until(), None);

        for log in &mut logs {
            write_large(log).await;
            log.begin(100);
        }
        assert_eq!(fairness.rest_until(), None, "neither their first small writes count, nor later ones");
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_stays_quiet_when_a_stall_has_merged_its_writes() {
        let (fairness, [mut quiet, _]) = logs();
        quiet.begin(8 * SMALL_BYTES).expect("a large write")();
        quiet.begin(100);
        assert!(fairness.rest_until().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn bulk_rests_soon_after_a_quiet_write_and_forgets_it_later() {
        let (fairness, [mut quiet, mut busy]) = logs();
        quiet.begin(100);
        write_large(&mut busy).await;
        assert_eq!(fairness.rest_until(), Some(Instant::now() + TOOK * REST_FACTOR));

        sleep(RESTS_WITHIN).await;
        write_large(&mut busy).await;
        assert_eq!(fairness.rest_until(), Some(Instant::now()));

        sleep(MEMORY).await;
        write_large(&mut busy).await;
        assert_eq!(fairness.rest_until(), None);
    }
}
