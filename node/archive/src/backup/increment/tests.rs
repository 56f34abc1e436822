//! Which frames a sink gets, for each way in which a cut can lie to what the sink holds.

use std::ops::RangeInclusive;

use model::NodeId;
use model::command::Payload;

use super::*;
use crate::backup::LeftOut;

const GROUP: GroupId = GroupId::FIRST_PARTITION;

/// An entry of a log of blank entries.
fn frame(index: u64, term: u64) -> Frame {
    let data = Payload::blank(0).parts().cloned().collect::<Vec<_>>().concat().into();
    Frame { is_snapshot: false, term, index, data }
}

fn frames(indexes: RangeInclusive<u64>) -> Bytes {
    let mut bytes = Vec::new();
    indexes.for_each(|index| frame(index, 1).write(&mut bytes));
    bytes.into()
}

fn held(index: u64) -> Held {
    Held { index, digest: (1..=index).fold(0, |before, index| frame(index, 1).chained_to(before).unwrap()) }
}

/// Without a majority if the cut goes beyond `applied`.
fn source(cut: RangeInclusive<u64>, applied: u64) -> Source {
    let indexes = Indexes::from(&cut);
    Source {
        group: GROUP,
        name: "t-0".to_owned(),
        replica: Replica { node: NodeId(1), indexes, is_stand_in: false },
        needed: indexes,
        bytes: 0,
        is_whole: applied == indexes.last,
        applied,
        digest: Some(held(applied).digest),
        had: None,
    }
}

fn ahead_of(had: Held, mut source: Source) -> Source {
    assert_eq!(source.build_on(had), Relation::Ahead);
    source
}

#[test]
fn only_a_cut_that_has_the_entry_after_the_sinks_end_is_joined() {
    for (first, next, replaces) in [(0, 6, false), (5, 6, false), (6, 6, true), (7, 7, true), (9, 9, true)] {
        let source = ahead_of(held(5), source(first..=9, 9));
        let mut transfer = Transfer::new(&source, source.replica);
        assert_eq!(transfer.next_index(), Some(next));

        let piece = transfer.check(frames(next..=9)).unwrap();
        assert_eq!((piece.replaces, piece.is_lasting), (replaces, true), "from {first}");
        assert_eq!((transfer.next_index(), transfer.held), (None, Some(held(9))));
    }
}

#[test]
fn a_log_that_is_shorter_or_has_another_past_has_diverged() {
    let other = Held { digest: 7, ..held(5) };
    assert_eq!(source(0..=5, 5).build_on(held(5)), Relation::Same);
    assert_eq!(source(0..=4, 4).build_on(held(5)), Relation::Diverged);
    assert_eq!(source(0..=5, 5).build_on(other), Relation::Diverged);
    assert_eq!(source(0..=7, 4).build_on(held(5)), Relation::Behind, "a survivor may lag");
    assert_eq!(ahead_of(other, source(5..=5, 5)).had, None, "a state is replaced");

    // The entry at the sink's end is the same in both logs, and an earlier one is not.
    let forked = Held { index: 2, digest: frame(2, 1).chained_to(frame(1, 0).chained_to(0).unwrap()).unwrap() };
    let source = ahead_of(forked, source(0..=9, 9));
    assert!(matches!(Transfer::new(&source, source.replica).check(frames(3..=9)), Err(BadPiece::Diverged)));
}

#[test]
fn nothing_is_built_on_unapplied_entries_a_stand_in_for_them_or_a_replica_that_catches_up() {
    let survivor = ahead_of(held(5), source(0..=9, 7));
    let catching_up = Source { digest: None, ..source(6..=9, 7) };
    for (source, is_stand_in, lasts) in
        [(&survivor, false, true), (&survivor, true, false), (&catching_up, false, false)]
    {
        let mut transfer = Transfer::new(source, Replica { is_stand_in, ..source.replica });
        let pieces = [6..=7, 8..=9].map(|indexes| transfer.check(frames(indexes)).unwrap().is_lasting);
        assert_eq!((pieces, transfer.held), ([lasts, false], lasts.then(|| held(7))));
    }
}

#[test]
fn a_group_without_a_replica_stays_and_a_deleted_one_ends() {
    let [away, deleted] = [1, 2].map(|number| GroupId(GROUP.0 + number));
    let part = LeftOut { name: "t-1".to_owned(), reason: String::new(), has_older_copy: false };
    let mut plan = Plan { sources: vec![source(0..=5, 5)], left_out: [(away, part)].into(), ..Plan::default() };
    let had = BTreeMap::from([GROUP, away, deleted, GroupId::CONTROLLER].map(|group| (group, held(5))));

    let groups = plan.build_on::<io::Error>(&had).unwrap();
    assert_eq!(groups.into_keys().collect::<Vec<_>>(), [GROUP, away]);
    assert!(plan.sources.is_empty());

    plan.sources.push(Source { group: GroupId::CONTROLLER, ..source(6..=6, 4) });
    assert!(plan.build_on::<io::Error>(&had).is_err(), "the metadata is older than the sink's");
}
