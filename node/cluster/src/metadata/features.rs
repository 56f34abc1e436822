//! The features of the cluster and their levels, for operators. Kafka's UpdateFeatures changes the same.
//! Invariant: `storage.version` rises only to a level that every registered node has shown the controller's leader to
//! know.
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
use crate::NotSet;
use crate::access::{Caller, Permit, Run};

/// Between two attempts to begin a new cluster at its founders' level.
const RETRY: Duration = Duration::from_millis(200);
/// How long a request waits for the image to reach the level of the data directory.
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

impl Metadata {
    /// All features, by name.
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

    /// Sets feature levels and returns all features.
    ///
    /// # Errors
    /// A feature or a level is rejected, or the controller cannot be reached.
    pub async fn change_features(&self, caller: &Caller, change: FeatureChange) -> Result<Vec<FeatureReport>, NotSet> {
        let update = |(name, level)| FeatureUpdate { name, level, may_lower: true };
        let updates = change.set.into_iter().map(update).collect();
        let command = Command::UpdateFeatures(UpdateFeatures { updates, validate_only: change.dry_run });
        for result in outcome::each(self.control(self.access.authorize(caller, Run, command)?).await?.outcome)? {
            result?;
        }
        Ok(self.features())
    }

    /// Raises a new cluster to the level of `storage.version` that its founders agreed on.
    pub async fn begin_storage(self, level: i16) {
        while self.base.image().feature(STORAGE_VERSION) < level {
            let begun = if level >= Level::V4.number() {
                // Other clusters keep the released default, in which the type `stream` creates an ordinary queue.
                let streams = level >= Level::V6.number() && !self.access.settings().initial_credentials.is_empty();
                let first = FirstLevel { level, security: self.first_security(level), streams };
                self.control(Permit::node(Command::Begin(Named(first)))).await.map(drop).map_err(NotSet::from)
            } else {
                let set = BTreeMap::from([(STORAGE_VERSION.name.to_owned(), level)]);
                self.change_features(&Caller::owner(), FeatureChange { set, dry_run: false }).await.map(drop)
            };
            if let Err(error) = begun {
                tracing::debug!(?error, level, "cannot set the initial storage.version; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Waits briefly until the image of a node that starts has the level of its data directory.
    pub async fn await_level(&self) {
        let _or_lower = self.require(Level::V4).await;
    }

    /// Checks that the cluster stores at `level` or above. The image of a new cluster, or of a node that starts,
    /// reaches the level of the data directory a moment late: a rejection waits for that.
    pub async fn require(&self, level: Level) -> Result<(), LevelTooLow> {
        let awaited = self.base.peers.directory().storage().min(level.number());
        let mut images = self.base.image_watch();
        let reached = images.wait_for(|image| image.feature(STORAGE_VERSION) >= awaited);
        drop(tokio::time::timeout(LEVEL_WAIT, reached).await);

        self.base.image().require(level)
    }

    /// For the features of level 3 that have a fallback below it. A newer feature has none: the gate rejects it.
    pub async fn has_level3(&self) -> bool {
        self.require(Level::V3).await.is_ok()
    }

    /// The rejection of a command that raises `storage.version` to a level that one of `nodes` may not know.
    pub(super) fn too_early(
        &self,
        command: &Command,
        image: &Image,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Option<Reply> {
        let Command::Upgrade(update) = command else { return None };
        // Builds below level 2 do not understand the command itself.
        let level = update.storage_version()?.max(Level::V2.number());
        let directory = self.base.peers.directory();
        let known = |node: &NodeId| directory.storage_known_by(*node, image.nodes.get(node)?.store);
        let unready: Vec<String> =
            nodes.filter(|node| known(node).is_none_or(|known| known < level)).map(|node| node.to_string()).collect();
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

    /// The security settings with which a `secure` cluster starts. The controller applies them together, and only once.
    pub(super) fn first_security(&self, level: i16) -> Vec<SecurityChange> {
        if !self.access.settings().is_secure {
            return Vec::new();
        }
        let mut changes = vec![
            SecurityChange::RequireTls(true),
            SecurityChange::RequireLogin(true),
            SecurityChange::Authorize(Authorization::Closed),
        ];
        if Level::V5.require(level).is_ok() {
            changes.push(SecurityChange::MakeStrict);
        }
        match InitialCredentials::decode(&self.access.settings().initial_credentials) {
            Some(credentials) => changes.extend(credentials.into_changes()),
            // Without a CA the node is not ready, and says what to do.
            None => changes.extend(self.access.new_authority().ok().map(SecurityChange::FirstAuthority)),
        }
        changes
    }
}
