//! Commands of a coordinator shard, and the shard itself as its snapshot has it.

use std::collections::{BTreeMap, BTreeSet};

use model::assign::{Assignor, TopicPartition};
use model::coordinator::share::{ReadTopic, ShareChange, ShareCommand};
use model::coordinator::transaction::{
    EndTransaction, InitProducer, Marker, Participants, PendingCommit, TransactionChange, TransactionCommand,
};
use model::coordinator::{
    Beat, Bounds, Classic, ClassicSide, Command, Commit, Consumer, ConsumerMember, CoordinatorMachine, Embedded, Group,
    Join, Kind, Member, Migration, Offset, Part, Phase, Protocol, Retention, Subscription, Sync, Turn, Who,
};
use model::named::Named;
use model::transaction::{Begin, End, Outcome, ProducerEpoch};
use model::{At, PartitionIndex, TopicId};
use storage::codec;

use super::controller::TOPIC;
use super::{Golden, check, pin, variants};
use crate::snapshot::shard_codec;

const MIGRATION: Migration = Migration { upgrades: true, downgrade_max: 200 };
pub(super) const TOPIC_PARTITION: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(3) };

fn topic_partitions() -> BTreeSet<TopicPartition> {
    [TopicPartition { partition: PartitionIndex(0), ..TOPIC_PARTITION }, TOPIC_PARTITION].into()
}

pub(super) fn who() -> Who {
    let (member, instance) = ("member-1".to_owned(), Some("instance".to_owned()));
    Who { group: "readers".to_owned(), member, instance, generation: 7 }
}

fn protocol() -> Protocol {
    Protocol { name: "range".to_owned(), metadata: vec![0, 1, 255] }
}

fn member() -> Member {
    Member {
        instance: Some("instance".to_owned()),
        client_id: "client".to_owned(),
        client_host: "/10.0.0.1".to_owned(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 300_000,
        protocols: vec![protocol()],
        topics: vec!["orders".to_owned()],
        assignment: vec![1, 2, 3],
        ready: true,
        owns: Some(topic_partitions()),
    }
}

fn side() -> ClassicSide {
    ClassicSide { session_timeout_ms: 45_000, protocols: vec![protocol()] }
}

fn subscription() -> Subscription {
    let (names, pattern) = (vec!["orders".to_owned()], Some("^o".to_owned()));
    Subscription { names, pattern, topics: [TOPIC].into(), assignor: Some(Assignor::Range) }
}

fn join() -> Join {
    Join {
        who: who(),
        is_new: true,
        member: member(),
        protocol_type: "consumer".to_owned(),
        members_max: 1_000,
        gathers: true,
        embedded: Some(Embedded { topics: vec![(TOPIC, 12)], owned: topic_partitions() }),
        migration: MIGRATION,
    }
}

pub(super) fn beat() -> Beat {
    Beat {
        who: who(),
        client_id: "client".to_owned(),
        client_host: "/10.0.0.1".to_owned(),
        rebalance_timeout_ms: Some(300_000),
        subscription: Some(subscription()),
        topics: vec![(TOPIC, 12)],
        owned: Some(topic_partitions()),
        members_max: 1_000,
        classic: Some(side()),
        named: vec![("orders".to_owned(), TOPIC)],
        migration: MIGRATION,
    }
}

pub(super) fn offset() -> Offset {
    Offset {
        offset: 300,
        leader_epoch: 7,
        metadata: "mine".to_owned(),
        retention_ms: Some(86_400_000),
        committed_ms: 1_700_000_000_000,
        name: "orders".to_owned(),
    }
}

#[test]
fn commands() {
    check("1/coordinator", |golden| {
        let group = || "readers".to_owned();
        let turn = || Turn { group: group(), generation: 7 };
        let part =
            Part { member: "member-1".to_owned(), bytes: vec![1, 2, 3], topic_partitions: Some(topic_partitions()) };
        let sync = Sync {
            who: who(),
            protocol_type: Some("consumer".to_owned()),
            protocol: Some("range".to_owned()),
            assignments: vec![part.clone(), Part { topic_partitions: None, ..part }],
        };
        let quiet = Beat { rebalance_timeout_ms: None, subscription: None, owned: None, classic: None, ..beat() };
        let lasting = Offset { retention_ms: None, ..offset() };
        let topics = vec![(TOPIC, 12)];
        variants!(golden, Command {
            Join: Command::Join(join()), Command::Join(Join { embedded: None, ..join() });
            EndJoin: Command::EndJoin(turn());
            Sync: Command::Sync(sync);
            EndSync: Command::EndSync(turn());
            Leave: Command::Leave { group: group(), members: vec![who(), Who { instance: None, ..who() }] };
            Expire: Command::Expire(who());
            Commit: Command::Commit(Commit { who: who(), offsets: vec![(TOPIC_PARTITION, offset()), (TOPIC_PARTITION, lasting)] });
            DeleteGroup: Command::DeleteGroup(group());
            DeleteOffsets: Command::DeleteOffsets { group: group(), topic_partitions: vec![(TOPIC_PARTITION, "orders".to_owned())] };
            ExpireOffsets: Command::ExpireOffsets(Retention { ms: 604_800_000, offsets_max: 1_000 });
            ForgetTopics: Command::ForgetTopics(vec![TOPIC, TopicId::ZERO]);
            Beat: Command::Beat(beat()), Command::Beat(quiet);
            Refresh: Command::Refresh { group: group(), topics, members: vec![("member-1".to_owned(), [TOPIC].into())] };
            Rebalance: Command::Rebalance(group());
            Bound: Command::Bound(Bounds { groups: 50_000, offsets: 1_000_000 });
            Transaction: Command::Transaction(Named(TransactionCommand::ExpireIds { expiration_ms: 604_800_000 })),
                Command::Transaction(Named(TransactionCommand::EvictIds(vec![("till".to_owned(), 300)])));
            ShareBeat: Command::ShareBeat(beat());
            Share: share(ShareChange::Create);
        });
        variants!(golden, Assignor {
            Uniform: Assignor::Uniform;
            Range: Assignor::Range;
            Simple: Assignor::Simple;
        });
    });
}

fn classic(phase: Phase) -> Kind {
    Kind::Classic(Classic {
        phase,
        generation: 7,
        protocol_type: Some("consumer".to_owned()),
        protocol: Some("range".to_owned()),
        leader: Some("member-1".to_owned()),
        members: BTreeMap::from([("member-1".to_owned(), member())]),
        since_ms: 1_700_000_000_000,
        gathers: true,
    })
}

fn consumer() -> Kind {
    let member = ConsumerMember {
        instance: Some("instance".to_owned()),
        client_id: "client".to_owned(),
        client_host: "/10.0.0.1".to_owned(),
        rebalance_timeout_ms: 300_000,
        subscription: subscription(),
        epoch: 9,
        epoch_before: 8,
        assigned: topic_partitions(),
        revoking: [TOPIC_PARTITION].into(),
        classic: Some(side()),
    };
    Kind::Consumer(Consumer {
        epoch: 9,
        members: BTreeMap::from([("member-1".to_owned(), member)]),
        topics: BTreeMap::from([(TOPIC, 12)]),
        target: BTreeMap::from([("member-1".to_owned(), topic_partitions())]),
        owners: BTreeMap::from([(TOPIC_PARTITION, "member-1".to_owned())]),
        since_ms: 1_700_000_000_000,
        downgrade_max: 200,
    })
}

fn pin_shard(golden: &mut Golden, name: &str, shard: &CoordinatorMachine) {
    let decode = |bytes: &[u8]| shard_codec::decode(bytes, codec::LIMIT_MAX);
    golden.value(name, shard, |shard| shard_codec::encode(shard).to_vec(), decode);
}

/// A shard's fields are private, so the test decodes the shard from a value with the same layout.
#[test]
fn shard() {
    check("1/coordinator-shard", |golden| {
        let group = |kind| Group { kind, offsets: BTreeMap::from([(TOPIC_PARTITION, offset())]) };
        let phases = [Phase::Empty, Phase::Preparing, Phase::Completing, Phase::Stable];
        let mut groups: BTreeMap<String, Group> =
            phases.iter().map(|phase| (format!("{phase:?}"), group(classic(*phase)))).collect();
        groups.insert("consumer".to_owned(), group(consumer()));
        let fields = (groups, Bounds { groups: 50_000, offsets: 1_000_000 }, 5_usize);
        let shard: CoordinatorMachine = codec::decode(&codec::encode(&fields), codec::LIMIT_MAX).unwrap();
        assert!(shard.groups().eq(&fields.0));
        pin_shard(golden, "CoordinatorMachine", &shard);
        pin_shard(golden, "CoordinatorMachine of nothing", &CoordinatorMachine::default());
    });
    check("1/coordinator-phases", |golden| {
        variants!(golden, Phase {
            Empty: Phase::Empty;
            Preparing: Phase::Preparing;
            Completing: Phase::Completing;
            Stable: Phase::Stable;
        });
    });
}

pub(super) fn share(change: ShareChange) -> Command {
    Command::Share(Named(ShareCommand { group: who().group, change }))
}

#[test]
fn share_groups() {
    check("5/coordinator-share-groups", |golden| {
        let heartbeat = |generation| {
            let who = Who { instance: None, generation, ..who() };
            Command::ShareBeat(Beat { who, classic: None, ..beat() })
        };
        let commands = [
            share(ShareChange::Create),
            share(ShareChange::ForgetTopic(TOPIC)),
            share(ShareChange::RecordTopic(ReadTopic { id: TOPIC, partitions: 12 })),
            heartbeat(0),
            heartbeat(-1),
            Command::DeleteGroup(who().group),
            share(ShareChange::EndDeletion { index: 1_700_000_000_007 }),
        ];
        let mut shard = CoordinatorMachine::default();
        for (index, command) in (1..).zip(commands) {
            pin(golden, &format!("command {index}"), &command);
            let reply = shard.apply(At { index, term: 7, leader_ts: 1_700_000_000_000 }, command);
            pin(golden, &format!("reply {index}"), &reply);
            pin_shard(golden, &format!("CoordinatorMachine {index}"), &shard);
            assert!(shard_codec::encode(&shard).len() <= shard.stored_bytes(), "after command {index}");
        }
        assert_eq!(shard.groups().count(), 0);
    });
}

/// One of each command. Applied in order, they leave an id in each state, a pending offset and an ended producer.
fn transaction_commands() -> Vec<TransactionCommand> {
    let producer = |id| ProducerEpoch { id, epoch: 0 };
    let change = |id: i64, change| TransactionCommand::Change { id: format!("id-{id}"), completed: Some(1), change };
    let mut commands = Vec::new();
    for id in 1..=5 {
        let init =
            InitProducer { producer: Some(producer(9)), timeout_ms: 60_000, timeout_max_ms: 900_000, fresh_id: id };
        commands.push(change(id, TransactionChange::Init(init)));
    }
    // These open the transactions 6 to 9.
    for id in 1..=4 {
        let participants = Participants { partitions: topic_partitions(), groups: ["readers".to_owned()].into() };
        commands.push(change(id, TransactionChange::Add { producer: producer(id), participants }));
    }

    let outcome = Outcome::Commit;
    let end = EndTransaction { producer: producer(2), outcome, raises_epoch: true, number: Some(7), fresh_id: Some(8) };
    let commit = Commit {
        who: Who { group: "readers".to_owned(), generation: -1, ..Who::default() },
        offsets: vec![(TOPIC_PARTITION, offset())],
    };
    let begin = Begin { number: 6, shard: 3, digest: u128::MAX - 1 };
    commands.extend([
        TransactionCommand::CommitOffsets(PendingCommit { producer: producer(1), begin, commit }),
        change(2, TransactionChange::End(end)),
        TransactionCommand::Marker(Marker { producer: producer(2), end: End { number: 7, outcome, next_epoch: 1 } }),
        change(3, TransactionChange::Abort { number: 8 }),
        change(4, TransactionChange::Abort { number: 9 }),
        TransactionCommand::Complete(vec![("id-4".to_owned(), 9)]),
        TransactionCommand::ExpireIds { expiration_ms: 604_800_000 },
    ]);
    commands
}

#[test]
fn transactions() {
    check("5/coordinator-transactions", |golden| {
        let mut shard = CoordinatorMachine::default();
        for (index, command) in (1..).zip(transaction_commands()) {
            let command = Command::Transaction(Named(command));
            pin(golden, &format!("command {index}"), &command);
            let reply = shard.apply(At { index, term: 7, leader_ts: 1_700_000_000_000 }, command);
            pin(golden, &format!("reply {index}"), &reply);
            assert!(shard_codec::encode(&shard).len() <= shard.stored_bytes(), "after command {index}");
        }
        pin_shard(golden, "CoordinatorMachine", &shard);

        assert_eq!(shard.restore_transactions(), 1);
        pin_shard(golden, "CoordinatorMachine after a restore", &shard);
    });
}
