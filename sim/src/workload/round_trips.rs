//! The operations whose round trips `world::round_trips` counts. Each is timed after a warm-up, so the time includes no
//! connection setup and no search for a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::anyhow;
use futures::future::{FutureExt, LocalBoxFuture, try_join};
use model::transaction::Outcome;
use tokio::time::sleep;
use wire::amqp::Properties;
use wire::amqp::method::queue;

use super::probes::pipelined::note_confirm;
use super::probes::{confirming, delivery, publish};
use super::queues::client::{Connection, short};
use super::transactions::session::{Protocol, Rejection, Session};
use super::{SharedHistory, admin, now};
use crate::history::transactions::Record;
use crate::plan::{NODES, ORDERS, SHIPMENTS};

/// Belongs to another shard than the group `COPIERS`.
pub const TRANSACTIONAL_ID: &str = "till";
const BODY: &[u8] = b"job";
/// Long enough for a Raft group to fall asleep with the default settings.
const QUIET: Duration = Duration::from_secs(4);
/// Three publish requests between nodes.
const BURST_MESSAGES: u64 = 1_500;
const WARM_UP_TRANSACTIONS: u32 = 2;
const TIMED_TRANSACTIONS: u32 = 3;

/// The number is the node that an AMQP client connects to.
#[derive(Clone, Copy)]
pub enum Operation {
    PublishBesideAnother(u32),
    PublishAfterQuiet(u32),
    PublishBurst(u32),
    DeclareExisting(u32),
    Transactions(Protocol, Offsets),
}

/// When a transaction commits an offset.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Offsets {
    Never,
    BeforeRecords,
    AfterRecords,
}

impl Operation {
    pub fn time(self, history: SharedHistory) -> LocalBoxFuture<'static, anyhow::Result<Duration>> {
        match self {
            Self::PublishBesideAnother(node) => publish_beside_another(node).boxed_local(),
            Self::PublishAfterQuiet(node) => publish_after_quiet(node).boxed_local(),
            Self::PublishBurst(node) => publish_burst(node).boxed_local(),
            Self::DeclareExisting(node) => declare_existing(node).boxed_local(),
            Self::Transactions(protocol, offsets) => transactions(protocol, offsets, history)
                .map(|timed| timed.map_err(|_| anyhow!("a transaction is refused")))
                .boxed_local(),
        }
    }
}

/// Creates the topic, the coordinator shards and the queue.
pub async fn prepare(history: SharedHistory) -> anyhow::Result<()> {
    admin::create(NODES, ORDERS, 1, &[]).await;
    Session::new(TRANSACTIONAL_ID.to_owned(), Protocol::V1, history).init().await;
    declare(&mut Connection::open(1).await?).await
}

async fn declare(connection: &mut Connection) -> anyhow::Result<()> {
    connection.ask(queue::Declare { queue: short(SHIPMENTS), durable: true, ..Default::default() }).await.map(drop)
}

/// A connection whose first message is confirmed.
async fn publisher(node: u32) -> anyhow::Result<Connection> {
    let mut connection = confirming(node).await?;
    publish(&mut connection, SHIPMENTS, BODY).await?;
    Ok(connection)
}

async fn publish_after(connection: &mut Connection, delay: Duration) -> anyhow::Result<Duration> {
    sleep(delay).await;
    let began = now();
    publish(connection, SHIPMENTS, BODY).await?;
    Ok(now() - began)
}

/// The longest time, for several delays between the two publishers.
async fn publish_beside_another(node: u32) -> anyhow::Result<Duration> {
    let mut first = publisher(node).await?;
    let mut second = publisher(node).await?;
    let mut longest = Duration::ZERO;
    for delay in [5, 30, 90].map(Duration::from_millis) {
        let (one, other) =
            try_join(publish_after(&mut first, Duration::ZERO), publish_after(&mut second, delay)).await?;
        longest = longest.max(one).max(other);
    }
    Ok(longest)
}

async fn publish_after_quiet(node: u32) -> anyhow::Result<Duration> {
    let mut connection = publisher(node).await?;
    // The connection has no consumer, so it only exchanges heartbeats.
    delivery(&mut connection, now() + QUIET).await?;
    publish_after(&mut connection, Duration::ZERO).await
}

async fn publish_burst(node: u32) -> anyhow::Result<Duration> {
    let mut connection = publisher(node).await?;
    let began = now();
    for _ in 0..BURST_MESSAGES {
        connection.publish("", SHIPMENTS, &Properties::default(), BODY).await?;
    }

    let mut unconfirmed: BTreeSet<u64> = (2..=BURST_MESSAGES + 1).collect();
    while !unconfirmed.is_empty() {
        note_confirm(&mut unconfirmed, &connection.answered().await?)?;
    }
    Ok(now() - began)
}

async fn declare_existing(node: u32) -> anyhow::Result<Duration> {
    let mut connection = publisher(node).await?;
    let began = now();
    declare(&mut connection).await?;
    Ok(now() - began)
}

/// The mean time of transactions in a row. The producer waits for the response to each request.
async fn transactions(protocol: Protocol, offsets: Offsets, history: SharedHistory) -> Result<Duration, Rejection> {
    let mut session = Session::new(TRANSACTIONAL_ID.to_owned(), protocol, history.clone());
    session.init().await;

    let mut began = now();
    for round in 0..WARM_UP_TRANSACTIONS + TIMED_TRANSACTIONS {
        if round == WARM_UP_TRANSACTIONS {
            began = now();
        }
        let batches = history.borrow_mut().groups.transactions.begin(TRANSACTIONAL_ID, vec![Record::new(ORDERS, None)]);
        if offsets == Offsets::BeforeRecords {
            session.send_offset(round.into()).await?;
        }
        session.write(&batches[0]).await?;
        if offsets == Offsets::AfterRecords {
            session.send_offset(round.into()).await?;
        }
        session.end(Outcome::Commit).await?;
    }
    Ok((now() - began) / TIMED_TRANSACTIONS)
}
