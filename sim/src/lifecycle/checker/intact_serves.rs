//! C2: a node with an intact, current directory never exits, and ends ready. An empty directory replaces it only if
//! each of its partitions has a running majority without it. An excuse covers one process on one directory.

use std::sync::Arc;

use model::controller::Image;
use model::{NodeId, ReplicaId};

use crate::lifecycle::tuning::DETECTION_TIME;
use crate::lifecycle::world::{Exit, World};

pub const NAME: &str = "C2 IntactServes";

#[derive(Default)]
pub struct IntactServes {
    /// The metadata of the previous tick.
    image: Arc<Image>,
}

impl IntactServes {
    pub fn look(&mut self, world: &mut World, exits: &[Exit]) {
        for exit in exits {
            check_exit(world, exit);
        }
        if self.image.version == world.image.version {
            return;
        }

        let previous = std::mem::replace(&mut self.image, world.image.clone());
        for node in self.image.nodes.values() {
            // A recovery can remove a lost node, and an empty directory can join with its id, within one tick.
            let is_given_up = world.recovery.is_unfinished && world.recovery.lost.contains(&node.id.0);
            if previous.nodes.get(&node.id).is_some_and(|old| old.store != node.store) && !is_given_up {
                check_replacement(world, &previous, node.id);
            }
        }
    }
}

fn check_exit(world: &mut World, exit: &Exit) {
    let Exit { host, run, error } = exit;
    let Some(directory) = world.directory(*host) else { return };
    let node = directory.node;
    let excuse = if directory.is_superseded(&world.image) {
        Some("it was removed or replaced")
    } else if !run.was_ready && directory.disk.has_bad_rows() {
        Some("a bad sector can prevent its start")
    } else {
        run.excuse
    };

    match excuse {
        Some(excuse) => world.tell(format!("node {node} on host {host} exits, which is allowed as {excuse}: {error}")),
        None => world.violate(format!("{NAME}: node {node} on host {host} exits with an intact directory: {error}")),
    }
}

fn check_replacement(world: &mut World, previous: &Image, node: NodeId) {
    world.history.count("directories replaced");
    for (topic, index, partition) in previous.groups_of_node(node) {
        let others = partition.before().map(ReplicaId::node).filter(|other| *other != node);
        let running = others.filter(|other| world.absence(*other) < DETECTION_TIME).count();
        let replicas = partition.before().count();
        if running <= replicas / 2 {
            world.violate(format!(
                "{NAME}: an empty directory replaced node {node}, although {}-{index} has {replicas} replicas, of \
                 which {running} run on other nodes",
                topic.name
            ));
        }
    }
}

/// The first node that is not ready although its directory is registered, with the reason.
pub fn first_unready(world: &World) -> Option<String> {
    let mut registered = world.members().filter(|(_, directory)| directory.is_registered(&world.image));
    registered.find_map(|(host, directory)| {
        Some(format!("node {} is not ready: {}", directory.node, world.unready_reason(host)?))
    })
}
