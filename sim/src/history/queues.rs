//! The publishes, deliveries and settlements of queue clients, for the checkers of queues.
//! Numbers the attempts to publish. The number is the message's body, so a delivery identifies its attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::library::Library;
use super::probes::Probes;
use super::troubles::Troubles;

/// A queue of the workload, with its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    pub name: &'static str,
    /// Whether publishers publish to it.
    pub is_published: bool,
    /// Whether dead messages go to [`crate::plan::DEAD_LETTERS`].
    pub has_dead_letters: bool,
    /// How often a message may fail.
    pub failures_max: Option<u32>,
    /// How long messages live, ms.
    pub ttl_ms: Option<u64>,
    /// The highest priority of its messages.
    pub priority_max: u8,
    /// How long a message waits after its first failure and at most, ms.
    pub retry_ms: Option<(u64, u64)>,
    /// Whether the queue has an `x-dedup-window`.
    pub deduplicates: bool,
    /// The number of concurrent consumers.
    pub consumers: u32,
}

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Confirmed,
    /// The publish was nacked or not answered: the message may be in the queue.
    Unknown,
}

/// One attempt to publish a message.
#[derive(Clone, Debug)]
pub struct Publication {
    pub queue: &'static str,
    pub priority: u8,
    /// The message's own time to live.
    pub ttl_ms: Option<u64>,
    /// When the publisher sent the message.
    pub sent: Duration,
    /// `None` while the publish is in flight.
    pub ended: Option<(Duration, Outcome)>,
}

/// How a consumer settles a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// `basic.ack`.
    Done,
    /// `basic.nack` with requeue, which counts as a failure.
    Failed,
    /// `basic.reject` without requeue.
    Rejected,
}

/// A consumer's settlement of a delivery.
#[derive(Clone, Copy, Debug)]
pub struct Settled {
    pub verdict: Verdict,
    /// When the consumer sent the verdict.
    pub sent: Duration,
    /// When the consumer learned that its node had received the verdict.
    pub heard: Option<Duration>,
}

/// A delivery of a message to a consumer.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Which publication, by number.
    pub number: usize,
    /// An index into [`Queues::consumers`].
    pub consumer: usize,
    pub at: Duration,
    /// AMQP's redelivered flag.
    pub redelivered: bool,
    /// What `x-delivery-count` says.
    pub failures: u32,
    /// `None` until the consumer sends a verdict.
    pub settled: Option<Settled>,
}

/// A consumer, from its subscription to its end.
#[derive(Clone, Debug)]
pub struct Consumer {
    pub queue: &'static str,
    /// The node that the consumer is connected to.
    pub node: u32,
    /// How many messages it may hold.
    pub prefetch: u16,
    /// When the consumer subscribed.
    pub begun: Duration,
    /// When the consumer last received a frame.
    pub heard: Duration,
}

/// A message in a queue's log at the end of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    pub offset: i64,
    /// Which publication, by number.
    pub number: usize,
    /// For a dead letter, its `x-first-death-reason`.
    pub death: Option<String>,
}

/// All queues of a run.
#[derive(Default)]
pub struct Queues {
    /// The queues of this run, including the dead-letter queue; empty in a run without queues.
    pub kinds: Vec<Kind>,
    /// By number.
    pub publications: Vec<Publication>,
    /// The number and send time of each unconfirmed attempt.
    /// A deduplicated message may be confirmed by a later attempt.
    pub unconfirmed: Vec<(usize, Duration)>,
    /// By number.
    pub consumers: Vec<Consumer>,
    /// In the order in which they came.
    pub deliveries: Vec<Delivery>,
    /// Publications that a consumer acknowledged. An acknowledgement may be lost, so the queue may still hold them.
    pub done: BTreeSet<usize>,
    /// Publishers that are not done.
    pub publishers: u32,
    /// When every confirmed message was acknowledged and all queues reported empty.
    pub drained: Option<Duration>,
    /// Tells the consumers to stop.
    pub is_over: bool,
    /// The contents of each queue's log at the end of the run.
    pub logs: BTreeMap<&'static str, Vec<Logged>>,
    /// When faults affected each node.
    pub troubles: Troubles,
    /// For the runs without the workload of queues.
    pub probes: Probes,
    pub library: Library,
}

impl Queues {
    /// The rules of a queue.
    pub fn kind(&self, name: &str) -> Option<&Kind> {
        self.kinds.iter().find(|kind| kind.name == name)
    }

    /// Confirmed publications that no consumer has acknowledged.
    pub fn open(&self) -> impl Iterator<Item = usize> + '_ {
        let confirmed = |one: &Publication| matches!(one.ended, Some((_, Outcome::Confirmed)));
        let numbered = self.publications.iter().enumerate().filter(move |(_, one)| confirmed(one));
        numbered.map(|(number, _)| number).filter(|number| !self.done.contains(number))
    }

    /// The consumer that got a delivery.
    pub fn consumer(&self, delivery: &Delivery) -> &Consumer {
        &self.consumers[delivery.consumer]
    }

    /// Deliveries by queue and publication, in the order in which they came.
    pub fn by_message(&self) -> BTreeMap<(&'static str, usize), Vec<&Delivery>> {
        let mut found: BTreeMap<_, Vec<&Delivery>> = BTreeMap::new();
        for delivery in &self.deliveries {
            found.entry((self.consumer(delivery).queue, delivery.number)).or_default().push(delivery);
        }
        found
    }

    /// The most failures that lost consumers may have added to a message by `at`. With a delivery limit, a consumer
    /// that ends fails every message sent to it, even one that it never received. `but` is a consumer known to be
    /// alive.
    pub fn losses_max(&self, queue: &str, at: Duration, but: Option<usize>) -> usize {
        let is_limited = self.kind(queue).is_some_and(|kind| kind.failures_max.is_some());
        let others = self.consumers.iter().enumerate().filter(|(number, _)| is_limited && Some(*number) != but);
        others.filter(|(_, consumer)| consumer.queue == queue && consumer.begun <= at).count()
    }

    /// Whether a fault affected the node of the delivery's consumer during this time.
    pub fn in_trouble(&self, delivery: &Delivery, from: Duration, until: Duration) -> bool {
        self.troubles.of(self.consumer(delivery).node, from, until)
    }

    /// A delivery in words.
    pub fn words(&self, delivery: &Delivery) -> String {
        let Consumer { queue, node, .. } = self.consumer(delivery);
        let Delivery { number, consumer, at, redelivered, failures, settled } = delivery;
        let (at, again) = (at.as_secs_f64(), if *redelivered { "again " } else { "" });
        let settled = settled.map_or("nothing said".to_owned(), |settled| {
            let heard = settled.heard.map_or("not known to be heard".to_owned(), |at| format!("heard by {at:?}"));
            format!("{:?} at {:.3}s, {heard}", settled.verdict, settled.sent.as_secs_f64())
        });
        format!(
            "message {number} of {queue} was delivered {again}to consumer {consumer} of node {node} at {at:.3}s \
             with {failures} failures ({settled})"
        )
    }
}
