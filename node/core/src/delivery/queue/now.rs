//! The moment of a leader's turn.

/// The time, by two clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Now {
    /// Milliseconds since 1970: when messages are due, and expire.
    pub(crate) wall: i64,
    /// Milliseconds that never go back: how long a delivery lasts.
    pub(crate) steady: i64,
}
