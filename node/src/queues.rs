//! Queues as the protocols see them: messages in, deliveries out, settlements back.
//! A queue is a topic of one partition with an ack-set cursor in that partition's own raft. The node of a client is its
//! gateway to the queue (`gateway`); the partition's leader gives messages to consumers (`leader`). Both speak by
//! `peer::queues`, or by calls.
mod answers;
mod cursor;
mod dead_letters;
mod deletion;
mod gateway;
pub mod headers;
mod history;
mod keeper;
mod leader;
mod operate;
mod peek;
pub mod publication;
mod records;
mod redrive;
pub mod replies;
mod rules;
mod standing;
mod stats;
mod topology;
mod types;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use model::cursor::ackset::AckSet;
use model::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use self::answers::GatewayState;
use self::gateway::Link;
use self::leader::{Command, Handle, Synced};
use crate::access::Access;
use crate::base::Base;
use crate::cluster::Cluster;
use crate::log::Log;
use crate::peer::link::Failure;
use crate::peer::queues::{Request, Response, Unpublished};
use crate::peer::refusal::Refusal;

pub use crate::peer::tools::{CursorView, MessageView, StateCounts, Stretch};
pub use cursor::QueueConsumer;
pub use deletion::{DeleteIf, NotDeleted};
pub use gateway::{Got, Subscription};
pub use history::{NotTrimmed, Trimmed};
pub use operate::{NotSought, QueueChange};
pub use peek::{MessageReport, PEEK_MAX};
pub use redrive::Redriven;
pub use rules::{Policies, Rules};
pub use topology::{
    ArgumentsOf, BindingReport, Declaration, DestinationKind, Draft, ExchangeDeclaration, ExchangeReport,
    PolicyDeclaration, PolicyReport, QueueDeclaration, QueueReport, Scalar, TopologyFailure, Values, VhostReport,
};
pub use types::*;

/// A queue that is missing from the image for this long counts as deleted: the image is assumed to lag less.
const STRAY: Duration = Duration::from_secs(10);

type Work = BoxFuture<'static, ()>;

/// A handle on the queues, exchanges and bindings; cheap to clone.
#[derive(Clone)]
pub struct Queues(Arc<Inner>);

impl Deref for Queues {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.log
    }
}

/// This node's links and leader loops, by the Raft group of their queue.
struct Inner {
    log: Log,
    cluster: Cluster,
    session: u64,
    pub(super) policies: Policies,
    replies: replies::Replies,
    links: Mutex<BTreeMap<GroupId, Arc<Link>>>,
    leaders: Mutex<BTreeMap<GroupId, Arc<Handle>>>,
    work: mpsc::UnboundedSender<Work>,
    begun: Mutex<Option<mpsc::UnboundedReceiver<Work>>>,
}

impl Inner {
    fn session(&self) -> u64 {
        self.session
    }

    /// Hands a task to the keeper, which aborts it when the node stops. A panic ends the node: a link that started
    /// again would repeat the numbers of its publishes, and the leader would take new messages for repeats.
    fn work(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let _stopping = self.work.send(Box::pin(self.log.tasks.finite(name, work)));
    }
}

type Answer = BoxFuture<'static, Result<(Response, Vec<Bytes>), Failure>>;

impl Queues {
    pub(crate) fn new(log: Log, cluster: Cluster) -> Self {
        let (work, begun) = mpsc::unbounded_channel();
        Self(Arc::new(Inner {
            log,
            cluster,
            session: rand::random(),
            policies: Policies::default(),
            replies: replies::Replies::default(),
            links: Mutex::default(),
            leaders: Mutex::default(),
            work,
            begun: Mutex::new(Some(begun)),
        }))
    }

    fn access(&self) -> &Access {
        self.0.cluster.access()
    }

    /// Sends a request about the queue in `group`. The request is queued before this returns, so requests keep the
    /// order of the calls.
    fn send_request(&self, to: NodeId, group: GroupId, request: Request, parts: Vec<Bytes>) -> Answer {
        if to == self.node_id() {
            let response = self.serve_request(to, group, request, parts);
            return Box::pin(async move { Ok(response.await) });
        }
        let answer = self.peers.queue(to, group, request.encode(), parts);
        Box::pin(async move {
            let (head, parts) = answer.await?;
            let response = Response::decode(&head).map_err(|error| Failure::Broken(error.to_string()))?;
            Ok((response, parts))
        })
    }

    /// Serves a request from another node.
    pub fn serve_queue(
        &self,
        from: NodeId,
        group: GroupId,
        head: Bytes,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(Bytes, Vec<Bytes>), Refusal>> {
        let response = match Request::decode(&head) {
            Ok(request) => self.serve_request(from, group, request, parts),
            Err(error) => return Box::pin(ready(Err(Refusal::failed(error)))),
        };
        Box::pin(async move {
            let (response, parts) = response.await;
            Ok((response.encode(), parts))
        })
    }

    /// Serves a request. Requests whose order matters are queued before this returns.
    fn serve_request(
        &self,
        from: NodeId,
        group: GroupId,
        request: Request,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'static, (Response, Vec<Bytes>)> {
        let request = match request {
            Request::Deliver { attachment, push, items } => {
                let response = self.linked(group).map(|link| link.deliver(attachment, push, &items, &parts));
                return bare(ready(response.unwrap_or(Response::NotHere)));
            }
            Request::ReportConsumers => {
                let is_idle = self.linked(group).is_none_or(|link| link.is_idle());
                let state = if is_idle { GatewayState::Idle } else { GatewayState::WillSync };
                return bare(ready(state.response()));
            }
            Request::Reply(secret) => {
                return bare(ready(self.0.replies.put(secret, parts.into_iter().next())));
            }
            request => request,
        };
        let Some(handle) = self.0.leaders.lock().get(&group).cloned() else {
            return bare(ready(not_here(&request)));
        };
        match request {
            Request::Publish(options) => bare(self.publish_here(&handle, &options, parts)),
            Request::Letters(letters) => bare(self.take_letters(&handle, &letters, parts)),
            Request::SyncConsumers { attachment, all, consumers, gone } => {
                let standings = standing::from_parts(&parts).unwrap_or_default();
                let synced = Synced { from, attachment, all, consumers, gone, standings };
                let (admitted, places) = oneshot::channel();
                let response = handle.ask(|responder| Command::SyncConsumers { synced, admitted, responder });
                Box::pin(async move { (response.await, places.await.map(standing::to_parts).unwrap_or_default()) })
            }
            Request::Settle(settled) => bare(handle.ask(|responder| Command::Settle { from, settled, responder })),
            Request::Get { attachment, consumer } => {
                let response = handle.ask(|responder| Command::Get { from, attachment, consumer, responder });
                let queues = self.clone();
                Box::pin(async move { queues.with_record(&handle, response.await).await })
            }
            Request::Purge => bare(handle.ask(Command::Purge)),
            Request::Count => bare(handle.ask(Command::Count)),
            Request::Peek { from, count } => {
                let response =
                    handle.ask(|responder| Command::Peek { from, count: PEEK_MAX.min(count as usize), responder });
                let queues = self.clone();
                Box::pin(async move { queues.with_records(&handle, response.await).await })
            }
            Request::Seek(to) => {
                let queues = self.clone();
                bare(async move { queues.seek_here(&handle, to).await })
            }
            Request::Deliver { .. } | Request::ReportConsumers | Request::Reply(_) => bare(ready(Response::NotHere)),
        }
    }

    /// Adds the message's batch to the response to a get.
    async fn with_record(&self, handle: &Handle, response: Response) -> (Response, Vec<Bytes>) {
        let Response::Got(Some((item, _))) = &response else { return (response, Vec::new()) };
        match self.records(&handle.local, &[item.offset], 0).await {
            Ok(mut found) => match found.batches.remove(&item.offset) {
                Some((_, batch)) => (response, vec![batch]),
                None => {
                    handle.missing(found.missing);
                    (Response::NotHere, Vec::new())
                }
            },
            Err(_) => (Response::NotHere, Vec::new()),
        }
    }

    /// Waits for publishes whose publisher has gone, so that they keep their share of the budget until they are done.
    pub fn finish_publishes(&self, publishes: impl Future<Output = ()> + Send + 'static) {
        self.0.work("orphaned publishes", publishes);
    }

    /// Reads the cursor of a queue as its replica here has it, for operators.
    pub fn read_cursor<R>(&self, group: GroupId, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        let local = self.router.local(group)?;
        local.raft().partition(|machine| machine.cursor(leader::CURSOR).map(read)).flatten()
    }
}

fn bare(response: impl Future<Output = Response> + Send + 'static) -> BoxFuture<'static, (Response, Vec<Bytes>)> {
    Box::pin(async move { (response.await, Vec::new()) })
}

/// The response of a node that has no replica of the queue.
fn not_here(request: &Request) -> Response {
    match request {
        Request::Publish(options) => Response::Published(vec![Err(Unpublished::NotHere); options.len()]),
        Request::Letters(letters) => Response::Published(vec![Err(Unpublished::NotHere); letters.len()]),
        _ => Response::NotHere,
    }
}
