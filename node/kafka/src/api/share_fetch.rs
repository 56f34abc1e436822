//! ShareFetch (78): acknowledges records, and acquires others from the partitions of the member's session (KIP-932).
//! The response goes with the first records, whatever `min_bytes` says, since their locks run from then on.
//! Invariants: record bytes are counted in the node's budget and are not copied; a closed connection gets no records.
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use model::NodeId;
use node_base::memory::Charge;
use node_cluster::access::Rate;
use node_delivery::{Acquired, AcquiredRange};
use node_queues::shares::{AcquireLimit, PartitionResponse, ShareFetch};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::kafka::ErrorCode;
use wire::kafka::fetch_writer::{ServedBatch, encode_share_fetch_response};
use wire::kafka::messages::share_fetch::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use wire::kafka::messages::{self, ShareFetchRequest, ShareFetchResponse};

use super::acknowledgements::{Acknowledgements, acknowledgements_of};
use super::shares::{current_leader, partition_by_id, partition_rejection, session_key};
use super::{endpoints, served_batch, uuid, wait_deadline};
use crate::answer::Error;
use crate::errors::KafkaError;
use crate::response::Response;
use crate::share_sessions::{EPOCH_NEW, PartitionChanges, SessionStep};
use crate::{Call, throttle};

/// The acquire mode that asks for no more than `max_records` (KIP-1206).
const RECORD_LIMIT: i8 = 1;
/// The most memory that a fetch asks for, for each of its partitions. It holds that memory during a commit, so with
/// the 50 MiB that clients allow, a few members would use up the budget.
const PARTITION_BYTES: usize = 1 << 20;
/// How long a response waits that has nothing but errors. Java and librdkafka ask again without a pause.
const ERROR_DELAY: Duration = Duration::from_millis(50);

pub(crate) async fn answer(call: Call, body: Bytes) -> Result<Option<Response>, Error> {
    let request: ShareFetchRequest = messages::decode_request(call.version, body)?;
    let deadline = wait_deadline(request.max_wait_ms);
    let after_error = deadline.min(Instant::now() + ERROR_DELAY);
    let mut acknowledgements = acknowledgements_of!(request);
    let step = match accept(&call, &request, &acknowledgements) {
        Ok(step) => step,
        Err(rejection) => {
            // After these two a client opens a new session, so it does not ask the same again.
            if !matches!(rejection.code, ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch) {
                sleep_until(after_error).await;
            }
            let error_code = rejection.code.code();
            let refused = ShareFetchResponse { error_code, error_message: rejection.text(), ..Default::default() };
            return Ok(Some(messages::encode_response(call.correlation_id, call.version, &refused)?.into()));
        }
    };

    let mut fetch = step.session.fetch(&call.caller, acknowledgements.requests(&step.fetched));
    let memory = Box::pin(acquire(&call, &request, &mut fetch, step.fetched.len(), deadline)).await;
    let (mut partitions, handover) = fetch.finish();
    let kept = keep(&call, &mut partitions, memory, deadline).await.map(|memory| (memory, handover));
    if kept.is_none() && !acknowledges(&request) && partitions.iter().any(|of| of.acquired.is_err()) {
        sleep_until(after_error).await;
    }

    let (mut body, batches) = respond(&call, &acknowledgements, partitions);
    body.acquisition_lock_timeout_ms = i32::try_from(step.session.lock_ms()).unwrap_or(i32::MAX);
    // A client that pauses acknowledges nothing meanwhile, while the locks of its records run.
    if kept.is_none() {
        body.throttle_time_ms = call.throttle_time_ms(Rate::Consume);
    }
    let parts = encode_share_fetch_response(call.correlation_id, call.version, &body, &batches)?;
    Ok(Some(match kept {
        Some((memory, handover)) => {
            throttle::counted(&call.client.throttle, Response::of_share(parts, memory, handover))
        }
        None => Response::new(parts, None),
    }))
}

fn acknowledges(request: &ShareFetchRequest) -> bool {
    request.topics.iter().flat_map(|topic| &topic.partitions).any(|named| !named.acknowledgement_batches.is_empty())
}

fn accept(call: &Call, request: &ShareFetchRequest, named: &Acknowledgements) -> Result<SessionStep, KafkaError> {
    let key = session_key(call, request.group_id.as_ref(), request.member_id.as_ref())?;
    let epoch = request.share_session_epoch;
    if epoch == EPOCH_NEW && acknowledges(request) {
        return Err(KafkaError::new(
            ErrorCode::InvalidRequest,
            "A ShareFetch request that opens a session must not contain acknowledgements.",
        ));
    }

    let mut changes = PartitionChanges { added: named.partitions(), forgotten: Vec::new() };
    for topic in &request.forgotten_topics_data {
        changes.forgotten.extend(topic.partitions.iter().map(|index| partition_by_id(topic.topic_id, *index)));
    }
    let step = call.shared.share_sessions.fetch(&call.handles().shares, call.client.connection, &key, epoch, changes);
    if matches!(step, Err(ErrorCode::ShareSessionLimitReached)) {
        let limit = "this node has no room for more share sessions or partitions in them, so their members must wait";
        call.handles().note_limit(limit, call.client.peer);
    }
    Ok(step?)
}

/// Acknowledges, and makes attempts until one is due or the client's time is over. Returns the memory of the last one.
async fn acquire(
    call: &Call,
    request: &ShareFetchRequest,
    fetch: &mut ShareFetch<'_>,
    partitions: usize,
    deadline: Instant,
) -> Option<Charge> {
    let records = if request.is_renew_ack { 0 } else { usize::try_from(request.max_records).unwrap_or(0) };
    // As in Kafka, no first batch exceeds a limit of 0 bytes. An immediate response would make the client spin.
    if request.max_bytes <= 0 && records > 0 && partitions > 0 {
        fetch.acquire(AcquireLimit::default()).await;
        let _closed = timeout_at(deadline, call.client.closed.wait()).await;
        return None;
    }

    let is_exact = request.share_acquire_mode == RECORD_LIMIT;
    let bytes_max = call.shared.limits.fetch_bytes_max.min(partitions.saturating_mul(PARTITION_BYTES));
    let bytes_max =
        throttle::fetch_bytes(&call.client.throttle, usize::try_from(request.max_bytes).unwrap_or(0).min(bytes_max));
    // Acknowledgements wait neither for a quota nor for memory.
    let memory_deadline = if acknowledges(request) { Instant::now() } else { deadline };

    loop {
        let memory = async {
            call.client.throttle.wait(Rate::Consume).await;
            call.client.responses.take_some(bytes_max.max(1)).await
        };
        let memory = timeout_at(memory_deadline, memory).await.ok();
        let limit = match &memory {
            Some(held) if !call.client.closed.initialized() => AcquireLimit { records, is_exact, bytes: held.bytes() },
            _ => AcquireLimit::default(),
        };
        fetch.acquire(limit).await;
        if fetch.is_due() || Instant::now() >= deadline {
            return memory;
        }

        drop(memory);
        tokio::select! {
            biased;
            _closed = call.client.closed.wait() => return None,
            () = fetch.wait() => {}
            () = sleep_until(deadline) => return None,
        }
        // Waiting for the quota here would keep the member's turn, and its records, from the other members.
        if !call.client.throttle.debt(Rate::Consume).is_zero() {
            return None;
        }
    }
}

/// Returns the memory for the acquired records. Without records, memory or a client to read them, none are left.
async fn keep(
    call: &Call,
    partitions: &mut [PartitionResponse],
    memory: Option<Charge>,
    deadline: Instant,
) -> Option<Charge> {
    let mut bytes = 0;
    for acquired in partitions.iter().filter_map(|partition| partition.acquired.as_ref().ok()) {
        bytes += acquired.batches.iter().map(|batch| batch.bytes.len()).sum::<usize>();
    }
    let mut held = memory.filter(|_| bytes > 0)?;
    let memory = if held.try_cover(bytes) {
        held.shrink_to(bytes);
        Some(held)
    } else {
        // The first batch exceeds the free memory.
        let is_covered = timeout_at(deadline, held.retake(bytes)).await.is_ok();
        is_covered.then_some(held)
    };

    let memory = memory.filter(|_| !call.client.closed.initialized());
    if memory.is_none() {
        for partition in partitions.iter_mut().filter(|partition| partition.acquired.is_ok()) {
            partition.acquired = Ok(Acquired::default());
        }
    }
    memory
}

/// Lists the partitions that the request names, and those with records or an error. Also returns the batches of each.
fn respond(
    call: &Call,
    acknowledgements: &Acknowledgements,
    mut partitions: Vec<PartitionResponse>,
) -> (ShareFetchResponse, Vec<Vec<ServedBatch>>) {
    let is_idle = |of: &PartitionResponse| of.acquired.as_ref().is_ok_and(|acquired| acquired.ranges.is_empty());
    partitions.retain(|of| acknowledgements.is_named(of.partition) || !is_idle(of));
    partitions.sort_by_key(|of| of.partition);

    let mut response = ShareFetchResponse::default();
    let mut leaders = BTreeSet::new();
    let mut batches = Vec::with_capacity(partitions.len());
    for of_topic in partitions.chunk_by(|a, b| a.partition.topic == b.partition.topic) {
        let topic_id = uuid(of_topic[0].partition.topic);
        let mut topic = ShareFetchableTopicResponse { topic_id, ..Default::default() };
        for partition in of_topic {
            let (data, records) = served(call, acknowledgements, partition, &mut leaders);
            topic.partitions.push(data);
            batches.push(records);
        }
        response.responses.push(topic);
    }

    let endpoint = |node_id, host, port, rack| NodeEndpoint { node_id, host, port, rack, ..Default::default() };
    response.node_endpoints = endpoints(call, &leaders, endpoint);
    (response, batches)
}

fn served(
    call: &Call,
    acknowledgements: &Acknowledgements,
    response: &PartitionResponse,
    leaders: &mut BTreeSet<NodeId>,
) -> (PartitionData, Vec<ServedBatch>) {
    let unacknowledged = acknowledgements.rejection(call, response);
    let (leader_id, leader_epoch) = current_leader(response, leaders);
    let data = PartitionData {
        partition_index: response.partition.index.0,
        acknowledge_error_code: KafkaError::code_of(unacknowledged.as_ref()),
        acknowledge_error_message: unacknowledged.as_ref().and_then(KafkaError::text),
        current_leader: LeaderIdAndEpoch { leader_id, leader_epoch, ..Default::default() },
        ..Default::default()
    };

    let rejection = match &response.acquired {
        Ok(acquired) => match acquired.batches.iter().map(served_batch).collect::<Result<Vec<_>, _>>() {
            Ok(batches) => {
                let acquired_records = acquired.ranges.iter().map(acquired_records).collect();
                return (PartitionData { acquired_records, ..data }, batches);
            }
            Err(code) => KafkaError::from(code),
        },
        Err(error) => partition_rejection(call, response.partition, error),
    };
    (PartitionData { error_code: rejection.code.code(), error_message: rejection.text(), ..data }, Vec::new())
}

fn acquired_records(range: &AcquiredRange) -> AcquiredRecords {
    let delivery_count = i16::try_from(range.deliveries).unwrap_or(i16::MAX);
    AcquiredRecords { first_offset: range.first, last_offset: range.last, delivery_count, ..Default::default() }
}
