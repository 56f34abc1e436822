//! Produces and publishes test messages.

use futures::future::join_all;
use maud::html;

use super::Field::{self, Line, Lines};
use super::{Action, Step};
use crate::console::text::{counted, queue_url, record_url};
use crate::console::visit::{Result, Visit};
use crate::console::widgets::{ROWS, queue_link};
use crate::tools::TestMessage;

const HEADERS: Field = Lines("headers", "Headers", "one name=value on each line");
const BODY: Field = Lines("body", "Body", "");

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "produce",
        title: "Produce",
        section: "topics",
        fields: &[Line("partition", "Partition", "empty for 0"), Line("key", "Key", "empty for none"), HEADERS, BODY],
        run: |visit| Box::pin(produce(visit)),
    },
    Action {
        name: "publish",
        title: "Publish",
        section: "queues",
        fields: &[
            Line("exchange", "Exchange", "empty for the default exchange, which routes by queue name"),
            Line("key", "Routing key", ""),
            HEADERS,
            BODY,
        ],
        run: |visit| Box::pin(publish(visit)),
    },
];

async fn produce(visit: &Visit) -> Result<Step> {
    let topic = visit.topic()?;
    let partition = visit.partitions(&topic)?.start;
    let batch = visit.tools.batch(&topic, &message(visit)?)?;
    if !visit.is_confirmed() {
        return Ok(Step::Plan(html! {
            p { "Appends this record to partition " (partition) " of " (topic.name) ". Its consumers will get it." }
            pre { (visit.text("body")) }
        }));
    }
    let offset = visit.tools.produce(topic.partitions[partition].group, batch).await?;
    Ok(Step::Done(format!("Produced at offset {offset}."), record_url(&topic.name, partition as i32, offset)))
}

async fn publish(visit: &Visit) -> Result<Step> {
    let copies = visit.tools.copies(visit.vhost(), visit.text("exchange"), &message(visit)?)?;
    let (first, _) = copies.first().ok_or("no queue would get this message; check the routing key and the bindings")?;
    let queues = counted(copies.len() as u64, "queue");
    if !visit.is_confirmed() {
        return Ok(Step::Plan(html! {
            p { "Puts this message into " (queues) ":" }
            ul { @for (queue, _) in copies.iter().take(ROWS) { li { (queue_link(queue)) } } }
            pre { (visit.text("body")) }
        }));
    }
    let sent: Vec<_> = copies.iter().map(|(queue, message)| visit.queues.publish(queue, message.clone())).collect();
    let outcomes = join_all(sent).await;
    let taken = outcomes.iter().flatten().count();
    for (outcome, (queue, _)) in outcomes.into_iter().zip(&copies) {
        outcome.map_err(|why| format!("{taken} of {queues} took the message; {}: {why}", queue.name))?;
    }
    Ok(Step::Done(format!("Published to {queues}."), queue_url("queue", first)))
}

fn message(visit: &Visit) -> Result<TestMessage<'_>> {
    Ok(TestMessage { key: visit.text("key"), headers: visit.pairs("headers")?, body: visit.text("body") })
}
