//! Delays a retriable error while a retry could not succeed, because some clients retry only a few times.
//!
//! - Sarama retries three times within 300 ms, and a transfer of leadership can take longer. Every client therefore
//!   gets `NOT_LEADER_OR_FOLLOWER` when the successor is known. Likewise, the last rejection of a batch behind a gap in
//!   the sequence numbers waits until that gap is permanent.
//! - kafka-go makes ten attempts, and ignores a redirect until its next poll of the metadata, up to 6 s later. It also
//!   loses one attempt for each idle connection to a new leader that has just restarted. It has one partition and one
//!   request on a connection at a time, so its delay holds up no other write.
use std::time::Duration;

use node_cluster::log::await_successor;
use tokio::time::{Instant, sleep_until};
use wire::kafka::ErrorCode;

use super::{Outcome, Topic};
use crate::Call;

const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);
/// With this delay, at most two attempts of kafka-go fall between two of its polls.
const KAFKA_GO_DELAY: Duration = Duration::from_secs(3);
const KAFKA_GO_VERSION_MAX: i16 = 8;

/// Waits as described above, and updates the leaders that the failures name. `retry_at` is the time at which the
/// request's gaps are permanent, and `timeout` is that of the request.
pub(super) async fn delay_retries(
    call: &Call,
    topics: &mut [Topic<Outcome>],
    retry_at: Option<Instant>,
    begun: Instant,
    timeout: Duration,
) {
    let delay_end = |delay: Duration| begun + delay.min(timeout / 2);
    if let Some(retry_at) = retry_at {
        sleep_until(delay_end(retry_at.saturating_duration_since(begun))).await;
    }

    let has_one_partition = matches!(&*topics, [only] if only.partitions.len() == 1);
    for topic in topics {
        for (target, outcome) in &mut topic.partitions {
            let Err(failure) = outcome else { continue };
            if failure.rejection.code != ErrorCode::NotLeaderOrFollower {
                continue;
            }
            if has_one_partition && may_be_kafka_go(call) && !is_in_the_way(call) {
                sleep_until(delay_end(KAFKA_GO_DELAY)).await;
            }

            let successor = await_successor(&call.handles().log, target.partition, delay_end(SUCCESSOR_TIMEOUT)).await;
            failure.leader = successor.or(failure.leader);
        }
    }
}

/// Whether the request holds memory that other clients are short of, as many producers of an offline partition would.
fn is_in_the_way(call: &Call) -> bool {
    let account = &call.client.requests;
    account.is_crowded_by(account.held())
}

/// kafka-go sends no client id by default. Its deprecated constructors send one that names the library.
fn may_be_kafka_go(call: &Call) -> bool {
    let client_id = call.client_id.as_str();
    call.version <= KAFKA_GO_VERSION_MAX && (client_id.is_empty() || client_id.contains("kafka-go"))
}
