//! A consumer that answers every delivery too late, by a requeue.

use std::time::Duration;

use rand::RngExt;
use wire::amqp::Value;
use wire::amqp::method::basic;

use super::{Probe, confirming, consume, delivery, publish};
use crate::history::probes::Hang;
use crate::plan::workload_end;
use crate::workload::{PAUSE, now};

const QUEUE: &str = "watched";
const TIMEOUT_MS: i32 = 500;
const HANG_MS: std::ops::Range<u64> = 1_000..3_000;

pub(super) async fn run(mut probe: Probe) {
    probe.declare(QUEUE, &[("x-consumer-timeout", Value::I32(TIMEOUT_MS))]).await;
    while now() < workload_end() {
        let _any_failure = work(&mut probe).await;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn work(probe: &mut Probe) -> anyhow::Result<()> {
    let node = probe.node();
    let mut connection = confirming(node).await?;
    publish(&mut connection, QUEUE, b"job").await?;
    consume(&mut connection, QUEUE, 1).await?;

    while let Some(message) = delivery(&mut connection, workload_end()).await? {
        let from = now();
        let until = from + Duration::from_millis(probe.rng.random_range(HANG_MS));
        let fed = delivery(&mut connection, until).await?.map(|_| now());
        probe.history.borrow_mut().queues.probes.hangs.push(Hang { node, from, fed });
        probe.history.borrow_mut().count("consumer hung beyond its timeout");
        anyhow::ensure!(fed.is_none(), "the consumer holds two messages");

        connection.tell(basic::Reject { delivery_tag: message.deliver.delivery_tag, requeue: true }).await?;
    }
    Ok(())
}
