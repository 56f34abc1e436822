//! Lets the parts of one task, such as the reader and the writer of a connection, wake each other cheaply.
//!
//! When a task wakes itself, tokio queues it again and unparks another worker thread, which costs more than a small
//! request. Polling the task again immediately avoids that. Such a poll may also end a `yield_now` early.
//!
//! Invariant: each wake-up is followed by a poll, and a turn has at most `POLLS_MAX` polls, so other tasks still run.
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt;
use futures::task::AtomicWaker;

/// Enough to read a request, to serve it, and to write the response.
const POLLS_MAX: usize = 3;

const POLLING: u8 = 1;
const WOKEN: u8 = 2;

#[derive(Default)]
struct Relay {
    flags: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.flags.fetch_or(WOKEN, Ordering::AcqRel) & POLLING == 0 {
            self.task.wake();
        }
    }
}

/// Runs `work`, and polls it again in the same turn if it is woken during a poll.
pub fn repolled<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    let relay = Arc::new(Relay::default());
    let waker = Waker::from(relay.clone());
    poll_fn(move |task| {
        relay.task.register(task.waker());
        for _ in 0..POLLS_MAX {
            relay.flags.swap(POLLING, Ordering::AcqRel);
            let polled = work.poll_unpin(&mut Context::from_waker(&waker));
            if polled.is_ready() || relay.flags.swap(0, Ordering::AcqRel) & WOKEN == 0 {
                return polled;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn waking_itself(mut times: usize) -> impl Future<Output = ()> + Unpin {
        poll_fn(move |context| {
            if times == 0 {
                return Poll::Ready(());
            }
            times -= 1;
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_is_bounded_and_no_wake_up_is_lost() {
        assert!(repolled(waking_itself(POLLS_MAX - 1)).now_or_never().is_some());
        assert!(repolled(waking_itself(POLLS_MAX)).now_or_never().is_none());
        repolled(waking_itself(10 * POLLS_MAX)).await;
        repolled(Box::pin(tokio::time::sleep(Duration::from_secs(1)))).await;
    }
}
