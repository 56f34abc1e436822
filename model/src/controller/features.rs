//! Cluster-wide feature levels, which Kafka's UpdateFeatures changes (KIP-584).
//!
//! During a rolling upgrade, an old node cannot read what a new release could write. A release therefore uses a new
//! stored format only after the feature `storage.version`, the *storage level*, has been raised. An operator finalizes
//! the level when all nodes support it. A new cluster sets its first level when it is bootstrapped.
//!
//! Invariants: every feature is at a supported level, and the storage level never decreases. A feature that was never
//! set has its default level, `Feature::founded`, which no release may change.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::controller::image::Settings;
use crate::controller::security::SecurityChange;
use crate::controller::{Code, Error, Image, security};
use crate::level::{Level, LevelTooLow};
use crate::named::is_default;

/// A versioned capability that has one level in the whole cluster, because nodes or clients must agree on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The name that Kafka's tools use.
    pub name: &'static str,
    /// The feature's lowest level that this release of Flotilla supports. Level 0 means that the feature is off.
    pub min: i16,
    pub max: i16,
    /// The default level, which applies until the feature is set.
    pub founded: i16,
}

/// Consumer groups that use the new rebalance protocol (KIP-848).
pub const GROUP_VERSION: Feature = Feature { name: "group.version", min: 0, max: 1, founded: 1 };
/// The Kafka version reported to clients and tools: 25 is 4.0. No behaviour depends on it.
pub const METADATA_VERSION: Feature = Feature { name: "metadata.version", min: 25, max: 25, founded: 25 };
/// The storage level (`storage.version`), which versions the data directories, commands, rows and snapshots. It is
/// raised when all nodes support the new level. It is never lowered, because an older release cannot read the newer
/// formats.
pub const STORAGE_VERSION: Feature =
    Feature { name: "storage.version", min: 1, max: Level::NEWEST.number(), founded: 1 };
/// The transaction protocol. From level 2 on, a producer gets a new epoch at the end of each transaction (KIP-890). The
/// feature is 0 below storage level 5 (`storage.version`). Flotilla serves both protocols at every level of the
/// feature.
pub const TRANSACTION_VERSION: Feature = Feature { name: "transaction.version", min: 0, max: 2, founded: 2 };
/// Share groups (KIP-932); from 2 on with dead letters (KIP-1191). It is 0 below storage level 5 (`storage.version`).
pub const SHARE_VERSION: Feature = Feature { name: "share.version", min: 0, max: 2, founded: 2 };
/// The features that are reported to clients. Applying a command never reads this list, because it differs between
/// releases.
pub const FEATURES: [Feature; 5] =
    [GROUP_VERSION, METADATA_VERSION, SHARE_VERSION, STORAGE_VERSION, TRANSACTION_VERSION];

/// The levels that were set, by feature name.
pub type Levels = BTreeMap<String, i16>;

/// Kafka's UpdateFeatures, which changes feature levels. Either all of its updates take effect, or none does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateFeatures {
    pub updates: Vec<FeatureUpdate>,
    pub validate_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureUpdate {
    pub name: String,
    /// The level to set the feature to.
    pub level: i16,
    /// Whether the update may be a downgrade.
    pub may_lower: bool,
}

/// The initial settings of a new cluster that starts at storage level 4 or higher (`storage.version`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstLevel {
    pub level: i16,
    /// Security changes that take effect in the same command, so that the cluster is never unprotected.
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: Vec<SecurityChange>,
    /// Enables RabbitMQ streams. Set only if `level` is 6 or higher, because older builds cannot decode the field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams: bool,
}

impl UpdateFeatures {
    /// The requested level of [`STORAGE_VERSION`], if the updates include that feature.
    pub fn storage_version(&self) -> Option<i16> {
        self.level_of(STORAGE_VERSION)
    }

    pub(crate) fn level_of(&self, feature: Feature) -> Option<i16> {
        self.updates.iter().find(|update| update.name == feature.name).map(|update| update.level)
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

    /// The cluster's level of the feature `transaction.version`, which selects the transaction protocol.
    pub fn transaction_version(&self) -> i16 {
        self.feature(TRANSACTION_VERSION)
    }

    /// Checks that the cluster's storage level (`storage.version`) is at least `level`.
    ///
    /// # Errors
    /// The storage level is lower.
    pub fn require(&self, level: Level) -> Result<(), LevelTooLow> {
        level.require(self.feature(STORAGE_VERSION))
    }

    /// Whether the storage level (`storage.version`) is at least 3. Below level 3, the features of that level fall back
    /// to an older behavior. In contrast, a command that needs level 4 or higher is rejected before it is proposed.
    pub fn has_level3(&self) -> bool {
        self.settings.has(Level::V3)
    }
}

/// Sets the first storage level (`storage.version`) of a new cluster, and records that the cluster started at this
/// level. Returns false and changes nothing if the cluster already has level 4 or higher, or if `level` is below 4.
pub(super) fn set_first_level(image: &mut Image, FirstLevel { level, security, streams }: FirstLevel) -> bool {
    if image.settings.has(Level::V4) || level < Level::V4.number() {
        return false;
    }

    let settings = Arc::make_mut(&mut image.settings);
    settings.features.insert(STORAGE_VERSION.name.to_owned(), level);
    let sections = Arc::make_mut(&mut settings.sections);
    sections.founded_at = Some(level);
    sections.streams_enabled |= streams;
    security::secure(image, security);
    true
}

/// Sets feature levels, and returns one result for each update. Only `Command::Upgrade` may set `storage.version`. That
/// command may also set the features that the new level introduces, as `flotilla cluster features finalize` does.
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
        let levels = &mut Arc::make_mut(&mut image.settings).features;
        levels.extend(update.updates.into_iter().map(|update| (update.name, update.level)));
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
