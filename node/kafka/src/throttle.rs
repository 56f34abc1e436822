//! How a quota slows a Kafka client: a Produce stays unread, a fetch gets no records, and responses say for how long.
//! Invariant: no wait holds memory of the budget. Never delays another request, such as a heartbeat, by itself.
use std::time::Duration;

use bytes::Buf;
use node_core::access::{Rate, Throttle};
use tokio::time::{Instant, timeout, timeout_at};
use wire::kafka::{ApiKey, frame};

use super::Client;
use super::answer::Error;
use super::response::Response;

/// The longest pause that a response asks for. A client that pauses (KIP-219) cannot learn that its quota has changed.
/// Java extends the timeouts of its produces by the pause, so a producer's is longer.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(10);
const READ_PAUSE_MAX: Duration = Duration::from_secs(1);
/// By then clients have given up a request and its connection, whose end cannot be seen behind unread bytes.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);

/// A response's `throttle_time_ms`.
pub(super) fn time_ms(throttle: &Throttle, rate: Rate) -> i32 {
    let pause_max = if rate == Rate::Consume { READ_PAUSE_MAX } else { WRITE_PAUSE_MAX };
    i32::try_from(throttle.debt(rate).min(pause_max).as_millis()).unwrap_or(i32::MAX)
}

/// Waits until a Produce may be read. `begun` are the parts of its frame that have arrived.
///
/// # Errors
/// The client has waited too long. It sends the request again, so this never ends one without acks.
pub(super) async fn before_produce(throttle: &Throttle, begun: [&[u8]; 2]) -> Result<(), Error> {
    if throttle.debt(Rate::Produce).is_zero() {
        return Ok(());
    }
    while timeout(UNREAD_TIMEOUT, throttle.wait(Rate::Produce)).await.is_err() {
        if asks_for_acks(begun.concat()) {
            return Err(Error::Throttled);
        }
    }
    Ok(())
}

/// False also if too little of the Produce has arrived to tell.
fn asks_for_acks(begun: Vec<u8>) -> bool {
    let Ok(request) = frame::parse_request(begun.into()) else { return false };
    // A null transactional id, and `acks=0`.
    let without: &[u8] =
        if ApiKey::Produce.api().is_flexible(request.version) { &[0, 0, 0] } else { &[255, 255, 0, 0] };
    request.body.iter().zip(without).any(|(sent, without)| sent != without)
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
    use wire::kafka::frame::LENGTH_BYTES;
    use wire::kafka::messages::{self, ProduceRequest};

    use super::*;

    #[test]
    fn no_beginning_of_a_produce_without_acks_is_taken_for_one_with_acks() {
        for version in [3, 8, 9, 13] {
            let frame = |acks| {
                let request = ProduceRequest { acks, transactional_id: None, ..Default::default() };
                messages::encode_request(version, 7, Some("app"), &request).unwrap().slice(LENGTH_BYTES..)
            };
            assert!(asks_for_acks(frame(-1).to_vec()) && asks_for_acks(frame(1).to_vec()), "v{version}");
            let without = frame(0);
            assert!((0..=without.len()).all(|end| !asks_for_acks(without[..end].to_vec())), "v{version}");
        }
    }
}
