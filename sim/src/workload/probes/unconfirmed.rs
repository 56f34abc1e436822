//! Publishes without confirms, and closes the channel in order, which waits out a disk alarm. Reads the queue last.

use std::ops::Range;
use std::time::Duration;

use wire::amqp::Properties;
use wire::amqp::method::{Method, basic, channel};

use super::{Probe, consume, count, delivery};
use crate::plan::workload_end;
use crate::workload::queues::client::Connection;
use crate::workload::{PAUSE, now};

const QUEUE: &str = "unsure";
const BURST: usize = 3;
/// A close that takes this long has waited for more than a commit.
const HELD_UP: Duration = Duration::from_secs(1);
/// How long the last reader waits for messages that are missing.
const READING: Duration = Duration::from_secs(5);

pub(super) async fn run(mut probe: Probe) {
    probe.declare(QUEUE, &[]).await;
    for first in (0..).step_by(BURST).take_while(|_| now() < workload_end()) {
        let numbers = first..first + BURST;
        let from = now();
        if publish(probe.node(), numbers.clone()).await.is_ok() {
            let mut history = probe.history.borrow_mut();
            history.queues.probes.closed_over.extend(numbers);
            if now() - from >= HELD_UP {
                history.count("publisher without confirms was held up");
            }
        }
        tokio::time::sleep(10 * PAUSE).await;
    }

    while read(&mut probe).await.is_err() {
        tokio::time::sleep(PAUSE).await;
    }
}

async fn publish(node: u32, numbers: Range<usize>) -> anyhow::Result<()> {
    let mut connection = Connection::open(node).await?;
    count(&mut connection, QUEUE).await?;
    for number in numbers {
        connection.publish("", QUEUE, &Properties::default(), number.to_string().as_bytes()).await?;
    }

    connection.tell(channel::Close::default()).await?;
    let answer = connection.answered_by(workload_end()).await?;
    anyhow::ensure!(answer == Method::from(channel::CloseOk {}), "{answer:?}");
    Ok(())
}

async fn read(probe: &mut Probe) -> anyhow::Result<()> {
    let mut connection = Connection::open(probe.node()).await?;
    consume(&mut connection, QUEUE, 50).await?;

    let until = now() + READING;
    let is_complete = || {
        let probes = &probe.history.borrow().queues.probes;
        probes.closed_over.is_subset(&probes.arrived)
    };
    while !is_complete()
        && let Some(message) = delivery(&mut connection, until).await?
    {
        probe.history.borrow_mut().queues.probes.arrived.insert(std::str::from_utf8(&message.body)?.parse()?);
        connection.tell(basic::Ack { delivery_tag: message.deliver.delivery_tag, multiple: false }).await?;
    }
    Ok(())
}
