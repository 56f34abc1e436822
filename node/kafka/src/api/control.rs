//! Proposes the valid items of a request to the controller as one command. Every item, valid or not, gets its own
//! result, in request order.
use std::collections::BTreeMap;
use std::time::Duration;

use model::controller::security::{Operation, SecurityChange};
use model::controller::{self, Command, Outcome};
use node_base::retry::Retry;
use node_cluster::SecurityError;
use node_cluster::access::{self, Guarded, Permit, Rate, Run};
use tokio::time::{Instant, timeout};
use wire::kafka::ErrorCode;

use crate::errors::{KafkaError, Verb};
use crate::{Call, view};

/// The timeout of requests that carry none: Kafka's `request.timeout.ms`.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait that a client may ask for.
const TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// How often a new partition's leader is looked for.
const LEADER_TICK: Duration = Duration::from_millis(2);

/// Splits an outcome by item: one of the functions of `node_cluster::outcome`.
type Results<R> = fn(Outcome) -> Result<Vec<Result<R, controller::Error>>, node_cluster::Error>;

/// A client's `timeout_ms`. Clients that send zero or less still expect the change to be made, which takes a commit.
pub(super) fn clamp_timeout(timeout_ms: i32) -> Duration {
    match u64::try_from(timeout_ms) {
        Ok(ms @ 1..) => Duration::from_millis(ms).min(TIMEOUT_MAX),
        _ => DEFAULT_TIMEOUT,
    }
}

/// Proposes the items that are neither rejected nor forbidden.
/// `command` builds the command; `results` splits its outcome by item.
pub(super) async fn each<T: Guarded, R>(
    call: &Call,
    request_timeout: Duration,
    items: Vec<Result<T, KafkaError>>,
    command: impl FnOnce(Vec<T>) -> Command,
    results: Results<R>,
) -> Vec<Result<R, KafkaError>> {
    let allowed = |item: T| Ok(call.authorize(Run, item)?.into_inner());
    let items = items.into_iter().map(|item| item.and_then(allowed)).collect();
    each_by(items, |proposed| propose(call, request_timeout, command(proposed), results)).await
}

/// Like [`each`], for changes of security.
pub(super) async fn secure_each(
    call: &Call,
    changes: Vec<Result<SecurityChange, KafkaError>>,
) -> Vec<Result<(), KafkaError>> {
    let secure = |changes| async move {
        let secured = call.handles().cluster.security().secure(&call.caller, changes).await.map_err(not_secured)?;
        Ok(secured.results.into_iter().map(|result| result.map_err(rejection)).collect())
    };
    each_by(changes, secure).await
}

pub(super) fn not_secured(why: SecurityError) -> KafkaError {
    match why {
        SecurityError::Refused(error) => rejection(error),
        SecurityError::Access(why) if why != access::AccessError::Unsure => {
            KafkaError::new(ErrorCode::ClusterAuthorizationFailed, why.to_string())
        }
        other => KafkaError::new(ErrorCode::RequestTimedOut, other.to_string()),
    }
}

/// Hands the items that are not rejected to `propose`, and returns the results of all.
pub(super) async fn each_by<T, R, F>(
    items: Vec<Result<T, KafkaError>>,
    propose: impl FnOnce(Vec<T>) -> F,
) -> Vec<Result<R, KafkaError>>
where
    F: Future<Output = Result<Vec<Result<R, KafkaError>>, KafkaError>>,
{
    let mut rejections = Vec::with_capacity(items.len());
    let mut proposed = Vec::new();
    for item in items {
        rejections.push(item.map(|item| proposed.push(item)).err());
    }
    let count = proposed.len();
    let answers = match count {
        0 => Ok(Vec::new()),
        _ => propose(proposed).await,
    };
    let answers = match answers {
        Ok(answers) if answers.len() == count => answers,
        Ok(_) => (0..count).map(|_| Err(mismatch())).collect(),
        Err(rejection) => (0..count).map(|_| Err(rejection.clone())).collect(),
    };
    let mut answers = answers.into_iter();
    let answer = |rejection| match rejection {
        Some(rejection) => Err(rejection),
        None => answers.next().unwrap_or_else(|| Err(mismatch())),
    };
    rejections.into_iter().map(answer).collect()
}

async fn propose<R>(
    call: &Call,
    request_timeout: Duration,
    command: Command,
    results: Results<R>,
) -> Result<Vec<Result<R, KafkaError>>, KafkaError> {
    let command = call.authorize(Run, command)?;
    call.note_change(
        command.permissions(Operation::All, &call.handles().image()).iter().map(|permission| &permission.resource),
    );
    let reply = match timeout(request_timeout, run(call, command)).await {
        Ok(reply) => reply.map_err(|error| Verb::Control.rejection(&error))?,
        Err(_elapsed) => {
            let why = match call.throttle_time_ms(Rate::Mutate) {
                0 => "timed out waiting for a response from the controller",
                _ => "the request timed out while the client was throttled by its controller_mutation_rate quota",
            };
            return Err(KafkaError::new(ErrorCode::RequestTimedOut, why));
        }
    };
    // The client may ask another node next, and some clients cache metadata for minutes.
    call.handles().cluster.metadata().await_on_all_nodes(reply.version).await;
    let results = results(reply.outcome).map_err(|_| mismatch())?;
    Ok(results.into_iter().map(|result| result.map_err(rejection)).collect())
}

/// Passes a command to its entry point in the cluster crate.
async fn run(call: &Call, command: Permit<Run, Command>) -> Result<controller::Reply, node_cluster::Error> {
    let cluster = &call.handles().cluster;
    if matches!(*command, Command::AlterConfigs(_) | Command::IncrementalAlterConfigs(_)) {
        Box::pin(cluster.settings().alter_configs(command)).await
    } else {
        cluster.metadata().control_throttled(&call.caller, command).await
    }
}

/// Waits, as Kafka does, until Metadata here names a leader for every partition of the created or grown topics. A topic
/// that lacks a leader at the `deadline` still exists, but gets REQUEST_TIMED_OUT.
pub(super) async fn await_leaders<T>(
    call: &Call,
    deadline: Instant,
    results: &mut [Result<T, KafkaError>],
    name: impl Fn(usize, &T) -> String,
) {
    for (place, result) in results.iter_mut().enumerate() {
        let Ok(name) = result.as_ref().map(|made| name(place, made)) else { continue };
        if !Retry::every(LEADER_TICK).until(deadline).wait_for(|| is_led(call, &name)).await {
            let message = format!("Topic '{name}' exists, but some of its partitions do not have a leader yet.");
            *result = Err(KafkaError::new(ErrorCode::RequestTimedOut, message));
        }
    }
}

/// A topic that was deleted meanwhile is not waited for.
fn is_led(call: &Call, name: &str) -> bool {
    let view = view::now(call);
    view.image.topic(name).is_none_or(|topic| view.is_led(topic))
}

/// The controller's rejection in Kafka's code.
pub(super) fn rejection(error: controller::Error) -> KafkaError {
    let code = ErrorCode::from_i16(error.code.kafka()).unwrap_or(ErrorCode::UnknownServerError);
    KafkaError::new(code, error.message)
}

fn mismatch() -> KafkaError {
    KafkaError::new(ErrorCode::UnknownServerError, "the controller's response does not match the request")
}

/// Rejects every item whose key is there more than once (Kafka: INVALID_REQUEST), keeping all in place.
pub(super) fn reject_twice<K: Ord, T>(
    items: Vec<(K, T)>,
    message: impl Fn(&K) -> String,
) -> Vec<Result<(K, T), KafkaError>> {
    let mut counts = BTreeMap::new();
    let places: Vec<usize> = items
        .iter()
        .map(|(key, _)| {
            let next = counts.len();
            counts.entry(key).or_insert((next, 0)).1 += 1;
            counts[key].0
        })
        .collect();
    let mut times = vec![0; counts.len()];
    for (place, count) in counts.into_values() {
        times[place] = count;
    }
    let judge = |(item, place): ((K, T), usize)| match times[place] {
        1 => Ok(item),
        _ => Err(KafkaError::new(ErrorCode::InvalidRequest, message(&item.0))),
    };
    items.into_iter().zip(places).map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_copy_of_a_duplicate_key_is_rejected_and_unique_keys_pass() {
        let items = vec![("a", 1), ("b", 2), ("a", 3), ("c", 4)];
        let judged = reject_twice(items, |key| format!("Duplicate '{key}'"));
        assert_eq!(judged[1], Ok(("b", 2)));
        assert_eq!(judged[3], Ok(("c", 4)));
        for place in [0, 2] {
            assert_eq!(judged[place], Err(KafkaError::new(ErrorCode::InvalidRequest, "Duplicate 'a'")));
        }
    }

    #[test]
    fn the_timeout_is_never_zero_and_never_endless() {
        assert_eq!([-1, 0].map(clamp_timeout), [DEFAULT_TIMEOUT; 2]);
        assert_eq!(clamp_timeout(5000), Duration::from_secs(5));
        assert_eq!(clamp_timeout(i32::MAX), TIMEOUT_MAX);
    }
}
