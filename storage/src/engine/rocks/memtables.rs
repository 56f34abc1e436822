//! Sizes the log's memtables to a quarter of a second of writes. A flush delays commits while it lasts, so small
//! memtables suit a low write rate, but cost throughput at a high rate. Also paces the committer while flushes lag,
//! since RocksDB stalls writes for seconds once all memtables are full.
//! Invariant: size times count of the memtables is constant.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// No memtable is made smaller than this, bytes.
const SMALL: usize = 4 << 20;
/// A memtable holds the bytes of one second, shifted right by this.
const SHARE: u32 = 2;
/// The interval over which the write rate is measured.
const INTERVAL: Duration = Duration::from_secs(1);
/// Memtables shrink only after this many intervals in a row with a lower rate, since each resize writes an options
/// file.
const CALM: u32 = 10;
/// The pause after a commit, as a multiple of its duration, when the memtables are nearly full. It falls to zero at
/// half full.
const PAUSE: f64 = 5.0;
/// Caps the pause, because small commits wait behind it too.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The size of one memtable, bytes, and how many there may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) bytes: usize,
    pub(super) count: i32,
}

/// Tracks the write rate and picks the memtable size.
pub(super) struct Memtables {
    largest: Size,
    state: Mutex<State>,
}

struct State {
    halved: u32,
    since: Instant,
    written: usize,
    calm: u32,
}

impl Memtables {
    /// Starts at the smallest size, and grows to `largest` under load.
    pub(super) fn new(largest: Size, now: Instant) -> Self {
        let state = State { halved: largest.halvings(0), since: now, written: 0, calm: 0 };
        Self { largest, state: Mutex::new(state) }
    }

    pub(super) fn size(&self) -> Size {
        self.largest.halved(self.state.lock().halved)
    }

    /// The committer's pause after a commit that lasted `took`, with `unflushed` bytes in memtables.
    pub(super) fn pause(&self, unflushed: u64, took: Duration) -> Duration {
        // One memtable always has to be free for writes.
        let full = self.largest.bytes as f64 * f64::from(self.largest.count - 1);
        let late = (2.0 * unflushed as f64 / full - 1.0).clamp(0.0, 1.0);
        took.mul_f64(PAUSE * late).min(PAUSE_MAX)
    }

    /// Counts a write, and returns the new size if the size changes. A large store keeps the largest size.
    pub(super) fn note(&self, bytes: usize, now: Instant, is_large_store: impl Fn() -> bool) -> Option<Size> {
        let mut state = self.state.lock();
        state.written += bytes;
        let passed = now - state.since;
        if passed < INTERVAL {
            return None;
        }
        let bytes_per_second = (state.written as f64 / passed.as_secs_f64()) as usize;
        let fits = if is_large_store() { 0 } else { self.largest.halvings(bytes_per_second >> SHARE) };
        state.calm = if fits > state.halved { state.calm + 1 } else { 0 };
        let changes = fits < state.halved || state.calm >= CALM;
        state.since = now;
        state.written = 0;
        changes.then(|| {
            state.halved = fits;
            state.calm = 0;
            self.largest.halved(fits)
        })
    }
}

impl Size {
    fn halved(self, times: u32) -> Self {
        Size { bytes: self.bytes >> times, count: self.count << times }
    }

    /// How often this size can be halved and still hold `bytes`.
    fn halvings(self, bytes: usize) -> u32 {
        (1..=10).take_while(|times| self.bytes >> times >= bytes.max(SMALL)).count() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn memtables_grow_at_once_and_shrink_when_it_stays_calm() {
        let mut now = Instant::now();
        let memtables = Memtables::new(Size { bytes: 64 * MIB, count: 4 }, now);
        assert_eq!(memtables.size(), Size { bytes: 4 * MIB, count: 64 });
        let mut second = |mebibytes: usize| {
            assert_eq!(memtables.note(mebibytes * MIB, now, || false), None, "within a second nobody looks");
            now += INTERVAL;
            memtables.note(0, now, || false).map(|size| size.bytes / MIB)
        };
        assert_eq!([20, 20, 80, 80].map(&mut second), [Some(8), None, Some(32), None]);
        assert_eq!(second(800), Some(64));
        assert_eq!([20; 9].map(&mut second), [None; 9]);
        assert_eq!([160, 20].map(&mut second), [None; 2], "not calm yet");
        assert_eq!([20; 8].map(&mut second), [None; 8]);
        assert_eq!(second(20), Some(8));
    }

    #[test]
    fn the_committer_makes_room_for_flushes_that_are_behind() {
        let memtables = Memtables::new(Size { bytes: 64 * MIB, count: 4 }, Instant::now());
        let pause = |mebibytes: u64, ms| memtables.pause(mebibytes << 20, Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 96, 144, 192, 300].map(|unflushed| pause(unflushed, 10)), [0, 0, 25, 50, 50]);
        assert_eq!(pause(192, 1_000), 100);
    }

    #[test]
    fn a_large_store_has_large_memtables_at_any_rate() {
        let now = Instant::now();
        let largest = Size { bytes: 64 * MIB, count: 4 };
        assert_eq!(Memtables::new(largest, now).note(1, now + INTERVAL, || true), Some(largest));
    }

    #[test]
    fn small_memtables_stay_as_they_are() {
        let now = Instant::now();
        let size = Size { bytes: MIB, count: 4 };
        let memtables = Memtables::new(size, now);
        assert_eq!((memtables.size(), memtables.note(100 * MIB, now + INTERVAL, || false)), (size, None));
    }
}
