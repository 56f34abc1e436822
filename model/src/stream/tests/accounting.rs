//! The ledger: the counts of every kind of cursor add up, and only wanted messages that retention deletes are lost.

use proptest::prelude::{any, proptest};

use super::leases::leased;
use super::share::{RELEASE, replace, shared};
use super::*;
use crate::record::keyed_batch;

const SUBJECTS: [&str; 3] = ["order.1", "click", "refund.1"];

pub(super) fn counted(limits: StreamLimits) -> Log {
    let mut log = Log::with(limits);
    log.run(Command::Upgrade).unwrap();
    log.run(Command::Ledger(LedgerCommand::Start)).unwrap();
    log
}

fn filtered(pattern: &str) -> Rules {
    let mut rules = leased(Some(2));
    rules.leases.as_mut().unwrap().subjects = vec![pattern.to_owned()];
    rules
}

fn publish(log: &mut Log, subjects: &[&str]) {
    let batch = keyed_batch(subjects, log.now);
    log.append_batch(batch, MessageMeta::default());
}

pub(super) fn counts(log: &Log, which: CursorRef) -> MessageCounts {
    let counts = MessageCounts::of(log.machine.stream(), which, log.machine.extent()).unwrap();
    assert!(counts.adds_up(), "{which:?}: {counts:?}");
    counts
}

fn account(log: &Log, which: CursorRef) -> Account {
    log.machine.stream().ledger.account(which).unwrap()
}

fn acknowledge(offset: i64, verdict: LeaseVerdict) -> Change {
    let ranges = vec![Acknowledgement { first: offset, last: offset, verdict }];
    Change::Acknowledge(Acknowledge { consumer: "ann".to_owned(), ranges })
}

#[test]
fn a_filtered_cursor_loses_only_matching_messages_even_if_it_never_moves() {
    let mut log = counted(StreamLimits { messages: Some(2), ..StreamLimits::default() });
    let cursors = ["order.*", "refund.>"].map(|pattern| log.open(pattern, filtered(pattern)).unwrap());
    for _ in 0..100 {
        publish(&mut log, &["order.1", "click", "click"]);
    }
    assert_eq!(cursors.map(|which| log.view(which).progress.lost), [100, 0]);
    assert_eq!(cursors.map(|which| counts(&log, which).received), [100, 0]);
    log.assert_restores();
}

#[test]
fn an_append_to_a_full_stream_writes_no_account_of_an_idle_cursor() {
    let mut log = counted(StreamLimits { messages: Some(2), ..StreamLimits::default() });
    let abandoned = log.open("abandoned", Rules::default()).unwrap();
    let other = log.open("other", filtered("refund.>")).unwrap();
    publish(&mut log, &["click"; 3]);

    let is_account = |row: &Row| matches!(row.key, Key::Ledger(LedgerKey::Account(_)));
    let accounts = |log: &Log| Vec::from_iter(log.machine.stream().rows().filter(is_account));
    let before = accounts(&log);
    publish(&mut log, &["click"; 5]);
    assert_eq!(accounts(&log), before);
    assert_eq!([abandoned, other].map(|which| counts(&log, which).lost), [6, 0]);
    log.assert_restores();

    log.take(abandoned, "ann", 1).unwrap();
    publish(&mut log, &["click"; 2]);
    assert_eq!([counts(&log, abandoned).lost, account(&log, abandoned).recently_lost.at(log.now)], [7, 7]);
}

#[test]
fn the_leader_marks_older_messages_once_and_only_for_the_current_filter() {
    let mut log = counted(StreamLimits::default());
    publish(&mut log, &SUBJECTS);
    let cursor = log.open("c", filtered("click")).unwrap();
    log.change(cursor, Change::Configure(Named(filtered("order.*")))).unwrap();
    for (version, offset) in [(0, 1), (1, 0), (1, 0)] {
        let offsets = Ranges::of([(offset, offset + 1)]);
        log.run(Command::Ledger(LedgerCommand::Mark { cursor, version, offsets })).unwrap();
    }
    log.run(Command::Trim { before: 3 }).unwrap();
    assert_eq!(counts(&log, cursor).lost, 1);
}

#[test]
fn purged_and_deleted_messages_are_not_lost() {
    let mut log = counted(StreamLimits::default());
    let cursor = log.open("c", Rules::default()).unwrap();
    log.append(10);
    log.run(Command::Remove(vec![log.position(6)])).unwrap();
    for before in [4, 11] {
        log.run(Command::Ledger(LedgerCommand::Purge { before: Some(before) })).unwrap();
    }
    log.run(Command::Trim { before: 4 }).unwrap();
    assert_eq!((counts(&log, cursor).removed, log.view(cursor).progress.lost), (5, 0));

    log.run(Command::Trim { before: 10 }).unwrap();
    let recent = account(&log, cursor).recently_lost;
    assert_eq!([recent.at(log.now), recent.at(log.now + limits::LOSS_WARNING_MS)], [5, 0]);
}

#[test]
fn a_deleted_job_is_lost_unless_its_worker_finishes_it() {
    let mut log = counted(StreamLimits::default());
    let cursor = log.open("workers", shared(1, 5)).unwrap();
    log.append(4);
    log.take(cursor, "ann", 4).unwrap();
    log.change(cursor, acknowledge(0, RELEASE)).unwrap();
    log.run(Command::Trim { before: 3 }).unwrap();

    let retire = Receipt { offset: 0, deliveries: 1, verdict: LeaseVerdict::Retire };
    log.change(cursor, Change::Settle(vec![retire])).unwrap();
    for (offset, verdict) in [(1, LeaseVerdict::Accept), (2, LeaseVerdict::Reject), (3, LeaseVerdict::Reject)] {
        log.change(cursor, acknowledge(offset, verdict)).unwrap();
    }
    let MessageCounts { acknowledged, dead, lost, .. } = counts(&log, cursor);
    assert_eq!([acknowledged, dead, lost, account(&log, cursor).recently_dead.at(log.now)], [1, 1, 2, 1]);

    log.change(cursor, Change::Revive(9)).unwrap();
    assert_eq!(account(&log, cursor).recently_dead.at(log.now), 0);
    log.change(cursor, replace(4, shared(1, 5))).unwrap();
    assert_eq!((account(&log, cursor).recently_lost.at(log.now), counts(&log, cursor).lost), (0, 2));
}

fn random_change(log: &mut Log, which: CursorRef, kind: u8, offset: i64, choice: usize) -> Change {
    let verdict = [LeaseVerdict::Accept, LeaseVerdict::Reject, RELEASE, LeaseVerdict::Retire][choice % 4];
    let cursor = log.machine.stream().cursor_at(which).unwrap();
    let pending = cursor.owners(None, Id::ZERO).nth(choice % 3);
    let deliveries = pending.map_or(0, |(_, owner)| owner.deliveries);
    let held = pending.map_or(log.position(offset), |(id, owner)| Position { offset: owner.offset, id });
    let skipped = Ranges::of([(offset, offset + 1)]);
    let consumer = "ann".to_owned();
    log.tokens += 1;
    match kind {
        0 => Change::Accept(vec![held.id]),
        1 | 2 => Change::Settle(vec![Receipt { offset: held.offset, deliveries, verdict }]),
        3 | 4 => acknowledge(held.offset, verdict),
        5 => {
            let terms = Terms { force: choice < 60, ..Terms::default() };
            Change::Claim(Claim { consumer, token: log.tokens, messages: vec![held], terms })
        }
        6 => Change::Take(Take { consumer, token: log.tokens, skipped, messages: vec![held] }),
        7 => Change::Skip(skipped),
        8 => Change::Seek(Start { offset: offset + 2, after: Id::ZERO, read: None }),
        9 => Change::Revive(2),
        10 => Change::GiveBack(Named(Unsent { token: pending.map_or(0, |(_, owner)| owner.token), from: 0 })),
        11 => Change::RemoveConsumer(consumer),
        12 => Change::Dismiss(consumer),
        13 => Change::Recall,
        14 => replace(offset, shared(1, 2)),
        15 => Change::Configure(Named(if choice < 128 { filtered("click") } else { leased(Some(1)) })),
        16 => Change::Letters(ackset::Command::Resolve { offset, targets: Vec::new() }),
        _ => log.planned(which, "ann", 3),
    }
}

fn random_step(log: &mut Log, cursor: CursorRef, kind: u8, choice: usize) {
    let next = log.machine.next_offset();
    let offset = (next - 1 - choice as i64 % 11).max(0);
    let ranges = Ranges::of([(offset, next.min(offset + 2))]);
    let policy = [DeletePolicy::KeepPending, DeletePolicy::DropPending, DeletePolicy::OnlyAcknowledged][choice % 3];
    let command = match kind {
        0..23 => Command::Change(cursor, random_change(log, cursor, kind, offset, choice)),
        23 => Command::Trim { before: offset },
        24 => Command::Evict(ranges),
        25 => Command::Remove(vec![log.position(offset)]),
        26 => Command::TrimStep(TrimStep { ranges, policy, keep: choice as u64 % 2, end: next }),
        27 => Command::Ledger(LedgerCommand::Purge { before: Some(offset) }),
        28 => Command::Ledger(LedgerCommand::Mark { cursor, version: choice as u64 % 2, offsets: ranges }),
        29 => return log.append(2),
        30..33 => return publish(log, &SUBJECTS),
        _ => return publish(log, &[SUBJECTS[choice % 3]]),
    };
    let _may_be_rejected = log.run(command);
}

fn run_steps(variant: usize, steps: &[(usize, u8, u8)]) {
    let retention = [RetentionPolicy::Limits, RetentionPolicy::WorkQueue, RetentionPolicy::Interest][variant % 3];
    let mut log = Log::with(StreamLimits { messages: Some(12), retention, ..StreamLimits::default() });
    log.is_ranged = variant < 3;
    log.run(Command::Upgrade).unwrap();
    let redis = Rules { delivery_limit: Some(1), dead_letter_topic: Some("dead".to_owned()), ..Rules::default() };
    let all = [("redis", redis), ("a", filtered("order.*")), ("b", filtered("refund.>")), ("share", shared(1, 2))];
    let cursors = all.map(|(name, rules)| log.open(name, rules).unwrap());
    publish(&mut log, &SUBJECTS);

    for (index, &(cursor, kind, choice)) in steps.iter().enumerate() {
        log.now += 20;
        random_step(&mut log, cursors[cursor], kind, choice.into());
        // The ledger starts on cursors that are in use, as after an upgrade.
        if index == 10 {
            log.run(Command::Ledger(LedgerCommand::Start)).unwrap();
        }
        if index >= 10 {
            for which in cursors {
                counts(&log, which);
            }
        }
    }

    let checkpoint = log.machine.clone().checkpoint(log.now, &mut Out::default());
    for rows in [Vec::from_iter(log.rows.values().cloned()), checkpoint.rows] {
        assert_eq!(PartitionMachine::restore(rows.into_iter()).stream().ledger, log.machine.stream().ledger);
    }
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn the_counts_of_every_kind_of_cursor_add_up(
        variant in 0..6_usize,
        steps in proptest::collection::vec((0..4_usize, 0..37_u8, any::<u8>()), 0..120),
    ) {
        run_steps(variant, &steps);
    }
}
