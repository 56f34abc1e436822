//! Creates and deletes topics, queues, exchanges and bindings.

use std::collections::BTreeMap;
use std::fmt::Display;

use maud::{Html, html};
use model::controller::security::Resource;
use model::controller::topology::TopologyChange;
use model::controller::{NewTopic, TopologyCommand};
use model::exchange::Binding;
use node_base::config::units::{SeekTo, StartPosition, kafka_setting};
use node_cluster::access::{Configure, Delete, Run};
use node_cluster::log::LogState;
use node_cluster::{RAISE_REPLICAS, random_topic_id};
use node_queues::{ArgumentsOf, BindingReport, DestinationKind, ExchangeDeclaration, QueueDeclaration, Values};
use node_services::rule_check::Rule;

use super::Field::{self, Choice, Keys, Line, Lines};
use super::{Action, Step, keys, paragraph};
use crate::failure::{Failure, Result};
use crate::frame::section_of;
use crate::names::in_vhost;
use crate::pictures::{arguments_digest, bindings};
use crate::request::Request;
use crate::settings;
use crate::text::{counted, queue_url, url};
use crate::widgets::{queue_link, warning};

pub(super) const NAME: Field = Line("name", "Name", "");
pub(super) const VHOST: Field = Line("vhost", "Virtual host", "The default is /.");
const EXCHANGE_TYPES: &[&str] =
    &["direct", "topic", "fanout", "headers", "x-consistent-hash", "x-modulus-hash", "x-delayed-message"];

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "create-topic",
        title: "Create topic",
        section: "topics",
        fields: &[
            NAME,
            Line("partitions", "Partitions", "Leave empty to use the default."),
            Line("replicas", "Replicas", "Leave empty to use the default."),
            Keys("configs", "Configs", |request| settings::topic_configs(request, None)),
        ],
        run: |request| Box::pin(create_topic(request)),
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
        fields: &[NAME, VHOST, Keys("arguments", "Arguments", |_| settings::arguments(ArgumentsOf::Queue))],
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
        fields: &[
            NAME,
            VHOST,
            Choice("type", "Type", EXCHANGE_TYPES),
            Keys("arguments", "Arguments", |_| settings::arguments(ArgumentsOf::Exchange)),
        ],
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
        fields: &[
            Choice("kind", "Kind", &["queue", "exchange"]),
            Line("destination", "Destination", ""),
            Line("key", "Binding key", ""),
            Lines("arguments", "Arguments", "Enter one name=value pair per line."),
        ],
        run: |request| Box::pin(bind(request)),
    },
    Action {
        name: "unbind",
        title: "Unbind",
        section: "exchanges",
        fields: &[],
        run: |request| Box::pin(unbind(request)),
    },
];

async fn create_topic(request: &Request) -> Result<Step> {
    let mut topic = NewTopic::named(request.required("name")?, random_topic_id());
    topic.partitions = request.number("partitions")?.unwrap_or(topic.partitions);
    topic.replication = request.number("replicas")?.unwrap_or(topic.replication);
    let mut notes = Vec::new();
    for (key, text) in keys::changed(request, "configs", &settings::topic_configs(request, None))? {
        let value = kafka_setting(&key, &text, |note| notes.push(note)).map_err(Failure::invalid)?;
        topic.configs.insert(key, value);
    }
    let configs = topic.configs.clone();

    let topic = request.handles.cluster.topics().create(&request.caller, topic, !request.is_confirmed()).await?;
    if topic.replication == 2 {
        notes.push(format!("A topic with two replicas is unavailable while either replica is down. {RAISE_REPLICAS}"));
    }
    let partitions = counted(topic.partitions as u64, "partition");
    let what = format!("topic {} with {partitions} of {}", topic.name, counted(topic.replication as u64, "replica"));
    if !request.is_confirmed() {
        return Ok(creation(&what, &configs, &notes, html! {}));
    }
    Ok(Step::Done(format!("Created {what}."), url("topic", &[("topic", &topic.name)])))
}

async fn delete_topic(request: &Request) -> Result<Step> {
    let topic = request.authorize(Delete, request.topic()?)?;
    if !request.is_confirmed() {
        let logs = topic.partitions.iter().map(|placed| placed.group).collect();
        let states = request.handles.log.states(logs, StartPosition::At(SeekTo::End)).await;
        let offsets = states.values().map(LogState::records).sum();
        return Ok(Step::Warning(html! {
            p { "Deletes " (counted(topic.partitions.len() as u64, "partition")) " and all records permanently." }
            @if states.len() == topic.partitions.len() { p { "The topic has up to " (counted(offsets, "record")) "." } }
            @else { p { "A partition leader is not responding, so the number of records is unknown." } }
            @if let Some(queue) = request.handles.image().queue_of_topic(topic.id) {
                @let kind = queue.kind().to_string();
                p { "The " (kind) " " (queue_link(queue)) " is stored in this topic and will also be deleted." }
            }
        }));
    }
    request.handles.cluster.topics().delete(&request.caller, topic.id).await?;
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
    may_change(request, request.handles.queues.topology().preview_queue(&wanted)?)?;

    let what = format!("the durable queue {} in virtual host “{}”", wanted.name, wanted.vhost);
    if !request.is_confirmed() {
        let spec = wanted.spec()?;
        let rule = Rule::Queue { vhost: &wanted.vhost, name: &wanted.name, spec: &spec };
        return Ok(creation(&what, &wanted.arguments, &notes, rule_warnings(request, rule)));
    }
    let queue = request.handles.queues.reports().declare_queue_of(&request.caller, wanted).await?;
    Ok(Step::Done(format!("Created {what}."), queue_url("queue", &queue)))
}

async fn delete_queue(request: &Request) -> Result<Step> {
    let queue = request.authorize(Configure, request.queue()?)?;
    if !request.is_confirmed() {
        let stats = request.handles.queues.delivery().reports().stats_with_all_consumers(&queue).await;
        let counts = stats.map(|stats| stats.counts);
        return Ok(Step::Warning(html! {
            p { "Deletes the " (queue.kind().to_string()) " with its messages and bindings. This cannot be undone." }
            @if let Some(counts) = counts {
                @let messages = counts.ready + counts.unacked + counts.delayed;
                p { "It has " (counted(messages, "message")) " and " (counted(counts.consumers, "consumer")) "." }
            } @else { p { "The leader is not responding, so the number of messages is unknown." } }
        }));
    }
    request.handles.access.throttle_of(&request.caller).mutate().await;
    request.handles.queues.topology().delete_this_queue(&queue).await?;
    let message = format!("Deleted {} {}.", queue.kind(), in_vhost(&queue.name, &queue.vhost));
    Ok(Step::Done(message, url(section_of(queue.kind()), &[])))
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
    may_change(request, TopologyChange::DeclareExchange { name: name.to_owned(), spec: spec.clone() })?;
    let what = format!("the {} exchange {name} in virtual host “{}”", wanted.kind, wanted.vhost);
    if !request.is_confirmed() {
        let rule = Rule::Exchange { vhost: &wanted.vhost, name, spec: &spec };
        return Ok(creation(&what, &wanted.arguments, &notes, rule_warnings(request, rule)));
    }
    request.handles.queues.topology().declare_exchange(&request.caller, request.vhost(), name, spec).await?;
    Ok(Step::Done(format!("Created {what}."), exchange_url(request, name)))
}

async fn delete_exchange(request: &Request) -> Result<Step> {
    let name = request.text("exchange");
    request.authorize(Configure, Resource::exchange(request.vhost(), name))?;
    let exchange = request
        .handles
        .queues
        .topology()
        .exchange(request.vhost(), name)
        .ok_or_else(|| Failure::missing("exchange", name))?;
    if !request.is_confirmed() {
        let bindings = counted(exchange.bindings.len() as u64, "binding");
        return Ok(Step::Warning(paragraph(format!(
            "Deletes the exchange and its {bindings}. No queues are deleted."
        ))));
    }
    request.handles.queues.topology().delete_exchange(&request.caller, request.vhost(), name, false).await?;
    Ok(Step::Done(format!("Deleted exchange {}.", in_vhost(name, request.vhost())), url("exchanges", &[])))
}

async fn bind(request: &Request) -> Result<Step> {
    let binding = binding(request)?;
    if !request.is_confirmed() {
        let picture = bindings(request, request.vhost(), &[&binding], false);
        let warnings = rule_warnings(request, Rule::Binding { vhost: request.vhost(), binding: &binding });
        return Ok(Step::Plan(html! { p { "Adds this binding:" } (picture) (warnings) }));
    }
    request.handles.queues.topology().bind(&request.caller, request.vhost(), binding).await?;
    Ok(Step::Done("Added the binding.".to_owned(), exchange_url(request, request.text("exchange"))))
}

async fn unbind(request: &Request) -> Result<Step> {
    let typed = binding(request)?;
    let source = request.handles.queues.topology().exchange(request.vhost(), &typed.source);
    let source = source.ok_or_else(|| Failure::missing("exchange", &typed.source))?;

    let mut candidates =
        source.bindings.bindings().filter(|it| it.destination == typed.destination && it.key == typed.key);
    let found = match request.given("digest") {
        Some(digest) => candidates.find(|binding| arguments_digest(binding) == digest),
        None if source.bindings.has(&typed) => Some(&typed),
        // An address has no types, so the number 5 also finds a binding with the text "5".
        None => candidates.find(|binding| looks_alike(binding, &typed)),
    };
    let binding = found.cloned().ok_or_else(|| Failure::missing("binding with these arguments and key", &typed.key))?;

    if !request.is_confirmed() {
        return Ok(Step::Warning(
            html! { p { "Removes this binding:" } (bindings(request, request.vhost(), &[&binding], false)) },
        ));
    }
    request.handles.queues.topology().unbind(&request.caller, request.vhost(), binding).await?;
    Ok(Step::Done("Removed the binding.".to_owned(), exchange_url(request, request.text("exchange"))))
}

fn looks_alike(one: &Binding, other: &Binding) -> bool {
    let shown = |binding: &Binding| -> Vec<String> {
        binding.arguments.iter().map(|(name, value)| format!("{name}={value}")).collect()
    };
    shown(one) == shown(other)
}

/// The binding that the request names, if the caller may change it.
fn binding(request: &Request) -> Result<Binding> {
    let to_exchange = request.text("kind") == "exchange";
    let binding = Binding::from(BindingReport {
        vhost: request.vhost().to_owned(),
        source: request.required("exchange")?.to_owned(),
        destination: request.required("destination")?.to_owned(),
        destination_type: if to_exchange { DestinationKind::Exchange } else { DestinationKind::Queue },
        key: request.text("key").to_owned(),
        arguments: arguments(request, ArgumentsOf::Binding, drop)?,
    });
    may_change(request, TopologyChange::Bind(binding.clone()))?;
    request.handles.image().streams().check_not_subject(request.vhost(), &binding)?;
    Ok(binding)
}

/// Asks before the plan is shown what the change will ask when it is made.
fn may_change(request: &Request, change: TopologyChange) -> Result<()> {
    request.authorize(Run, TopologyCommand { vhost: request.vhost().to_owned(), change }).map(drop)
}

pub(super) fn arguments(request: &Request, owner: ArgumentsOf, note: impl FnMut(String)) -> Result<Values> {
    let typed = keys::changed(request, "arguments", &settings::arguments(owner))?;
    owner.read(typed, note).map_err(Failure::invalid)
}

/// The settings as the cluster gets them. `notes` say how they were understood.
pub(super) fn understood(settings: &BTreeMap<String, impl Display>, notes: &[String]) -> Html {
    html! {
        @if !settings.is_empty() { pre { @for (name, value) in settings { (name) "=" (value.to_string()) "\n" } } }
        @for note in notes { p.faint { (note) } }
    }
}

/// Says why a rule may not do what its author meant. Empty if there is no such reason.
pub(super) fn rule_warnings(request: &Request, rule: Rule<'_>) -> Html {
    let warnings = request.handles.rule_warnings(&request.caller, rule);
    html! { @for text in &warnings { (warning(text)) } }
}

fn creation(what: &str, settings: &BTreeMap<String, impl Display>, notes: &[String], warnings: Html) -> Step {
    Step::Plan(html! { p { "Creates " (what) "." } (understood(settings, notes)) (warnings) })
}

fn exchange_url(request: &Request, name: &str) -> String {
    url("exchange", &[("vhost", request.vhost()), ("exchange", name)])
}
