//! The golden logs of a coordinator shard: transactional ids, transactional offsets, and share group assignments.

use model::At;
use model::command::{Payload, Tag};
use model::coordinator::share::ShareChange;
use model::coordinator::transaction::{
    EndTransaction, InitProducer, Marker, Participants, PendingCommit, TransactionChange, TransactionCommand,
};
use model::coordinator::{Beat, Command, Commit, CoordinatorMachine, Offset, Who};
use model::named::Named;
use model::transaction::{Begin, End, Outcome, ProducerEpoch};
use storage::codec;

use super::replay::{self, Coverage, Log, Script};
use crate::golden_tests::controller::TOPIC;
use crate::golden_tests::coordinator::{TOPIC_PARTITION, beat, offset, share, who};
use crate::machine::Machine;

const LOGS: &[(&str, Script)] = &[
    ("5/log-coordinator-epochs", epochs),
    ("5/log-coordinator-offsets", offsets),
    ("6/log-coordinator-eviction", eviction),
    ("6/log-coordinator-overlap", overlap),
    ("6/log-coordinator-overlap-ends", overlap_ends),
    ("5/log-coordinator-share-assignment", share_assignment),
];

#[test]
fn stored_logs_give_the_stored_replies_and_snapshots() {
    for (set, script) in LOGS {
        replay::run(set, Machine::Coordinator(Box::default()), *script, &mut Coverage::default());
    }
}

/// Only the proposer enforces the limit of 50,000 ids. A log of this length is too large to store.
#[test]
fn a_full_shard_neither_rejects_nor_evicts_a_transactional_id_in_apply() {
    let mut shard = CoordinatorMachine::default();
    for index in 1..=50_001 {
        let command = TransactionCommand::Change { id: format!("id-{index}"), completed: None, change: init(None) };
        shard.apply(At { index, term: 1, leader_ts: index as i64 * 10_000 }, Command::Transaction(Named(command)));
    }
    assert_eq!(shard.transactions().count(), 50_001);
}

fn apply(log: &mut Log<'_>, command: Command) {
    log.apply(Payload::command(Tag::Coordinator, log.now_ms, codec::encode(&command)));
}

fn transact(log: &mut Log<'_>, commands: impl IntoIterator<Item = TransactionCommand>) {
    for command in commands {
        apply(log, Command::Transaction(Named(command)));
    }
}

fn producer(epoch: i16) -> ProducerEpoch {
    ProducerEpoch { id: 7, epoch }
}

fn init(epoch: Option<i16>) -> TransactionChange {
    TransactionChange::Init(InitProducer {
        producer: epoch.map(producer),
        timeout_ms: 60_000,
        timeout_max_ms: 900_000,
        fresh_id: 7,
    })
}

/// Only the id that is finished and unchanged is evicted.
fn eviction(log: &mut Log<'_>) {
    let change = |id: &str, change| TransactionCommand::Change { id: id.to_owned(), completed: None, change };
    let participants = Participants { partitions: [TOPIC_PARTITION].into(), ..Participants::default() };
    let add = TransactionChange::Add { producer: producer(0), participants };
    transact(log, ["open", "reused"].map(|id| change(id, init(None))));

    let mut victims = vec![("unknown".to_owned(), 0), ("reused".to_owned(), -1)];
    for (id, last_change) in [("open", add), ("finished", init(None))] {
        victims.push((id.to_owned(), log.now_ms));
        transact(log, [change(id, last_change)]);
    }
    transact(log, [TransactionCommand::EvictIds(victims)]);
}

/// The second transaction opens before the first is complete, and the third is rejected.
fn overlap(log: &mut Log<'_>) {
    let change = |change| TransactionCommand::Change { id: "till".to_owned(), completed: None, change };
    transact(log, [change(init(None))]);

    for producer in [0, 1, 2].map(producer) {
        let participants = Participants { partitions: [TOPIC_PARTITION].into(), groups: [who().group].into() };
        let add = TransactionChange::AddOverlapping { producer, participants };
        let end =
            EndTransaction { producer, outcome: Outcome::Commit, raises_epoch: true, number: None, fresh_id: None };
        transact(log, [add, TransactionChange::End(end)].map(change));
    }
}

/// Overlapping transactions complete in both orders, and the later one can time out or be fenced.
fn overlap_ends(log: &mut Log<'_>) {
    let change = |change| TransactionCommand::Change { id: "till".to_owned(), completed: None, change };
    let complete = |number| TransactionCommand::Complete(vec![("till".to_owned(), number)]);
    let add = |log: &mut Log<'_>, epoch: i16| {
        let number = log.index;
        let participants = Participants { partitions: [TOPIC_PARTITION].into(), ..Participants::default() };
        transact(log, [change(TransactionChange::AddOverlapping { producer: producer(epoch), participants })]);
        number
    };
    let commit = |epoch| {
        let producer = producer(epoch);
        let end =
            EndTransaction { producer, outcome: Outcome::Commit, raises_epoch: true, number: None, fresh_id: None };
        change(TransactionChange::End(end))
    };
    transact(log, [change(init(None))]);

    let first = add(log, 0);
    transact(log, [commit(0)]);
    add(log, 1);
    transact(log, [complete(first), commit(1)]);

    // Completing the third transaction completes the second one too.
    let third = add(log, 2);
    transact(log, [commit(2), complete(third)]);

    add(log, 3);
    transact(log, [commit(3)]);
    let fifth = add(log, 4);
    transact(log, [change(TransactionChange::Abort { number: fifth }), change(init(None)), complete(fifth)]);
    transact(log, [change(init(None))]);
}

/// The life of one transactional id: both protocols, retries, fencing and expiration.
fn epochs(log: &mut Log<'_>) {
    use Outcome::{Abort, Commit};

    let change = |change| TransactionCommand::Change { id: "till".to_owned(), completed: None, change };
    let complete = |number| TransactionCommand::Complete(vec![("till".to_owned(), number)]);
    let expire = || TransactionCommand::ExpireIds { expiration_ms: 1_000 };
    let participants = Participants { partitions: [TOPIC_PARTITION].into(), ..Participants::default() };
    let add = |epoch| change(TransactionChange::Add { producer: producer(epoch), participants: participants.clone() });
    let end = |epoch, outcome, raises_epoch| {
        let end = EndTransaction { producer: producer(epoch), outcome, raises_epoch, number: None, fresh_id: None };
        change(TransactionChange::End(end))
    };
    transact(log, [add(0), change(init(None))]);

    // Before KIP-890, an abort keeps the epoch.
    let number = log.index;
    transact(
        log,
        [add(0), end(0, Abort, false), add(0), complete(number), end(0, Abort, false), end(0, Commit, false)],
    );

    // With KIP-890, each end raises the epoch, even if no transaction is open.
    let number = log.index;
    transact(log, [add(0), end(0, Commit, true), complete(number), end(0, Commit, true), add(0), end(1, Abort, true)]);

    // An open transaction does not expire. InitProducerId aborts it.
    let number = log.index;
    transact(log, [add(2)]);
    log.now_ms += 1_000;
    transact(log, [expire(), change(init(Some(2))), expire()]);
    let retry = TransactionCommand::Change { id: "till".to_owned(), completed: Some(number), change: init(Some(2)) };
    transact(log, [retry, change(init(None)), change(init(Some(3)))]);

    for elapsed_ms in [999, 1] {
        log.now_ms += elapsed_ms;
        transact(log, [expire()]);
    }
}

/// A marker commits or drops pending offsets, and offsets that arrive after their marker are rejected.
fn offsets(log: &mut Log<'_>) {
    let commit = |position| Commit {
        who: Who { group: who().group, generation: -1, ..Who::default() },
        offsets: vec![(TOPIC_PARTITION, Offset { offset: position, ..offset() })],
    };
    let pending = |number, position| {
        let begin = Begin { number, shard: 3, digest: 5 };
        TransactionCommand::CommitOffsets(PendingCommit { producer: producer(0), begin, commit: commit(position) })
    };
    let marker = |number, outcome, next_epoch| {
        TransactionCommand::Marker(Marker { producer: producer(0), end: End { number, outcome, next_epoch } })
    };
    transact(log, [pending(300, 10), marker(300, Outcome::Commit, 0), pending(300, 11)]);
    transact(log, [pending(301, 20), marker(301, Outcome::Abort, 0)]);

    // A later commit outside the transaction replaces the pending offset.
    transact(log, [pending(302, 30)]);
    apply(log, Command::Commit(commit(25)));
    transact(log, [marker(302, Outcome::Commit, 1), pending(303, 40)]);
}

/// Five members join a group that reads three partitions. Only the fourth and the fifth make members share a partition.
fn share_assignment(log: &mut Log<'_>) {
    let member =
        |number: u8, generation| Who { member: format!("member-{number}"), instance: None, generation, ..who() };
    let heartbeat =
        |who| Command::ShareBeat(Beat { who, topics: vec![(TOPIC, 3)], owned: None, classic: None, ..beat() });
    for number in 1..=5 {
        apply(log, heartbeat(member(number, 0)));
    }
    apply(log, heartbeat(member(1, 1)));
    apply(log, share(ShareChange::ForgetTopic(TOPIC)));
    apply(log, Command::DeleteGroup(who().group));

    apply(log, Command::Expire(member(2, 2)));
    apply(log, heartbeat(member(3, -1)));
    apply(log, Command::Refresh { group: who().group, topics: vec![(TOPIC, 4)], members: Vec::new() });
}
