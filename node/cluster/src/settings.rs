//! Lists and changes dynamic configs and client quotas.
//!
//! Configs are stored in the controller, for the cluster, a node, a topic or a group. The operator's tools use this
//! component, and Kafka's config APIs read and change the same values. Reads use this node's copy of the metadata. A
//! change is first normalized (`intake`), then authorized, checked against the protection of streams (`alter`) and sent
//! to the controller, which validates the values. If one key is rejected, none of the resource's keys change. After a
//! timeout, the change may still have been made.
//!
//! Quotas (`quotas`) are stored in the controller too, but each quota change succeeds or fails independently.
mod alter;
mod intake;
mod quotas;

use std::collections::BTreeMap;
use std::sync::Arc;

use model::controller::image::Configs;
use model::controller::{
    self, Code, Command, ConfigOp, ConfigResource, Described, IncrementalAlterConfigs, IncrementalChange, OpKind,
    Source,
};
use model::{NodeId, config};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::{Access, Caller, Run};
use crate::metadata::outcome;
use crate::{Base, Metadata, MetadataChangeError};
pub use intake::{ConfigIntake, unknown_setting};

/// One setting of the cluster.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Setting {
    /// The name of the setting, as in Kafka.
    pub key: String,
    /// The value on nodes that do not override it.
    pub value: Option<String>,
    /// The default value. Null for a setting that comes from the node's config file.
    pub default: Option<String>,
    /// Whether the value was set for the whole cluster.
    pub set: bool,
    /// The values that override the setting on individual nodes, by node id.
    pub nodes: BTreeMap<u32, String>,
    /// Whether the setting comes from each node's config file and cannot be changed here.
    pub read_only: bool,
    /// Whether the value is only stored and reported, and has no effect. `documentation` gives the reason.
    pub hint: bool,
    /// What the setting does.
    pub documentation: String,
}

/// A change of settings. Either all keys change or none does.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SettingsChange {
    /// The node to change the settings for. If absent, they change for the whole cluster.
    pub node: Option<u32>,
    /// The new values by key.
    pub set: BTreeMap<String, String>,
    /// The keys to reset to their inherited or default value.
    pub unset: Vec<String>,
    /// If true, the change is checked and reported but not made.
    pub dry_run: bool,
}

/// A key that was changed.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct SettingChanged {
    /// The time of the change, in milliseconds since 1970.
    pub at_ms: i64,
    /// `cluster`, `node N`, `topic NAME`, `group NAME` or `client-metrics NAME`.
    pub of: String,
    /// The name of the setting.
    pub key: String,
    /// The value before the change. Null if the key was not set.
    pub before: Option<String>,
    /// The value after the change. Null if the key was unset.
    pub after: Option<String>,
}

/// Lists and changes client quotas, and the configs that can be changed without a restart, such as `retention.ms`.
#[derive(Clone)]
pub struct ClusterSettings {
    base: Arc<Base>,
    access: Access,
    metadata: Metadata,
}

impl ClusterSettings {
    pub(crate) fn new(base: Arc<Base>, access: Access, metadata: Metadata) -> Self {
        Self { base, access, metadata }
    }

    /// Lists every broker config with its cluster-wide value and its per-node overrides.
    pub fn list(&self) -> Vec<Setting> {
        let image = self.base.image();
        let described = image.configs().describe_broker(None, &Configs::new());
        let from_file = |name: &str| name == config::THREE_FOR_TWO && self.base.config.raft.three_replicas_for_two;
        let of_nodes = |key: &str| {
            let of_node = |(node, configs): (&NodeId, &Configs)| Some((node.0, configs.get(key)?.clone()));
            image.settings.nodes.iter().filter(|_| !config::is_cluster_wide(key)).filter_map(of_node).collect()
        };
        described
            .into_iter()
            .map(|Described { name, key, value, source, .. }| Setting {
                key: config::kafka_name(name).to_owned(),
                value: if from_file(name) && source == Source::Default { Some("true".to_owned()) } else { value },
                default: if from_file(name) { Some("true") } else { image.configs().broker_default(key) }
                    .map(str::to_owned),
                set: source == Source::Cluster,
                nodes: of_nodes(name),
                read_only: key.is_read_only(),
                hint: key.is_hint(),
                documentation: key.documentation(),
            })
            .collect()
    }

    /// Returns the recent config changes that the controller retains, including those of topics, newest first.
    pub fn changes(&self) -> Vec<SettingChanged> {
        let report = |change: &controller::ConfigChange| SettingChanged {
            at_ms: change.at_ms,
            of: change.resource.to_string(),
            key: change.key.clone(),
            before: change.before.clone(),
            after: change.after.clone(),
        };
        self.base.image().settings.changes.iter().rev().map(report).collect()
    }

    /// Changes broker configs for the cluster or for one node, and returns the configs whose value has changed.
    ///
    /// # Errors
    /// The caller lacks permission, a key or a value is rejected, or the controller cannot be reached.
    pub async fn change(
        &self,
        caller: &Caller,
        change: SettingsChange,
    ) -> Result<Vec<SettingChanged>, MetadataChangeError> {
        let resource = change.node.map_or(ConfigResource::Cluster, |node| ConfigResource::Node(NodeId(node)));
        self.change_configs(caller, resource, change.set, change.unset, change.dry_run).await
    }

    /// Sets and unsets configs of the cluster, a node, a topic or a consumer group, and returns the configs whose value
    /// has changed.
    ///
    /// # Errors
    /// See [`Self::change`].
    pub async fn change_configs(
        &self,
        caller: &Caller,
        resource: ConfigResource,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        dry_run: bool,
    ) -> Result<Vec<SettingChanged>, MetadataChangeError> {
        if let Some(key) = unset.iter().find(|key| set.contains_key(*key)) {
            let message = format!("{key} cannot be both set and unset");
            return Err(MetadataChangeError::Refused(controller::Error { code: Code::InvalidRequest, message }));
        }
        let set = set.into_iter().map(|(key, value)| ConfigOp { key, kind: OpKind::Set, value: Some(value) });
        let unset = unset.into_iter().map(|key| ConfigOp { key, kind: OpKind::Delete, value: None });

        let intake = self.config_intake();
        let before = self.base.image().configs().configs_of(&resource)?.clone();
        let mut ops = Vec::new();
        for op in set.chain(unset) {
            let op = intake.op(&resource, op)?;
            // Kafka's config APIs accept unknown broker config names, but this request comes from an operator's tool.
            // An unknown name is probably a typo, so reject it unless the cluster already stores that name.
            if resource.is_broker() && resource.key(&op.key).is_none() && !before.contains_key(&op.key) {
                let message = unknown_setting(&op.key);
                return Err(MetadataChangeError::Refused(controller::Error { code: Code::InvalidConfig, message }));
            }
            ops.push(op);
        }

        let changed: Vec<_> = ops.iter().filter(|op| before.get(&op.key) != op.value.as_ref()).cloned().collect();
        let changes = vec![IncrementalChange { resource: resource.clone(), ops }];
        let command = Command::IncrementalAlterConfigs(IncrementalAlterConfigs { changes, validate_only: dry_run });
        let command = self.access.authorize(caller, Run, command)?;
        let reply = Box::pin(self.alter_configs(command)).await?;
        outcome::only(outcome::each(reply.outcome)?)??;

        let at_ms = self.base.clock.wall_ms();
        let report = |op: ConfigOp| SettingChanged {
            at_ms,
            of: resource.to_string(),
            before: before.get(&op.key).cloned(),
            key: op.key,
            after: op.value,
        };
        Ok(changed.into_iter().map(report).collect())
    }
}
