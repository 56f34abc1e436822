//! Which commands a shard admits: no overlong ids, no growth when it is full, and always the commands that add nothing.
//! The tests of the rules apply their commands through [`counted`], which checks the leader's estimate of each.

use std::collections::BTreeSet;

use super::*;
use crate::coordinator::consumer::{JOINS, LEAVES};
use crate::coordinator::{Bounds, Member, Migration, Offset, Part, Protocol, Reply, Subscription, Sync, Turn, Who};
use crate::ids::PartitionIndex;
use crate::machine::At;

/// Applies a command, and asserts that the shard grows by no more than the leader's estimate.
pub(in crate::coordinator) fn counted(machine: &mut CoordinatorMachine, at: At, command: Command) -> Reply {
    let most = machine.stored_bytes() + machine.growth(&command);
    let said = format!("{command:?}");
    let reply = machine.apply(at, command);
    let bytes = machine.stored_bytes();
    assert!(bytes <= most, "{bytes} bytes where {most} were counted for {said}");
    assert!(stored(machine) <= bytes, "something of the shard is not counted behind {said}");
    reply
}

const NOW: At = At { index: 1, term: 1, leader_ts: 0 };
const OK: Reply = Reply::Done(Ok(()));

pub(in crate::coordinator) fn who(group: &str, member: &str, generation: i32) -> Who {
    Who { group: group.to_owned(), member: member.to_owned(), instance: None, generation }
}

pub(in crate::coordinator) fn topic_partition(partition: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(partition) }
}

pub(in crate::coordinator) fn commit(group: &str, partition: i32, metadata_bytes: usize) -> Command {
    let (metadata, name) = ("x".repeat(metadata_bytes), "t".to_owned());
    let offset = Offset { offset: 1, leader_epoch: -1, metadata, retention_ms: None, committed_ms: 0, name };
    Command::Commit(Commit { who: who(group, "", -1), offsets: vec![(topic_partition(partition), offset)] })
}

pub(in crate::coordinator) fn join(group: &str, member: &str, metadata_bytes: usize) -> Command {
    let protocols = vec![Protocol { name: "range".to_owned(), metadata: vec![7; metadata_bytes] }];
    Command::Join(Join {
        who: who(group, member, -1),
        is_new: true,
        member: Member { protocols, ..Member::default() },
        protocol_type: "consumer".to_owned(),
        members_max: 10,
        gathers: false,
        embedded: None,
        migration: Migration::default(),
    })
}

pub(in crate::coordinator) fn beat(member: &str, generation: i32) -> Command {
    let topic = TopicId([1; 16]);
    let subscription = Subscription { topics: BTreeSet::from([topic]), ..Subscription::default() };
    Command::Beat(Beat {
        who: who("beating", member, generation),
        client_id: String::new(),
        client_host: String::new(),
        rebalance_timeout_ms: Some(1),
        subscription: Some(subscription),
        topics: vec![(topic, 1_000)],
        owned: Some(BTreeSet::new()),
        members_max: 10,
        classic: None,
        named: Vec::new(),
        migration: Migration::default(),
    })
}

/// A shard of about `mebibytes` MiB, all in the offset metadata of one group.
fn filled(mebibytes: usize) -> CoordinatorMachine {
    let mut machine = CoordinatorMachine::default();
    machine.apply(NOW, Command::Bound(Bounds { offsets: u32::MAX, ..Bounds::default() }));
    for partition in 0..mebibytes as i32 {
        assert_eq!(machine.apply(NOW, commit("full", partition, 1 << 20)), OK);
    }
    assert!((machine.stored_bytes() >> 20).abs_diff(mebibytes) <= 1);
    machine
}

#[test]
fn an_id_that_is_too_long_is_rejected_unless_it_is_there() {
    let (longest, longer) = ("g".repeat(GROUP_ID_BYTES_MAX), "g".repeat(GROUP_ID_BYTES_MAX + 1));
    let mut machine = CoordinatorMachine::default();
    let admit = |machine: &CoordinatorMachine, command| machine.admit(&command, &mut Tally::default()).map(drop);
    assert_eq!(admit(&machine, commit(&longest, 0, 0)), Ok(()));
    for command in [commit(&longer, 0, 0), join(&longer, "m", 0)] {
        assert_eq!(admit(&machine, command), Err(GrowthRejection::GroupId));
    }
    for command in [join("g", &longer, 0), beat(&longer, JOINS)] {
        assert_eq!(admit(&machine, command), Err(GrowthRejection::MemberId));
    }
    machine.apply(NOW, commit(&longer, 0, 0));
    assert_eq!(admit(&machine, commit(&longer, 1, 0)), Ok(()), "an old group goes on");
}

#[test]
fn a_full_shard_rejects_what_begins_and_lets_the_rest_go_on() {
    let mut machine = filled(SHARD_BYTES_MAX >> 20);
    machine.apply(NOW, join("old", "m", 10));
    let mut tally = Tally::default();
    let mut admit = |command: &Command| machine.admit(command, &mut tally).map(drop);
    assert_eq!(admit(&commit("new", 0, 0)), Err(GrowthRejection::Full(Code::InvalidCommitOffsetSize)));
    assert_eq!(admit(&join("new", "m", 10)), Err(GrowthRejection::Full(Code::GroupMaxSizeReached)));
    assert_eq!(admit(&beat("m", JOINS)), Err(GrowthRejection::Full(Code::GroupMaxSizeReached)));
    let assignments = vec![Part { member: "m".to_owned(), bytes: vec![0; 1_000], topic_partitions: None }];
    let sync = Sync { who: who("old", "m", 1), protocol_type: None, protocol: None, assignments };
    let goes_on = [
        commit("full", 0, 10),
        commit("old", 7, 10),
        join("old", "another", 10),
        Command::Sync(sync),
        Command::EndJoin(Turn { group: "old".to_owned(), generation: 0 }),
        Command::DeleteGroup("full".to_owned()),
        beat("m", LEAVES),
    ];
    for command in &goes_on {
        assert_eq!(admit(command), Ok(()), "{command:?}");
    }
}

#[test]
fn above_the_last_bound_nothing_grows_until_something_goes() {
    let mut machine = filled(SHARD_BYTES_LAST >> 20);
    let mut tally = Tally::default();
    assert_eq!(
        machine.admit(&commit("full", -1, 1_000), &mut tally),
        Err(GrowthRejection::Full(Code::InvalidCommitOffsetSize))
    );
    assert_eq!(machine.admit(&commit("full", 0, 1_000), &mut tally), Ok(0), "an existing offset may change");
    let gone = Command::DeleteOffsets {
        group: "full".to_owned(),
        topic_partitions: (0..2).map(|n| (topic_partition(n), String::new())).collect(),
    };
    assert_eq!(machine.admit(&gone, &mut tally), Ok(0));
    machine.apply(NOW, gone);
    tally.landed(0);
    assert!(machine.admit(&commit("full", -1, 1_000), &mut tally).is_ok());
}

/// The member with a long id owns nothing yet, and will own all once the others have left.
#[test]
fn a_partition_counts_with_the_longest_id_that_may_own_it() {
    let mut machine = CoordinatorMachine::default();
    counted(&mut machine, NOW, beat("short", JOINS));
    let before = machine.stored_bytes();
    counted(&mut machine, NOW, beat(&"m".repeat(1_000), JOINS));
    assert!(machine.stored_bytes() > before + 1_000 * 990);
    counted(&mut machine, NOW, beat("short", LEAVES));
}
