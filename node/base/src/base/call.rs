//! Sends requests to any node, including this one. `rpc::requests` lists the requests, and `node_server` dispatches
//! them on the receiver. Only this module checks a request's peer format, its timeout and the kind of its response. It
//! never retries.
use std::collections::BTreeMap;

use futures::future::join_all;
use model::{GroupId, NodeId};
use tokio::time::timeout;

use super::Base;
use super::forwarding::{node_silent, unless_replaced};
use crate::peer::Peers;
use crate::peer::link::Failure;
use crate::peer::rejection::RemoteError;
use crate::rpc::peer_requests::{PeerRequest, PeerResponse};
use crate::rpc::requests::{Effect, Request};

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerCallError {
    /// Nothing was sent.
    #[error("no leader is known at the moment")]
    NoLeader,
    /// Nothing was sent.
    #[error("node {0} cannot be reached")]
    Unreachable(NodeId),
    /// Nothing was sent, because the node would end the connection on a request that it does not know.
    #[error("node {0} runs an older version that does not support this request; upgrade the node")]
    OlderBuild(NodeId),
    /// A request that only reads ran out of time or lost its connection.
    #[error("node {0} did not respond")]
    NoAnswer(NodeId),
    /// A request that changes something ran out of time or lost its connection.
    #[error("node {0} did not respond; the change may still be applied")]
    OutcomeUnknown(NodeId),
    /// The node answered with an error, such as [`RemoteError::NotLeader`].
    #[error(transparent)]
    Refused(#[from] RemoteError),
    /// The response cannot be decoded, or belongs to another request.
    #[error("node {0} sent an unexpected response")]
    Unexpected(NodeId),
}

/// A list that is gathered from several nodes.
pub struct Gathered<T> {
    pub rows: Vec<T>,
    /// What may be missing and why, in ASCII; `None` if the list is complete.
    pub lacks: Option<String>,
}

impl Base {
    /// Sends `request` to `node`, and waits for the response until the request's time limit.
    #[doc(hidden)]
    pub async fn call_node<R: Request>(&self, node: NodeId, request: R) -> Result<R::Response, PeerCallError> {
        self.peers.request(node, request).await
    }

    /// Sends `request` to the node that leads `group`, and stops waiting if another node takes over.
    #[doc(hidden)]
    pub async fn call_leader<R: Request>(&self, group: GroupId, request: R) -> Result<R::Response, PeerCallError> {
        let leader = self.leader(group).node.ok_or(PeerCallError::NoLeader)?;
        let response = unless_replaced(&self.router, group, leader, Box::pin(self.call_node(leader, request))).await;
        response.unwrap_or_else(|| Err(lost::<R>(leader)))
    }

    /// Sends `request` to every live node, including this one. Nodes that give no response are left out.
    #[doc(hidden)]
    pub async fn call_all<R: Request + Clone>(&self, request: R) -> Vec<R::Response> {
        self.call_each(request).await.into_values().collect()
    }

    /// Like [`Self::call_all`], and says which node gave which response.
    #[doc(hidden)]
    pub async fn call_each<R: Request + Clone>(&self, request: R) -> BTreeMap<NodeId, R::Response> {
        let nodes: Vec<NodeId> = self.image().nodes.keys().copied().filter(|node| self.is_alive(*node)).collect();
        let results = join_all(nodes.iter().map(|node| self.call_while_alive(*node, request.clone()))).await;

        let mut responses = BTreeMap::new();
        for (node, result) in nodes.into_iter().zip(results) {
            match result {
                Ok(response) => drop(responses.insert(node, response)),
                // An upgrade in progress is no fault, and open consoles would repeat the line every few seconds.
                Err(PeerCallError::OlderBuild(_)) => {}
                Err(error) => tracing::info!(%node, %error, ?request, "a request to another node failed"),
            }
        }
        responses
    }

    async fn call_while_alive<R: Request>(&self, node: NodeId, request: R) -> Result<R::Response, PeerCallError> {
        tokio::select! {
            biased;
            response = self.call_node(node, request) => response,
            () = node_silent(&self.router, node) => Err(lost::<R>(node)),
        }
    }
}

/// The error of a request that may have reached `node`, but has no response.
fn lost<R: Request>(node: NodeId) -> PeerCallError {
    match R::EFFECT {
        Effect::Reads => PeerCallError::NoAnswer(node),
        Effect::Changes => PeerCallError::OutcomeUnknown(node),
    }
}

impl Peers {
    /// [`Base::call_node`] for an actor, which has no `Base`.
    pub async fn request<R: Request>(&self, node: NodeId, request: R) -> Result<R::Response, PeerCallError> {
        match timeout(R::WITHIN, self.send_peer_request(node, request.request())).await {
            Ok(Ok(answer)) => R::response(answer).ok_or(PeerCallError::Unexpected(node)),
            Ok(Err(PeerCallError::NoAnswer(_))) | Err(_) => Err(lost::<R>(node)),
            Ok(Err(error)) => Err(error),
        }
    }

    async fn send_peer_request(&self, node: NodeId, request: PeerRequest) -> Result<PeerResponse, PeerCallError> {
        if node == self.directory().node() {
            let services = self.own_services().ok_or(PeerCallError::Unreachable(node))?;
            return Ok(services.serve_request(node, request).await?);
        }

        let format = self.format(node).ok_or(PeerCallError::Unreachable(node))?;
        if format < request.since() {
            return Err(PeerCallError::OlderBuild(node));
        }

        match self.call_node(node, &request).await {
            Ok(bytes) => PeerResponse::decode(&bytes).map_err(|_| PeerCallError::Unexpected(node)),
            Err(Failure::Unreachable(_)) => Err(PeerCallError::Unreachable(node)),
            Err(Failure::Broken(_)) => Err(PeerCallError::NoAnswer(node)),
            Err(Failure::Refused(rejection)) => Err(rejection.into()),
        }
    }
}
