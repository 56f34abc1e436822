//! A transaction that opens before its predecessor is complete.

use super::*;

fn overlap(shard: &mut Shard, producer: ProducerEpoch, participants: Participants) -> Answer {
    shard.change(TransactionChange::AddOverlapping { producer, participants })
}

fn decisions(shard: &Shard) -> Vec<(u64, Outcome)> {
    shard.known().markers().map(|marker| (marker.end.number, marker.end.outcome)).collect()
}

#[test]
fn at_most_two_transactions_are_unfinished() {
    for protocol in [TV1, TV2] {
        let mut shard = Shard::ongoing(0);
        let producer = shard.end(pair(1, 0), Committed, protocol).unwrap();
        assert_eq!(overlap(&mut shard, pair(1, 9), group()), Err(ProducerFenced));
        assert_eq!(overlap(&mut shard, producer, Participants::default()), Err(ConcurrentTransactions));
        overlap(&mut shard, producer, group()).unwrap();
        assert_eq!(shard.known().participants, group());
        assert!(shard.known().inherited.is_empty(), "the predecessor has no offsets");

        let producer = shard.end(producer, Abort, protocol).unwrap();
        assert_eq!(overlap(&mut shard, producer, group()), Err(ConcurrentTransactions));
        assert_eq!(decisions(&shard), [(2, Committed), (6, Abort)]);

        shard.run(TransactionCommand::Complete(vec![(ID.to_owned(), 2)]));
        overlap(&mut shard, producer, group()).unwrap();
        assert_eq!(decisions(&shard), [(6, Abort)]);
    }
}

#[test]
fn a_timeout_a_new_producer_and_a_restore_keep_the_decision_of_the_predecessor() {
    let aborts: [fn(&mut Shard); 3] = [
        |shard| assert!(shard.time_out().is_ok()),
        |shard| assert_eq!(shard.init(None), Err(ConcurrentTransactions)),
        |shard| assert_eq!(shard.machine.restore_transactions(), 1),
    ];
    for abort in aborts {
        let mut shard = Shard::ongoing(EPOCH_MAX);
        let producer = shard.end(pair(1, EPOCH_MAX), Committed, TV2).unwrap();
        overlap(&mut shard, producer, group()).unwrap();
        abort(&mut shard);

        let expected = [marker(pair(1, EPOCH_MAX), 2, Committed, i16::MAX), marker(producer, 4, Abort, 1)];
        assert_eq!(Vec::from_iter(shard.known().markers()), expected);
        shard.complete();
        assert!(decisions(&shard).is_empty());
    }
}

#[test]
fn an_inherited_participant_gets_one_more_marker_but_passes_no_verification() {
    let producer = pair(1, 0);
    let unused = partitions(0..2);
    let mut shard = Shard::ongoing(0);
    shard.add(producer, group()).unwrap();
    shard.end(producer, Committed, TV1).unwrap();
    overlap(&mut shard, producer, group()).unwrap();
    assert!(shard.known().covers(producer, &unused));
    assert!(!shard.known().covers(pair(1, 1), &unused));
    assert_eq!(shard.machine.verify_transaction(ID, producer, &unused), Err(InvalidTxnState));

    shard.run(TransactionCommand::Complete(vec![(ID.to_owned(), 2)]));
    shard.end(producer, Committed, TV1).unwrap();
    assert!(!shard.known().covers(producer, &unused));
    overlap(&mut shard, producer, group()).unwrap();
    assert_eq!(shard.known().inherited, group());
    assert!(shard.known().predecessor.as_ref().unwrap().inherited.includes(&unused));
}
