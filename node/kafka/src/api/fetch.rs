//! Fetch (1): reads batches from several partitions, waiting for `min_bytes` by wake-up, never by polling.
//! The fetch session (`kafka::sessions`) decides which partitions are read and which the response lists.
//! A consumer that names its rack may be redirected to a follower, or served by one (KIP-392).
//! Invariant: record bytes are counted in the node's budget, and reach the socket uncopied unless in an envelope.
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use model::NodeId;
use model::controller::Image;
use model::record::BatchKind;
use node_base::memory::Charge;
use node_cluster::access::{Permit, Rate, Read};
use node_cluster::log::{Isolation, RackReader, ReadRequest, ReadResult, SKIPPED_BYTES_MAX, StoredBatch};
use node_cluster::{Error as BaseError, Leader, PartitionRef};
use tokio::time::{Instant, timeout, timeout_at};
use wire::compression::Compression;
use wire::kafka::fetch_writer::{FetchResponse, FetchedPartition, FetchedTopic, encode_fetch_response};
use wire::kafka::messages::fetch::NodeEndpoint;
use wire::kafka::messages::{self, FetchRequest};
use wire::kafka::{BatchHeader, ErrorCode, Uuid};

use super::{NONE, endpoints, epoch, isolation, node, partition, served_batch, topic, wait_deadline};
use crate::answer::Error;
use crate::errors::Verb;
use crate::response::Response;
use crate::sessions::{Key, Wanted};
use crate::{Call, throttle};

/// Topic ids take the place of names (KIP-516).
const TOPIC_IDS_FROM: i16 = 13;
/// zstd may be sent from this version on (KIP-110).
const ZSTD_FROM: i16 = 10;
/// The leader epoch when none is reported.
const NO_EPOCH: i32 = -1;
/// A response of this size leaves its last `SPARE_BYTES` unused: a further partition would read more than it adds.
const LARGE_BYTES: usize = 1 << 20;
const SPARE_BYTES: usize = 64 << 10;
/// How long a follower waits to reach the offsets of a fetch. Two Raft heartbeats, which carry the commit index, fit.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) async fn answer(call: Call, body: Bytes) -> Result<Option<Response>, Error> {
    let request: FetchRequest = messages::decode_request(call.version, body)?;
    let encode = |response: FetchResponse, held: Option<Charge>| {
        encode_fetch_response(call.correlation_id, call.version, &response).map(|parts| Response::new(parts, held))
    };
    let accepted = match call.shared.sessions.accept(&request, call.version >= TOPIC_IDS_FROM) {
        Ok(accepted) => accepted,
        Err(code) => return Ok(Some(encode(respond(code, 0, Vec::new()), None)?)),
    };
    let Some((round, held)) = fetch(&call, &request, &accepted.wanted).await else {
        let mut response = respond(ErrorCode::None, accepted.throttled_id(), Vec::new());
        // Clients take a full response without partitions and without this time for a broken one.
        response.throttle_time_ms = call.throttle_time_ms(Rate::Consume).max(1);
        return Ok(Some(encode(response, None)?));
    };

    let (session_id, told) = call.shared.sessions.answer(accepted, round.partitions);
    let mut response = respond(ErrorCode::None, session_id, by_topic(told));
    let endpoint = |node_id, host, port, rack| NodeEndpoint { node_id, host, port, rack, ..Default::default() };
    response.node_endpoints = endpoints(&call, &round.leaders, endpoint);
    let response = encode(response, Some(held))?;
    Ok(Some(if round.bytes > 0 { throttle::counted(&call.client.throttle, response) } else { response }))
}

fn respond(error: ErrorCode, session_id: i32, topics: Vec<FetchedTopic>) -> FetchResponse {
    FetchResponse { throttle_time_ms: 0, error, session_id, topics, node_endpoints: Vec::new() }
}

/// Groups consecutive partitions of the same topic, and keeps their order.
fn by_topic(told: Vec<(Key, FetchedPartition)>) -> Vec<FetchedTopic> {
    let mut topics: Vec<FetchedTopic> = Vec::new();
    for (Key { topic, id, .. }, answer) in told {
        match topics.last_mut() {
            Some(last) if last.name == topic && last.id == id => last.partitions.push(answer),
            _ => topics.push(FetchedTopic { name: topic, id, partitions: vec![answer] }),
        }
    }
    topics
}

/// What one pass over the partitions found.
#[derive(Default)]
struct Round {
    /// One for each partition wanted, in that order.
    partitions: Vec<FetchedPartition>,
    leaders: BTreeSet<NodeId>,
    bytes: usize,
    /// The bytes of aborted batches. They count towards `min_bytes`, as in Kafka, which sends them.
    skipped_bytes: usize,
    /// Bytes left for the remaining partitions; zero once a batch did not fit, so that nothing is read in vain.
    left: usize,
    /// Respond at once: after an error or a redirect, or to a lagging consumer, whose whole batches may never add up to
    /// `min_bytes`.
    is_due: bool,
}

/// Reads until there is enough to answer or the client's time is over. `None` if a quota has used up that time.
async fn fetch(call: &Call, request: &FetchRequest, wanted: &[Wanted]) -> Option<(Round, Charge)> {
    let deadline = wait_deadline(request.max_wait_ms);
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(call.shared.limits.fetch_bytes_max);
    let max_bytes = throttle::fetch_bytes(&call.client.throttle, max_bytes);
    let min_bytes = usize::try_from(request.min_bytes).unwrap_or(0).min(max_bytes);
    let access = &call.handles().access;
    let mut changes = access.changes();
    let mut found = find_all(call, wanted);
    let partitions: Vec<PartitionRef> = found.iter().flatten().map(|partition| **partition).collect();
    let mut wake = call.handles().log.wake(&partitions);
    if let Some(reader) = rack_reader(call, request) {
        let _sent_back_if_late = timeout(CATCH_UP_TIMEOUT, catch_up(&reader, wanted, &found)).await;
    }
    loop {
        if !throttle::before_fetch(&call.client, deadline).await {
            return None;
        }
        let mut held = call.client.responses.take_some(max_bytes.max(1)).await;
        let granted = held.bytes();
        if access.changes() != changes {
            changes = access.changes();
            found = find_all(call, wanted);
        }
        let mut round = read_all(call, request, wanted, &found, granted).await;
        if !held.try_cover(round.bytes) {
            // The first batch exceeds the free memory: wait for enough, and read again.
            let bytes = std::mem::take(&mut round).bytes;
            held.retake(bytes).await;
            round = read_all(call, request, wanted, &found, granted).await;
        }
        // Reading takes time, in which a permission may have ended.
        if access.changes() != changes {
            continue;
        }
        held.shrink_to(round.bytes);
        let enough = round.bytes + round.skipped_bytes >= min_bytes;
        if enough || round.is_due || partitions.is_empty() || Instant::now() >= deadline {
            record_redirects(call, wanted, &found, &round);
            return Some((round, held));
        }
        drop((round, held));
        // On the deadline one more read answers with whatever is there.
        tokio::select! {
            biased;
            _woken_or_late = timeout_at(deadline, wake.changed()) => {}
            () = access.changed_since(changes) => {}
        }
    }
}

fn rack_reader<'a>(call: &'a Call, request: &'a FetchRequest) -> Option<RackReader<'a>> {
    RackReader::new(&call.handles().log, request.rack_id.as_str())
}

async fn catch_up(reader: &RackReader<'_>, wanted: &[Wanted], found: &[Found]) {
    for (wanted, found) in wanted.iter().zip(found) {
        if let Ok(partition) = found {
            reader.catch_up(**partition, wanted.offset).await;
        }
    }
}

/// The follower to which this fetch of a partition is redirected.
fn redirect(call: &Call, reader: &RackReader<'_>, partition: PartitionRef, offset: i64) -> Option<NodeId> {
    if !call.shared.fetch_from_followers || !call.client.redirects.lock().admit(partition, offset, Instant::now()) {
        return None;
    }
    reader.choose_follower(partition, |node| call.endpoint(node).is_some())
}

fn record_redirects(call: &Call, wanted: &[Wanted], found: &[Found], round: &Round) {
    for ((wanted, found), answer) in wanted.iter().zip(found).zip(&round.partitions) {
        if answer.is_redirect()
            && let Ok(partition) = found
        {
            call.client.redirects.lock().record(**partition, wanted.offset);
        }
    }
}

async fn read_all(call: &Call, request: &FetchRequest, wanted: &[Wanted], found: &[Found], granted: usize) -> Round {
    let isolation = isolation(request.isolation_level);
    let reader = rack_reader(call, request);
    let mut round = Round { left: granted, ..Round::default() };
    for (wanted, found) in wanted.iter().zip(found) {
        let mut answer = match found {
            Ok(partition) => read(call, reader.as_ref(), partition.clone(), wanted, isolation, &mut round).await,
            Err(code) => FetchedPartition::empty(wanted.key.partition, *code),
        };
        // For read_uncommitted the list is null, not empty.
        answer.aborted_transactions = match isolation {
            Isolation::Committed => answer.aborted_transactions.or(Some(Vec::new())),
            Isolation::Uncommitted => None,
        };
        round.add(answer, node(call.handles().node_id()));
    }
    round
}

impl Round {
    fn add(&mut self, answer: FetchedPartition, here: i32) {
        self.bytes += answer.records_bytes();
        self.left = self.left.saturating_sub(answer.records_bytes());
        // A leader without a quorum names itself as leader. An immediate response would make the client spin.
        let is_sent_back = answer.error == ErrorCode::NotLeaderOrFollower
            && answer.current_leader.is_some_and(|(leader, _)| leader == here);
        self.is_due |= answer.error != ErrorCode::None && !is_sent_back;
        self.is_due |= answer.is_redirect();
        self.partitions.push(answer);
    }
}

type Found = Result<Permit<Read, PartitionRef>, ErrorCode>;

/// The partitions as this node knows them.
fn find_all(call: &Call, wanted: &[Wanted]) -> Vec<Found> {
    let image = call.handles().image();
    wanted.iter().map(|wanted| find(call, &image, &wanted.key)).collect()
}

fn find(call: &Call, image: &Image, key: &Key) -> Found {
    if call.version >= TOPIC_IDS_FROM && key.id == Uuid::ZERO {
        return Err(ErrorCode::UnknownTopicId);
    }
    partition(&topic(call, Read, image, &key.topic, key.id)?, key.partition)
}

/// Reads one partition. The first batch of a response is returned even if it exceeds the limit, so that a consumer
/// always makes progress (KIP-74).
async fn read(
    call: &Call,
    reader: Option<&RackReader<'_>>,
    partition: Permit<Read, PartitionRef>,
    wanted: &Wanted,
    isolation: Isolation,
    round: &mut Round,
) -> FetchedPartition {
    // A redirect carries no records, but the leader still checks the epoch and the offset.
    let follower = reader.and_then(|reader| redirect(call, reader, *partition, wanted.offset));
    let left = if follower.is_some() { 0 } else { round.left };
    let max_bytes = usize::try_from(wanted.bytes_max).unwrap_or(0).min(left);
    let request = ReadRequest {
        partition,
        offset: wanted.offset,
        max_bytes,
        leader_epoch: epoch(wanted.leader_epoch),
        at_least_one: round.bytes == 0 && follower.is_none(),
        isolation,
    };
    let result = match reader {
        Some(reader) => reader.read(request).await,
        None => call.handles().log.read(request).await,
    };
    match result {
        Ok(read) => {
            round.is_due |= read.is_full;
            round.skipped_bytes += read.skipped_bytes;
            let spare = if round.bytes + max_bytes >= LARGE_BYTES { SPARE_BYTES } else { 0 };
            if (read.is_full && max_bytes + spare >= round.left) || round.skipped_bytes >= SKIPPED_BYTES_MAX {
                round.is_due = true;
                round.left = 0;
            }
            let preferred_read_replica = follower.map_or(NONE, node);
            FetchedPartition { preferred_read_replica, ..served(call.version, wanted.key.partition, &read) }
        }
        // A follower has become the leader. librdkafka returns to the old leader after this error, and stays there for
        // good if the same response names the node that it is leaving. Without a name it requests metadata first.
        Err(BaseError::FencedEpoch { leader }) if reader.is_some() && leader.node == Some(call.handles().node_id()) => {
            FetchedPartition::empty(wanted.key.partition, ErrorCode::FencedLeaderEpoch)
        }
        Err(error) => refused(wanted.key.partition, &error, round, node(call.handles().node_id())),
    }
}

fn served(version: i16, index: i32, read: &ReadResult) -> FetchedPartition {
    let mut partition = FetchedPartition::empty(index, ErrorCode::None);
    partition.high_watermark = read.high_watermark;
    partition.last_stable_offset = read.last_stable;
    partition.log_start_offset = read.log_start;
    partition.aborted_transactions = read.batches.last().and_then(aborted_entry).map(|entry| vec![entry]);
    for stored in &read.batches {
        let is_too_new = version < ZSTD_FROM && is_zstd(&stored.bytes);
        let batch = if is_too_new { Err(ErrorCode::UnsupportedCompressionType) } else { served_batch(stored) };
        match batch {
            Ok(batch) => partition.batches.push(batch),
            // Clients drop records that come with an error, so the readable batches go out first.
            Err(_) if !partition.batches.is_empty() => break,
            Err(code) => {
                partition.error = code;
                break;
            }
        }
    }
    partition
}

/// The entry that makes a client drop an aborted batch. It begins at that batch, since the response may hold earlier,
/// committed batches of the same producer.
fn aborted_entry(stored: &StoredBatch) -> Option<(i64, i64)> {
    if stored.kind != BatchKind::Aborted {
        return None;
    }
    Some((BatchHeader::parse(&stored.bytes).ok()?.producer_id, stored.base_offset))
}

fn is_zstd(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| header.compression() == Ok(Compression::Zstd))
}

fn refused(index: i32, error: &BaseError, round: &mut Round, here: i32) -> FetchedPartition {
    let mut partition = FetchedPartition::empty(index, Verb::Read.code(error));
    match *error {
        BaseError::NotLeader { leader: Leader { node: Some(id), epoch } }
        | BaseError::FencedEpoch { leader: Leader { node: Some(id), epoch } } => {
            round.leaders.insert(id);
            partition.current_leader = Some((node(id), epoch));
        }
        // A new leader does not know its commit index yet. sarama and kafka-go pass OFFSET_NOT_AVAILABLE to the
        // application, so send a code that they retry.
        _ if partition.error == ErrorCode::OffsetNotAvailable => {
            partition.error = ErrorCode::NotLeaderOrFollower;
            partition.current_leader = Some((here, NO_EPOCH));
        }
        _ => {}
    }
    partition
}

#[cfg(test)]
mod tests {
    use wire::kafka::batch::BatchBuilder;

    use super::*;

    #[test]
    fn a_fetch_that_is_redirected_to_the_same_node_waits() {
        let is_due = |error, leader| {
            let mut round = Round::default();
            round.add(FetchedPartition { current_leader: leader, ..FetchedPartition::empty(0, error) }, 1);
            round.is_due
        };
        assert!(!is_due(ErrorCode::None, None));
        assert!(!is_due(ErrorCode::NotLeaderOrFollower, Some((1, 5))));
        assert!(is_due(ErrorCode::NotLeaderOrFollower, Some((2, 5))));
        assert!(is_due(ErrorCode::NotLeaderOrFollower, None));
        assert!(is_due(ErrorCode::FencedLeaderEpoch, Some((1, 5))));
    }

    #[test]
    fn a_fetch_from_a_new_leader_waits_for_its_first_commit() {
        for error in [BaseError::OffsetNotAvailable, BaseError::Busy, BaseError::Timeout] {
            let mut round = Round::default();
            let answer = refused(0, &error, &mut round, 1);
            assert_eq!(answer.error, ErrorCode::NotLeaderOrFollower, "every client asks again");
            round.add(answer, 1);
            assert!(!round.is_due);
        }
        let gone = refused(0, &BaseError::UnknownPartition, &mut Round::default(), 1);
        assert_eq!(gone.error, ErrorCode::UnknownTopicOrPartition);
    }

    #[test]
    fn old_clients_get_what_is_before_a_batch_that_they_cannot_read() {
        let batch = |base_offset, compression| {
            let mut builder = BatchBuilder::new(compression);
            builder.push(1, None, Some(&[7; 1_000]));
            let bytes = builder.build().expect("a valid batch");
            StoredBatch {
                base_offset,
                next_offset: base_offset + 1,
                leader_epoch: 1,
                bytes,
                horizon_ms: -1,
                kind: BatchKind::Data,
            }
        };
        let batches = [batch(0, Compression::Gzip), batch(1, Compression::Zstd), batch(2, Compression::Gzip)];
        let leader = Leader { node: None, epoch: 1 };
        let read = |from: usize| ReadResult {
            high_watermark: 3,
            last_stable: 3,
            log_start: 0,
            leader,
            batches: batches[from..].to_vec(),
            skipped_bytes: 0,
            is_full: false,
        };
        let answer = |version, from| {
            let partition = served(version, 0, &read(from));
            (partition.error, partition.batches.len())
        };
        assert_eq!(answer(ZSTD_FROM, 0), (ErrorCode::None, 3));
        assert_eq!(answer(ZSTD_FROM - 1, 0), (ErrorCode::None, 1));
        assert_eq!(answer(ZSTD_FROM - 1, 1), (ErrorCode::UnsupportedCompressionType, 0));
    }
}
