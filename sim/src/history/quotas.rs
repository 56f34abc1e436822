//! What the clients of the workload `quotas` have written and read, by the meter that had to count it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The client id that has the quota. No other client of a run has one.
pub const METERED: &str = "metered";
pub const BODY_BYTES: usize = 1_000;
/// Both byte rates, in bodies: less than one client gets without a quota.
pub const BODIES_PER_SECOND: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Write,
    Read,
}

/// A meter lasts as long as its node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Meter {
    pub node: u32,
    pub since: Duration,
    pub direction: Direction,
}

#[derive(Default)]
pub struct Quotas {
    /// Since when each node's running process has had the quota in its image.
    pub since: BTreeMap<u32, Duration>,
    /// For each message, the time from its request to its confirm or arrival, in the order of their ends.
    pub transfers: BTreeMap<Meter, Vec<Range<Duration>>>,
    /// The clients that did not finish, by their protocol, each with the confirmed messages that it has not read.
    pub unfinished: BTreeMap<&'static str, BTreeSet<usize>>,
    pub disk: DiskQuota,
}

/// What the clients of the workload `disk-quota` have seen.
#[derive(Default)]
pub struct DiskQuota {
    /// The messages that were confirmed, or whose channel was closed in order.
    pub accepted: BTreeSet<usize>,
    pub consumed: BTreeSet<usize>,
    /// The nodes that kept confirming the tenant's messages after healing, although its quota was reached.
    pub too_lenient: Vec<u32>,
    /// The nodes that kept rejecting the messages of another tenant after healing.
    pub too_strict: Vec<u32>,
    /// Whether a new Kafka producer's second batch was stored, although the quota had rejected its first.
    pub was_overtaken: bool,
}

impl Quotas {
    /// Records a message that has passed `node` just now. Returns false if the node lacked the quota meanwhile.
    pub fn note(&mut self, node: u32, direction: Direction, during: Range<Duration>) -> bool {
        let Some(&since) = self.since.get(&node).filter(|since| **since < during.start) else { return false };
        self.transfers.entry(Meter { node, since, direction }).or_default().push(during);
        true
    }
}
