//! The client connections of all nodes: gathered from their registers, and closed through any node.
//! Invariant: a list says which nodes' connections it lacks.
use std::collections::BTreeSet;

use futures::future::join_all;
use model::NodeId;

use super::connections::ClientScope;
use super::{Cluster, ClusterAdmin};
use crate::base::{AskError, Gathered};
use crate::rpc::clients::{ClientReport, ConnectionReport};
use crate::rpc::requests;

impl ClusterAdmin {
    /// Closes the named AMQP connection on whichever node has it. Returns whether it existed.
    pub async fn close_connection(&self, name: &str, why: &str) -> bool {
        let request = requests::CloseConnection { name: name.to_owned(), why: why.to_owned() };
        self.ask_all(request).await.contains(&true)
    }

    /// Like [`Self::close_connection`], for a connection of any protocol.
    pub async fn close_client(&self, name: &str) -> bool {
        const WHY: &str = "closed by an operator";
        let request = requests::CloseClient { name: name.to_owned(), why: WHY.to_owned() };
        // An older node knows only the request for AMQP.
        self.ask_all(request).await.contains(&true) || self.close_connection(name, WHY).await
    }
}

impl Cluster {
    /// The connections of all nodes, by name.
    pub async fn gather_clients(&self, scope: ClientScope) -> Gathered<ClientReport> {
        let nodes: Vec<NodeId> = self.image().nodes.keys().copied().filter(|node| self.is_alive(*node)).collect();
        let answers = join_all(nodes.iter().map(|node| self.ask(*node, requests::Clients {}))).await;

        let mut rows: Vec<ClientReport> = Vec::new();
        let mut answered = BTreeSet::new();
        let mut lacks = Vec::new();
        for (node, answer) in nodes.into_iter().zip(answers) {
            match answer {
                Ok(clients) => rows.extend(clients),
                Err(AskError::OlderBuild(_)) => {
                    let Ok(connections) = self.ask(node, requests::Connections {}).await else { continue };
                    rows.extend(connections.into_iter().map(ClientReport::of_older_node));
                    if scope == ClientScope::All {
                        lacks.push(format!("node {node} runs an older version, and lists only its AMQP clients"));
                    }
                }
                Err(_) => continue,
            }
            answered.insert(node);
        }
        lacks.extend(self.lacking_clients(|node| answered.contains(&node)));

        rows.retain(|client| scope.has(client));
        rows.sort_by(|one, other| one.connection.name.cmp(&other.connection.name));
        Gathered { rows, lacks: (!lacks.is_empty()).then(|| lacks.join("; ")) }
    }

    /// The AMQP connections of all nodes that answer, by name.
    pub async fn connections(&self) -> Vec<ConnectionReport> {
        self.gather_connections().await.rows
    }

    /// Like [`Self::connections`], and names the nodes that do not answer.
    pub async fn gather_connections(&self) -> Gathered<ConnectionReport> {
        let by_node = self.ask_each(requests::Connections {}).await;
        let lacks = self.lacking_clients(|node| by_node.contains_key(&node));

        let mut rows: Vec<ConnectionReport> = by_node.into_values().flatten().collect();
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        Gathered { rows, lacks }
    }

    /// The names of the connections that a disk alarm blocks, because they have published; `None` without an alarm.
    pub async fn blocked_connections(&self) -> Option<BTreeSet<String>> {
        if self.disk_alarms().is_empty() {
            return None;
        }
        Some(self.ask_all(requests::Publishers {}).await.into_iter().flatten().collect())
    }

    /// Says whose clients are missing from a list, unless all nodes have answered.
    pub fn lacking_clients(&self, has_answered: impl Fn(NodeId) -> bool) -> Option<String> {
        let image = self.image();
        let silent: Vec<_> = image.nodes.keys().filter(|node| !has_answered(**node)).map(NodeId::to_string).collect();
        match &silent[..] {
            [] => None,
            [node] => Some(format!("node {node} did not respond, so its clients are not listed")),
            nodes => Some(format!("nodes {} did not respond, so their clients are not listed", nodes.join(", "))),
        }
    }
}
