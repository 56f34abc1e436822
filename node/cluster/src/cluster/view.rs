//! Reports about the cluster and this node: nodes, addresses, Raft groups, directories. Only reads.
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use model::controller::{Duty, Image, Partition, Topic};
use model::{GroupId, NodeId, PartitionIndex, ReplicaId};
use node_base::config::ExtraListener;
use node_base::config::units::HostPort;
use node_base::router::Led;

use super::{Cluster, DirEntry, GroupReport, ListenerKind, LogDir, NodeAddresses, NodeReport, PartitionReport};

impl ListenerKind {
    /// The listener's name in a node's registration.
    pub const fn name(self) -> &'static str {
        match self {
            ListenerKind::Kafka => "kafka",
            ListenerKind::Admin => "admin",
            ListenerKind::Peer => "peer",
            ListenerKind::Amqp => "amqp",
            ListenerKind::Redis => "redis",
            ListenerKind::Nats => "nats",
        }
    }
}

impl Cluster {
    /// Host and port of `node` for a client that reached this node at `via`. The host is the registered one if there is
    /// one (`advertise`, or a listener bound to one address). Otherwise it is the peer host for a node on another
    /// machine, and the address of `via` for a node on this one.
    pub fn node_address(&self, node: NodeId, kind: ListenerKind, via: SocketAddr) -> Option<(String, u16)> {
        self.listener_address(node, kind.name(), via)
    }

    /// Like [`Self::node_address`], by the listener's name in the node's registration.
    pub fn listener_address(&self, node: NodeId, registered: &str, via: SocketAddr) -> Option<(String, u16)> {
        let image = self.image.borrow();
        let listeners = &image.nodes.get(&node)?.listeners;
        let endpoint = listeners.get(registered)?;
        if !endpoint.host.is_empty() {
            return Some((endpoint.host.clone(), endpoint.port));
        }
        let peer_host = listeners.get(ListenerKind::Peer.name()).map(|peer| peer.host.clone()).unwrap_or_default();
        let elsewhere = node != self.node_id() && !is_local(&peer_host);
        let via = via.ip().to_canonical();
        let host = if elsewhere {
            peer_host
        } else if node != self.node_id() && super::bootstrap::is_loopback_alias(via) {
            // The other node listens on 127.0.0.1 or on all addresses, and may not be reached at the alias.
            "127.0.0.1".to_owned()
        } else {
            via.to_string()
        };
        Some((host, endpoint.port))
    }

    /// Like [`Self::node_address`], for each of a node's extra Kafka listeners by its name.
    pub fn extra_addresses(&self, node: NodeId, via: SocketAddr) -> BTreeMap<String, (String, u16)> {
        let image = self.image();
        let address = |registered: &String| {
            Some((ExtraListener::name_in(registered)?.to_owned(), self.listener_address(node, registered, via)?))
        };
        image.nodes.get(&node).map(|node| node.listeners.keys().filter_map(address).collect()).unwrap_or_default()
    }

    /// The nodes of the cluster.
    pub fn nodes(&self) -> Vec<NodeReport> {
        let image = self.image();
        let via = SocketAddr::new(IpAddr::from([127, 0, 0, 1]), 0);
        let controller = self.controller();
        let address = |node, kind| {
            let (host, port) = self.node_address(node, kind, via).unwrap_or_default();
            format!("{host}:{port}")
        };
        let optional = |node, kind| self.node_address(node, kind, via).map(|(host, port)| format!("{host}:{port}"));
        let named = |(name, (host, port)): (String, (String, u16))| (name, HostPort { host, port }.to_string());
        let report = |node: &model::controller::Node| NodeReport {
            id: node.id,
            addresses: NodeAddresses {
                kafka: address(node.id, ListenerKind::Kafka),
                kafka_extra: self.extra_addresses(node.id, via).into_iter().map(named).collect(),
                amqp: optional(node.id, ListenerKind::Amqp),
                redis: optional(node.id, ListenerKind::Redis),
                nats: optional(node.id, ListenerKind::Nats),
                admin: address(node.id, ListenerKind::Admin),
                peer: address(node.id, ListenerKind::Peer),
            },
            rack: node.rack.clone(),
            alive: self.router.is_alive(node.id),
            cut_from: self.router.cut_from(node.id),
            leads: self.router.partitions_led_by(node.id),
            controller: controller == Some(node.id),
            duty: match image.duty(node.id) {
                None => "serving",
                Some(Duty::Drained) => "drained",
                Some(Duty::Leaving) => "leaving",
            }
            .to_owned(),
            formats: self.peers.directory().formats_of(node.id, node.store),
            state: None,
            disk: None,
        };
        image.nodes.values().map(|node| report(node)).collect()
    }

    /// The Raft groups of this node, the controller's first.
    pub fn groups(&self) -> Vec<GroupReport> {
        let controller = self.router.controller().map(|group| report(&group, "controller".to_owned()));
        let partitions = self.router.locals().into_iter().map(|local| report(local.raft(), local.name()));
        controller.into_iter().chain(partitions).chain(self.unopened()).collect()
    }

    /// The disk use of this node's replicas.
    pub fn partitions(&self) -> Vec<PartitionReport> {
        let report = |local: Arc<node_base::router::LocalPartition>| {
            let placement = local.placement();
            let space = local.raft().space().unwrap_or_default();
            PartitionReport {
                topic: placement.topic.to_string(),
                partition: placement.index,
                node: self.node_id(),
                role: report(local.raft(), String::new()).role,
                bytes: space.bytes,
                log_start: space.log_start,
                high_watermark: space.next_offset,
                clean_end: space.clean_end,
                purged: space.purged,
                checkpoint: space.checkpoint,
                retained_bytes: space.retained,
                pinned_by: space.pinned_by(),
            }
        };
        self.router.locals().into_iter().map(report).collect()
    }

    /// The quarantined replicas of this node that cannot even be opened.
    fn unopened(&self) -> Vec<GroupReport> {
        let image = self.image();
        let closed = image.groups_of_node(self.node_id()).filter(|(_, _, partition)| {
            let group = partition.group;
            self.router.local(group).is_none() && self.router.quarantined(group).is_some()
        });
        let report = |(topic, index, partition): (&Arc<Topic>, PartitionIndex, &Partition)| GroupReport {
            group: partition.group,
            name: format!("{}-{index}", topic.name),
            leader: self.router.leader(partition.group).node,
            term: 0,
            role: "quarantined".to_owned(),
            asleep: false,
            last_index: 0,
            committed: 0,
            applied: 0,
            voters: partition.nodes(),
            learners: Vec::new(),
        };
        closed.map(report).collect()
    }

    /// This node's Raft groups, the controller's first, for observers such as the simulation.
    pub fn rafts(&self) -> Vec<raft::Group> {
        let partitions = self.router.locals();
        self.router.controller().into_iter().chain(partitions.iter().map(|local| local.raft().clone())).collect()
    }

    /// The replicas that `image` places on this node, which are not among the `running` and have not failed to open.
    pub fn opening(&self, image: &Image, running: &[raft::Group]) -> BTreeSet<GroupId> {
        let running: BTreeSet<GroupId> = running.iter().map(raft::Group::id).collect();
        let placed = image.groups_of_node(self.node_id()).map(|(_, _, partition)| partition.group);
        placed.filter(|group| !running.contains(group) && self.router.unopened(*group).is_none()).collect()
    }

    /// Bytes of appends admitted and not decided yet.
    pub fn admitted_bytes(&self) -> usize {
        self.budget.admitted_bytes()
    }

    /// This node's log directory.
    pub fn log_dirs(&self) -> Vec<LogDir> {
        let entry = |local: &std::sync::Arc<node_base::router::LocalPartition>| {
            let placement = local.placement();
            let metrics = local.raft().metrics();
            let behind = metrics.committed.unwrap_or(0).saturating_sub(metrics.applied.unwrap_or(0));
            DirEntry {
                topic: placement.topic.to_string(),
                index: placement.index,
                bytes: self.reader.group_bytes(local.group()),
                lag: i64::try_from(behind).unwrap_or(i64::MAX),
            }
        };
        let space = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (total_bytes, usable_bytes) = match self.reader.disk_usage() {
            Ok(usage) => (space(usage.used.saturating_add(usage.free)), space(usage.free)),
            Err(_) => (-1, -1),
        };
        let replicas = self.router.locals().iter().map(entry).collect();
        vec![LogDir { path: self.config.data.display().to_string(), total_bytes, usable_bytes, replicas }]
    }

    /// Counts the quarantined replicas that the image places on this node.
    pub fn count_quarantined(&self) -> i64 {
        let image = self.image();
        let me = self.node_id();
        let is_placed_here = |group: &GroupId| image.placed(*group).is_some_and(|partition| partition.is_on(me));
        let out = self.router.all_quarantined().into_iter().filter(is_placed_here);
        i64::try_from(out.count()).unwrap_or(i64::MAX)
    }

    /// Counts the replicas of this node whose state is too large for a snapshot.
    pub fn count_outgrown(&self) -> i64 {
        let shards = self.router.locals();
        let shards = shards.iter().filter(|local| local.shard().is_some() && local.raft().outgrown().is_some());
        let controller = self.router.controller().is_some_and(|group| group.outgrown().is_some());
        i64::try_from(shards.count()).unwrap_or(i64::MAX) + i64::from(controller)
    }

    /// Nodes whose replica of `group` lives and is not in sync: it was not at the end of its leader's log within
    /// `raft.replica_lag_max`, or it has a large backlog after an absence or an election.
    pub fn behind(&self, group: GroupId) -> BTreeSet<NodeId> {
        self.router.behind(group)
    }

    /// Updates the in-sync replicas of the partitions led here.
    pub fn update_in_sync(&self) {
        self.router.update_in_sync(self.config.raft.replica_lag_max);
    }

    /// Counts the partitions led here with fewer replicas alive and in sync than placed, for the metrics.
    pub fn count_under_replicated(&self) -> i64 {
        let image = self.image();
        let router = &self.router;
        // Usually all nodes are alive, and the nodes of each partition need no check.
        let all_live = image.nodes.keys().all(|node| router.is_alive(*node));
        let under = |(group, led): &&(GroupId, Led)| {
            let has_dead = |partition: &Partition| partition.nodes().iter().any(|node| !router.is_alive(*node));
            image.placed(*group).is_some_and(|placed| !led.behind.is_empty() || !all_live && has_dead(placed))
        };
        i64::try_from(router.leads().iter().filter(under).count()).unwrap_or(i64::MAX)
    }
}

/// Whether `host` is empty, loopback or unspecified, and so cannot name another machine.
fn is_local(host: &str) -> bool {
    host.is_empty()
        || host == "localhost"
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
}

fn report(group: &raft::Group, name: String) -> GroupReport {
    let metrics = group.metrics();
    let status = metrics.status;
    let me = group.replica();
    let role = match () {
        () if group.quarantined().is_some() => "quarantined",
        () if status.stopped.is_some() => "stopped",
        () if status.is_leader => "leader",
        () if status.learners.contains(&me) => "learner",
        () if status.leader.is_some() => "follower",
        () => "candidate",
    };
    let nodes = |replicas: &BTreeSet<ReplicaId>| replicas.iter().map(|one| one.node()).collect();
    let id: GroupId = group.id();
    GroupReport {
        group: id,
        name,
        leader: status.leader,
        term: status.term,
        role: role.to_owned(),
        asleep: group.is_asleep(),
        last_index: metrics.last.unwrap_or(0),
        committed: metrics.committed.unwrap_or(0),
        applied: metrics.applied.unwrap_or(0),
        voters: nodes(&status.voters),
        learners: nodes(&status.learners),
    }
}

#[cfg(test)]
mod tests {
    use super::is_local;

    #[test]
    fn local_hosts() {
        for host in ["", "localhost", "127.0.0.1", "0.0.0.0", "::1"] {
            assert!(is_local(host), "{host}");
        }
        for host in ["10.0.0.1", "kafka-1.example"] {
            assert!(!is_local(host), "{host}");
        }
    }
}
