//! The offset gap with which a topic, a queue or a stream continues after a recovery.

use super::accounting::{counted, counts};
use super::leases::leased;
use super::*;
use crate::mirror::MirrorChange;
use crate::record::{BatchFacts, BatchKind, CONTROL_BIT, thinned_batch};

const GAP: i64 = 100_000;

/// Applies a gap, and returns the base offsets of the batches that a reader finds in it.
fn skip(log: &mut Log) -> Vec<i64> {
    let facts = BatchFacts { attributes: CONTROL_BIT, last_offset_delta: GAP as i32 - 1, ..sample_facts(1, 0) };
    let payload = Payload::offset_gap(thinned_batch(&facts, 0, 0, 0));
    let from = log.machine.next_offset();
    assert_eq!(log.apply(|machine, at, out| machine.apply(at, &payload, out)), partition::Reply::None);
    log.assert_restores();

    let mut walk = log.machine.walk(log.machine.applied().0, 1, from, &payload);
    let batches = Vec::from_iter(walk.by_ref());
    assert!(batches.iter().all(|batch| batch.kind == BatchKind::Marker));
    assert_eq!(walk.next_offset(), log.machine.next_offset(), "a reader must reach the end");
    batches.iter().map(|batch| batch.base_offset).collect()
}

#[test]
fn a_receipt_for_a_lost_message_settles_no_new_one() {
    for kept in [0, 2] {
        let mut log = Log::stream();
        let workers = log.open("workers", leased(None)).unwrap();
        (0..kept).for_each(|_| log.append(1));
        assert_eq!(skip(&mut log), [kept]);
        log.append(1);

        let view = log.machine.stream().view(log.machine.extent());
        let count = kept as u64 + 1;
        assert_eq!((view.next, view.length, view.added), (kept + GAP + 1, count, count));
        assert_eq!(log.take(workers, "new", 9), Ok(count));

        let late = Receipt { offset: kept, deliveries: 1, verdict: LeaseVerdict::Accept };
        log.change(workers, Change::Settle(vec![late])).unwrap();
        assert_eq!(log.view(workers).pending, count);
        log.assert_restores();
    }
}

#[test]
fn a_topic_keeps_its_recovered_end_readable_when_its_records_expire() {
    let mut log = Log::default();
    log.append(3);
    skip(&mut log);
    log.apply(|machine, at, out| machine.apply(at, &Payload::log_start(0, 3), out));

    assert_eq!(log.machine.extent(), Extent { start: 3, next: 3 + GAP });
    assert!(log.machine.place(3).is_some() && log.machine.has_transactions());
    assert_eq!(log.add(WantedId::Next), Ok(id(0, 4 + GAP as u64)));
}

#[test]
fn a_named_cursor_neither_receives_nor_loses_the_gap() {
    for kept in [0, 2] {
        let mut log = counted(StreamLimits::default());
        let workers = log.open("workers", leased(None)).unwrap();
        (0..kept).for_each(|_| log.append(1));
        skip(&mut log);
        log.append(1);

        let after = counts(&log, workers);
        assert_eq!((after.received, after.waiting, after.removed, after.lost), (kept + 1, kept + 1, 0, 0));
    }
}

fn run_in_queue(log: &mut Log, command: CursorCommand) {
    let payload = Payload::command(Tag::CursorBatch, 0, Bytes::new());
    log.apply(|machine, at, out| machine.apply_decoded(at, &payload, Some(cursor::Batch(vec![command])), out));
}

#[test]
fn a_queue_has_no_message_in_the_gap_even_after_a_seek() {
    let open = || CursorCommand::Open { cursor: 0, config: ackset::Config::default() };
    for is_declared_later in [false, true] {
        let mut log = Log::default();
        if !is_declared_later {
            run_in_queue(&mut log, open());
        }
        log.append(2);
        skip(&mut log);
        log.append(1);
        if is_declared_later {
            run_in_queue(&mut log, open());
        }
        assert_eq!(log.machine.needed_in(0, GAP + 3), 3);

        for (to, ready) in [(GAP + 3, 0), (GAP / 2, 1), (0, 3)] {
            run_in_queue(&mut log, CursorCommand::Run { cursor: 0, command: ackset::Command::Seek { to } });
            assert_eq!(log.machine.needed_in(0, GAP + 3), ready, "after a seek to {to}");
        }
        log.assert_restores();
    }
}

#[test]
fn a_checkpoint_lists_a_gap_that_the_log_start_has_passed() {
    let mut log = Log::stream();
    skip(&mut log);

    let checkpoint = log.machine.checkpoint(log.now, &mut Out::default());
    let copy = PartitionMachine::from_checkpoint(checkpoint, u64::MAX).unwrap();
    assert_eq!(copy.log_start(), GAP);
    assert_eq!(copy.gaps.ranges(), [(0, GAP)]);
}

#[test]
fn a_mirror_keeps_the_offsets_of_its_source() {
    let mut log = Log::default();
    log.run(Command::Mirror(1, Named(MirrorChange::Begin))).unwrap();
    assert!(skip(&mut log).is_empty());
    assert_eq!(log.machine.next_offset(), 0);
}
