//! The actors of a node (ractor): a root that supervises the controller actor and one actor per local partition replica.
//! Owns starting, restarting and ending them. One partition's failure restarts that partition only.
//! Names carry the node id, nobody is looked up by name: many nodes share one process in the simulation.
mod controller;
mod partition;
mod root;

use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use ractor::{Actor, ActorRef};
use tokio::sync::watch;

use crate::base::Context;
use crate::cluster::bootstrap::ControllerStart;
use crate::cluster::failover;
use crate::log::{quiesce, retention};
use crate::router::Router;

/// A failed actor is started again after this, doubled with each failure up to the second value.
const RESTART: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// How long stopping the tree may take.
const STOP: Duration = Duration::from_secs(10);
/// With this reason an actor ends for good.
const DESTROYED: &str = "destroyed";

/// Rafts of partitions that open at a time: thousands of elections at once time each other out, in order they take seconds.
pub const OPENINGS: usize = 256;

/// The running tree.
pub struct Tree {
    root: ActorRef<root::Message>,
    ended: watch::Receiver<bool>,
    router: Arc<Router>,
    groups: raft::Groups,
    failover: tokio::task::AbortHandle,
    helpers: [tokio::task::AbortHandle; 3],
}

impl Tree {
    /// Starts the root, the controller actor, and from now on what the image says.
    ///
    /// # Errors
    /// The controller's replica cannot be opened.
    pub async fn start(
        context: Arc<Context>,
        controller: ControllerStart,
        retention_check: Duration,
    ) -> Result<Self, ractor::SpawnErr> {
        let mut image = context.image.subscribe();
        let name = format!("n{}/b{}/root", context.node, context.boot);
        let (router, groups) = (context.router.clone(), context.groups.clone());
        let retaining = retention::run(context.clone(), retention_check);
        let (root, running) = Actor::spawn(Some(name), root::Root { context: context.clone() }, controller).await?;
        let told = root.clone();
        let following = async move {
            loop {
                let now = image.borrow_and_update().clone();
                if told.cast(root::Message::Image(now)).is_err() || image.changed().await.is_err() {
                    return;
                }
            }
        };
        let failover = tokio::spawn(failover::run(router.clone(), context.peers.clone())).abort_handle();
        let helpers = [
            tokio::spawn(following).abort_handle(),
            tokio::spawn(retaining).abort_handle(),
            tokio::spawn(quiesce::run(context)).abort_handle(),
        ];
        let (alive, ended) = watch::channel(false);
        tokio::spawn(async move {
            let _however = running.await;
            alive.send_replace(true);
        });
        Ok(Self { root, ended, router, groups, failover, helpers })
    }

    /// Makes the actor of `group` panic: fault drills only.
    pub fn panic(&self, group: GroupId) {
        let _stopping = self.root.cast(root::Message::Panic(group));
    }

    fn end_helpers(&self) {
        self.helpers.iter().chain([&self.failover]).for_each(tokio::task::AbortHandle::abort);
    }

    /// Ends everything at once.
    pub fn kill(self) {
        self.end_helpers();
        self.root.get_cell().stop_children(None);
        self.root.kill();
    }

    /// Turns true when the root has ended.
    pub fn ended(&self) -> watch::Receiver<bool> {
        self.ended.clone()
    }

    /// Hands the leaderships of this node over, as far as others take them. From then on it takes no dead node's place either: where all
    /// nodes stop, the others' leaders go on after the start.
    pub async fn leave(&self) {
        self.failover.abort();
        failover::leave(&self.router).await;
    }

    /// Stops everything. What the node led and may lead on, if all rafts are closed, and all that they wrote is on disk.
    pub async fn stop(self) -> Option<raft::Terms> {
        self.end_helpers();
        let _already_stopped = self.root.stop_and_wait(None, Some(STOP)).await;
        self.groups.resumable_terms()
    }
}

/// A raft may end by itself (a panic within it); then its actor fails, and both begin anew. One in quarantine stays, and so does one
/// that has met an entry that this build does not understand: it would meet that again.
fn check_runs(raft: &raft::Group) -> Result<(), String> {
    match raft.status_now().stopped {
        Some(why) if raft.quarantined().is_none() && raft.unknown_entry().is_none() => {
            Err(format!("its raft ended: {why}"))
        }
        _ => Ok(()),
    }
}
