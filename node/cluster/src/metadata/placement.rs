//! Keeps new partitions off failed nodes, and recognizes exclusive queues, which must stay on their connection's node.
use model::NodeId;
use model::controller::topology::TopologyChange;
use model::controller::{Command, Duty, Image, Placing};
use node_base::router::Router;

/// Whether the topic stores an exclusive AMQP queue.
pub(crate) fn is_exclusive(image: &Image, topic: &str) -> bool {
    let queue = image.topic(topic).and_then(|topic| image.queue_of_topic(topic.id));
    queue.is_some_and(|queue| queue.spec.exclusive.is_some())
}

/// Keeps a command that creates partitions from placing them on failed nodes, by listing those nodes as dead, provided
/// that a majority of the nodes remains. Other commands are unchanged, because they could remove or replace a node that
/// is listed as dead.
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
        // An exclusive queue can only be on the node of its connection.
        Placing::Topology(command) => match &command.change {
            TopologyChange::DeclareQueue(queue)
            | TopologyChange::DeclareQueueAs(queue, _)
            | TopologyChange::DeclareQueueApart(queue, _) => queue.spec.exclusive.is_none(),
            _ => true,
        },
        Placing::AlterReplicas(_) | Placing::ReplaceStore(_) | Placing::RemoveNode(_) => false,
    }
}
