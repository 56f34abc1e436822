//! What the controller stores from level 3 of `storage.version` on (ADR 016), and the commands that wait for that
//! level. The types of level 1 keep their bytes: a field that they gain is `#[serde(skip)]` there, and is stored in
//! [`Level3`]. Invariant: below level 3 the image holds none of this state, so version 1 of the snapshot loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::image::Configs;
use super::topology::{Declared, VhostMetadata};
use super::{Command, ConfigResource, Image, Outcome, Placing, STORAGE_VERSION};

/// The level of [`STORAGE_VERSION`] that this module describes.
pub const LEVEL: i16 = 3;

/// The state that version 2 of the snapshot has behind the fields of version 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Level3 {
    /// Configs of groups and of subscriptions to client metrics.
    pub configs: BTreeMap<ConfigResource, Configs>,
    /// Arguments of queues, exchanges and policies as clients gave them.
    pub declared: Declared,
    /// Descriptions, tags and default queue types, by virtual host.
    pub vhosts: BTreeMap<String, VhostMetadata>,
}

impl Command {
    /// Whether builds below level 3 cannot decode the command, or would apply it with another result.
    pub fn needs_level3(&self) -> bool {
        match self {
            Command::AlterConfigs(alter) => alter.changes.iter().any(|(resource, _)| resource.needs_level3()),
            Command::IncrementalAlterConfigs(alter) => {
                alter.changes.iter().any(|change| change.resource.needs_level3())
            }
            Command::Topology(command) | Command::Place { what: Placing::Topology(command), .. } => {
                command.change.needs_level3()
            }
            _ => false,
        }
    }

    /// The outcome of a command that needs level 3 while the cluster stores at a lower level.
    pub fn refused_below_level3(&self) -> Outcome {
        self.refused(&format!(
            "this change needs level {LEVEL} of {}: upgrade every node, then run `flotilla cluster features finalize`",
            STORAGE_VERSION.name
        ))
    }
}

impl Image {
    /// Whether the cluster stores at level 3 or above.
    pub fn has_level3(&self) -> bool {
        self.feature(STORAGE_VERSION) >= LEVEL
    }

    /// The state of level 3, for a snapshot and for counting its bytes.
    pub(super) fn level3(&self) -> Level3 {
        Level3 {
            configs: (*self.settings.named).clone(),
            declared: Declared::of(&self.topology),
            vhosts: self.vhost_metadata(),
        }
    }

    /// Adds the state of level 3 to an image that was restored from the rest of its snapshot.
    pub(super) fn restore_level3(&mut self, state: Level3) {
        // The topology is built with its declared arguments.
        let Level3 { configs, declared: _, vhosts } = state;
        self.restore_vhost_metadata(vhosts);
        Arc::make_mut(&mut self.settings).named = Arc::new(configs);
    }
}
