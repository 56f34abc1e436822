//! Declares a queue at about the time when it expires, publishes a message, and counts the queue's messages.

use rand::RngExt;
use tokio::time::sleep;
use wire::amqp::method::queue;
use wire::amqp::{TableBuilder, Value};

use super::{Probe, confirming, count, delivery, publish};
use crate::history::probes::{EXPIRES, Renewal};
use crate::plan::heal_time;
use crate::workload::queues::client::{Connection, NoQueue, short};
use crate::workload::{PAUSE, now};

const QUEUE: &str = "expiring";

pub(super) async fn run(mut probe: Probe) {
    while now() < heal_time() {
        let _any_failure = redeclare(&mut probe).await;
        sleep(5 * PAUSE).await;
    }

    // A new leader can postpone the expiry until the final checks, which expect metadata that does not change.
    if let Ok(mut connection) = Connection::open(probe.node()).await {
        let _expires_anyway = connection.ask(queue::Delete { queue: short(QUEUE), ..Default::default() }).await;
    }
}

async fn redeclare(probe: &mut Probe) -> anyhow::Result<()> {
    let arguments = TableBuilder::default().put("x-expires", &Value::I32(EXPIRES.as_millis() as i32)).build()?;
    let declare = queue::Declare { queue: short(QUEUE), durable: true, arguments, ..Default::default() };
    let mut connection = confirming(probe.node()).await?;
    while now() < heal_time() {
        let from = now();
        connection.ask(declare.clone()).await?;
        let latency = now() - from;
        publish(&mut connection, QUEUE, b"job").await?;

        let last_use = now();
        let counted = count(&mut connection, QUEUE).await;
        let is_gone = counted.as_ref().is_err_and(|error| error.is::<NoQueue>());
        let count = if is_gone { 0 } else { counted? };
        probe.history.borrow_mut().queues.probes.renewals.push(Renewal { from, at: now(), count });
        anyhow::ensure!(!is_gone, "the channel is closed");

        // The queue expires during the next declaration. Nothing is delivered: the wait only sends heartbeats.
        let head_start = latency * probe.rng.random_range(0..=100_u32) / 100;
        delivery(&mut connection, last_use + EXPIRES.saturating_sub(head_start)).await?;
    }
    Ok(())
}
