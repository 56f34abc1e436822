//! Three nodes: a request to the wrong node gets a response that leads the client to the right one, in every version.
use std::cell::Cell;
use std::time::Duration;

use node::cluster::ClusterAdmin;
use tokio::time::Instant;
use wire::kafka::messages::create_partitions::CreatePartitionsTopic;
use wire::kafka::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use wire::kafka::messages::fetch::{FetchPartition, FetchTopic};
use wire::kafka::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use wire::kafka::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, FetchRequest, ListOffsetsRequest, MetadataRequest, ProduceResponse,
    encode_request,
};
use wire::kafka::{ErrorCode, Str, Uuid};

use crate::support::client::Client;
use crate::support::node::{Node, ask_for, batch, produce, produced, start_three, start_three_with, until};

/// For the only partition of `t`: the leader's id, the leader's index in `nodes`, and the index of another node.
async fn leader_and_other(nodes: &[Node]) -> (i32, usize, usize) {
    let metadata = nodes[0].client().await.call(12, &ask_for("t", false)).await;
    let partition = &metadata.topics[0].partitions[0];
    assert_eq!((partition.replica_nodes.len(), partition.isr_nodes.len()), (3, 3));
    let leader = usize::try_from(partition.leader_id).expect("a leader") - 1;
    (partition.leader_id, leader, (leader + 1) % 3)
}

#[tokio::test]
async fn the_wrong_node_names_the_leader_and_its_address() {
    let nodes = start_three().await;
    let id = nodes[0].topic("t", 1).await;
    let (leader_id, leader, other) = leader_and_other(&nodes).await;
    let mut client = nodes[other].client().await;
    for version in 3..=13 {
        let mut request = produce("t", 0, batch(&["a"]));
        if version >= 13 {
            (request.topic_data[0].name, request.topic_data[0].topic_id) = (Str::default(), id);
        }
        let answer = client.call(version, &request).await;
        assert_eq!(produced(&answer).error_code, ErrorCode::NotLeaderOrFollower.code(), "v{version}");
        let named: Vec<_> = answer.node_endpoints.iter().map(|e| (e.node_id, e.port)).collect();
        let expected = [(leader_id, i32::from(nodes[leader].kafka.port()))];
        if version >= 10 {
            assert_eq!(
                (produced(&answer).current_leader.leader_id, &named[..]),
                (leader_id, &expected[..]),
                "v{version}"
            );
        } else {
            assert!(named.is_empty(), "v{version}");
        }
    }
    let answer = nodes[leader].client().await.call(9, &produce("t", 0, batch(&["a"]))).await;
    assert_eq!(produced(&answer).error_code, 0);
}

#[tokio::test]
async fn a_fetch_from_the_wrong_node_names_the_leader() {
    let nodes = start_three().await;
    let id = nodes[0].topic("t", 1).await;
    let (leader_id, leader, other) = leader_and_other(&nodes).await;
    let mut client = nodes[other].client().await;
    for version in 4..=18 {
        let partition = FetchPartition { current_leader_epoch: -1, partition_max_bytes: 1 << 20, ..Default::default() };
        let by_id = version >= 13;
        let topic = FetchTopic {
            topic: if by_id { Str::default() } else { Str::from_static("t") },
            topic_id: if by_id { id } else { Uuid::ZERO },
            partitions: vec![partition],
            ..Default::default()
        };
        let request =
            FetchRequest { max_bytes: 1 << 20, max_wait_ms: 10_000, topics: vec![topic], ..Default::default() };
        let answer = client.call(version, &request).await;
        let partition = &answer.responses[0].partitions[0];
        assert_eq!(partition.error_code, ErrorCode::NotLeaderOrFollower.code(), "v{version}");
        if version >= 12 {
            assert_eq!(partition.current_leader.leader_id, leader_id, "v{version}");
        }
        let named: Vec<_> = answer.node_endpoints.iter().map(|e| (e.node_id, e.port)).collect();
        let expected = [(leader_id, i32::from(nodes[leader].kafka.port()))];
        assert_eq!(named, expected[..usize::from(version >= 16)], "v{version}");
    }
}

#[tokio::test]
async fn a_dead_node_leaves_the_metadata_and_its_partitions() {
    let mut nodes = start_three().await;
    nodes[0].topic("t", 1).await;
    let (leader_id, leader, _) = leader_and_other(&nodes).await;
    drop(nodes.remove(leader));
    let all = MetadataRequest { topics: None, ..Default::default() };
    let survivor = &nodes[0];
    let metadata = until("another leader", || async {
        let metadata = survivor.client().await.call(12, &all).await;
        let led_by = metadata.topics[0].partitions[0].leader_id;
        (led_by > 0 && led_by != leader_id && metadata.brokers.len() == 2).then_some(metadata)
    })
    .await;
    let partition = &metadata.topics[0].partitions[0];
    assert_eq!(partition.offline_replicas, [leader_id]);
    assert!(!partition.isr_nodes.contains(&leader_id) && partition.replica_nodes.len() == 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_partition_has_a_leader_while_a_node_stops() {
    let mut nodes = start_three().await;
    nodes[0].topic("t", 24).await;
    for node in &nodes {
        node.led("t").await;
    }
    let mut clients = [nodes[0].client().await, nodes[1].client().await];
    let stopping = tokio::spawn(nodes.remove(2).running.stop());
    while !stopping.is_finished() {
        for client in &mut clients {
            let leaders = leaders(client, "t").await;
            assert!(!leaders.contains(&-1), "{leaders:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_names_the_new_leaders_to_a_polling_client_and_then_fails_a_poll() {
    let mut nodes = start_three().await;
    nodes[0].topic("t", 6).await;
    let all = MetadataRequest { topics: None, ..Default::default() };
    let mut client = nodes[2].client().await;
    client.call(12, &all).await;

    let stopping = nodes.remove(2);
    let address = stopping.kafka;
    let stopped = tokio::spawn(stopping.running.stop());
    until("the closed listener", async || tokio::net::TcpStream::connect(address).await.err()).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let metadata = client.call(12, &all).await;
    assert!(metadata.topics[0].partitions.iter().all(|partition| matches!(partition.leader_id, 1 | 2)), "{metadata:?}");

    client.send(12, &all).await;
    assert!(client.is_closed().await);
    stopped.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_during_a_transfer_is_rejected_once_the_successor_is_known() {
    let nodes = start_three().await;
    nodes[0].topic("t", 1).await;
    let (_, leader, other) = leader_and_other(&nodes).await;
    // An election syncs the votes, so slow disks leave the partition without a leader for a while.
    for node in &nodes {
        node.disk.set_fsync(Duration::from_millis(30), Duration::from_millis(30));
    }

    let handles = nodes[leader].handles();
    let group = handles.image().topic("t").unwrap().partitions[0].group;
    let mut client = nodes[leader].client().await;
    let rejected = async {
        loop {
            let response = client.call(10, &produce("t", 0, batch(&["a"]))).await;
            if produced(&response).error_code != 0 {
                return produced(&response).current_leader.leader_id;
            }
        }
    };
    let successor = nodes[other].handles().node_id();
    let admin = ClusterAdmin::node(handles.cluster.clone());
    let (named, transferred) = tokio::join!(rejected, admin.transfer_group(group, successor));
    assert_eq!((named, transferred), (successor.0 as i32, Ok(())));
}

#[tokio::test]
async fn kafka_go_waits_for_a_rejection_that_it_would_retry_in_vain() {
    let nodes = start_three().await;
    nodes[0].topic("t", 1).await;
    let (_, _, other) = leader_and_other(&nodes).await;
    let mut client = nodes[other].client().await;

    let sent = Instant::now();
    client.raw(&encode_request(8, 1, Some(""), &produce("t", 0, batch(&["a"]))).unwrap()).await.unwrap();
    let (_, response): (_, ProduceResponse) = client.receive(8).await;
    assert_eq!(produced(&response).error_code, ErrorCode::NotLeaderOrFollower.code());
    assert!(sent.elapsed() >= Duration::from_secs(3));
}

/// The leaders of all partitions of a topic, as Metadata names them now.
async fn leaders(client: &mut Client, topic: &str) -> Vec<i32> {
    let metadata = client.call(12, &ask_for(topic, false)).await;
    metadata.topics[0].partitions.iter().map(|partition| partition.leader_id).collect()
}

#[tokio::test]
async fn the_client_that_created_a_topic_finds_its_leaders_at_once() {
    // A busy machine must not make a node look dead for a moment, or the node would lose its leaderships.
    let nodes = start_three_with(|config| config.raft.node_dead_after = Duration::from_secs(10)).await;
    nodes[0].topic("first", 1).await;
    for (round, node) in nodes.iter().cycle().take(6).enumerate() {
        let name = Str::from(format!("t{round}"));
        let mut client = node.client().await;
        let topic =
            CreatableTopic { name: name.clone(), num_partitions: 8, replication_factor: 3, ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
        assert_eq!(client.call(7, &request).await.topics[0].error_code, 0);
        let led = leaders(&mut client, name.as_str()).await;
        assert!(led.len() == 8 && led.iter().all(|leader| *leader > 0), "made: {led:?}");
        let topics = vec![CreatePartitionsTopic { name: name.clone(), count: 12, ..Default::default() }];
        let request = CreatePartitionsRequest { topics, timeout_ms: 10_000, ..Default::default() };
        assert_eq!(client.call(3, &request).await.results[0].error_code, 0);
        let led = leaders(&mut client, name.as_str()).await;
        assert!(led.len() == 12 && led.iter().all(|leader| *leader > 0), "grown: {led:?}");
    }
}

#[tokio::test]
async fn the_leaders_of_a_new_topic_tell_its_offsets_at_once() {
    let nodes = start_three_with(|config| config.raft.node_dead_after = Duration::from_secs(10)).await;
    nodes[0].topic("first", 1).await;
    let mut creator = nodes[0].client().await;
    let mut asker = nodes[1].client().await;
    for round in 0..3 {
        let name = Str::from(format!("t{round}"));
        let topic =
            CreatableTopic { name: name.clone(), num_partitions: 6, replication_factor: 3, ..Default::default() };
        let create = CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
        let earliest = |partition_index| ListOffsetsPartition {
            partition_index,
            timestamp: -2,
            current_leader_epoch: -1,
            ..Default::default()
        };
        let topics = vec![ListOffsetsTopic { name, partitions: (0..6).map(earliest).collect(), ..Default::default() }];
        let list = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };

        // The requests begin before the topic exists, so that they meet each leader in its first moment.
        let is_created = Cell::new(false);
        let creating = async {
            assert_eq!(creator.call(7, &create).await.topics[0].error_code, 0);
            is_created.set(true);
        };
        let asking = async {
            while !is_created.get() {
                for partition in &asker.call(11, &list).await.topics[0].partitions {
                    assert_ne!(partition.error_code, ErrorCode::OffsetNotAvailable.code());
                }
            }
        };
        tokio::join!(creating, asking);
    }
}

/// Nodes 1 and 2 of three, once both know that the third is dead.
async fn two_of_three() -> Vec<Node> {
    let mut nodes = start_three().await;
    nodes[0].topic("first", 1).await;
    drop(nodes.remove(2));
    for node in &nodes {
        until("its death", || async {
            let all = MetadataRequest { topics: None, ..Default::default() };
            (node.client().await.call(12, &all).await.brokers.len() == 2).then_some(())
        })
        .await;
    }
    nodes
}

#[tokio::test]
async fn a_topic_that_gets_no_leader_in_time_exists_and_is_answered_so() {
    let nodes = two_of_three().await;
    let mut client = nodes[0].client().await;
    // The dead node may have led the controller. This topic waits for a new controller before the timed request.
    nodes[0].topic("second", 1).await;
    let assignment = CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1, 3], ..Default::default() };
    let topic = CreatableTopic {
        name: Str::from_static("halved"),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![assignment],
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 3_000, ..Default::default() };
    let answer = client.call(7, &request).await;
    assert_eq!(answer.topics[0].error_code, ErrorCode::RequestTimedOut.code(), "{answer:?}");
    let metadata = client.call(12, &ask_for("halved", false)).await;
    let partition = &metadata.topics[0].partitions[0];
    assert_eq!((metadata.topics[0].error_code, partition.leader_id), (0, -1));
}

#[tokio::test]
async fn a_topic_made_while_a_node_is_down_avoids_it_where_it_can() {
    let nodes = two_of_three().await;
    for (name, replication_factor) in [("two", 2), ("three", 3)] {
        let topic = CreatableTopic {
            name: Str::from_static(name),
            num_partitions: 6,
            replication_factor,
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 20_000, ..Default::default() };
        let mut client = nodes[0].client().await;
        let answer = client.call(7, &request).await;
        assert_eq!(answer.topics[0].error_code, 0, "{answer:?}");
        let metadata = client.call(12, &ask_for(name, false)).await;
        for partition in &metadata.topics[0].partitions {
            assert!(partition.leader_id > 0 && partition.leader_id != 3);
            assert_eq!(partition.replica_nodes.contains(&3), replication_factor == 3, "{partition:?}");
        }
    }
}
