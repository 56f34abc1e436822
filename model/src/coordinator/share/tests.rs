//! Share groups: members, ids of other kinds, topics, deletion, bounds and creation indexes.

use std::collections::BTreeSet;

use super::*;
use crate::assign::TopicPartition;
use crate::coordinator::consumer::LEAVES;
use crate::coordinator::growth::tests::{beat, commit, counted, join, topic_partition, who};
use crate::coordinator::transaction::{PendingCommit, TransactionCommand};
use crate::coordinator::{Bounds, Command, Reply, Retention, Sync};
use crate::transaction::{Begin, ProducerEpoch};

const NOW: At = At { index: 1, term: 1, leader_ts: 1_000 };
const TOPIC: TopicId = TopicId([1; 16]);
const OK: Reply = Reply::Done(Ok(()));

/// A shard with the group `g`.
#[derive(Clone, Default)]
struct Shard(CoordinatorMachine);

impl Shard {
    fn apply(&mut self, command: Command) -> Reply {
        counted(&mut self.0, NOW, command)
    }

    /// A heartbeat of a member that subscribes to a topic of two partitions.
    fn beat(&mut self, member: &str, epoch: i32) -> Result<Beaten, Code> {
        let Command::Beat(beat) = beat(member, epoch) else { unreachable!() };
        let beat = Beat { who: who("g", member, epoch), topics: vec![(TOPIC, 2)], ..beat };
        let Reply::Beaten(beaten) = self.apply(Command::ShareBeat(beat)) else { panic!("another reply") };
        beaten
    }

    fn change_at(&mut self, at: At, group: &str, change: ShareChange) -> Result<ShareState, Code> {
        let command = Command::Share(Named(ShareCommand { group: group.to_owned(), change }));
        let Reply::Share(summary) = counted(&mut self.0, at, command) else { panic!("another reply") };
        summary.map(|summary| summary.state)
    }

    fn change(&mut self, change: ShareChange) -> Result<ShareState, Code> {
        self.change_at(NOW, "g", change)
    }

    fn record(&mut self, id: TopicId, partitions: i32) -> Result<Vec<ReadTopic>, Code> {
        self.change(ShareChange::RecordTopic(ReadTopic { id, partitions })).map(|state| state.topics)
    }

    fn group(&self) -> Option<&ShareGroup> {
        self.0.group("g")?.share()
    }

    fn delete(&mut self) -> Reply {
        self.apply(Command::DeleteGroup("g".to_owned()))
    }

    fn expire_all(&mut self) {
        let retention = Retention { ms: 0, offsets_max: 1 };
        self.0.apply(At { leader_ts: i64::MAX, ..NOW }, Command::ExpireOffsets(retention));
    }
}

fn assigned(epoch: i32, partitions: &[i32]) -> Result<Beaten, Code> {
    let topic_partitions: BTreeSet<TopicPartition> = partitions.iter().copied().map(topic_partition).collect();
    Ok(Beaten { epoch, assigned: Some(topic_partitions) })
}

#[test]
fn members_get_partitions_at_once_and_share_them_when_they_are_more() {
    let mut shard = Shard::default();
    assert_eq!(shard.beat("a", 1), Err(Code::UnknownMemberId));
    assert_eq!(shard.beat("a", JOINS), assigned(1, &[0, 1]));
    assert_eq!(shard.beat("b", JOINS), assigned(2, &[1]), "nothing is revoked first");
    assert_eq!(shard.beat("c", JOINS), assigned(3, &[0]));
    assert_eq!(shard.beat("a", 1), assigned(3, &[0]));
    assert_eq!(shard.beat("a", 1), assigned(3, &[0]), "the previous epoch passes");
    assert_eq!(shard.beat("a", 2), Err(Code::FencedMemberEpoch));

    assert_eq!(shard.apply(Command::Expire(who("g", "b", -1))), OK);
    assert_eq!(shard.beat("b", 2), Err(Code::UnknownMemberId));
    assert_eq!(shard.beat("c", 3), assigned(4, &[1]));
    let members = ["a", "c"].map(|id| (id.to_owned(), BTreeSet::from([TOPIC]))).to_vec();
    assert_eq!(shard.apply(Command::Refresh { group: "g".to_owned(), topics: vec![(TOPIC, 4)], members }), OK);
    let target = &shard.group().unwrap().membership.target;
    assert_eq!(
        [&target["a"], &target["c"]],
        [&BTreeSet::from([0, 2].map(topic_partition)), &BTreeSet::from([1, 3].map(topic_partition))]
    );
}

#[test]
fn members_with_random_ids_leave_nothing_behind() {
    let mut shard = Shard::default();
    shard.beat("stays", JOINS).unwrap();
    let bytes = crate::size::stored(&shard.0);
    for number in 0..1_000 {
        shard.beat(&format!("m{number}"), JOINS).unwrap();
        shard.beat(&format!("m{number}"), LEAVES).unwrap();
    }
    assert_eq!(crate::size::stored(&shard.0), bytes);
}

#[test]
fn requests_of_other_kinds_are_rejected_as_in_kafka_and_change_nothing() {
    let Command::Commit(outside) = commit("g", 0, 0) else { unreachable!() };
    let (producer, begin) = (ProducerEpoch { id: 1, epoch: 0 }, Begin { number: 1, shard: 0, digest: 0 });
    let pending = TransactionCommand::CommitOffsets(PendingCommit { producer, begin, commit: outside });
    let Command::Beat(consumer) = beat("m", JOINS) else { unreachable!() };
    let sync = Sync { who: who("g", "a", 1), protocol_type: None, protocol: None, assignments: Vec::new() };
    let (not_found, unknown) = (Code::GroupIdNotFound, Code::UnknownMemberId);
    let group = || "g".to_owned();
    let cases = [
        (join("g", "m", 1), Reply::Done(Err(Code::InconsistentGroupProtocol))),
        (Command::Beat(Beat { who: who("g", "m", JOINS), ..consumer }), Reply::Beaten(Err(not_found))),
        (commit("g", 0, 0), Reply::Done(Err(not_found))),
        (Command::Transaction(Named(pending)), Reply::Pending(Err(not_found.into()))),
        (
            Command::DeleteOffsets { group: group(), topic_partitions: vec![(topic_partition(0), group())] },
            Reply::Each(vec![Err(not_found)]),
        ),
        (Command::Sync(sync), Reply::Done(Err(unknown))),
        (Command::Leave { group: group(), members: vec![who("g", "a", 1)] }, Reply::Each(vec![Err(unknown)])),
    ];

    let mut shard = Shard::default();
    for epoch in [JOINS, LEAVES] {
        shard.beat("a", epoch).unwrap();
        let before = shard.0.clone();
        for (command, rejection) in cases.clone() {
            assert_eq!(shard.apply(command), rejection);
        }
        assert_eq!(shard.0.heartbeat(&who("g", "a", 1)), Err(unknown));
        assert_eq!(shard.0, before);
    }
}

#[test]
fn an_empty_group_of_another_kind_keeps_its_id_and_its_offsets() {
    let Command::Beat(joins) = beat("m", JOINS) else { unreachable!() };
    let heartbeat = |generation| Command::Beat(Beat { who: who("g", "m", generation), ..joins.clone() });
    let mut shard = Shard::default();
    for commands in [vec![commit("g", 0, 0)], vec![heartbeat(JOINS), heartbeat(LEAVES)]] {
        for command in commands {
            shard.apply(command);
        }
        let before = shard.0.clone();
        assert_eq!(shard.beat("a", JOINS), Err(Code::GroupIdNotFound));
        assert_eq!(shard.change(ShareChange::Create), Err(Code::GroupIdNotFound));
        assert_eq!(shard.change(ShareChange::EndDeletion { index: 0 }), Err(Code::GroupIdNotFound));
        assert_eq!(shard.0, before);
    }
}

#[test]
fn a_topic_keeps_its_first_count_of_partitions_until_it_is_forgotten_or_deleted() {
    let mut shard = Shard::default();
    assert_eq!(shard.record(TOPIC, 2), Err(Code::GroupIdNotFound));
    shard.beat("a", JOINS).unwrap();
    shard.record(TOPIC, 2).unwrap();
    assert_eq!(shard.record(TOPIC, 3), Ok(vec![ReadTopic { id: TOPIC, partitions: 2 }]));
    for change in [ShareChange::Create, ShareChange::ForgetTopic(TOPIC)] {
        assert_eq!(shard.change(change), Err(Code::NonEmptyGroup));
    }

    shard.beat("a", LEAVES).unwrap();
    shard.change(ShareChange::ForgetTopic(TOPIC)).unwrap();
    assert_eq!(shard.record(TOPIC, 3), Ok(vec![ReadTopic { id: TOPIC, partitions: 3 }]));
    assert_eq!(shard.0.topics(), BTreeSet::from([TOPIC]));
    shard.apply(Command::ForgetTopics(vec![TOPIC]));
    assert_eq!(shard.0.topics(), BTreeSet::new());
}

#[test]
fn only_a_deletion_ends_a_group_and_its_late_end_spares_the_next_one() {
    let mut shard = Shard::default();
    shard.beat("a", JOINS).unwrap();
    shard.record(TOPIC, 2).unwrap();
    assert_eq!(shard.delete(), Reply::Done(Err(Code::NonEmptyGroup)));
    shard.beat("a", LEAVES).unwrap();
    shard.expire_all();
    let index = shard.group().unwrap().state().index;
    shard.change(ShareChange::EndDeletion { index }).unwrap();

    assert_eq!(shard.delete(), OK);
    assert_eq!(shard.record(TOPIC, 2), Err(Code::GroupIdNotFound));
    let (mut ended, mut interrupted) = (shard.clone(), shard.clone());
    assert_eq!(ended.change(ShareChange::EndDeletion { index }).map(|state| state.topics.len()), Ok(1));
    interrupted.expire_all();
    assert!(ended.group().is_none() && interrupted.group().is_none());

    shard.beat("a", JOINS).unwrap();
    let next = shard.change(ShareChange::EndDeletion { index }).unwrap();
    assert!(next.index > index && next.topics.is_empty() && shard.group().is_some());
}

#[test]
fn share_groups_leave_half_of_a_shard_to_others_and_read_so_many_topics() {
    let mut shard = Shard::default();
    shard.apply(Command::Bound(Bounds { groups: 2, offsets: 9 }));
    shard.change(ShareChange::Create).unwrap();
    assert_eq!(shard.change_at(NOW, "second", ShareChange::Create), Err(Code::GroupMaxSizeReached));
    assert_eq!(shard.apply(commit("classic", 0, 0)), OK);

    let Some(Group { kind: Kind::Share(group), .. }) = shard.0.groups.get_mut("g") else { unreachable!() };
    group.state.0.topics = vec![ReadTopic { id: TopicId([255; 16]), partitions: i32::MAX }; SHARE_GROUP_TOPICS_MAX];
    assert_eq!(shard.record(TOPIC, 1), Err(Code::GroupMaxSizeReached));

    let index = shard.change(ShareChange::Create).unwrap().index;
    assert_eq!(shard.apply(Command::DeleteGroup("g".to_owned())), OK);
    shard.change(ShareChange::EndDeletion { index }).unwrap();
    assert!(shard.change_at(NOW, "second", ShareChange::Create).is_ok(), "a deletion frees the place");
}

#[test]
fn a_group_after_a_restore_is_newer_than_one_that_the_backup_of_the_shard_lacks() {
    let mut original = Shard::default();
    original.change_at(NOW, "old", ShareChange::Create).unwrap();
    let mut restored = original.clone();
    let lacked = original.change(ShareChange::Create).unwrap().index;

    // The new cluster's clock is behind.
    let made = restored.change_at(At { index: 1, term: 100_001, leader_ts: 0 }, "g", ShareChange::Create);
    assert!(made.unwrap().index > lacked);
    // The backup has no copy of the shard.
    let made = Shard::default().change_at(At { leader_ts: 60_000, ..NOW }, "g", ShareChange::Create);
    assert!(made.unwrap().index > lacked);
}

#[test]
fn a_heartbeat_and_a_description_derive_the_same_assignment() {
    let mut shard = Shard::default();
    for member in ["a", "b", "c", "d"] {
        shard.beat(member, JOINS).unwrap();
    }
    let group = shard.group().unwrap();
    assert_eq!(Vec::from_iter(group.assignment().values().map(BTreeSet::len)), [2, 1, 2, 1]);
    for (member, partitions) in group.assignment() {
        assert_eq!(group.assignment_of(&member), Some(partitions));
    }
    assert_eq!(group.assignment_of("e"), None);
}
