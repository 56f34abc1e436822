//! The coordinator of a transactional id: each row of Kafka's table of codes, epochs that run out, and the bounds.

mod any_order;
mod evicting;
mod offsets;
mod overlapping;

use std::collections::BTreeSet;

use super::TransactionCode::{
    ConcurrentTransactions, Full, InvalidId, InvalidProducerIdMapping, InvalidTimeout, InvalidTxnState, ProducerFenced,
};
use super::*;
use crate::assign::TopicPartition;
use crate::coordinator::growth::tests::counted;
use crate::coordinator::{Code, Command, Commit, GrowthRejection, Offset, Who};
use crate::ids::{PartitionIndex, TopicId};
use crate::limits::{SHARD_BYTES_LAST, TRANSACTION_PARTICIPANTS_MAX, TRANSACTIONAL_IDS_PER_SHARD};
use crate::named::Named;
use crate::size::stored;
use crate::tally::Tally;
use crate::transaction::Outcome::{self, Abort, Commit as Committed};
use crate::transaction::{Begin, End};

const ID: &str = "id";
const GROUP: &str = "g";
const TV1: bool = false;
const TV2: bool = true;

type Answer = Result<ProducerEpoch, TransactionCode>;

fn pair(id: i64, epoch: i16) -> ProducerEpoch {
    ProducerEpoch { id, epoch }
}

fn topic_partition(partition: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([255; 16]), partition: PartitionIndex(partition) }
}

fn partitions(numbers: std::ops::Range<i32>) -> Participants {
    Participants { partitions: numbers.map(topic_partition).collect(), groups: BTreeSet::new() }
}

fn group() -> Participants {
    Participants { partitions: BTreeSet::new(), groups: [GROUP.to_owned()].into() }
}

fn outside(partition: i32, offset: i64) -> Commit {
    let (name, metadata) = ("t".to_owned(), "\u{1}".repeat(100));
    let offset = Offset { offset, leader_epoch: -1, metadata, retention_ms: None, committed_ms: 0, name };
    Commit {
        who: Who { group: GROUP.to_owned(), generation: -1, ..Who::default() },
        offsets: vec![(topic_partition(partition), offset)],
    }
}

fn of_id(id: &str, change: TransactionChange) -> Command {
    Command::Transaction(Named(TransactionCommand::Change { id: id.to_owned(), completed: None, change }))
}

fn init(producer: Option<ProducerEpoch>, fresh_id: i64) -> InitProducer {
    InitProducer { producer, timeout_ms: 1_000, timeout_max_ms: 1_000, fresh_id }
}

fn ending(producer: ProducerEpoch, outcome: Outcome, raises_epoch: bool) -> EndTransaction {
    EndTransaction { producer, outcome, raises_epoch, number: None, fresh_id: None }
}

#[derive(Default)]
struct Shard {
    machine: CoordinatorMachine,
    index: u64,
    now_ms: i64,
}

impl Shard {
    /// The id has producer 1 at this epoch.
    fn at_epoch(epoch: i16) -> Self {
        let mut shard = Self::default();
        shard.init(None).unwrap();
        shard.machine.sections.transactions.get_mut(ID).unwrap().producer.epoch = epoch;
        shard
    }

    /// The same, with the open transaction 2.
    fn ongoing(epoch: i16) -> Self {
        let mut shard = Self::at_epoch(epoch);
        shard.add(pair(1, epoch), partitions(0..2)).unwrap();
        shard
    }

    /// Also checks the estimate of the shard's size, and the count of its offsets.
    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        let reply = counted(&mut self.machine, At { index: self.index, term: 1, leader_ts: self.now_ms }, command);

        let machine = &self.machine;
        let pending = machine.sections.pending.offsets.values().flatten().map(|pending| pending.offset.weight());
        assert_eq!(
            machine.offset_count,
            machine.groups().map(|(_, group)| group.weight()).chain(pending).sum::<usize>()
        );
        // A few ended producers fit into the slack of the estimate.
        assert!(stored(machine) + stored(&Named(&machine.sections)) <= machine.stored_bytes() + 256);
        reply
    }

    fn run(&mut self, command: TransactionCommand) -> Reply {
        self.apply(Command::Transaction(Named(command)))
    }

    fn change(&mut self, change: TransactionChange) -> Answer {
        let Reply::Transaction(result) = self.apply(of_id(ID, change)) else { panic!("another reply") };
        result.map(|changed| changed.producer)
    }

    /// A fresh producer id is the index of the command.
    fn fresh_id(&self) -> i64 {
        i64::try_from(self.index).unwrap() + 1
    }

    fn init(&mut self, producer: Option<ProducerEpoch>) -> Answer {
        self.change(TransactionChange::Init(init(producer, self.fresh_id())))
    }

    fn add(&mut self, producer: ProducerEpoch, participants: Participants) -> Answer {
        self.change(TransactionChange::Add { producer, participants })
    }

    fn end(&mut self, producer: ProducerEpoch, outcome: Outcome, raises_epoch: bool) -> Answer {
        let end = ending(producer, outcome, raises_epoch);
        let fresh_id = end.needs_fresh_id().then(|| self.fresh_id());
        self.change(TransactionChange::End(EndTransaction { fresh_id, ..end }))
    }

    fn time_out(&mut self) -> Answer {
        self.change(TransactionChange::Abort { number: self.known().number })
    }

    fn complete(&mut self) {
        self.run(TransactionCommand::Complete(vec![(ID.to_owned(), self.known().number)]));
    }

    fn known(&self) -> &Transaction {
        self.machine.transaction(ID).unwrap()
    }

    fn state(&self) -> &'static str {
        self.known().state.name()
    }

    fn admit(&self, command: &Command) -> Result<(), GrowthRejection> {
        self.machine.admit(command, &mut Tally::default()).map(drop)
    }
}

fn marker(producer: ProducerEpoch, number: u64, outcome: Outcome, next_epoch: i16) -> Marker {
    Marker { producer, end: End { number, outcome, next_epoch } }
}

#[test]
fn init_raises_the_epoch_and_knows_a_retry() {
    let mut shard = Shard::default();
    assert_eq!(shard.init(Some(pair(77, 5))), Ok(pair(1, 0)), "the client's id has expired");
    assert_eq!(shard.init(Some(pair(77, 5))), Ok(pair(1, 0)));
    assert_eq!(shard.init(Some(pair(1, 0))), Ok(pair(1, 1)));
    assert_eq!(shard.init(Some(pair(1, 0))), Ok(pair(1, 1)));
    assert_eq!(shard.init(None), Ok(pair(1, 2)));
    for fenced in [pair(1, 0), pair(1, 1), pair(1, 3), pair(2, 2)] {
        assert_eq!(shard.init(Some(fenced)), Err(ProducerFenced));
    }
    for timeout_ms in [-1, 0, 1_001] {
        assert_eq!(
            shard.change(TransactionChange::Init(InitProducer { timeout_ms, ..init(None, 9) })),
            Err(InvalidTimeout)
        );
    }
    assert_eq!(shard.known().producer, pair(1, 2));
}

#[test]
fn init_aborts_an_open_transaction_and_waits_for_its_markers() {
    for (given, expected) in [(None, pair(1, 2)), (Some(pair(1, 0)), pair(1, 1))] {
        let mut shard = Shard::ongoing(0);
        assert_eq!(shard.init(given), Err(ConcurrentTransactions));
        assert_eq!(shard.init(given), Err(ConcurrentTransactions));
        assert_eq!(shard.known().marker(), Some(marker(pair(1, 0), 2, Abort, 1)));
        shard.complete();
        assert_eq!(shard.init(given), Ok(expected));
        assert_eq!(shard.end(pair(1, 0), Abort, TV2), Err(ProducerFenced));
    }
}

#[test]
fn only_the_current_producer_adds_verifies_and_ends() {
    assert_eq!(Shard::default().add(pair(1, 0), group()), Err(InvalidProducerIdMapping));
    let mut shard = Shard::ongoing(3);
    for (producer, code) in
        [(pair(2, 3), InvalidProducerIdMapping), (pair(1, 2), ProducerFenced), (pair(1, 4), ProducerFenced)]
    {
        assert_eq!(shard.add(producer, group()), Err(code));
        assert_eq!(shard.machine.verify_transaction(ID, producer, &partitions(0..1)), Err(code));
        assert_eq!(shard.end(producer, Committed, TV1), Err(code));
        assert_eq!(shard.end(producer, Abort, TV2), Err(code));
    }
    assert_eq!(shard.state(), "Ongoing");
}

#[test]
fn verification_passes_only_while_the_participant_is_in_an_open_transaction() {
    let mut shard = Shard::ongoing(0);
    let verify = |shard: &Shard, wanted: Participants| shard.machine.verify_transaction(ID, pair(1, 0), &wanted);
    assert_eq!(verify(&shard, partitions(0..2)), Ok(2));
    assert_eq!(verify(&shard, partitions(1..3)), Err(InvalidTxnState));
    assert_eq!(verify(&shard, group()), Err(InvalidTxnState));
    shard.add(pair(1, 0), group()).unwrap();
    assert_eq!(verify(&shard, group()), Ok(2));

    shard.end(pair(1, 0), Abort, TV1).unwrap();
    assert_eq!(verify(&shard, group()), Err(ConcurrentTransactions));
    shard.complete();
    assert_eq!(verify(&shard, group()), Err(InvalidTxnState));
}

#[test]
fn an_end_of_the_older_protocol_keeps_the_epoch_and_may_be_repeated() {
    let producer = pair(1, 0);
    for (outcome, opposite) in [(Committed, Abort), (Abort, Committed)] {
        assert_eq!(Shard::at_epoch(0).end(producer, outcome, TV1), Err(InvalidTxnState));
        let mut shard = Shard::ongoing(0);
        assert_eq!(shard.end(producer, outcome, TV1), Ok(producer));
        assert_eq!(shard.known().marker(), Some(marker(producer, 2, outcome, 0)));
        assert_eq!(shard.end(producer, outcome, TV1), Err(ConcurrentTransactions));
        assert_eq!(shard.end(producer, opposite, TV1), Err(InvalidTxnState));
        shard.complete();
        assert_eq!(shard.end(producer, outcome, TV1), Ok(producer));
        assert_eq!(shard.end(producer, opposite, TV1), Err(InvalidTxnState));
    }
}

#[test]
fn an_end_of_the_newer_protocol_raises_the_epoch_and_its_retry_is_one_behind() {
    let (old, new) = (pair(1, 0), pair(1, 1));
    for (outcome, opposite) in [(Committed, Abort), (Abort, Committed)] {
        let mut shard = Shard::ongoing(0);
        assert_eq!(shard.end(old, outcome, TV2), Ok(new));
        assert_eq!(shard.known().marker(), Some(marker(old, 2, outcome, 1)));
        assert_eq!(shard.end(old, outcome, TV2), Err(ConcurrentTransactions));
        assert_eq!(shard.end(old, opposite, TV2), Err(InvalidTxnState));
        assert_eq!(shard.end(new, Abort, TV2), Err(ConcurrentTransactions));
        shard.complete();
        assert_eq!(shard.end(old, outcome, TV2), Ok(new));
        assert_eq!(shard.end(old, opposite, TV2), Err(InvalidTxnState));

        assert_eq!(shard.end(new, Committed, TV2), Err(InvalidTxnState), "nothing is open");
        assert_eq!(shard.end(new, Abort, TV2), Ok(pair(1, 2)));
        assert_eq!(shard.end(new, Abort, TV2), Ok(pair(1, 2)));
        assert_eq!(shard.state(), "CompleteAbort");
    }
}

#[test]
fn a_late_end_spares_the_next_transaction() {
    for raises_epoch in [TV1, TV2] {
        let mut shard = Shard::ongoing(0);
        let late =
            EndTransaction { number: (!raises_epoch).then_some(2), ..ending(pair(1, 0), Committed, raises_epoch) };
        let next = shard.change(TransactionChange::End(late)).unwrap();
        shard.complete();
        shard.add(next, group()).unwrap();
        assert!(shard.change(TransactionChange::End(late)).is_err());
        assert_eq!(shard.change(TransactionChange::Abort { number: 2 }), Err(InvalidTxnState), "a late timer");
        assert_eq!(shard.state(), "Ongoing");
    }
}

#[test]
fn the_next_transaction_waits_for_the_completion_which_may_come_with_it() {
    let mut shard = Shard::ongoing(0);
    shard.end(pair(1, 0), Committed, TV1).unwrap();
    let mut add = |completed| {
        let change = TransactionChange::Add { producer: pair(1, 0), participants: group() };
        shard.run(TransactionCommand::Change { id: ID.to_owned(), completed, change })
    };
    assert_eq!(add(None), Reply::Transaction(Err(ConcurrentTransactions)));
    assert_eq!(add(Some(1)), Reply::Transaction(Err(ConcurrentTransactions)));
    assert_eq!(add(Some(2)), Reply::Transaction(Ok(Changed { producer: pair(1, 0), number: 6 })));
    assert_eq!(shard.known().participants, group());
}

#[test]
fn every_open_transaction_times_out_from_its_first_addition() {
    for (participants, state) in [(Participants::default(), "CompleteAbort"), (group(), "PrepareAbort")] {
        let mut shard = Shard::at_epoch(0);
        assert_eq!(shard.known().deadline_ms(), None);
        for now_ms in [500, 900] {
            shard.now_ms = now_ms;
            shard.add(pair(1, 0), participants.clone()).unwrap();
        }
        assert_eq!(shard.known().deadline_ms(), Some(1_500));

        assert_eq!(shard.time_out(), Ok(pair(1, 1)));
        assert_eq!((shard.state(), shard.known().deadline_ms()), (state, None));
        shard.complete();
        assert_eq!(shard.end(pair(1, 0), Committed, TV1), Err(ProducerFenced));
        assert_eq!(shard.end(pair(1, 0), Committed, TV2), Err(InvalidTxnState));
        assert_eq!(shard.end(pair(1, 0), Abort, TV2), Ok(pair(1, 1)));
    }
}

#[test]
fn a_client_whose_epochs_run_out_gets_one_new_producer_id_however_often_it_asks() {
    let last = pair(1, EPOCH_MAX);
    let mut shard = Shard::at_epoch(EPOCH_MAX);
    assert_eq!([shard.init(Some(last)), shard.init(Some(last))], [Ok(pair(2, 0)); 2]);

    let mut shard = Shard::ongoing(EPOCH_MAX);
    assert_eq!(shard.change(TransactionChange::End(ending(last, Committed, TV2))), Err(ConcurrentTransactions));
    assert_eq!(shard.end(last, Committed, TV2), Ok(pair(4, 0)));
    assert_eq!(shard.known().marker(), Some(marker(last, 2, Committed, i16::MAX)));
    shard.complete();
    assert_eq!(shard.end(last, Committed, TV2), Ok(pair(4, 0)));
    assert_eq!(shard.add(last, group()), Err(InvalidProducerIdMapping));
}

#[test]
fn a_timeout_at_the_last_epoch_needs_no_producer_id_until_the_client_returns() {
    let last = pair(1, EPOCH_MAX);
    let returns: [fn(&mut Shard, ProducerEpoch) -> Answer; 2] =
        [|shard, last| shard.init(Some(last)), |shard, last| shard.end(last, Abort, TV2)];
    for ask in returns {
        let mut shard = Shard::ongoing(EPOCH_MAX);
        shard.time_out().unwrap();
        assert_eq!(shard.known().marker(), Some(marker(last, 2, Abort, i16::MAX)));
        shard.complete();
        assert_eq!(shard.add(pair(1, i16::MAX), group()), Err(ProducerFenced));
        assert_eq!([ask(&mut shard, last), ask(&mut shard, last)], [Ok(pair(6, 0)); 2]);
    }
}

#[test]
fn an_id_expires_only_when_it_is_finished_and_unused() {
    let mut shard = Shard::ongoing(0);
    let expire = |shard: &mut Shard, now_ms| {
        shard.now_ms = now_ms;
        let is_due = shard.machine.has_expired_ids(now_ms, 100);
        shard.run(TransactionCommand::ExpireIds { expiration_ms: 100 });
        assert_eq!(is_due, shard.machine.sections().is_none());
        is_due
    };
    assert!(!expire(&mut shard, 1_000));
    shard.end(pair(1, 0), Committed, TV1).unwrap();
    assert!(!expire(&mut shard, 2_000));
    shard.complete();
    assert!(!expire(&mut shard, 1_099));
    assert!(expire(&mut shard, 1_100));
}

#[test]
fn a_restore_aborts_what_is_open_finishes_what_is_decided_and_wants_a_new_producer_id() {
    let mut decided = Shard::ongoing(0);
    decided.end(pair(1, 0), Committed, TV2).unwrap();
    for (mut shard, aborted, state) in [(Shard::ongoing(0), 1, "PrepareAbort"), (decided, 0, "PrepareCommit")] {
        assert_eq!(shard.machine.restore_transactions(), aborted);
        assert_eq!(shard.state(), state);
        assert_eq!(shard.init(None), Err(ConcurrentTransactions));
        shard.complete();
        for survivor in [pair(1, 0), pair(1, 1), pair(1, 9)] {
            assert_eq!(shard.end(survivor, Committed, TV2), Err(InvalidProducerIdMapping));
            assert_eq!(shard.add(survivor, group()), Err(InvalidProducerIdMapping));
        }
        let fresh = pair(shard.fresh_id(), 0);
        assert_eq!(shard.init(Some(pair(1, 9))), Ok(fresh));
        assert_eq!(shard.add(fresh, group()), Ok(fresh));
    }
}

#[test]
fn ids_and_participants_are_bounded() {
    let mut shard = Shard::ongoing(0);
    let new_id = |id: &str| of_id(id, TransactionChange::Init(init(None, 9)));
    let add = |participants| of_id(ID, TransactionChange::Add { producer: pair(1, 0), participants });
    let refused = |code| Err(GrowthRejection::Transaction(code));
    assert_eq!(shard.admit(&new_id("")), refused(InvalidId));
    assert_eq!(shard.admit(&new_id(&"x".repeat(1_025))), refused(InvalidId));
    assert_eq!(shard.admit(&new_id(&"x".repeat(1_024))), Ok(()));

    let most = i32::try_from(TRANSACTION_PARTICIPANTS_MAX).unwrap();
    assert_eq!(shard.admit(&add(partitions(0..most))), Ok(()));
    assert_eq!(shard.admit(&add(partitions(1..most + 1))), refused(Full));

    let known = Transaction::new(&init(None, 9));
    let others = (1..TRANSACTIONAL_IDS_PER_SHARD).map(|number| (number.to_string(), known.clone()));
    shard.machine.sections.transactions.extend(others);
    assert_eq!(shard.admit(&new_id("one more")), refused(Full));
    assert_eq!(shard.admit(&new_id(ID)), Ok(()));
}

#[test]
fn a_full_shard_still_ends_its_transactions() {
    let shard = Shard::ongoing(0);
    let mut full = Tally::default();
    assert!(full.admit(SHARD_BYTES_LAST, SHARD_BYTES_LAST, || 0));
    let mut admit = |command: Command| shard.machine.admit(&command, &mut full);

    let add = TransactionChange::Add { producer: pair(1, 0), participants: group() };
    assert_eq!(admit(of_id(ID, add)), Err(GrowthRejection::Transaction(Full)));
    let end = TransactionChange::End(ending(pair(1, 0), Committed, TV2));
    for change in [end, TransactionChange::Abort { number: 2 }, TransactionChange::Init(init(None, 9))] {
        assert_eq!(admit(of_id(ID, change)), Ok(0));
    }
    let marker = TransactionCommand::Marker(marker(pair(1, 0), 2, Committed, 1));
    for command in [marker, TransactionCommand::Complete(vec![(ID.to_owned(), 2)])] {
        assert_eq!(admit(Command::Transaction(Named(command))), Ok(0));
    }
}
