//! The cursors of share groups: their rows, their bounds, and their place among the other cursors.

use super::leases::leased;
use super::*;

pub(super) const RELEASE: LeaseVerdict = LeaseVerdict::Release { delay_ms: 0 };
const BEGINNING: Start = Start { offset: 0, after: Id::ZERO, read: None };

pub(super) fn shared(group_index: u64, delivery_limit: u32) -> Rules {
    let share = ShareRules { group_index, can_renew: true, ..ShareRules::default() };
    Rules { share: Some(Box::new(share)), ..leased(Some(delivery_limit)) }
}

pub(super) fn replace(offset: i64, rules: Rules) -> Change {
    Change::Replace(Named(Replacement { start: Start { offset, ..BEGINNING }, rules }))
}

fn acknowledge(consumer: &str, first: i64, last: i64, verdict: LeaseVerdict) -> Acknowledge {
    Acknowledge { consumer: consumer.to_owned(), ranges: vec![Acknowledgement { first, last, verdict }] }
}

impl Log {
    /// A log with one batch, and a share group's cursor.
    fn shared(records: i32, rules: Rules) -> (Self, CursorRef) {
        let mut log = Log { is_ranged: true, ..Log::stream() };
        log.run(Command::Upgrade).unwrap();
        log.append(records);
        let which = log.open("workers", rules).unwrap();
        (log, which)
    }

    fn acquire(&mut self, which: CursorRef, consumer: &str, from: i64, to: i64) -> Result<u64, StreamRejection> {
        self.tokens += 1;
        let messages = (from..to).map(|offset| self.position(offset)).collect();
        let take = Take { consumer: consumer.to_owned(), token: self.tokens, skipped: Ranges::default(), messages };
        self.change(which, Change::Take(take))
    }

    fn acknowledge(&mut self, which: CursorRef, acknowledge: Acknowledge) -> Result<u64, StreamRejection> {
        self.change(which, Change::Acknowledge(acknowledge))
    }
}

#[test]
fn releases_renewals_and_repeated_deliveries_keep_their_runs() {
    const COUNT: i64 = 3 * limits::OWNED_RUN_MAX as i64;
    let (mut log, which) = Log::shared(COUNT as i32, shared(1, 9));
    let all = |verdict| Change::Acknowledge(acknowledge("ann", 0, COUNT - 1, verdict));
    let unsent = Change::GiveBack(Named(Unsent { token: log.tokens + 1, from: 0 }));

    for change in [unsent, all(RELEASE), Change::Dismiss("ann".to_owned()), Change::Recall, all(LeaseVerdict::Renew)] {
        assert_eq!(log.acquire(which, "ann", 0, COUNT), Ok(COUNT as u64));
        assert_eq!(log.change(which, change), Ok(COUNT as u64));
        let rows = log.machine.stream().rows().filter(|row| matches!(row.key, Key::Cursor(_, Part::Owner(_))));
        assert_eq!(rows.count(), 3);
        log.assert_restores();
    }

    let cursor = log.machine.stream().cursor_at(which).unwrap();
    for offset in 0..COUNT {
        let (id, owner) = cursor.leased(offset).unwrap();
        assert_eq!((id, owner.deliveries), (log.position(offset).id, 3));
    }
}

#[test]
fn consumers_whose_leases_merely_end_leave_nothing_behind() {
    let (mut log, which) = Log::shared(4, shared(1, 1_000));
    let mut sizes = Vec::new();
    for number in 100..200 {
        assert_eq!(log.acquire(which, &format!("m{number}"), 0, 4), Ok(4));
        assert_eq!(log.acquire(which, &format!("idle{number}"), 0, 4), Ok(0));
        log.now += 500;
        let cursor = log.machine.stream().cursor_at(which).unwrap();
        sizes.push((cursor.bytes(), cursor.rows(which.number).count()));
    }
    assert!(sizes.iter().all(|size| *size == sizes[0]), "{sizes:?}");
}

#[test]
fn an_accepted_record_passes_only_below_the_oldest_unfinished_one() {
    let (mut log, which) = Log::shared(2, shared(1, 5));
    let accept = |consumer, offset| acknowledge(consumer, offset, offset, LeaseVerdict::Accept);
    log.acquire(which, "ann", 0, 2).unwrap();

    assert_eq!(log.acknowledge(which, accept("ann", 1)), Ok(1));
    assert_eq!(log.acknowledge(which, accept("bob", 1)), Err(StreamRejection::NotHeld));
    assert_eq!(log.acknowledge(which, accept("ann", 0)), Ok(1));
    assert_eq!(log.acknowledge(which, accept("bob", 1)), Ok(0));
}

#[test]
fn a_held_record_that_is_removed_spoils_no_verdict_on_its_neighbours() {
    for verdict in [LeaseVerdict::Accept, LeaseVerdict::Reject, LeaseVerdict::Renew, RELEASE] {
        let (mut log, which) = Log::shared(3, shared(1, 5));
        log.acquire(which, "ann", 0, 3).unwrap();
        log.run(Command::Remove(vec![log.position(1)])).unwrap();
        let retire = Receipt { offset: 1, deliveries: 1, verdict: LeaseVerdict::Retire };
        log.change(which, Change::Settle(vec![retire])).unwrap();

        assert_eq!(log.acknowledge(which, acknowledge("ann", 0, 2, verdict)), Ok(2), "{verdict:?}");
    }
}

#[test]
fn verdicts_that_make_no_sense_change_nothing() {
    let rules = Rules { share: Some(Box::default()), ..leased(None) };
    let (mut log, which) = Log::shared(2, rules);
    log.acquire(which, "ann", 0, 2).unwrap();
    let before = log.machine.stream().cursors.clone();

    let malformed = Err(StreamRejection::Invalid(ackset::AckSetRejection::Ranges));
    let mut twice = acknowledge("ann", 0, 1, LeaseVerdict::Accept);
    twice.ranges.push(twice.ranges[0]);
    for wrong in [twice, acknowledge("ann", -1, 1, RELEASE), acknowledge("ann", 1, 0, RELEASE)] {
        assert_eq!(log.acknowledge(which, wrong), malformed);
    }
    for (last, verdict) in [(i64::MAX, LeaseVerdict::Accept), (1, LeaseVerdict::Renew), (1, LeaseVerdict::Retire)] {
        assert_eq!(log.acknowledge(which, acknowledge("ann", 0, last, verdict)), Err(StreamRejection::NotHeld));
    }
    assert!(log.change(which, replace(-1, log.view(which).rules)).is_err());
    assert_eq!(log.machine.stream().cursors, before);
}

#[test]
fn a_dead_letter_has_its_count_and_cause_and_outlasts_a_new_start() {
    use ackset::Reason::{Failed, Rejected};

    let rules = Rules { dead_letter_topic: Some("dead".to_owned()), ..shared(1, 2) };
    let (mut log, which) = Log::shared(4, rules.clone());
    log.acquire(which, "ann", 0, 4).unwrap();
    log.acknowledge(which, acknowledge("ann", 0, 0, LeaseVerdict::Reject)).unwrap();
    log.acknowledge(which, acknowledge("ann", 1, 3, RELEASE)).unwrap();
    log.acquire(which, "bob", 1, 4).unwrap();
    log.acknowledge(which, acknowledge("bob", 1, 1, LeaseVerdict::Reject)).unwrap();
    log.acknowledge(which, acknowledge("bob", 2, 2, RELEASE)).unwrap();
    log.change(which, Change::Dismiss("bob".to_owned())).unwrap();
    log.change(which, replace(0, rules)).unwrap();

    let set = log.machine.stream().cursor_at(which).unwrap().set();
    let deaths = [0, 1, 2, 3].map(|offset| set.exception(offset).dead.map(|dead| (dead.reason, dead.failures)));
    assert_eq!(deaths, [(Rejected, 1), (Rejected, 2), (Failed, 2), (Failed, 2)].map(Some));
    log.assert_restores();
}

#[test]
fn another_group_gets_a_new_cursor_and_no_group_that_of_another_protocol() {
    let (mut log, first) = Log::shared(4, shared(1, 5));
    log.acquire(first, "ann", 0, 2).unwrap();
    log.acknowledge(first, acknowledge("ann", 0, 0, LeaseVerdict::Reject)).unwrap();
    assert_eq!(log.change(first, Change::Configure(Named(leased(None)))), Err(StreamRejection::Exists));

    assert_eq!(log.change(first, replace(1, shared(2, 5))), Ok(1));
    assert_eq!(log.change(first, replace(1, shared(2, 5))), Err(StreamRejection::NoCursor));
    let view = log.view(log.machine.stream().cursor("workers").unwrap().0);
    assert_eq!((view.unread, view.pending, view.dead, view.consumers), (3, 0, 0, 0));
    log.assert_restores();

    let other = log.open("other", leased(None)).unwrap();
    for change in [replace(0, shared(2, 5)), Change::Configure(Named(shared(2, 5)))] {
        assert_eq!(log.change(other, change), Err(StreamRejection::Exists));
    }
    assert_eq!(log.change(other, Change::Recall), Err(StreamRejection::NoCursor));
}

#[test]
fn a_share_group_only_reads_a_work_queue() {
    let mut log = Log::with(StreamLimits { retention: RetentionPolicy::WorkQueue, ..StreamLimits::default() });
    log.run(Command::Upgrade).unwrap();
    let which = log.open("before", shared(1, 5)).unwrap();
    log.open("workers", leased(None)).unwrap();
    log.open("after", shared(2, 5)).unwrap();

    log.append(2);
    log.acquire(which, "ann", 0, 2).unwrap();
    assert_eq!(log.acknowledge(which, acknowledge("ann", 0, 0, LeaseVerdict::Accept)), Ok(1));
    assert_eq!(log.acknowledge(which, acknowledge("ann", 1, 1, LeaseVerdict::Reject)), Ok(1));
    assert_eq!(log.kept(), [0, 1]);
}

#[test]
fn a_new_consumer_drains_a_full_cursor_and_no_reject_is_confirmed_without_room() {
    let (mut log, which) = Log::shared(130_000, shared(1, 5));
    let mut next = 0;
    for count in [20_000, 500, 10, 1] {
        while log.acquire(which, "ann", next, next + count).is_ok() {
            next += count;
        }
    }
    let reject = acknowledge("ann", 0, 999, LeaseVerdict::Reject);
    assert_eq!(log.acknowledge(which, reject), Err(StreamRejection::CursorFull));

    assert_eq!(log.change(which, Change::Recall), Ok(next as u64));
    let name = "n".repeat(limits::CURSOR_NAME_BYTES_MAX);
    assert_eq!(log.acquire(which, &name, 0, 10), Ok(10));
}

#[test]
fn a_pass_that_only_saves_space_spares_the_aborted_records_of_a_group_that_reads_them() {
    for (reads_uncommitted, expected) in [(true, [2, 2, 6]), (false, [6, 6, 6])] {
        let share = ShareRules { group_index: 1, reads_uncommitted, ..ShareRules::default() };
        let (mut log, which) = Log::shared(2, Rules { share: Some(Box::new(share)), ..leased(Some(5)) });
        let mut marks = vec![Mark::of(log.machine.state(), 0)];
        for _ in 0..2 {
            log.append(2);
            marks.push(Mark::of(log.machine.state(), 0));
        }
        let aborted = partition::AbortedTransaction { producer_id: 2, first_offset: 2, marker_offset: 4 };
        let rows = log.machine.rows().into_iter().chain([partition::Write::Aborted(aborted)]);
        log.machine = PartitionMachine::restore(rows);

        assert_eq!(log.acquire(which, "ann", 0, 4), Ok(4));
        let ends = [(0, 1), (2, 2), (3, 3)].map(|(first, last)| {
            log.acknowledge(which, acknowledge("ann", first, last, LeaseVerdict::Accept)).unwrap();
            crate::compaction::present(&log.machine, marks.iter()).unwrap().0.next_offset
        });
        assert_eq!(ends, expected);
    }
}
