//! The golden logs about named cursors: consumers, claims, dead letters, leases, retention policies and bounds.

use model::command::Payload;
use model::cursor::ackset::{self, CursorId, Ranges};
use model::named::Named;
use model::stream::{
    Acknowledge, Acknowledgement, Change, Claim, Command, Count, CursorRef, Id, LeaseVerdict, Leases, OrderedBy,
    Receipt, Replacement, RetentionPolicy, Rules, ShareRules, Start, StreamLimits, Take, Terms, Unsent, When,
};

use super::replay::Log;
use crate::golden_tests::cursors::PLACE;

const BEGINNING: Start = Start { offset: 0, after: Id::ZERO, read: None };

impl Log<'_> {
    pub(super) fn open(&mut self, name: &str, rules: Rules) -> CursorRef {
        self.commands([open(name, 1, rules)]);
        self.partition().stream().cursor(name).expect("the cursor is open").0
    }

    pub(super) fn change(&mut self, cursor: CursorRef, changes: impl IntoIterator<Item = Change>) {
        self.commands(changes.into_iter().map(|change| Command::Change(cursor, change)));
    }

    fn plan(&self, consumer: &str, offsets: &[i64]) -> Take {
        let messages = self.positions(offsets);
        Take { consumer: consumer.to_owned(), token: self.index, skipped: Ranges::default(), messages }
    }

    pub(super) fn take(&mut self, cursor: CursorRef, consumer: &str, offsets: &[i64]) {
        self.change(cursor, [Change::Take(self.plan(consumer, offsets))]);
    }

    fn change_ranged(&mut self, cursor: CursorRef, changes: impl IntoIterator<Item = Change>) {
        self.commands(changes.into_iter().map(|change| Command::Change(cursor, change).into_ranged()));
    }

    /// Claims twice with one token, as a gateway does after a lost response.
    fn claim(&mut self, cursor: CursorRef, consumer: &str, offsets: &[i64], terms: Terms) {
        let claim =
            Claim { consumer: consumer.to_owned(), token: self.index, messages: self.positions(offsets), terms };
        self.change(cursor, [Change::Claim(claim.clone()), Change::Claim(claim)]);
    }
}

pub(super) fn open(name: &str, token: u64, rules: Rules) -> Command {
    Command::Open { name: name.to_owned(), token, start: BEGINNING, rules: Named(rules) }
}

fn settle(offsets: &[i64], deliveries: u64, verdict: LeaseVerdict) -> Change {
    Change::Settle(offsets.iter().map(|&offset| Receipt { offset, deliveries, verdict }).collect())
}

fn acknowledge(consumer: &str, first: i64, last: i64, verdict: LeaseVerdict) -> Change {
    let ranges = vec![Acknowledgement { first, last, verdict }];
    Change::Acknowledge(Acknowledge { consumer: consumer.to_owned(), ranges })
}

fn short_leases() -> Leases {
    Leases { ack_wait_ms: vec![100, 500], pending_max: 1_000, ..Leases::default() }
}

fn leased(delivery_limit: u32, leases: Leases) -> Rules {
    Rules { delivery_limit: Some(delivery_limit), leases: Some(Box::new(leases)), ..Rules::default() }
}

pub(super) fn consumers(log: &mut Log<'_>) {
    log.commands([Command::Begin]);
    log.produce(12);
    let cursor = log.open("workers", Rules::default());
    log.commands([1, 2].map(|token| open("workers", token, Rules::default())));
    log.change(cursor, ["ann", "ann"].map(|name| Change::AddConsumer(name.to_owned())));

    // The next leader plans other messages for a repeated take.
    let token = log.index;
    log.take(cursor, "ann", &[0, 1]);
    log.now_ms += 10;
    log.change_leader();
    log.change(cursor, [Change::Take(Take { token, ..log.plan("ann", &[2, 3]) })]);

    // A stale plan names a pending message, a removed one, and one out of order.
    log.commands([Command::Remove(log.positions(&[3, 10]))]);
    let stale = Take { skipped: Ranges::of([(2, 3)]), ..log.plan("bob", &[1, 3, 5, 4]) };
    log.change(cursor, [Change::Take(stale)]);
    log.change(cursor, [Change::Accept(vec![log.id(0), log.id(0), log.id(9)])]);
    log.change(cursor, ["bob", "bob"].map(|name| Change::RemoveConsumer(name.to_owned())));

    let back = Start { offset: 1, after: log.id(0), read: Some(1) };
    log.change(cursor, [Change::Seek(back), Change::Seek(Start { offset: 99, ..back })]);
    log.take(cursor, "cy", &[1, 2]);
    log.change(cursor, [Ranges::of([(4, 6)]), Ranges::of([(50, 60)])].map(Change::Skip));
    let ordered = Rules { ordered_by: Some(OrderedBy::Key), pins: true, ..Rules::default() };
    log.change(cursor, [Change::Configure(Named(ordered))]);
    log.commands([Command::Trim { before: 8 }]);
    log.take(cursor, "cy", &[7, 8, 9, 11]);

    // A late command does not reach the next cursor of the same name and number.
    log.change(cursor, [Change::Close, Change::Close]);
    let start = Start { offset: 9, after: log.id(8), read: Some(9) };
    log.commands([Command::Open { name: "workers".to_owned(), token: 2, start, rules: Named::default() }]);
    log.change(cursor, [Change::Close]);
}

pub(super) fn claims(log: &mut Log<'_>) {
    log.commands([Command::Begin]);
    log.produce(6);
    let cursor = log.open("workers", Rules::default());
    log.take(cursor, "ann", &[0, 1, 2, 3]);

    let any = Terms::default();
    log.now_ms += 100;
    log.claim(cursor, "bob", &[0], Terms { min_idle_ms: 101, ..any });
    log.claim(cursor, "bob", &[0, 4], Terms { min_idle_ms: 100, ..any });
    log.claim(cursor, "cy", &[0], Terms { delivered: When::MsAgo(30), count: Count::Keep, ..any });
    log.claim(cursor, "cy", &[1], Terms { delivered: When::At(5), count: Count::Set(7), ..any });
    log.claim(cursor, "cy", &[4], Terms { delivered: When::At(i64::MAX), force: true, ..any });

    log.commands([Command::Remove(log.positions(&[2, 5]))]);
    log.now_ms += 100;
    log.claim(cursor, "ann", &[1, 2, 3], Terms { own_only: true, ..any });
    log.claim(cursor, "bob", &[2, 5], Terms { force: true, ..any });
}

pub(super) fn dead_letters(log: &mut Log<'_>) {
    log.produce(5);
    let rules = Rules { delivery_limit: Some(1), dead_letter_topic: Some("dead".to_owned()), ..Rules::default() };
    let cursor = log.open("workers", rules);
    log.take(cursor, "ann", &[0, 1, 2, 3, 4]);
    log.claim(cursor, "bob", &[0, 1, 2, 3], Terms::default());
    log.change(cursor, [Change::Revive(9), Change::Letters(ackset::Command::Seek { to: 0 })]);

    let other = CursorId { queue: 0, ..PLACE };
    let resolve = |offset, targets| Change::Letters(ackset::Command::Resolve { offset, targets });
    log.change(cursor, [resolve(0, vec![PLACE]), resolve(0, vec![other]), resolve(4, vec![PLACE])]);
    log.change(cursor, [resolve(1, vec![other]), resolve(2, Vec::new())]);

    let number = log.partition().stream().cursor_at(cursor).unwrap().set().sendings(PLACE).next().unwrap().number;
    let sent = |through| Change::Letters(ackset::Command::Sent { target: PLACE, through });
    log.change(cursor, [number, number, number + 1].map(sent));
    log.change(cursor, [Change::Letters(ackset::Command::ForgetTarget(other))]);

    log.change(cursor, [Change::Revive(1)]);
    log.take(cursor, "bob", &[0, 1]);
    log.change(cursor, [Change::Seek(BEGINNING)]);
    log.change(cursor, [Change::Configure(Named::default())]);
}

pub(super) fn leases(log: &mut Log<'_>) {
    log.set_limits(StreamLimits::default());
    log.produce(10);
    let cursor = log.open("workers", leased(2, short_leases()));
    log.take(cursor, "ann", &[0, 1, 2, 3, 4, 5, 6]);
    log.change(cursor, [settle(&[1, 1, 9], 1, LeaseVerdict::Accept), settle(&[2], 1, LeaseVerdict::Reject)]);

    log.now_ms += 99;
    log.change(cursor, [settle(&[3], 1, LeaseVerdict::Renew), settle(&[4], 1, LeaseVerdict::Release { delay_ms: 2 })]);
    log.take(cursor, "bob", &[0]);
    log.now_ms += 1;
    log.take(cursor, "bob", &[0, 3, 4, 5]);

    // Late verdicts on the first delivery.
    log.change(cursor, [settle(&[0], 1, LeaseVerdict::Release { delay_ms: 0 }), settle(&[5], 1, LeaseVerdict::Accept)]);

    log.now_ms += 499;
    log.change(cursor, [settle(&[0], 2, LeaseVerdict::Retire)]);
    log.now_ms += 1;
    log.take(cursor, "bob", &[0]);
    log.commands([Command::Remove(log.positions(&[6]))]);
    log.change(cursor, [settle(&[0], 2, LeaseVerdict::Retire), settle(&[4, 6], 1, LeaseVerdict::Retire)]);

    let cumulative = Leases { is_cumulative: true, subjects: vec!["orders.>".to_owned()], ..short_leases() };
    log.change(cursor, [Change::Configure(Named(leased(2, cumulative)))]);
    log.change(cursor, [Change::Take(Take { skipped: Ranges::of([(3, 4)]), ..log.plan("bob", &[7, 8, 9]) })]);
    log.change(cursor, [settle(&[8], 1, LeaseVerdict::Accept)]);
}

pub(super) fn unsent(log: &mut Log<'_>) {
    let give_back = |token, from| Change::GiveBack(Named(Unsent { token, from }));
    log.set_limits(StreamLimits::default());
    log.produce(4);
    for (name, rules) in [("workers", leased(1, short_leases())), ("group", Rules::default())] {
        let cursor = log.open(name, rules);
        let taken = log.index;
        log.take(cursor, "ann", &[0, 1, 2]);
        log.change(cursor, [give_back(taken, 1)]);
        log.take(cursor, "bob", &[1, 3]);
        log.change(cursor, [give_back(taken, 1)]);

        let claimed = log.index;
        log.claim(cursor, "bob", &[0], Terms::default());
        log.change(cursor, [give_back(claimed, 0)]);
    }
}

pub(super) fn pauses(log: &mut Log<'_>) {
    let paused = || leased(1, Leases { paused_until_ms: Some(5_000), ..short_leases() });
    for (name, rules) in [("workers", paused()), ("group", Rules::default())] {
        let cursor = log.open(name, rules);
        log.change(cursor, [Change::Pause(Some(9_000)), Change::Pause(Some(9_000))]);
        log.change(cursor, [Change::Configure(Named(leased(2, short_leases())))]);
        log.change(cursor, [Change::Pause(None), Change::Configure(Named(paused()))]);
    }
}

pub(super) fn work_queue(log: &mut Log<'_>) {
    settle_under(log, RetentionPolicy::WorkQueue);
}

pub(super) fn interest(log: &mut Log<'_>) {
    settle_under(log, RetentionPolicy::Interest);
}

/// Two cursors end messages in every way, in a stream that removes settled records.
fn settle_under(log: &mut Log<'_>, retention: RetentionPolicy) {
    log.set_limits(StreamLimits { retention, ..StreamLimits::default() });
    let workers = log.open("workers", leased(1, short_leases()));
    let viewers = log.open("viewers", Rules::default());
    log.produce(8);
    log.take(viewers, "ann", &[0, 1, 2, 3, 4]);
    log.change(viewers, [Change::Accept(vec![log.id(0), log.id(1), log.id(3)])]);

    log.change(workers, [Change::Skip(Ranges::of([(1, 2)]))]);
    log.take(workers, "bob", &[0, 2, 3, 4, 5]);
    log.change(workers, [settle(&[0], 1, LeaseVerdict::Accept), settle(&[2], 1, LeaseVerdict::Reject)]);
    log.now_ms += 100;
    log.change(workers, [settle(&[3, 4], 1, LeaseVerdict::Retire)]);
    log.change(workers, [settle(&[3], 1, LeaseVerdict::Accept)]);

    // A dead letter needs its record.
    let rules = Rules { dead_letter_topic: Some("dead".to_owned()), ..leased(1, short_leases()) };
    log.change(workers, [Change::Configure(Named(rules)), settle(&[5], 1, LeaseVerdict::Reject)]);

    log.change(viewers, [Change::RemoveConsumer("ann".to_owned())]);
    log.change(viewers, [Change::Seek(Start { offset: 7, ..BEGINNING })]);
    log.set_limits(StreamLimits { retention: RetentionPolicy::Interest, ..StreamLimits::default() });
    log.change(workers, [Change::Close]);
    log.change(viewers, [Change::Close]);
    log.produce(1);
}

/// The bounds are literals, because a changed limit changes the result of apply.
pub(super) fn cursor_count(log: &mut Log<'_>) {
    let cursor = log.open("workers", Rules::default());
    let names = [1_024, 1_025].map(|length| "n".repeat(length));
    log.commands(names.iter().map(|name| open(name, 1, Rules::default())));
    log.change(cursor, names.map(Change::AddConsumer));
    log.commands((0..1_024).map(|number| open(&format!("c{number}"), 1, Rules::default())));
}

/// Large rules nearly fill a cursor. The first rejected take then shows how apply counts memory.
pub(super) fn cursor_memory(log: &mut Log<'_>) {
    let with_times = |count: usize| leased(2, Leases { ack_wait_ms: vec![1; count], ..short_leases() });
    log.produce(1_000);
    let cursor = log.open("first", with_times(825_000));
    let takes: Vec<Take> =
        (0..1_000_i64).map(|offset| Take { token: 100 + offset as u64, ..log.plan("ann", &[offset]) }).collect();
    log.change(cursor, takes.into_iter().map(Change::Take));

    // A full cursor still hands out due messages, and takes acknowledgements.
    log.now_ms += 1;
    log.take(cursor, "ann", &[0, 999]);
    log.change(cursor, [settle(&[0, 1, 2], 1, LeaseVerdict::Accept)]);

    log.open("second", with_times(825_000));
    log.commands((0..200).map(|number| open(&format!("c{number}"), 1, Rules::default())));
}

/// An upgraded log stores why a message has died, and after how many deliveries.
pub(super) fn causes(log: &mut Log<'_>) {
    log.commands([Command::Upgrade]);
    log.produce(3);
    let rules = Rules { dead_letter_topic: Some("dead".to_owned()), ..leased(2, short_leases()) };
    let cursor = log.open("workers", rules);
    log.take(cursor, "ann", &[0, 1, 2]);
    log.change(cursor, [settle(&[0], 1, LeaseVerdict::Reject)]);

    log.now_ms += 100;
    log.take(cursor, "ann", &[1, 2]);
    log.now_ms += 500;
    log.change(cursor, [settle(&[1], 2, LeaseVerdict::Retire)]);
    log.claim(cursor, "bob", &[2], Terms::default());
}

/// The take is longer than a run, and its ids change their time.
pub(super) fn group_ranges(log: &mut Log<'_>) {
    log.commands([Command::Upgrade, Command::Begin]);
    log.produce(100);
    log.now_ms += 3;
    log.produce(40);
    let cursor = log.open("workers", Rules::default());
    log.take(cursor, "bob", &[2]);
    let take = log.plan("ann", &Vec::from_iter(0..135));
    let token = take.token;
    log.change_ranged(cursor, [Change::Take(take.clone()), Change::Take(take)]);

    let ids = [0, 2, 3, 4, 4, 99, 100, 139].map(|offset| log.id(offset));
    log.change_ranged(cursor, [Change::Accept(ids.to_vec())]);
    log.change(cursor, [Change::Accept(vec![log.id(6)])]);
    log.claim(cursor, "bob", &[50], Terms::default());
    log.change(cursor, [Change::GiveBack(Named(Unsent { token, from: 133 }))]);

    log.change(cursor, [Change::Seek(BEGINNING)]);
    log.change_ranged(cursor, [Change::Take(log.plan("cy", &[2, 3, 4, 5, 133, 134]))]);
    log.change(cursor, [Change::RemoveConsumer("ann".to_owned())]);
}

pub(super) fn lease_ranges(log: &mut Log<'_>) {
    log.commands([Command::Upgrade]);
    log.set_limits(StreamLimits { retention: RetentionPolicy::WorkQueue, ..StreamLimits::default() });
    log.produce(14);
    let cursor = log.open("workers", leased(1, short_leases()));
    let take = Take { skipped: Ranges::of([(3, 4)]), ..log.plan("ann", &[0, 1, 2, 4, 5, 6, 7, 8]) };
    log.change_ranged(cursor, [Change::Take(take)]);
    log.change_ranged(
        cursor,
        [settle(&[1, 0, 3, 1], 1, LeaseVerdict::Accept), Change::Take(log.plan("ann", &[9, 10]))],
    );
    log.change(cursor, [settle(&[5], 1, LeaseVerdict::Release { delay_ms: 0 })]);

    // A message that has died is accepted all the same.
    log.now_ms += 100;
    log.change(cursor, [settle(&[7], 1, LeaseVerdict::Retire)]);
    log.change_ranged(cursor, [settle(&[6, 7], 1, LeaseVerdict::Accept)]);

    let cumulative = Leases { is_cumulative: true, ..short_leases() };
    log.change(cursor, [Change::Configure(Named(leased(2, cumulative)))]);
    log.change_ranged(cursor, [Change::Take(log.plan("bob", &[5, 11, 12, 13]))]);
    log.change_ranged(cursor, [settle(&[11], 1, LeaseVerdict::Accept)]);
}

/// A release and a dismissal delay a record, but a recall and the last failure do not.
pub(super) fn share_backoff(log: &mut Log<'_>) {
    let backoff = Some(model::cursor::ackset::Backoff { first_ms: 20, max_ms: 30 });
    let share = Some(Box::new(ShareRules { backoff, ..ShareRules::default() }));
    log.commands([Command::Upgrade]);
    let cursor = log.open("group", Rules { share, ..leased(3, short_leases()) });
    log.produce(3);
    for elapsed_ms in [0, 19, 1, 29, 1] {
        log.now_ms += elapsed_ms;
        log.change_ranged(cursor, [Change::Take(log.plan("ann", &[0, 1]))]);
        log.change_ranged(cursor, [Change::Take(log.plan("bob", &[2]))]);
        let release = acknowledge("ann", 0, 0, LeaseVerdict::Release { delay_ms: 0 });
        log.change(cursor, [release, Change::Dismiss("ann".to_owned()), Change::Recall]);
    }
}

/// A share group ends deliveries in every way, beside the consumer of a work queue.
pub(super) fn share_groups(log: &mut Log<'_>) {
    use LeaseVerdict::{Accept, Reject, Renew};

    let rules = |group_index| Rules {
        dead_letter_topic: Some("dead".to_owned()),
        share: Some(Box::new(ShareRules { group_index, can_renew: true, ..ShareRules::default() })),
        ..leased(2, short_leases())
    };
    let release = LeaseVerdict::Release { delay_ms: 0 };
    log.commands([Command::Upgrade, Command::Begin]);
    log.set_limits(StreamLimits { retention: RetentionPolicy::WorkQueue, ..StreamLimits::default() });
    log.open("workers", leased(1, short_leases()));
    let cursor = log.open("group", rules(7));
    log.produce(140);

    log.change_ranged(cursor, [Change::Take(log.plan("ann", &Vec::from_iter(0..135)))]);
    for _repeated in 0..2 {
        log.change(
            cursor,
            [(0, 1, Accept), (2, 2, Reject), (3, 5, release)]
                .map(|(first, last, verdict)| acknowledge("ann", first, last, verdict)),
        );
    }
    log.now_ms += 50;
    log.change(cursor, [acknowledge("bob", 6, 6, Accept), acknowledge("ann", 6, 7, Renew)]);
    log.now_ms += 50;
    log.change(cursor, [acknowledge("ann", 6, 8, Accept), acknowledge("ann", 7, 7, Accept)]);

    let token = log.index;
    log.change_ranged(cursor, [Change::Take(log.plan("bob", &[3, 4, 8, 9, 10, 135, 136]))]);
    log.change(cursor, [Change::GiveBack(Named(Unsent { token, from: 136 })), acknowledge("bob", 4, 4, release)]);
    log.commands([Command::Trim { before: 4 }]);
    log.change(cursor, [acknowledge("bob", 0, 3, Reject), Change::Dismiss("bob".to_owned())]);
    log.change_leader();
    log.change(cursor, [Change::Recall, Change::Recall]);

    let replace = |offset, rules| Change::Replace(Named(Replacement { start: Start { offset, ..BEGINNING }, rules }));
    log.change(cursor, [replace(9, rules(7)), Change::Configure(Named(rules(8)))]);
    log.change(cursor, [replace(20, rules(8)), replace(20, rules(8))]);
}

/// Retention deletes rejected, released, acquired and unread records of a share group without a dead-letter topic.
pub(super) fn share_group_retention(log: &mut Log<'_>) {
    let release = LeaseVerdict::Release { delay_ms: 0 };
    log.commands([Command::Upgrade]);
    let cursor = log.open("group", Rules { share: Some(Box::default()), ..leased(2, short_leases()) });
    log.produce(8);
    log.change_ranged(cursor, [Change::Take(log.plan("ann", &[0, 1, 2, 3, 4, 5]))]);
    log.change(cursor, [acknowledge("ann", 0, 0, LeaseVerdict::Reject), acknowledge("ann", 1, 4, release)]);
    log.change_ranged(cursor, [Change::Take(log.plan("ann", &[1, 2]))]);
    log.change(cursor, [acknowledge("ann", 1, 1, release)]);

    log.apply(Payload::log_start(log.now_ms, 7));
    log.change(cursor, [acknowledge("ann", 2, 2, release), acknowledge("ann", 5, 5, LeaseVerdict::Reject)]);
    log.change(cursor, [settle(&[3], 1, LeaseVerdict::Retire)]);
    log.change_ranged(cursor, [Change::Take(Take { skipped: Ranges::of([(4, 5)]), ..log.plan("bob", &[7]) })]);
}

/// A pending message keeps its deadline when `ack_wait` is lowered. Only later deliveries use the new value.
pub(super) fn lowered_ack_wait(log: &mut Log<'_>) {
    let rules = |ms| leased(5, Leases { ack_wait_ms: vec![ms], ..short_leases() });
    log.commands([Command::Upgrade]);
    log.set_limits(StreamLimits::default());
    log.produce(2);
    let cursor = log.open("workers", rules(30_000));
    log.change_ranged(cursor, [Change::Take(log.plan("ann", &[0]))]);
    log.change(cursor, [Change::Configure(Named(rules(100)))]);

    for elapsed_ms in [100, 100, 29_800] {
        log.now_ms += elapsed_ms;
        log.change_ranged(cursor, [Change::Take(log.plan("bob", &[0, 1]))]);
    }
}

/// With `adjusts_pending`, a new `ack_wait` moves the deadlines of running leases. A message that is due stays due.
pub(super) fn adjusted_ack_wait(log: &mut Log<'_>) {
    let configure = |ack_wait_ms| {
        Change::Configure(Named(leased(5, Leases { ack_wait_ms, adjusts_pending: true, ..short_leases() })))
    };
    log.commands([Command::Upgrade]);
    log.set_limits(StreamLimits::default());
    log.produce(3);
    let cursor = log.open("workers", leased(5, short_leases()));
    log.change_ranged(cursor, [Change::Take(log.plan("ann", &[0, 1]))]);
    log.now_ms += 100;
    log.change_ranged(cursor, [Change::Take(log.plan("bob", &[0, 2]))]);

    for ack_wait_ms in [vec![30_000], vec![30_000], vec![50, 200]] {
        log.change(cursor, [configure(ack_wait_ms)]);
    }
    for elapsed_ms in [49, 1, 150] {
        log.now_ms += elapsed_ms;
        log.change_ranged(cursor, [Change::Take(log.plan("cy", &[0, 1, 2]))]);
    }
}
