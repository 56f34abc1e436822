//! Small valid histories, which the tests of the checkers then corrupt.

use std::time::Duration;

use model::stream::Id;

use crate::history::clocks::Reading;
use crate::history::groups::{Assignment, Fetch, Join, Outcome, Who};
use crate::history::nats::{ARCHIVE, Arrival, CHORES, CONSUMERS, Notice, STREAMS, Swap};
use crate::history::operation::Kind;
use crate::history::queues::{self, Consumer, Delivery, Logged, Publication, Settled, Verdict};
use crate::history::shares::{self, Job, Leadership, ShareGroups};
use crate::history::streams::{self, Acknowledgement, Entry};
use crate::history::transactions::{Reader, Record, RecordId};
use crate::history::{History, Partition, Place, Serial};
use crate::plan::{LEDGER, PHOTOS};
use crate::workload::produce::sending;
use crate::workload::queues::KINDS;

/// A place in the one partition that the samples use.
pub fn place(offset: i64) -> Place {
    Place { partition: Partition { topic: LEDGER, index: 0 }, offset }
}

/// Four records of an idempotent producer, sent, acknowledged and found.
pub fn ledger() -> History {
    let mut history = History::default();
    let serials: Vec<Serial> = (0..4).map(|number| Serial { producer: 1, number }).collect();
    let partition = place(0).partition;
    history.record(Duration::ZERO, 1, Kind::Invoke, sending(partition, &serials, None), None);
    history.record(Duration::from_secs(1), 1, Kind::Ok, sending(partition, &serials, Some(0)), None);
    history.acknowledge(Duration::from_secs(1), partition, 0, &serials);
    history.read.found = (0..).map(place).zip(serials).collect();
    history.read.starts.insert(partition, 0);
    history
}

pub fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A node whose own clock is right, and whose times are this far ahead.
pub fn reading(node: u32, earliest_ms: i64, latest_ms: i64) -> Reading {
    Reading { node, earliest_ms, latest_ms, ..Reading::default() }
}

/// A stream of so many entries of one key. Each is sent and confirmed at the second of its number.
pub fn stream(length: usize) -> History {
    let entry = |number: usize| {
        let sent = at(number as u64);
        Entry { sent, confirmed: Some(sent), ids: [id(number)].into(), ..Entry::default() }
    };
    let mut history = History::default();
    history.streams.stream.entries = (0..length).map(entry).collect();
    history.streams.remaining = Some((0..length).collect());
    history.streams.is_played = true;
    history
}

pub fn id(number: usize) -> Id {
    Id { ms: 1, seq: number as u64 }
}

pub fn delivery(group: &'static str, number: usize, seconds: u64) -> streams::Delivery {
    streams::Delivery { group, consumer: "c".to_owned(), number, id: id(number), asked: at(seconds), at: at(seconds) }
}

pub fn acknowledgement(group: &'static str, number: usize, seconds: u64) -> Acknowledgement {
    Acknowledgement { group, number, sent: at(seconds), confirmed: Some(at(seconds)) }
}

/// A finished run of the NATS clients: a message of each key in each stream, a swap, and two notices, of which the
/// first arrives.
pub fn nats() -> History {
    let mut history = History::default();
    let nats = &mut history.nats;
    for stream in STREAMS {
        for key in 0..2 {
            let number = nats.log(stream).send(key, at(1));
            nats.log(stream).entries[number].confirmed = Some(at(1));
            nats.see(stream, number, number as u64 + 1);
        }
    }
    for consumer in CONSUMERS {
        let numbers = (0..2).filter(|key| consumer.key.is_none_or(|own| own == *key));
        let done = numbers.map(|number| acknowledgement(consumer.name, number as usize, 2));
        nats.log(consumer.stream).acknowledgements.extend(done);
    }
    nats.remaining = [(ARCHIVE, vec![0, 1]), (CHORES, Vec::new())].into();

    nats.swaps.push(Swap { confirmed: Some(at(40)), revisions: [1].into(), ..Swap::default() });
    nats.notices = vec![Notice { connection: 5, node: 1, sent: at(40) }; 2];
    nats.arrivals.push(Arrival { number: 0, connection: 7, node: 2 });
    nats.is_played = true;
    history
}

/// A history of one group, with times in seconds.
#[derive(Default)]
pub struct GroupSample {
    pub history: History,
}

impl GroupSample {
    fn who(member: &str, instance: Option<&str>, generation: i32) -> Who {
        Who { group: "g", member: member.to_owned(), instance: instance.map(str::to_owned), generation }
    }

    /// A member joins a generation.
    pub fn join(&mut self, seconds: u64, member: &str, instance: Option<&str>, generation: i32) {
        let who = Self::who(member, instance, generation);
        self.history.groups.joins.push(Join { at: at(seconds), who, leads: false });
    }

    /// A member joins as the group's leader.
    pub fn lead(&mut self, member: &str, generation: i32) {
        self.history.groups.joins.push(Join { at: at(1), who: Self::who(member, None, generation), leads: true });
    }

    /// The leader assigns partitions.
    pub fn assign(&mut self, generation: i32, parts: &[(&str, &[i32])]) {
        let parts = parts.iter().map(|(member, part)| ((*member).to_owned(), part.iter().copied().collect()));
        self.history.groups.assigned.entry(("g", generation)).or_default().push(parts.collect());
    }

    /// A member receives its assignment.
    pub fn share(&mut self, member: &str, generation: i32, part: &[i32]) {
        let who = Self::who(member, None, generation);
        self.history.groups.shares.push(Assignment { at: at(1), who, partitions: part.iter().copied().collect() });
    }

    /// A member commits an offset of partition 0.
    pub fn commit(
        &mut self,
        member: &str,
        instance: Option<&str>,
        generation: i32,
        (begun, ended): (u64, u64),
        offset: i64,
        outcome: Outcome,
    ) {
        let number = self.history.groups.commit(at(begun), Self::who(member, instance, generation), vec![(0, offset)]);
        self.history.end_commit(at(ended), number, outcome);
    }

    /// A client reads the committed offset of partition 0.
    pub fn fetch(&mut self, (begun, ended): (u64, u64), found: Option<(i64, usize)>) {
        self.history.groups.fetches.push(Fetch { cursor: ("g", 0), during: (at(begun), at(ended)), found });
    }
}

/// A history of transactions, with times in seconds.
#[derive(Default)]
pub struct TransactionSample {
    pub history: History,
    next_offset: i64,
}

impl TransactionSample {
    /// A transaction writes a record to each of `topics`, and may ask for its commit. It gets no answer.
    pub fn write(&mut self, topics: &[&'static str], asked: Option<u64>) -> Vec<RecordId> {
        let transactions = &mut self.history.groups.transactions;
        let ids = transactions.begin("id", topics.iter().map(|topic| Record::new(topic, None)).collect()).concat();
        for id in &ids {
            transactions.place(*id, self.next_offset);
            self.next_offset += 1;
        }
        transactions.all[ids[0].transaction].may_commit = asked.map(at);
        ids
    }

    /// A reader gets these records, which may be none.
    pub fn see(&mut self, reader: Reader, ids: &[RecordId], seconds: u64) {
        let transactions = &mut self.history.groups.transactions;
        transactions.readings.entry(reader).or_default();
        for id in ids {
            let (topic, value) = (transactions.record(*id).topic, transactions.value(*id));
            transactions.see(at(seconds), reader, topic, None, value.as_bytes());
        }
    }
}

pub fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A place in the first partition of the share groups.
pub fn photo(offset: i64) -> Place {
    Place { partition: Partition { topic: PHOTOS.name, index: 0 }, offset }
}

/// A history of a share group, with times in ms. Two members have a session each at the leader, and all records have
/// one key.
pub struct ShareSample {
    pub history: History,
}

impl Default for ShareSample {
    fn default() -> Self {
        let mut sample = Self { history: History::default() };
        let groups = sample.groups();
        groups.is_played = true;
        groups.leaderships.push(Leadership { partition: 0, node: 1, term: 1, from: at(0), until: at(99) });
        for member in ["ann", "bob"] {
            let session = shares::Session { member: member.to_owned(), node: 1, alive: at(99), ..Default::default() };
            groups.resizers.sessions.push(session);
        }
        sample
    }
}

impl ShareSample {
    const VALUE: &str = "key:plain";

    pub fn groups(&mut self) -> &mut ShareGroups {
        &mut self.history.groups.share_groups
    }

    pub fn write(&mut self, offset: i64, sent_ms: u64) {
        let job = Job { value: Self::VALUE.to_owned(), sent: ms(sent_ms), is_committed: true };
        self.groups().jobs.insert(photo(offset), job);
    }

    /// Another node takes over.
    pub fn elect(&mut self, at_ms: u64) {
        let leaderships = &mut self.groups().leaderships;
        leaderships[0].until = ms(at_ms);
        leaderships.push(Leadership { partition: 0, node: 2, term: 2, from: ms(at_ms), until: at(99) });
    }

    pub fn deliver(&mut self, session: usize, offset: i64, count: usize, at_ms: u64) {
        let value = Some(Self::VALUE.to_owned());
        let delivery =
            shares::Delivery { session, place: photo(offset), value, count, asked: ms(at_ms - 10), at: ms(at_ms) };
        self.groups().resizers.deliveries.push(delivery);
    }

    pub fn acknowledge(
        &mut self,
        session: usize,
        offset: i64,
        verdict: shares::Verdict,
        sent_ms: u64,
        outcome: shares::Outcome,
    ) {
        let verdicts = [(photo(offset), verdict)].into();
        let request = shares::Acknowledgement { session, verdicts, sent: ms(sent_ms), outcome };
        self.groups().resizers.acknowledgements.push(request);
    }
}

/// A history of queues, with times in seconds.
pub struct QueueSample {
    pub history: History,
}

impl Default for QueueSample {
    fn default() -> Self {
        let mut history = History::default();
        history.queues.kinds = KINDS.to_vec();
        Self { history }
    }
}

impl QueueSample {
    /// A message is published, and confirmed or not in the same second.
    pub fn publish(&mut self, queue: &'static str, seconds: u64, outcome: queues::Outcome) -> usize {
        let sent = at(seconds);
        let number = self.history.publish(Publication { queue, priority: 0, ttl_ms: None, sent, ended: None });
        self.history.end_publication(sent, number, sent, outcome);
        number
    }

    /// A consumer subscribes through node 1 and stays connected.
    pub fn consume(&mut self, queue: &'static str, seconds: u64) -> usize {
        self.history.consume(Consumer { queue, node: 1, prefetch: 1, begun: at(seconds), heard: at(99) })
    }

    /// Delivers a message, flagged as redelivered if it was delivered before.
    pub fn deliver(&mut self, number: usize, consumer: usize, seconds: u64, failures: u32) -> usize {
        let redelivered = self.history.queues.deliveries.iter().any(|delivery| delivery.number == number);
        self.history.deliver(Delivery { number, consumer, at: at(seconds), redelivered, failures, settled: None })
    }

    /// A consumer settles a delivery. Its node is known to have received that only if `seconds` is given.
    pub fn settle(&mut self, place: usize, verdict: Verdict, seconds: Option<u64>) {
        let sent = at(seconds.unwrap_or(50));
        self.history.queues.deliveries[place].settled = Some(Settled { verdict, sent, heard: seconds.map(at) });
    }

    /// A message is in a log.
    pub fn log(&mut self, queue: &'static str, number: usize, death: Option<&str>) {
        let log = self.history.queues.logs.entry(queue).or_default();
        log.push(Logged { offset: log.len() as i64, number, death: death.map(str::to_owned) });
    }
}
