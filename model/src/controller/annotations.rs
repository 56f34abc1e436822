//! What clients attach to groups, queues, exchanges, policies and virtual hosts. Stored from storage level 3 on.
//! The types of level 1 keep their bytes: they skip these fields, and a snapshot stores them in [`Annotations`].
//! Invariant: below level 3 the image holds no annotations, so version 1 of the snapshot loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::image::Configs;
use super::topology::{Declared, VhostMetadata};
use super::{ConfigResource, Image};
use crate::controller::topology::vhosts;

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

/// The annotations, for a snapshot and for counting their bytes.
pub(super) fn annotations(image: &Image) -> Annotations {
    Annotations {
        configs: (*image.settings.named).clone(),
        declared: Declared::of(&image.topology),
        vhosts: vhosts::vhost_metadata(image),
    }
}

/// Adds the annotations to an image that was restored from the rest of its snapshot.
pub(super) fn restore_annotations(image: &mut Image, annotations: Annotations) {
    // The topology is built with its declared arguments.
    let Annotations { configs, declared: _, vhosts } = annotations;
    vhosts::restore_vhost_metadata(image, vhosts);
    Arc::make_mut(&mut image.settings).named = Arc::new(configs);
}
