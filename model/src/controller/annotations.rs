//! What clients attach to groups, queues, exchanges, policies and virtual hosts. Stored from storage level 3 on.
//! The types of level 1 keep their bytes: they skip these fields, and a snapshot stores them in [`Annotations`].
//! Invariant: below level 3 the image holds no annotations, so version 1 of the snapshot loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::image::Configs;
use super::topology::{Declared, VhostMetadata};
use super::{ConfigResource, Image};

/// The state that version 2 of the snapshot has behind the fields of version 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotations {
    /// Configs of groups and of subscriptions to client metrics.
    pub configs: BTreeMap<ConfigResource, Configs>,
    /// Arguments of queues, exchanges and policies as clients gave them.
    pub declared: Declared,
    /// Descriptions, tags and default queue types, by virtual host.
    pub vhosts: BTreeMap<String, VhostMetadata>,
}

impl Image {
    /// The annotations, for a snapshot and for counting their bytes.
    pub(super) fn annotations(&self) -> Annotations {
        Annotations {
            configs: (*self.settings.named).clone(),
            declared: Declared::of(&self.topology),
            vhosts: self.vhost_metadata(),
        }
    }

    /// Adds the annotations to an image that was restored from the rest of its snapshot.
    pub(super) fn restore_annotations(&mut self, annotations: Annotations) {
        // The topology is built with its declared arguments.
        let Annotations { configs, declared: _, vhosts } = annotations;
        self.restore_vhost_metadata(vhosts);
        Arc::make_mut(&mut self.settings).named = Arc::new(configs);
    }
}
