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

#[cfg(test)]
mod tests {
    use model::controller::topology::{DEFAULT_VHOST, NewQueue, Owner, QueueSpec};
    use model::controller::{
        CreatePartitions, CreateTopics, MorePartitions, Outcome, Registration, Terms, TopologyCommand,
    };
    use model::{StoreId, TopicId};

    use super::*;

    const NONE: [u32; 0] = [];

    /// The nodes that a command avoids. Each word of `layout` is the rack of a node, or `-` for none, followed by the
    /// used percentage of its disk, `!` if it is dead, `>` if it is leaving, or nothing if it reports no disk. The
    /// cluster has the topic `old`, with three replicas.
    fn avoided(layout: &str, what: Placing) -> Vec<u32> {
        let mut image = Image::default();
        let mut terms = Terms::default();
        let mut disks = BTreeMap::new();
        for (id, word) in (1..).map(NodeId).zip(layout.split(' ')) {
            let (rack, state) = word.split_at(1);
            let rack = (rack != "-").then(|| rack.to_owned());
            let registration = Registration { id, store: StoreId(id.0.into()), listeners: BTreeMap::new(), rack };
            Command::RegisterNode(registration).try_on(&mut image);
            if state == "!" {
                terms.dead.insert(id);
            } else if state == ">" {
                image.duties.insert(id, Duty::Leaving);
            } else if let Ok(used) = state.parse::<u64>() {
                disks.insert(id, DiskSpace { size_bytes: 100, free_bytes: 100 - used, ..DiskSpace::default() });
            }
        }

        let old = NewTopic { partitions: 1, replication: 3, ..NewTopic::named("old", TopicId([1; 16])) };
        let outcome = Command::Place { terms: Terms::default(), what: create(vec![old]) }.try_on(&mut image);
        assert!(matches!(&outcome, Outcome::Created(results) if results[0].is_ok()), "{outcome:?}");

        match avoid_full_disks(Command::Place { terms, what }, &image, &disks) {
            Command::Place { terms, .. } => terms.dead.iter().map(|node| node.0).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn create(topics: Vec<NewTopic>) -> Placing {
        Placing::CreateTopics(CreateTopics { topics, validate_only: false, auto: false })
    }

    fn topic(replication: i16) -> NewTopic {
        NewTopic { replication, ..NewTopic::named("new", TopicId([2; 16])) }
    }

    #[test]
    fn new_partitions_avoid_disks_above_85_percent_while_other_nodes_and_racks_suffice() {
        let cases: [(&str, &[u32]); 11] = [
            ("-10 -10 -10 -85", &[]),
            ("-10 -10 -10 -86", &[4]),
            ("- - - -86", &[4]),
            ("-99 -10 -10 -10 -86", &[1, 5]),
            ("-10 -10 -90 -90", &[]),
            ("-10 -10 -! -90", &[3]),
            ("-10 -10 -> -90", &[]),
            ("a10 b10 c10 d90", &[4]),
            ("a10 a10 b10 b90", &[4]),
            // The partitions need rack c, which keeps its emptiest node.
            ("a10 b10 c90 a10", &[]),
            ("a10 b10 c95 a10 c90", &[3]),
        ];
        for (layout, expected) in cases {
            assert_eq!(avoided(layout, create(vec![topic(3)])), expected, "{layout}");
        }
    }

    #[test]
    fn the_other_nodes_can_suffice_although_they_are_no_majority_of_the_cluster() {
        assert_eq!(avoided("-10 -10 -10 -90 -90 -90", create(vec![topic(3)])), [4, 5, 6]);
    }

    #[test]
    fn a_full_disk_is_avoided_only_if_the_controller_chooses_the_nodes_and_all_replicas_fit() {
        let avoids = |what| avoided("-10 -10 -10 -90", what);
        let chosen = || [2, 3, 4].map(NodeId).to_vec();
        assert_eq!(avoids(create(vec![topic(-1)])), [4]);
        assert_eq!(avoids(create(vec![topic(1), topic(4)])), NONE);
        assert_eq!(avoids(create(vec![NewTopic { assignments: BTreeMap::from([(0, chosen())]), ..topic(-1) }])), NONE);
        assert_eq!(avoids(Placing::RemoveNode(NodeId(4))), NONE);

        let grow = |assignments| {
            let more = MorePartitions { topic: "old".to_owned(), count: 2, assignments };
            Placing::CreatePartitions(CreatePartitions { topics: vec![more], validate_only: false })
        };
        assert_eq!(avoids(grow(None)), [4]);
        assert_eq!(avoids(grow(Some(vec![chosen()]))), NONE);

        let declare = |exclusive| {
            let spec = QueueSpec { exclusive, ..QueueSpec::default() };
            let queue = NewQueue { name: "q".to_owned(), spec, topic: TopicId([2; 16]), server_named: false };
            let change = TopologyChange::DeclareQueue(queue);
            Placing::Topology(Box::new(TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change }))
        };
        assert_eq!(avoids(declare(None)), [4]);
        assert_eq!(avoids(declare(Some(Owner { node: NodeId(4), boot: 1, connection: 1 }))), NONE);
    }
}
