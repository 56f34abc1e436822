//! Lets the appends of many Raft groups, and their responses, share one write to the socket.
//!
//! The runtime polls a connection's task directly after the task that has queued a frame, so each frame would cost a
//! system call on both nodes. A busy connection therefore lets the other ready tasks run first. It never sets a timer.
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::task::yield_now;

use super::hello::Lane;

/// With fewer requests in flight, another frame rarely follows soon enough.
const IN_FLIGHT_MIN: usize = 8;

/// Yields to the ready tasks if they are likely to queue further frames for this connection.
pub(super) async fn wait_for_more_frames(lane: Lane, in_flight: usize) {
    if lane == Lane::Append && in_flight >= IN_FLIGHT_MIN {
        // A plain `yield_now` ends at any wake-up of the task, including that by the next frame. The set polls it again
        // only when the runtime wakes it.
        let mut yielding = FuturesUnordered::from_iter([yield_now()]);
        yielding.next().await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn only_a_busy_append_lane_yields_and_another_poll_does_not_end_that() {
        assert!(wait_for_more_frames(Lane::Append, IN_FLIGHT_MIN - 1).now_or_never().is_some());
        assert!(wait_for_more_frames(Lane::Control, IN_FLIGHT_MIN).now_or_never().is_some());

        let mut waiting = pin!(wait_for_more_frames(Lane::Append, IN_FLIGHT_MIN));
        for _ in 0..3 {
            assert!(poll!(&mut waiting).is_pending());
        }
        waiting.await;
    }
}
