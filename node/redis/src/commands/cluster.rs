//! CLUSTER: the slots, spread evenly over the living nodes that have this listener. Any node serves any key, so the
//! slots only spread clients, and no client is ever redirected.
use model::NodeId;
use node_cluster::ListenerKind;
use wire::resp::{Reply, SLOTS};

use crate::client::Client;

struct Shard {
    node: NodeId,
    host: String,
    port: i64,
    /// The first slot and the last.
    slots: [usize; 2],
}

fn all(client: &Client) -> Vec<Shard> {
    let image = client.shared.image();
    let living = image.nodes.keys().copied().filter(|node| client.shared.is_presumed_alive(*node));
    let address =
        |node| Some((node, client.shared.handles.cluster.nodes().address(node, ListenerKind::Redis, client.via)?));
    let mut nodes: Vec<_> = living.filter_map(address).collect();

    // A cluster client keeps returning to the owner of a slot, so a node that disconnects its clients gets no slots.
    let serves = |node: NodeId| !client.shared.verdicts().of(node).disconnects_clients;
    if nodes.iter().any(|(node, _)| serves(*node)) {
        nodes.retain(|(node, _)| serves(*node));
    }

    let count = nodes.len();
    let first_slot = |index: usize| index * usize::from(SLOTS) / count;
    let mut shards = Vec::new();
    for (index, (node, (host, port))) in nodes.into_iter().enumerate() {
        shards.push(Shard { node, host, port: port.into(), slots: [first_slot(index), first_slot(index + 1) - 1] });
    }
    shards
}

/// Clients expect 40 hexadecimal digits.
pub fn name(node: NodeId) -> String {
    format!("{:040x}", node.0)
}

pub fn slots(client: &Client) -> Reply {
    Reply::array(all(client).into_iter().map(|Shard { node, host, port, slots: [first, last] }| {
        let master = Reply::Array(vec![host.into(), port.into(), name(node).into()]);
        Reply::Array(vec![first.into(), last.into(), master])
    }))
}

pub fn shards(client: &Client) -> Reply {
    Reply::array(all(client).into_iter().map(|Shard { node, host, port, slots }| {
        let master = Reply::Map(vec![
            ("id", name(node).into()),
            ("port", port.into()),
            ("tls-port", port.into()),
            ("ip", host.clone().into()),
            ("endpoint", host.into()),
            ("role", "master".into()),
            ("replication-offset", Reply::Integer(0)),
            ("health", "online".into()),
        ]);
        Reply::Map(vec![("slots", Reply::array(slots)), ("nodes", Reply::Array(vec![master]))])
    }))
}

pub fn nodes(client: &Client) -> Reply {
    let line = |Shard { node, host, port, slots: [first, last] }| {
        let flags = if node == client.shared.node_id() { "myself,master" } else { "master" };
        format!("{} {host}:{port}@0 {flags} - 0 0 {} connected {first}-{last}\n", name(node), node.0)
    };
    Reply::Text(all(client).into_iter().map(line).collect())
}

pub fn info(client: &Client) -> Reply {
    let size = all(client).len();
    let state = if client.shared.handles.cluster.health().readiness().ready { "ok" } else { "fail" };
    let slots = format!("cluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n");
    Reply::Text(format!("cluster_state:{state}\r\n{slots}cluster_known_nodes:{size}\r\ncluster_size:{size}\r\n"))
}
