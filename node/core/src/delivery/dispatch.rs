//! Carries requests between gateways and leaders, and hands those that arrive to their link, loop or log.
//! Invariant: a request whose order matters is queued before the call returns, on both sides.
pub(crate) mod stream_calls;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use model::{GroupId, NodeId};
use tokio::sync::oneshot;

use super::queue::answers::GatewayState;
use super::queue::handle::{Command, Synced};
use super::queue::standing;
use super::served_log::Handle;
use super::{Cursors, PEEK_MAX, Work};
use crate::peer::link::Failure;
use crate::rpc::queues::{Request, Response, Unpublished};
use crate::rpc::streams::{Call, Outcome};

/// Bytes of batches per peek, unless one message is larger.
const PEEK_BYTES: usize = 1 << 20;

/// A response, and the parts of its frame.
type Served = BoxFuture<'static, (Response, Vec<Bytes>)>;
type Answer = BoxFuture<'static, Result<(Response, Vec<Bytes>), Failure>>;

impl Cursors {
    /// Sends a request about the log of `group`, to this node too.
    pub(crate) fn send_request(&self, to: NodeId, group: GroupId, request: Request, parts: Vec<Bytes>) -> Answer {
        if to == self.node_id() {
            return Box::pin(self.serve_request(to, group, request, parts).map(Ok));
        }
        let answer = self.peers.queue(to, group, request.encode(), parts);
        Box::pin(async move {
            let (head, parts) = answer.await?;
            let response = Response::decode(&head).map_err(|error| Failure::Broken(error.to_string()))?;
            Ok((response, parts))
        })
    }

    pub(crate) fn serve_request(&self, from: NodeId, group: GroupId, request: Request, parts: Vec<Bytes>) -> Served {
        match request {
            Request::Deliver { attachment, push, items } => {
                let response = self.linked(group).map(|link| link.deliver(attachment, push, &items, &parts));
                bare(ready(response.unwrap_or(Response::NotHere)))
            }
            Request::ReportConsumers => {
                let is_idle = self.linked(group).is_none_or(|link| link.is_idle());
                let state = if is_idle { GatewayState::Idle } else { GatewayState::WillSync };
                bare(ready(state.response()))
            }
            request => match self.handle_for(group, &request) {
                Some(handle) => self.serve_led(handle, from, request, parts),
                None => bare(ready(not_here(&request))),
            },
        }
    }

    /// A partition without a queue gets its loop on demand, and takes nothing that is meant for a queue.
    fn handle_for(&self, group: GroupId, request: &Request) -> Option<Arc<Handle>> {
        let needs_queue = match request {
            Request::Stream(_) | Request::Append(_) | Request::Load => false,
            Request::Letters(letters) => letters.iter().any(|letter| letter.source.queue == super::CURSOR),
            _ => true,
        };
        let handle = self.0.leaders.lock().get(&group).cloned();
        if handle.is_none() && !needs_queue {
            let _stopping = self.0.work.send(Work::Serve(group));
        }
        handle.filter(|handle| !needs_queue || !handle.queue.is_partition())
    }

    fn serve_led(&self, handle: Arc<Handle>, from: NodeId, request: Request, parts: Vec<Bytes>) -> Served {
        let cursors = self.clone();
        match request {
            Request::Publish(options) => {
                let unidentified = options.into_iter().map(|options| (options, None));
                bare(self.publish_here(handle, unidentified, Vec::new(), parts).map(Response::published))
            }
            Request::Append(options) => {
                let floors = standing::from_parts(parts.get(options.len()..).unwrap_or_default()).unwrap_or_default();
                bare(self.publish_here(handle, options, floors, parts).map(Response::Appended))
            }
            Request::Letters(letters) => bare(self.take_letters(handle, &letters, parts).map(Response::published)),
            Request::Stream(call) => Box::pin(async move { cursors.serve_stream(&handle, call).await }),
            Request::Load => bare(async move { Response::Stream(cursors.load_here(&handle, parts).await) }),
            Request::Count if handle.queue.is_stream() => {
                let stats = handle.stats(self.queue_now());
                let response = stats.map_or(Response::NotHere, |stats| Response::Counted(stats.counts));
                bare(async move { confirmed(&handle, response).await })
            }
            _ if handle.queue.is_stream() => bare(ready(Response::NotHere)),

            Request::SyncConsumers { attachment, all, consumers, gone } => {
                let standings = standing::from_parts(&parts).unwrap_or_default();
                let synced = Synced { from, attachment, all, consumers, gone, standings };
                let (admitted, places) = oneshot::channel();
                let response = handle.of_queue.ask(|responder| Command::SyncConsumers { synced, admitted, responder });
                Box::pin(async move { (response.await, places.await.map(standing::to_parts).unwrap_or_default()) })
            }
            Request::Settle(settled) => {
                bare(handle.of_queue.ask(|responder| Command::Settle { from, settled, responder }))
            }
            Request::Get { attachment, consumer } => {
                let response = handle.of_queue.ask(|responder| Command::Get {
                    from,
                    attachment,
                    consumer,
                    awaited: None,
                    responder,
                });
                Box::pin(async move { cursors.with_record(&handle, confirmed(&handle, response.await).await).await })
            }
            Request::Purge => bare(handle.of_queue.ask(Command::Purge)),
            Request::Count => {
                let command = if parts.is_empty() { Command::Count } else { Command::Renew };
                let response = handle.of_queue.ask(command);
                bare(async move { confirmed(&handle, response.await).await })
            }
            Request::Peek { from, count } => {
                let count = PEEK_MAX.min(count as usize);
                let response = handle.of_queue.ask(|responder| Command::Peek { from, count, responder });
                Box::pin(async move { cursors.with_records(&handle, response.await).await })
            }
            Request::Seek(to) => bare(async move {
                let Ok(to) = cursors.0.log.offset_of(&handle.local, to).await else { return Response::NotHere };
                handle.of_queue.ask(|responder| Command::Seek { to, responder }).await
            }),
            Request::Deliver { .. } | Request::ReportConsumers | Request::Reply(_) => bare(ready(Response::NotHere)),
        }
    }

    async fn serve_stream(&self, handle: &Handle, call: Call) -> (Response, Vec<Bytes>) {
        // Searches and fetches by offset consume nothing: the console and the gateways' own lookups use them.
        let is_read = !matches!(call, Call::Search(..) | Call::Fetch(_));
        match self.serve_call(handle, call).await {
            Ok((outcome, parts)) => {
                if let Outcome::Page(page) | Outcome::Pulled(page, _) = &outcome {
                    handle.local.traffic().note_fetched(&parts, page.records.len());
                    if is_read {
                        handle.of_named.records_read.fetch_add(page.records.len() as u64, Ordering::Relaxed);
                    }
                }
                (Response::Stream(Ok(outcome)), parts)
            }
            Err(unserved) => (Response::Stream(Err(unserved)), Vec::new()),
        }
    }

    /// Adds the message's batch to the response to a get.
    async fn with_record(&self, handle: &Handle, response: Response) -> (Response, Vec<Bytes>) {
        let Response::Got(Some((item, _))) = &response else { return (response, Vec::new()) };
        match self.records(&handle.local, &[item.offset], 0).await {
            Ok(mut found) => match found.batches.remove(&item.offset) {
                Some((_, batch)) => {
                    let parts = vec![batch];
                    handle.local.traffic().note_fetched(&parts, 1);
                    (response, parts)
                }
                None => {
                    handle.of_queue.missing(found.missing);
                    (Response::NotHere, Vec::new())
                }
            },
            Err(_) => (Response::NotHere, Vec::new()),
        }
    }

    /// Adds the batches to a peek's response, and drops messages that the log does not have.
    async fn with_records(&self, handle: &Handle, response: Response) -> (Response, Vec<Bytes>) {
        let Response::Peeked(mut peeked) = response else { return (response, Vec::new()) };
        let offsets: Vec<i64> = peeked.iter().map(|peeked| peeked.offset).collect();
        let Ok(found) = self.records(&handle.local, &offsets, PEEK_BYTES).await else {
            return (Response::NotHere, Vec::new());
        };
        let mut parts = Vec::new();
        let mut places = BTreeMap::new();
        peeked.retain_mut(|peeked| {
            let Some((base, batch)) = found.batches.get(&peeked.offset) else { return false };
            peeked.part = *places.entry(*base).or_insert_with(|| {
                parts.push(batch.clone());
                parts.len() as u32 - 1
            });
            true
        });
        (Response::Peeked(peeked), parts)
    }
}

/// A deposed leader lacks its successor's messages and consumers, so it must not call a queue empty or unused.
async fn confirmed(handle: &Handle, response: Response) -> Response {
    let may_be_stale = matches!(response, Response::Got(None) | Response::Counted(_));
    if may_be_stale && !handle.is_confirmed().await { Response::NotHere } else { response }
}

fn bare(response: impl Future<Output = Response> + Send + 'static) -> Served {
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
