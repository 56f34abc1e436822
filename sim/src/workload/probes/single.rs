//! A queue with a single active consumer, with a publisher and a consumer on every node. A consumer leaves after some
//! seconds, and subscribes anew.

use std::time::Duration;

use rand::RngExt;
use wire::amqp::Value;
use wire::amqp::method::basic;

use super::{Probe, confirming, consume, delivery};
use crate::history::probes::{Attempt, Waiter};
use crate::plan::workload_end;
use crate::workload::queues::client::{BEAT, Connection};
use crate::workload::{PAUSE, now};

const QUEUE: &str = "single";
const LIFE_MS: std::ops::Range<u64> = 4_000..12_000;

pub(super) async fn prepare(mut probe: Probe) {
    probe.declare(QUEUE, &[("x-single-active-consumer", Value::Bool(true))]).await;
}

pub(super) async fn publish(probe: Probe, node: u32) {
    let mut connection = None;
    while now() < workload_end() {
        let from = now();
        let attempt = async {
            let mut open = match connection.take() {
                Some(open) => open,
                None => confirming(node).await?,
            };
            super::publish(&mut open, QUEUE, b"job").await?;
            anyhow::Ok(open)
        };
        connection = attempt.await.ok();

        let attempt = Attempt { node, from, until: now(), is_confirmed: connection.is_some() };
        probe.history.borrow_mut().queues.probes.attempts.push(attempt);
        tokio::time::sleep(BEAT).await;
    }
}

pub(super) async fn wait(mut probe: Probe, node: u32) {
    while now() < workload_end() {
        let _any_failure = live(&mut probe, node).await;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn live(probe: &mut Probe, node: u32) -> anyhow::Result<()> {
    let mut connection = Connection::open(node).await?;
    let asked = now();
    consume(&mut connection, QUEUE, 5).await?;

    let number = probe.history.borrow().queues.probes.waiters.len();
    let waiter = Waiter { node, asked, admitted: now(), heard: now(), deliveries: Vec::new() };
    probe.history.borrow_mut().queues.probes.waiters.push(waiter);

    let until = workload_end().min(now() + Duration::from_millis(probe.rng.random_range(LIFE_MS)));
    while now() < until {
        if let Some(message) = delivery(&mut connection, now() + BEAT).await? {
            probe.history.borrow_mut().queues.probes.waiters[number].deliveries.push(now());
            connection.tell(basic::Ack { delivery_tag: message.deliver.delivery_tag, multiple: false }).await?;
        }
        probe.history.borrow_mut().queues.probes.waiters[number].heard = connection.heard;
    }
    connection.close().await
}
