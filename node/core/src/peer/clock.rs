//! The node's time of day: its wall clock with jumps smoothed out, or the median of the live nodes if its own is far
//! off. Retention, expiry and delays follow the leader's clock. A clock that is days ahead would delete fresh records
//! on all replicas, and a clock that is set back would hold delayed messages too long.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::NodeId;
use model::planted::{self, Bug};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::seams::Clock;

/// The node uses its own clock while that is this close to the median. NTP keeps machines far closer.
const TOLERANCE_MS: i64 = 60_000;
/// A time report older than this is ignored.
const HEARD_WITHIN: Duration = Duration::from_secs(10);
/// A jump of the wall clock up to this size is followed gradually. A larger jump is followed at once.
const FOLLOWED_MS_MAX: i64 = 86_400_000;
/// While following a jump, time runs faster or slower by 1/`FOLLOWED_PART`.
const FOLLOWED_PART: i64 = 8;

/// The clock of one node among others.
pub struct SharedClock {
    own: Arc<dyn Clock>,
    known: Mutex<Known>,
}

/// Times of day as offsets from this machine's uptime, in ms, so that setting the wall clock does not change them.
struct Known {
    own: i64,
    /// When `own` last followed the wall clock, by the uptime, ms.
    followed: i64,
    /// The offset that each other node reported, and when.
    others: BTreeMap<NodeId, (i64, Instant)>,
    /// The median of all, where `own` is far from it.
    median: Option<i64>,
}

impl Known {
    /// Follows the wall clock, which is `wall` ahead of the uptime.
    fn follow(&mut self, wall: i64, uptime: i64) {
        let behind = wall - self.own;
        let may = (uptime - self.followed) / FOLLOWED_PART;
        let was_wrong = behind.abs() > FOLLOWED_MS_MAX;
        self.own += if was_wrong { behind } else { behind.clamp(-may, may) };
        // Leave `followed` alone until the allowed correction reaches a millisecond.
        if was_wrong || may > 0 || behind == 0 {
            self.followed = uptime;
        }
        if was_wrong {
            self.vote();
        }
    }

    /// Computes the median of the recent reports, and uses it if this node's clock is far off.
    fn vote(&mut self) {
        self.others.retain(|_, (_, at)| at.elapsed() <= HEARD_WITHIN);
        let mut all: Vec<i64> = self.others.values().map(|(ahead, _)| *ahead).chain([self.own]).collect();
        all.sort_unstable();
        // With an even count take the earlier time: deleting late is safer than deleting early.
        let median = all[(all.len() - 1) / 2];
        let ahead = self.own - median;
        let before = std::mem::replace(&mut self.median, (ahead.abs() > TOLERANCE_MS).then_some(median));
        match (before, self.median) {
            (Some(_), None) => tracing::info!("this machine's clock agrees with the other nodes' again"),
            (None, Some(_)) => tracing::warn!(
                seconds_ahead = ahead / 1000,
                "this machine's clock is wrong: the node goes by the time of the other nodes; set the clock (NTP)"
            ),
            _ => {}
        }
    }
}

impl SharedClock {
    /// Uses `own` until other nodes report their time.
    pub fn new(own: Arc<dyn Clock>) -> Self {
        let uptime = millis(own.uptime());
        let known = Known { own: own.wall_ms() - uptime, followed: uptime, others: BTreeMap::new(), median: None };
        Self { own, known: Mutex::new(known) }
    }

    /// The time that this node reports in heartbeats: its own clock, not the median.
    pub fn own_ms(&self) -> i64 {
        let (known, uptime) = self.now();
        uptime + known.own
    }

    fn now(&self) -> (MutexGuard<'_, Known>, i64) {
        let mut known = self.known.lock();
        let uptime = millis(self.own.uptime());
        known.follow(self.own.wall_ms() - uptime, uptime);
        (known, uptime)
    }

    /// Records the time that another node reports.
    pub fn heard(&self, node: NodeId, wall_ms: i64) {
        let (mut known, uptime) = self.now();
        known.others.insert(node, (wall_ms.saturating_sub(uptime), Instant::now()));
        known.vote();
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Clock for SharedClock {
    fn wall_ms(&self) -> i64 {
        if planted::is(Bug::WallClockFollowed) {
            return self.own.wall_ms();
        }
        let (known, uptime) = self.now();
        uptime + known.median.unwrap_or(known.own)
    }

    fn monotonic(&self) -> Duration {
        self.own.monotonic()
    }

    fn uptime(&self) -> Duration {
        self.own.uptime()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;

    const NOON: i64 = 1_000_000_000;
    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;

    /// A wall clock, and how long its machine runs, ms.
    #[derive(Default)]
    struct Machine {
        wall: AtomicI64,
        runs: AtomicI64,
    }

    impl Machine {
        fn at(wall: i64) -> Arc<Self> {
            Arc::new(Machine { wall: wall.into(), ..Machine::default() })
        }

        fn set(&self, by: i64) {
            self.wall.fetch_add(by, Ordering::Relaxed);
        }

        fn run(&self, ms: i64) {
            self.runs.fetch_add(ms, Ordering::Relaxed);
            self.set(ms);
        }
    }

    impl Clock for Machine {
        fn wall_ms(&self) -> i64 {
            self.wall.load(Ordering::Relaxed)
        }
        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.runs.load(Ordering::Relaxed).unsigned_abs())
        }
    }

    fn clock(own: i64, others: &[i64]) -> i64 {
        let clock = SharedClock::new(Machine::at(own));
        (2..).zip(others).for_each(|(node, wall_ms)| clock.heard(NodeId(node), *wall_ms));
        clock.wall_ms()
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_far_off_is_outvoted() {
        assert_eq!(clock(NOON + 5 * DAY, &[NOON, NOON + 3]), NOON + 3);
        assert_eq!(clock(NOON - 5 * DAY, &[NOON, NOON + 3]), NOON);
        assert_eq!(clock(NOON, &[NOON + 5 * DAY, NOON]), NOON, "one of the others is wrong");
        assert_eq!(clock(NOON + 900, &[NOON, NOON]), NOON + 900, "as good as equal");
        assert_eq!(clock(NOON + 5 * DAY, &[]), NOON + 5 * DAY, "there is nobody to ask");
        assert_eq!(clock(NOON + 5 * DAY, &[NOON]), NOON, "of two the earlier one");
        assert_eq!(clock(NOON, &[NOON + 5 * DAY]), NOON);
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_of_a_silent_node_does_not_count() {
        let clock = SharedClock::new(Machine::at(NOON));
        clock.heard(NodeId(2), NOON - DAY);
        clock.heard(NodeId(3), NOON - DAY);
        assert_eq!(clock.wall_ms(), NOON - DAY);
        tokio::time::advance(HEARD_WITHIN * 2).await;
        clock.heard(NodeId(4), NOON);
        assert_eq!(clock.wall_ms(), NOON);
    }

    /// How far the node's clock advances in four seconds of the machine.
    fn four_seconds(machine: &Machine, clock: &SharedClock) -> i64 {
        let before = clock.wall_ms();
        (0..4_000).for_each(|_| {
            machine.run(1);
            clock.wall_ms();
        });
        clock.wall_ms() - before
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_set_is_followed_little_by_little() {
        let machine = Machine::at(NOON);
        let clock = SharedClock::new(machine.clone());
        assert_eq!(four_seconds(&machine, &clock), 4_000);
        for (set, takes) in [(-HOUR, 3_500), (HOUR, 4_500)] {
            machine.set(set);
            let taken = four_seconds(&machine, &clock);
            assert!((takes - 4..=takes + 4).contains(&taken), "set by {set}: {taken}");
            machine.run(8 * HOUR);
            assert_eq!(clock.wall_ms(), machine.wall_ms(), "in the end it is right");
        }
        machine.set(2 * DAY);
        assert_eq!(clock.wall_ms(), machine.wall_ms());
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_set_among_others_changes_nothing() {
        let machine = Machine::at(NOON);
        let clock = SharedClock::new(machine.clone());
        (2..4).for_each(|node| clock.heard(NodeId(node), NOON));
        machine.set(2 * DAY);
        (2..4).for_each(|node| clock.heard(NodeId(node), NOON));
        assert_eq!(clock.wall_ms(), NOON);
        machine.set(-2 * DAY);
        assert_eq!(clock.wall_ms(), NOON);
    }
}
