//! Creates topics when a client first uses them (Kafka's `auto.create.topics.enable`).
//!
//! One client can name thousands of unknown topics at once, which must not overload the controller. A request therefore
//! only adds the name to a bounded set, subject to rate limits per connection and per node. A background task creates
//! the topics in batches. The request does not wait for that task: the client retries until the topic exists, and its
//! retry queues the name again if the controller was unreachable.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::controller::quotas::QUOTA_UNIT;
use model::controller::security::Resource;
use model::controller::{Code, Command, CreateTopics, Error, NewTopic, Outcome};
use model::limits::AUTO_CREATED_PER_ENTRY_MAX;
use node_base::platform::Stop;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Topics;
use crate::access::{Caller, Create, Meter, Permit, Rate, Throttle};
use crate::{AutoCreation, random_topic_id};

/// The maximum number of topic names that wait to be sent to the controller.
const WAITING_MAX: usize = 1024;
/// The rate limits on automatic topic creation, for one connection and for the whole node.
const CONNECTION: Limit = Limit { rate: 20, burst: 100 };
const NODE: Limit = Limit { rate: 100, burst: 500 };
/// After the controller has rejected the automatic creation of a topic, further attempts to create that topic fail
/// immediately for this long.
const REFUSED_FOR: Duration = Duration::from_secs(5);
/// The delay before the next batch of topics is sent to the controller, if the controller could not be reached.
const PAUSE: Duration = Duration::from_millis(200);

struct Limit {
    /// The sustained number of topics that may be created per second.
    rate: u64,
    burst: u64,
}

impl Limit {
    fn meter(self) -> Meter {
        // The rate limiter is a token bucket that lets one topic through even when it is empty. To allow a burst of N
        // topics, it therefore needs to hold only N - 1 tokens.
        Meter::new(self.rate * QUOTA_UNIT, Duration::from_millis((self.burst - 1) * 1_000 / self.rate))
    }
}

/// The topics that clients have used although they do not exist, and that a background task will create.
pub(super) struct PendingTopics {
    node: Meter,
    names: Mutex<Names>,
    arrived: Notify,
}

#[derive(Default)]
struct Names {
    waiting: BTreeSet<String>,
    under_way: BTreeSet<String>,
    refused: BTreeMap<String, Instant>,
}

impl PendingTopics {
    pub(super) fn new() -> Self {
        Self { node: NODE.meter(), names: Mutex::default(), arrived: Notify::new() }
    }

    fn request(&self, topic: &str, partitions: usize, connection: &Meter, throttle: &Throttle) -> AutoCreation {
        let mut names = self.names.lock();
        if names.waiting.contains(topic) || names.under_way.contains(topic) {
            return AutoCreation::Pending;
        }
        if names.refused.get(topic).is_some_and(|at| at.elapsed() < REFUSED_FOR) {
            return AutoCreation::Refused;
        }
        let take = |meter: &Meter| meter.reserve(Duration::ZERO).is_some();
        let must_wait = names.waiting.len() >= WAITING_MAX || !throttle.debt(Rate::Mutate).is_zero();
        if must_wait || !take(connection) || !take(&self.node) {
            return AutoCreation::Later;
        }
        throttle.spend(Rate::Mutate, partitions);
        names.waiting.insert(topic.to_owned());
        drop(names);
        self.arrived.notify_one();
        AutoCreation::Pending
    }

    /// Removes the next batch of names from the queue of topics to create. The names are remembered until the
    /// controller replies, so that a client's retry does not queue them again.
    fn take(&self) -> Vec<String> {
        let mut names = self.names.lock();
        let mut taken = Vec::new();
        while taken.len() < AUTO_CREATED_PER_ENTRY_MAX {
            let Some(name) = names.waiting.pop_first() else { break };
            taken.push(name);
        }
        names.under_way.extend(taken.iter().cloned());
        taken
    }

    /// Records that an attempt to create a batch of topics has ended. The names that the controller has rejected are
    /// remembered for a few seconds, so that client retries do not reach the controller again.
    fn settle(&self, refused: Vec<String>) {
        let mut names = self.names.lock();
        names.under_way.clear();
        names.refused.retain(|_, at| at.elapsed() < REFUSED_FOR);
        names.refused.extend(refused.into_iter().map(|name| (name, Instant::now())));
    }
}

impl Topics {
    /// Queues a topic for creation and returns immediately; the client retries until the topic exists. `topic` must be
    /// a valid name, and `meter` is the rate limiter of the client's connection. The request is rejected while this
    /// node hosts `limits.partitions_max` replicas or more.
    pub fn auto_create(&self, caller: &Caller, topic: &str, meter: &Meter) -> AutoCreation {
        if !self.base.config.auto_create.enabled
            || !self.base.image().configs().auto_creates_topics(Some(self.base.node_id()))
        {
            return AutoCreation::Disabled;
        }
        if self.access.authorize(caller, Create, Resource::topic(topic)).is_err() {
            return AutoCreation::Forbidden;
        }
        if self.base.router.replicas() >= self.base.config.limits.partitions_max {
            self.base.note_limit("this node holds limits.partitions_max replicas, and creates no more topics", topic);
            return AutoCreation::Refused;
        }
        let partitions = usize::try_from(self.base.image().default_partitions()).unwrap_or(1);
        self.pending.request(topic, partitions, meter, &self.access.throttle_of(caller))
    }

    /// Returns a rate limiter for the topics that one connection creates automatically.
    pub fn auto_create_meter(&self) -> Meter {
        CONNECTION.meter()
    }

    /// The background task that creates, in batches, the missing topics that clients have asked for. Runs until the
    /// node stops.
    #[doc(hidden)]
    pub async fn create_pending(self, stop: Stop) {
        let working = async {
            loop {
                self.pending.arrived.notified().await;
                loop {
                    let names = self.pending.take();
                    if names.is_empty() {
                        break;
                    }
                    self.create_these(names).await;
                }
            }
        };
        tokio::select! {
            () = stop.stopped() => {}
            () = working => {}
        }
    }

    async fn create_these(&self, names: Vec<String>) {
        let topics = names.iter().map(|name| NewTopic::named(name.clone(), random_topic_id())).collect();
        let command = Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: true });
        let refused = match self.metadata.control(Permit::node(command)).await.map(|reply| reply.outcome) {
            Ok(Outcome::Created(results)) => {
                // While a cluster starts, it may briefly have too few nodes for a topic's replication factor. Do not
                // report that error to the client as a rejection, or a producer would drop its records instead of
                // retrying.
                let lasts = |error: &Error| error.code != Code::InvalidReplicationFactor;
                let failed = names.into_iter().zip(results).filter(|(_, result)| result.as_ref().is_err_and(lasts));
                failed.map(|(name, _)| name).collect()
            }
            Ok(_) => names,
            Err(error) => {
                tracing::info!(%error, "automatic topic creation failed");
                tokio::time::sleep(PAUSE).await;
                Vec::new()
            }
        };
        self.pending.settle(refused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ten_thousand_names_are_bounded() {
        let pending_topics = PendingTopics::new();
        let meter = CONNECTION.meter();
        let request = |topic: &str| pending_topics.request(topic, 1, &meter, &Throttle::default());
        let requested: Vec<_> = (0..10_000).map(|name| request(&format!("t{name}"))).collect();
        let pending = requested.iter().filter(|request| **request == AutoCreation::Pending).count();
        assert_eq!(pending, 100);
        assert!(requested[100..].iter().all(|request| *request == AutoCreation::Later));
        assert_eq!(request("t0"), AutoCreation::Pending, "merged, at no cost");
        assert_eq!(pending_topics.take().len(), AUTO_CREATED_PER_ENTRY_MAX);
        assert_eq!(request("t0"), AutoCreation::Pending, "under way");
        pending_topics.settle(vec!["t0".to_owned()]);
        assert_eq!(request("t0"), AutoCreation::Refused);
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(request("t0"), AutoCreation::Pending);
    }
}
