//! What the actors of a node and their background loops share.
use std::sync::Arc;

use model::controller::Image;
use model::{NodeId, StoreId};
use node_base::memory::Memory;
use node_base::metrics::Metrics;
use node_base::router::Router;
use node_base::tasks::Tasks;
use node_peer::peer::Peers;
use node_peer::peer::clock::SharedClock;
use tokio::sync::{Semaphore, watch};

use super::policies::Policies;
use super::suspension::Suspensions;

pub struct Context {
    pub node: NodeId,
    /// The id of the node's data directory.
    pub store: StoreId,
    /// Identifies this start of the node, so that names in ractor's registry are never reused.
    pub boot: u64,
    /// The Raft groups of this node.
    pub groups: raft::RaftGroups,
    /// Where running replicas are announced.
    pub router: Arc<Router>,
    pub peers: Arc<Peers>,
    pub memory: Memory,
    /// The limits of a coordinator shard that is led here.
    pub shard_bounds: model::coordinator::Bounds,
    /// Time of day for the entries.
    pub clock: Arc<SharedClock>,
    pub metrics: Arc<Metrics>,
    /// Permits that limit how many Raft groups open and elect at a time.
    pub openings: Arc<Semaphore>,
    /// Where the controller actor publishes the image.
    pub image: watch::Sender<Arc<Image>>,
    pub policies: Arc<Policies>,
    pub suspensions: Suspensions,
    pub tasks: Tasks,
}
