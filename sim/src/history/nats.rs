//! What the clients of the NATS door sent and got. A message of a stream is an entry of a [`Log`]: its number is its
//! payload and its `Nats-Msg-Id`, its key ends its subject, and its id holds its sequence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::stream::Id;

use super::streams::Log;

/// The stream that keeps every message, and the work queue.
pub const ARCHIVE: &str = "archive";
pub const CHORES: &str = "chores";
pub const STREAMS: [&str; 2] = [ARCHIVE, CHORES];
/// The stream whose consumer delivers each message only once.
pub const TICKETS: &str = "tickets";

#[derive(Clone, Copy)]
pub struct Consumer {
    pub stream: &'static str,
    pub name: &'static str,
    /// The only key that its filter lets through.
    pub key: Option<u32>,
}

pub const CONSUMERS: [Consumer; 3] = [
    Consumer { stream: ARCHIVE, name: "all", key: None },
    Consumer { stream: CHORES, name: "left", key: Some(0) },
    Consumer { stream: CHORES, name: "right", key: Some(1) },
];

/// One compare-and-set of a key of the bucket. Its number is the value that it writes.
#[derive(Clone, Debug, Default)]
pub struct Swap {
    pub key: u32,
    /// When the writer began to read the key, and the revision that it got.
    pub asked: Duration,
    pub expected: u64,
    pub confirmed: Option<Duration>,
    pub is_refused: bool,
    /// Every revision under which a client has seen the value.
    pub revisions: BTreeSet<u64>,
}

/// A core message, which no stream stores. Its number is its payload.
#[derive(Clone, Debug)]
pub struct Notice {
    pub connection: u64,
    pub node: u32,
    pub sent: Duration,
}

/// The arrival of a notice on a connection of the subscriber.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub number: usize,
    pub connection: u64,
    pub node: u32,
}

#[derive(Default)]
pub struct Nats {
    pub logs: BTreeMap<&'static str, Log>,
    /// The messages in each stream at its last reading, after the publishers had ended.
    pub remaining: BTreeMap<&'static str, Vec<usize>>,
    /// The numbers of the tickets that have reached the worker.
    pub tickets: Vec<usize>,
    /// That worker's pulls which had no answer when their connection was lost.
    pub pulls_cut: usize,
    pub swaps: Vec<Swap>,
    pub notices: Vec<Notice>,
    pub arrivals: Vec<Arrival>,
    /// The errors that the door has answered.
    pub errors: BTreeSet<String>,
    /// Whether the run has this workload, and its cluster has reached the level for it.
    pub is_played: bool,
}

impl Nats {
    pub fn log(&mut self, stream: &'static str) -> &mut Log {
        self.logs.entry(stream).or_default()
    }

    /// Notes that a client has seen the message at this sequence, and returns that as an id.
    pub fn see(&mut self, stream: &'static str, number: usize, sequence: u64) -> Id {
        let id = Id { ms: 0, seq: sequence };
        self.log(stream).entries[number].ids.insert(id);
        id
    }
}
