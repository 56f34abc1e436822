//! Queues as the protocols see them: messages in, deliveries out, settlements back.
//! A queue is a topic of one partition with an ack-set cursor in that partition's own raft. The node of a client is its gateway to the
//! queue (`gateway`); the partition's leader gives messages to consumers (`leader`). Both speak by `peer::queues`, or by calls.
pub mod fields;
mod gateway;
mod keeper;
mod leader;
mod operate;
mod pattern;
mod peek;
pub mod publication;
mod records;
mod redrive;
pub mod replies;
mod rules;
pub mod said;
mod standing;
mod topology;
mod types;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use model::cursor::ackset::AckSet;
use model::{GroupId, NodeId};
use tokio::sync::mpsc;

use self::gateway::Link;
use self::leader::{Handle, Visit};
use crate::base::Base;
use crate::cluster::Cluster;
use crate::log::Log;
use crate::peer::link::Failure;
use crate::peer::queues::{Heard, Told, Unpublished};

pub use gateway::{Got, Subscription};
pub use operate::QueueChange;
pub use pattern::Pattern;
pub use peek::{MessageReport, PEEK_MAX, properties_view};
pub use redrive::Redriven;
pub use rules::{Policies, Rules};
pub use topology::{
    BindingReport, Declaration, DestinationKind, Draft, ExchangeDeclaration, ExchangeReport, PolicyDeclaration,
    PolicyReport, QueueDeclaration, QueueReport, Scalar, TopologyFailure, Values, VhostReport,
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

    fn links(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<Link>>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn leaders(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<Handle>>> {
        self.leaders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hands a task to the keeper, which aborts it when the node stops.
    fn work(&self, work: Work) {
        let _stopping = self.work.send(work);
    }
}

type Answer = BoxFuture<'static, Result<(Heard, Vec<Bytes>), Failure>>;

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

    /// Sends a request about the queue in `group`. The request is queued before this returns, so requests keep the order of the
    /// calls.
    fn tell_queue(&self, to: NodeId, group: GroupId, told: Told, parts: Vec<Bytes>) -> Answer {
        if to == self.node_id() {
            let heard = self.hear(to, group, told, parts);
            return Box::pin(async move { Ok(heard.await) });
        }
        let answer = self.peers.queue(to, group, told.encode(), parts);
        Box::pin(async move {
            let (head, parts) = answer.await?;
            let heard = Heard::decode(&head).map_err(|error| Failure::Broken(error.to_string()))?;
            Ok((heard, parts))
        })
    }

    /// Serves a request from another node.
    pub fn serve_queue(
        &self,
        from: NodeId,
        group: GroupId,
        head: Bytes,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(Bytes, Vec<Bytes>), String>> {
        let heard = match Told::decode(&head) {
            Ok(told) => self.hear(from, group, told, parts),
            Err(error) => return Box::pin(ready(Err(error.to_string()))),
        };
        Box::pin(async move {
            let (heard, parts) = heard.await;
            Ok((heard.encode(), parts))
        })
    }

    /// Serves a request. Requests whose order matters are queued before this returns.
    fn hear(
        &self,
        from: NodeId,
        group: GroupId,
        told: Told,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'static, (Heard, Vec<Bytes>)> {
        let told = match told {
            Told::Deliver { attachment, push, items } => {
                let heard = self.linked(group).map(|link| link.deliver(attachment, push, &items, &parts));
                return bare(ready(heard.unwrap_or(Heard::NotHere)));
            }
            Told::Call => {
                let nobody = self.linked(group).is_none_or(|link| link.is_idle());
                return bare(ready(if nobody { Heard::Done } else { Heard::NotHere }));
            }
            Told::Reply(secret) => {
                return bare(ready(self.0.replies.put(secret, parts.into_iter().next())));
            }
            told => told,
        };
        let Some(handle) = self.0.leaders().get(&group).cloned() else {
            return bare(ready(not_here(&told)));
        };
        match told {
            Told::Publish(sayings) => bare(self.publish_here(&handle, &sayings, parts)),
            Told::Letters(letters) => bare(self.take_letters(&handle, &letters, parts)),
            Told::Attend { attachment, all, consumers, gone } => {
                bare(handle.visit(|told| Visit::Attend { from, attachment, all, consumers, gone, told }))
            }
            Told::Settle(settled) => bare(handle.visit(|told| Visit::Settle { from, settled, told })),
            Told::Get { attachment, consumer } => {
                let heard = handle.visit(|told| Visit::Get { from, attachment, consumer, told });
                let queues = self.clone();
                Box::pin(async move { queues.with_record(&handle, heard.await).await })
            }
            Told::Purge => bare(handle.visit(Visit::Purge)),
            Told::Count => bare(handle.visit(Visit::Count)),
            Told::Peek { from, count } => {
                let heard = handle.visit(|told| Visit::Peek { from, count: PEEK_MAX.min(count as usize), told });
                let queues = self.clone();
                Box::pin(async move { queues.with_records(&handle, heard.await).await })
            }
            Told::Seek(to) => {
                let queues = self.clone();
                bare(async move { queues.seek_here(&handle, to).await })
            }
            Told::Deliver { .. } | Told::Call | Told::Reply(_) => bare(ready(Heard::NotHere)),
        }
    }

    /// Adds the message's batch to the response to a get.
    async fn with_record(&self, handle: &Handle, heard: Heard) -> (Heard, Vec<Bytes>) {
        let Heard::Got(Some((item, _))) = &heard else { return (heard, Vec::new()) };
        match self.records(&handle.local, &[item.offset], 0).await {
            Ok(mut found) => match found.batches.remove(&item.offset) {
                Some((_, batch)) => (heard, vec![batch]),
                None => {
                    handle.missing(found.missing);
                    (Heard::NotHere, Vec::new())
                }
            },
            Err(_) => (Heard::NotHere, Vec::new()),
        }
    }

    /// Reads the cursor of a queue as its replica here has it, for operators.
    pub fn read_cursor<R>(&self, group: GroupId, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        let local = self.router.local(group)?;
        local.raft().partition(|machine| machine.cursor(leader::CURSOR).map(read)).flatten()
    }
}

fn bare(heard: impl Future<Output = Heard> + Send + 'static) -> BoxFuture<'static, (Heard, Vec<Bytes>)> {
    Box::pin(async move { (heard.await, Vec::new()) })
}

/// The response of a node that has no replica of the queue.
fn not_here(told: &Told) -> Heard {
    match told {
        Told::Publish(sayings) => Heard::Published(vec![Err(Unpublished::NotHere); sayings.len()]),
        Told::Letters(letters) => Heard::Published(vec![Err(Unpublished::NotHere); letters.len()]),
        _ => Heard::NotHere,
    }
}
