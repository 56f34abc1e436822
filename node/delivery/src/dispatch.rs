//! Registers the handlers of the delivery requests, which also serve the requests that the node sends to itself.
//!
//! Requests from a queue's leader go to this node's `QueueGateway`. Requests from a gateway go to the components of the
//! addressed log, as the child modules list. A node that does not lead the log, as after a failover, responds with
//! `NotHere` or `Retry`, and the sender tries again at the current leader.
//!
//! Invariant: a request whose order matters is queued before its handler returns. The order therefore does not depend
//! on when the returned futures are polled.
mod cursor_calls;
mod queue_calls;
mod stream_calls;

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt;
use model::NodeId;
use model::stream::{StreamRejection, UnmetCondition};
use node_peer::peer::handlers::Handlers;
use node_peer::rpc::log_requests::queues::Deliver;
use node_peer::rpc::log_requests::{LogRequest, Repeat};
use node_peer::rpc::queues::GatewayState;
use node_peer::rpc::requests::{MirrorPartition, ReportConsumers};
use node_peer::rpc::streams::{CallError, Packed};

use crate::components::{LogComponents, LogRegistry};
use crate::context::DeliveryContext;
use crate::excerpts::split_push;
use crate::proposals::Result;
use crate::served_log::ServedLog;
use crate::{QueueGateway, mirrors};

/// The components of the log that a request addresses.
type Led = Arc<LogComponents>;

pub(crate) fn add_handlers(
    context: &DeliveryContext,
    queues: &QueueGateway,
    registry: &LogRegistry,
    handlers: &mut Handlers,
) {
    let gateway = queues.clone();
    handlers.add::<Deliver>(move |_from, mut push| {
        split_push(&mut push.items, &mut push.batches);
        let response = gateway.linked(push.log).map_or(Err(CallError::NotHere), |link| link.deliver(&push));
        ready(Ok(response)).boxed()
    });
    let gateway = queues.clone();
    handlers.add::<ReportConsumers>(move |_from, ReportConsumers { log }| {
        let is_idle = gateway.linked(log).is_none_or(|link| link.is_idle());
        ready(Ok(if is_idle { GatewayState::Idle } else { GatewayState::WillSync })).boxed()
    });
    handlers.on(context, |context, MirrorPartition { log, step }| async move {
        Ok(mirrors::serve(&context, log, step).await)
    });

    let mut routes = Routes { context, registry, handlers };
    queue_calls::add(&mut routes);
    stream_calls::add(&mut routes);
    cursor_calls::add(&mut routes);
}

/// The kind of log that can serve a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    /// A plain topic partition starts its loops on demand, so that the sender's retry finds the components.
    AnyLog,
    QueueOrStream,
    Queue,
}

/// Registers the handlers of the requests that need the components of their log.
struct Routes<'a> {
    context: &'a DeliveryContext,
    registry: &'a LogRegistry,
    handlers: &'a mut Handlers,
}

impl Routes<'_> {
    /// `serve` is called in the order of the requests, with the sending node. Without a log of the kind that the
    /// request `needs`, the response is `NotHere`.
    fn add<R, F>(&mut self, needs: fn(&R) -> Needs, serve: impl Fn(Led, NodeId, R) -> F + Send + Sync + 'static)
    where
        R: LogRequest,
        F: Future<Output = Result<R::Output>> + Send + 'static,
    {
        let context = self.context.clone();
        let registry = self.registry.clone();
        self.handlers.add::<R>(move |from, request| {
            let needs = needs(&request);
            let led = registry.get(request.group());
            if led.is_none() && needs == Needs::AnyLog {
                context.start_serving(request.group());
            }

            let fits = |led: &Led| match needs {
                Needs::AnyLog => true,
                Needs::QueueOrStream => !led.log.queue.is_partition(),
                Needs::Queue => !led.log.queue.is_partition() && !led.log.queue.is_stream(),
            };
            match led.filter(|led| fits(led) && !led.log.is_taken_over()) {
                Some(led) => serve(led, from, request).map(Ok).boxed(),
                None => ready(Ok(Err(CallError::NotHere))).boxed(),
            }
        });
    }

    /// For a request about a stream, a reader or a named cursor. `serve` is called only if the log is open on this node
    /// and has not expired.
    fn call<R, F>(&mut self, serve: impl Fn(Led, R) -> F + Copy + Send + Sync + 'static)
    where
        R: LogRequest,
        F: Future<Output = Result<R::Output>> + Send + 'static,
    {
        self.add(|_| Needs::AnyLog, move |led, _from, request: R| serve_open(led, request, serve));
    }
}

async fn serve_open<R, F>(led: Led, request: R, serve: impl Fn(Led, R) -> F) -> Result<R::Output>
where
    R: LogRequest,
    F: Future<Output = Result<R::Output>>,
{
    let log = led.log.clone();
    if !log.is_open() {
        return Err(CallError::NotHere);
    }
    if log.has_expired() {
        return Err(StreamRejection::Id(UnmetCondition::Expired.into()).into());
    }

    let is_safe = matches!(R::REPEAT, Repeat::Safe);
    let queued_before = log.proposals.queued_total();
    match serve(led, request).await {
        // A deposed leader often fails before it proposes. The gateway may then believe the next leader's response.
        Err(CallError::Retry) if !is_safe && queued_before == log.proposals.queued_total() => Err(CallError::NotHere),
        response => response,
    }
}

/// Counts a page toward the traffic of its partition.
fn note_fetched(log: &ServedLog, page: &Packed) {
    log.local.traffic().note_fetched(&page.batches, page.records.len());
}

/// Like `note_fetched`, for a page that a consumer receives. Searches and fetches by offset do not count as
/// consumption, because they serve the console and the gateways' own lookups.
fn note_consumed(log: &ServedLog, page: &Packed) {
    note_fetched(log, page);
    log.records_read.fetch_add(page.records.len() as u64, Ordering::Relaxed);
}
