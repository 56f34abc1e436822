//! Publishes large and small messages to a queue with a limit in bytes, and counts its messages after each.

use rand::RngExt;
use wire::amqp::Value;

use super::{Probe, confirming, count, publish};
use crate::history::probes::{BYTES_MAX, Counted};
use crate::plan::workload_end;
use crate::workload::{PAUSE, now};

/// A message without a confirm may still arrive, so each one makes the probe go on with a new queue.
pub(super) async fn run(mut probe: Probe) {
    for number in (0..).take_while(|_| now() < workload_end()) {
        let name = format!("bounded-{number}");
        probe.declare(&name, &[("x-max-length-bytes", Value::I32(BYTES_MAX as i32))]).await;

        let mut bodies = Vec::new();
        let mut is_known = true;
        while is_known && now() < workload_end() {
            let _any_failure = fill(&mut probe, &name, &mut bodies, &mut is_known).await;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// `is_known` stays false if a publish fails.
async fn fill(probe: &mut Probe, name: &str, bodies: &mut Vec<usize>, is_known: &mut bool) -> anyhow::Result<()> {
    let mut connection = confirming(probe.node()).await?;
    while now() < workload_end() {
        let from = now();
        let bytes = if probe.rng.random_bool(0.2) { 900 } else { probe.rng.random_range(1..50) };
        *is_known = false;
        publish(&mut connection, name, &vec![b'.'; bytes]).await?;
        *is_known = true;
        bodies.push(bytes);

        let count = count(&mut connection, name).await?;
        let counted = Counted { from, at: now(), bodies: bodies.clone(), count };
        probe.history.borrow_mut().queues.probes.counts.push(counted);
        tokio::time::sleep(5 * PAUSE).await;
    }
    Ok(())
}
