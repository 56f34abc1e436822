//! What the actors of a node and their background loops share.
use std::sync::Arc;

use model::controller::Image;
use model::{NodeId, StoreId};
use tokio::sync::{Semaphore, watch};

use crate::metrics::Metrics;
use crate::peer::Peers;
use crate::router::{AppendBudget, Router};
use crate::seams::Clock;

/// What every actor needs.
pub struct Context {
    /// This node.
    pub node: NodeId,
    /// Its data folder.
    pub store: StoreId,
    /// This start of it: names in ractor's registry are never used twice.
    pub boot: u64,
    /// The rafts of this node.
    pub groups: raft::Groups,
    /// Where running replicas are announced.
    pub router: Arc<Router>,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// Bytes that may be in flight.
    pub budget: Arc<AppendBudget>,
    /// What a coordinator shard that is led here may hold.
    pub shard_bounds: model::coordinator::Bounds,
    /// Time of day for the entries.
    pub clock: Arc<dyn Clock>,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// Rafts of partitions that open at a time, until they know a leader.
    pub openings: Arc<Semaphore>,
    /// Where the controller actor publishes the image.
    pub image: watch::Sender<Arc<Image>>,
    /// Why the node must end, once an actor has found that it must.
    pub end: watch::Sender<Option<String>>,
}

impl Context {
    /// Waits until the node must end; why.
    pub async fn must_end(&self) -> String {
        let mut end = self.end.subscribe();
        let words = end.wait_for(Option::is_some).await.ok().and_then(|words| words.clone());
        words.unwrap_or_default()
    }
}
