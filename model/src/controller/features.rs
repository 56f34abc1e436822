//! Cluster-wide feature levels, which Kafka's UpdateFeatures changes (KIP-584).
//!
//! During a rolling upgrade, an old node cannot read what a new release could write. A release therefore uses a new
//! stored format only after the feature `storage.version`, the *storage level*, has been raised. An operator finalizes
//! the level when all nodes support it. A new cluster sets its first level when it is bootstrapped.
//!
//! Invariants: every feature is at a supported level, and the storage level never decreases. A feature that was never
//! set has its default level, `Feature::founded`, which no release may change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::controller::image::{Configs, Settings, change_automation};
use crate::controller::security::SecurityChange;
use crate::controller::{Code, Error, Image, desired, security};
use crate::level::{Level, LevelTooLow};
use crate::named::is_default;

/// A feature flag as in Kafka (KIP-584), such as `group.version`. The whole cluster uses one level of each feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The feature's name as Kafka's tools show it, such as `group.version`.
    pub name: &'static str,
    /// The feature's lowest level that this release of Flotilla supports. Level 0 means that the feature is off.
    pub min: i16,
    pub max: i16,
    /// The level that the feature has until it is explicitly set.
    pub founded: i16,
}

/// The feature that enables Kafka's new consumer rebalance protocol (KIP-848).
pub const GROUP_VERSION: Feature = Feature { name: "group.version", min: 0, max: 1, founded: 1 };
/// Kafka's `metadata.version`, fixed at level 25, which means Kafka 4.0. It is only reported to clients and tools.
pub const METADATA_VERSION: Feature = Feature { name: "metadata.version", min: 25, max: 25, founded: 25 };
/// The *storage level*: the cluster-wide version of the formats of Raft commands, snapshots and other data on disk. It
/// is raised when all nodes support the new level, and never lowered, because older releases cannot read newer formats.
pub const STORAGE_VERSION: Feature =
    Feature { name: "storage.version", min: 1, max: Level::NEWEST.number(), founded: 1 };
/// The version of Kafka's transaction protocol that clients are told to use. At level 2, a producer gets a new epoch
/// after each transaction (KIP-890); the older protocol is still accepted. Reported as 0 until `storage.version` is 5.
pub const TRANSACTION_VERSION: Feature = Feature { name: "transaction.version", min: 0, max: 2, founded: 2 };
/// Level 1 of this feature enables share groups (KIP-932), and level 2 adds their dead-letter topics (KIP-1191). The
/// level is 0 until `storage.version` is 5.
pub const SHARE_VERSION: Feature = Feature { name: "share.version", min: 0, max: 2, founded: 2 };
/// The feature flags that are reported to Kafka clients. The controller's state machine must not read this list: it
/// differs between releases, so replicas would diverge during a rolling upgrade.
pub const FEATURES: [Feature; 5] =
    [GROUP_VERSION, METADATA_VERSION, SHARE_VERSION, STORAGE_VERSION, TRANSACTION_VERSION];

/// Kafka's UpdateFeatures, which changes feature levels. Either all of its updates take effect, or none does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateFeatures {
    pub updates: Vec<FeatureUpdate>,
    pub validate_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureUpdate {
    pub name: String,
    pub level: i16,
    /// Whether the requested level may be lower than the feature's current level. Otherwise, a downgrade is rejected.
    pub may_lower: bool,
}

/// The settings that a new cluster starts with, including its `storage.version`, which must be at least 4.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstLevel {
    pub level: i16,
    /// The initial security settings, such as users. The command that initializes the cluster applies them, so that the
    /// cluster is never unprotected.
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: Vec<SecurityChange>,
    /// Replay only: enables RabbitMQ streams for nodes of 0.5.0 and earlier.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams: bool,
    /// The cluster configs that the new cluster starts with. Set only if the cluster starts with `storage.version` 8 or
    /// higher, because older releases cannot decode this field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub configs: Configs,
}

impl UpdateFeatures {
    /// The level that this UpdateFeatures requests for `storage.version`, or `None` if it changes only other features.
    pub fn storage_version(&self) -> Option<i16> {
        self.updates.iter().find(|update| update.name == STORAGE_VERSION.name).map(|update| update.level)
    }
}

impl Settings {
    fn feature(&self, feature: Feature) -> i16 {
        if [SHARE_VERSION, TRANSACTION_VERSION].contains(&feature) && !self.has(Level::V5) {
            return 0;
        }
        self.features.get(feature.name).copied().unwrap_or(feature.founded)
    }

    /// Whether the cluster's storage level (`storage.version`) is at least `level`.
    pub fn has(&self, level: Level) -> bool {
        self.feature(STORAGE_VERSION) >= level.number()
    }
}

impl Image {
    /// The cluster's current level of `feature`.
    pub fn feature(&self, feature: Feature) -> i16 {
        self.settings.feature(feature)
    }

    /// Checks that the cluster's storage level (`storage.version`) is at least `level`.
    ///
    /// # Errors
    /// The storage level is lower.
    pub fn require(&self, level: Level) -> Result<(), LevelTooLow> {
        level.require(self.feature(STORAGE_VERSION))
    }

    /// Whether the cluster's `storage.version` is at least 3, so that the image can hold annotations.
    pub(crate) fn has_level3(&self) -> bool {
        self.settings.has(Level::V3)
    }
}

/// Sets the `storage.version` and the other settings that a new cluster starts with. Returns false and changes nothing
/// if the cluster already has version 4 or higher, or if the requested version is below 4.
pub(super) fn set_first_level(image: &mut Image, first: FirstLevel) -> bool {
    let FirstLevel { level, security, streams, configs } = first;
    if image.settings.has(Level::V4) || level < Level::V4.number() {
        return false;
    }

    let settings = Arc::make_mut(&mut image.settings);
    settings.features.insert(STORAGE_VERSION.name.to_owned(), level);
    for (key, value) in configs {
        settings.cluster.entry(key).or_insert(value);
    }
    let sections = Arc::make_mut(&mut settings.sections);
    sections.founded_at = Some(level);
    sections.streams_enabled |= streams;
    security::secure(image, security);
    true
}

/// Applies Kafka's UpdateFeatures, and returns one result for each feature. `storage.version` can be set only if
/// `is_upgrade` is true. The same request may then set features that need the new version, such as `share.version`.
pub(super) fn update_features(image: &mut Image, update: UpdateFeatures, is_upgrade: bool) -> Vec<Result<(), Error>> {
    let mut known = vec![GROUP_VERSION, METADATA_VERSION];
    if is_upgrade {
        known.push(STORAGE_VERSION);
    }
    if image.settings.has(Level::V5) || (is_upgrade && update.storage_version() >= Some(Level::V5.number())) {
        known.extend([SHARE_VERSION, TRANSACTION_VERSION]);
    }

    let results: Vec<_> = update.updates.iter().map(|update| check_feature(image, update, &known)).collect();
    if results.iter().all(Result::is_ok) {
        let had_automation = image.settings.has(Level::V7);
        let had_desired_replicas = image.settings.has(Level::V8);
        let levels = &mut Arc::make_mut(&mut image.settings).features;
        levels.extend(update.updates.into_iter().map(|update| (update.name, update.level)));

        // Older releases did not record which nodes lack their share of the replicas. Once an operator enables
        // automatic balancing in the upgraded cluster, its first plan therefore considers every node.
        if !had_automation && !image.topics.is_empty() {
            let nodes = image.nodes.keys().copied().collect();
            change_automation(image, |state| state.newcomers = nodes);
        }
        if !had_desired_replicas {
            desired::record_older_queues(image);
        }
        return results;
    }
    // One rejected update fails the whole request, as in Kafka.
    let spoiled = || Error::new(Code::InvalidUpdateVersion, "another feature update in the request was rejected");
    results.into_iter().map(|result| result.and_then(|()| Err(spoiled()))).collect()
}

fn check_feature(image: &Image, update: &FeatureUpdate, known: &[Feature]) -> Result<(), Error> {
    let FeatureUpdate { name, level, may_lower } = update;
    let reject = |why: String| {
        Err(Error::new(Code::InvalidUpdateVersion, format!("Invalid update version {level} for feature {name}. {why}")))
    };
    let Some(feature) = known.iter().copied().find(|feature| feature.name == name) else {
        return reject("The cluster does not support this feature.".to_owned());
    };
    let Feature { min, max, .. } = feature;
    let present = image.feature(feature);
    match *level {
        level if level < min || level > max => reject(format!("Levels from {min} to {max} are supported.")),
        level if level < present && feature == STORAGE_VERSION => {
            reject(format!("The cluster stores at level {present}: what it wrote could not be read at a lower one."))
        }
        level if level < present && !may_lower => reject(format!(
            "Can't downgrade the version of this feature from {present} without the upgrade type set to a downgrade."
        )),
        _ => Ok(()),
    }
}
