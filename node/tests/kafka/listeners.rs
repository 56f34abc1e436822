//! Several Kafka listeners: a client is told only the addresses of the listener that it has connected to.
use std::net::SocketAddr;

use model::controller::security::{Role, SecurityChange};
use node::config::{Config, ExtraListener, Extras, Listener};
use node::monitor::Finding;
use wire::kafka::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use wire::kafka::messages::fetch::{FetchPartition, FetchTopic};
use wire::kafka::messages::{
    CreateTopicsRequest, DescribeClusterRequest, DescribeQuorumRequest, FetchRequest, FindCoordinatorRequest,
    MetadataRequest,
};
use wire::kafka::{ErrorCode, Str, Uuid};

use crate::kafka::admin::{describe, value};
use crate::kafka::login::{add_user, secure};
use crate::support::client::Client;
use crate::support::free_address;
use crate::support::node::{Node, ask_for, batch, produce, start_three_with_extras, start_with_extras, until};

const BROKER: i8 = 4;

/// The listener `outer`, which node 2 advertises as `outer2:2`.
fn outer(node: u32, bind: SocketAddr) -> Extras {
    let listener = Listener { bind, advertise: Some(format!("outer{node}:{node}")) };
    Extras { kafka_extra: vec![ExtraListener { name: "outer".to_owned(), listener }], ..Extras::default() }
}

/// Three nodes, of which node 3 lacks the listener, and a client of that listener at node 1.
async fn start_uneven() -> (Vec<Node>, Client) {
    let peers = [free_address(), free_address(), free_address()];
    let first = free_address();
    let extras = [outer(1, first), outer(2, free_address()), Extras::default()];
    let starts = (1..).zip(extras).zip(peers).map(|((node_id, extras), peer)| {
        start_with_extras(extras, move |config: &mut Config| {
            config.node_id = node_id;
            config.seeds = peers.iter().map(ToString::to_string).collect();
            config.bootstrap_expect = 3;
            config.listeners.peer.bind = peer;
        })
    });
    let nodes = futures::future::join_all(starts).await;
    until("three nodes", || async {
        (nodes[0].client().await.call(12, &MetadataRequest::default()).await.brokers.len() == 3).then_some(())
    })
    .await;
    (nodes, Client::connect(first).await)
}

/// Creates the topic `t`, whose partition N has its only replica on node N + 1.
async fn spread_topic(node: &Node) -> Uuid {
    let on = |index| CreatableReplicaAssignment {
        partition_index: index,
        broker_ids: vec![index + 1],
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: Str::from_static("t"),
        num_partitions: -1,
        replication_factor: -1,
        assignments: (0..3).map(on).collect(),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 15_000, ..Default::default() };
    assert_eq!(node.client().await.call(7, &request).await.topics[0].error_code, 0);
    node.led("t").await
}

fn address(host: &Str, port: i32) -> String {
    format!("{host}:{port}")
}

#[tokio::test]
async fn lists_of_nodes_have_the_listener_that_was_asked() {
    let (nodes, mut client) = start_uneven().await;
    let both = ["outer1:1", "outer2:2"];

    let metadata = client.call(12, &MetadataRequest::default()).await;
    assert_eq!(Vec::from_iter(metadata.brokers.iter().map(|it| address(&it.host, it.port))), both);
    let cluster = client.call(2, &DescribeClusterRequest { endpoint_type: 1, ..Default::default() }).await;
    assert_eq!(Vec::from_iter(cluster.brokers.iter().map(|it| address(&it.host, it.port))), both);
    assert!(metadata.controller_id != 3 && cluster.controller_id != 3);

    let quorum = client.call(2, &DescribeQuorumRequest::default()).await;
    let listeners = Vec::from_iter(quorum.nodes.iter().flat_map(|node| &node.listeners));
    assert!(!listeners.is_empty() && listeners.iter().all(|it| it.host.as_str().starts_with("outer")));

    let configs = describe(&mut client, BROKER, "1").await;
    assert_eq!(value(&configs, "advertised.listeners").0.as_deref(), Some("OUTER://outer1:1"));

    let usual = nodes[0].client().await.call(12, &MetadataRequest::default()).await;
    let ports = Vec::from_iter(nodes.iter().map(|node| i32::from(node.kafka.port())));
    assert_eq!(Vec::from_iter(usual.brokers.iter().map(|it| it.port)), ports);
}

#[tokio::test]
async fn a_leader_without_the_listener_has_no_address() {
    let (nodes, mut client) = start_uneven().await;
    let topic_id = spread_topic(&nodes[0]).await;

    for (version, error) in [(5, ErrorCode::LeaderNotAvailable), (6, ErrorCode::ListenerNotFound)] {
        let metadata = client.call(version, &ask_for("t", true)).await;
        let partitions = &metadata.topics[0].partitions;
        let leaders = Vec::from_iter(partitions.iter().map(|it| (it.leader_id, it.error_code)));
        assert_eq!(leaders, [(1, 0), (2, 0), (-1, error.code())]);
        assert_eq!(partitions[2].offline_replicas, [3]);
    }

    for (partition, expected) in [(1, vec!["outer2:2"]), (2, vec![])] {
        let produced = client.call(10, &produce("t", partition, batch(&["a"]))).await;
        assert_eq!(Vec::from_iter(produced.node_endpoints.iter().map(|it| address(&it.host, it.port))), expected);

        let partitions = vec![FetchPartition { partition, current_leader_epoch: -1, ..Default::default() }];
        let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
        let fetched = client.call(16, &FetchRequest { topics, ..Default::default() }).await;
        assert_eq!(Vec::from_iter(fetched.node_endpoints.iter().map(|it| address(&it.host, it.port))), expected);
    }

    let coordinator_keys = (0..50).map(|group| Str::from(format!("group{group}"))).collect();
    let request = FindCoordinatorRequest { coordinator_keys, ..Default::default() };
    until("coordinators", || async {
        let found = nodes[0].client().await.call(4, &request).await.coordinators;
        found.iter().all(|it| it.error_code == 0).then_some(())
    })
    .await;
    for found in client.call(4, &request).await.coordinators {
        match found.error_code {
            0 => assert_eq!(address(&found.host, found.port), format!("outer{0}:{0}", found.node_id)),
            code => assert_eq!(code, ErrorCode::CoordinatorNotAvailable.code()),
        }
    }
}

#[tokio::test]
async fn an_extra_listener_requires_the_login_and_closes_with_its_node() {
    let at = free_address();
    let node = start_with_extras(outer(1, at), |_| {}).await;
    add_user(&node, "ann", Some(Role::Admin)).await;
    secure(&node, SecurityChange::RequireLogin(true)).await;

    let mut stranger = Client::connect(at).await;
    stranger.send(1, &MetadataRequest::default()).await;
    assert!(stranger.is_closed().await);

    let mut ann = Client::connect(at).await;
    assert_eq!(ann.log_in("ann", "pencil").await.error_code, 0);
    assert_eq!(ann.call(12, &MetadataRequest::default()).await.brokers[0].host.as_str(), "outer1");

    node.running.stop().await;
    assert!(ann.is_closed().await);
    assert!(tokio::net::TcpStream::connect(at).await.is_err());
}

#[tokio::test]
async fn a_restart_without_the_listener_withdraws_its_address() {
    let told =
        |node: &Node| node.handles().cluster.nodes().list().pop().map(|report| report.addresses.kafka_extra.len());
    let node = start_with_extras(outer(1, free_address()), |_| {}).await;
    until("the registration", || async { told(&node).filter(|count| *count == 1) }).await;

    let node = node.restart(|_| {}).await;
    until("the new registration", || async { told(&node).filter(|count| *count == 0) }).await;
}

#[tokio::test]
async fn nodes_that_advertise_one_extra_address_are_found() {
    let nodes = start_three_with_extras(&outer(1, SocketAddr::from(([127, 0, 0, 1], 0))), |_| {}).await;
    let is_shared = |found: &Finding| matches!(found, Finding::SharedAddress { address, .. } if address == "outer1:1");
    until("the finding", || async { nodes[0].handles().monitor.health().await.iter().any(is_shared).then_some(()) })
        .await;
}
