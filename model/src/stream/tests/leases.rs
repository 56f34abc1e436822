//! Cursors with leases, and the streams whose records go when they are settled.

use super::*;

pub(super) fn leased(delivery_limit: Option<u32>) -> Rules {
    let leases = Leases { ack_wait_ms: vec![100, 500], pending_max: 1_000, ..Leases::default() };
    Rules { delivery_limit, leases: Some(Box::new(leases)), ..Rules::default() }
}

impl Log {
    fn due(&self, which: CursorRef) -> Vec<i64> {
        self.machine.stream().cursor_at(which).unwrap().due(self.now, self.machine.extent()).collect()
    }

    fn take_again(&mut self, which: CursorRef, offset: i64) -> u64 {
        self.tokens += 1;
        let messages = vec![self.position(offset)];
        let take = Take { consumer: "a".to_owned(), token: self.tokens, skipped: Ranges::default(), messages };
        self.change(which, Change::Take(take)).unwrap()
    }

    fn settle(&mut self, which: CursorRef, offset: i64, deliveries: u64, verdict: LeaseVerdict) -> u64 {
        self.change(which, Change::Settle(vec![Receipt { offset, deliveries, verdict }])).unwrap()
    }
}

#[test]
fn a_message_is_handed_out_again_only_when_its_lease_is_over_and_dies_after_its_last() {
    let mut log = Log::with(StreamLimits::default());
    let cursor = log.open("c", leased(Some(2))).unwrap();
    log.append(1);
    assert_eq!(log.take(cursor, "a", 1), Ok(1));

    log.now += 99;
    assert_eq!((log.due(cursor), log.take_again(cursor, 0)), (vec![], 0));
    log.now += 1;
    assert_eq!((log.due(cursor), log.take_again(cursor, 0)), (vec![0], 1));
    log.assert_restores();

    log.now += 499;
    assert_eq!(log.settle(cursor, 0, 2, LeaseVerdict::Retire), 0);
    log.now += 1;
    assert_eq!((log.take_again(cursor, 0), log.settle(cursor, 0, 2, LeaseVerdict::Retire)), (0, 1));
    assert_eq!((log.view(cursor).pending, log.view(cursor).dead), (0, 1));
    log.assert_restores();
}

#[test]
fn a_late_verdict_may_end_a_message_but_does_not_touch_a_later_lease() {
    let mut log = Log::with(StreamLimits::default());
    let cursor = log.open("c", leased(None)).unwrap();
    log.append(1);
    log.take(cursor, "a", 1).unwrap();
    log.settle(cursor, 0, 1, LeaseVerdict::Release { delay_ms: 0 });
    assert_eq!(log.take_again(cursor, 0), 1);

    log.settle(cursor, 0, 1, LeaseVerdict::Release { delay_ms: 0 });
    assert_eq!(log.due(cursor), [0; 0]);
    log.settle(cursor, 0, 1, LeaseVerdict::Accept);
    assert_eq!(log.view(cursor).pending, 0);
}

#[test]
fn a_work_queue_keeps_what_its_cursor_passes_over() {
    let mut log = Log::with(StreamLimits { retention: RetentionPolicy::WorkQueue, ..StreamLimits::default() });
    let cursor = log.open("c", leased(None)).unwrap();
    log.append(3);
    log.change(cursor, Change::Skip(Ranges::of([(0, 1)]))).unwrap();
    assert_eq!(log.take(cursor, "a", 2), Ok(2));
    log.settle(cursor, 2, 1, LeaseVerdict::Accept);
    assert_eq!(log.kept(), [0, 1]);
    log.assert_restores();
}

#[test]
fn a_record_stays_while_a_cursor_wants_it() {
    let mut log = Log::with(StreamLimits { retention: RetentionPolicy::Interest, ..StreamLimits::default() });
    let [first, second] = ["first", "second"].map(|name| log.open(name, leased(None)).unwrap());
    log.append(2);
    for cursor in [first, second] {
        assert_eq!((log.take(cursor, "a", 1), log.kept()), (Ok(1), vec![0, 1]));
        log.settle(cursor, 0, 1, LeaseVerdict::Accept);
    }
    assert_eq!(log.kept(), [1]);
    log.assert_restores();

    log.change(first, Change::Close).unwrap();
    assert_eq!(log.kept(), [1]);
    log.change(second, Change::Close).unwrap();
    log.append(1);
    assert_eq!(log.kept(), [0; 0]);
}

#[test]
fn a_job_that_is_acknowledged_after_its_death_leaves_the_work_queue() {
    let mut log = Log::with(StreamLimits { retention: RetentionPolicy::WorkQueue, ..StreamLimits::default() });
    let cursor = log.open("c", leased(Some(1))).unwrap();
    log.append(2);
    log.take(cursor, "a", 2).unwrap();
    log.now += 100;
    assert_eq!([0, 1].map(|offset| log.settle(cursor, offset, 1, LeaseVerdict::Retire)), [1, 1]);

    log.settle(cursor, 1, 1, LeaseVerdict::Accept);
    assert_eq!((log.kept(), log.view(cursor).revivable), (vec![0], 1));
    log.assert_restores();
}

#[test]
fn only_an_upgraded_log_stores_the_cause_and_the_deliveries_of_a_dead_message() {
    use ackset::Reason::{Failed, Rejected};

    for is_upgraded in [false, true] {
        let mut log = Log::with(StreamLimits::default());
        if is_upgraded {
            log.run(Command::Upgrade).unwrap();
        }
        let rules = Rules { dead_letter_topic: Some("dead".to_owned()), ..leased(Some(2)) };
        let cursor = log.open("c", rules).unwrap();
        log.append(3);
        log.take(cursor, "a", 3).unwrap();
        log.settle(cursor, 0, 1, LeaseVerdict::Reject);

        log.now += 100;
        log.take_again(cursor, 1);
        log.now += 500;
        log.settle(cursor, 1, 2, LeaseVerdict::Retire);

        // A claim may set any count, also one beyond the limit.
        let terms = Terms { count: Count::Set(7), ..Terms::default() };
        let claim = Claim { consumer: "b".to_owned(), token: 99, messages: vec![log.position(2)], terms };
        log.change(cursor, Change::Claim(claim)).unwrap();
        log.claim(cursor, "a", 2, 0).unwrap();

        let set = log.machine.stream().cursor_at(cursor).unwrap().set();
        let deaths = [0, 1, 2].map(|offset| set.exception(offset).dead.map(|dead| (dead.reason, dead.failures)));
        let expected = if is_upgraded { [(Rejected, 1), (Failed, 2), (Failed, 7)] } else { [(Failed, 0); 3] };
        assert_eq!(deaths, expected.map(Some));
        log.assert_restores();
    }
}

#[test]
fn new_rules_neither_end_a_pause_nor_bring_one_back() {
    let mut log = Log::stream();
    let cursor = log.open("c", leased(None)).unwrap();
    assert_eq!(log.change(cursor, Change::Pause(Some(500))), Ok(1));
    let while_paused = log.view(cursor).rules;

    log.change(cursor, Change::Configure(Named(leased(Some(3))))).unwrap();
    let leases = log.view(cursor).rules.leases.unwrap();
    assert_eq!([499, 500].map(|now_ms| leases.pause_at(now_ms)), [Some(500), None]);
    log.assert_restores();

    log.change(cursor, Change::Pause(None)).unwrap();
    log.change(cursor, Change::Configure(Named(while_paused))).unwrap();
    assert_eq!(log.view(cursor).rules, leased(None));
    log.assert_restores();
}

#[test]
fn a_new_ack_wait_counts_from_the_delivery_or_the_last_renewal() {
    for (ack_wait_ms, adjusts_pending, lasts_ms) in [(50, true, 50), (900, true, 900), (50, false, 100)] {
        let mut log = Log::with(StreamLimits::default());
        let cursor = log.open("c", leased(None)).unwrap();
        log.append(3);
        log.take(cursor, "a", 3).unwrap();
        let delivered_ms = log.now;
        log.now += 20;
        log.settle(cursor, 1, 1, LeaseVerdict::Renew);
        log.settle(cursor, 2, 1, LeaseVerdict::Release { delay_ms: 0 });

        let leases = Leases { ack_wait_ms: vec![ack_wait_ms], adjusts_pending, ..Leases::default() };
        let rules = Rules { leases: Some(Box::new(leases)), ..Rules::default() };
        for _repeated in 0..2 {
            log.change(cursor, Change::Configure(Named(rules.clone()))).unwrap();
        }
        let state = log.machine.stream().cursor_at(cursor).unwrap();
        let ends = [0, 1, 2].map(|offset| state.lease(offset).unwrap().due_ms - delivered_ms);
        assert_eq!(ends, [lasts_ms, 20 + lasts_ms, 20]);
        log.assert_restores();
    }
}
