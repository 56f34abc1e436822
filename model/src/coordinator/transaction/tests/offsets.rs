//! Offsets in a transaction, at the shard of their group, which need not know the transactional id.

use super::*;
use crate::coordinator::{Bounds, Classic, Kind, Member, Phase, Retention};
use crate::limits::ENDED_PRODUCERS_PER_SHARD;

impl Shard {
    pub(super) fn send(&mut self, producer: ProducerEpoch, number: u64, commit: Commit) -> Result<(), TransactionCode> {
        let pending = PendingCommit { producer, begin: Begin { number, shard: 0, digest: u128::MAX }, commit };
        let Reply::Pending(result) = self.run(TransactionCommand::CommitOffsets(pending)) else {
            panic!("another reply")
        };
        result
    }

    fn mark(&mut self, producer_id: i64, number: u64, outcome: Outcome) {
        self.run(TransactionCommand::Marker(marker(pair(producer_id, 0), number, outcome, 0)));
    }

    /// The committed offset of partition 0, and whether it is stable.
    pub(super) fn fetch(&self) -> (Option<i64>, bool) {
        let committed = self.machine.group(GROUP).and_then(|group| group.offsets.get(&topic_partition(0)));
        (committed.map(|offset| offset.offset), !self.machine.unstable_offsets(GROUP).contains(&topic_partition(0)))
    }

    /// Transaction 5 of producer 1 has the pending offset 10.
    fn pending() -> Self {
        let mut shard = Self::default();
        shard.send(pair(1, 0), 5, outside(0, 10)).unwrap();
        shard
    }
}

#[test]
fn only_the_marker_of_its_transaction_settles_a_pending_offset() {
    for (outcome, committed) in [(Committed, Some(10)), (Abort, None)] {
        let mut shard = Shard::pending();
        shard.mark(1, 4, Committed);
        shard.mark(2, 5, Committed);
        assert_eq!(shard.fetch(), (None, false));
        assert_eq!(shard.machine.open_offsets().count(), 1);
        shard.mark(1, 5, outcome);
        shard.mark(1, 5, Committed);
        assert_eq!(shard.fetch(), (committed, true));
        assert_eq!(shard.machine.open_offsets().count(), 0);
    }
}

#[test]
fn offsets_that_come_after_their_marker_open_nothing() {
    let mut shard = Shard::default();
    shard.mark(1, 5, Abort);
    assert_eq!(shard.send(pair(1, 0), 5, outside(0, 10)), Err(InvalidTxnState));
    shard.run(TransactionCommand::Marker(marker(pair(1, 0), 6, Abort, 1)));
    assert_eq!(shard.send(pair(1, 0), 6, outside(0, 10)), Err(TransactionCode::InvalidProducerEpoch));
    assert_eq!(shard.fetch(), (None, true));
}

#[test]
fn the_offsets_of_a_stale_row_never_join_the_next_transaction() {
    let mut shard = Shard::pending();
    shard.send(pair(1, 0), 6, outside(1, 20)).unwrap();
    assert_eq!(shard.send(pair(1, 0), 5, outside(0, 10)), Err(InvalidTxnState));
    shard.mark(1, 6, Committed);
    assert_eq!(shard.fetch(), (None, true));
}

#[test]
fn the_oldest_ended_producer_is_forgotten() {
    let mut shard = Shard::default();
    for index in 0..=ENDED_PRODUCERS_PER_SHARD {
        let producer = pair(-i64::try_from(index).unwrap(), 0);
        shard.machine.end_pending(At { index: index as u64, term: 1, leader_ts: 0 }, marker(producer, 5, Abort, 0));
    }
    let at = At { index: u64::MAX, term: 1, leader_ts: 0 };
    let begin = Begin { number: 5, shard: 0, digest: 0 };
    let mut send =
        |id| shard.machine.commit_pending(at, PendingCommit { producer: pair(id, 0), begin, commit: outside(0, 1) });
    assert_eq!([send(0), send(-1)], [Ok(()), Err(InvalidTxnState)]);
}

#[test]
fn the_later_write_wins_whichever_marker_comes_last() {
    let mut shard = Shard::pending();
    shard.apply(Command::Commit(outside(0, 7)));
    shard.mark(1, 5, Committed);
    assert_eq!(shard.fetch(), (Some(7), true));

    for order in [[1, 2], [2, 1]] {
        let mut shard = Shard::pending();
        shard.send(pair(2, 0), 5, outside(0, 8)).unwrap();
        for producer_id in order {
            shard.mark(producer_id, 5, Committed);
        }
        assert_eq!(shard.fetch(), (Some(8), true));
    }
}

#[test]
fn a_member_is_checked_if_it_is_named_also_during_a_rebalance() {
    let mut shard = Shard::pending();
    let members = [("m".to_owned(), Member { instance: Some("i".to_owned()), ..Member::default() })].into();
    let classic = Classic { phase: Phase::Completing, generation: 3, members, ..Classic::default() };
    shard.machine.groups.get_mut(GROUP).unwrap().kind = Kind::Classic(classic);

    for (member, instance, generation, expected) in [
        ("", None, -1, Ok(())),
        ("m", Some("i"), 3, Ok(())),
        ("m", None, 2, Err(Code::IllegalGeneration)),
        ("other", None, 3, Err(Code::UnknownMemberId)),
        ("other", Some("i"), 3, Err(Code::FencedInstanceId)),
    ] {
        let instance = instance.map(str::to_owned);
        let who = Who { group: GROUP.to_owned(), member: member.to_owned(), instance, generation };
        assert_eq!(
            shard.send(pair(1, 0), 5, Commit { who, ..outside(0, 11) }),
            expected.map_err(TransactionCode::Group)
        );
    }
}

#[test]
fn a_pending_offset_keeps_its_group_and_the_committed_offset_from_expiring() {
    for committed in [None, Some(3)] {
        let mut shard = Shard::default();
        if let Some(offset) = committed {
            shard.apply(Command::Commit(outside(0, offset)));
        }
        shard.send(pair(1, 0), 5, outside(0, 10)).unwrap();
        shard.now_ms = 1_000;
        assert!(!shard.machine.has_expired(1_000, 1));
        shard.apply(Command::ExpireOffsets(Retention { ms: 1, offsets_max: 10 }));
        assert!(shard.machine.group(GROUP).is_some());
        assert_eq!(shard.fetch(), (committed, false));
        shard.mark(1, 5, Abort);
        assert!(shard.machine.has_expired(1_000, 1));
    }
}

#[test]
fn a_deletion_drops_pending_offsets() {
    for deletion in [
        Command::DeleteGroup(GROUP.to_owned()),
        Command::DeleteOffsets {
            group: GROUP.to_owned(),
            topic_partitions: vec![(topic_partition(0), "t".to_owned())],
        },
        Command::ForgetTopics(Shard::pending().machine.topics().into_iter().collect()),
    ] {
        let mut shard = Shard::pending();
        shard.apply(deletion);
        assert_eq!(shard.fetch(), (None, true));
        shard.mark(1, 5, Committed);
        assert_eq!(shard.fetch(), (None, true));
    }
}

#[test]
fn pending_offsets_reserve_their_room_and_a_full_shard_still_overwrites() {
    let mut shard = Shard::pending();
    shard.apply(Command::Bound(Bounds { groups: 1, offsets: 2 }));
    assert_eq!(shard.send(pair(1, 0), 5, outside(1, 10)), Err(Code::InvalidCommitOffsetSize.into()));
    shard.mark(1, 5, Committed);
    shard.send(pair(1, 0), 6, outside(0, 20)).unwrap();
    shard.mark(1, 6, Committed);
    assert_eq!(shard.fetch(), (Some(20), true));
}
