//! Annotations: the configs of groups, the declared arguments of queues, exchanges and policies, and the metadata of
//! virtual hosts. They are stored from storage level 3 (`storage.version`) on.
//!
//! The types of storage level 1 are encoded by position, so they cannot gain a stored field. They skip these fields in
//! their encoding, and a snapshot stores the values separately, in [`Annotations`].
//!
//! Invariant: below level 3 the image holds no annotations, so version 1 of the snapshot format loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::image::Configs;
use super::topology::{Declared, VhostMetadata};
use super::{ConfigResource, Image};
use crate::controller::topology::vhosts;

/// The group configs, declared arguments and virtual host metadata that version 2 of the snapshot format appends to the
/// fields of version 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotations {
    /// Configs of groups and of subscriptions to client metrics.
    pub configs: BTreeMap<ConfigResource, Configs>,
    /// Arguments of queues, exchanges and policies as clients gave them.
    pub declared: Declared,
    /// Descriptions, tags and default queue types, by virtual host.
    pub vhosts: BTreeMap<String, VhostMetadata>,
}

/// Collects the annotations of an image, to store them in a snapshot or to measure their size.
pub(super) fn annotations(image: &Image) -> Annotations {
    Annotations {
        configs: (*image.settings.named).clone(),
        declared: Declared::of(&image.topology),
        vhosts: vhosts::vhost_metadata(image),
    }
}

/// Adds the annotations to an image that was restored from the rest of its snapshot.
pub(super) fn restore_annotations(image: &mut Image, annotations: Annotations) {
    // `Image::restore` has already put the declared arguments into the topology.
    let Annotations { configs, declared: _, vhosts } = annotations;
    vhosts::restore_vhost_metadata(image, vhosts);
    Arc::make_mut(&mut image.settings).named = Arc::new(configs);
}
