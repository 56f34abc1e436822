//! The workload of queues over AMQP: publishers with confirms, and several consumers. The seed picks two kinds of
//! queue, which share a dead-letter queue. Consumers acknowledge, requeue, reject, dawdle, cancel, crash, or stall
//! beyond the heartbeat timeout. After healing they only acknowledge, and every queue must drain.

pub mod client;
mod consume;
pub mod limited;
pub mod log;
mod publish;

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use wire::amqp::method::{Method, exchange, queue};
use wire::amqp::{Table, TableBuilder, Value};

use super::{SharedHistory, admin, now};
use crate::history::queues::Kind;
use crate::operator::ServiceCalls;
use crate::plan::{DEAD_LETTERS, workload_end};
use client::{Connection, short};

/// An exchange whose only binding leads to [`INNER_EXCHANGE`], with the key [`INNER_KEY`].
const OUTER_EXCHANGE: &str = "entrance";
const INNER_KEY: &str = "inward";
/// An exchange to which each queue is bound by its name.
const INNER_EXCHANGE: &str = "indoors";
/// The time at which clients stop waiting for the queues to drain.
const GIVE_UP: Duration = Duration::from_secs(46);
/// Publishers, each to all queues.
const PUBLISHERS: u32 = 2;
/// Longer than a run, whatever the clocks do.
const DEDUP_MS: u64 = 24 * 60 * 60 * 1_000;
/// Kinds of queue of one run, beside that of the dead letters.
const PLAYED: usize = 2;

const PLAIN: Kind = Kind {
    name: "plain",
    is_published: true,
    has_dead_letters: false,
    failures_max: None,
    ttl_ms: None,
    priority_max: 0,
    retry_ms: None,
    deduplicates: false,
    consumers: 3,
};

/// The kinds from which a seed picks.
pub const KINDS: [Kind; 5] = [
    PLAIN,
    Kind { name: "strict", has_dead_letters: true, failures_max: Some(2), ..PLAIN },
    Kind { name: "brief", has_dead_letters: true, ttl_ms: Some(1_500), consumers: 1, ..PLAIN },
    Kind { name: "ranked", priority_max: 4, deduplicates: true, consumers: 2, ..PLAIN },
    Kind {
        name: "patient",
        has_dead_letters: true,
        failures_max: Some(3),
        retry_ms: Some((200, 800)),
        deduplicates: true,
        consumers: 2,
        ..PLAIN
    },
];
/// The dead-letter queue.
const DEAD: Kind = Kind { name: DEAD_LETTERS, is_published: false, consumers: 2, ..PLAIN };

/// The kinds that `seed` picks.
pub fn kinds_of(seed: u64) -> Vec<Kind> {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x9EE5);
    KINDS.sample(&mut rng, PLAYED).copied().collect()
}

/// Makes the queues of this seed, through any node. `has_limited` adds the queue of [`limited`].
pub async fn prepare(seed: u64, nodes: u32, has_limited: bool, calls: &ServiceCalls, history: &SharedHistory) {
    // The checkers read the whole logs, so settled messages must not give way on a full disk.
    admin::configure_cluster(nodes, &[("log.retention.ms", "-1".to_owned())]).await;

    let mut rng = SmallRng::seed_from_u64(seed ^ 0xDEC1);
    let mut kinds = kinds_of(seed);
    if has_limited {
        limited::set_policy(calls).await;
        kinds.push(limited::KIND);
    }
    if kinds.iter().any(|kind| kind.has_dead_letters) {
        kinds.push(DEAD);
    }
    for kind in &kinds {
        while declare(*kind, rng.random_range(1..=nodes)).await.is_err() {
            publish::pause().await;
        }
    }
    while connect(&kinds, rng.random_range(1..=nodes)).await.is_err() {
        publish::pause().await;
    }
    let names: Vec<&str> = kinds.iter().map(|kind| kind.name).collect();
    history.borrow_mut().tell(now(), format!("the queues are {}", names.join(", ")));
    history.borrow_mut().queues.kinds = kinds;
}

async fn declare(kind: Kind, node: u32) -> anyhow::Result<()> {
    let declare =
        queue::Declare { queue: short(kind.name), durable: true, arguments: arguments(&kind)?, ..Default::default() };
    Connection::open(node).await?.ask(declare).await.map(drop)
}

/// The arguments of `queue.declare` for this kind.
fn arguments(kind: &Kind) -> wire::amqp::Result<Table> {
    let number = |value: u64| Value::I64(i64::try_from(value).unwrap_or(i64::MAX));
    let mut table = TableBuilder::default();
    if let Some(max) = kind.failures_max.filter(|_| kind.name != limited::KIND.name) {
        table = table.put("x-delivery-limit", &number(max.into()));
    }
    if kind.has_dead_letters {
        table = table.put("x-dead-letter-exchange", &Value::text(""));
        table = table.put("x-dead-letter-routing-key", &Value::text(DEAD_LETTERS));
    }
    if let Some(ttl) = kind.ttl_ms {
        table = table.put("x-message-ttl", &number(ttl));
    }
    if kind.priority_max > 0 {
        table = table.put("x-max-priority", &Value::I32(kind.priority_max.into()));
    }
    if kind.deduplicates {
        table = table.put("x-dedup-window", &number(DEDUP_MS));
    }
    if let Some((first, most)) = kind.retry_ms {
        table = table.put("x-delayed-retry-min", &number(first)).put("x-delayed-retry-max", &number(most));
    }
    table.build()
}

/// Makes the exchanges and their bindings.
async fn connect(kinds: &[Kind], node: u32) -> anyhow::Result<()> {
    let mut connection = Connection::open(node).await?;
    for name in [OUTER_EXCHANGE, INNER_EXCHANGE] {
        let kind = short("direct");
        connection.ask(exchange::Declare { exchange: short(name), kind, durable: true, ..Default::default() }).await?;
    }
    let source = short(OUTER_EXCHANGE);
    let destination = short(INNER_EXCHANGE);
    let routing_key = short(INNER_KEY);
    connection.ask(exchange::Bind { source, destination, routing_key, ..Default::default() }).await?;
    for kind in kinds {
        let (queue, routing_key) = (short(kind.name), short(kind.name));
        connection
            .ask(queue::Bind { exchange: short(INNER_EXCHANGE), queue, routing_key, ..Default::default() })
            .await?;
    }
    Ok(())
}

/// Begins all clients of the queues.
pub fn spawn(nodes: u32, history: &SharedHistory, rng: &mut SmallRng, tasks: &mut JoinSet<()>) {
    let mut fresh = || SmallRng::seed_from_u64(rng.random());
    let kinds = history.borrow().queues.kinds.clone();
    for number in 0..PUBLISHERS {
        tasks.spawn_local(publish::Publisher::new(number, nodes, &kinds, history.clone(), fresh()).run(workload_end()));
    }
    for kind in kinds {
        for _ in 0..kind.consumers {
            tasks.spawn_local(consume::run(kind, nodes, history.clone(), fresh()));
        }
    }
    tasks.spawn_local(drain(nodes, history.clone(), fresh()));
}

/// Waits until everything is published and done, and the queues say that they are empty.
async fn drain(nodes: u32, history: SharedHistory, mut rng: SmallRng) {
    let is_over = || {
        let queues = &history.borrow().queues;
        now() >= workload_end() && queues.publishers == 0 && queues.open().next().is_none()
    };
    while now() < GIVE_UP {
        publish::pause().await;
        if is_over() && are_empty(&history, rng.random_range(1..=nodes)).await.unwrap_or(false) {
            break;
        }
    }
    let is_drained = now() < GIVE_UP;
    let mut history = history.borrow_mut();
    history.queues.drained = is_drained.then(now);
    history.queues.is_over = true;
    history.tell(now(), if is_drained { "every queue is empty" } else { "the queues are given up" });
}

async fn are_empty(history: &SharedHistory, node: u32) -> anyhow::Result<bool> {
    let names: Vec<&str> = history.borrow().queues.kinds.iter().map(|kind| kind.name).collect();
    let mut connection = Connection::open(node).await?;
    for name in names {
        let declare = queue::Declare { queue: short(name), passive: true, ..Default::default() };
        let Method::Queue(queue::Method::DeclareOk(ok)) = connection.ask(declare).await? else { return Ok(false) };
        if ok.message_count > 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads the logs of the queues at the end of the run, as a Kafka client does.
pub async fn everything(nodes: u32, history: SharedHistory) {
    log::read(nodes, history).await;
}
