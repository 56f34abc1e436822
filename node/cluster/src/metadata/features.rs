//! Lists and changes the cluster's feature levels, as Kafka's UpdateFeatures does.
//!
//! The feature `storage.version`, also called the *storage level*, is the cluster-wide format version, like Kafka's
//! `metadata.version`. It determines which stored formats the nodes may write (ADR 016). This file sets that level in a
//! new cluster, and checks it before a command is sent. Invariant: the level rises above the floor (`crate::floor`)
//! only after every registered node has told the controller's leader that it supports the level.
use std::collections::BTreeMap;
use std::time::Duration;

use model::NodeId;
use model::controller::security::{Authorization, SecurityChange};
use model::controller::{
    self, Code, Command, FEATURES, FeatureUpdate, FirstLevel, Image, Outcome, Reply, STORAGE_VERSION, UpdateFeatures,
};
use model::level::{Level, LevelTooLow};
use model::named::Named;
use model::planted::{self, Bug};
use node_base::config::InitialCredentials;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Metadata, outcome};
use crate::access::{Caller, Permit, Run};
use crate::{MetadataChangeError, floor};

/// How long a request on a starting node waits for the node's copy of the metadata to catch up with the format version
/// (`storage.version`) that its data directory has recorded.
const LEVEL_WAIT: Duration = Duration::from_secs(5);

/// A feature whose level applies to the whole cluster.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct FeatureReport {
    /// The name of the feature, as in Kafka tools.
    pub name: String,
    /// The current level; 0 means off.
    pub level: i16,
    /// The lowest level that this version supports.
    pub min: i16,
    /// The highest level that this version supports.
    pub max: i16,
}

/// A change of feature levels. Either all levels change or none does.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct FeatureChange {
    /// The new levels by feature name. A level may be lower than the current one.
    pub set: BTreeMap<String, i16>,
    /// If true, the change is checked but not made.
    pub dry_run: bool,
}

/// The cluster configs that a new cluster stores. The controller reads the built-in defaults when it applies a command,
/// so those can never change.
fn first_configs(level: i16) -> BTreeMap<String, String> {
    let mut configs = BTreeMap::new();
    if level >= Level::V8.number() {
        // As in Kafka, so that an automatically created topic keeps the order of records without keys.
        configs.insert("num.partitions".to_owned(), "1".to_owned());
    }
    configs
}

impl Metadata {
    /// Lists the cluster's versioned features, such as `storage.version`, with their current and supported levels, as
    /// `kafka-features.sh describe` does.
    pub fn features(&self) -> Vec<FeatureReport> {
        let image = self.base.image();
        let report = |feature: model::controller::Feature| FeatureReport {
            name: feature.name.to_owned(),
            level: image.feature(feature),
            min: feature.min,
            max: feature.max,
        };
        FEATURES.into_iter().map(report).collect()
    }

    /// Sets the levels of cluster-wide features, as Kafka's UpdateFeatures does, and returns all features with their
    /// resulting levels.
    ///
    /// # Errors
    /// The caller lacks permission, a feature or a level is rejected, or the controller cannot be reached.
    pub async fn change_features(
        &self,
        caller: &Caller,
        change: FeatureChange,
    ) -> Result<Vec<FeatureReport>, MetadataChangeError> {
        let update = |(name, level)| FeatureUpdate { name, level, may_lower: true };
        let updates = change.set.into_iter().map(update).collect();
        let command = Command::UpdateFeatures(UpdateFeatures { updates, validate_only: change.dry_run });
        for result in outcome::each(self.control(self.access.authorize(caller, Run, command)?).await?.outcome)? {
            result?;
        }
        Ok(self.features())
    }

    /// Sets a new cluster's format version (`storage.version`) to `level`, which all its initial nodes support. The
    /// same controller command stores the initial users, security settings and configs.
    pub(crate) async fn begin(&self, level: i16) -> Result<(), MetadataChangeError> {
        let first =
            FirstLevel { level, security: self.first_security(level), streams: false, configs: first_configs(level) };
        for result in outcome::each(self.control(Permit::node(Command::Begin(Named(first)))).await?.outcome)? {
            result?;
        }
        Ok(())
    }

    /// Checks that the cluster-wide format version (`storage.version`) is at least `level`. On a starting node, the
    /// local copy of the metadata can briefly show an older version than the node has recorded on disk, so the check
    /// waits a few seconds for that copy to catch up before it fails.
    pub(super) async fn require(&self, level: Level) -> Result<(), LevelTooLow> {
        let awaited = self.base.peers.directory().storage().min(level.number());
        let mut images = self.base.image_watch();
        let reached = images.wait_for(|image| image.feature(STORAGE_VERSION) >= awaited);
        drop(tokio::time::timeout(LEVEL_WAIT, reached).await);

        self.base.image().require(level)
    }

    /// Rejects a command that raises the cluster-wide format version (`storage.version`) unless each of `nodes` has
    /// reported that its release supports the new version. The raise to the floor needs no report from a silent node.
    /// Returns `None` if the command may proceed.
    pub(super) fn reject_unsupported_upgrade(
        &self,
        command: &Command,
        image: &Image,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Option<Reply> {
        let Command::Upgrade(update) = command else { return None };
        let level = update.storage_version()?;
        let directory = self.base.peers.directory();
        let known = |node: &NodeId| directory.storage_known_by(*node, image.nodes.get(node)?.store);
        let is_unready = |node: &NodeId| known(node).map_or(level > floor::LEVEL.number(), |known| known < level);
        let unready: Vec<String> = nodes.filter(is_unready).map(|node| node.to_string()).collect();
        if unready.is_empty() || planted::is(Bug::FinalizedUnasked) {
            return None;
        }
        let message = format!(
            "{} cannot be {level} yet: the controller cannot confirm that this version is supported by node {}. \
             Upgrade and start each listed node, or remove it with `flotilla node rm`",
            STORAGE_VERSION.name,
            unready.join(", node ")
        );
        let rejection = controller::Error { code: Code::InvalidUpdateVersion, message };
        let outcome = Outcome::Each(update.updates.iter().map(|_| Err(rejection.clone())).collect());
        Some(Reply { version: image.version, outcome })
    }

    /// Returns the initial security settings of a cluster that is bootstrapped with `secure = true`: TLS,
    /// authentication and authorization are all required. The controller applies these settings atomically, and only
    /// once.
    fn first_security(&self, level: i16) -> Vec<SecurityChange> {
        if !self.access.settings().is_secure {
            return Vec::new();
        }
        let mut changes = vec![
            SecurityChange::RequireTls(true),
            SecurityChange::RequireLogin(true),
            SecurityChange::Authorize(Authorization::Closed),
            SecurityChange::MakeStrict,
        ];
        match InitialCredentials::decode(&self.access.settings().initial_credentials) {
            Some(credentials) => changes.extend(credentials.into_changes(level)),
            // If the cluster's certificate authority cannot be created, the node stays unready, and its readiness
            // message tells the operator what to do.
            None => changes.extend(self.access.new_authority().ok().map(SecurityChange::FirstAuthority)),
        }
        changes
    }
}
