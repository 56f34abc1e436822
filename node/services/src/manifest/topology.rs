//! The entries for virtual hosts, exchanges, queues, bindings and policies.

use std::cmp::Reverse;

use model::controller::topology::{
    AppliesTo, LogKind, Policy, Queue, RESERVED, SUBJECTS_EXCHANGE, Vhost, VhostMetadata,
};
use model::controller::{Command, Image};
use model::exchange::{ArgValue, Args, Destination};
use node_queues::{
    ArgumentsOf, BindingReport, Declaration, ExchangeDeclaration, PolicyDeclaration, QueueDeclaration,
    STREAM_IN_NAME_ONLY, Scalar, Values,
};
use serde_json::json;

use super::entry::{Entry, Rejection};
use super::format::EntryKind;
use super::inventory::Inventory;
use super::plan::Step;
use super::planner::Planner;
use super::topics::{log_configs, plan_log_configs};

pub fn describe(image: &Image, inventory: &mut Inventory) {
    for (name, vhost) in &image.topology.vhosts {
        put_vhost(image, name, vhost, inventory);
    }
}

fn put_vhost(image: &Image, vhost: &str, contents: &Vhost, inventory: &mut Inventory) {
    let mut fields = json!(*contents.metadata);
    fields["name"] = json!(vhost);
    inventory.add(EntryKind::Vhost, fields);

    for exchange in contents.exchanges.values().filter(|exchange| !exchange.name.starts_with(RESERVED)) {
        let spec = &exchange.spec;
        let fields = json!({
            "name": exchange.name, "vhost": vhost, "type": spec.type_name(), "durable": spec.durable,
            "auto_delete": spec.auto_delete, "internal": spec.internal,
            "arguments": without_typos(ArgumentsOf::Exchange, &spec.as_declared()),
        });
        inventory.add(EntryKind::Exchange, fields);
    }
    for queue in contents.queues.values().filter(|queue| is_amqp(queue) && !is_temporary(queue)) {
        let spec = &queue.spec;
        let fields = json!({
            "name": queue.name, "vhost": vhost, "durable": spec.durable, "auto_delete": spec.auto_delete,
            "arguments": without_typos(ArgumentsOf::Queue, &spec.as_declared()),
            "topic_configs": log_configs(image, queue),
        });
        inventory.add(EntryKind::Queue, fields);
    }
    for binding in contents.bindings() {
        let ends_with_client = match &binding.destination {
            Destination::Queue(name) => contents.queue(name).is_some_and(|queue| is_temporary(queue)),
            Destination::Exchange(_) => false,
        };
        if !ends_with_client && image.streams().check_not_subject(vhost, &binding).is_ok() {
            let arguments = values(&binding.arguments);
            inventory.add(EntryKind::Binding, json!(BindingReport { arguments, ..BindingReport::of(vhost, binding) }));
        }
    }
    for (name, policy) in &contents.policies {
        let fields = json!({
            "name": name.to_string(), "vhost": vhost, "pattern": policy.pattern, "apply_to": policy.applies_to.name(),
            "priority": policy.priority, "definition": values(&policy.as_declared()),
        });
        inventory.add(EntryKind::Policy, fields);
    }
}

fn is_amqp(queue: &Queue) -> bool {
    matches!(queue.kind(), LogKind::Queue | LogKind::RabbitStream)
}

/// Only a client can declare an exclusive or server-named queue.
pub fn is_temporary(queue: &Queue) -> bool {
    queue.spec.exclusive.is_some() || queue.name.starts_with(RESERVED)
}

fn values(arguments: &Args) -> Values {
    arguments.iter().map(|(name, value)| (name.clone(), exact_value(value))).collect()
}

/// A timestamp, a decimal or binary data becomes null, because applying its text would declare a different argument.
fn exact_value(value: &ArgValue) -> Scalar {
    match Scalar::from(value) {
        Scalar::Text(text) if ArgValue::text(&text) != *value => Scalar::Void,
        exact => exact,
    }
}

/// Clients may declare misspelled arguments. Those have no effect, and a manifest rejects them.
fn without_typos(of: ArgumentsOf, arguments: &Args) -> Values {
    let mut values = values(arguments);
    values.retain(|name, _| of.has_effect(name).is_ok());
    values
}

pub fn plan_vhost(planner: &mut Planner<'_>, entry: &Entry<'_>) -> Result<(), Rejection> {
    let metadata = VhostMetadata {
        description: entry.or_default("description")?,
        tags: entry.or_default("tags")?,
        default_queue_type: entry.optional("default_queue_type")?,
    };
    planner.declare(entry, Declaration::Vhost { name: entry.required("name")?, metadata: Some(metadata) })
}

pub fn plan_exchange(planner: &mut Planner<'_>, entry: &Entry<'_>) -> Result<(), Rejection> {
    let exchange = ExchangeDeclaration {
        vhost: entry.vhost()?,
        name: entry.required("name")?,
        kind: entry.required("type")?,
        durable: entry.optional("durable")?.unwrap_or(true),
        auto_delete: entry.or_default("auto_delete")?,
        internal: entry.or_default("internal")?,
        arguments: read_arguments(entry, ArgumentsOf::Exchange)?,
    };
    planner.declare(entry, Declaration::Exchange(exchange))
}

pub async fn plan_queue(planner: &mut Planner<'_>, entry: &Entry<'_>) -> Result<(), Rejection> {
    let vhost = entry.vhost()?;
    let name: String = entry.required("name")?;
    let queue = QueueDeclaration {
        vhost: vhost.clone(),
        name: name.clone(),
        durable: entry.optional("durable")?.unwrap_or(true),
        auto_delete: entry.or_default("auto_delete")?,
        arguments: read_arguments(entry, ArgumentsOf::Queue)?,
    };
    let is_stream: Option<bool> = entry.explicit("stream")?;
    let before = planner.draft.image().clone();
    queue.check_not_foreign(&before).map_err(|error| Rejection::of_key("name", error))?;
    let step = planner.plan.steps.len();
    let declaration =
        if is_stream == Some(false) { Declaration::OrdinaryQueue(queue) } else { Declaration::Queue(queue) };
    planner.declare(entry, declaration)?;
    if let Some(Step { command: Command::Topology(command), .. }) = planner.plan.steps.get(step) {
        Box::pin(planner.handles.queues.topology().check_takeover(&before, command)).await?;
    }

    if let Some(queue) = planner.draft.image().topology.vhost(&vhost).and_then(|vhost| vhost.queue(&name)) {
        // A client may declare an existing queue without a type as any type, which has no effect.
        let current = queue.spec.arguments.queue_type.as_deref().unwrap_or("classic");
        let wanted = entry.given.get("arguments").and_then(|arguments| arguments["x-queue-type"].as_str());
        if entry.current.is_some() && wanted.is_some_and(|wanted| wanted != current && wanted != "undefined") {
            let reason = format!("the queue has the type {current}, which cannot change");
            return Err(Rejection::of_key("arguments.x-queue-type", reason));
        }
        if is_stream.is_some_and(|is_stream| is_stream != queue.is_stream()) {
            let reason = format!("this entry describes a {} of the type {current}", queue.kind());
            return Err(Rejection::of_key("stream", reason));
        }
        if queue.is_stream_in_name_only() {
            planner.warnings.push(entry.message(None, STREAM_IN_NAME_ONLY));
        }
    }
    plan_log_configs(planner, entry, &name).await
}

pub fn read_binding(entry: &Entry<'_>) -> Result<BindingReport, Rejection> {
    Ok(BindingReport {
        vhost: entry.vhost()?,
        source: entry.required("source")?,
        destination: entry.required("destination")?,
        destination_type: entry.or_default("destination_type")?,
        key: entry.or_default("key")?,
        arguments: entry.or_default("arguments")?,
    })
}

pub fn plan_binding(planner: &mut Planner<'_>, entry: &Entry<'_>) -> Result<(), Rejection> {
    let binding = read_binding(entry)?;
    if entry.current.is_some() {
        return Ok(());
    }
    if binding.source == SUBJECTS_EXCHANGE || binding.destination == SUBJECTS_EXCHANGE {
        planner.declare(entry, Declaration::SubjectsExchange(binding.vhost.clone()))?;
    }
    planner.declare(entry, Declaration::Binding(binding))
}

/// Sorts policies by precedence, so that a general policy never briefly applies to a queue that a more specific policy
/// of the manifest exempts. `None` for other entries, which keep their order.
pub fn policy_order(entry: &Entry<'_>) -> Option<(Reverse<i32>, String)> {
    if entry.kind != EntryKind::Policy {
        return None;
    }
    Some((Reverse(entry.or_default("priority").ok()?), entry.required("name").ok()?))
}

pub fn plan_policy(planner: &mut Planner<'_>, entry: &Entry<'_>) -> Result<(), Rejection> {
    let policy = PolicyDeclaration {
        vhost: entry.vhost()?,
        name: entry.required("name")?,
        pattern: entry.required("pattern")?,
        apply_to: entry.optional("apply_to")?.unwrap_or_else(|| AppliesTo::All.name().to_owned()),
        priority: entry.or_default("priority")?,
        definition: without_units(ArgumentsOf::Policy, entry.or_default("definition")?)?,
    };
    // Setting a policy of an earlier release again can change the queues that it applies to.
    let wanted = policy.policy()?;
    let known = planner.original.topology.vhost(&policy.vhost).and_then(|it| it.policies.get(policy.name.as_str()));
    if known.is_some_and(|known| wanted == Policy { declared: Some(known.as_declared()), ..Policy::clone(known) }) {
        return Ok(());
    }
    planner.declare(entry, Declaration::Policy(policy))
}

/// Rejects a misspelled argument.
fn read_arguments(entry: &Entry<'_>, of: ArgumentsOf) -> Result<Values, Rejection> {
    let given: Values = entry.explicit("arguments")?.unwrap_or_default();
    for name in given.keys() {
        of.has_effect(name)?;
    }
    without_units(of, entry.or_default("arguments")?)
}

fn without_units(of: ArgumentsOf, mut values: Values) -> Result<Values, Rejection> {
    for (name, value) in &mut values {
        if let (Some(unit), Scalar::Text(text)) = (of.unit(name), &*value) {
            *value = Scalar::Int(unit.read(name, text, drop)?);
        }
    }
    Ok(values)
}
