//! How a quota slows a Kafka client: a Produce stays unread, a fetch gets no records, and responses say for how long.
//! Invariants: a request holds no memory while it waits for a rate, and those that wait for a disk quota hold only a
//! part of it; other kinds of request, such as heartbeats, are never throttled.
use std::time::Duration;

use bytes::Buf;
use model::TopicId;
use node_base::memory::{Account, Charge};
use node_base::retry::Retry;
use node_cluster::Base;
use node_cluster::access::{Rate, Throttle};
use tokio::time::{Instant, timeout, timeout_at};
use wire::kafka::{ApiKey, frame};

use super::Client;
use super::answer::Error;
use super::response::Response;

/// The longest pause that a response asks for. A client that pauses (KIP-219) cannot learn that its quota has changed.
/// A producer's covers Java's default timeout, since Java extends the timeouts of its pending produces by the pause.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(30);
const READ_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The bounds of a Produce's wait. A client's end cannot be seen behind unread bytes, so every wait has one; the
/// longest is that of an idle connection.
const UNREAD_TIMEOUT_MIN: Duration = Duration::from_secs(5);
const UNREAD_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// The requests that wait for a disk quota may hold this fraction of the node's memory for requests.
const BLOCKED_PARTS: usize = 4;

/// A response's `throttle_time_ms`.
pub(super) fn time_ms(throttle: &Throttle, rate: Rate) -> i32 {
    let pause_max = if rate == Rate::Consume { READ_PAUSE_MAX } else { WRITE_PAUSE_MAX };
    i32::try_from(throttle.debt(rate).min(pause_max).as_millis()).unwrap_or(i32::MAX)
}

/// Waits until a Produce may be read. `begun` are the parts of its frame that have arrived.
///
/// # Errors
/// The request's timeout has passed. Its client sends it again, so reading it later would write its records twice.
pub(super) async fn before_produce(throttle: &Throttle, begun: [&[u8]; 2]) -> Result<(), Error> {
    if throttle.debt(Rate::Produce).is_zero() {
        return Ok(());
    }
    let request_timeout = timeout_of(begun.concat()).unwrap_or(UNREAD_TIMEOUT_MAX);
    let request_timeout = request_timeout.clamp(UNREAD_TIMEOUT_MIN, UNREAD_TIMEOUT_MAX);
    timeout(request_timeout, throttle.wait(Rate::Produce)).await.map_err(|_| Error::Throttled)
}

/// Charges a request that is to wait for a disk quota, if the `blocked` requests have room for it.
pub(super) fn charge_blocked(blocked: &Account, bytes: usize) -> Option<Charge> {
    let charge = blocked.charge(bytes);
    (blocked.held() <= blocked.capacity() / BLOCKED_PARTS).then_some(charge)
}

/// Waits until the disk quotas of `topic` have room.
///
/// # Errors
/// The wait has lasted so long that the client has probably gone.
pub(super) async fn wait_for_disk_quota(base: &Base, topic: TopicId) -> Result<(), Error> {
    let has_room = Retry::SLOW.within(UNREAD_TIMEOUT_MAX).wait_for(|| base.check_disk_quota(topic).is_ok()).await;
    if has_room { Ok(()) } else { Err(Error::Throttled) }
}

/// The timeout of a Produce that is `begun`. `None` with `acks=0`, which no client sends again, or if it is not there.
fn timeout_of(begun: Vec<u8>) -> Option<Duration> {
    let frame::Request { version, mut body, .. } = frame::parse_request(begun.into()).ok()?;
    let transactional_id_bytes = if ApiKey::Produce.api().is_flexible(version) {
        frame::take_varint(&mut body).ok()?.saturating_sub(1) as usize
    } else {
        usize::try_from(body.try_get_i16().ok()?).unwrap_or(0)
    };
    let mut rest = body.get(transactional_id_bytes..)?;
    let acks = rest.try_get_i16().ok()?;
    let timeout_ms = u64::try_from(rest.try_get_i32().ok()?).unwrap_or(0);
    (acks != 0).then_some(Duration::from_millis(timeout_ms))
}

/// Waits until a Fetch may read, and tells whether it may. A client that has gone costs its quota nothing.
pub(super) async fn before_fetch(client: &Client, deadline: Instant) -> bool {
    let has_turn = timeout_at(deadline, client.throttle.wait(Rate::Consume)).await.is_ok();
    has_turn && !(client.closed.initialized() && client.throttle.rate(Rate::Consume).is_some())
}

/// Caps a fetch at what its quota allows in a second, since clients ask for 50 MiB.
pub(super) fn fetch_bytes(throttle: &Throttle, asked: usize) -> usize {
    throttle.rate(Rate::Consume).map_or(asked, |rate| asked.min(usize::try_from(rate).unwrap_or(usize::MAX)))
}

/// Counts a response that has records.
pub(super) fn counted(throttle: &Throttle, response: Response) -> Response {
    throttle.spend(Rate::Consume, response.remaining());
    response
}

#[cfg(test)]
mod tests {
    use wire::kafka::Str;
    use wire::kafka::messages::{self, ProduceRequest};

    use super::*;

    #[test]
    fn a_produce_shows_its_timeout_unless_it_has_no_acks() {
        for version in [3, 8, 9, 13] {
            for (acks, id) in [(-1, Some("t".repeat(200))), (1, None), (0, None)] {
                let transactional_id = id.map(Str::from);
                let request = ProduceRequest { acks, transactional_id, timeout_ms: 7_000, ..Default::default() };
                let sent = messages::encode_request(version, 7, Some("app"), &request).unwrap();
                let shown = |end: usize| timeout_of(sent[frame::LENGTH_BYTES..end].to_vec());

                let expected = (acks != 0).then_some(Duration::from_secs(7));
                assert_eq!(shown(sent.len()), expected, "v{version}");
                assert!((frame::LENGTH_BYTES..sent.len()).filter_map(shown).all(|it| Some(it) == expected));
            }
        }
    }
}
