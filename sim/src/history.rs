//! The record of a run, in simulated time: a story for people, a hash for comparing runs, and the operations and
//! results that the checkers read. Owns no part of the world.
//! The `Debug` text of events enters the hash, so renaming their types or fields changes the hash of a seed.

pub mod clocks;
pub mod groups;
pub mod library;
pub mod locks;
pub mod logins;
pub mod nats;
pub mod operation;
pub mod permissions;
pub mod probes;
pub mod progress;
pub mod queues;
pub mod quotas;
pub mod shares;
pub mod streams;
pub mod table;
pub mod transactions;
pub mod troubles;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::time::Duration;

use serde::Serialize;

use crate::coverage::Coverage;
use crate::fault::Fault;
use crate::plan::TOPICS;
use groups::{Groups, Outcome};
use logins::{Attempt, Credential, Logins};
use nats::Nats;
use operation::{Action, Kind, Operation};
use permissions::Decision;
use queues::{Queues, Settled, Verdict};
use streams::Streams;
use table::Table;

/// Identifies a record by its producer and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Serial {
    pub producer: u32,
    /// Counts its records from 0.
    pub number: u64,
}

/// Keys of each producer.
const KEYS: u64 = 7;
/// One record in so many is large.
const LARGE_EVERY: u64 = 23;
/// The padding of a large record.
const LARGE_BYTES: usize = 9_000;

impl Serial {
    /// The record's key on the wire.
    pub fn key(self) -> String {
        format!("{}/{}", self.producer, self.number % KEYS)
    }

    /// The record's value on the wire.
    pub fn value(self) -> String {
        let large = self.number % LARGE_EVERY == LARGE_EVERY - 1;
        format!("{}:{}:{}", self.producer, self.number, ".".repeat(if large { LARGE_BYTES } else { 0 }))
    }

    /// Identifies a record; `None` if its key or value is corrupt.
    pub fn of(key: Option<&[u8]>, value: Option<&[u8]>) -> Option<Self> {
        let (producer, rest) = std::str::from_utf8(value?).ok()?.split_once(':')?;
        let (number, _) = rest.split_once(':')?;
        let serial = Self { producer: producer.parse().ok()?, number: number.parse().ok()? };
        (Some(serial.value().as_bytes()) == value && Some(serial.key().as_bytes()) == key).then_some(serial)
    }
}

/// A partition that clients write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Partition {
    pub topic: &'static str,
    pub index: i32,
}

/// Every partition of [`TOPICS`].
pub fn partitions() -> impl Iterator<Item = Partition> {
    TOPICS.into_iter().flat_map(|topic| (0..topic.partitions).map(move |index| Partition { topic: topic.name, index }))
}

/// A place in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub partition: Partition,
    pub offset: i64,
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {} of producer {}", self.number, self.producer)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} of {}", self.offset, self.partition)
    }
}

/// The progress of DeleteRecords on a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// The highest log start requested.
    pub asked: i64,
    /// The highest log start acknowledged.
    pub acknowledged: i64,
    /// The leader epoch of that acknowledgement.
    pub epoch: i32,
}

impl Deleted {
    /// The lowest log start that a leader of `epoch` may report. As in Kafka, a Fetch asks no quorum, so a deposed
    /// leader may not know what its successor deleted.
    pub fn known_to(&self, epoch: i32) -> i64 {
        if epoch >= self.epoch { self.acknowledged } else { 0 }
    }
}

/// Every line of what happened, with its simulated time, the time of the last event, and the hash of all of it.
#[derive(Default)]
struct Story {
    /// Counts by name, for the summary.
    counts: BTreeMap<&'static str, u64>,
    lines: Vec<String>,
    elapsed: Duration,
    hash: u64,
    /// An optional file that gets one line for each event in the hash.
    events: Option<BufWriter<File>>,
    coverage: Coverage,
}

/// The result of reading all partitions at the end of a run.
#[derive(Clone, Debug, Default)]
pub struct FullRead {
    /// Where each partition begins.
    pub starts: BTreeMap<Partition, i64>,
    /// Every record, in the order of reading.
    pub found: Vec<(Place, Serial)>,
}

/// The record of one run.
#[derive(Default)]
pub struct History {
    story: Story,
    /// The requests of clients and their outcomes.
    pub operations: Vec<Operation>,
    /// The acknowledged records, by their acknowledged offsets.
    pub acknowledged: BTreeMap<Place, Serial>,
    /// When each place was acknowledged first.
    pub times: BTreeMap<Place, Duration>,
    /// The batches of producers that never retry: the record count, by first record.
    pub loose: BTreeMap<Serial, u64>,
    /// How far records were deleted.
    pub deleted: BTreeMap<Partition, Deleted>,
    pub observed: Observed,
    /// What a full read finds at the end.
    pub read: FullRead,
    /// The compacted topic.
    pub table: Table,
    pub groups: Groups,
    pub queues: Queues,
    pub streams: Streams,
    pub nats: Nats,
    pub logins: Logins,
    /// Broken promises noticed on the way.
    pub violations: Vec<String>,
}

/// What readers were told during the run.
#[derive(Debug, Default)]
pub struct Observed {
    /// The first record that any reader saw at each offset.
    pub seen: BTreeMap<Place, Serial>,
    /// The highest end reported for each leader epoch, with the reporting node and the time.
    pub epoch_ends: BTreeMap<(Partition, i32), (i64, u32, Duration)>,
}

impl History {
    /// A history that also writes its events to `events`.
    pub fn with_events(events: BufWriter<File>) -> Self {
        Self { story: Story { events: Some(events), ..Story::default() }, ..Self::default() }
    }

    /// Flushes the file of events.
    pub fn flush_events(&mut self) -> io::Result<()> {
        self.story.events.as_mut().map_or(Ok(()), Write::flush)
    }

    /// Appends a line to the story and to the hash.
    pub fn tell(&mut self, at: Duration, line: impl AsRef<str>) {
        let line = format!("{:>9.3}s {}", at.as_secs_f64(), line.as_ref());
        self.mix(at, &line);
        self.story.lines.push(line);
    }

    /// Adds a fault to the story. If it had an effect, counts the cluster `states` that it met.
    pub fn fault(&mut self, at: Duration, fault: &Fault, effect: bool, states: &[&str]) {
        if effect {
            self.tell(at, format!("FAULT {fault}"));
            self.queues.troubles.note(at, fault);
            self.story.coverage.met(fault, states);
        } else {
            self.tell(at, format!("(no effect) {fault}"));
        }
    }

    /// Adds an event to the hash only, because it is too frequent for the story.
    pub fn note(&mut self, at: Duration, what: &str, place: Place, serial: Serial) {
        let line = format!("{} {what} {place:?} {serial:?}", at.as_nanos());
        self.mix(at, &line);
    }

    /// Commit `number` of a group ended.
    pub fn end_commit(&mut self, at: Duration, number: usize, outcome: Outcome) {
        let commit = &mut self.groups.commits[number];
        commit.ended = Some((at, outcome));
        let line = format!("{} commit {number} {commit:?}", at.as_nanos());
        self.mix(at, &line);
    }

    /// Records an attempt to publish, and returns its number.
    pub fn publish(&mut self, publication: queues::Publication) -> usize {
        let number = self.queues.publications.len();
        self.mix(publication.sent, &format!("{} publish {number} {publication:?}", publication.sent.as_nanos()));
        self.queues.publications.push(publication);
        number
    }

    /// Records a retry of a deduplicated message, which keeps its number.
    pub fn publish_again(&mut self, at: Duration, number: usize) {
        self.mix(at, &format!("{} publish {number} again", at.as_nanos()));
        self.queues.publications[number].ended = None;
    }

    /// Records the outcome of the attempt made at `sent`.
    pub fn end_publication(&mut self, at: Duration, number: usize, sent: Duration, outcome: queues::Outcome) {
        self.mix(at, &format!("{} publish {number} {outcome:?}", at.as_nanos()));
        self.queues.publications[number].ended = Some((at, outcome));
        if outcome == queues::Outcome::Unknown {
            self.queues.unconfirmed.push((number, sent));
        }
        self.count(match outcome {
            queues::Outcome::Confirmed => "messages confirmed",
            queues::Outcome::Unknown => "messages published again",
        });
    }

    /// Records a new consumer, and returns its number.
    pub fn consume(&mut self, consumer: queues::Consumer) -> usize {
        self.mix(consumer.begun, &format!("{} {consumer:?}", consumer.begun.as_nanos()));
        self.queues.consumers.push(consumer);
        self.queues.consumers.len() - 1
    }

    /// Records a delivery, and returns its index.
    pub fn deliver(&mut self, delivery: queues::Delivery) -> usize {
        self.mix(delivery.at, &format!("{} {delivery:?}", delivery.at.as_nanos()));
        self.count(if delivery.redelivered { "messages redelivered" } else { "messages delivered" });
        self.queues.deliveries.push(delivery);
        self.queues.deliveries.len() - 1
    }

    /// Records that a consumer sent a verdict on a delivery.
    pub fn settle(&mut self, at: Duration, place: usize, verdict: Verdict) {
        self.mix(at, &format!("{} delivery {place} {verdict:?}", at.as_nanos()));
        let delivery = &mut self.queues.deliveries[place];
        delivery.settled = Some(Settled { verdict, sent: at, heard: None });
        if verdict == Verdict::Done {
            self.queues.done.insert(delivery.number);
        }
    }

    /// Records that the consumer's node has received the verdicts on these deliveries.
    pub fn heard(&mut self, at: Duration, places: &[usize]) {
        self.mix(at, &format!("{} deliveries {places:?} heard", at.as_nanos()));
        for place in places {
            let settled = &mut self.queues.deliveries[*place].settled;
            settled.iter_mut().for_each(|settled| settled.heard = Some(at));
        }
    }

    /// Records an attempt to be let in.
    pub fn attempt(&mut self, attempt: Attempt) {
        self.mix(attempt.until, &format!("{} {attempt:?}", attempt.until.as_nanos()));
        let is_stranger = self.logins.is_stranger(&attempt);
        match (attempt.credential, attempt.outcome) {
            (Credential::Anonymous, logins::Outcome::Served) => self.count("client served without a login"),
            (Credential::Password(_), logins::Outcome::Served) => self.count("user served"),
            (Credential::OldSecret, logins::Outcome::Served) => self.count("node admitted with the old secret"),
            (Credential::Password(_), logins::Outcome::Wrong) if is_stranger => self.count("former password refused"),
            (Credential::Anonymous, _) if is_stranger => self.count("client turned away without a login"),
            (Credential::OldSecret, _) if is_stranger => self.count("node turned away with the old secret"),
            _ => {}
        }
        self.logins.attempts.push(attempt);
    }

    /// Records what a node has let the tenant do.
    pub fn decision(&mut self, decision: Decision) {
        self.mix(decision.until, &format!("{decision:?}"));
        if self.logins.permissions.rules_of(&decision).is_some() {
            self.count(if decision.is_admitted { "tenant admitted" } else { "tenant refused" });
        }
        self.logins.permissions.decisions.push(decision);
    }

    /// Appends an event of a client's operation.
    pub fn record(&mut self, at: Duration, process: u32, kind: Kind, action: Action, error: Option<String>) {
        let time = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        self.mix(at, &format!("{time} {process} {kind:?} {error:?}"));
        self.operations.push(Operation { index: self.operations.len(), process, kind, action, time, error });
    }

    /// Records an acknowledged batch whose first offset is `base`.
    pub fn acknowledge(&mut self, at: Duration, partition: Partition, base: i64, serials: &[Serial]) {
        for (serial, offset) in serials.iter().zip(base..) {
            let place = Place { partition, offset };
            self.note(at, "acknowledged", place, *serial);
            self.count("records acknowledged");
            self.times.entry(place).or_insert(at);
            if let Some(other) = self.acknowledged.insert(place, *serial).filter(|other| other != serial) {
                self.violate(at, format!("S5 OffsetsDense: {place} was acknowledged to {other} and to {serial}"));
            }
        }
    }

    /// A reader was served `serial` at `place`.
    pub fn see(&mut self, at: Duration, place: Place, serial: Serial) {
        self.note(at, "read", place, serial);
        let first = *self.observed.seen.entry(place).or_insert(serial);
        if first != serial {
            self.violate(at, format!("S2 ReadStays: {first} was read at {place}, where now is {serial}"));
        }
    }

    /// Records the report of `node` that `epoch` reaches at least `end`.
    pub fn record_epoch_end(&mut self, partition: Partition, epoch: i32, end: i64, node: u32, at: Duration) {
        let told = self.observed.epoch_ends.entry((partition, epoch)).or_insert((end, node, at));
        if end > told.0 {
            *told = (end, node, at);
        }
    }

    /// The offset after the partition's last acknowledged record.
    pub fn acknowledged_end(&self, partition: Partition) -> i64 {
        let all = || Place { partition, offset: 0 }..=Place { partition, offset: i64::MAX };
        let last = self.acknowledged.range(all()).next_back().map(|(place, _)| place);
        let last = last.or_else(|| self.table.acknowledged.range(all()).next_back().map(|(place, _)| place));
        last.map_or(0, |place| place.offset + 1)
    }

    /// Records a broken promise.
    pub fn violate(&mut self, at: Duration, violation: String) {
        self.tell(at, format!("VIOLATION {violation}"));
        self.violations.push(violation);
    }

    /// Counts one more of `name`.
    pub fn count(&mut self, name: &'static str) {
        *self.story.counts.entry(name).or_default() += 1;
    }

    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.story.counts
    }

    /// The time of the last event.
    pub fn elapsed(&self) -> Duration {
        self.story.elapsed
    }

    /// FNV-1a over all events so far, with their times.
    pub fn hash(&self) -> u64 {
        self.story.hash
    }

    /// Which fault met which state of the cluster.
    pub fn coverage(&self) -> &Coverage {
        &self.story.coverage
    }

    pub fn coverage_mut(&mut self) -> &mut Coverage {
        &mut self.story.coverage
    }

    /// The story, with one line per event.
    pub fn story(&self) -> &[String] {
        &self.story.lines
    }

    fn mix(&mut self, at: Duration, line: &str) {
        self.story.elapsed = self.story.elapsed.max(at);
        if let Some(events) = &mut self.story.events {
            writeln!(events, "{line}").expect("the event log can be written");
        }
        let bytes = line.as_bytes();
        let start = if self.story.hash == 0 { 0xcbf2_9ce4_8422_2325 } else { self.story.hash };
        self.story.hash =
            bytes.iter().fold(start, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_known_again_only_if_it_is_whole() {
        for number in [0, 5, LARGE_EVERY - 1] {
            let serial = Serial { producer: 3, number };
            let (key, value) = (serial.key(), serial.value());
            assert_eq!(Serial::of(Some(key.as_bytes()), Some(value.as_bytes())), Some(serial));
            assert_eq!(Serial::of(Some(b"another"), Some(value.as_bytes())), None);
            assert_eq!(Serial::of(Some(key.as_bytes()), Some(format!("{value}!").as_bytes())), None);
        }
    }

    #[test]
    fn an_offset_given_twice_and_a_record_that_changed_are_seen() {
        let mut history = History::default();
        let partition = Partition { topic: "ledger", index: 0 };
        let serial = |number| Serial { producer: 1, number };
        history.acknowledge(Duration::ZERO, partition, 4, &[serial(0), serial(1)]);
        history.acknowledge(Duration::ZERO, partition, 4, &[serial(0)]);
        assert!(history.violations.is_empty());
        assert_eq!(history.acknowledged_end(partition), 6);
        history.acknowledge(Duration::ZERO, partition, 5, &[serial(2)]);
        assert_eq!(history.violations.len(), 1);
        history.see(Duration::ZERO, Place { partition, offset: 4 }, serial(0));
        history.see(Duration::ZERO, Place { partition, offset: 4 }, serial(9));
        assert_eq!(history.violations.len(), 2);
    }

    #[test]
    fn an_earlier_leader_may_not_know_what_is_deleted() {
        let deleted = Deleted { asked: 9, acknowledged: 7, epoch: 3 };
        assert_eq!([2, 3, 4].map(|epoch| deleted.known_to(epoch)), [0, 7, 7]);
    }
}
