//! The snapshot of a controller: its whole image.

use std::collections::BTreeMap;

use model::controller::annotations::Annotations;
use model::controller::automation::AutomationState;
use model::controller::configs::ConfigChange;
use model::controller::image::{Node, Settings, Snapshot, Topic};
use model::controller::quotas::{QuotaChange, QuotaEntity};
use model::controller::retired::Retired;
use model::controller::sections::{ArchiveSettings, Sections};
use model::controller::topology::Origin;
use model::controller::topology::{Queue, VhostSnapshot};
use model::controller::{
    Command, ConfigResource, ControllerMachine, CreatedTopic, Duty, Operation, OperationKind, OperationState, Partition,
};
use model::machine::{At, Out};
use model::named::Named;
use model::{GroupId, NodeId, StoreId};
use storage::codec;

use super::controller::{TOPIC, endpoint, one_move, quota_changes, texts};
use super::topology::{binding, exchange_spec, policy, queue_spec};
use super::{at, check, pin, replica, variants};
use crate::machine::Machine;
use crate::published::State;
use crate::snapshot::image_codec;

const NOW: i64 = 1_700_000_000_000;

fn node(id: u32) -> Node {
    Node {
        id: NodeId(id),
        store: StoreId(u64::MAX - u64::from(id)),
        listeners: BTreeMap::from([("peer".to_owned(), endpoint(9094))]),
        rack: Some("a".to_owned()),
        epoch: 5,
        incarnation: 2,
    }
}

fn topic() -> Topic {
    let partition = Partition {
        group: GroupId(1024),
        revision: 3,
        replicas: vec![replica(1), replica(2)],
        adding: [replica(3)].into(),
        removing: [replica(1)].into(),
        is_changing: true,
        is_settled: true,
    };
    let configs = texts(&[("cleanup.policy", "compact")]);
    Topic { id: TOPIC, name: "orders".to_owned(), configs, partitions: vec![partition] }
}

fn operation() -> Operation {
    Operation {
        id: 3,
        token: u64::MAX / 3,
        kind: OperationKind::Decommission(NodeId(4)),
        state: OperationState::Paused,
        started_ms: NOW,
        changed_ms: NOW + 1,
        moves: vec![one_move()],
        done: [0, 300].into(),
        total: 12,
        finished: 2,
        bytes: 1 << 40,
        bytes_done: 1 << 39,
        note: "paused".to_owned(),
    }
}

fn settings() -> Settings {
    let change = ConfigChange {
        version: 300,
        at_ms: NOW,
        resource: ConfigResource::Cluster,
        key: "a.key".to_owned(),
        before: Some("1".to_owned()),
        after: None,
    };
    Settings {
        cluster: texts(&[("a.key", "1")]),
        nodes: BTreeMap::from([(NodeId(2), texts(&[("another.key", "2")]))]),
        changes: [change].into(),
        features: BTreeMap::from([("share.version".to_owned(), 1)]),
        ..Settings::default()
    }
}

fn vhost() -> VhostSnapshot {
    let (vhost, name) = ("/".to_owned(), "orders".to_owned());
    let queue =
        Queue { vhost, name, spec: queue_spec(), topic: TOPIC, partition_group: GroupId(1024), made_topic: true };
    VhostSnapshot {
        name: "/".to_owned(),
        queues: vec![queue],
        exchanges: vec![("events".to_owned(), exchange_spec())],
        bindings: vec![binding()],
        policies: vec![("policy".to_owned(), policy())],
    }
}

fn image() -> Snapshot {
    // The fields of these types are private.
    let retired = Retired { node: NodeId(9), store: StoreId(90), incarnation: 2 };
    let retired = codec::decode(&codec::encode(&(vec![retired], 1_u32)), codec::LIMIT_MAX).unwrap();
    Snapshot {
        cluster_id: "flotilla-test".to_owned(),
        founders: 3,
        version: 70_000,
        nodes: vec![node(1), Node { rack: None, ..node(2) }],
        topics: vec![topic()],
        settings: settings(),
        next_group: GroupId(1025),
        next_producer_id: 5_000,
        deleted: vec![CreatedTopic { name: "old".to_owned(), id: TOPIC, partitions: 12, replication: 3 }],
        duties: BTreeMap::from([(NodeId(2), Duty::Drained)]),
        operations: vec![operation()],
        retired,
        topology: vec![vhost()],
        annotations: None,
    }
}

#[test]
fn controller() {
    let image = image();
    assert_eq!(image_codec::encode(&image), codec::encode(&image), "version 1 below storage level 3");
    let machine = ControllerMachine::restore(image.clone());
    assert_eq!(machine.snapshot(), image, "the machine begins where it was");
    check("1/controller-snapshot", |golden| {
        pin(golden, "Snapshot", &image);
        pin(golden, "Snapshot of nothing", &ControllerMachine::default().snapshot());
        variants!(golden, Duty {
            Drained: Duty::Drained;
            Leaving: Duty::Leaving;
        });
    });
}

/// A controller that has something in each field of [`Annotations`].
fn at_level3() -> ControllerMachine {
    let mut image = image();
    image.settings.features.insert("storage.version".to_owned(), 3);
    let vhost = &mut image.topology[0];
    vhost.queues[0].spec.declared = Some(binding().arguments);
    vhost.exchanges[0].1.declared = Some(BTreeMap::new());
    vhost.policies[0].1.declared = Some(policy().as_declared());
    let configs = BTreeMap::from([(ConfigResource::Group("readers".to_owned()), texts(&[("a.key", "1")]))]);
    let vhosts = image.topology.iter().map(|vhost| (vhost.name.clone(), super::topology::vhost_metadata())).collect();
    let annotations = Annotations { configs, vhosts, ..Annotations::default() };
    ControllerMachine::restore(Snapshot { annotations: Some(annotations), ..image })
}

fn encode(machine: &ControllerMachine) -> Vec<u8> {
    image_codec::encode(&machine.snapshot()).to_vec()
}

fn decode(bytes: &[u8]) -> Result<ControllerMachine, storage::Error> {
    image_codec::decode(bytes, codec::LIMIT_MAX).map(ControllerMachine::restore)
}

#[test]
fn controller_at_level3() {
    let mut empty = ControllerMachine::default().snapshot();
    empty.settings.features.insert("storage.version".to_owned(), 3);

    check("3/controller-snapshot", |golden| {
        golden.value("Snapshot", &at_level3(), encode, decode);
        golden.value("Snapshot of nothing", &ControllerMachine::restore(empty), encode, decode);
    });
}

fn at_level4(sections: Sections) -> ControllerMachine {
    let mut image = at_level3().snapshot();
    image.settings.features.insert("storage.version".to_owned(), 4);
    image.settings.sections = sections.into();
    ControllerMachine::restore(image)
}

#[test]
fn controller_at_level4() {
    check("4/controller-snapshot", |golden| {
        golden.value("Snapshot", &at_level4(Sections::default()), encode, decode);

        let mut sections = Sections::default();
        sections.founded_at.replace(4);
        golden.value("Snapshot of a new cluster", &at_level4(sections), encode, decode);
    });
}

#[test]
fn policies_that_spare_classic_queues() {
    let mut sections = Sections::default();
    sections.policies_sparing_classic.insert(("/".to_owned(), "limit".to_owned()));
    check("4/policies-sparing-classic", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn streams_enabled() {
    let sections = Sections { streams_enabled: true, ..Sections::default() };
    check("4/streams-enabled", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn streams() {
    let streams = BTreeMap::from([(70_000, Origin::Amqp), (70_001, Origin::Redis)]).into();
    let sections = Sections { streams, ..Sections::default() };
    check("4/streams", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn subject_streams() {
    let streams = BTreeMap::from([(70_000, Origin::Nats)]).into();
    let subject_streams = BTreeMap::from([(70_000, super::topology::subject_stream().into())]).into();
    let sections = Sections { streams, subject_streams, ..Sections::default() };
    check("4/subject-streams", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn redis_strings() {
    let sections = Sections { streams: BTreeMap::from([(70_000, Origin::RedisStrings)]).into(), ..Sections::default() };
    check("5/redis-strings", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn the_settings_of_the_archive() {
    let archive = Some(ArchiveSettings { is_on: true, every_ms: 60_000, keep_ms: 604_800_000 });
    let sections = Sections { archive, ..Sections::default() };
    check("5/archive-settings", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn quotas() {
    let mut machine = ControllerMachine::new();
    let at = At { index: 1, term: 1, leader_ts: 0 };
    machine.apply(at, Command::SetQuotas(Named(quota_changes())), &mut Out::default());
    let sections = Sections { quotas: machine.image().quotas().clone(), ..Sections::default() };
    check("5/quotas", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn disk_quotas() {
    let changes = [QuotaEntity::of_vhost("/"), QuotaEntity::of_topic_prefix("shop.")]
        .map(|entity| QuotaChange::new(entity, [("max-disk-bytes", Some(1e12))]).unwrap());
    let mut machine = ControllerMachine::new();
    let at = At { index: 1, term: 1, leader_ts: 0 };
    machine.apply(at, Command::SetQuotas(Named(changes.to_vec())), &mut Out::default());
    let sections = Sections { quotas: machine.image().quotas().clone(), ..Sections::default() };
    check("6/disk-quotas", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn automation() {
    let automation = AutomationState {
        pins: [GroupId(1024)].into(),
        newcomers: [NodeId(4)].into(),
        repair_cancelled_ms: Some(1_800_000_000_000),
        rebalance_cancelled_ms: Some(1_800_000_000_001),
        traffic_moves_ms: [(1025, 1_800_000_000_002)].into(),
    };
    let sections = Sections { automation: automation.into(), ..Sections::default() };
    check("7/automation-state", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn desired_replicas() {
    let sections = Sections { desired_replicas: BTreeMap::from([(1024, 3)]).into(), ..Sections::default() };
    check("8/desired-replicas", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn auto_created_topics() {
    let sections = Sections { auto_created_topics: std::sync::Arc::new([1024].into()), ..Sections::default() };
    check("8/auto-created-topics", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn migrations() {
    let migrations = BTreeMap::from([("old".to_owned(), super::controller::migration_record().into())]);
    let sections = Sections { migrations, ..Sections::default() };
    check("6/migrations", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn security() {
    let sections = Sections { security: super::security::section().into(), ..Sections::default() };
    check("4/security", |golden| golden.value("Snapshot", &at_level4(sections), encode, decode));
}

#[test]
fn a_snapshot_with_an_unknown_section_is_rejected() {
    let image = at_level4(Sections::default()).snapshot();
    let newer = (&image, image.annotations.as_ref().unwrap(), Named(BTreeMap::from([("later", 1)])));

    let refused = decode(&codec::encode_version(3, &newer)).unwrap_err().to_string();
    assert!(refused.contains("does not know the field later"), "{refused}");
}

/// Nodes of different builds compare digests: another digest of the same state would be a false alarm.
#[test]
fn digests() {
    check("17/digests", |golden| {
        let machines = [ControllerMachine::restore(image()), at_level3(), at_level4(Sections::default())];
        for (level, machine) in [1, 3, 4].into_iter().zip(machines) {
            let state = State { last: Some(at(300).into()), ..State::new(Machine::Controller(Box::new(machine))) };
            pin(golden, &format!("Controller at level {level}"), &Named(state.state_digest().unwrap()));
        }
    });
}
