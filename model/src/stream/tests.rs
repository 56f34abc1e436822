//! A stream and its named cursors, driven through the partition's machine: against a naive model, against their own
//! rows and checkpoints, and at their bounds.

mod accounting;
mod deadlines;
mod deletion;
mod gaps;
mod leases;
mod load;
mod markers;
mod mirrors;
mod naive;
mod ranged;
mod readers;
mod retention;
mod share;
mod unsent;
mod upgraded;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::apply::At;
use crate::command::{Flags, Payload, Tag};
use crate::cursor::ackset::{self, CursorId, Ranges};
use crate::cursor::{self, CursorCommand, MessageMeta, Once};
use crate::ids::GroupId;
use crate::machine::{AppendError, AppendReply, Out, Write, WriteKind};
use crate::named::Named;
use crate::partition::{self, Mark, PartitionMachine};
use crate::record::{sample_batch, sample_facts};

#[derive(Default)]
struct Log {
    machine: PartitionMachine,
    rows: BTreeMap<(WriteKind, Vec<u8>), Write>,
    /// The timestamp of each record.
    times: Vec<i64>,
    now: i64,
    tokens: u64,
    /// Commands are applied in their form by ranges.
    is_ranged: bool,
}

fn id(ms: u64, seq: u64) -> Id {
    Id { ms, seq }
}

impl Log {
    fn stream() -> Self {
        let mut log = Log { now: 1_000, ..Log::default() };
        log.run(Command::Begin).unwrap();
        log
    }

    fn apply(
        &mut self,
        apply: impl FnOnce(&mut PartitionMachine, At, &mut Out) -> partition::Reply,
    ) -> partition::Reply {
        let at = At { index: self.machine.applied().0 + 1, term: 1, leader_ts: self.now };
        let mut out = Out::default();
        let reply = apply(&mut self.machine, at, &mut out);
        for write in out.writes {
            match write.is_gone() {
                true => drop(self.rows.remove(&write.key())),
                false => drop(self.rows.insert(write.key(), write)),
            }
        }
        reply
    }

    fn run(&mut self, command: Command) -> Result<Reply, StreamRejection> {
        let command = if self.is_ranged { command.into_ranged() } else { command };
        let payload = Payload::command(Tag::StreamBatch, self.now, Bytes::from_static(&[0; 1_000]));
        match self.apply(|machine, at, out| machine.apply_stream(at, &payload, Some(Batch(vec![command])), out)) {
            partition::Reply::Stream(mut replies) => replies.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn append_with(&mut self, count: i32, meta: MessageMeta) -> AppendReply {
        self.append_batch(sample_batch(&sample_facts(count, self.now), 0), meta)
    }

    fn append_batch(&mut self, batch: Bytes, meta: MessageMeta) -> AppendReply {
        let payload = Payload::append_queue(self.now, Flags::AMQP, vec![batch], &[meta]);
        let reply = self.apply(|machine, at, out| machine.apply(at, &payload, out));
        self.times.resize(self.machine.next_offset() as usize, self.now);
        match reply {
            partition::Reply::Append(replies) => replies[0],
            other => panic!("{other:?}"),
        }
    }

    fn append(&mut self, count: i32) {
        assert!(matches!(self.append_with(count, MessageMeta::default()), AppendReply::Ok { .. }));
    }

    fn add(&mut self, wanted: WantedId) -> Result<Id, IdRejection> {
        match self.append_with(1, MessageMeta { id: Some(wanted), ..MessageMeta::default() }) {
            AppendReply::Identified { position, is_new: true } => Ok(position.id),
            AppendReply::Err(AppendError::Id(rejection)) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }

    fn position(&self, offset: i64) -> Position {
        Position { offset, id: self.machine.stream().ids.id_of(offset, self.times[offset as usize]) }
    }

    fn open(&mut self, name: &str, rules: Rules) -> Result<CursorRef, StreamRejection> {
        self.tokens += 1;
        let start = Start { offset: 0, after: Id::ZERO, read: None };
        self.run(Command::Open { name: name.to_owned(), token: self.tokens, start, rules: Named(rules) })?;
        Ok(self.machine.stream().cursor(name).unwrap().0)
    }

    fn change(&mut self, which: CursorRef, change: Change) -> Result<u64, StreamRejection> {
        match self.run(Command::Change(which, change))? {
            Reply::Changed(count) => Ok(count),
            Reply::Claimed(claimed) => Ok(claimed.messages.len() as u64),
            Reply::Deleted(results) => panic!("{results:?}"),
        }
    }

    /// A take of the next unread messages, as a leader plans it.
    fn planned(&mut self, which: CursorRef, consumer: &str, count: usize) -> Change {
        self.tokens += 1;
        let stream = self.machine.stream();
        let unread = stream.cursor_at(which).unwrap().unread(self.machine.extent());
        let offsets = unread.flat_map(|(from, to)| stream.present(from, to)).flat_map(|(from, to)| from..to);
        let messages = offsets.take(count).map(|offset| self.position(offset)).collect();
        let consumer = consumer.to_owned();
        Change::Take(Take { consumer, token: self.tokens, skipped: Ranges::default(), messages })
    }

    fn take(&mut self, which: CursorRef, consumer: &str, count: usize) -> Result<u64, StreamRejection> {
        let take = self.planned(which, consumer, count);
        self.change(which, take)
    }

    fn claim(
        &mut self,
        which: CursorRef,
        consumer: &str,
        offset: i64,
        min_idle_ms: i64,
    ) -> Result<u64, StreamRejection> {
        self.tokens += 1;
        let terms = Terms { min_idle_ms, ..Terms::default() };
        let claim =
            Claim { consumer: consumer.to_owned(), token: self.tokens, messages: vec![self.position(offset)], terms };
        self.change(which, Change::Claim(claim))
    }

    fn view(&self, which: CursorRef) -> NamedCursorView {
        let stream = self.machine.stream();
        stream.cursor_at(which).unwrap().view(stream, self.machine.extent())
    }

    fn assert_restores(&self) {
        assert_eq!(self.machine.breach(), None);
        assert_eq!(PartitionMachine::restore(self.rows.values().cloned()), self.machine);
        let checkpoint = self.machine.clone().checkpoint(self.now, &mut Out::default());
        assert_eq!(PartitionMachine::from_checkpoint(checkpoint, u64::MAX).unwrap().stream(), self.machine.stream());
    }
}

#[test]
fn an_extent_that_ends_early_hides_unread_messages_that_a_cursor_knows() {
    let mut log = Log::default();
    log.append(6);
    let which = log.open("workers", Rules::default()).unwrap();
    log.take(which, "ann", 1).unwrap();
    log.append(2);

    let stream = log.machine.stream();
    let cursor = stream.cursor_at(which).unwrap();
    let unread = |next| Vec::from_iter(cursor.unread(Extent { start: 0, next }));
    assert_eq!([unread(1), unread(4), unread(7)], [vec![], vec![(1, 4)], vec![(1, 6), (6, 7)]]);
    assert_eq!(cursor.view(stream, Extent { start: 0, next: 4 }).unread, 3);
}

#[test]
fn ids_follow_the_time_and_cost_no_rows_until_a_writer_chooses_them() {
    let mut log = Log::stream();
    for offset in 0..50 {
        log.now += offset % 2;
        assert_eq!(log.add(WantedId::Next), Ok(id(log.now as u64, offset as u64 + 1)));
    }
    assert_eq!(log.machine.stream().ids.len(), 1);

    assert_eq!(log.add(WantedId::Exactly(id(5, 5))), Err(IdRejection::NotGreater));
    assert_eq!(log.add(WantedId::InMs(9_000)), Ok(id(9_000, 0)));
    assert_eq!(log.add(WantedId::InMs(9_000)), Ok(id(9_000, 1)));
    assert_eq!(log.add(WantedId::Next), Ok(id(9_000, 2)));
    assert_eq!(log.machine.stream().ids.len(), 2);

    assert_eq!(log.add(WantedId::Exactly(id(9_000, u64::MAX))), Ok(id(9_000, u64::MAX)));
    assert_eq!(log.add(WantedId::InMs(9_000)), Err(IdRejection::NotGreater));
    assert_eq!(log.add(WantedId::Next), Ok(id(9_001, 0)));
    assert_eq!(log.add(WantedId::Exactly(Id::MAX)), Ok(Id::MAX));
    assert_eq!(log.add(WantedId::Next), Err(IdRejection::Exhausted));
    log.assert_restores();
}

#[test]
fn another_log_numbers_its_records_and_lets_no_client_delete_them() {
    let mut log = Log::default();
    assert_eq!(log.add(WantedId::Next), Ok(id(0, 1)));
    assert_eq!(log.add(WantedId::InMs(7)), Err(IdRejection::NotOwnTopic));
    assert_eq!(log.run(Command::Trim { before: 1 }), Err(StreamRejection::NotOwnTopic));
    assert_eq!(log.run(Command::Remove(vec![log.position(0)])), Err(StreamRejection::NotOwnTopic));
}

#[test]
fn a_duplicate_gets_the_id_of_its_original_until_its_key_expires() {
    let mut log = Log::stream();
    let meta =
        |until| MessageMeta { id: Some(WantedId::Next), once: Some(Once { until, key: 7 }), ..MessageMeta::default() };
    let position = Position { offset: 0, id: id(1_000, 1) };
    assert_eq!(log.append_with(1, meta(2_000)), AppendReply::Identified { position, is_new: true });

    log.now = 1_999;
    assert_eq!(log.append_with(1, meta(3_000)), AppendReply::Identified { position, is_new: false });
    log.now = 2_000;
    assert!(matches!(log.append_with(1, meta(3_000)), AppendReply::Identified { is_new: true, .. }));
    log.assert_restores();
}

#[test]
fn a_repeated_take_gets_the_same_messages_and_a_late_command_no_successor() {
    let mut log = Log::stream();
    log.append(5);
    let first = log.open("workers", Rules::default()).unwrap();
    let Change::Take(take) = log.planned(first, "a", 2) else { unreachable!() };
    let taken = log.run(Command::Change(first, Change::Take(take.clone())));

    let Change::Take(Take { messages, .. }) = log.planned(first, "a", 2) else { unreachable!() };
    assert_eq!(log.run(Command::Change(first, Change::Take(Take { messages, ..take }))), taken);
    assert_eq!(log.open("workers", Rules::default()), Err(StreamRejection::Exists));

    log.change(first, Change::Close).unwrap();
    let second = log.open("workers", Rules::default()).unwrap();
    assert_eq!(second.number, first.number);
    assert_eq!(log.change(first, Change::Close), Err(StreamRejection::NoCursor));
    assert_eq!(log.view(second).unread, 5);
    log.assert_restores();
}

#[test]
fn a_claim_beyond_the_limit_makes_a_dead_letter_that_pins_its_record_and_can_be_revived() {
    let mut log = Log::stream();
    log.append(3);
    let rules = Rules { delivery_limit: Some(2), dead_letter_topic: Some("dead".to_owned()), ..Rules::default() };
    let which = log.open("workers", rules).unwrap();
    let other = log.open("others", Rules::default()).unwrap();
    log.take(which, "a", 3).unwrap();
    log.take(other, "a", 3).unwrap();
    assert_eq!(log.machine.needed_from(), None);

    assert_eq!([10, 0, 0].map(|min_idle_ms| log.claim(which, "b", 1, min_idle_ms)), [Ok(0), Ok(1), Ok(0)]);
    assert_eq!((log.view(which).pending, log.view(which).dead_pending, log.machine.needed_from()), (2, 1, Some(1)));
    assert_eq!(log.change(which, Change::Revive(9)), Ok(0), "the letter has not left");
    log.assert_restores();

    let target = CursorId { group: GroupId(2_000), queue: 0 };
    log.change(which, Change::Letters(ackset::Command::Resolve { offset: 1, targets: vec![target] })).unwrap();
    let through = log.machine.stream().cursor_at(which).unwrap().set().sendings(target).next().unwrap().number;
    log.change(which, Change::Letters(ackset::Command::Sent { target, through })).unwrap();
    assert_eq!(log.machine.needed_from(), None);

    assert_eq!(log.change(which, Change::Revive(9)), Ok(1));
    assert_eq!((log.view(which).unread, log.view(other).unread), (1, 0));
    assert_eq!((log.take(which, "b", 9), log.view(which).dead), (Ok(1), 1));
    log.assert_restores();
}

#[test]
fn only_a_cursor_that_pins_holds_retention_back_and_an_append_writes_no_row_for_any() {
    let mut log = Log::stream();
    let idle = log.open("idle", Rules::default()).unwrap();
    let before = log.machine.stream().cursors.clone();
    log.append(10);
    assert_eq!((&log.machine.stream().cursors, log.machine.needed_from()), (&before, None));

    let pinning = log.open("pinning", Rules { pins: true, ..Rules::default() }).unwrap();
    log.take(pinning, "a", 4).unwrap();
    log.change(pinning, Change::Accept(vec![log.position(0).id, log.position(2).id])).unwrap();
    assert_eq!(log.machine.needed(0, 10), [(1, 2), (3, 10)]);

    log.run(Command::Trim { before: 6 }).unwrap();
    assert_eq!((log.view(idle).progress.lost, log.view(pinning).progress.lost), (6, 2));
    assert_eq!((log.view(pinning).pending_without_record, log.machine.needed_from()), (2, Some(6)));
}

#[test]
fn retention_by_bytes_does_not_count_the_commands_of_cursors() {
    let mut log = Log::stream();
    let which = log.open("workers", Rules::default()).unwrap();
    let mut marks = Vec::new();
    for _ in 0..200 {
        log.append(1);
        log.take(which, "a", 1).unwrap();
        marks.push(Mark::of(log.machine.state(), log.now));
    }

    let of_record = (log.machine.state().log_bytes - log.machine.stream().cost.total) / 200;
    let rules = crate::retention::Rules::new(-1, 100 * of_record as i64, i64::MAX, i64::MAX);
    let start = rules.log_start(log.now, log.machine.state(), log.machine.retention_marks(marks.iter()).iter());
    assert!(start.is_some_and(|start| (40..=100).contains(&start)), "{start:?}");
}

#[test]
fn a_full_cursor_takes_no_more_and_can_be_claimed_and_drained() {
    let mut log = Log::stream();
    log.append(300_000);
    let payload = Payload::command(Tag::CursorBatch, log.now, Bytes::from_static(b"a batch"));
    let open = cursor::Batch(vec![CursorCommand::Open { cursor: 0, config: ackset::Config::default() }]);
    log.apply(|machine, at, out| machine.apply_decoded(at, &payload, Some(open), out));
    let which = log.open("workers", Rules::default()).unwrap();

    let rejection =
        [50_000, 1_000, 1].map(|count| std::iter::repeat_with(|| log.take(which, "a", count)).find_map(Result::err));
    assert_eq!(rejection, [Some(StreamRejection::CursorFull); 3]);
    assert!(log.view(which).pending > 200_000);
    assert!(log.machine.cursor(0).unwrap().bytes() > limits::NAMED_CURSOR_BYTES_MAX / 2, "the queue shares the budget");

    log.append(1);
    assert_eq!(log.claim(which, "new", 0, 0), Ok(1));
    assert_eq!(log.change(which, Change::Accept((0..9).map(|offset| log.position(offset).id).collect())), Ok(9));
    assert_eq!(log.take(which, "a", 1), Ok(1));
}

#[test]
fn names_and_the_number_of_cursors_are_bounded() {
    let mut log = Log::stream();
    let long = "n".repeat(limits::CURSOR_NAME_BYTES_MAX + 1);
    assert_eq!(log.open(&long, Rules::default()), Err(StreamRejection::LongName));
    let all: Vec<_> =
        (0..limits::NAMED_CURSORS_MAX).map(|n| log.open(&n.to_string(), Rules::default()).unwrap()).collect();
    assert_eq!(log.open("one more", Rules::default()), Err(StreamRejection::TooManyCursors));
    assert_eq!(log.take(all[0], &long, 1), Err(StreamRejection::LongName));
}

#[test]
fn rules_are_read_as_they_are_shown() {
    let mut rules = Rules::default();
    let words =
        [("dead.letter.topic", "dead"), ("delivery.limit", "5"), ("ordered.by", "header:user"), ("pins", "true")];
    words.iter().for_each(|(name, value)| rules.set(name, value).unwrap());
    assert_eq!(rules.named(), words.map(|(name, value)| (name.to_owned(), value.to_owned())).into());

    for (name, value) in [("delivery.limit", "0"), ("ordered.by", "header:"), ("pins", "yes"), ("pin", "true")] {
        assert!(rules.set(name, value).is_err(), "{name}={value}");
    }
    Rules::NAMES.iter().for_each(|name| rules.set(name, "").unwrap());
    assert_eq!(rules, Rules::default());
}
