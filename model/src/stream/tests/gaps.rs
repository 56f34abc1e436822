//! The offset gap with which a topic, a queue or a stream continues after a recovery.

use super::leases::leased;
use super::*;
use crate::mirror::MirrorChange;
use crate::record::{BatchFacts, BatchKind, CONTROL_BIT, thinned_batch};

const GAP: i64 = 100_000;

fn marker(offsets: i64) -> Bytes {
    let facts = BatchFacts { attributes: CONTROL_BIT, last_offset_delta: offsets as i32 - 1, ..sample_facts(1, 0) };
    thinned_batch(&facts, 0, 0, 0)
}

/// Applies a gap, and returns the base offsets of the batches that a reader finds in it.
fn skip(log: &mut Log) -> Vec<i64> {
    let payload = Payload::offset_gap(vec![marker(GAP - 1), marker(1)]);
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
        assert_eq!(skip(&mut log), [kept, kept + GAP - 1]);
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
fn a_queue_has_no_message_in_the_gap() {
    let mut log = Log::default();
    let open = cursor::Batch(vec![CursorCommand::Open { cursor: 0, config: ackset::Config::default() }]);
    let payload = Payload::command(Tag::CursorBatch, 0, Bytes::new());
    log.apply(|machine, at, out| machine.apply_decoded(at, &payload, Some(open), out));
    log.append(2);
    skip(&mut log);
    log.append(1);

    assert_eq!(log.machine.needed_in(0, log.machine.next_offset()), 3);
}

#[test]
fn a_mirror_keeps_the_offsets_of_its_source() {
    let mut log = Log::default();
    log.run(Command::Mirror(1, Named(MirrorChange::Begin))).unwrap();
    assert!(skip(&mut log).is_empty());
    assert_eq!(log.machine.next_offset(), 0);
}
