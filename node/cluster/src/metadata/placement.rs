//! Keeps new partitions off nodes that run but cannot work, for example because their disk hangs. Exclusive AMQP queues
//! are exempt: each must be stored on the node that its client is connected to.
use model::NodeId;
use model::controller::topology::TopologyChange;
use model::controller::{Command, Duty, Image, Placing};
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
