//! Creates and deletes topics, with Kafka's CreateTopics and DeleteTopics and Kafka's rules for validation.
//!
//! A creation validates the name and the configs, places the replicas, and gives each partition a new Raft group. It
//! changes only the metadata; each node opens or deletes its replicas when it sees the new image. The proposer chooses
//! the topic id, which lets the controller recognize a retry, even if the topic was recently deleted.
//!
//! Invariant: a topic id and the Raft group ids of its partitions are never reused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::controller::configs::rules;
pub use crate::controller::image::topic::{CreatedTopic, check_topic_name};
use crate::controller::image::{Configs, change_automation, unknown_topic};
use crate::controller::internal::reject_if_internal;
use crate::controller::placement::{Loads, Terms};
use crate::controller::topology::links;
use crate::controller::{Code, ConfigResource, Error, Image, Partition, Topic, desired, internal, operations};
use crate::ids::{GroupId, NodeId, TopicId};
use crate::level::Level;
use crate::planted::{self, Bug};
use crate::{check, limits};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTopics {
    /// The topics to create. If they are created automatically, those beyond a fixed number per command are rejected.
    pub topics: Vec<NewTopic>,
    pub validate_only: bool,
    /// Whether the topics are created because a client used them before they existed (`auto.create.topics.enable`).
    pub auto: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTopic {
    pub name: String,
    /// The topic's random id. The requesting node chooses it, so that the controller can recognize a retried request.
    pub id: TopicId,
    /// The number of partitions, or -1 for the default.
    pub partitions: i32,
    /// The replication factor, or -1 for the default.
    pub replication: i16,
    /// The nodes of each partition, if the client chooses them. If the map is empty, the controller chooses.
    pub assignments: BTreeMap<i32, Vec<NodeId>>,
    /// The configs to set on the new topic, such as `retention.ms`.
    pub configs: Configs,
}

impl NewTopic {
    /// A request for a topic with the default partition count, replication factor and configs.
    pub fn named(name: impl Into<String>, id: TopicId) -> Self {
        let (assignments, configs) = (BTreeMap::new(), Configs::new());
        NewTopic { name: name.into(), id, partitions: -1, replication: -1, assignments, configs }
    }
}

/// Identifies a topic to delete, either by name or by id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicRef {
    Name(String),
    Id(TopicId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteTopics {
    pub topics: Vec<TopicRef>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedTopic {
    pub name: String,
    pub id: TopicId,
}

pub(super) fn create_topics(
    image: &mut Image,
    create: CreateTopics,
    terms: &Terms,
) -> Vec<Result<CreatedTopic, Error>> {
    let CreateTopics { topics, auto, .. } = create;
    let mut seen = BTreeSet::new();
    let twice: BTreeSet<String> =
        topics.iter().filter(|topic| !seen.insert(topic.name.as_str())).map(|topic| topic.name.clone()).collect();
    let mut loads = Loads::of(image, terms);
    let mut results = Vec::with_capacity(topics.len());
    for (place, topic) in topics.into_iter().enumerate() {
        results.push(if twice.contains(&topic.name) && !auto {
            Err(Error::new(Code::InvalidRequest, format!("Duplicate topic name '{}'.", topic.name)))
        } else if auto && place >= limits::AUTO_CREATED_PER_ENTRY_MAX {
            let message = format!("more than {} topics in one request", limits::AUTO_CREATED_PER_ENTRY_MAX);
            Err(Error::new(Code::PolicyViolation, message))
        } else {
            let first_group = image.next_group;
            let is_placed_manually = !topic.assignments.is_empty();
            let created = create_topic(image, topic, &mut loads);
            if is_placed_manually {
                pin_groups_from(image, first_group);
            }
            let has_one_partition = image.next_group.0 - first_group.0 == 1;
            if auto && has_one_partition && image.settings.has(Level::V8) {
                auto_created_topics(image).insert(first_group.0);
            }
            created
        });
    }
    results
}

fn auto_created_topics(image: &mut Image) -> &mut BTreeSet<u32> {
    let sections = Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections);
    Arc::make_mut(&mut sections.auto_created_topics)
}

/// Removes the record that the topic with the Raft group `group` was created automatically, if there is one.
pub(super) fn forget_auto_creation(image: &mut Image, group: GroupId) {
    if image.settings.sections.auto_created_topics.contains(&group.0) {
        auto_created_topics(image).remove(&group.0);
    }
}

pub(super) fn create_topic(image: &mut Image, new: NewTopic, loads: &mut Loads) -> Result<CreatedTopic, Error> {
    // A CreateTopics that is retried after a lost reply carries the same topic id, and gets the original result.
    let made = image.made(new.id).filter(|made| made.name == new.name && !planted::is(Bug::CreationForgotten));
    if let Some(made) = made {
        return Ok(made);
    }
    check_new_topic(image, &new)?;
    add_topic(image, new, loads)
}

/// Protects the partitions that a client has just created on nodes of its own choice from automatic rebalances. `first`
/// is the Raft group id of the first such partition.
pub(super) fn pin_groups_from(image: &mut Image, first: GroupId) {
    let groups = (first.0..image.next_group.0).map(GroupId);
    change_automation(image, |state| state.pins.extend(groups));
}

/// Assigns a new topic's replicas to nodes, and adds the topic to the metadata. The caller has validated its name, id
/// and configs.
pub(super) fn add_topic(image: &mut Image, new: NewTopic, loads: &mut Loads) -> Result<CreatedTopic, Error> {
    let placed = match new.assignments.is_empty() {
        true => place_topic(image, &new, loads)?,
        false => check_assignments(&new, loads)?,
    };
    let replication = placed.first().map_or(0, Vec::len) as i16;
    let partitions = assign_groups(image, placed, 0)?;
    if !new.assignments.is_empty() {
        partitions.iter().for_each(|partition| loads.add(&partition.nodes()));
    }
    let count = partitions.len() as i32;
    let created = CreatedTopic { name: new.name.clone(), id: new.id, partitions: count, replication };
    let topic = Topic { id: new.id, name: new.name, configs: new.configs, partitions };
    if new.replication == -1 && new.assignments.is_empty() {
        desired::record_default(image, &topic);
    }
    image.put_topic(topic);
    Ok(created)
}

fn check_new_topic(image: &Image, new: &NewTopic) -> Result<(), Error> {
    check_topic_name(&new.name)?;
    if image.topic(&new.name).is_some() {
        return Err(Error::new(Code::TopicAlreadyExists, format!("Topic '{}' already exists.", new.name)));
    }
    if let Some(other) = image.indexes.colliding(&new.name) {
        let message = format!("Topic '{}' collides with existing topic: {}", new.name, other.name);
        return Err(Error::new(Code::InvalidTopic, message));
    }
    if new.id.is_zero() || image.topic_by_id(new.id).is_some() {
        return Err(Error::new(Code::InvalidRequest, format!("topic id {} is in use", new.id)));
    }
    if image.topics.len() >= limits::TOPICS_MAX {
        return Err(Error::new(
            Code::PolicyViolation,
            format!("the cluster has reached its limit of {} topics", limits::TOPICS_MAX),
        ));
    }
    rules::check_configs(image, &ConfigResource::Topic(new.name.clone()), &Configs::new(), &new.configs)
}

fn place_topic(image: &Image, new: &NewTopic, loads: &mut Loads) -> Result<Vec<Vec<NodeId>>, Error> {
    let partitions = match new.partitions {
        -1 => internal::default_partitions_of(image, &new.name),
        1.. => new.partitions,
        _ => {
            let message = "Number of partitions was set to an invalid non-positive value.";
            return Err(Error::new(Code::InvalidPartitions, message));
        }
    };
    check_partition_count(partitions)?;
    let replication = match new.replication {
        -1 => internal::default_replication_of(image, &new.name),
        1.. => new.replication as usize,
        _ => {
            let message = "Replication factor must be larger than 0, or -1 to use the default value.";
            return Err(Error::new(Code::InvalidReplicationFactor, message));
        }
    };

    // Work on a copy of the per-node replica counts. If this topic cannot be placed, its replicas then do not count
    // when the request's other topics are placed.
    let mut draft = loads.clone();
    let placed = draft.place(partitions as usize, replication)?;
    *loads = draft;
    Ok(placed)
}

/// Builds new partitions from the nodes that were chosen for their replicas, and gives each a new Raft group id.
pub(super) fn assign_groups(
    image: &mut Image,
    placed: Vec<Vec<NodeId>>,
    known: usize,
) -> Result<Vec<Partition>, Error> {
    let exhausted = || Error::new(Code::PolicyViolation, "the cluster has used up its Raft group ids");
    let first = image.take_groups(placed.len()).ok_or_else(exhausted)?;
    let numbered: Vec<Partition> = placed
        .into_iter()
        .enumerate()
        .map(|(place, replicas)| Partition::new(GroupId(first.0 + place as u32), &replicas))
        .collect();
    let given = numbered.last().map_or(first.0, |last| last.group.0 + 1);
    check!(given == image.next_group.0, GroupNeverReused, "after {known}: {given} and {}", image.next_group);
    Ok(numbered)
}

pub(super) fn delete_topics(image: &mut Image, delete: DeleteTopics) -> Vec<Result<DeletedTopic, Error>> {
    delete.topics.iter().map(|topic| delete_topic(image, topic)).collect()
}

fn delete_topic(image: &mut Image, named: &TopicRef) -> Result<DeletedTopic, Error> {
    if image.configs().broker_value("delete.topic.enable", None) == "false" {
        return Err(Error::new(Code::TopicDeletionDisabled, "Topic deletion is disabled."));
    }
    let found = match named {
        TopicRef::Name(name) => image.topic(name).ok_or_else(|| unknown_topic(name)),
        TopicRef::Id(id) => image
            .topic_by_id(*id)
            .filter(|topic| !topic.is_hidden())
            .ok_or_else(|| Error::new(Code::UnknownTopicId, format!("This server does not host topic id {id}."))),
    };
    let topic = found?.clone();
    reject_if_internal(&topic)?;
    remove_topic(image, &topic);
    check!(image.topic_by_id(topic.id).is_none(), TopicIndexesAgree, "{} is still there", topic.name);
    Ok(DeletedTopic { name: topic.name.clone(), id: topic.id })
}

/// Removes a topic. If the topic holds the messages of a queue, removes that queue too.
pub(super) fn remove_topic(image: &mut Image, topic: &Topic) {
    links::forget_queue_of(image, topic.id);
    operations::overtake_moves(image, &topic.name);

    // Mark the partitions as changed before removing the topic, because marking a partition looks up its topic's
    // name.
    for partition in &topic.partitions {
        image.record_change(partition.group);
        desired::forget(image, partition.group);
        forget_auto_creation(image, partition.group);
    }
    if topic.partitions.iter().any(|partition| image.automation().pins.contains(&partition.group)) {
        change_automation(image, |state| {
            for partition in &topic.partitions {
                state.pins.remove(&partition.group);
            }
        });
    }
    image.drop_topic(topic);
}

pub(super) fn check_partition_count(count: i32) -> Result<(), Error> {
    if count > limits::PARTITIONS_PER_TOPIC_MAX {
        let message = format!("{count} partitions exceed the limit of {}", limits::PARTITIONS_PER_TOPIC_MAX);
        return Err(Error::new(Code::InvalidPartitions, message));
    }
    Ok(())
}

fn check_assignments(new: &NewTopic, loads: &Loads) -> Result<Vec<Vec<NodeId>>, Error> {
    let reject = |code, message: &str| Err(Error::new(code, message));
    if new.replication != -1 {
        let message = "A manual partition assignment was specified, but replication factor was not set to -1.";
        return reject(Code::InvalidRequest, message);
    }
    if new.partitions != -1 {
        let message = "A manual partition assignment was specified, but numPartitions was not set to -1.";
        return reject(Code::InvalidRequest, message);
    }
    if !new.assignments.keys().copied().eq(0..new.assignments.len() as i32) {
        let message = "partitions should be a consecutive 0-based integer sequence";
        return reject(Code::InvalidReplicaAssignment, message);
    }
    check_partition_count(i32::try_from(new.assignments.len()).unwrap_or(i32::MAX))?;
    let replication = new.assignments.get(&0).map_or(0, Vec::len);
    new.assignments.values().try_for_each(|replicas| loads.check_manual(replicas, replication))?;
    Ok(new.assignments.values().cloned().collect())
}
