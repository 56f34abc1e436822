//! The entries for topics and for the cluster, and the topic configs of queues and streams.

use model::config;
use model::controller::image::Configs;
use model::controller::internal::is_internal;
use model::controller::topology::{Queue, STREAM_CONFIGS, check_retention};
use model::controller::{
    Command, ConfigOp, ConfigResource, CreatePartitions, CreateTopics, CreatedTopic, Image, IncrementalChange,
    MorePartitions, NewTopic, OpKind, Topic, desired,
};
use node_base::config::units::{Unit, kafka_setting};
use node_cluster::{random_topic_id, two_replicas_warning, unknown_setting};
use serde_json::{Value, json};

use super::entry::{Entry, Rejection, flatten};
use super::format::{EntryFields, EntryKind};
use super::inventory::Inventory;
use super::plan::{accepted, alter_configs};
use super::planner::Planner;
use crate::handles::NodeHandles;

pub fn describe(image: &Image, inventory: &mut Inventory) {
    let mut configs = image.settings.cluster.clone();
    configs.retain(|key, _| config::broker_key(key).is_some_and(|key| !key.is_sensitive()));
    inventory.add(EntryKind::Cluster, json!({ "configs": shown(&configs) }));

    for topic in image.visible_topics().filter(|topic| !topic.is_internal() && owner(image, topic).is_none()) {
        let CreatedTopic { name, partitions, replication, .. } = CreatedTopic::from(&**topic);
        let configs = shown(&topic.configs);
        let fields = json!({ "name": name, "partitions": partitions, "replicas": replication, "configs": configs });
        inventory.add(EntryKind::Topic, fields);
    }
}

/// Lets an export fit a cluster with another number of nodes. A topic that still lacks replicas has not chosen its
/// number either.
pub fn omit_default_replicas(image: &Image, fields: &mut EntryFields) {
    let topic = fields.get("name").and_then(Value::as_str).and_then(|name| image.topic(name));
    let first = topic.and_then(|topic| topic.partitions.first());
    let lacks_replicas = first.is_some_and(|first| desired::lacks_replicas(image, first));
    if lacks_replicas || fields.get("replicas").and_then(Value::as_u64) == Some(image.default_replication() as u64) {
        fields.remove("replicas");
    }
}

/// Lets the queue or stream of a converted topic take that topic over in a new cluster too. A new topic without configs
/// needs no mark. A storage level that lacks the mark still accepts its own export, because `try_configs` skips it.
pub fn state_mark(image: &Image, fields: &mut EntryFields) {
    if fields.get("name").and_then(Value::as_str).is_some_and(|name| is_converted(image, name))
        && let Some(Value::Object(configs)) = fields.get_mut("configs")
        && !configs.is_empty()
    {
        configs.insert(config::QUEUE_DECLARE.to_owned(), json!("true"));
    }
}

/// Whether a queue has taken over the topic `name`, or a stream has ended its compaction.
fn is_converted(image: &Image, name: &str) -> bool {
    let Some(topic) = image.topic(name) else { return false };
    let Some(queue) = image.queue_of_topic(topic.id).filter(|queue| !queue.made_topic) else { return false };
    !queue.is_stream() || image.configs().cleans_up_by("compact", topic, None)
}

/// The configs that were set on the topic of a queue or a stream.
pub fn log_configs(image: &Image, queue: &Queue) -> Configs {
    let topic = image.topic_by_id(queue.topic).filter(|_| queue.made_topic);
    let mut configs = topic.map(|topic| topic.configs.clone()).unwrap_or_default();
    if queue.is_stream() {
        configs.retain(|key, value| !STREAM_CONFIGS.contains(&(key.as_str(), value.as_str())));
    }
    shown(&configs)
}

/// The queue or stream that the topic was created for.
fn owner<'a>(image: &'a Image, topic: &Topic) -> Option<&'a Queue> {
    image.queue_of_topic(topic.id).filter(|queue| queue.made_topic).map(|queue| &**queue)
}

/// Omits hidden values, and those that only an earlier release accepted.
fn shown(configs: &Configs) -> Configs {
    let is_valid = |key: &str, value: &str| {
        let known = config::topic_key(key).or_else(|| config::broker_key(key));
        value != config::HIDDEN && known.is_some_and(|known| known.check(value).is_ok())
    };
    let mut shown = Configs::new();
    for (key, value) in configs.iter().filter(|(key, value)| is_valid(key.as_str(), value.as_str())) {
        let value = Unit::of_kafka(key).map_or_else(|| value.clone(), |unit| unit.show(value));
        shown.insert(config::kafka_name(key).to_owned(), value);
    }
    shown
}

pub fn plan_cluster(planner: &mut Planner<'_>, entry: &Entry<'_>) -> Result<(), Rejection> {
    let change = try_configs(planner, entry, "configs", ConfigResource::Cluster)?;
    planner.plan.configs.extend(change);
    Ok(())
}

pub fn plan_topic(planner: &mut Planner<'_>, entry: &Entry<'_>) -> Result<(), Rejection> {
    let name: String = entry.required("name")?;
    if is_internal(&name) {
        return Err(Rejection::of_key("name", "a manifest cannot describe an internal topic"));
    }
    let resource = ConfigResource::Topic(name.clone());
    let mut new = NewTopic::named(name.clone(), random_topic_id());
    new.partitions = entry.explicit("partitions")?.unwrap_or(new.partitions);
    new.replication = entry.explicit("replicas")?.unwrap_or(new.replication);
    new.configs = read_configs(planner, entry, "configs", &resource)?;
    let NewTopic { partitions, replication, .. } = new;
    let mut create = CreateTopics { topics: vec![new], validate_only: false, auto: false };
    if replication == 2 {
        planner.handles.cluster.metadata().make_three_of_two(&mut create);
    }
    let effective_replication = create.topics[0].replication;

    let Some(topic) = planner.original.topic(&name) else {
        if effective_replication == 2 {
            planner.warnings.push(entry.message(Some("replicas".to_owned()), two_replicas_warning(&[name])));
        }
        return planner.add_step(entry, Command::CreateTopics(create));
    };
    if let Some(queue) = owner(&planner.original, topic) {
        let reason = format!("the topic belongs to {} '{}': set topic_configs in that entry", queue.kind(), queue.name);
        return Err(Rejection::of_key("name", reason));
    }

    let current = CreatedTopic::from(&**topic);
    if replication != -1 && ![replication, effective_replication].contains(&current.replication) {
        let reason = format!("the topic has {}; change that with `flotilla partition move`", current.replication);
        return Err(Rejection::of_key("replicas", reason));
    }
    if partitions != -1 && partitions != current.partitions {
        let topics = vec![MorePartitions { topic: name, count: partitions, assignments: None }];
        let grow = Command::CreatePartitions(CreatePartitions { topics, validate_only: false });
        planner.add_step(entry, grow).map_err(|rejection| Rejection::of_key("partitions", rejection.message))?;
    }
    let change = try_configs(planner, entry, "configs", resource)?;
    planner.plan.configs.extend(change);
    Ok(())
}

/// Plans the `topic_configs` of the queue or stream `name`, which the draft already has.
pub async fn plan_log_configs(planner: &mut Planner<'_>, entry: &Entry<'_>, name: &str) -> Result<(), Rejection> {
    const KEY: &str = "topic_configs";
    if !entry.given.contains_key(KEY) {
        return Ok(());
    }
    let image = planner.draft.image();
    let queue = image.topology.vhost(&entry.vhost()?).and_then(|vhost| vhost.queue(name));
    let topic = queue.filter(|queue| queue.made_topic).and_then(|queue| image.topic_by_id(queue.topic)).cloned();
    let topic = topic.ok_or_else(|| Rejection::of_key(KEY, "the topic is older than the queue: use a topic entry"))?;

    let Some(change) = try_configs(planner, entry, KEY, ConfigResource::Topic(topic.name.clone()))? else {
        return Ok(());
    };
    if planner.original.topic_by_id(topic.id).is_none() {
        planner.plan.new_log_configs.push((topic.id, change.ops));
        return Ok(());
    }

    // The commit checks the protection too, but a dry run must report it.
    let command = alter_configs(vec![change.clone()]);
    let protection = check_retention(&planner.original, &command);
    if Box::pin(is_unused(planner.handles, &planner.original, &topic)).await {
        accepted(command.try_on(&mut planner.baseline))?;
        if protection.is_err() {
            planner.plan.new_log_configs.push((topic.id, change.ops));
            return Ok(());
        }
    } else {
        protection?;
    }
    planner.plan.configs.push(change);
    Ok(())
}

/// Whether a queue or stream has no topic configs and has never had a message, as after an interrupted run.
async fn is_unused(handles: &NodeHandles, image: &Image, topic: &Topic) -> bool {
    let has_no_configs = image.queue_of_topic(topic.id).is_some_and(|queue| log_configs(image, queue).is_empty());
    has_no_configs && was_never_written(handles, topic).await
}

/// Whether the leader confirms that a topic with one partition has never had a record.
pub async fn was_never_written(handles: &NodeHandles, topic: &Topic) -> bool {
    handles.queues.topology().has_had_records(topic).await == Ok(false)
}

/// Sets the configs of `table` in the draft. Returns those that change.
fn try_configs(
    planner: &mut Planner<'_>,
    entry: &Entry<'_>,
    table: &str,
    resource: ConfigResource,
) -> Result<Option<IncrementalChange>, Rejection> {
    let image = planner.draft.image();
    let current = image.configs().configs_of(&resource)?;
    let counts_as_marked = matches!(&resource, ConfigResource::Topic(name) if is_converted(image, name));
    let mut ops = Vec::new();
    for (key, value) in read_configs(planner, entry, table, &resource)? {
        let is_implied = counts_as_marked && key == config::QUEUE_DECLARE && value == "true";
        if current.get(&key) != Some(&value) && !is_implied {
            ops.push(ConfigOp { key, kind: OpKind::Set, value: Some(value) });
        }
    }
    if ops.is_empty() {
        return Ok(None);
    }

    let change = IncrementalChange { resource, ops };
    planner.try_command(alter_configs(vec![change.clone()]))?;
    Ok(Some(change))
}

/// The configs of `table` as the controller stores them. TOML reads an unquoted `retention.ms` as a nested table.
fn read_configs(
    planner: &Planner<'_>,
    entry: &Entry<'_>,
    table: &str,
    resource: &ConfigResource,
) -> Result<Configs, Rejection> {
    let given: EntryFields = entry.explicit(table)?.unwrap_or_default();
    let mut configs = Configs::new();
    for (name, text) in flatten(&given) {
        let (key, value) = planner.intake.entry(resource, &name, &kafka_setting(&name, &text, drop)?)?;
        match resource.key(&key) {
            None if resource.is_broker() => return Err(Rejection::new(unknown_setting(&name))),
            Some(known) if known.is_sensitive() => {
                return Err(Rejection::new(format!("{name} is a secret that Flotilla does not use: remove it")));
            }
            _ => {}
        }
        if configs.insert(key, value).is_some() {
            return Err(Rejection::new(format!("{name} is specified more than once")));
        }
    }
    Ok(configs)
}
