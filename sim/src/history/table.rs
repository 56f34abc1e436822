//! What clients wrote to the compacted topic and read from it, for `checker::compacted_newest`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Partition, Place};

/// What a producer wrote: a value, known by its number, or a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    /// The number in the value; `None` for a tombstone.
    pub number: Option<u64>,
}

/// The writes and reads of the compacted topic.
#[derive(Default)]
pub struct Table {
    /// What was acknowledged, and when.
    pub acknowledged: BTreeMap<Place, (Entry, Duration)>,
    /// Tombstones that may be in the log or not.
    pub unknown: Vec<(Partition, String)>,
    /// Every record that a reader saw.
    pub seen: BTreeMap<Place, Entry>,
    /// What a full read finds at the end.
    pub found: BTreeMap<Place, Entry>,
    /// The offset and value of each key's newest record, as the following reader saw them.
    pub followed: BTreeMap<(Partition, String), (i64, Option<u64>)>,
    /// Records ever written.
    pub written: u64,
    /// Producers that are not done.
    pub writers: u32,
}
