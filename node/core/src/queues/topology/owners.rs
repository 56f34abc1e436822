//! Deletes exclusive queues whose node could not: a restarted node deletes those of its earlier process, and the
//! controller's leader deletes those of dead nodes.
use std::collections::BTreeSet;
use std::time::Duration;

use model::NodeId;
use model::controller::Image;
use model::controller::topology::TopologyChange;
use tokio::time::sleep;

use crate::access::Caller;
use crate::queues::Queues;

/// How often exclusive queues are checked for an owner that has ended.
const OWNER_CHECK: Duration = Duration::from_secs(1);

impl Queues {
    /// Runs until the node stops.
    pub async fn keep_owners(self) {
        let mut checked_version = None;
        loop {
            sleep(OWNER_CHECK).await;
            let image = self.image();
            // A leader that is cut off, or has just stood still, hears nobody.
            let has_quorum = self.router.controller().is_some_and(|controller| controller.status_now().leads());
            let leads = has_quorum && self.router.tick().is_none();
            // This node's own queues need one check per image; other nodes can die without a new image.
            if checked_version == Some(image.version) && !leads {
                continue;
            }
            checked_version = Some(image.version);
            for (vhost, node, but) in self.orphaned(&image, leads) {
                let dropped =
                    self.change_topology(&Caller::owner(), &vhost, TopologyChange::DropOwned { node, but }).await;
                match dropped {
                    Ok(()) => {
                        tracing::info!(node = node.0, vhost, "deleted the exclusive queues of closed connections")
                    }
                    Err(error) => {
                        tracing::info!(
                            node = node.0,
                            vhost,
                            %error,
                            "failed to delete the exclusive queues of closed connections; retrying"
                        );
                        checked_version = None;
                    }
                }
            }
        }
    }

    /// The virtual hosts and nodes with orphaned queues, each with the boot id whose queues stay.
    fn orphaned(&self, image: &Image, leads_controller: bool) -> BTreeSet<(String, NodeId, Option<u64>)> {
        let here = self.owner(0);
        let mut orphaned = BTreeSet::new();
        for (name, vhost) in image.topology.vhosts.iter() {
            for (node, boot) in vhost.owning_processes() {
                if node == here.node && boot != here.boot {
                    orphaned.insert((name.to_string(), node, Some(here.boot)));
                } else if leads_controller && self.router.is_gone(node) {
                    orphaned.insert((name.to_string(), node, None));
                }
            }
        }
        orphaned
    }
}
