//! Creates and deletes topics, queues, exchanges and bindings, and changes the configs of topics.

use std::collections::BTreeMap;

use maud::html;
use model::controller::{ConfigResource, NewTopic};
use model::exchange::Binding;

use super::Field::{self, Choice, Line, Lines};
use super::{Action, Step, paragraph};
use crate::cluster::{RAISE_REPLICAS, random_topic_id};
use crate::config::units::{SeekTo, Whence, kafka_setting};
use crate::console::failure::{Failure, Result};
use crate::console::pictures::bindings;
use crate::console::request::Request;
use crate::console::text::{counted, queue_url, url};
use crate::console::widgets::{queue_link, table};
use crate::queues::{ArgumentsOf, BindingReport, DestinationKind, ExchangeDeclaration, QueueDeclaration, Values};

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
            Lines("configs", "Configs", "one on each line, such as retention.ms=7d"),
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
    let mut notes = Vec::new();
    for (key, text) in request.pairs("configs")? {
        let value = kafka_setting(key, text, |note| notes.push(note)).map_err(Failure::invalid)?;
        topic.configs.insert(key.to_owned(), value);
    }

    let topic = request.cluster.create_topic(topic, !request.is_confirmed()).await?;
    if topic.replication == 2 {
        notes.push(format!("A topic with two replicas stops while either is away. {RAISE_REPLICAS}"));
    }
    let partitions = counted(topic.partitions as u64, "partition");
    let what = format!("topic {} with {partitions} of {}", topic.name, counted(topic.replication as u64, "replica"));
    if !request.is_confirmed() {
        return Ok(creation(&what, request.text("configs"), &notes));
    }
    Ok(Step::Done(format!("Created {what}."), url("topic", &[("topic", &topic.name)])))
}

async fn configure_topic(request: &Request) -> Result<Step> {
    let topic = request.topic()?;
    let mut set = BTreeMap::new();
    let mut unset = Vec::new();
    // Of two lines with one name, the later counts.
    for (key, text) in BTreeMap::from_iter(request.pairs("configs")?) {
        if text.is_empty() {
            unset.push(key.to_owned());
        } else {
            set.insert(key.to_owned(), kafka_setting(key, text, drop).map_err(Failure::invalid)?);
        }
    }

    let resource = ConfigResource::Topic(topic.name.clone());
    let changes = request.cluster.change_configs(resource, set, unset, !request.is_confirmed()).await?;
    if request.is_confirmed() {
        let message = format!("Changed {}.", counted(changes.len() as u64, "config"));
        return Ok(Step::Done(message, url("topic", &[("topic", &topic.name)])));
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
        let logs = topic.partitions.iter().map(|placed| placed.group).collect();
        let states = request.log.states(logs, Whence::At(SeekTo::End)).await;
        let offsets = states.values().map(|state| state.end.abs_diff(state.start)).sum();
        return Ok(Step::Warning(html! {
            p { "Deletes " (counted(topic.partitions.len() as u64, "partition")) " with all records, for good." }
            @if states.len() == topic.partitions.len() { p { "It has up to " (counted(offsets, "record")) "." } }
            @else { p { "A leader does not answer, so the number of records is unknown." } }
            @if let Some(queue) = request.image().queue_of_topic(topic.id) {
                p { "The queue " (queue_link(queue)) " lives in this topic, and goes with it." }
            }
        }));
    }
    request.cluster.delete_topic(topic.id).await?;
    Ok(Step::Done(format!("Deleted topic {}.", topic.name), url("topics", &[])))
}

async fn create_queue(request: &Request) -> Result<Step> {
    let mut notes = Vec::new();
    let wanted = QueueDeclaration {
        vhost: request.vhost().to_owned(),
        name: request.required("name")?.to_owned(),
        durable: true,
        auto_delete: false,
        arguments: arguments(request, ArgumentsOf::Queue, |note| notes.push(note))?,
    };
    wanted.spec()?;

    let what = format!("the durable queue {} in virtual host “{}”", wanted.name, wanted.vhost);
    if !request.is_confirmed() {
        return Ok(creation(&what, request.text("arguments"), &notes));
    }
    let queue = request.queues.declare_queue_of(wanted).await?;
    Ok(Step::Done(format!("Created {what}."), queue_url("queue", &queue)))
}

async fn delete_queue(request: &Request) -> Result<Step> {
    let queue = request.queue()?;
    if !request.is_confirmed() {
        let counts = request.queues.queue_stats(&queue).await.map(|stats| stats.counts);
        return Ok(Step::Warning(html! {
            p { "Deletes the queue with its messages and bindings, for good." }
            @if let Some(counts) = counts {
                @let messages = counts.ready + counts.unacked + counts.delayed;
                p { "It has " (counted(messages, "message")) " and " (counted(counts.consumers, "consumer")) "." }
            } @else { p { "The leader does not answer, so the number of messages is unknown." } }
        }));
    }
    request.queues.delete_this_queue(&queue).await?;
    Ok(Step::Done(format!("Deleted queue {}.", queue.name), url("queues", &[])))
}

async fn create_exchange(request: &Request) -> Result<Step> {
    let name = request.required("name")?;
    let mut notes = Vec::new();
    let wanted = ExchangeDeclaration {
        vhost: request.vhost().to_owned(),
        name: name.to_owned(),
        kind: request.text("type").to_owned(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: arguments(request, ArgumentsOf::Exchange, |note| notes.push(note))?,
    };
    let spec = wanted.spec()?;
    let what = format!("the {} exchange {name} in virtual host “{}”", wanted.kind, wanted.vhost);
    if !request.is_confirmed() {
        return Ok(creation(&what, request.text("arguments"), &notes));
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
    let typed = binding(request)?;
    let source = request.queues.exchange(request.vhost(), &typed.source);
    let source = source.ok_or_else(|| Failure::missing("exchange", &typed.source))?;

    // A form has no types, so the number 5 also finds a binding with the text "5".
    let alike = source.bindings.bindings().find(|binding| looks_alike(binding, &typed));
    let found = if source.bindings.has(&typed) { Some(&typed) } else { alike };
    let binding = found.cloned().ok_or_else(|| Failure::missing("binding with these arguments and key", &typed.key))?;

    if !request.is_confirmed() {
        return Ok(Step::Warning(html! { p { "Removes this binding:" } (bindings(request.vhost(), &[&binding])) }));
    }
    request.queues.unbind(request.vhost(), binding).await?;
    Ok(Step::Done("Removed the binding.".to_owned(), exchange_url(request, request.text("exchange"))))
}

fn looks_alike(one: &Binding, other: &Binding) -> bool {
    let shown = |binding: &Binding| -> Vec<String> {
        binding.arguments.iter().map(|(name, value)| format!("{name}={value}")).collect()
    };
    one.destination == other.destination && one.key == other.key && shown(one) == shown(other)
}

fn binding(request: &Request) -> Result<Binding> {
    let to_exchange = request.text("kind") == "exchange";
    Ok(Binding::from(BindingReport {
        vhost: request.vhost().to_owned(),
        source: request.required("exchange")?.to_owned(),
        destination: request.required("destination")?.to_owned(),
        destination_type: if to_exchange { DestinationKind::Exchange } else { DestinationKind::Queue },
        key: request.text("key").to_owned(),
        arguments: arguments(request, ArgumentsOf::Binding, drop)?,
    }))
}

fn arguments(request: &Request, owner: ArgumentsOf, note: impl FnMut(String)) -> Result<Values> {
    let typed = request.pairs("arguments")?.into_iter().map(|(name, text)| (name.to_owned(), text.to_owned()));
    owner.read(typed.collect(), note).map_err(Failure::invalid)
}

/// `notes` say how the settings were understood.
fn creation(what: &str, settings: &str, notes: &[String]) -> Step {
    Step::Plan(html! {
        p { "Creates " (what) "." }
        @if !settings.is_empty() { pre { (settings) } }
        @for note in notes { p.note { (note) } }
    })
}

fn exchange_url(request: &Request, name: &str) -> String {
    url("exchange", &[("vhost", request.vhost()), ("exchange", name)])
}
