//! Questions between nodes. A room asks the same room of another node, or itself where the node is this one.
use std::ops::Deref;
use std::time::Duration;

use futures::future::join_all;
use model::NodeId;
use tokio::time::timeout;

use super::Base;
use crate::peer::link::Failure;
use crate::peer::questions::{Answered, Question};

/// A room that asks and answers questions.
pub(crate) trait Ask: Deref<Target = Base> {
    /// Answers a question on this room's subject. `services` routes each question to its room.
    async fn answer(&self, question: Question) -> Result<Answered, String>;

    async fn ask(&self, node: NodeId, question: Question) -> Result<Answered, String> {
        if node == self.node_id() {
            return Box::pin(self.answer(question)).await;
        }
        match self.peers.ask(node, &question).await {
            Ok(answer) => Answered::decode(&answer).map_err(|error| error.to_string()),
            Err(Failure::Unreachable(why) | Failure::Broken(why) | Failure::Refused(why)) => Err(why),
        }
    }

    /// Asks every live node, including this one. Nodes that do not answer in time are left out.
    async fn ask_all(&self, question: Question, within: Duration) -> Vec<Answered> {
        let nodes: Vec<NodeId> = self.image().nodes.keys().copied().filter(|node| self.is_alive(*node)).collect();
        let asked = nodes.into_iter().map(async |node| {
            let answer = timeout(within, self.ask(node, question.clone())).await;
            answer.map_err(|_elapsed| "not in time".to_owned()).flatten().map_err(|why| (node, why))
        });
        let answers = join_all(asked).await.into_iter();
        answers
            .filter_map(|answer| {
                answer.inspect_err(|(node, why)| tracing::info!(%node, why, ?question, "a node does not answer")).ok()
            })
            .collect()
    }
}
