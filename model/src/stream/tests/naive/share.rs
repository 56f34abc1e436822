//! Random histories of a share group's cursor, against a list with the state of each record.

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::stream::tests::share::{RELEASE, replace, shared};
use crate::stream::tests::*;

const RECORDS: usize = 12;
const LIMIT: u32 = 3;

#[derive(Clone, Debug)]
enum Step {
    /// Moves the clock, and retires what the leader would.
    Tick(i64),
    Take(&'static str, usize, usize),
    /// Adjoining ranges from an offset on, each with its length.
    Acknowledge(&'static str, usize, Vec<(usize, LeaseVerdict)>),
    Dismiss(&'static str),
    Recall,
    /// Of the last take.
    GiveBack(usize),
    Revive,
    Replace(usize),
    Trim(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let name = || prop_oneof![3 => Just("ann"), 1 => Just("bob")];
    let verdict =
        proptest::sample::select(vec![LeaseVerdict::Accept, LeaseVerdict::Reject, LeaseVerdict::Renew, RELEASE]);
    let ranges = proptest::collection::vec((1..3_usize, verdict), 1..3);
    prop_oneof![
        3 => (0..300_i64).prop_map(Step::Tick),
        10 => (name(), 0..RECORDS, 1..RECORDS).prop_map(|(name, from, count)| Step::Take(name, from, count)),
        10 => (name(), 0..RECORDS - 3, ranges).prop_map(|(name, from, ranges)| Step::Acknowledge(name, from, ranges)),
        3 => name().prop_map(Step::Dismiss),
        1 => Just(Step::Recall),
        1 => (0..RECORDS).prop_map(Step::GiveBack),
        1 => Just(Step::Revive),
        1 => prop_oneof![(0..RECORDS).prop_map(Step::Replace), (0..RECORDS / 2).prop_map(Step::Trim)],
    ]
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum State {
    #[default]
    Unread,
    Pending,
    Done,
    Dead,
}

#[derive(Clone, Copy, Default)]
struct Record {
    state: State,
    /// These count while the record is pending. A released record has no name.
    name: &'static str,
    token: u64,
    deliveries: u64,
    due_ms: i64,
}

impl Record {
    fn is_owned(&self) -> bool {
        self.state == State::Pending && !self.name.is_empty()
    }

    fn is_spent(&self) -> bool {
        self.deliveries >= u64::from(LIMIT)
    }

    fn renew(&mut self, now_ms: i64) {
        self.due_ms = now_ms + if self.deliveries == 1 { 100 } else { 500 };
    }

    fn release(&mut self, is_counted: bool) {
        *self = Record { name: "", due_ms: 0, deliveries: self.deliveries - u64::from(!is_counted), ..*self };
        if self.is_spent() {
            self.state = State::Dead;
        }
    }
}

#[derive(Default)]
struct Naive {
    records: [Record; RECORDS],
    start: usize,
}

impl Naive {
    fn step(&mut self, log: &mut Log, which: CursorRef, step: Step) {
        let change = match step {
            Step::Tick(ms) => {
                log.now += ms;
                self.retire(log.now)
            }
            Step::Take(name, from, count) => self.take(log, name, from..RECORDS.min(from + count)),
            Step::Acknowledge(name, from, ranges) => return self.acknowledge(log, which, name, from, &ranges),
            Step::Dismiss(name) => {
                self.owned(0).filter(|record| record.name == name).for_each(|record| record.release(true));
                Change::Dismiss(name.to_owned())
            }
            Step::Recall => {
                self.owned(0).for_each(|record| record.release(false));
                Change::Recall
            }
            Step::GiveBack(from) => {
                self.owned(from).filter(|record| record.token == log.tokens).for_each(|record| record.release(false));
                Change::GiveBack(Named(Unsent { token: log.tokens, from: from as i64 }))
            }
            Step::Revive => {
                if let Some(record) = self.records[self.start..].iter_mut().find(|it| it.state == State::Dead) {
                    *record = Record::default();
                }
                Change::Revive(1)
            }
            Step::Replace(offset) => {
                self.records[offset..].fill(Record::default());
                let passed = self.records[..offset].iter_mut().filter(|record| record.state != State::Dead);
                passed.for_each(|record| record.state = State::Done);
                replace(offset as i64, shared(1, LIMIT))
            }
            Step::Trim(before) => {
                self.start = self.start.max(before);
                log.run(Command::Trim { before: before as i64 }).unwrap();
                return;
            }
        };
        log.change(which, change).unwrap();
    }

    fn owned(&mut self, from: usize) -> impl Iterator<Item = &mut Record> {
        self.records[from..].iter_mut().filter(|record| record.is_owned())
    }

    fn retire(&mut self, now_ms: i64) -> Change {
        let mut receipts = Vec::new();
        for (offset, record) in self.records.iter_mut().enumerate().filter(|(_, it)| it.state == State::Pending) {
            receipts.push(Receipt {
                offset: offset as i64,
                deliveries: record.deliveries,
                verdict: LeaseVerdict::Retire,
            });
            if offset < self.start || (record.is_spent() && record.due_ms <= now_ms) {
                record.state = State::Dead;
            }
        }
        Change::Settle(receipts)
    }

    fn take(&mut self, log: &mut Log, name: &'static str, offsets: std::ops::Range<usize>) -> Change {
        log.tokens += 1;
        for record in self.records.iter_mut().take(offsets.end).skip(offsets.start.max(self.start)) {
            let is_due = record.state == State::Pending && record.due_ms <= log.now && !record.is_spent();
            if is_due || record.state == State::Unread {
                let deliveries = record.deliveries + 1;
                *record = Record { state: State::Pending, name, token: log.tokens, deliveries, due_ms: 0 };
                record.renew(log.now);
            }
        }
        let messages = offsets.map(|offset| log.position(offset as i64)).collect();
        Change::Take(Take { consumer: name.to_owned(), token: log.tokens, skipped: Ranges::default(), messages })
    }

    fn acknowledge(&mut self, log: &mut Log, which: CursorRef, name: &str, from: usize, of: &[(usize, LeaseVerdict)]) {
        let mut records = self.records;
        let mut ranges = Vec::new();
        let mut expected = Ok(0);
        let is_unfinished = |offset: &usize| matches!(self.records[*offset].state, State::Unread | State::Pending);
        let oldest = (self.start..RECORDS).find(is_unfinished).unwrap_or(RECORDS);
        let mut next = from;
        for (length, verdict) in of.iter().copied() {
            ranges.push(Acknowledgement { first: next as i64, last: (next + length - 1) as i64, verdict });
            for (offset, record) in records.iter_mut().enumerate().skip(next).take(length) {
                let end = if verdict == LeaseVerdict::Accept { State::Done } else { State::Dead };
                let is_final = matches!(verdict, LeaseVerdict::Accept | LeaseVerdict::Reject);
                if record.is_owned() && record.name == name && log.now < record.due_ms {
                    expected = expected.map(|count: u64| count + 1);
                    match verdict {
                        LeaseVerdict::Renew => record.renew(log.now),
                        RELEASE => record.release(true),
                        _ => record.state = end,
                    }
                } else if offset >= self.start && !(is_final && record.state == end && offset < oldest) {
                    expected = Err(StreamRejection::NotHeld);
                }
            }
            next += length;
        }

        let acknowledge = Acknowledge { consumer: name.to_owned(), ranges };
        assert_eq!(log.change(which, Change::Acknowledge(acknowledge)), expected);
        if expected.is_ok() {
            self.records = records;
        }
    }

    fn assert_same(&self, log: &Log, which: CursorRef) {
        let cursor = log.machine.stream().cursor_at(which).unwrap();
        for (offset, record) in (0_i64..).zip(&self.records) {
            let found = cursor.leased(offset).zip(cursor.lease(offset));
            let found =
                found.map(|((id, owner), lease)| (cursor.pending(id, owner).consumer, owner.deliveries, lease.due_ms));
            let expected = (record.name.to_owned(), record.deliveries, record.due_ms);
            assert_eq!(found, (record.state == State::Pending).then_some(expected), "{offset}");

            if offset >= self.start as i64 {
                assert_eq!(cursor.is_unread(offset, log.machine.extent()), record.state == State::Unread, "{offset}");
                assert_eq!(cursor.died.contains(offset), record.state == State::Dead, "{offset}");
            }
        }
        let names: BTreeSet<&str> = self.records.iter().filter(|it| it.is_owned()).map(|it| it.name).collect();
        assert_eq!(Vec::from_iter(cursor.consumers().map(|consumer| consumer.name)), Vec::from_iter(names));
    }
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn a_share_cursor_behaves_like_a_list_and_its_rows_restore_it(steps in proptest::collection::vec(step(), 1..60)) {
        let mut log = Log { is_ranged: true, ..Log::stream() };
        log.run(Command::Upgrade).unwrap();
        let which = log.open("workers", shared(1, LIMIT)).unwrap();
        for _ in 0..RECORDS / 4 {
            log.append(4);
            log.now += 1;
        }

        let mut naive = Naive::default();
        for step in steps {
            naive.step(&mut log, which, step);
            naive.assert_same(&log, which);
        }
        log.assert_restores();
    }
}
