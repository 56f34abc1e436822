//! Keeps publishing on one channel until the first confirm arrives, so that the gateway has several requests in flight
//! whenever a leader is slow, fails or takes over. Reads the queue last.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use wire::amqp::Properties;
use wire::amqp::method::{Method, basic};

use super::{Probe, confirming, consume, delivery};
use crate::plan::workload_end;
use crate::workload::now;
use crate::workload::queues::client::{Connection, Event};

const QUEUE: &str = "pipelined";
const BURST_MAX: u64 = 200;
const BURST_INTERVAL: Duration = Duration::from_millis(500);
/// The reader stops after this long without a message.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(mut probe: Probe) {
    probe.declare(QUEUE, &[]).await;
    for burst in (0..).take_while(|_| now() < workload_end()) {
        if publish(&mut probe, burst).await.is_ok() {
            probe.history.borrow_mut().queues.probes.confirmed_bursts.insert(burst);
        }
        tokio::time::sleep(BURST_INTERVAL).await;
    }

    // A second reader would get redeliveries, which say nothing about the order in the queue.
    let _interrupted = read(&mut probe).await;
}

/// Publishes one burst, and fails unless all its messages are confirmed.
async fn publish(probe: &mut Probe, burst: u64) -> anyhow::Result<()> {
    let mut connection = confirming(probe.node()).await?;
    let mut unconfirmed = BTreeSet::new();
    for tag in 1..=BURST_MAX {
        connection.publish("", QUEUE, &Properties::default(), format!("{burst}:{tag}").as_bytes()).await?;
        unconfirmed.insert(tag);
        let pause = Duration::from_millis(probe.rng.random_range(2..20));
        if let Some(Event::Method(method)) = connection.event(pause).await? {
            note_confirm(&mut unconfirmed, &method)?;
            break;
        }
    }

    while !unconfirmed.is_empty() {
        note_confirm(&mut unconfirmed, &connection.answered().await?)?;
    }
    Ok(())
}

pub fn note_confirm(unconfirmed: &mut BTreeSet<u64>, method: &Method) -> anyhow::Result<()> {
    let Method::Basic(basic::Method::Ack(ack)) = method else { anyhow::bail!("{method:?}") };
    unconfirmed.retain(|tag| if ack.multiple { *tag > ack.delivery_tag } else { *tag != ack.delivery_tag });
    Ok(())
}

async fn read(probe: &mut Probe) -> anyhow::Result<()> {
    let mut connection = Connection::open(probe.node()).await?;
    consume(&mut connection, QUEUE, 500).await?;
    while let Some(message) = delivery(&mut connection, now() + READ_TIMEOUT).await? {
        let (burst, tag) = std::str::from_utf8(&message.body)?.split_once(':').unwrap_or_default();
        probe.history.borrow_mut().queues.probes.bursts_read.entry(burst.parse()?).or_default().push(tag.parse()?);
        connection.tell(basic::Ack { delivery_tag: message.deliver.delivery_tag, multiple: false }).await?;
    }
    Ok(())
}
