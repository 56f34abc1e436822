//! The workers of a queue that is ordered by key, which run beside the workload of streams until they are dropped.
//! A worker publishes a few messages, consumes for a while, requeues some, and leaves with what it holds.

use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use model::stream::Id;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use wire::amqp::method::basic;
use wire::amqp::{Properties, TableBuilder, Value};

use super::{Probe, confirming, consume, delivery, publish_with};
use crate::history::streams::{Acknowledgement, Delivery, KEYED};
use crate::plan::{NODES, heal_time};
use crate::workload::{PAUSE, SharedHistory, now};

const QUEUE: &str = "ordered";
/// So few that the next message of a key is usually waiting.
const KEYS: u32 = 2;
const MESSAGES: u32 = 4;

pub async fn run(history: SharedHistory, mut rng: SmallRng) {
    let mut probe = || Probe { nodes: NODES, history: history.clone(), rng: SmallRng::seed_from_u64(rng.random()) };
    probe().declare(QUEUE, &[("x-ordered-by", Value::text("header:lane"))]).await;
    join_all((1..=NODES).map(|_| work(probe()))).await;
}

async fn work(mut probe: Probe) {
    loop {
        let _any_failure = live(&mut probe).await;
        sleep(PAUSE).await;
    }
}

async fn live(probe: &mut Probe) -> anyhow::Result<()> {
    let mut connection = confirming(probe.node()).await?;
    // A confirm proves that the gateway follows a leader which knows all that was committed before the publish.
    let mut asked = Duration::ZERO;
    for _ in (0..MESSAGES).take_while(|_| now() < heal_time()) {
        asked = now();
        let key = probe.rng.random_range(0..KEYS);
        let number = probe.history.borrow_mut().streams.queue.send(key, asked);
        let headers = Some(TableBuilder::default().put("lane", &Value::text(&key.to_string())).build()?);
        let properties = Properties { headers, ..Properties::default() };
        publish_with(&mut connection, QUEUE, &properties, number.to_string().as_bytes()).await?;
        probe.history.borrow_mut().streams.queue.entries[number].confirmed = Some(now());
    }

    consume(&mut connection, QUEUE, 2).await?;
    let until = now() + Duration::from_millis(probe.rng.random_range(1_000..3_000));
    while let Some(message) = delivery(&mut connection, until).await? {
        let number = std::str::from_utf8(&message.body)?.parse().context("a body is a number")?;
        let got = Delivery { group: KEYED, consumer: String::new(), number, id: Id::ZERO, asked, at: now() };
        probe.history.borrow_mut().streams.queue.deliveries.push(got);
        if now() < heal_time() {
            sleep(Duration::from_millis(probe.rng.random_range(50..300))).await;
        }

        let delivery_tag = message.deliver.delivery_tag;
        if probe.rng.random_bool(0.1) {
            connection.tell(basic::Reject { delivery_tag, requeue: true }).await?;
        } else {
            let done = Acknowledgement { group: KEYED, number, sent: now(), confirmed: None };
            probe.history.borrow_mut().streams.queue.acknowledgements.push(done);
            connection.tell(basic::Ack { delivery_tag, multiple: false }).await?;
        }
    }
    Ok(())
}
