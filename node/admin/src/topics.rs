//! Creates and deletes topics, and reads and changes their configs.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use model::controller::{ConfigResource, NewTopic, Source, Topic};
use node_base::config::units::kafka_setting;
use node_cluster::access::Caller;
use node_cluster::{SettingChanged, random_topic_id};
use node_services::handles::NodeHandles;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::operations::Nothing;
use super::problem::{InBody, InPath, Problem};

/// A topic to create.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TopicToCreate {
    /// The name of the topic.
    name: String,
    /// The number of partitions. The default is the cluster's `num.partitions`.
    partitions: Option<i32>,
    /// The number of replicas of each partition. The default is the cluster's `default.replication.factor`.
    replicas: Option<i16>,
    /// Kafka topic configs. Durations and sizes can have units, such as `7d` or `10MB`.
    #[serde(default)]
    configs: BTreeMap<String, String>,
    /// Validate the request and report the resulting values, without creating the topic.
    #[serde(default)]
    dry_run: bool,
}

/// A new topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicCreated {
    /// The name of the topic.
    name: String,
    /// The number of partitions.
    partitions: i32,
    /// The number of replicas of each partition.
    replicas: i16,
}

/// One config of a topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicConfig {
    /// The name of the config, as in Kafka.
    key: &'static str,
    /// The effective value.
    value: Option<String>,
    /// Whether the value was set on the topic. Otherwise it is inherited, or the default.
    set: bool,
}

/// A change of a topic's or a group's configs. Either all keys change or none does.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TopicConfigsChange {
    /// The new values by key. Durations and sizes can have units, such as `7d` or `10MB`.
    set: BTreeMap<String, String>,
    /// The keys to reset to their inherited or default value.
    unset: Vec<String>,
    /// If true, the change is checked and reported but not made.
    dry_run: bool,
}

impl TopicConfigsChange {
    pub async fn apply(
        self,
        handles: &NodeHandles,
        caller: &Caller,
        resource: ConfigResource,
    ) -> Result<Json<Vec<SettingChanged>>, Problem> {
        let set = without_units(self.set)?;
        Ok(Json(handles.cluster.settings().change_configs(caller, resource, set, self.unset, self.dry_run).await?))
    }
}

pub fn find(handles: &NodeHandles, name: &str) -> Result<Arc<Topic>, Problem> {
    handles.image().topic(name).cloned().ok_or_else(|| Problem::not_found(format!("there is no topic {name}")))
}

fn without_units(mut configs: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Problem> {
    for (key, value) in &mut configs {
        *value = kafka_setting(key, value, drop).map_err(|error| Problem::unprocessable(error.to_string()))?;
    }
    Ok(configs)
}

/// Creates a topic
#[utoipa::path(post, path = "/v1/topics", tag = "topics", request_body = TopicToCreate,
    responses((status = 200, description = "The topic is created, or the dry run has passed", body = TopicCreated),
        (status = "default", description = "The topic exists, or its name, a number or a config is rejected",
            body = Problem, content_type = "application/problem+json")))]
pub async fn create_topic(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(wanted): InBody<TopicToCreate>,
) -> Result<Json<TopicCreated>, Problem> {
    let mut topic = NewTopic::named(wanted.name, random_topic_id());
    topic.partitions = wanted.partitions.unwrap_or(topic.partitions);
    topic.replication = wanted.replicas.unwrap_or(topic.replication);
    topic.configs.extend(without_units(wanted.configs)?);

    let created = handles.cluster.topics().create(&caller, topic, wanted.dry_run).await?;
    Ok(Json(TopicCreated { name: created.name, partitions: created.partitions, replicas: created.replication }))
}

/// Deletes a topic, its records, and any queue that is stored in the topic
#[utoipa::path(delete, path = "/v1/topics/{topic}", tag = "topics", params(("topic" = String, Path, description = "The topic's name")),
    request_body = Nothing,
    responses((status = 200, description = "The topic is deleted", body = Nothing),
        (status = "default", description = "The topic does not exist, or may not be deleted", body = Problem, content_type = "application/problem+json")))]
pub async fn delete_topic(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(topic): InPath<String>,
    InBody(Nothing {}): InBody<Nothing>,
) -> Result<Json<Nothing>, Problem> {
    handles.cluster.topics().delete(&caller, find(&handles, &topic)?.id).await?;
    Ok(Json(Nothing {}))
}

/// Lists the configs of a topic
#[utoipa::path(get, path = "/v1/topics/{topic}/configs", tag = "topics", params(("topic" = String, Path, description = "The topic's name")),
    responses((status = 200, description = "All configs, with their effective values on this node",
        body = Vec<TopicConfig>),
        (status = "default", description = "The topic does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn topic_configs(
    State(handles): State<NodeHandles>,
    InPath(topic): InPath<String>,
) -> Result<Json<Vec<TopicConfig>>, Problem> {
    let topic = find(&handles, &topic)?;
    let mut configs = Vec::new();
    for config in handles.image().configs().describe_topic(&topic, Some(handles.node_id()), &Default::default()) {
        configs.push(TopicConfig { key: config.name, value: config.value, set: config.source == Source::Topic });
    }
    Ok(Json(configs))
}

/// Changes configs of a topic
#[utoipa::path(post, path = "/v1/topics/{topic}/configs", tag = "topics", params(("topic" = String, Path, description = "The topic's name")),
    request_body = TopicConfigsChange,
    responses((status = 200, description = "The configs whose value changed", body = Vec<SettingChanged>),
        (status = "default",
            description = "The topic does not exist, or a key or a value is rejected; nothing is changed",
            body = Problem, content_type = "application/problem+json")))]
pub async fn change_topic_configs(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(topic): InPath<String>,
    InBody(change): InBody<TopicConfigsChange>,
) -> Result<Json<Vec<SettingChanged>>, Problem> {
    change.apply(&handles, &caller, ConfigResource::Topic(topic)).await
}
