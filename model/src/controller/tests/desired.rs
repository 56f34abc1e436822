//! Which partitions gain replicas when the cluster grows.

use super::*;
use crate::balance::Move;
use crate::controller::desired::growth;
use crate::controller::topology::{DEFAULT_VHOST, NewQueue, Owner, QueueSpec, TopologyChange};
use crate::level::Level;

fn founded_at(level: Level, nodes: u32) -> ControllerMachine {
    let mut machine = cluster(nodes);
    let first = FirstLevel { level: level.number(), security: Vec::new(), streams: false, configs: Default::default() };
    apply(&mut machine, Command::Begin(Named(first)));
    machine
}

/// Applies a command that must change the metadata, by no more bytes than the leader estimates.
fn change(machine: &mut ControllerMachine, command: Command) {
    let version = machine.image().version;
    let reply = counted(machine, At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default());
    assert_eq!(reply.version, version + 1, "{reply:?}");
}

fn single(name: &str, number: u8) -> NewTopic {
    NewTopic { partitions: 1, ..topic(name, number) }
}

fn declare(name: &str, number: u8, exclusive: Option<Owner>) -> Command {
    let spec = QueueSpec { exclusive, ..QueueSpec::default() };
    let queue = NewQueue { name: name.to_owned(), spec, topic: TopicId([number; 16]), server_named: false };
    let change = TopologyChange::DeclareQueue(queue);
    Command::Topology(Box::new(TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change }))
}

fn partition(machine: &ControllerMachine, name: &str) -> Partition {
    machine.image().topic(name).unwrap().partitions[0].clone()
}

fn nodes(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Reassigns the first partition of a topic. An operation names the revision, and a Kafka client does not.
fn reassign(machine: &mut ControllerMachine, name: &str, to: Wanted, by_client: bool) {
    let revision = (!by_client).then(|| partition(machine, name).revision);
    let changes = vec![ReplicaChange { topic: name.to_owned(), index: PartitionIndex(0), revision, to }];
    let what = Placing::AlterReplicas(AlterReplicas { changes, may_change_count: true });
    let reply = apply(machine, Command::Place { terms: Terms::default(), what });
    assert_eq!(reply.outcome, Outcome::Each(vec![Ok(())]));
}

fn finish(machine: &mut ControllerMachine, name: &str) {
    let placed = partition(machine, name);
    let report = ReportReplicas { group: placed.group, revision: placed.revision, voters: placed.wanted().collect() };
    change(machine, Command::ReportReplicas(report));
}

/// The partitions that would gain replicas on the nodes `1..=count`, each with its desired number.
fn growing(machine: &ControllerMachine, count: u32, allows_even: bool) -> String {
    let image = ControllerMachine::restore(machine.snapshot()).image();
    let growth = growth(&image, (1..=count).map(NodeId).collect(), allows_even);
    let names = growth.desired.iter().map(|((topic, index), replicas)| format!("{topic}-{index}:{replicas}"));
    names.collect::<Vec<_>>().join(" ")
}

fn records(machine: &ControllerMachine) -> usize {
    machine.image().settings.sections.desired_replicas.len()
}

#[test]
fn only_logs_that_took_the_default_grow() {
    let mut machine = founded_at(Level::V8, 1);
    let chosen = NewTopic { replication: 1, ..single("chosen", 2) };
    let assigned = NewTopic { assignments: BTreeMap::from([(0, nodes(&[1]))]), ..topic("assigned", 3) };
    change(&mut machine, create(vec![single("t", 1), chosen, assigned, topic(internal::CONSUMER_OFFSETS, 4)]));
    change(&mut machine, declare("jobs", 5, None));
    change(&mut machine, declare("replies", 6, Some(Owner { node: NodeId(1), boot: 1, connection: 1 })));
    let more = ["t", "chosen"].map(|name| MorePartitions { topic: name.to_owned(), count: 2, assignments: None });
    change(&mut machine, Command::CreatePartitions(CreatePartitions { topics: more.to_vec(), validate_only: false }));

    assert_eq!(growing(&machine, 3, false), "jobs-0:3 t-0:3 t-1:3");
    assert_eq!(growing(&machine, 2, true), "jobs-0:3 t-0:3 t-1:3");
    assert_eq!(growing(&machine, 2, false), "");
    assert_eq!(growing(&machine, 1, true), "");

    change(&mut machine, Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Name("t".to_owned())] }));
    assert_eq!(records(&machine), 1);
}

#[test]
fn a_cluster_that_is_large_enough_records_nothing() {
    let mut machine = founded_at(Level::V8, 3);
    change(&mut machine, create(vec![topic("t", 1)]));
    assert_eq!(records(&machine), 0);
}

#[test]
fn a_log_grows_until_it_has_its_replicas_or_an_operator_chooses_their_number() {
    let mut machine = founded_at(Level::V8, 1);
    change(&mut machine, create(vec![single("a", 1), single("b", 2), single("c", 3)]));
    for id in [2, 3] {
        apply(&mut machine, register(id, id.into(), None));
    }

    reassign(&mut machine, "a", Wanted::On(nodes(&[1, 2, 3])), false);
    reassign(&mut machine, "b", Wanted::On(nodes(&[1, 2])), false);
    reassign(&mut machine, "c", Wanted::On(nodes(&[1, 2])), true);
    assert_eq!(growing(&machine, 3, true), "", "all are being reassigned");
    reassign(&mut machine, "a", Wanted::Before, false);
    for name in ["a", "b", "c"] {
        finish(&mut machine, name);
    }
    assert_eq!(growing(&machine, 3, false), "a-0:3 b-0:3");

    reassign(&mut machine, "a", Wanted::On(nodes(&[1, 2, 3])), false);
    finish(&mut machine, "a");
    reassign(&mut machine, "b", Wanted::On(nodes(&[2])), false);
    assert_eq!(records(&machine), 0);
}

#[test]
fn older_queues_grow_after_the_upgrade_unless_they_are_pinned() {
    let mut machine = founded_at(Level::V7, 1);
    change(&mut machine, create(vec![single("t", 1)]));
    change(&mut machine, declare("jobs", 2, None));
    change(&mut machine, declare("pinned", 3, None));
    change(&mut machine, declare("replies", 4, Some(Owner { node: NodeId(1), boot: 1, connection: 1 })));
    let pins = BTreeSet::from([partition(&machine, "pinned").group]);
    change(&mut machine, Command::Operate(Operate::Automate(Named(Automate::Pin(pins.clone())))));
    assert_eq!(records(&machine), 0, "the previous release could not read a record");

    let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: Level::V8.number(), may_lower: false };
    apply(&mut machine, Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));
    assert_eq!(growing(&machine, 3, false), "jobs-0:3");
    change(&mut machine, Command::Operate(Operate::Automate(Named(Automate::Unpin(pins)))));
    assert_eq!(growing(&machine, 3, false), "jobs-0:3 pinned-0:3");
}

#[test]
fn a_replica_that_a_decommission_drops_returns() {
    let mut machine = founded_at(Level::V8, 3);
    let assignments = BTreeMap::from([(0, nodes(&[1, 2, 3]))]);
    change(&mut machine, create(vec![NewTopic { assignments, ..topic("t", 1) }]));

    let to = nodes(&[1, 2]);
    let one =
        Move { topic: "t".to_owned(), index: PartitionIndex(0), from: nodes(&[1, 2, 3]), to: to.clone(), bytes: 0 };
    let kind = OperationKind::Decommission(NodeId(3));
    change(&mut machine, Command::Operate(Operate::Start { token: 1, kind, moves: vec![one], total: 0 }));
    reassign(&mut machine, "t", Wanted::On(to), false);
    finish(&mut machine, "t");
    assert_eq!(growing(&machine, 3, false), "t-0:3");
}

#[test]
fn a_restore_into_a_smaller_cluster_remembers_each_replication_factor() {
    let mut machine = founded_at(Level::V8, 5);
    let with = |name, number, replication| NewTopic { replication, ..single(name, number) };
    change(&mut machine, create(vec![single("default", 1), with("five", 2, 5), with("one", 3, 1)]));
    let restored = |machine: &ControllerMachine, count: u32| {
        let stores = (1..=count).map(|id| (NodeId(id), StoreId(id.into()))).collect();
        ControllerMachine::restore(machine.snapshot().transplant("new".to_owned(), &stores, &BTreeSet::new()).unwrap())
    };

    assert_eq!(growing(&restored(&machine, 3), 5, false), "five-0:5");
    let alone = restored(&restored(&machine, 3), 1);
    assert_eq!(growing(&alone, 5, false), "default-0:3 five-0:5");
    assert_eq!(growing(&restored(&alone, 3), 3, false), "default-0:3 five-0:5");
}
