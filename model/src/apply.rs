//! The types that all replicated machines share: the position of an entry, and the effects of applying it.

/// Where and when an entry is applied. `leader_ts` (ms since 1970) is the only time apply knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// Raft index of the entry.
    pub index: u64,
    /// Raft term of the entry: Kafka's leader epoch.
    pub term: u64,
    /// The wall clock of the leader that proposed it.
    pub leader_ts: i64,
}

/// A change that waiting requests must learn of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Records up to this offset (exclusive) may be read.
    HighWatermark(i64),
    /// Records below this offset are gone.
    LogStart(i64),
    /// The image has this version now.
    Metadata { version: u64 },
}
