//! Produces and publishes test messages.

use futures::future::join_all;
use maud::html;

use super::Field::{self, Line, Lines};
use super::{Action, Step};
use crate::console::request::{Request, Result};
use crate::console::text::{counted, queue_url, record_url};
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
        run: |request| Box::pin(produce(request)),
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
        run: |request| Box::pin(publish(request)),
    },
];

async fn produce(request: &Request) -> Result<Step> {
    let topic = request.topic()?;
    let partition = request.partitions(&topic)?.start;
    let batch = request.tools.batch(&topic, &message(request)?)?;
    if !request.is_confirmed() {
        return Ok(Step::Plan(html! {
            p { "Appends this record to partition " (partition) " of " (topic.name) ". Its consumers will get it." }
            pre { (request.text("body")) }
        }));
    }
    let offset = request.tools.produce(topic.partitions[partition].group, batch).await?;
    Ok(Step::Done(format!("Produced at offset {offset}."), record_url(&topic.name, partition as i32, offset)))
}

async fn publish(request: &Request) -> Result<Step> {
    let copies = request.tools.copies(request.vhost(), request.text("exchange"), &message(request)?)?;
    let (first, _) = copies.first().ok_or("no queue would get this message; check the routing key and the bindings")?;
    let queues = counted(copies.len() as u64, "queue");
    if !request.is_confirmed() {
        return Ok(Step::Plan(html! {
            p { "Puts this message into " (queues) ":" }
            ul { @for (queue, _) in copies.iter().take(ROWS) { li { (queue_link(queue)) } } }
            pre { (request.text("body")) }
        }));
    }
    let sent: Vec<_> = copies.iter().map(|(queue, message)| request.queues.publish(queue, message.clone())).collect();
    let outcomes = join_all(sent).await;
    let taken = outcomes.iter().flatten().count();
    for (outcome, (queue, _)) in outcomes.into_iter().zip(&copies) {
        outcome.map_err(|why| format!("{taken} of {queues} took the message; {}: {why}", queue.name))?;
    }
    Ok(Step::Done(format!("Published to {queues}."), queue_url("queue", first)))
}

fn message(request: &Request) -> Result<TestMessage<'_>> {
    Ok(TestMessage { key: request.text("key"), headers: request.pairs("headers")?, body: request.text("body") })
}
