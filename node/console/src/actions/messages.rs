//! Produces and publishes test messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use maud::html;
use node_base::config::units::Unit;
use node_base::message::properties;
use node_cluster::access::Write;
use node_cluster::log::NewRecord;
use node_queues::publication::PublishRequest;
use serde_json::json;
use wire::amqp::Properties;

use super::Field::{self, Choice, Keys, Line, Lines};
use super::{Action, Step, keys};
use crate::failure::{Failure, Result};
use crate::names::topic_in_words;
use crate::request::Request;
use crate::settings;
use crate::text::{counted, queue_url, record_url};
use crate::widgets::{ROWS, queue_link, spaced};

/// AMQP's delivery mode of a persistent message.
const PERSISTENT: u8 = 2;
const TOMBSTONE: &str = "null (tombstone)";
const HEADERS: Field = Lines("headers", "Headers", "Enter one name=value pair per line.");
const BODY: Field = Lines("body", "Body", "");

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "produce",
        title: "Produce",
        section: "topics",
        fields: &[
            Line("partition", "Partition", "If empty, the key determines the partition (0 without a key)."),
            Line("key", "Key", "Leave empty for no key."),
            HEADERS,
            BODY,
            Choice("content", "Value", &["the body", TOMBSTONE]),
        ],
        run: |request| Box::pin(produce(request)),
    },
    Action {
        name: "publish",
        title: "Publish",
        section: "queues",
        fields: &[
            Line("exchange", "Exchange", "Leave empty for the default exchange, which routes by queue name."),
            Line("key", "Routing key", ""),
            HEADERS,
            BODY,
            Keys("properties", "Properties", |_| settings::properties()),
        ],
        run: |request| Box::pin(publish(request)),
    },
];

async fn produce(request: &Request) -> Result<Step> {
    let topic = request.topic()?;
    let is_tombstone = request.text("content") == TOMBSTONE;
    if is_tombstone && (request.given("key").is_none() || request.given("body").is_some()) {
        return Err(Failure::invalid("a tombstone needs a key and an empty body"));
    }

    let record = request.handles.log.admit_record(&NewRecord {
        topic: request.authorize(Write, topic.clone())?,
        writer: &request.caller,
        partition: request.number("partition")?,
        key: request.given("key").map(str::as_bytes),
        value: if is_tombstone { None } else { Some(request.text("body").as_bytes()) },
        headers: request.pairs("headers")?,
    })?;
    let partition = record.partition();
    let partitions = 1 + record.other_partitions().len();
    let name = topic_in_words(&request.handles.image(), &topic.name);
    if is_tombstone && !request.is_confirmed() {
        return Ok(Step::Warning(html! {
            p {
                @if partitions > 1 {
                    "Appends a tombstone to each of the " (partitions) " partitions of " (name) ", because any of "
                    "them can hold the key. Compaction deletes the earlier records with the key "
                } @else {
                    "Appends a tombstone to partition " (partition) " of " (name) ". If the topic is compacted, "
                    "compaction deletes the partition's earlier records with the key "
                }
                code { (spaced(&request.text("key"))) } "."
            }
        }));
    }
    if !request.is_confirmed() {
        return Ok(Step::Plan(html! {
            p {
                "Appends this record to partition " (partition) " of " (name)
                ". Consumers will receive the record."
            }
            pre { (request.text("body")) }
        }));
    }

    let offset = record.send().await?;
    let done = if partitions > 1 {
        format!("Produced a tombstone to each of the {partitions} partitions.")
    } else {
        format!("Produced at offset {offset}.")
    };
    Ok(Step::Done(done, record_url(&topic.name, partition, offset)))
}

async fn publish(request: &Request) -> Result<Step> {
    let body = Bytes::copy_from_slice(request.text("body").as_bytes());
    let properties = properties(request)?;
    let message = PublishRequest::new(
        &request.caller,
        request.vhost(),
        request.text("exchange"),
        request.text("key"),
        &properties,
        body,
    )?;
    let routing = request.handles.queues.admit(message)?.route().await?;

    let Some(first) = routing.queues().next().cloned() else {
        return Err(Failure::refused(
            "the message cannot be routed to any queue; check the routing key and the bindings",
        ));
    };
    let is_alike = routing.queues().all(|queue| queue.kind() == first.kind());
    let noun = if is_alike { first.kind().to_string() } else { "destination".to_owned() };
    let queues = counted(routing.queues().count() as u64, &noun);
    if !request.is_confirmed() {
        return Ok(Step::Plan(html! {
            p { "Publishes this message to " (queues) ":" }
            ul { @for queue in routing.queues().take(ROWS) { li { (queue_link(queue)) } } }
            pre { (request.text("body")) }
        }));
    }

    routing.send().await?;
    Ok(Step::Done(format!("Published to {queues}."), queue_url("queue", &first)))
}

/// The form's properties and headers. The message is persistent unless the form says otherwise.
fn properties(request: &Request) -> Result<Properties> {
    let mut given = json!({ "delivery_mode": PERSISTENT });
    for (name, text) in keys::changed(request, "properties", &settings::properties())? {
        given[&name] = match name.as_str() {
            "expiration" => Unit::Millis.read(&name, &text, drop).map_err(Failure::invalid)?.to_string().into(),
            _ => text.into(),
        };
    }

    let headers = BTreeMap::from_iter(request.pairs("headers")?);
    if !headers.is_empty() {
        given["headers"] = json!(headers);
    }
    properties::read(&given).map_err(Failure::invalid)
}
