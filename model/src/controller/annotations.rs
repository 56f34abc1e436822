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

/// Metadata for which the first snapshot format has no fields: group configs, the arguments that clients declared
/// queues with, and descriptions of virtual hosts. Format 2 appends this data to the snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotations {
    /// The configs of consumer groups, share groups and client metrics subscriptions (KIP-714).
    pub configs: BTreeMap<ConfigResource, Configs>,
    /// The arguments of queues, exchanges and policies, such as `x-message-ttl`, exactly as clients declared them.
    pub declared: Declared,
    /// Descriptions, tags and default queue types, by virtual host.
    pub vhosts: BTreeMap<String, VhostMetadata>,
}

/// Copies the group configs, declared AMQP arguments and virtual host descriptions out of the metadata, because a
/// snapshot stores them separately.
pub(super) fn annotations(image: &Image) -> Annotations {
    Annotations {
        configs: (*image.settings.named).clone(),
        declared: Declared::of(&image.topology),
        vhosts: vhosts::vhost_metadata(image),
    }
}

/// Puts the group configs and virtual host descriptions, which a snapshot stores separately, back into the restored
/// metadata.
pub(super) fn restore_annotations(image: &mut Image, annotations: Annotations) {
    // The declared arguments are not needed here: the caller has already restored them to their queues, exchanges and
    // policies.
    let Annotations { configs, declared: _, vhosts } = annotations;
    vhosts::restore_vhost_metadata(image, vhosts);
    Arc::make_mut(&mut image.settings).named = Arc::new(configs);
}
