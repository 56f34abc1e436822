//! C15: a throttle does not delay the metadata. A change through a node that is no voter of the controller is about as
//! quick as a change through a voter. Nothing is judged once the controller's leader or members have changed.

use std::time::Duration;

use futures::future::join;
use model::GroupId;
use model::controller::{AllocateProducerIds, Command};
use node_cluster::access::Permit;
use node_services::handles::NodeHandles;

use crate::lifecycle::shared::SharedWorld;
use crate::lifecycle::tuning::POLL_INTERVAL;
use crate::lifecycle::world::World;

const NAME: &str = "C15 MetadataPrompt";
/// A change that takes longer through a voter shows that the whole controller is slow.
const QUICK: Duration = Duration::from_secs(1);
/// A change that waits behind one throttled copy takes over twice as long.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The controller as its leader sees it.
#[derive(PartialEq)]
struct Controller {
    host: u32,
    /// Includes the term and the members.
    status: raft::Status,
}

/// Compares changes through the controller's leader with changes through a learner.
pub struct Probe {
    controller: Controller,
    learner_host: u32,
}

impl Probe {
    /// `None` unless the controller has a learner through which a change is quick now.
    pub async fn prepare(world: &SharedWorld) -> Option<Self> {
        let controller = world.with(|world| controller(world))?;
        let learner = controller.status.learners.first()?.node();
        let learner_host = world.with(|world| world.host_of(learner.0))?;
        world.call(learner_host, QUICK, change_metadata).await.ok()?;
        Some(Self { controller, learner_host })
    }

    pub async fn watch(&self, world: &SharedWorld, length: Duration) {
        let end = world.now() + length;
        while world.now() < end {
            let through_voter = world.call(self.controller.host, QUICK, change_metadata);
            let through_learner = world.call(self.learner_host, TIMEOUT, change_metadata);
            let (of_voter, of_learner) = join(through_voter, through_learner).await;
            if of_voter.is_err() || !world.with(|world| self.is_undisturbed(world)) {
                return;
            }

            world.with(|world| world.history.count("metadata changes under a throttle"));
            if let Err(error) = of_learner {
                let host = self.learner_host;
                world.violate(format!("{NAME}: a change through host {host}, which does not vote, fails: {error}"));
                return;
            }
            world.sleep(POLL_INTERVAL * 2).await;
        }
    }

    fn is_undisturbed(&self, world: &World) -> bool {
        controller(world).as_ref() == Some(&self.controller) && world.unready_reason(self.learner_host).is_none()
    }
}

fn controller(world: &World) -> Option<Controller> {
    let host = world.leader_of(GroupId::CONTROLLER)?;
    let replica = world.replicas(host).into_iter().find(|replica| replica.id() == GroupId::CONTROLLER)?;
    Some(Controller { host, status: replica.status_now() })
}

/// The command gives the metadata a new version, and returns once this node has that version.
async fn change_metadata(handles: NodeHandles) -> Result<(), String> {
    let allocate = AllocateProducerIds { node: handles.node_id(), count: 1 };
    let reply = handles.cluster.metadata().control(Permit::node(Command::AllocateProducerIds(allocate))).await;
    reply.map(drop).map_err(|error| error.to_string())
}
