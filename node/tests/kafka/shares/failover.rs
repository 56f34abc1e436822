//! Three nodes: only a partition's leader serves its records, and its stop costs them no delivery.
use std::time::Duration;

use tokio::time::Instant;
use wire::kafka::ErrorCode::NotLeaderOrFollower;
use wire::kafka::messages::FindCoordinatorRequest;

use super::clients::{ACCEPT, EARLIEST, Member, OK, acquired, delivered, heartbeat, partitions};
use crate::kafka::fetch::TOPIC;
use crate::kafka::transactions::clients::{GROUP, error};
use crate::support::node::{Node, ask_for, batch, produce, produced, set_config, start_three, until};

/// The place in `nodes` of the partition's leader.
async fn leader(nodes: &[Node]) -> usize {
    until("a leader", || async {
        let metadata = nodes[0].client().await.call(12, &ask_for(TOPIC, false)).await;
        nodes.iter().position(|node| node.id == metadata.topics[0].partitions[0].leader_id)
    })
    .await
}

async fn join(nodes: &[Node]) {
    until("a member", || async {
        let request = FindCoordinatorRequest { key: GROUP, ..Default::default() };
        let found = nodes[0].client().await.call(3, &request).await;
        let mut client = nodes.iter().find(|node| node.id == found.node_id)?.client().await;
        (heartbeat(&mut client, "ann", 0).await.error_code == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_follower_names_the_leader_and_a_new_leader_counts_no_delivery() {
    let mut nodes = start_three().await;
    let topic = nodes[0].topic(TOPIC, 1).await;
    join(&nodes).await;
    let place = leader(&nodes).await;
    let mut ann = Member::new(nodes[place].client().await, "ann", topic);
    set_config(&mut ann.client, (32, GROUP.as_str()), &[EARLIEST]).await;
    assert_eq!(error(produced(&ann.client.call(9, &produce(TOPIC, 0, batch(&["a", "b"]))).await).error_code), OK);
    assert_eq!(ann.take().await, delivered(0..2, 1));
    assert_eq!(ann.acknowledge(0..1, &[ACCEPT]).await, OK);

    let follower = &nodes[(place + 1) % 3];
    follower.led(TOPIC).await;
    let mut astray = Member::new(follower.client().await, "ann", topic);
    let began = Instant::now();
    let response = astray.fetch_with(|request| request.max_wait_ms = 60_000).await;
    assert!(began.elapsed() >= Duration::from_millis(20), "a client that asks again at once would spin");
    let partition = partitions(&response)[0];
    assert_eq!(
        (error(partition.error_code), partition.current_leader.leader_id),
        (NotLeaderOrFollower, nodes[place].id)
    );
    assert_eq!(response.node_endpoints[0].port, i32::from(nodes[place].kafka.port()));
    assert_eq!(astray.acknowledge(1..2, &[ACCEPT]).await, NotLeaderOrFollower);

    nodes.remove(place).running.stop().await;
    let taken = until("the record", || async {
        let mut ann = Member::new(nodes[leader(&nodes).await].client().await, "ann", topic);
        let response = ann.fetch_with(|request| request.max_wait_ms = 1_000).await;
        if partitions(&response).iter().any(|of| error(of.error_code) == NotLeaderOrFollower) {
            return None;
        }
        Some(acquired(&response)).filter(|taken| !taken.is_empty())
    });
    assert_eq!(taken.await, [(1, 1)]);
}
