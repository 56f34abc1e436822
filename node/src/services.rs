//! Dispatches the requests of other nodes from the peer listener to the rooms.
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use model::{GroupId, NodeId};

use crate::base::Ask;
use crate::cluster::bootstrap::Bootstrap;
use crate::peer::clock::SharedClock;
use crate::peer::hello::Hello;
use crate::peer::listener::Services;
use crate::peer::messages::{BootstrapRequest, BootstrapResponse, Heartbeat};
use crate::peer::questions::{Answered, Question};
use crate::rooms::Rooms;
use crate::router::{PeerState, Router};

/// The services of one node.
pub struct NodeServices {
    /// The boot id, which changes with every start of the node's process.
    pub boot: u64,
    /// Receives the times that heartbeats report.
    pub clock: Arc<SharedClock>,
    pub groups: raft::Groups,
    /// Where heartbeats are noted.
    pub router: Arc<Router>,
    /// Carries out forwarded commands.
    pub rooms: Rooms,
    /// Founding and joining.
    pub bootstrap: Arc<Bootstrap>,
}

impl Services for NodeServices {
    fn raft(
        &self,
        from: NodeId,
        group: GroupId,
        request: raft::Frame,
    ) -> BoxFuture<'static, Result<raft::Frame, String>> {
        self.groups.handle(from, group, request).map(|done| done.map_err(|error| error.to_string())).boxed()
    }

    fn control(&self, _from: NodeId, command: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let rooms = self.rooms.clone();
        async move { rooms.cluster.serve_control(command).await }.boxed()
    }

    fn ask(&self, _from: NodeId, question: Question) -> BoxFuture<'static, Result<Answered, String>> {
        let rooms = self.rooms.clone();
        async move {
            match question {
                Question::Places(_)
                | Question::ConsumerGroups
                | Question::ConsumerGroup(_)
                | Question::Rebalance { .. } => rooms.groups.answer(question).await,
                Question::Queues(_) | Question::Channels(_) => rooms.queues.answer(question).await,
                Question::Tools(_) => rooms.tools.answer(question).await,
                Question::HandOver { .. }
                | Question::Quorum(_)
                | Question::Sizes
                | Question::State
                | Question::Connections
                | Question::Image(_)
                | Question::CloseConnection { .. } => rooms.cluster.answer(question).await,
            }
        }
        .boxed()
    }

    fn queue(
        &self,
        from: NodeId,
        group: GroupId,
        head: Bytes,
        body: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(Bytes, Vec<Bytes>), String>> {
        self.rooms.queues.serve_queue(from, group, head, body)
    }

    fn heartbeat(&self, from: NodeId, heartbeat: Heartbeat) {
        let Heartbeat { boot, hears, image_version, synced: _, disk_ok, stopping, leads, wall_ms } = heartbeat;
        let leads = leads.map(|leads| leads.into_iter().collect());
        if let Some(wall_ms) = wall_ms {
            self.clock.heard(from, wall_ms);
        }
        let reported = PeerState::now(boot, hears == Some(self.boot), image_version, disk_ok, stopping);
        if self.router.heard(from, reported, leads) {
            tracing::info!(node = from.0, "a node has restarted");
        }
    }

    fn bootstrap(
        &self,
        from: Hello,
        request: BootstrapRequest,
    ) -> BoxFuture<'static, Result<BootstrapResponse, String>> {
        let bootstrap = self.bootstrap.clone();
        async move { bootstrap.answer(from, request).await }.boxed()
    }
}
