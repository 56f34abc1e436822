//! Recovery from a lost majority through `/v1/cluster/recover`.
mod damage;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use model::assign::TopicPartition;
use model::config::AUTOMATION;
use model::controller::security::{Role, SecurityChange, UserChange};
use model::controller::topology::Arguments;
use model::controller::{NewTopic, Partition, STORAGE_VERSION};
use model::coordinator::{Command, Commit, CoordinatorMachine, Offset, Reply, Who};
use model::cursor::ackset::{Reason, Verdict};
use model::transaction::{Begin, Outcome, ProducerEpoch, digest};
use model::{GroupId, NodeId, PartitionIndex};
use node::Node;
use node::access::{Caller, Permit, TransactionalId, passwords};
use node::client::{Client, Member};
use node::cluster::{PartitionRef, SettingsChange, random_topic_id};
use node::config::Secret;
use node::groups::{InitProducer, ProducerCall};
use node::handles::NodeHandles;
use node::log::AppendRequest;
use node::platform::formats::Formats;
use node::rpc::recovery::RecoveryStep;
use node::rpc::requests::TakeRecoveryStep;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use crate::cluster::admin::ask;
use crate::cluster::markers::{begin, in_transaction};
use crate::cluster::v1::{V1, column};
use crate::cluster::world::{WAIT_TIMEOUT, World, append, eventually, read_all, ready, request, topic_as};
use crate::queues::{Consumer, declare, numbers, publish, texts};

const RECOVER: &str = "POST /v1/cluster/recover";
const TRANSACTION: &str = "till";

fn replica(handles: &NodeHandles, group: GroupId) -> Option<raft::Group> {
    handles.cluster.replicas().raft_groups().into_iter().find(|raft| raft.id() == group)
}

/// The index and the placement of the shard that coordinates a group or a transactional id.
fn shard_of(handles: &NodeHandles, id: &str) -> (PartitionIndex, Partition) {
    let image = handles.image();
    let (topic, index) = image.shard_of(id).unwrap();
    (index, image.topic_by_id(topic).unwrap().partition(index).unwrap().clone())
}

/// A cluster in which the nodes 1, 2 and 3 are the controller's voters.
struct Scene {
    world: World,
    nodes: BTreeMap<u32, Node>,
}

impl Scene {
    async fn new(count: u32) -> Self {
        Self::of(World::new(count, 3)).await
    }

    async fn of(world: World) -> Self {
        let mut scene = Self { world, nodes: BTreeMap::new() };
        let count = scene.world.disks.len();
        for node in 1..=count as u32 {
            scene.start(node).await;
            // A node that starts before the cluster exists could become one of its founders.
            if node >= 3 {
                scene.all_ready().await;
            }
            // Without the automation, the first three nodes stay the only voters of the controller.
            if node == 3 && count > 3 {
                let set = [(AUTOMATION.to_owned(), "false".to_owned())].into();
                let change = SettingsChange { set, ..SettingsChange::default() };
                scene.handles()[0].cluster.settings().change(&Caller::owner(), change).await.unwrap();
            }
        }
        eventually("all nodes know each other", || scene.all(|handles| handles.image().nodes.len() == count)).await;
        scene
    }

    async fn start(&mut self, node: u32) {
        let mut config = self.world.config(node);
        config.raft.secret = Secret::new("the secret of this cluster");
        // The cache holds no entry, so a recovery reads the disk.
        config.limits.tail_cache_bytes = 64;
        self.nodes.insert(node, self.world.start_with(config).await.unwrap());
    }

    async fn kill(&mut self, nodes: &[u32]) {
        for node in nodes {
            self.nodes.remove(node).unwrap().kill().await;
        }
    }

    fn handles(&self) -> Vec<&NodeHandles> {
        self.nodes.values().map(Node::handles).collect()
    }

    fn all(&self, holds: impl Fn(&NodeHandles) -> bool) -> bool {
        self.handles().into_iter().all(holds)
    }

    async fn all_ready(&self) {
        for handles in self.handles() {
            ready(handles).await;
        }
    }

    async fn v1(&self, node: u32) -> V1 {
        V1::of(&self.nodes[&node]).await
    }

    /// Creates a topic of one partition on `nodes`, and waits until each of them holds its record `before`.
    async fn topic_on(&self, name: &str, nodes: &[u32]) -> PartitionRef {
        let assignments = [(0, nodes.iter().copied().map(NodeId).collect())].into();
        let id = random_topic_id();
        topic_as(&self.handles(), NewTopic { assignments, ..NewTopic::named(name, id) }).await;

        let partition = PartitionRef { topic: id, index: PartitionIndex(0) };
        let offset = append(&self.handles(), partition, "before").await.base_offset;
        self.replicated(partition, offset + 1).await;
        partition
    }

    /// Waits until every replica of the partition has the records below `end`.
    async fn replicated(&self, partition: PartitionRef, end: i64) {
        let has_records = |handles: &NodeHandles| {
            let placed = handles.image().topic_by_id(partition.topic).unwrap().partitions[0].clone();
            let held = replica(handles, placed.group).and_then(|raft| raft.partition(|log| log.next_offset()));
            placed.replica_on(handles.node_id()).is_none() || held >= Some(end)
        };
        eventually("every replica has the records", || self.all(has_records)).await;
    }

    /// Recovers through `node`, and waits until the cluster has repaired itself.
    async fn recover(&self, node: u32, request: Value) -> Value {
        let report = self.v1(node).await.expect(200, RECOVER, &request).await;
        assert_eq!(report["state"], "recovered", "{report}");

        let is_repaired = |handles: &NodeHandles| {
            let image = handles.image();
            let mut partitions = image.topics.values().flat_map(|topic| &topic.partitions);
            image.nodes.len() == self.nodes.len() && partitions.all(|partition| !partition.is_changing)
        };
        eventually("the lost nodes are removed and their replicas replaced", || self.all(is_repaired)).await;
        self.all_ready().await;
        report
    }

    /// Checks that the partition has kept its first record, and replicates a new one.
    async fn continues(&self, partition: PartitionRef) {
        let offset = append(&self.handles(), partition, "after").await.base_offset;
        self.replicated(partition, offset + 1).await;
        let mut values = Vec::from_iter(read_all(&self.handles(), partition).await.into_iter().map(|(_, value)| value));
        values.dedup();
        assert_eq!(values, ["before", "after"]);
    }

    async fn end(self) {
        for node in self.nodes.into_values() {
            node.kill().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_five_are_lost_and_the_controller_keeps_its_majority() {
    let mut scene = Scene::new(5).await;
    let forced = scene.topic_on("forced", &[4, 5, 3]).await;
    let intact = scene.topic_on("intact", &[4, 1, 2]).await;
    let untouched = scene.topic_on("untouched", &[1, 2, 3]).await;
    scene.kill(&[4, 5]).await;

    let v1 = scene.v1(1).await;
    let plan = v1.expect(200, RECOVER, &json!({ "lost": [4, 5], "dry_run": true })).await;
    assert_eq!(plan["state"], "planned");
    assert_eq!(plan["metadata"]["may_have_lost_writes"], false);
    assert_eq!(column(&plan["logs"], "/topic"), json!(["forced", "intact"]));
    assert_eq!(column(&plan["logs"], "/may_have_lost_writes"), json!([true, false]));
    let log = &plan["logs"][0];
    assert_eq!((&log["source"], &log["source_incomplete"]), (&json!(3), &json!(false)));
    assert!(log["end_offset"].as_i64() >= Some(1) && log["last_record_ms"].is_i64(), "{log}");
    assert!(scene.all(|handles| handles.image().nodes.len() == 5
        && handles.cluster.replicas().raft_groups()[0].id() == GroupId::CONTROLLER));

    let report = scene.recover(1, json!({ "lost": [4, 5] })).await;
    assert_eq!(column(&report["logs"], "/outcome"), json!(["forced", "intact"]));
    for partition in [forced, intact, untouched] {
        scene.continues(partition).await;
    }
    let handles = scene.nodes[&1].handles();
    let image = handles.image();
    for (name, has_skipped_terms) in [("forced", true), ("intact", false), ("untouched", false)] {
        let placed = &image.topic(name).unwrap().partitions[0];
        assert_eq!(
            (placed.replicas.len(), handles.leader(placed.group).epoch > 1_000),
            (3, has_skipped_terms),
            "{name}"
        );
    }

    let repeated = scene.v1(2).await.expect(200, RECOVER, &json!({ "lost": [4, 5] })).await;
    assert_eq!((&repeated["state"], &repeated["logs"]), (&json!("nothing_to_do"), &json!([])));
    assert_eq!(handles.image().next_group, image.next_group);
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_five_are_lost_with_the_controllers_majority() {
    let mut scene = Scene::new(5).await;
    let partition = scene.topic_on("orders", &[2, 3, 4]).await;
    let next_group = scene.nodes[&1].handles().image().next_group;
    scene.kill(&[2, 3]).await;

    let report = scene.recover(5, json!({ "lost": [2, 3] })).await;
    assert_eq!(report["metadata"]["may_have_lost_writes"], true);
    assert!(report["warnings"][0].as_str().unwrap().contains("users and ACLs may be undone"), "{report}");
    scene.continues(partition).await;

    scene.topic_on("new", &[1, 4, 5]).await;
    let group = scene.nodes[&1].handles().image().topic("new").unwrap().partitions[0].group;
    assert!(group.0 > next_group.0 + 1_000, "the lost nodes may have used the next ids");
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_recovers_at_the_previous_storage_level_and_rejects_a_lost_node() {
    let mut world = World::new(3, 3);
    world.formats.extend([1, 2, 3].map(|node| (node, Formats { storage: 7, ..Formats::OURS })));
    let mut scene = Scene::of(world).await;
    let partition = scene.topic_on("orders", &[2, 3, 1]).await;
    scene.kill(&[1, 2, 3]).await;
    scene.world.formats.remove(&1);
    scene.start(1).await;

    let report = scene.recover(1, json!({ "lost": [2, 3] })).await;
    assert_eq!(report["logs"][0]["replicas"], json!([1]));
    assert!(report["warnings"].to_string().contains("flotilla topic alter NAME --replication N"), "{report}");
    assert!(report["warnings"].to_string().contains("sequence numbers of lost ones"), "{report}");
    scene.continues(partition).await;
    assert_eq!(scene.nodes[&1].handles().image().feature(STORAGE_VERSION), 7);

    scene.start(2).await;
    let returned = scene.nodes.get_mut(&2).unwrap();
    let error = timeout(WAIT_TIMEOUT, returned.failed()).await.expect("the lost node stops");
    assert!(error.to_string().contains("removed"), "{error}");
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_takes_part_although_the_coordinating_node_has_missed_its_join() {
    let mut scene = Scene { world: World::new(4, 3), nodes: BTreeMap::new() };
    for node in 1..=3 {
        scene.start(node).await;
    }
    scene.all_ready().await;
    scene.kill(&[1]).await;
    scene.start(4).await;
    scene.all_ready().await;
    let partition = scene.topic_on("orders", &[2, 3, 4]).await;
    scene.kill(&[2, 3]).await;

    scene.world.seeds.push(4);
    scene.start(1).await;
    eventually("node 1 hears node 4", || scene.nodes[&1].handles().is_alive(NodeId(4))).await;
    let report = scene.recover(1, json!({ "lost": [2, 3] })).await;
    assert_eq!((&report["survivors"], &report["metadata"]["source"]), (&json!([1, 4]), &json!(4)));
    scene.continues(partition).await;
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_list_of_lost_nodes_changes_nothing() {
    let mut scene = Scene::new(3).await;
    let v1 = scene.v1(1).await;
    v1.rejects(409, RECOVER, &json!({ "lost": [3] }), "still hears node 3").await;
    v1.rejects(404, RECOVER, &json!({ "lost": [9] }), "never had a node 9").await;
    v1.rejects(422, RECOVER, &json!({ "lost": [1] }), "node 1 is serving this request").await;
    v1.rejects(422, RECOVER, &json!({ "lost": [] }), "no node is named as lost").await;
    scene.all_ready().await;

    scene.kill(&[2, 3]).await;
    v1.rejects(503, RECOVER, &json!({ "lost": [3] }), "node 2 must take part").await;
    scene.start(2).await;
    scene.all_ready().await;
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_recovery_survives_a_restart_and_is_finished_through_another_node() {
    let mut scene = Scene::new(3).await;
    let partition = scene.topic_on("orders", &[3, 1]).await;
    scene.kill(&[3]).await;

    let freeze = TakeRecoveryStep { token: 7, step: RecoveryStep::Freeze };
    scene.nodes[&1].handles().call_node(NodeId(1), freeze).await.unwrap();
    let of_other_run = TakeRecoveryStep { token: 8, step: RecoveryStep::Finish };
    let rejection = scene.nodes[&1].handles().call_node(NodeId(1), of_other_run).await.unwrap_err();
    assert_eq!(rejection.to_string(), "another recovery has started");

    scene.kill(&[1]).await;
    scene.start(1).await;
    let frozen = scene.nodes[&1].handles();
    let says_so = || frozen.cluster.health().readiness().reason.contains("repeat `flotilla cluster recover`");
    eventually("the node reports the interrupted recovery", says_so).await;
    let is_reported = async || scene.v1(1).await.get("/v1/health").await.to_string().contains("recovery_unfinished");
    assert!(is_reported().await);
    Box::pin(frozen.monitor.show_health()).await;
    assert!(frozen.metrics().encode().contains("{kind=\"recovery_unfinished\",severity=\"warning\"} 1"));

    scene.recover(2, json!({ "lost": [3] })).await;
    assert!(!is_reported().await);
    scene.continues(partition).await;
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_without_a_survivor_restarts_empty_only_if_that_is_allowed() {
    let mut scene = Scene::new(4).await;
    scene.v1(1).await.expect(200, "POST /v1/queues", &json!({ "name": "jobs" })).await;
    eventually("all nodes know the queue", || scene.all(|handles| handles.image().topic("jobs").is_some())).await;
    let placed = scene.nodes[&1].handles().image().topic("jobs").unwrap().partitions[0].nodes();
    let lost = Vec::from_iter(placed.iter().map(|node| node.0));
    scene.kill(&lost).await;

    let survivor = *scene.nodes.keys().next().unwrap();
    let v1 = scene.v1(survivor).await;
    v1.rejects(409, RECOVER, &json!({ "lost": lost }), "a replica of jobs-0: add --allow-empty").await;
    assert!(scene.all(|handles| handles.image().nodes.len() == 4
        && handles.cluster.replicas().raft_groups()[0].id() == GroupId::CONTROLLER));

    let report = scene.recover(survivor, json!({ "lost": lost, "allow_empty": true })).await;
    assert_eq!((&report["logs"][0]["queue"], &report["logs"][0]["outcome"]), (&json!("jobs"), &json!("empty")));
    v1.expect(200, "POST /v1/messages", &json!({ "routing_key": "jobs", "body": "after" })).await;
    v1.until("/v1/queues", |queues| queues[0]["standing"]["counts"]["ready"].as_u64() >= Some(1)).await;
    scene.end().await;
}

/// Repeats `work` on every node until it succeeds on one, such as a coordinator or a leader.
async fn on_any_node<T, E: Debug>(scene: &Scene, work: impl AsyncFn(&NodeHandles) -> Result<T, E>) -> T {
    let until = Instant::now() + WAIT_TIMEOUT;
    loop {
        for handles in scene.handles() {
            match Box::pin(work(handles)).await {
                Ok(value) => return value,
                Err(error) => assert!(Instant::now() < until, "no node succeeds: {error:?}"),
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Commits an offset for the group `g`, which has no members yet.
async fn commit(scene: &Scene, partition: PartitionRef, offset: i64) {
    let name = "orders".to_owned();
    let offset = Offset { offset, leader_epoch: 1, metadata: String::new(), retention_ms: None, committed_ms: 0, name };
    let offsets = vec![(TopicPartition { topic: partition.topic, partition: partition.index }, offset)];
    let who = Who { group: "g".to_owned(), generation: -1, ..Who::default() };
    let command = Command::Commit(Commit { who, offsets });

    create_shards(scene).await;
    let commit =
        async |handles: &NodeHandles| match handles.groups.group_command("g", Permit::node(command.clone())).await {
            Ok(Reply::Done(Ok(()))) => Ok(()),
            other => Err(other),
        };
    on_any_node(scene, commit).await;
}

/// The first search for a coordinator creates the shards.
async fn create_shards(scene: &Scene) {
    on_any_node(scene, async |handles: &NodeHandles| handles.groups.coordinator("g").await).await;
    eventually("all nodes know the shards", || scene.all(|handles| handles.image().shard_of("g").is_some())).await;
    scene.all_ready().await;
}

fn call_of(producer: ProducerEpoch) -> ProducerCall<'static> {
    ProducerCall { id: Permit::node(TransactionalId(TRANSACTION)), producer, connection: 1, is_v2: false }
}

/// Opens the transaction of [`TRANSACTION`] with one record in `partition`.
async fn open_transaction(scene: &Scene, partition: PartitionRef) -> ProducerEpoch {
    let init = async |handles: &NodeHandles| {
        let id = Permit::node(TransactionalId(TRANSACTION));
        handles.groups.init_producer(InitProducer { id, timeout_ms: 600_000, current: None, connection: 1 }).await
    };
    let producer = on_any_node(scene, init).await;

    let add = async |handles: &NodeHandles| {
        let added = handles.groups.add_partitions(call_of(producer), vec![Permit::node(partition)]).await;
        added.map(|()| {
            let (index, placed) = shard_of(handles, TRANSACTION);
            let number = |shard: &CoordinatorMachine| shard.transactions().next().unwrap().1.number;
            let number = replica(handles, placed.group).unwrap().coordinator(number).unwrap();
            Begin { number, shard: index.0, digest: digest(TRANSACTION) }
        })
    };
    let begin = Some(on_any_node(scene, add).await);

    let mut batch = BatchBuilder::new(Compression::None).producer(producer.id, producer.epoch, 0).transactional();
    batch.push(1_000, None, Some(b"booked"));
    let batch = batch.build().unwrap();
    let write = async |handles: &NodeHandles| {
        handles.log.append(AppendRequest { begin, ..request(partition, vec![batch.clone()]) }).await
    };
    let offset = on_any_node(scene, write).await.base_offset;
    scene.replicated(partition, offset + 1).await;
    producer
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_in_a_forced_partition_is_aborted_at_its_coordinator() {
    let mut scene = Scene::new(3).await;
    create_shards(&scene).await;
    let partition = scene.topic_on("orders", &[3, 1]).await;
    open_transaction(&scene, partition).await;
    scene.kill(&[3]).await;

    let report = scene.recover(1, json!({ "lost": [3] })).await;
    let aborted = json!([{ "id": TRANSACTION, "topic": null, "partition": null, "committed": false }]);
    assert_eq!(report["transactions"], aborted);
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_commit_marker_is_written_again() {
    let mut scene = Scene::new(5).await;
    create_shards(&scene).await;
    let (_, shard) = shard_of(scene.nodes[&1].handles(), TRANSACTION);
    let lost = Vec::from_iter((1..=5).filter(|node| !shard.is_on(NodeId(*node))));
    let survivor = shard.nodes()[0].0;
    let partition = scene.topic_on("orders", &[lost[0], lost[1], survivor]).await;
    let producer = open_transaction(&scene, partition).await;

    scene.kill(&[survivor]).await;
    let end = async |handles: &NodeHandles| handles.groups.end_transaction(call_of(producer), Outcome::Commit).await;
    on_any_node(&scene, end).await;
    let is_complete = async |handles: &NodeHandles| match handles.groups.transaction(TRANSACTION).await {
        Ok(Some(known)) if known.state == "CompleteCommit" => Ok(()),
        other => Err(other),
    };
    on_any_node(&scene, is_complete).await;
    scene.kill(&lost).await;
    scene.start(survivor).await;

    let other = shard.nodes()[1].0;
    let report = scene.recover(other, json!({ "lost": lost })).await;
    let committed = json!([{ "id": TRANSACTION, "topic": "orders", "partition": 0, "committed": true }]);
    assert_eq!(report["transactions"], committed);
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_beyond_the_end_is_moved_back_and_a_forgotten_transaction_is_aborted() {
    let mut scene = Scene::new(3).await;
    let partition = scene.topic_on("orders", &[1, 2, 3]).await;
    commit(&scene, partition, 10).await;
    let client = Client::new(&scene.nodes[&1].addresses().kafka.to_string());
    Member::new(client, "g", "orders").await.unwrap().heartbeat().await.unwrap();
    let has_member = |shard: &CoordinatorMachine| shard.group("g").is_some_and(|group| group.kind.state() != "Empty");
    let survivor = scene.nodes[&1].handles().clone();
    let knows_member =
        || survivor.cluster.replicas().raft_groups().iter().any(|raft| raft.coordinator(has_member) == Some(true));
    eventually("the survivor knows the group's member", knows_member).await;

    let mut end = None;
    for handles in scene.handles() {
        let appended = handles.log.append(in_transaction(partition, 0, Some(begin()))).await;
        end = end.or(appended.ok().map(|appended| appended.base_offset + 1));
    }
    let end = end.expect("the leader accepts the transaction");
    scene.replicated(partition, end).await;
    scene.all_ready().await;
    scene.kill(&[2, 3]).await;

    let report = scene.recover(1, json!({ "lost": [2, 3] })).await;
    let moved = json!([{ "group": "g", "topic": "orders", "partition": 0, "before": 10, "after": end }]);
    assert_eq!(report["offsets"], moved);
    assert_eq!(report["transactions"], json!([{ "id": null, "topic": "orders", "partition": 0, "committed": false }]));
    let group = scene.v1(1).await.get("/v1/groups/g").await;
    assert_eq!(column(&group["partitions"], "/committed"), json!([end]));
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_log_never_assigns_a_lost_offset_again() {
    let mut scene = Scene::new(3).await;
    let partition = scene.topic_on("orders", &[2, 3, 1]).await;
    scene.kill(&[1]).await;
    let lost = append(&scene.handles(), partition, "lost").await.base_offset;
    scene.kill(&[2, 3]).await;
    scene.start(1).await;

    scene.recover(1, json!({ "lost": [2, 3] })).await;
    scene.continues(partition).await;
    let records = read_all(&scene.handles(), partition).await;
    assert!(records.iter().all(|(offset, value)| (*offset > lost) == (value == "after")), "{records:?}");
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_skips_its_lost_offsets_loses_no_new_message_and_no_new_dead_letter() {
    Box::pin(consume_across_a_recovery(Scene::new(4).await)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_reuses_its_offsets_loses_no_new_message_and_no_new_dead_letter() {
    let mut world = World::new(4, 3);
    world.formats.extend([1, 2, 3, 4].map(|node| (node, Formats { storage: 7, ..Formats::OURS })));
    Box::pin(consume_across_a_recovery(Scene::of(world).await)).await;
}

async fn consume_across_a_recovery(mut scene: Scene) {
    const REJECT: Verdict = Verdict::Reject(Reason::Rejected);

    let dead_letter_routing_key = Some("dead".to_owned());
    let arguments =
        Arguments { dead_letter_exchange: Some(String::new()), dead_letter_routing_key, ..Arguments::default() };
    let jobs = declare(scene.nodes[&1].handles(), "jobs", arguments).await;
    let placed = scene.nodes[&1].handles().image().placed(jobs.partition_group).unwrap().nodes();
    let lost = Vec::from_iter(placed.iter().map(|node| node.0));
    let survivor = *scene.nodes.keys().find(|node| !lost.contains(node)).unwrap();
    let handles = scene.nodes[&survivor].handles().clone();
    let dead = declare(&handles, "dead", Arguments::default()).await;

    publish(&handles, &jobs, numbers(0..2)).await;
    let mut old = Consumer::of(&handles, &jobs, 2).await;
    let held = old.take(2).await;
    old.settle(&held[0], REJECT);
    let sources = |raft: raft::Group| raft.partition(|log| log.inbox().sources().count());
    eventually("the survivor has the dead letter", || {
        replica(&handles, dead.partition_group).and_then(sources) == Some(1)
    })
    .await;
    scene.kill(&lost).await;
    scene.recover(survivor, json!({ "lost": lost, "allow_empty": true })).await;

    publish(&handles, &jobs, numbers(2..4)).await;
    old.settle(&held[1], Verdict::Accept);
    let mut new = Consumer::of(&handles, &jobs, 2).await;
    let delivered = new.take(2).await;
    assert_eq!(texts(&delivered), ["2", "3"]);
    new.settle(&delivered[0], REJECT);
    assert_eq!(texts(&Consumer::of(&handles, &dead, 2).await.take(2).await), ["0", "2"]);
    scene.end().await;
}

/// The status of a request for the recovery from the loss of the nodes 2 and 3. `login` is in the form of HTTP Basic.
async fn recover_as(node: &Node, login: &str) -> u16 {
    let body = json!({ "lost": [2, 3] }).to_string();
    let head = format!("{RECOVER} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Basic {login}");
    let request = format!("{head}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    ask(node.addresses().admin, &request).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_recovers_a_secure_cluster_through_a_frozen_and_restarted_survivor() {
    const ANN: &str = "YW5uOnBlbmNpbA==";
    const BOB: &str = "Ym9iOnBlbmNpbA==";
    const ANN_WITH_WRONG_PASSWORD: &str = "YW5uOndyb25n";

    let mut scene = Scene::new(3).await;
    let cluster = scene.nodes[&1].handles().cluster.clone();
    let owner = Caller::owner();
    for (name, role) in [("ann", Role::Admin), ("bob", Role::Operator)] {
        let tags = Some([role.tag().to_owned()].into());
        let password = Some(passwords::keys_of("pencil").await.unwrap());
        let user = UserChange { name: name.to_owned(), tags, password, ..UserChange::default() };
        cluster.security().secure_one(&owner, SecurityChange::PutUser(user)).await.unwrap();
    }
    cluster.security().make_authority(&owner).await.unwrap();
    cluster.security().secure_one(&owner, SecurityChange::RequireLogin(true)).await.unwrap();
    scene.kill(&[2, 3]).await;
    cluster.call_node(NodeId(1), TakeRecoveryStep { token: 7, step: RecoveryStep::Freeze }).await.unwrap();
    drop(cluster);
    scene.kill(&[1]).await;
    scene.start(1).await;

    let survivor = &scene.nodes[&1];
    eventually("the survivor can serve TLS", || survivor.handles().access.has_certificate()).await;
    // The node cannot confirm that its users are current, so it may not call the password wrong.
    assert!(matches!(recover_as(survivor, ANN_WITH_WRONG_PASSWORD).await, 401 | 503));
    assert_eq!(recover_as(survivor, BOB).await, 403);
    assert_eq!(recover_as(survivor, ANN).await, 200);
    ready(survivor.handles()).await;
    scene.end().await;
}
