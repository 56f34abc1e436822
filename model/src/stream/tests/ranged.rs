//! Commands by range, against those that name single messages.

use proptest::prelude::*;

use super::leases::leased;
use super::*;

const RECORDS: i64 = 24;

#[derive(Clone, Debug)]
enum Step {
    Tick(i64),
    /// Names any records, as a stale plan may.
    Take(Vec<i64>),
    Accept(Vec<i64>),
    Settle(Vec<i64>, u64, LeaseVerdict),
    Claim(Vec<i64>, bool),
    /// Of the take or claim so many before the last one.
    GiveBack(u64, i64),
    Seek(i64),
    Trim(i64),
    RemoveConsumer,
    /// With leases, which may be cumulative, or without.
    Configure(Option<bool>),
}

fn step() -> impl Strategy<Value = Step> {
    let offsets = || {
        let stretch = (0..RECORDS, 1..10_usize, 1..3_usize);
        stretch.prop_map(|(from, count, step)| Vec::from_iter((from..RECORDS).step_by(step).take(count)))
    };
    let release = LeaseVerdict::Release { delay_ms: 0 };
    let verdict =
        proptest::sample::select(vec![LeaseVerdict::Reject, release, LeaseVerdict::Renew, LeaseVerdict::Retire]);
    prop_oneof![
        2 => (0..300_i64).prop_map(Step::Tick),
        8 => offsets().prop_map(Step::Take),
        2 => offsets().prop_map(Step::Accept),
        3 => offsets().prop_map(|offsets| Step::Settle(offsets, 1, LeaseVerdict::Accept)),
        3 => (offsets(), 1..3_u64, verdict).prop_map(|(offsets, count, verdict)| Step::Settle(offsets, count, verdict)),
        2 => (offsets(), any::<bool>()).prop_map(|(offsets, force)| Step::Claim(offsets, force)),
        1 => (0..3_u64, 0..RECORDS).prop_map(|(back, from)| Step::GiveBack(back, from)),
        2 => (0..RECORDS).prop_map(Step::Seek),
        1 => prop_oneof![(0..8_i64).prop_map(Step::Trim), Just(Step::RemoveConsumer)],
        1 => any::<Option<bool>>().prop_map(Step::Configure),
    ]
}

/// The messages at `records`, which are known even after their removal.
fn command(log: &mut Log, which: CursorRef, records: &[Position], step: Step) -> Command {
    let at = |offsets: Vec<i64>| Vec::from_iter(offsets.into_iter().map(|offset| records[offset as usize]));
    log.tokens += u64::from(matches!(step, Step::Take(_) | Step::Claim(..)));
    let token = log.tokens;
    let consumer = (token % 2).to_string();
    let change = match step {
        Step::Tick(ms) => {
            log.now += ms;
            Change::Revive(1)
        }
        Step::Take(offsets) => {
            Change::Take(Take { consumer, token, skipped: Ranges::default(), messages: at(offsets) })
        }
        Step::Accept(offsets) => Change::Accept(at(offsets).iter().map(|message| message.id).collect()),
        Step::Settle(offsets, deliveries, verdict) => {
            Change::Settle(offsets.into_iter().map(|offset| Receipt { offset, deliveries, verdict }).collect())
        }
        Step::Claim(offsets, force) => {
            Change::Claim(Claim { consumer, token, messages: at(offsets), terms: Terms { force, ..Terms::default() } })
        }
        Step::GiveBack(back, from) => Change::GiveBack(Named(Unsent { token: token.saturating_sub(back), from })),
        Step::Seek(offset) => Change::Seek(Start { offset, after: Id::ZERO, read: None }),
        Step::Trim(before) => return Command::Trim { before },
        Step::RemoveConsumer => Change::RemoveConsumer(consumer),
        Step::Configure(is_cumulative) => {
            let mut rules = leased(Some(2));
            let with = |(leases, is_cumulative): (Box<Leases>, bool)| Box::new(Leases { is_cumulative, ..*leases });
            rules.leases = rules.leases.zip(is_cumulative).map(with);
            Change::Configure(Named(rules))
        }
    };
    Command::Change(which, change)
}

/// All that the leader and clients can learn of the cursor and its stream.
fn observed(log: &Log, which: CursorRef, records: &[Position]) -> String {
    let stream = log.machine.stream();
    let extent = log.machine.extent();
    let cursor = stream.cursor_at(which).unwrap();
    let each = Vec::from_iter(records.iter().map(|&Position { offset, id }| {
        let next = [None, Some("0")].map(|consumer| cursor.owners(consumer, id).next());
        let marks = (cursor.is_owned(offset), cursor.is_unread(offset, extent), stream.has(offset, extent));
        (cursor.owner(id), cursor.leased(offset), cursor.lease(offset), next, marks)
    }));
    let due = (Vec::from_iter(cursor.due(log.now, extent)), cursor.due_between());
    format!("{:?}", (each, due, log.view(which), Vec::from_iter(cursor.consumers()), cursor.bytes(), cursor.credit()))
}

fn filled(retention: RetentionPolicy) -> (Log, CursorRef) {
    let mut log = Log::with(StreamLimits { retention, ..StreamLimits::default() });
    log.run(Command::Upgrade).unwrap();
    let which = log.open("workers", leased(Some(2))).unwrap();
    for _ in 0..RECORDS / 3 {
        log.append(3);
        log.now += 1;
    }
    (log, which)
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn commands_by_range_leave_what_single_ones_leave_and_their_rows_restore_it(
        retention in proptest::sample::select(
            vec![RetentionPolicy::Limits, RetentionPolicy::WorkQueue, RetentionPolicy::Interest],
        ),
        steps in proptest::collection::vec((step(), proptest::bool::weighted(0.8)), 1..30),
    ) {
        let (mut single, which) = filled(retention);
        let (mut mixed, _) = filled(retention);
        let records = Vec::from_iter((0..RECORDS).map(|offset| single.position(offset)));
        for (step, is_ranged) in steps {
            mixed.is_ranged = is_ranged;
            let [expected, reply] = [&mut single, &mut mixed].map(|log| {
                let command = command(log, which, &records, step.clone());
                log.run(command)
            });
            assert_eq!(reply, expected);
            assert_eq!(observed(&mixed, which, &records), observed(&single, which, &records));
        }
        mixed.assert_restores();
    }
}

#[test]
fn a_take_by_range_has_a_row_for_each_run_in_whatever_order_it_is_acknowledged() {
    const COUNT: i64 = 3 * limits::OWNED_RUN_MAX as i64;
    let is_owner = |row: &Row| matches!(row.key, Key::Cursor(_, Part::Owner(_)));
    let every_second = (0..COUNT).step_by(2).chain((1..COUNT).step_by(2));
    for order in [Vec::from_iter(0..COUNT), Vec::from_iter((0..COUNT).rev()), Vec::from_iter(every_second)] {
        let mut log = Log { is_ranged: true, ..Log::stream() };
        let which = log.open("workers", leased(None)).unwrap();
        log.append(COUNT as i32);
        assert_eq!(log.take(which, "a", COUNT as usize), Ok(COUNT as u64));

        for (done, offset) in order.into_iter().enumerate() {
            assert!(log.machine.stream().rows().filter(is_owner).count() <= 3);
            assert_eq!(log.change(which, Change::Accept(vec![log.position(offset).id])), Ok(1));
            if done % 100 == 0 {
                log.assert_restores();
            }
        }
        assert_eq!(log.machine.stream().rows().filter(is_owner).count(), 0);
    }
}

#[test]
fn only_pending_messages_give_credit_back() {
    for (is_cumulative, freed) in [(false, 2), (true, 4)] {
        let mut log = Log { is_ranged: true, ..Log::stream() };
        let leases = Leases { pending_max: 4, is_cumulative, ..Leases::default() };
        let which = log.open("workers", Rules { leases: Some(Box::new(leases)), ..Rules::default() }).unwrap();
        log.append(9);
        log.take(which, "a", 5).unwrap();
        log.change(which, Change::Accept(vec![log.position(2).id])).unwrap();

        let cursor = log.machine.stream().cursor_at(which).unwrap();
        assert_eq!((cursor.credit(), cursor.credit_after(&[1, 2, 3, 7])), (0, freed));
    }
}

#[test]
fn ranges_far_beyond_the_log_change_only_its_messages() {
    let (mut log, which) = filled(RetentionPolicy::WorkQueue);
    let range = |first| PositionRange { first, more: u8::MAX };
    let mut messages = vec![range(Position { offset: i64::MAX, id: Id::MAX }), range(log.position(0))];
    messages.resize(1_000, range(Position { offset: -300, id: Id::ZERO }));
    let take = RangedTake { consumer: "a".to_owned(), token: 9, skipped: Ranges::default(), messages };
    assert_eq!(take.clone().into_take().messages.len(), limits::CURSOR_SETTLE_MAX);
    assert_eq!(log.change(which, Change::TakeRanges(take)), Ok(RECORDS as u64));
    log.assert_restores();

    assert_eq!(log.change(which, Change::AcceptIds(vec![IdRange { first: Id::MAX, more: u64::MAX }])), Ok(0));
    log.change(which, Change::AcceptOffsets(Ranges::of([(1, i64::MAX)]))).unwrap();
    assert_eq!(log.view(which).pending, 1);
    log.assert_restores();
}

#[test]
fn rows_whose_runs_overlap_are_rejected() {
    let (mut log, which) = filled(RetentionPolicy::Limits);
    log.is_ranged = true;
    log.take(which, "a", 4).unwrap();
    let cursor = log.machine.stream().cursor_at(which).unwrap();
    let (within, owner) = cursor.leased(2).unwrap();

    for (id, offset, is_sound) in [(Id::MAX, 4, true), (Id::MAX, 2, false), (within, 4, false)] {
        let value = Value::Leased(Owner { offset, ..owner }, cursor.lease(2).unwrap());
        let mut restored = Restored::default();
        log.machine.stream().rows().for_each(|row| restored.put(row));
        restored.put(Row { key: Key::Cursor(which.number, Part::Owner(id)), value: Some(value) });
        assert_eq!(restored.finish().is_ok(), is_sound);
    }
}

#[test]
fn a_hundred_thousand_pending_messages_have_a_row_for_each_run() {
    let mut log = Log { is_ranged: true, ..Log::stream() };
    let which = log.open("workers", leased(None)).unwrap();
    for _ in 0..25 {
        log.append(4_096);
        assert_eq!(log.take(which, "a", 4_096), Ok(4_096));
    }
    assert!(log.machine.stream().rows().count() < 1_000);
    log.assert_restores();

    log.change(which, Change::AcceptOffsets(Ranges::of([(1, 102_399)]))).unwrap();
    assert_eq!(log.view(which).pending, 2);
    log.assert_restores();
}
