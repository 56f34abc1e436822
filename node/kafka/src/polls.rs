//! Delays the shutdown for a client that learns of new leaders only by polling all metadata, as kafka-go does.
//!
//! kafka-go polls on one connection, at random intervals of up to 6 s, and never because a write has failed. Its Writer
//! gives up after 7.4 s. It notices that the connection is closed only when a poll fails, and then waits for another
//! interval. A single failed poll can therefore fail its writes, if the poll comes after a change of leader.
//!
//! A stopping node has already transferred its leaderships. It answers one more poll, so that the client learns the new
//! leaders, and lets the following poll fail while that does no harm.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// kafka-go's default `MetadataTTL`, and time for the request to arrive.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(6_200);
/// The longest time for which [`MetadataPolls::outwait`] waits.
pub(crate) const WAIT_MAX: Duration = POLL_INTERVAL_MAX.saturating_mul(2);

/// The requests of one connection for the metadata of all topics.
#[derive(Default)]
pub(crate) struct MetadataPolls {
    last: watch::Sender<Option<Instant>>,
    is_closing: AtomicBool,
}

impl MetadataPolls {
    /// Records a poll. Never returns for the poll that must fail.
    pub(crate) async fn admit(&self) {
        self.last.send_replace(Some(Instant::now()));
        if self.is_closing.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    }

    /// Waits for the next two polls, if the client polls. Returns whether the second has arrived, in which case the
    /// connection must close without a response.
    pub(crate) async fn outwait(&self) -> bool {
        if !self.has_next().await {
            return false;
        }
        self.is_closing.store(true, Ordering::Relaxed);
        self.has_next().await
    }

    async fn has_next(&self) -> bool {
        let mut polls = self.last.subscribe();
        let Some(last) = *polls.borrow_and_update() else { return false };
        timeout_at(last + POLL_INTERVAL_MAX, polls.changed()).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_polling_client_gets_one_more_response_and_no_second() {
        let polls = MetadataPolls::default();
        polls.admit().await;
        let client = async {
            let mut answered = Vec::new();
            for _ in 0..2 {
                sleep(Duration::from_secs(6)).await;
                answered.push(polls.admit().now_or_never().is_some());
            }
            answered
        };
        assert_eq!(tokio::join!(polls.outwait(), client), (true, vec![true, false]));
    }

    #[tokio::test(start_paused = true)]
    async fn other_clients_are_awaited_for_one_interval_after_their_last_poll() {
        let polls = MetadataPolls::default();
        assert_eq!(polls.outwait().now_or_never(), Some(false));

        let began = Instant::now();
        polls.admit().await;
        sleep(Duration::from_secs(5)).await;
        assert!(!polls.outwait().await);
        assert_eq!(began.elapsed(), POLL_INTERVAL_MAX);
    }
}
