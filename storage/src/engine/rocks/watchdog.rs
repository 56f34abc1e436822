//! Aborts a write that is deadlocked in RocksDB. When a flush fails on a full device, RocksDB tries to recover; if a
//! write is waiting for that flush, the write and the recovery wait for each other (`DBImpl::DelayWrite`, 11.8).
//! Invariant: a write is aborted only if it has waited long and the store is stuck. It then returns an error.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::threads::Threads;
use crate::Error;

/// How long a write may wait in a store that is stuck.
const TIMEOUT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(1);

/// The watching thread, and the state of the current write.
pub(super) struct Watchdog {
    write: Arc<Mutex<Write>>,
    /// `None` only while dropping, so that the thread ends.
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Write {
    began: Option<Instant>,
    was_aborted: bool,
}

impl Watchdog {
    /// Starts the thread, which calls `end` when a write is overdue and `is_stuck` returns true.
    pub(super) fn start(
        threads: &Threads,
        is_stuck: impl Fn() -> bool + Send + 'static,
        end: impl Fn() + Send + 'static,
    ) -> Result<Self, Error> {
        Self::begin(threads, TIMEOUT, INTERVAL, is_stuck, end)
    }

    fn begin(
        threads: &Threads,
        timeout: Duration,
        interval: Duration,
        is_stuck: impl Fn() -> bool + Send + 'static,
        end: impl Fn() + Send + 'static,
    ) -> Result<Self, Error> {
        let (stop, stopped): (_, Receiver<()>) = channel();
        let write: Arc<Mutex<Write>> = Arc::default();
        let seen = write.clone();
        let is_late = move || lock(&seen, |write| write.began.is_some_and(|began| began.elapsed() >= timeout));
        let ended = write.clone();
        let run = move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                if is_late() && is_stuck() {
                    lock(&ended, |write| write.was_aborted = true);
                    return end();
                }
            }
        };
        let thread = threads.spawn("storage-watch", run)?;
        Ok(Watchdog { write, stop: Some(stop), thread: Some(thread) })
    }

    /// Runs `write`. Returns its result, and whether the watchdog aborted it.
    pub(super) fn guard<R>(&self, write: impl FnOnce() -> R) -> (R, bool) {
        lock(&self.write, |write| write.began = Some(Instant::now()));
        let done = write();
        (
            done,
            lock(&self.write, |write| {
                write.began = None;
                write.was_aborted
            }),
        )
    }
}

fn lock<R>(write: &Mutex<Write>, with: impl FnOnce(&mut Write) -> R) -> R {
    with(&mut write.lock())
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _reported_by_threads = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Longer than a scheduling delay on a busy machine.
    const SHORT_TIMEOUT: Duration = Duration::from_millis(200);
    const SHORT_INTERVAL: Duration = Duration::from_millis(5);

    fn watchdog(stuck: bool) -> (Watchdog, Receiver<()>) {
        let (ended, end) = mpsc::channel();
        (
            Watchdog::begin(
                &Threads::default(),
                SHORT_TIMEOUT,
                SHORT_INTERVAL,
                move || stuck,
                move || ended.send(()).expect("the test waits"),
            )
            .expect("a thread"),
            end,
        )
    }

    #[test]
    fn a_write_that_waits_in_a_store_that_is_stuck_is_ended() {
        let (watchdog, end) = watchdog(true);
        assert_eq!(watchdog.guard(|| ()), ((), false));
        let (outcome, was_aborted) = watchdog.guard(|| end.recv_timeout(Duration::from_secs(30)));
        assert_eq!((outcome, was_aborted), (Ok(()), true));
    }

    #[test]
    fn a_write_that_is_slow_is_left_alone() {
        let (watchdog, end) = watchdog(false);
        let (outcome, was_aborted) = watchdog.guard(|| end.recv_timeout(4 * SHORT_TIMEOUT));
        assert_eq!((outcome, was_aborted), (Err(RecvTimeoutError::Timeout), false));
    }
}
