//! Probes of single rules of queues. Each has a queue of its own, and only records what it sees.

mod bounded;
mod expiring;
mod hung;
pub mod ordered;
pub mod pipelined;
mod single;
mod unconfirmed;

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use wire::amqp::method::{Method, basic, confirm, queue};
use wire::amqp::{Properties, TableBuilder, Value};

use super::queues::client::{BEAT, Connection, Event, Message, short};
use super::{PAUSE, SharedHistory, now};

/// What every probe has.
struct Probe {
    nodes: u32,
    history: SharedHistory,
    rng: SmallRng,
}

impl Probe {
    fn node(&mut self) -> u32 {
        self.rng.random_range(1..=self.nodes)
    }

    /// Declares a queue through any node, until that succeeds.
    async fn declare(&mut self, name: &str, arguments: &[(&str, Value)]) {
        let table = arguments.iter().fold(TableBuilder::default(), |table, (name, value)| table.put(name, value));
        let arguments = table.build().expect("a flat table");
        let declare = queue::Declare { queue: short(name), durable: true, arguments, ..Default::default() };
        loop {
            if let Ok(mut connection) = Connection::open(self.node()).await
                && connection.ask(declare.clone()).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Makes the queues, and begins the probes.
pub async fn spawn(nodes: u32, history: &SharedHistory, rng: &mut SmallRng, tasks: &mut JoinSet<()>) {
    let mut probe = || Probe { nodes, history: history.clone(), rng: SmallRng::seed_from_u64(rng.random()) };
    single::prepare(probe()).await;
    for node in 1..=nodes {
        tasks.spawn_local(single::publish(probe(), node));
        tasks.spawn_local(single::wait(probe(), node));
    }
    tasks.spawn_local(bounded::run(probe()));
    tasks.spawn_local(hung::run(probe()));
    tasks.spawn_local(unconfirmed::run(probe()));
    tasks.spawn_local(expiring::run(probe()));
    tasks.spawn_local(pipelined::run(probe()));
}

pub async fn confirming(node: u32) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(node).await?;
    connection.ask(confirm::Select { no_wait: false }).await?;
    Ok(connection)
}

/// The ready messages of a queue. Fails on a node that does not know the queue yet, and so would route nothing to it.
async fn count(connection: &mut Connection, queue: &str) -> anyhow::Result<usize> {
    let answer = connection.ask(queue::Declare { queue: short(queue), passive: true, ..Default::default() }).await?;
    let Method::Queue(queue::Method::DeclareOk(ok)) = answer else { anyhow::bail!("{answer:?}") };
    Ok(ok.message_count as usize)
}

/// Publishes a message, and fails unless it is confirmed.
pub async fn publish(connection: &mut Connection, queue: &str, body: &[u8]) -> anyhow::Result<()> {
    publish_with(connection, queue, &Properties::default(), body).await
}

async fn publish_with(
    connection: &mut Connection,
    queue: &str,
    properties: &Properties,
    body: &[u8],
) -> anyhow::Result<()> {
    connection.publish("", queue, properties, body).await?;
    let answer = connection.answered().await?;
    anyhow::ensure!(matches!(answer, Method::Basic(basic::Method::Ack(_))), "{answer:?}");
    Ok(())
}

pub async fn consume(connection: &mut Connection, queue: &str, prefetch_count: u16) -> anyhow::Result<()> {
    connection.ask(basic::Qos { prefetch_count, ..Default::default() }).await?;
    connection.ask(basic::Consume { queue: short(queue), ..Default::default() }).await.map(drop)
}

/// The next delivery, if one comes before `until`. Keeps the connection alive meanwhile.
pub async fn delivery(connection: &mut Connection, until: Duration) -> anyhow::Result<Option<Box<Message>>> {
    while now() < until {
        connection.beat().await?;
        if let Some(Event::Message(message)) = connection.event(BEAT.min(until.saturating_sub(now()))).await? {
            return Ok(Some(message));
        }
    }
    Ok(None)
}
