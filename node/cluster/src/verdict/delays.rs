//! Measures what share of the last eight seconds this node spent waiting for its CPU and for its disk. A node that
//! waits much longer than the others counts as slow, and transfers its leaderships to them.
use std::collections::VecDeque;
use std::time::Duration;

use storage::WriteDelay;
use tokio::time::Instant;

/// How often the CPU and disk delays are sampled. It is shorter than the 100 ms period of a container's CPU limit,
/// because a timer with the same period would not notice the throttling.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const WINDOW: Duration = Duration::from_secs(8);
/// A late timer counts as at most this much time spent waiting for a CPU, so that one long pause of the process is not
/// mistaken for lasting CPU starvation.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// While a single disk write has been running at least this long, the time counts toward judging the disk as slow.
const WRITE_DELAYED: Duration = Duration::from_millis(500);
/// While a write has been queued at least this long, the time counts toward judging the disk as slow. A shorter wait is
/// normal under full load: writes commit at the pace of the fastest majority, so a slower disk builds up a queue.
const QUEUE_DELAYED: Duration = Duration::from_secs(3);
/// A disk write that runs this long means that the disk hangs. If that lasts, the node gives up its leaderships.
const WRITE_HUNG: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(super) struct Delays {
    samples: VecDeque<Sample>,
}

struct Sample {
    taken: Instant,
    timer_delay: Duration,
    write: WriteDelay,
}

impl Delays {
    /// Records one measurement of the CPU and disk delays. `timer_delay` is how late the sampling timer fired, which
    /// shows how long this process waited for a CPU.
    pub(super) fn sample(&mut self, timer_delay: Duration, write: WriteDelay) {
        while self.samples.front().is_some_and(|sample| sample.taken.elapsed() >= WINDOW) {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample { taken: Instant::now(), timer_delay, write });
    }

    pub(super) fn cpu_percent(&self) -> u32 {
        percent_of_window(self.samples.iter().map(|sample| sample.timer_delay.min(PAUSE_MAX)).sum())
    }

    pub(super) fn disk_percent(&self) -> u32 {
        let is_delayed = |write: WriteDelay| write.running >= WRITE_DELAYED || write.oldest >= QUEUE_DELAYED;
        let delayed = self.samples.iter().filter(|sample| is_delayed(sample.write)).count();
        percent_of_window(SAMPLE_INTERVAL * delayed as u32)
    }

    pub(super) fn is_disk_hung(&self) -> bool {
        self.samples.back().is_some_and(|sample| sample.write.running >= WRITE_HUNG)
    }
}

fn percent_of_window(time: Duration) -> u32 {
    (100 * time.as_millis() / WINDOW.as_millis()).min(100) as u32
}
