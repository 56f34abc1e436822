//! An operator's tools, which work from any node: search, cursors, history, findings, test messages and group resets.
//! Each asks the leader of its subject. Looking never moves a cursor and never wakes a partition.
//! Errors are words for a person.

mod cursor;
mod findings;
mod history;
mod logs;
mod record;
mod reset;
mod sampler;
mod search;
mod send;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use model::coordinator::Command;
use model::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::base::{Ask, Base};
use crate::cluster::Cluster;
use crate::groups::Groups;
use crate::log::Log;
use crate::peer::questions::{Answered, Question};
use crate::peer::tools::{Request, Response};
use crate::queues::Queues;
use crate::router::LocalPartition;
use crate::seams::formats::NODE_STATE;

pub use crate::peer::tools::{CursorView, Filter, LastDeath, LogState, MessageView, RecordView, Span, Subject};
pub use findings::{Finding, Lag, Survey, lags_by_member};
pub use search::{FOLLOWED_MAX, Search};
pub use send::TestMessage;

/// How long a node may take to answer a request that only reads.
const READ_TIME: Duration = Duration::from_secs(3);
/// How long a node may take to commit a change.
const WRITE_TIME: Duration = Duration::from_secs(15);

/// Cheap to clone.
#[derive(Clone)]
pub struct Tools {
    log: Log,
    cluster: Cluster,
    groups: Groups,
    queues: Queues,
    history: Arc<Mutex<history::History>>,
}

impl Deref for Tools {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.log
    }
}

impl Ask for Tools {
    async fn answer(&self, question: Question) -> Result<Answered, String> {
        let Question::Tools(request) = question else { return Err(format!("{question:?} is no question for tools")) };
        Ok(Answered::Tools(match request {
            Request::Logs(logs, position) => Response::Logs(self.logs_here(logs, position).await),
            Request::Scan(scan) => Response::Scanned(self.scan_here(scan).await?),
            Request::Append(log, batch) => Response::Appended(self.append_here(log, batch).await?),
            Request::Cursor { queue, from, count } => Response::Cursor(self.cursor_here(queue, from, count).await?),
            Request::DeadLetterRoutes => Response::DeadLetterRoutes(self.dead_letter_routes_here()),
            Request::ResetGroup(group, offsets) => self.change_group(&group, reset::commit(&group, offsets)).await?,
            Request::DeleteGroup(group) => self.change_group(&group, Command::DeleteGroup(group.clone())).await?,
            Request::History(subject, span) => Response::History(self.history_here().series(&subject, span)),
        }))
    }
}

impl Tools {
    pub(crate) fn new(log: Log, cluster: Cluster, groups: Groups, queues: Queues) -> Self {
        Self { log, cluster, groups, queues, history: Arc::default() }
    }

    /// Whether `node` runs a build without these tools.
    pub fn is_too_old(&self, node: NodeId) -> bool {
        let formats = self.image().nodes.get(&node).and_then(|it| self.peers.directory().formats_of(node, it.store));
        formats.is_some_and(|formats| formats.newest < NODE_STATE)
    }

    fn request(&self, node: NodeId, request: Request) -> BoxFuture<'_, Result<Response, String>> {
        let (time, doubt) = match request {
            Request::Append(..) | Request::ResetGroup(..) | Request::DeleteGroup(_) => {
                (WRITE_TIME, ", and may still make the change")
            }
            _ => (READ_TIME, ""),
        };
        Box::pin(async move {
            if self.is_too_old(node) {
                return Err(format!("node {node} runs an older version, and can answer this once it is upgraded"));
            }
            let answer = timeout(time, self.ask(node, Question::Tools(request))).await;
            match answer.map_err(|_elapsed| format!("node {node} does not answer{doubt}"))?? {
                Answered::Tools(response) => Ok(response),
                _ => Err(unexpected()),
            }
        })
    }

    async fn request_leader(&self, log: GroupId, request: Request) -> Result<Response, String> {
        self.request(self.leader(log).node.ok_or("the partition has no leader")?, request).await
    }

    /// The responses of the nodes that answer.
    async fn request_all(&self, request: Request) -> Vec<Response> {
        let image = self.image();
        let alive = image.nodes.keys().filter(|node| self.is_alive(**node));
        let requests: Vec<_> = alive.map(|node| self.request(*node, request.clone())).collect();
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// The local replica, if it leads and has applied all committed entries.
    fn led(&self, log: GroupId) -> Result<Arc<LocalPartition>, String> {
        let local = self.router.local(log).filter(|local| local.raft().knows_end());
        local.ok_or_else(|| "the partition's leader is changing; try again".to_owned())
    }
}

fn unexpected() -> String {
    "another node gave an unexpected response".to_owned()
}

fn words(error: impl ToString) -> String {
    error.to_string()
}
