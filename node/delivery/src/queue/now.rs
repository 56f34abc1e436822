//! The current time, as a queue's leader passes it through one iteration of its loop.

/// One instant, read from both the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Now {
    /// Milliseconds since 1970. Decides when delayed messages become ready and when messages expire.
    pub(crate) wall: i64,
    /// Monotonic milliseconds. Measures how long a consumer has held a message.
    pub(crate) steady: i64,
}
