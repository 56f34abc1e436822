//! Administration of topics and configs over the Kafka protocol.

use std::collections::BTreeMap;

use model::balance::Move;
use model::controller::topology::LogKind;
use wire::kafka::ErrorCode;
use wire::kafka::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use wire::kafka::messages::create_partitions::CreatePartitionsTopic;
use wire::kafka::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use wire::kafka::messages::delete_topics::DeleteTopicState;
use wire::kafka::messages::describe_configs::DescribeConfigsResource;
use wire::kafka::messages::describe_log_dirs::DescribeLogDirsResult;
use wire::kafka::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use wire::kafka::messages::list_partition_reassignments::OngoingTopicReassignment;
use wire::kafka::messages::{
    AlterPartitionReassignmentsRequest, CreatePartitionsRequest, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DescribeConfigsRequest, DescribeLogDirsRequest, IncrementalAlterConfigsRequest,
    ListPartitionReassignmentsRequest,
};

use crate::{Client, Error, text};

const TIMEOUT_MS: i32 = 15_000;
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;
const TOPICS_PER_REQUEST: usize = 1_000;

/// One change of a topic's or a group's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigChange {
    /// Sets a key.
    Set(String, String),
    /// Back to the default.
    Unset(String),
}

/// One key of a topic's or a group's configuration.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct ConfigEntry {
    /// Kafka's name.
    pub name: String,
    pub value: Option<String>,
    /// Set on the topic or group itself, not inherited.
    pub own: bool,
}

fn code(code: i16) -> ErrorCode {
    ErrorCode::from_i16(code).unwrap_or(ErrorCode::UnknownServerError)
}

fn creatable(name: &str, partitions: i32, replication: i16, configs: &[(String, String)]) -> CreatableTopic {
    let config = |(name, value): &(String, String)| CreatableTopicConfig {
        name: text(name),
        value: Some(text(value)),
        ..Default::default()
    };
    CreatableTopic {
        name: text(name),
        num_partitions: partitions,
        replication_factor: replication,
        configs: configs.iter().map(config).collect(),
        ..Default::default()
    }
}

impl Client {
    /// Checks that [`Self::create_topic`] would succeed, and gives the value that each config key would have (KIP-525).
    pub async fn preview_topic(
        &self,
        name: &str,
        partitions: i32,
        replication: i16,
        configs: &[(String, String)],
    ) -> Result<BTreeMap<String, String>, Error> {
        let topics = vec![creatable(name, partitions, replication, configs)];
        let request = CreateTopicsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only: true, ..Default::default() };
        let outcome = |answer: &CreateTopicsResponse| code(answer.topics.first().map_or(0, |topic| topic.error_code));
        let answer = self.call(&request, outcome).await?.topics.into_iter().next().ok_or(Error::NoLeader)?;
        Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))?;

        let configs = answer.configs.into_iter().flatten();
        Ok(configs.filter_map(|config| Some((config.name.to_string(), config.value?.to_string()))).collect())
    }

    /// Creates a topic; -1 takes the cluster's default.
    pub async fn create_topic(
        &self,
        name: &str,
        partitions: i32,
        replication: i16,
        configs: &[(String, String)],
    ) -> Result<(), Error> {
        let topic = creatable(name, partitions, replication, configs);
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
        let outcome = |answer: &CreateTopicsResponse| answer.topics.first().map_or(0, |topic| topic.error_code);
        let late = ErrorCode::RequestTimedOut;
        // A timeout is not retried: the topic exists without leaders, so a retry would get TOPIC_ALREADY_EXISTS.
        let again = |answer: &_| Some(code(outcome(answer))).filter(|code| *code != late).unwrap_or(ErrorCode::None);
        let response = self.call(&request, again).await?;
        if outcome(&response) == late.code() && self.partitions(name, false).await.is_ok() {
            return Ok(());
        }
        let answer = response.topics.first().ok_or(Error::NoLeader)?;
        Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))
    }

    /// Deletes a topic and its records.
    pub async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        let topic = DeleteTopicState { name: Some(text(name)), ..Default::default() };
        let request = DeleteTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = self.any().await?.call(&request).await?;
        let answer = response.responses.first().ok_or(Error::NoLeader)?;
        if code(answer.error_code) == ErrorCode::UnknownTopicOrPartition {
            return Err(Error::UnknownTopic(name.to_owned()));
        }
        Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))
    }

    /// Raises the number of partitions to `count`.
    pub async fn grow_topic(&self, name: &str, count: i32) -> Result<(), Error> {
        let topic = CreatePartitionsTopic { name: text(name), count, ..Default::default() };
        let request = CreatePartitionsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = self.any().await?.call(&request).await?;
        let answer = response.results.first().ok_or(Error::NoLeader)?;
        Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))
    }

    /// Begins to move replicas of a topic's partitions.
    pub async fn reassign(&self, name: &str, moves: &[Move]) -> Result<(), Error> {
        let partition = |one: &Move| ReassignablePartition {
            partition_index: one.index.0,
            replicas: Some(one.to.iter().map(|node| node.0.cast_signed()).collect()),
            ..Default::default()
        };
        let partitions = moves.iter().map(partition).collect();
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic { name: text(name), partitions, ..Default::default() }],
            allow_replication_factor_change: true,
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let response = self.call(&request, |response| code(response.error_code)).await?;
        Error::check(response.error_code)?;
        response.responses.iter().flat_map(|topic| &topic.partitions).try_for_each(|answer| {
            Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))
        })
    }

    /// The log directories of a broker, with their free space and the sizes of their replicas.
    pub async fn log_dirs(&self, broker: i32) -> Result<Vec<DescribeLogDirsResult>, Error> {
        let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
        let response = self.broker(broker).await?.call(&request).await?;
        Error::check(response.error_code)?;
        Ok(response.results)
    }

    /// The partitions that are being reassigned, by topic.
    pub async fn reassignments(&self) -> Result<Vec<OngoingTopicReassignment>, Error> {
        let request = ListPartitionReassignmentsRequest { topics: None, timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = self.call(&request, |response| code(response.error_code)).await?;
        Error::check(response.error_code)?;
        Ok(response.topics)
    }

    /// Changes a topic's configuration.
    pub async fn alter_topic(&self, name: &str, changes: &[ConfigChange]) -> Result<(), Error> {
        self.alter_configs(TOPIC, name, changes).await
    }

    /// Changes the configuration of a group, which need not exist.
    pub async fn alter_group(&self, name: &str, changes: &[ConfigChange]) -> Result<(), Error> {
        self.alter_configs(GROUP, name, changes).await
    }

    async fn alter_configs(&self, resource_type: i8, name: &str, changes: &[ConfigChange]) -> Result<(), Error> {
        let change = |change: &ConfigChange| match change {
            ConfigChange::Set(name, value) => AlterableConfig {
                name: text(name),
                config_operation: 0,
                value: Some(text(value)),
                ..Default::default()
            },
            ConfigChange::Unset(name) => {
                AlterableConfig { name: text(name), config_operation: 1, value: None, ..Default::default() }
            }
        };
        let resource = AlterConfigsResource {
            resource_type,
            resource_name: text(name),
            configs: changes.iter().map(change).collect(),
            ..Default::default()
        };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.any().await?.call(&request).await?;
        let answer = response.responses.first().ok_or(Error::NoLeader)?;
        Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))
    }

    /// The kinds of log that these topics hold, as far as the node names them.
    pub async fn kinds(&self, names: &[&str]) -> Result<BTreeMap<String, LogKind>, Error> {
        let configs = self.configs_of_topics(names, &[LogKind::CONFIG]).await?.into_iter();
        Ok(configs.filter_map(|(name, values)| Some((name, LogKind::of_key(values.get(LogKind::CONFIG)?)?))).collect())
    }

    /// The values of some keys, by topic. A topic that cannot be described has no values.
    pub async fn configs_of_topics(
        &self,
        names: &[&str],
        keys: &[&str],
    ) -> Result<BTreeMap<String, BTreeMap<String, String>>, Error> {
        let resource = |name: &&str| DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: text(name),
            configuration_keys: Some(keys.iter().copied().map(text).collect()),
            ..Default::default()
        };
        let mut topics = BTreeMap::new();
        for some in names.chunks(TOPICS_PER_REQUEST) {
            let request =
                DescribeConfigsRequest { resources: some.iter().map(resource).collect(), ..Default::default() };
            for result in self.any().await?.call(&request).await?.results {
                let values =
                    result.configs.into_iter().filter_map(|it| Some((it.name.to_string(), it.value?.to_string())));
                topics.insert(result.resource_name.to_string(), values.collect());
            }
        }
        Ok(topics)
    }

    /// The value of one config on any one node; `None` if that node lacks the key.
    pub async fn broker_config(&self, key: &str) -> Result<Option<String>, Error> {
        let resource = DescribeConfigsResource {
            resource_type: BROKER,
            configuration_keys: Some(vec![text(key)]),
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.any().await?.call(&request).await?;
        let mut configs = response.results.into_iter().flat_map(|result| result.configs);
        Ok(configs.find_map(|config| config.value).map(|value| value.to_string()))
    }

    /// A topic's configuration, all keys.
    pub async fn topic_configs(&self, name: &str) -> Result<Vec<ConfigEntry>, Error> {
        const FROM_TOPIC: i8 = 1;
        self.all_configs(TOPIC, name, FROM_TOPIC).await
    }

    /// A group's configuration, all keys.
    pub async fn group_configs(&self, group: &str) -> Result<Vec<ConfigEntry>, Error> {
        const FROM_GROUP: i8 = 8;
        self.all_configs(GROUP, group, FROM_GROUP).await
    }

    async fn all_configs(&self, resource_type: i8, name: &str, own_source: i8) -> Result<Vec<ConfigEntry>, Error> {
        let resource = DescribeConfigsResource { resource_type, resource_name: text(name), ..Default::default() };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.any().await?.call(&request).await?;
        let answer = response.results.into_iter().next().ok_or(Error::NoLeader)?;
        Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))?;
        let entry = |config: wire::kafka::messages::describe_configs::DescribeConfigsResourceResult| ConfigEntry {
            name: config.name.to_string(),
            value: config.value.map(|value| value.to_string()),
            own: config.config_source == own_source,
        };
        Ok(answer.configs.into_iter().map(entry).collect())
    }
}
