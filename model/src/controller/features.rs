//! UpdateFeatures (KIP-584): which features of the cluster are final, and at which level.
//! Invariant: a feature is at a supported level. An unset feature is at its `founded` level, which no build may change.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::controller::image::Settings;
use crate::controller::security::SecurityChange;
use crate::controller::{Code, Error, Image, security};
use crate::level::{Level, LevelTooLow};
use crate::named::is_default;

/// Something that is switched for the whole cluster, since nodes or clients must agree on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// As Kafka's tools name it.
    pub name: &'static str,
    /// The lowest level that this version of Flotilla can work at; 0 is off.
    pub min: i16,
    pub max: i16,
    /// The level until an operator sets another.
    pub founded: i16,
}

/// Groups of the consumer protocol (KIP-848).
pub const GROUP_VERSION: Feature = Feature { name: "group.version", min: 0, max: 1, founded: 1 };
/// The Kafka version reported to clients and tools: 25 is 4.0. No behaviour depends on it.
pub const METADATA_VERSION: Feature = Feature { name: "metadata.version", min: 25, max: 25, founded: 25 };
/// What the cluster stores. A level is the number of the data directories' format, and of all that is written first at
/// that level: commands, rows, snapshots. Raised when all nodes know the new level; never lowered, since an older build
/// cannot read what was written since.
pub const STORAGE_VERSION: Feature =
    Feature { name: "storage.version", min: 1, max: Level::NEWEST.number(), founded: 1 };
/// The protocol of transactions: from 2 on, clients take a new epoch from each end (KIP-890). It is 0 below storage
/// level 5. Flotilla serves both protocols at every level of the feature.
pub const TRANSACTION_VERSION: Feature = Feature { name: "transaction.version", min: 0, max: 2, founded: 2 };
/// Share groups (KIP-932); from 2 on with dead letters (KIP-1191). It is 0 below storage level 5.
pub const SHARE_VERSION: Feature = Feature { name: "share.version", min: 0, max: 2, founded: 2 };
/// What is reported. Apply never reads this table, since it grows with the build.
pub const FEATURES: [Feature; 5] =
    [GROUP_VERSION, METADATA_VERSION, SHARE_VERSION, STORAGE_VERSION, TRANSACTION_VERSION];

/// The levels that were set, by feature name.
pub type Levels = BTreeMap<String, i16>;

/// Applies all updates or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateFeatures {
    pub updates: Vec<FeatureUpdate>,
    pub validate_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureUpdate {
    pub name: String,
    /// The new level.
    pub level: i16,
    /// Whether it may be lower than the present one.
    pub may_lower: bool,
}

/// The first `storage.version` of a new cluster, from level 4 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstLevel {
    pub level: i16,
    /// Closes the cluster in the same step, so that it is never open.
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: Vec<SecurityChange>,
    /// Enables RabbitMQ streams. Set only if `level` is 6 or higher, because older builds cannot decode the field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams: bool,
}

impl UpdateFeatures {
    /// The level of [`STORAGE_VERSION`] that is asked for, if one is.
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

    /// Whether the cluster stores at `level` or above.
    pub fn has(&self, level: Level) -> bool {
        self.feature(STORAGE_VERSION) >= level.number()
    }
}

impl Image {
    /// The level of a feature.
    pub fn feature(&self, feature: Feature) -> i16 {
        self.settings.feature(feature)
    }

    /// The level of [`TRANSACTION_VERSION`].
    pub fn transaction_version(&self) -> i16 {
        self.feature(TRANSACTION_VERSION)
    }

    /// Checks that the cluster stores at `level` or above.
    ///
    /// # Errors
    /// The cluster stores at a lower level.
    pub fn require(&self, level: Level) -> Result<(), LevelTooLow> {
        level.require(self.feature(STORAGE_VERSION))
    }

    /// For the features of level 3 that have a fallback below it. A newer feature has none: the gate rejects it.
    pub fn has_level3(&self) -> bool {
        self.settings.has(Level::V3)
    }
}

/// Raises a new cluster to its first level, and remembers that it was not upgraded. Tells whether it did so.
pub(super) fn begin(image: &mut Image, FirstLevel { level, security, streams }: FirstLevel) -> bool {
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

/// Sets levels of features; the results are those of the updates, in their order. Only an upgrade sets
/// `storage.version`, and it may also set the features of the level that it reaches, as `finalize` does.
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
