//! What the configurations of one cluster's nodes must have in common, and where they must differ.
//! Never shows a secret and never resolves a host name.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::{Config, ExtraListener, Secret};

/// The configuration of one node.
pub struct Node {
    /// The file's name, for messages.
    pub file: String,
    /// Valid by itself.
    pub config: Config,
    /// The setting `secure`.
    pub is_secure: bool,
    pub initial_credentials: Secret,
    pub kafka_extra: Vec<ExtraListener>,
}

/// Everything that keeps these nodes from being one cluster. The cluster may have more nodes.
pub fn conflicts(nodes: &[Node]) -> Vec<String> {
    let mut found = Vec::new();
    for (place, node) in nodes.iter().enumerate() {
        for earlier in &nodes[..place] {
            let broken = broken_rules(earlier, node);
            found.extend(broken.map(|rule| format!("{} and {}: {rule}", earlier.file, node.file)));
        }
    }
    found.extend(lacking_listeners(nodes));

    let founders: Vec<&Node> = nodes.iter().filter(|node| node.config.bootstrap_expect > 1).collect();
    // With more candidates than founders, the files do not say which nodes found the cluster.
    for node in founders.iter().filter(|node| founders.len() <= node.config.bootstrap_expect as usize) {
        for other in founders.iter().filter(|other| other.file != node.file) {
            let address = peer_address(&other.config);
            if node.config.seeds.iter().all(|seed| surely_differ(seed, &address)) {
                found.push(format!(
                    "{}: seeds does not include {address}, the peer address of {}",
                    node.file, other.file
                ));
            }
        }
    }
    found
}

/// The clients of a listener cannot reach what a node without that listener leads.
fn lacking_listeners(nodes: &[Node]) -> Vec<String> {
    let names: BTreeSet<&String> = nodes.iter().flat_map(|node| &node.kafka_extra).map(|extra| &extra.name).collect();
    let mut found = Vec::new();
    for name in names {
        for node in nodes.iter().filter(|node| node.kafka_extra.iter().all(|extra| extra.name != *name)) {
            found.push(format!(
                "{}: listeners.kafka_extra does not include \"{name}\", which other nodes have",
                node.file
            ));
        }
    }
    found
}

fn broken_rules(one: &Node, other: &Node) -> impl Iterator<Item = &'static str> {
    let is_only_one_secure = one.is_secure != other.is_secure;
    let credentials_differ = one.initial_credentials != other.initial_credentials;
    let advertised = |node: &Node| -> BTreeSet<String> {
        node.kafka_extra.iter().filter_map(|extra| extra.listener.advertise.clone()).collect()
    };
    let share_extra_address = !advertised(one).is_disjoint(&advertised(other));
    let one = &one.config;
    let other = &other.config;

    let founds = |config: &Config| config.bootstrap_expect > 1 || config.seeds.is_empty();
    let both_found = founds(one) && founds(other);
    let both_name_cluster = one.cluster_id.is_some() && other.cluster_id.is_some();
    let both_speak_amqp = one.listeners.amqp.bind.is_some() && other.listeners.amqp.bind.is_some();
    let kafka = &one.listeners.kafka.advertise;
    let accepts = |node: &Config, of: &Config| node.raft.secrets().contains(&of.raft.secret);
    let rules = [
        (one.node_id == other.node_id, "node_id must differ"),
        (peer_address(one) == peer_address(other), "the peer address must differ"),
        (kafka.is_some() && *kafka == other.listeners.kafka.advertise, "advertise.kafka must differ"),
        (share_extra_address, "advertise.kafka_extra must differ"),
        (!accepts(one, other) || !accepts(other, one), "cluster.secret must be the same"),
        (is_only_one_secure, "secure must be the same"),
        (both_found && credentials_differ, "cluster.initial_credentials must be the same"),
        (both_name_cluster && one.cluster_id != other.cluster_id, "cluster_id must be the same"),
        (both_found && one.bootstrap_expect != other.bootstrap_expect, "bootstrap_expect must be the same"),
        (
            one.seeds.is_empty() && other.seeds.is_empty(),
            "seeds is not set, so each node would bootstrap a separate cluster",
        ),
        (
            both_speak_amqp && !one.listeners.amqp.users.is_same(&other.listeners.amqp.users),
            "amqp.users must be the same",
        ),
        (one.limits.partitions_max != other.limits.partitions_max, "limits.partitions_max must be the same"),
    ];
    rules.into_iter().filter(|(is_broken, _)| *is_broken).map(|(_, rule)| rule)
}

fn peer_address(config: &Config) -> String {
    let peer = &config.listeners.peer;
    peer.advertise.clone().unwrap_or_else(|| peer.bind.to_string())
}

/// A host name may stand for any IP address, so only the ports are compared where there is one.
fn surely_differ(seed: &str, address: &str) -> bool {
    match (seed.parse::<SocketAddr>(), address.parse::<SocketAddr>()) {
        (Ok(seed), Ok(address)) => seed != address,
        _ => seed.rsplit(':').next() != address.rsplit(':').next(),
    }
}
