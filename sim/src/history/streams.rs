//! What the clients of the streams, and of the queue that is ordered by key, sent and got. An entry is known by its
//! number, which no client sends twice unless the server is asked to deduplicate it.

use std::collections::BTreeSet;
use std::time::Duration;

use model::stream::Id;

use super::locks::Locks;
use super::quotas::Quotas;

/// The group with a delivery limit and dead letters, and the one that is ordered by key.
pub const LIMITED: &str = "limited";
pub const KEYED: &str = "keyed";
/// The groups of the stream from which ACKED deletes.
pub const INVOICE_GROUPS: [&str; 2] = ["fast", "slow"];
/// Stands for a group in the deliveries of the client that reads without one.
pub const READER: &str = "reader";
/// The most entries that a stream with a limit may hold in the end: its limit, and a few segments.
pub const LENGTH_MAX: usize = 70;

#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub key: u32,
    /// When it was first sent.
    pub sent: Duration,
    pub confirmed: Option<Duration>,
    /// When its chosen id was rejected.
    pub refused: Option<Duration>,
    /// When a client first asked to remove it.
    pub removed: Option<Duration>,
    /// Whether the server has acknowledged that removal.
    pub is_deleted: bool,
    /// When a read of the whole stream first lacked it, though it was confirmed.
    pub missed: Option<Duration>,
    /// Whether a client has sent it again, with IDMP.
    pub is_repeated: bool,
    /// Every id under which a client has seen it.
    pub ids: BTreeSet<Id>,
}

#[derive(Clone, Debug)]
pub struct Delivery {
    pub group: &'static str,
    /// A consumer has this name until one of its requests fails.
    pub consumer: String,
    pub number: usize,
    pub id: Id,
    /// The delivering leader knew all that was committed by this time.
    pub asked: Duration,
    pub at: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct Acknowledgement {
    pub group: &'static str,
    pub number: usize,
    pub sent: Duration,
    pub confirmed: Option<Duration>,
}

/// A pending entry that the server listed for a consumer, all of whose requests it had answered.
#[derive(Clone, Debug)]
pub struct Owned {
    pub consumer: String,
    pub id: Id,
    pub at: Duration,
}

/// A confirmed trim of all entries, or a take that got none.
#[derive(Clone, Copy, Debug)]
pub struct Emptied {
    /// The group of a take; `None` for a trim.
    pub group: Option<&'static str>,
    pub asked: Duration,
    pub at: Duration,
}

/// The pending tasks, and then the retry stream, as a client has read them from this time on.
#[derive(Clone, Debug)]
pub struct Audit {
    pub asked: Duration,
    pub pending: BTreeSet<Id>,
    pub copied: BTreeSet<usize>,
}

/// What a Kafka consumer has read of a stream, after all deletions.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub at: Duration,
    pub numbers: Vec<usize>,
    /// The offset before the end at which a fetch did not move the consumer.
    pub stalled_at: Option<i64>,
}

/// The entries of a stream or a queue.
#[derive(Default)]
pub struct Log {
    pub entries: Vec<Entry>,
    pub deliveries: Vec<Delivery>,
    pub acknowledgements: Vec<Acknowledgement>,
    /// If the log has a limit, the number of newest entries that it surely spares.
    pub spared: Option<usize>,
    pub fetched: Option<Fetched>,
}

#[derive(Default)]
pub struct Streams {
    pub stream: Log,
    pub queue: Log,
    /// The stream whose entries a worker moves to a retry stream.
    pub tasks: Log,
    pub audits: Vec<Audit>,
    /// The stream that is emptied again and again.
    pub scratch: Log,
    pub emptied: Vec<Emptied>,
    /// The stream from which ACKED deletes.
    pub invoices: Log,
    pub owned: Vec<Owned>,
    /// The errors that the Redis listener has returned.
    pub errors: BTreeSet<String>,
    /// When a group listed a consumer that only another group was asked to add.
    pub strays: Vec<Duration>,
    /// The entries in the stream and in the dead-letter topic at the last reading, after the writers had ended.
    pub remaining: Option<Vec<usize>>,
    pub dead: Vec<usize>,
    /// Whether the run has this workload.
    pub is_played: bool,
    /// The workload `locks`.
    pub locks: Locks,
    /// The workload `quotas`.
    pub quotas: Quotas,
}

impl Entry {
    /// Whether the entry has its one place in the log by this time. A second copy may come at any time.
    pub fn is_stored_by(&self, at: Duration) -> bool {
        self.ids.len() <= 1 && self.confirmed.is_some_and(|confirmed| confirmed < at)
    }
}

impl Log {
    /// Records an entry that is about to be sent, and returns its number.
    pub fn send(&mut self, key: u32, sent: Duration) -> usize {
        self.entries.push(Entry { key, sent, ..Entry::default() });
        self.entries.len() - 1
    }

    /// The numbers of the confirmed entries.
    pub fn confirmed(&self) -> impl Iterator<Item = usize> {
        (0..self.entries.len()).filter(|number| self.entries[*number].confirmed.is_some())
    }

    /// Every id that a client has seen, with its entry's number.
    pub fn ids(&self) -> impl Iterator<Item = (Id, usize)> {
        self.entries.iter().enumerate().flat_map(|(number, entry)| entry.ids.iter().map(move |id| (*id, number)))
    }

    /// Whether a removal or the limit may have deleted the entry by this time.
    pub fn may_be_gone(&self, number: usize, at: Duration) -> bool {
        let entry = &self.entries[number];
        // An entry without an answer may be appended at any later time.
        let may_be_newer =
            |other: &&Entry| other.sent <= at && other.confirmed.or(other.refused).is_none_or(|end| end >= entry.sent);
        entry.removed.is_some_and(|removed| removed <= at)
            || self.spared.is_some_and(|spared| self.entries.iter().filter(may_be_newer).count() > spared)
    }

    /// Whether a consumer of the group has sent an acknowledgement of the entry by this time.
    pub fn is_done(&self, group: &str, number: usize, at: Duration) -> bool {
        self.acknowledgements.iter().any(|one| one.number == number && one.group == group && one.sent <= at)
    }
}

#[cfg(test)]
mod tests {
    use crate::checker::sample::{at, stream};

    #[test]
    fn an_entry_may_be_gone_once_it_is_removed_or_enough_may_be_newer() {
        let mut log = stream(3).streams.stream;
        assert!(!log.may_be_gone(0, at(9)));
        log.entries[2].removed = Some(at(5));
        assert!(!log.may_be_gone(2, at(4)) && log.may_be_gone(2, at(5)));

        log.spared = Some(2);
        assert!(!log.may_be_gone(0, at(1)) && log.may_be_gone(0, at(2)) && !log.may_be_gone(1, at(9)));
        log.entries[0].confirmed = None;
        assert!(log.may_be_gone(1, at(9)), "the first may have come last");
    }
}
