//! Creates and deletes topics, queues, exchanges and bindings, and changes the configs of topics.

use std::collections::BTreeMap;

use maud::html;
use model::controller::{ConfigOp, ConfigResource, NewTopic, OpKind};
use model::exchange::Binding;

use super::Field::{self, Choice, Line, Lines};
use super::{Action, Step, paragraph};
use crate::cluster::random_topic_id;
use crate::console::pictures::bindings;
use crate::console::request::{Failure, Request, Result};
use crate::console::text::{counted, queue_url, url};
use crate::console::widgets::{queue_link, table};
use crate::queues::{BindingReport, DestinationKind, ExchangeDeclaration, QueueDeclaration, Scalar, Values};

const NAME: Field = Line("name", "Name", "");
const VHOST: Field = Line("vhost", "Virtual host", "empty for /");
const ARGUMENTS: Field = Lines("arguments", "Arguments", "one name=value on each line");
const BINDING: &[Field] = &[
    Choice("kind", "Kind", &["queue", "exchange"]),
    Line("destination", "Destination", ""),
    Line("key", "Binding key", ""),
    ARGUMENTS,
];

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "create-topic",
        title: "Create topic",
        section: "topics",
        fields: &[
            NAME,
            Line("partitions", "Partitions", "empty for the default"),
            Line("replicas", "Replicas", "empty for the default"),
            Lines("configs", "Configs", "one on each line, such as cleanup.policy=compact"),
        ],
        run: |request| Box::pin(create_topic(request)),
    },
    Action {
        name: "configure-topic",
        title: "Configure topic",
        section: "topics",
        fields: &[Lines("configs", "Configs", "one name=value on each line; an empty value restores the default")],
        run: |request| Box::pin(configure_topic(request)),
    },
    Action {
        name: "delete-topic",
        title: "Delete topic",
        section: "topics",
        fields: &[],
        run: |request| Box::pin(delete_topic(request)),
    },
    Action {
        name: "create-queue",
        title: "Create queue",
        section: "queues",
        fields: &[NAME, VHOST, ARGUMENTS],
        run: |request| Box::pin(create_queue(request)),
    },
    Action {
        name: "delete-queue",
        title: "Delete queue",
        section: "queues",
        fields: &[],
        run: |request| Box::pin(delete_queue(request)),
    },
    Action {
        name: "create-exchange",
        title: "Create exchange",
        section: "exchanges",
        fields: &[NAME, VHOST, Choice("type", "Type", &["direct", "topic", "fanout", "headers"]), ARGUMENTS],
        run: |request| Box::pin(create_exchange(request)),
    },
    Action {
        name: "delete-exchange",
        title: "Delete exchange",
        section: "exchanges",
        fields: &[],
        run: |request| Box::pin(delete_exchange(request)),
    },
    Action {
        name: "bind",
        title: "Bind",
        section: "exchanges",
        fields: BINDING,
        run: |request| Box::pin(bind(request)),
    },
    Action {
        name: "unbind",
        title: "Unbind",
        section: "exchanges",
        fields: BINDING,
        run: |request| Box::pin(unbind(request)),
    },
];

async fn create_topic(request: &Request) -> Result<Step> {
    let mut topic = NewTopic::named(request.required("name")?, random_topic_id());
    topic.partitions = request.number("partitions")?.unwrap_or(topic.partitions);
    topic.replication = request.number("replicas")?.unwrap_or(topic.replication);
    topic
        .configs
        .extend(request.pairs("configs")?.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    let topic = request.cluster.create_topic(topic, !request.is_confirmed()).await?;
    let partitions = counted(topic.partitions as u64, "partition");
    let what = format!("topic {} with {partitions} of {}", topic.name, counted(topic.replication as u64, "replica"));
    Ok(match request.is_confirmed() {
        true => Step::Done(format!("Created {what}."), url("topic", &[("topic", &topic.name)])),
        false => creation(&what, request.text("configs")),
    })
}

async fn configure_topic(request: &Request) -> Result<Step> {
    let topic = request.topic()?;
    let mut ops = Vec::new();
    // Of two lines with one name, the later counts.
    for (key, value) in BTreeMap::from_iter(request.pairs("configs")?) {
        ops.push(match value {
            "" => ConfigOp { key: key.to_owned(), kind: OpKind::Delete, value: None },
            _ => ConfigOp { key: key.to_owned(), kind: OpKind::Set, value: Some(value.to_owned()) },
        });
    }
    let resource = ConfigResource::Topic(topic.name.clone());
    let changes = request.cluster.change_configs(resource, ops, !request.is_confirmed()).await?;
    if request.is_confirmed() {
        let words = format!("Changed {}.", counted(changes.len() as u64, "config"));
        return Ok(Step::Done(words, url("topic", &[("topic", &topic.name)])));
    }
    let rows = html! {
        @for change in &changes {
            tr {
                td { (change.key) }
                @for value in [&change.before, &change.after] { td { (value.as_deref().unwrap_or("the default")) } }
            }
        }
    };
    Ok(Step::Warning(html! {
        (table(&["Config", "Now", "Afterwards"], "Nothing changes.", rows))
        p { "Less retention or another cleanup policy can delete records, for good." }
    }))
}

async fn delete_topic(request: &Request) -> Result<Step> {
    let topic = request.topic()?;
    if !request.is_confirmed() {
        return Ok(Step::Warning(html! {
            p { "Deletes " (counted(topic.partitions.len() as u64, "partition")) " with all records, for good." }
            @if let Some(queue) = request.image().queue_of_topic(topic.id) {
                p { "The queue " (queue_link(queue)) " lives in this topic, and goes with it." }
            }
        }));
    }
    request.cluster.delete_topic(topic.id).await?;
    Ok(Step::Done(format!("Deleted topic {}.", topic.name), url("topics", &[])))
}

async fn create_queue(request: &Request) -> Result<Step> {
    let wanted = QueueDeclaration {
        vhost: request.vhost().to_owned(),
        name: request.required("name")?.to_owned(),
        durable: true,
        auto_delete: false,
        arguments: arguments(request)?,
    };
    wanted.spec()?;
    let what = format!("the durable queue {} in virtual host “{}”", wanted.name, wanted.vhost);
    if !request.is_confirmed() {
        return Ok(creation(&what, request.text("arguments")));
    }
    let queue = request.queues.declare_queue_of(wanted).await?;
    Ok(Step::Done(format!("Created {what}."), queue_url("queue", &queue)))
}

async fn delete_queue(request: &Request) -> Result<Step> {
    let queue = request.queue()?;
    if !request.is_confirmed() {
        let counts = request.queues.queue_standing(&queue).await.map(|standing| standing.counts);
        return Ok(Step::Warning(html! {
            p { "Deletes the queue with its messages and bindings, for good." }
            @if let Some(counts) = counts {
                @let messages = counts.ready + counts.unacked + counts.delayed;
                p { "It has " (counted(messages, "message")) " and " (counted(counts.consumers, "consumer")) "." }
            }
        }));
    }
    request.queues.delete_this_queue(&queue).await?;
    Ok(Step::Done(format!("Deleted queue {}.", queue.name), url("queues", &[])))
}

async fn create_exchange(request: &Request) -> Result<Step> {
    let name = request.required("name")?;
    let wanted = ExchangeDeclaration {
        vhost: request.vhost().to_owned(),
        name: name.to_owned(),
        kind: request.text("type").to_owned(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: arguments(request)?,
    };
    let spec = wanted.spec()?;
    let what = format!("the {} exchange {name} in virtual host “{}”", wanted.kind, wanted.vhost);
    if !request.is_confirmed() {
        return Ok(creation(&what, request.text("arguments")));
    }
    request.queues.declare_exchange(request.vhost(), name, spec).await?;
    Ok(Step::Done(format!("Created {what}."), exchange_url(request, name)))
}

async fn delete_exchange(request: &Request) -> Result<Step> {
    let name = request.text("exchange");
    let exchange = request.queues.exchange(request.vhost(), name).ok_or_else(|| Failure::missing("exchange", name))?;
    if !request.is_confirmed() {
        let bindings = counted(exchange.bindings.len() as u64, "binding");
        return Ok(Step::Warning(paragraph(format!("Deletes the exchange with {bindings}. Queues stay."))));
    }
    request.queues.delete_exchange(request.vhost(), name, false).await?;
    Ok(Step::Done(format!("Deleted exchange {name}."), url("exchanges", &[])))
}

async fn bind(request: &Request) -> Result<Step> {
    let binding = binding(request)?;
    if !request.is_confirmed() {
        return Ok(Step::Plan(html! { p { "Adds this binding:" } (bindings(request.vhost(), &[&binding])) }));
    }
    request.queues.bind(request.vhost(), binding).await?;
    Ok(Step::Done("Added the binding.".to_owned(), exchange_url(request, request.text("exchange"))))
}

async fn unbind(request: &Request) -> Result<Step> {
    let binding = binding(request)?;
    if !request.queues.exchange(request.vhost(), &binding.source).is_some_and(|source| source.bindings.has(&binding)) {
        return Err("there is no binding with this destination, key and arguments".into());
    }
    if !request.is_confirmed() {
        return Ok(Step::Warning(html! { p { "Removes this binding:" } (bindings(request.vhost(), &[&binding])) }));
    }
    request.queues.unbind(request.vhost(), binding).await?;
    Ok(Step::Done("Removed the binding.".to_owned(), exchange_url(request, request.text("exchange"))))
}

fn binding(request: &Request) -> Result<Binding> {
    let to_exchange = request.text("kind") == "exchange";
    Ok(Binding::from(BindingReport {
        vhost: request.vhost().to_owned(),
        source: request.required("exchange")?.to_owned(),
        destination: request.required("destination")?.to_owned(),
        destination_type: if to_exchange { DestinationKind::Exchange } else { DestinationKind::Queue },
        key: request.text("key").to_owned(),
        arguments: arguments(request)?,
    }))
}

/// A value is JSON, or else text.
fn arguments(request: &Request) -> Result<Values> {
    let mut values = Values::new();
    for (name, text) in request.pairs("arguments")? {
        let value = serde_json::from_slice(text.as_bytes()).unwrap_or_else(|_| Scalar::Text(text.to_owned()));
        values.insert(name.to_owned(), value);
    }
    Ok(values)
}

fn creation(what: &str, settings: &str) -> Step {
    Step::Plan(html! { p { "Creates " (what) "." } @if !settings.is_empty() { pre { (settings) } } })
}

fn exchange_url(request: &Request, name: &str) -> String {
    url("exchange", &[("vhost", request.vhost()), ("exchange", name)])
}
