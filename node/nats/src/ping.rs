//! The PINGs that keep a connection open through proxies, and find a client that hangs. The figures are nats-server's.
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

const PING_INTERVAL: Duration = Duration::from_secs(120);
const UNANSWERED_MAX: u32 = 2;

pub struct Pings {
    interval: Interval,
    unanswered: u32,
}

impl Pings {
    pub fn start() -> Self {
        let mut interval = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        // The client gets its whole time after this node has paused, or has not read for long.
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { interval, unanswered: 0 }
    }

    /// Any input counts as an answer, since a PONG may wait behind many publishes.
    pub fn note_input(&mut self) {
        self.unanswered = 0;
    }

    /// Waits until a PING is due. `None` if the connection is stale instead. Cancel safe.
    pub async fn due(&mut self) -> Option<&'static str> {
        self.interval.tick().await;
        self.unanswered += 1;
        (self.unanswered <= UNANSWERED_MAX).then_some("PING\r\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_stale_after_two_pings_without_input() {
        let began = Instant::now();
        let mut pings = Pings::start();
        assert!(pings.due().await.is_some());
        assert_eq!(began.elapsed().as_secs(), 120);

        pings.note_input();
        assert!(pings.due().await.is_some() && pings.due().await.is_some());
        assert_eq!(pings.due().await, None);
        assert_eq!(began.elapsed().as_secs(), 480);
    }
}
