//! Creates and deletes virtual hosts, which are separate namespaces for queues, exchanges, bindings and policies.
//!
//! Invariant: the default virtual host always exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::name::check_name;
use super::{DEFAULT_VHOST, EntityKind, QueueSpec, TopologyError, Vhost};
use crate::controller::quotas::QuotaEntity;
use crate::controller::topology::{policies, queues};
use crate::controller::{Image, quotas, security};
use crate::limits;
use crate::size::stored;

/// The description, tags and default queue type of a virtual host, as in RabbitMQ. Requires storage level 3
/// (`storage.version`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostMetadata {
    pub description: String,
    pub tags: Vec<String>,
    /// The type (`classic`, `quorum` or `stream`) of a new queue that is declared without `x-queue-type`.
    pub default_queue_type: Option<String>,
}

impl VhostMetadata {
    /// Gives a queue that is declared without `x-queue-type` the virtual host's default type. As in RabbitMQ, a
    /// transient, auto-delete or exclusive queue stays classic, which is stored as no type.
    pub(super) fn typed(&self, mut spec: QueueSpec) -> QueueSpec {
        if spec.arguments.queue_type.is_none() && spec.durable && !spec.auto_delete && spec.exclusive.is_none() {
            spec.arguments.queue_type = self.default_queue_type.clone().filter(|kind| kind != "classic");
        }
        spec
    }
}

pub(super) fn add_vhost_as(image: &mut Image, name: &str, metadata: VhostMetadata) -> Result<bool, TopologyError> {
    if let Some(kind) = metadata.default_queue_type.as_deref()
        && !matches!(kind, "classic" | "quorum" | "stream")
    {
        let why = format!("default_queue_type must be classic, quorum or stream, not '{kind}'");
        return Err(TopologyError::Precondition(why));
    }
    if stored(&metadata) > limits::ARGUMENT_BYTES_MAX {
        return Err(TopologyError::Limit(format!(
            "the description and tags exceed {} bytes",
            limits::ARGUMENT_BYTES_MAX
        )));
    }
    let is_new = add_vhost(image, name)?;
    let vhost = Arc::make_mut(&mut image.topology).vhost_mut(name)?;
    let differs = *vhost.metadata != metadata;
    vhost.metadata = Arc::new(metadata);
    Ok(is_new || differs)
}

/// Collects each virtual host's description, tags and default queue type for the controller's Raft snapshot. Omits
/// virtual hosts that set none of them.
pub(in crate::controller) fn vhost_metadata(image: &Image) -> BTreeMap<String, VhostMetadata> {
    let described = image.topology.vhosts.iter().filter(|(_, vhost)| *vhost.metadata != VhostMetadata::default());
    described.map(|(name, vhost)| (name.to_string(), (*vhost.metadata).clone())).collect()
}

pub(in crate::controller) fn restore_vhost_metadata(image: &mut Image, all: BTreeMap<String, VhostMetadata>) {
    for (name, metadata) in all {
        if let Ok(vhost) = Arc::make_mut(&mut image.topology).vhost_mut(&name) {
            vhost.metadata = Arc::new(metadata);
        }
    }
}

pub(super) fn add_vhost(image: &mut Image, name: &str) -> Result<bool, TopologyError> {
    if image.topology.vhost(name).is_some() {
        return Ok(false);
    }
    check_name(name)?;
    if name.is_empty() {
        return Err(TopologyError::Precondition("a virtual host needs a name".to_owned()));
    }
    if image.topology.vhosts.len() >= limits::VHOSTS_MAX {
        return Err(TopologyError::Limit(format!(
            "the cluster has reached its limit of {} virtual hosts",
            limits::VHOSTS_MAX
        )));
    }
    Arc::make_mut(&mut image.topology).vhosts.insert(Arc::from(name), Arc::new(Vhost::founded()));
    Ok(true)
}

/// Deletes a virtual host with its queues, exchanges, bindings, policies, permissions and limits.
pub(super) fn drop_vhost(image: &mut Image, name: &str) -> Result<bool, TopologyError> {
    if name == DEFAULT_VHOST {
        return Err(TopologyError::AccessRefused(format!("virtual host '{name}' cannot be deleted")));
    }
    let none = || TopologyError::none(EntityKind::Vhost, name, name);
    let vhost = image.topology.vhost(name).ok_or_else(none)?.clone();
    for queue in vhost.queues.values() {
        queues::delete_queue(image, name, &queue.name, Some(queue.topic))?;
    }
    for policy in vhost.policies.keys() {
        policies::set_spares_classic(image, name, policy, false);
    }
    security::drop_grants_in(image, name);
    quotas::drop_limits_of(image, QuotaEntity::of_vhost(name));
    Arc::make_mut(&mut image.topology).vhosts.remove(name);
    Ok(true)
}
