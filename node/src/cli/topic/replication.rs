//! `flotilla topic alter --replication N`: plans from the cluster's metadata, and asks as Kafka's reassignment tool
//! does. The partitions' leaders carry the change out, whether or not the command waits.

use std::time::Duration;

use anyhow::{Context, ensure};
use model::balance::{Carrier, Fleet, Piece, plan_replication};
use model::{NodeId, PartitionIndex};
use wire::kafka::messages::MetadataResponse;

use crate::cli::output::counted;
use crate::client::Client;

const POLL: Duration = Duration::from_millis(200);

/// Changes the replication factor of `topic` to `replicas`.
pub async fn change(client: &Client, topic: &str, replicas: u16, wait: bool) -> anyhow::Result<()> {
    client.partitions(topic, false).await?;
    ensure!(client.reassigning(topic).await? == 0, "replicas of {topic} are moving: try again when they have arrived");
    let mut fleet = fleet(&client.metadata(None, false).await?);
    for (id, node) in &mut fleet.nodes {
        // Where a node does not answer, the controller decides.
        node.takes = client.takes_replicas(id.0.cast_signed()).await.unwrap_or(true);
    }
    let moves = plan_replication(&fleet, topic, replicas.into()).with_context(|| {
        let nodes = fleet.nodes.values().filter(|node| node.takes).count();
        format!("{replicas} replicas need {replicas} nodes, and the cluster has {nodes} up and not decommissioned")
    })?;
    if moves.is_empty() {
        return Ok(());
    }
    client.reassign(topic, &moves).await?;
    eprintln!("changing {} to {}", counted(moves.len() as u64, "partition"), counted(replicas.into(), "replica"));
    if !wait {
        eprintln!("this goes on in the background: flotilla topic describe {topic}");
    }
    while wait && client.reassigning(topic).await? > 0 {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Metadata names the living nodes, and no sizes: every replica weighs the same.
fn fleet(metadata: &MetadataResponse) -> Fleet {
    let node = |id: &i32| NodeId(id.unsigned_abs());
    let nodes = metadata.brokers.iter().map(|broker| {
        let rack = broker.rack.as_ref().map(ToString::to_string);
        (node(&broker.node_id), Carrier { rack, takes: true, leaves: false, leads: true })
    });
    let pieces = metadata.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| Piece {
            topic: topic.name.as_ref().map(ToString::to_string).unwrap_or_default(),
            index: PartitionIndex(partition.partition_index),
            bytes: 0,
            replicas: partition.replica_nodes.iter().map(node).collect(),
            well: partition.isr_nodes.iter().map(node).collect(),
            is_changing: false,
        })
    });
    Fleet { nodes: nodes.collect(), pieces: pieces.collect() }
}
