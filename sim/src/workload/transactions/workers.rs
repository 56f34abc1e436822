//! The readers of transactions over other protocols, until they are dropped: the consumer of an AMQP queue, and that of
//! a Redis group. Each acknowledges a record only after it has noted it.

use std::time::Duration;

use model::config::QUEUE_DECLARE;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;
use wire::amqp::method::{basic, queue};

use crate::history::transactions::Reader;
use crate::plan::{NODES, ORDERS, SHIPMENTS};
use crate::workload::probes::{consume, delivery};
use crate::workload::queues::client::{Connection, short};
use crate::workload::streams::client::{self, Client};
use crate::workload::{PAUSE, SharedHistory, admin, now};

const PREFETCH: u16 = 10;
const GROUP: &str = "packers";

/// Creates the queue's topic with the mark, so that the first worker may take the topic over. At a storage level that
/// lacks the mark, the queue is declared first.
pub async fn prepare_queue(configs: &[(&'static str, String)]) {
    let mut marked = configs.to_vec();
    marked.push((QUEUE_DECLARE, "true".to_owned()));
    if admin::create_if_valid(NODES, SHIPMENTS, &marked).await {
        return;
    }

    for node in (1..=NODES).cycle() {
        if declare(node).await.is_ok() {
            break;
        }
        sleep(PAUSE).await;
    }
    admin::configure_topic(NODES, SHIPMENTS, configs).await;
}

async fn declare(node: u32) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(node).await?;
    connection.ask(queue::Declare { queue: short(SHIPMENTS), durable: true, ..Default::default() }).await?;
    Ok(connection)
}

pub async fn of_queue(history: SharedHistory, mut rng: SmallRng) {
    loop {
        let _any_failure = Box::pin(subscribe(&history, rng.random_range(1..=NODES))).await;
        sleep(PAUSE).await;
    }
}

/// The first declaration takes the topic with its records, which may be open or aborted by then.
async fn subscribe(history: &SharedHistory, node: u32) -> anyhow::Result<()> {
    let mut connection = declare(node).await?;
    consume(&mut connection, SHIPMENTS, PREFETCH).await?;
    while let Some(message) = delivery(&mut connection, Duration::MAX).await? {
        history.borrow_mut().groups.transactions.see(now(), Reader::Queue, SHIPMENTS, None, &message.body);
        connection.tell(basic::Ack { delivery_tag: message.deliver.delivery_tag, multiple: false }).await?;
    }
    Ok(())
}

/// Claims the entries whose reply was lost.
pub async fn of_cursor(history: SharedHistory, rng: SmallRng) {
    let mut client = Client::new(history.clone(), rng);
    client.prepare(&format!("XGROUP CREATE {ORDERS} {GROUP} 0")).await;
    loop {
        client.pause(100..600).await;
        let name = &client.name;
        let command = match client.rng.random_bool(0.25) {
            true => format!("XAUTOCLAIM {ORDERS} {GROUP} {name} 0 0-0 COUNT 50"),
            false => format!("XREADGROUP GROUP {GROUP} {name} COUNT 20 BLOCK 500 STREAMS {ORDERS} >"),
        };
        let Ok(reply) = client.call(&command).await else { continue };

        let mut ids = Vec::new();
        for texts in reply.texts().windows(3) {
            let Some(id) = client::id(texts[0]).filter(|_| texts[1] == "value") else { continue };
            let offset = Some(id.seq as i64 - 1);
            history.borrow_mut().groups.transactions.see(now(), Reader::Cursor, ORDERS, offset, texts[2].as_bytes());
            ids.push(id.to_string());
        }
        if !ids.is_empty() {
            let _or_claimed_later = client.call(&format!("XACK {ORDERS} {GROUP} {}", ids.join(" "))).await;
        }
    }
}
