//! Keeps new partitions off nodes that run but cannot work, for example because their disk hangs, and off nodes
//! whose disk is nearly full. Exclusive AMQP queues are exempt: each must be stored on the node that its client is
//! connected to.
use std::collections::BTreeMap;

use model::NodeId;
use model::balance::{DiskSpace, RackLayout};
use model::controller::topology::TopologyChange;
use model::controller::{Command, Duty, Image, NewTopic, Placing};
use model::limits::PLACEMENT_DISK_PERCENT_MAX;
use node_base::router::Router;

/// Whether the topic holds the messages of an exclusive AMQP queue, which only the declaring connection may use.
pub(crate) fn is_exclusive(image: &Image, topic: &str) -> bool {
    let queue = image.topic(topic).and_then(|topic| image.queue_of_topic(topic.id));
    queue.is_some_and(|queue| queue.spec.exclusive.is_some())
}

/// Marks nodes that run but cannot work (a hung disk, a blocked port) as dead in a command that creates partitions, so
/// that they get no new replicas. Does so only if a majority of the nodes stays usable. Other commands are unchanged,
/// because they could permanently remove or replace a node that is marked as dead.
pub(super) fn avoid_failed_nodes(mut command: Command, image: &Image, router: &Router) -> Command {
    if let Command::Place { terms, what } = &mut command
        && chooses_nodes(what)
    {
        let mut avoided = terms.dead.clone();
        avoided.extend(image.nodes.keys().copied().filter(|node| router.verdicts().of(*node).has_failed()));
        let remains = |node: &NodeId| !avoided.contains(node) && image.duty(*node) != Some(Duty::Leaving);
        if image.nodes.keys().copied().filter(remains).count() > image.nodes.len() / 2 {
            terms.dead = avoided;
        }
    }
    command
}

/// Marks the nodes whose disk is more than 85% full as dead in a command that creates partitions, so that they get no
/// new replicas. Does so only if the other nodes can hold all replicas, without using fewer racks.
pub(super) fn avoid_full_disks(mut command: Command, image: &Image, disks: &BTreeMap<NodeId, DiskSpace>) -> Command {
    let Command::Place { terms, what } = &mut command else { return command };
    let Some(replicas) = replicas_to_place(what, image) else { return command };

    let is_usable = |node: &NodeId| !terms.dead.contains(node) && image.duty(*node) != Some(Duty::Leaving);
    let usable: Vec<NodeId> = image.nodes.keys().copied().filter(is_usable).collect();
    let used_percent = |node: &NodeId| disks.get(node).and_then(|disk| disk.used_percent());
    let (mut full, mut allowed): (Vec<NodeId>, Vec<NodeId>) =
        usable.iter().partition(|node| used_percent(node) > Some(PLACEMENT_DISK_PERCENT_MAX));
    if allowed.len() < replicas {
        return command;
    }

    // If avoiding nearly full nodes would leave the replicas too few racks, allow the emptiest node of a missing rack.
    let layout = RackLayout::new(image.nodes.values().map(|node| (node.id, node.rack.as_deref())));
    full.sort_by_key(used_percent);
    for node in full {
        let racks = layout.spanned(&allowed);
        allowed.push(node);
        if racks >= replicas || layout.spanned(&allowed) == racks {
            terms.dead.extend(allowed.pop());
        }
    }
    command
}

/// The highest replication factor among the new partitions of a command. `None` if it creates none, or if the client
/// chose their nodes: marking a nearly full node as dead could then get that choice rejected.
fn replicas_to_place(what: &Placing, image: &Image) -> Option<usize> {
    let default = image.default_replication().max(image.shard_replication().min(image.nodes.len()));
    let factors: Option<Vec<usize>> = match what {
        Placing::CreateTopics(create) => {
            let factor = |topic: &NewTopic| usize::try_from(topic.replication).unwrap_or(default);
            create.topics.iter().map(|topic| topic.assignments.is_empty().then(|| factor(topic))).collect()
        }
        Placing::CreatePartitions(create) => {
            let factor = |name: &str| Some(image.topic(name)?.partitions.first()?.wanted().count());
            create.topics.iter().map(|more| factor(&more.topic).filter(|_| more.assignments.is_none())).collect()
        }
        _ => chooses_nodes(what).then(|| vec![default]),
    };
    factors?.into_iter().max()
}

fn chooses_nodes(what: &Placing) -> bool {
    match what {
        Placing::CreateTopics(_) | Placing::CreatePartitions(_) => true,
        // An exclusive AMQP queue is always stored on the node that its client is connected to, so there is no node to
        // choose.
        Placing::Topology(command) => match &command.change {
            TopologyChange::DeclareQueue(queue)
            | TopologyChange::DeclareQueueAs(queue, _)
            | TopologyChange::DeclareQueueApart(queue, _) => queue.spec.exclusive.is_none(),
            _ => true,
        },
        Placing::AlterReplicas(_) | Placing::ReplaceStore(_) | Placing::RemoveNode(_) => false,
    }
}
