//! Commands of the controller, as its log stores them.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::balance::Move;
use model::controller::migrations::{
    MigratedTopic, Migration, MigrationChange, MigrationCommand, MigrationSource, NoteChange, RunReport, Side,
};
use model::controller::quotas::{QuotaChange, QuotaEntity, QuotaKey, QuotaName};
use model::controller::sections::ArchiveSettings;
use model::controller::topology::{ExchangeSpec, StreamSwitch, TopologyChange};
use model::controller::{
    AllocateProducerIds, AlterConfigs, AlterReplicas, Automate, Command, ConfigOp, ConfigResource, CreatePartitions,
    CreateTopics, DeleteTopics, Endpoint, FeatureUpdate, FirstLevel, IncrementalAlterConfigs, IncrementalChange,
    MorePartitions, NewTopic, OpKind, Operate, OperationKind, OperationState, Placing, Progress, Registration,
    ReplicaChange, ReportReplicas, Terms, TopicRef, TopologyCommand, UpdateFeatures, Wanted,
};
use model::exchange::ExchangeKind;
use model::named::Named;
use model::{GroupId, NodeId, PartitionIndex, StoreId, TopicId};

use super::topology::binding;
use super::{check, pin, replica, variants};

pub(super) const TOPIC: TopicId = TopicId([7; 16]);

/// Every key, every part of an entity, and a removal.
pub(super) fn quota_changes() -> Vec<QuotaChange> {
    let client = QuotaEntity { client_id: Some(QuotaName::Default), ..QuotaEntity::of_user("ann") };
    let address = QuotaEntity { ip: Some(QuotaName::Named("192.0.2.1".to_owned())), ..QuotaEntity::default() };
    let change = |entity, keys: &[QuotaKey], value| {
        QuotaChange::new(entity, keys.iter().map(|key| (key.name(), value))).unwrap()
    };
    vec![
        change(client.clone(), &[QuotaKey::ProducerByteRate, QuotaKey::ConsumerByteRate], Some(1_024.0)),
        change(client, &[QuotaKey::ControllerMutationRate, QuotaKey::RequestPercentage], Some(0.5)),
        change(address, &[QuotaKey::ConnectionCreationRate], Some(10.0)),
        change(QuotaEntity::of_user("bob"), &[QuotaKey::MaxChannels], Some(0.0)),
        change(QuotaEntity::of_user("bob"), &[QuotaKey::ProducerByteRate], None),
        change(QuotaEntity::of_vhost("/"), &[QuotaKey::MaxConnections, QuotaKey::MaxQueues], Some(3.0)),
    ]
}

pub(super) fn nodes(numbers: impl IntoIterator<Item = u32>) -> Vec<NodeId> {
    numbers.into_iter().map(NodeId).collect()
}

pub(super) fn texts(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

pub(super) fn endpoint(port: u16) -> Endpoint {
    Endpoint { host: "n2.example".to_owned(), port }
}

pub(super) fn one_move() -> Move {
    Move {
        topic: "orders".to_owned(),
        index: PartitionIndex(3),
        from: nodes([1, 2]),
        to: nodes([2, 3]),
        bytes: 1 << 40,
    }
}

pub(super) fn registration() -> Registration {
    let listeners = BTreeMap::from([("kafka".to_owned(), endpoint(9092)), ("peer".to_owned(), endpoint(9094))]);
    Registration { id: NodeId(2), store: StoreId(u64::MAX / 3), listeners, rack: Some("a".to_owned()) }
}

fn create_topics() -> CreateTopics {
    let new = NewTopic {
        name: "orders".to_owned(),
        id: TOPIC,
        partitions: -1,
        replication: 3,
        assignments: BTreeMap::from([(0, nodes([1, 2])), (1, nodes([300]))]),
        configs: texts(&[("cleanup.policy", "compact")]),
    };
    CreateTopics { topics: vec![new], validate_only: true, auto: true }
}

fn create_partitions() -> CreatePartitions {
    let placed = vec![nodes([1, 2]), nodes([3])];
    let more = MorePartitions { topic: "orders".to_owned(), count: 12, assignments: Some(placed) };
    CreatePartitions { topics: vec![more.clone(), MorePartitions { assignments: None, ..more }], validate_only: true }
}

fn alter_replicas(to: Wanted) -> AlterReplicas {
    let (topic, index) = ("orders".to_owned(), PartitionIndex(3));
    AlterReplicas { changes: vec![ReplicaChange { topic, index, revision: Some(4), to }], may_change_count: true }
}

fn topology() -> Box<TopologyCommand> {
    Box::new(TopologyCommand { vhost: "/".to_owned(), change: TopologyChange::AddVhost })
}

fn alter_configs() -> AlterConfigs {
    let (cluster, node) = (ConfigResource::Cluster, ConfigResource::Node(NodeId(2)));
    let configs = texts(&[("retention.ms", "-1")]);
    let topic = ConfigResource::Topic("orders".to_owned());
    AlterConfigs { changes: [topic, cluster, node].map(|one| (one, configs.clone())).into(), validate_only: true }
}

fn incremental() -> IncrementalAlterConfigs {
    let op = |kind, value: Option<&str>| ConfigOp { key: "a.key".to_owned(), kind, value: value.map(str::to_owned) };
    let ops = vec![op(OpKind::Set, Some("1")), op(OpKind::Delete, None)];
    let change = IncrementalChange { resource: ConfigResource::Cluster, ops };
    IncrementalAlterConfigs { changes: vec![change], validate_only: true }
}

#[test]
fn commands() {
    check("1/controller", |golden| {
        let terms = Terms { dead: [NodeId(3)].into(), replicas_per_node_max: 4_000 };
        let update = FeatureUpdate { name: "share.version".to_owned(), level: 1, may_lower: true };
        let upgrade = FeatureUpdate { name: "storage.version".to_owned(), level: 2, may_lower: true };
        let voters = [replica(1), replica(2)].into();
        variants!(golden, Command {
            Found: Command::Found { cluster_id: "flotilla-test".to_owned(), founders: 3 };
            RegisterNode: Command::RegisterNode(registration()),
                Command::RegisterNode(Registration { rack: None, ..registration() });
            UpdateNode: Command::UpdateNode(registration());
            CreateTopics: Command::CreateTopics(create_topics());
            DeleteTopics: Command::DeleteTopics(DeleteTopics {
                topics: vec![TopicRef::Name("orders".to_owned()), TopicRef::Id(TOPIC)],
            });
            CreatePartitions: Command::CreatePartitions(create_partitions());
            AlterConfigs: Command::AlterConfigs(alter_configs());
            IncrementalAlterConfigs: Command::IncrementalAlterConfigs(incremental());
            AllocateProducerIds: Command::AllocateProducerIds(AllocateProducerIds { node: NodeId(2), count: 1_000 });
            Place: Command::Place { terms, what: Placing::RemoveNode(NodeId(4)) };
            ReportReplicas: Command::ReportReplicas(ReportReplicas { group: GroupId(1024), revision: 2, voters });
            Operate: Command::Operate(Operate::Restore(NodeId(2)));
            UpdateFeatures: Command::UpdateFeatures(UpdateFeatures { updates: vec![update], validate_only: true });
            Upgrade: Command::Upgrade(UpdateFeatures { updates: vec![upgrade], validate_only: false });
            Topology: Command::Topology(topology());
            Begin: Command::Begin(Named(first_level(4))),
                Command::Begin(Named(FirstLevel { security: super::security::changes(), ..first_level(4) }));
            Secure: Command::Secure(Named(super::security::changes()));
            SwitchStreams: Command::SwitchStreams(Named(StreamSwitch { enabled: true }));
            SetArchive: Command::SetArchive(Named(ArchiveSettings { is_on: true, every_ms: 60_000, keep_ms: 1 << 30 }));
            SetQuotas: Command::SetQuotas(Named(quota_changes()));
            Migrate: migration_command(MigrationChange::Start(migration_record().source));
        });
    });
}

pub(super) fn first_level(level: i16) -> FirstLevel {
    FirstLevel { level, security: Vec::new(), streams: false, configs: BTreeMap::new() }
}

#[test]
fn begin_with_configs() {
    check("8/controller-begin", |golden| {
        let configs = BTreeMap::from([("num.partitions".to_owned(), "1".to_owned())]);
        pin(golden, "Begin", &Command::Begin(Named(FirstLevel { configs, ..first_level(8) })));
    });
}

#[test]
fn begin_with_streams() {
    check("6/controller-begin", |golden| {
        pin(golden, "Begin", &Command::Begin(Named(FirstLevel { streams: true, ..first_level(6) })));
    });
}

/// Whole commands of level 3, in the form that the controller's leader proposes.
#[test]
fn commands_of_level_3() {
    check("3/controller", |golden| {
        let update = FeatureUpdate { name: "storage.version".to_owned(), level: 3, may_lower: true };
        pin(golden, "Upgrade", &Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));

        let resources = [ConfigResource::Group("billing".to_owned()), ConfigResource::ClientMetrics("all".to_owned())];
        let changes = resources.map(|resource| (resource, texts(&[("a.key", "1")]))).into();
        pin(golden, "AlterConfigs", &Command::AlterConfigs(AlterConfigs { changes, validate_only: false }));

        let spec = ExchangeSpec { kind: ExchangeKind::ModulusHash, ..ExchangeSpec::default() };
        let change = TopologyChange::DeclareExchangeAs("spread".to_owned(), spec, binding().arguments);
        let command = Command::Topology(Box::new(TopologyCommand { vhost: "/".to_owned(), change }));
        pin(golden, "Place", &command.on(Terms { dead: [NodeId(3)].into(), replicas_per_node_max: 4_000 }));
    });
}

#[test]
fn commands_that_place_replicas() {
    check("1/controller-placing", |golden| {
        variants!(golden, Placing {
            CreateTopics: Placing::CreateTopics(create_topics());
            CreatePartitions: Placing::CreatePartitions(create_partitions());
            AlterReplicas: Placing::AlterReplicas(alter_replicas(Wanted::Before));
            ReplaceStore: Placing::ReplaceStore(registration());
            RemoveNode: Placing::RemoveNode(NodeId(300));
            Topology: Placing::Topology(topology());
        });
        variants!(golden, Wanted {
            On: Wanted::On(nodes([1, 300]));
            Before: Wanted::Before;
            Renewed: Wanted::Renewed(NodeId(2));
        });
    });
}

#[test]
fn long_work() {
    check("1/controller-operate", |golden| {
        let progress = Progress {
            id: 3,
            done: [1, 300].into(),
            changed: BTreeMap::from([(2, nodes([1, 2]))]),
            more: vec![one_move()],
            handed_over: Some(4),
            note: "a note".to_owned(),
        };
        let start = |kind| Operate::Start { token: u64::MAX / 3, kind, moves: vec![one_move()], total: 12 };
        let note = "cancelled".to_owned();
        variants!(golden, Operate {
            Start: start(OperationKind::Drain(NodeId(2)));
            Steer: Operate::Steer { id: 3, to: OperationState::Cancelled, note };
            Progress: Operate::Progress(progress), Operate::Progress(Progress::default());
            Restore: Operate::Restore(NodeId(2));
            Drain: Operate::Drain(Named(model::controller::operations::Drain { token: 7, node: NodeId(2), total: 12 }));
            ForgetFounders: Operate::ForgetFounders;
            Automate: Operate::Automate(Named(Automate::LiftHolds));
        });
        variants!(golden, OperationKind {
            Rebalance: OperationKind::Rebalance;
            Move: OperationKind::Move;
            Drain: OperationKind::Drain(NodeId(2));
            Decommission: OperationKind::Decommission(NodeId(300));
            Repair: OperationKind::Repair(NodeId(300));
            AutomaticRebalance: OperationKind::AutomaticRebalance;
        });
        variants!(golden, OperationState {
            Running: OperationState::Running;
            Paused: OperationState::Paused;
            Cancelled: OperationState::Cancelled;
            Finished: OperationState::Finished;
            Failed: OperationState::Failed;
        });
    });
}

#[test]
fn parts_of_configs() {
    check("1/controller-configs", |golden| {
        variants!(golden, ConfigResource {
            Topic: ConfigResource::Topic("orders".to_owned());
            Cluster: ConfigResource::Cluster;
            Node: ConfigResource::Node(NodeId(300));
            Group: ConfigResource::Group("billing".to_owned());
            ClientMetrics: ConfigResource::ClientMetrics("all".to_owned());
        });
        variants!(golden, OpKind {
            Set: OpKind::Set;
            Delete: OpKind::Delete;
            Append: OpKind::Append;
            Subtract: OpKind::Subtract;
        });
        variants!(golden, TopicRef {
            Name: TopicRef::Name("orders".to_owned());
            Id: TopicRef::Id(TOPIC);
        });
    });
}

pub(super) fn migration_command(change: MigrationChange) -> Command {
    let notes = vec![NoteChange::set("gaps", Some("3..7".to_owned())), NoteChange::swap("stop", None, None)];
    Command::Migrate(Named(Box::new(MigrationCommand { name: "old".to_owned(), epoch: None, change, notes })))
}

pub(super) fn migration_record() -> Migration {
    let topic = MigratedTopic { id: TOPIC, side: Side::Source, epoch: 9, copies_back: false, was_writable: false };
    let sides = [Side::Source, Side::Flotilla, Side::Returning, Side::Returned, Side::Released];
    Migration {
        name: "old".to_owned(),
        source: MigrationSource {
            url: "kafka://old:9092".to_owned(),
            identity: "one".to_owned(),
            only: vec!["o*".to_owned()],
        },
        epoch: 8,
        topics: Arc::new([("orders".to_owned(), topic)].into()),
        groups: Arc::new(sides.map(|side| (side.to_string(), side)).into()),
        notes: Arc::new([("gaps".to_owned(), Arc::<str>::from("3..7"))].into()),
        report: RunReport {
            lag: Some(5),
            lag_back: None,
            remaining_seconds: Some(2),
            problems: vec!["a gap".to_owned()],
        },
        reported_ms: 2_000,
    }
}

#[test]
fn automation() {
    fn pin(golden: &mut super::Golden, name: &str, command: &Automate) {
        super::pin(golden, name, &Named(command.clone()));
    }
    check("7/automation", |golden| {
        variants!(golden, Automate {
            Repair: Automate::Repair { token: u64::MAX / 3, node: NodeId(3), moves: vec![one_move()] };
            Rebalance: Automate::Rebalance { token: 7, newcomers: [NodeId(4)].into(), moves: vec![one_move()] };
            Withdraw: Automate::Withdraw { id: 3, note: "not needed".to_owned() };
            LiftHolds: Automate::LiftHolds;
            Pin: Automate::Pin([GroupId(1024)].into());
            Unpin: Automate::Unpin([GroupId(1024)].into());
            SpreadTraffic: Automate::SpreadTraffic { token: 7, moves: vec![one_move()] };
        });
    });
}
