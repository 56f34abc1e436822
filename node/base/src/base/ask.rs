//! Requests to the rooms of any node, this one included. `peer::requests` lists them; `services` answers them.
//! The one place that checks a question's peer format, its time limit and the kind of its answer. Never retries.
use std::collections::BTreeMap;

use futures::future::join_all;
use model::{GroupId, NodeId};
use tokio::time::timeout;

use super::Base;
use super::forwarding::{node_silent, unless_replaced};
use crate::peer::Peers;
use crate::peer::link::Failure;
use crate::peer::refusal::RemoteError;
use crate::rpc::questions::{Answered, Question};
use crate::rpc::requests::{Effect, Request};

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// Nothing was sent.
    #[error("no leader is known at the moment")]
    NoLeader,
    /// Nothing was sent.
    #[error("node {0} cannot be reached")]
    Unreachable(NodeId),
    /// Nothing was sent, because the node would end the connection on a question that it does not know.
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
    /// The answer cannot be decoded, or belongs to another question.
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
    pub async fn ask<R: Request>(&self, node: NodeId, request: R) -> Result<R::Response, AskError> {
        self.peers.request(node, request).await
    }

    /// Sends `request` to the node that leads `group`, and stops waiting if another node takes over.
    pub async fn ask_leader<R: Request>(&self, group: GroupId, request: R) -> Result<R::Response, AskError> {
        let leader = self.leader(group).node.ok_or(AskError::NoLeader)?;
        let response = unless_replaced(&self.router, group, leader, Box::pin(self.ask(leader, request))).await;
        response.unwrap_or_else(|| Err(lost::<R>(leader)))
    }

    /// Sends `request` to every live node, including this one. Nodes that give no response are left out.
    pub async fn ask_all<R: Request + Clone>(&self, request: R) -> Vec<R::Response> {
        self.ask_each(request).await.into_values().collect()
    }

    /// Like [`Self::ask_all`], and says which node gave which response.
    pub async fn ask_each<R: Request + Clone>(&self, request: R) -> BTreeMap<NodeId, R::Response> {
        let nodes: Vec<NodeId> = self.image().nodes.keys().copied().filter(|node| self.is_alive(*node)).collect();
        let results = join_all(nodes.iter().map(|node| self.ask_while_alive(*node, request.clone()))).await;

        let mut responses = BTreeMap::new();
        for (node, result) in nodes.into_iter().zip(results) {
            match result {
                Ok(response) => drop(responses.insert(node, response)),
                // An upgrade in progress is no fault, and open consoles would repeat the line every few seconds.
                Err(AskError::OlderBuild(_)) => {}
                Err(error) => tracing::info!(%node, %error, ?request, "a request to another node failed"),
            }
        }
        responses
    }

    async fn ask_while_alive<R: Request>(&self, node: NodeId, request: R) -> Result<R::Response, AskError> {
        tokio::select! {
            biased;
            response = self.ask(node, request) => response,
            () = node_silent(&self.router, node) => Err(lost::<R>(node)),
        }
    }
}

/// The error of a request that may have reached `node`, but has no response.
fn lost<R: Request>(node: NodeId) -> AskError {
    match R::EFFECT {
        Effect::Reads => AskError::NoAnswer(node),
        Effect::Changes => AskError::OutcomeUnknown(node),
    }
}

impl Peers {
    /// [`Base::ask`] for an actor, which has no `Base`.
    pub async fn request<R: Request>(&self, node: NodeId, request: R) -> Result<R::Response, AskError> {
        match timeout(R::WITHIN, self.send_question(node, request.question())).await {
            Ok(Ok(answer)) => R::response(answer).ok_or(AskError::Unexpected(node)),
            Ok(Err(AskError::NoAnswer(_))) | Err(_) => Err(lost::<R>(node)),
            Ok(Err(error)) => Err(error),
        }
    }

    async fn send_question(&self, node: NodeId, question: Question) -> Result<Answered, AskError> {
        if node == self.directory().node() {
            let services = self.own_services().ok_or(AskError::Unreachable(node))?;
            return Ok(services.ask(node, question).await?);
        }

        let format = self.format(node).ok_or(AskError::Unreachable(node))?;
        if format < question.since() {
            return Err(AskError::OlderBuild(node));
        }

        match self.ask(node, &question).await {
            Ok(bytes) => Answered::decode(&bytes).map_err(|_| AskError::Unexpected(node)),
            Err(Failure::Unreachable(_)) => Err(AskError::Unreachable(node)),
            Err(Failure::Broken(_)) => Err(AskError::NoAnswer(node)),
            Err(Failure::Refused(refusal)) => Err(refusal.into()),
        }
    }
}
