//! Converts the requests about queues, direct replies and the steps of migrations, and passes the other frames of
//! `Service::Queue` on to `publishes` and `calls`.
use std::collections::BTreeMap;
use std::future::ready;

use bytes::Bytes;
use futures::future::FutureExt;
use model::named::Report;
use storage::codec;

use super::queue_frames::{Arrival, OldRequest, OldResponse, bare, converters, from_part, to_part};
use super::queue_messages::{self as old, ConsumerRefused, Request, Response, SyncState};
use super::{calls, outcomes, publishes};
use crate::peer::handlers::Served;
use crate::rpc::log_requests::LogRequest;
use crate::rpc::log_requests::queues::{
    AppendDeadLetters, CountQueue, Deliver, GetMessage, PeekQueue, Publish, PurgeQueue, SeekQueue, Settle,
    SyncConsumers,
};
use crate::rpc::log_requests::streams::LoadStream;
use crate::rpc::mirrors::{MirrorError, MirrorStatus, MirrorStep, STEP_BYTES_MAX};
use crate::rpc::queues::{
    Attachment, ConsumerState, ConsumerStatus, ConsumersSynced, GatewayState, Got, PeekedMessages, ReplyOutcome,
};
use crate::rpc::requests::{DirectReply, MirrorPartition, ReportConsumers};
use crate::rpc::streams::CallError;

converters! {
    Publish { log: _, term, sequence, messages, batches } =>
        publishes::request(term, sequence, &messages, batches), publishes::read_published;
    AppendDeadLetters { log: _, letters, batches } =>
        (Request::Letters(letters), batches), publishes::read_dead_letters;
    SyncConsumers { log: _, attachment, all, consumers, gone } =>
        sync_request(attachment, all, consumers, gone), read_synced;
    Deliver { log: _, attachment, push, items, may_decline: _, batches } =>
        (Request::Deliver { attachment, push, items }, batches), |response, _| match response {
            Response::Done => Some(Ok(Vec::new())),
            other => read_error(&other),
        };
    Settle { log: _, settled } => bare(Request::Settle(settled)), read_done;
    GetMessage { log: _, attachment, consumer } => bare(Request::Get { attachment, consumer }), read_got;
    CountQueue { log: _, renews } => count_request(renews), |response, _| match response {
        Response::Counted(counts) => Some(Ok(counts)),
        other => read_error(&other),
    };
    PeekQueue { log: _, from, count } => bare(Request::Peek { from, count }), |response, batches| match response {
        Response::Peeked(messages) => Some(Ok(PeekedMessages { messages, batches })),
        other => read_error(&other),
    };
    PurgeQueue { log: _ } => bare(Request::Purge), |response, _| match response {
        Response::Purged(count) => Some(Ok(count)),
        other => read_error(&other),
    };
    SeekQueue { log: _, to } => bare(Request::Seek(to)), |response, _| match response {
        Response::Sought(count) => Some(Ok(count)),
        other => read_error(&other),
    };
    ReportConsumers { log: _ } => bare(Request::ReportConsumers), |response, _| match response {
        Response::Done => Some(GatewayState::Idle),
        _ => Some(GatewayState::WillSync),
    };
    DirectReply { secret, batch } => (Request::Reply(secret), Vec::from_iter(batch)), |response, _| match response {
        Response::Done => Some(ReplyOutcome::Taken),
        Response::Full => Some(ReplyOutcome::Full),
        _ => Some(ReplyOutcome::Gone),
    };
    MirrorPartition { log: _, step } => (Request::Mirror, vec![codec::encode(&step)]), |response, _| match response {
        Response::Mirror(outcome) => Some(outcome.0),
        _ => None,
    };
    LoadStream { log: _, step } => (Request::Load, vec![step]), outcomes::read;
}

/// A part with any content renews the queue.
fn count_request(renews: bool) -> OldRequest {
    (Request::Count, if renews { vec![Bytes::from_static(b"renew")] } else { Vec::new() })
}

fn sync_request(attachment: Attachment, all: bool, listed: Vec<ConsumerState>, gone: Vec<u64>) -> OldRequest {
    let mut consumers = Vec::with_capacity(listed.len());
    let mut states = BTreeMap::new();
    for ConsumerState { consumer, credit, priority, exclusive, max_rate, gets, holds, status } in listed {
        consumers.push(old::ConsumerState { consumer, credit, priority, exclusive, max_rate, gets, holds });
        if let Some(ConsumerStatus { joins, settles, rank, renews }) = status {
            states.insert(consumer, SyncState { joins, settles, rank, renews });
        }
    }
    (Request::SyncConsumers { attachment, all, consumers, gone }, vec![to_part(states)])
}

fn read_synced(response: Response, parts: Vec<Bytes>) -> Option<Result<ConsumersSynced, CallError>> {
    let Response::ConsumersSynced(refused) = response else { return read_error(&response) };
    let rejected = refused.into_iter().map(|(consumer, _)| consumer).collect();
    Some(Ok(ConsumersSynced { rejected, ranks: from_part(parts.first()) }))
}

fn read_done(response: Response, _parts: Vec<Bytes>) -> Option<Result<(), CallError>> {
    if response == Response::Done { Some(Ok(())) } else { read_error(&response) }
}

fn read_got(response: Response, parts: Vec<Bytes>) -> Option<Result<Option<Got>, CallError>> {
    match response {
        Response::Got(None) => Some(Ok(None)),
        Response::Got(Some((item, remaining))) => {
            let batch = parts.into_iter().next()?;
            Some(Ok(Some(Got { item, remaining, batch })))
        }
        other => read_error(&other),
    }
}

fn read_error<T>(response: &Response) -> Option<Result<T, CallError>> {
    match response {
        Response::NotHere => Some(Err(CallError::NotHere)),
        Response::Full => Some(Err(CallError::Retry)),
        _ => None,
    }
}

pub(super) fn serve(arrival: &Arrival<'_>, request: Request, parts: Vec<Bytes>) -> Served<OldResponse> {
    let log = arrival.log;
    match request {
        Request::Publish(options) => publishes::serve_plain(arrival, options, parts),
        Request::Append(options) => publishes::serve_with_ids(arrival, None, options, parts),
        Request::Pipelined(sequence, options) => publishes::serve_with_ids(arrival, Some(sequence), options, parts),
        Request::Letters(letters) => publishes::serve_dead_letters(arrival, letters, parts),
        Request::Stream(call) => calls::serve(arrival, call),
        Request::Load => {
            let step = parts.into_iter().next().unwrap_or_default();
            outcomes::respond(arrival, LoadStream { log, step })
        }

        Request::SyncConsumers { attachment, all, consumers, gone } => {
            let consumers = with_status(consumers, &from_part(parts.first()));
            serve_queue(arrival, SyncConsumers { log, attachment, all, consumers, gone }, synced)
        }
        Request::Deliver { attachment, push, items } => {
            let request = Deliver { log, attachment, push, items, may_decline: false, batches: parts };
            serve_queue(arrival, request, |_paused| bare(Response::Done))
        }
        Request::Settle(settled) => serve_queue(arrival, Settle { log, settled }, |()| bare(Response::Done)),
        Request::Get { attachment, consumer } => serve_queue(arrival, GetMessage { log, attachment, consumer }, got),
        Request::Count => {
            let request = CountQueue { log, renews: !parts.is_empty() };
            serve_queue(arrival, request, |counts| bare(Response::Counted(counts)))
        }
        Request::Peek { from, count } => {
            let peeked = |peeked: PeekedMessages| (Response::Peeked(peeked.messages), peeked.batches);
            serve_queue(arrival, PeekQueue { log, from, count }, peeked)
        }
        Request::Purge => serve_queue(arrival, PurgeQueue { log }, |count| bare(Response::Purged(count))),
        Request::Seek(to) => serve_queue(arrival, SeekQueue { log, to }, |count| bare(Response::Sought(count))),

        Request::ReportConsumers => arrival.serve(ReportConsumers { log }, gateway_state),
        Request::Reply(secret) => arrival.serve(DirectReply { secret, batch: parts.into_iter().next() }, replied),
        Request::Mirror => match parts.first().map(|part| codec::decode::<MirrorStep>(part, STEP_BYTES_MAX)) {
            Some(Ok(step)) => arrival.serve(MirrorPartition { log, step }, mirrored),
            _ => {
                let malformed = "the step of the migration is malformed or too large".to_owned();
                ready(Ok(mirrored(Err(MirrorError::Unsupported(malformed))))).boxed()
            }
        },
    }
}

/// Serves a request whose errors are `Response::NotHere` and, for an unknown outcome, `Response::Full`.
fn serve_queue<R: LogRequest>(
    arrival: &Arrival<'_>,
    request: R,
    wrap: impl FnOnce(R::Output) -> OldResponse + Send + 'static,
) -> Served<OldResponse> {
    arrival.serve(request, move |response: Result<R::Output, CallError>| match response {
        Ok(output) => wrap(output),
        Err(CallError::Retry) => bare(Response::Full),
        Err(_) => bare(Response::NotHere),
    })
}

fn with_status(listed: Vec<old::ConsumerState>, states: &BTreeMap<u64, SyncState>) -> Vec<ConsumerState> {
    let mut consumers = Vec::with_capacity(listed.len());
    for old::ConsumerState { consumer, credit, priority, exclusive, max_rate, gets, holds } in listed {
        let state = states.get(&consumer).copied();
        let status =
            state.map(|SyncState { joins, settles, rank, renews }| ConsumerStatus { joins, settles, rank, renews });
        consumers.push(ConsumerState { consumer, credit, priority, exclusive, max_rate, gets, holds, status });
    }
    consumers
}

fn synced(synced: ConsumersSynced) -> OldResponse {
    let refused = synced.rejected.into_iter().map(|consumer| (consumer, ConsumerRefused::Exclusive));
    (Response::ConsumersSynced(refused.collect()), vec![to_part(synced.ranks)])
}

fn got(got: Option<Got>) -> OldResponse {
    match got {
        Some(Got { item, remaining, batch }) => (Response::Got(Some((item, remaining))), vec![batch]),
        None => bare(Response::Got(None)),
    }
}

fn gateway_state(state: GatewayState) -> OldResponse {
    bare(match state {
        GatewayState::Idle => Response::Done,
        GatewayState::WillSync => Response::NotHere,
    })
}

fn replied(outcome: ReplyOutcome) -> OldResponse {
    bare(match outcome {
        ReplyOutcome::Taken => Response::Done,
        ReplyOutcome::Full => Response::Full,
        ReplyOutcome::Gone => Response::NotHere,
    })
}

fn mirrored(outcome: Result<MirrorStatus, MirrorError>) -> OldResponse {
    bare(Response::Mirror(Box::new(Report(outcome))))
}
