//! Virtual hosts: each has queues, exchanges and bindings of its own. Invariant: the default one is always there.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::name::check_name;
use super::{DEFAULT_VHOST, EntityKind, QueueSpec, TopologyError, Vhost};
use crate::controller::Image;
use crate::controller::quotas::QuotaEntity;
use crate::limits;
use crate::size::stored;

/// The metadata that an operator sets on a virtual host. Kept from storage level 3 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostMetadata {
    pub description: String,
    pub tags: Vec<String>,
    /// The type of new queues that name none. It decides which policies apply to them.
    pub default_queue_type: Option<String>,
}

impl VhostMetadata {
    /// Gives a new queue the default type. As in RabbitMQ a temporary queue stays classic, which is what no type means.
    pub(super) fn typed(&self, mut spec: QueueSpec) -> QueueSpec {
        if spec.arguments.queue_type.is_none() && spec.durable && !spec.auto_delete && spec.exclusive.is_none() {
            spec.arguments.queue_type = self.default_queue_type.clone().filter(|kind| kind != "classic");
        }
        spec
    }
}

impl Image {
    pub(super) fn add_vhost_as(&mut self, name: &str, metadata: VhostMetadata) -> Result<bool, TopologyError> {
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
        let is_new = self.add_vhost(name)?;
        let vhost = Arc::make_mut(&mut self.topology).vhost_mut(name)?;
        let differs = *vhost.metadata != metadata;
        vhost.metadata = Arc::new(metadata);
        Ok(is_new || differs)
    }

    /// The metadata of the virtual hosts that have any, for a snapshot.
    pub(in crate::controller) fn vhost_metadata(&self) -> BTreeMap<String, VhostMetadata> {
        let described = self.topology.vhosts.iter().filter(|(_, vhost)| *vhost.metadata != VhostMetadata::default());
        described.map(|(name, vhost)| (name.to_string(), (*vhost.metadata).clone())).collect()
    }

    pub(in crate::controller) fn restore_vhost_metadata(&mut self, all: BTreeMap<String, VhostMetadata>) {
        for (name, metadata) in all {
            if let Ok(vhost) = Arc::make_mut(&mut self.topology).vhost_mut(&name) {
                vhost.metadata = Arc::new(metadata);
            }
        }
    }

    pub(super) fn add_vhost(&mut self, name: &str) -> Result<bool, TopologyError> {
        if self.topology.vhost(name).is_some() {
            return Ok(false);
        }
        check_name(name)?;
        if name.is_empty() {
            return Err(TopologyError::Precondition("a virtual host needs a name".to_owned()));
        }
        if self.topology.vhosts.len() >= limits::VHOSTS_MAX {
            return Err(TopologyError::Limit(format!(
                "the cluster has reached its limit of {} virtual hosts",
                limits::VHOSTS_MAX
            )));
        }
        Arc::make_mut(&mut self.topology).vhosts.insert(Arc::from(name), Arc::new(Vhost::founded()));
        Ok(true)
    }

    /// Deletes a virtual host with everything in it.
    pub(super) fn drop_vhost(&mut self, name: &str) -> Result<bool, TopologyError> {
        if name == DEFAULT_VHOST {
            return Err(TopologyError::AccessRefused(format!("virtual host '{name}' cannot be deleted")));
        }
        let none = || TopologyError::none(EntityKind::Vhost, name, name);
        let vhost = self.topology.vhost(name).ok_or_else(none)?.clone();
        for queue in vhost.queues.values() {
            self.delete_queue(name, &queue.name, Some(queue.topic))?;
        }
        for policy in vhost.policies.keys() {
            self.set_spares_classic(name, policy, false);
        }
        self.drop_grants_in(name);
        self.drop_limits_of(QuotaEntity::of_vhost(name));
        Arc::make_mut(&mut self.topology).vhosts.remove(name);
        Ok(true)
    }
}
