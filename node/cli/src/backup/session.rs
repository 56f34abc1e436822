//! The requests of one backup to the nodes that answer.
//! Invariant: while the session lasts, no node takes the backup for abandoned, however long the target's disk blocks.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::future::join_all;
use model::{GroupId, NodeId};
use node_core::backup::{Indexes, NodeCut};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::discover::Nodes;
use crate::{delete, http, post};

pub const RETRY: Duration = Duration::from_secs(1);
/// How often a request that changes nothing is sent.
const TRIES: u32 = 3;
/// A node ends a backup after a minute without a request.
const KEEP_EVERY: Duration = Duration::from_secs(10);

pub struct Session {
    id: u64,
    pub nodes: Nodes,
    /// They run on other threads than the one that writes the files.
    _keepers: JoinSet<()>,
}

impl Session {
    pub fn new(nodes: Nodes) -> Self {
        let id = rand::random();
        let mut keepers = JoinSet::new();
        for address in nodes.addresses.values() {
            keepers.spawn(keep(address.clone(), id));
        }
        Self { id, nodes, _keepers: keepers }
    }

    /// Pauses every node, and only then resumes any.
    pub async fn cut(&self) -> anyhow::Result<BTreeMap<NodeId, NodeCut>> {
        self.tell_all::<IgnoredAny>("pause").await?;
        self.tell_all("resume").await
    }

    async fn tell_all<T: DeserializeOwned>(&self, step: &str) -> anyhow::Result<BTreeMap<NodeId, T>> {
        let path = &format!("/v1/backups/{}/{step}", self.id);
        let told = self.nodes.addresses.iter().map(|(node, address)| async move {
            let response = post(address, path, &json!({})).await?;
            ensure!(response.status != 404, "node {node} runs a version without backups: upgrade it");
            Ok((*node, response.json().with_context(|| format!("node {node}"))?))
        });
        join_all(told).await.into_iter().collect()
    }

    /// Frames from index `from` on; `None` if the group's topic was deleted.
    pub async fn read(&self, node: NodeId, group: GroupId, from: u64) -> anyhow::Result<Option<Bytes>> {
        let path = piece_path(self.id, group, from);
        retried(async || http::download(&self.nodes.addresses[&node], &path).await).await
    }

    /// The indexes of the cut with which `node` can show the `wanted` ones.
    pub async fn stand_in(&self, node: NodeId, group: GroupId, wanted: Indexes) -> anyhow::Result<Indexes> {
        let path = format!("/v1/backups/{}/rafts/{group}", self.id);
        post(&self.nodes.addresses[&node], &path, &json!(wanted)).await?.json()
    }

    /// A node that misses this request ends the backup after a timeout.
    pub async fn end(&self) {
        let path = format!("/v1/backups/{}", self.id);
        let body = json!({});
        join_all(self.nodes.addresses.values().map(|address| delete(address, &path, &body))).await;
    }
}

/// Repeats a request that changes nothing, since one failure says little.
pub async fn retried<T>(request: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    for _ in 1..TRIES {
        if let Ok(response) = request().await {
            return Ok(response);
        }
        sleep(RETRY).await;
    }
    request().await
}

fn piece_path(id: u64, group: GroupId, from: u64) -> String {
    format!("/v1/backups/{id}/rafts/{group}/{from}")
}

/// A read past the end returns nothing, and counts as a request on nodes of every release.
async fn keep(address: String, id: u64) {
    let path = piece_path(id, GroupId::CONTROLLER, u64::MAX);
    loop {
        sleep(KEEP_EVERY).await;
        drop(http::get(&address, &path).await);
    }
}
