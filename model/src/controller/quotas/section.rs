//! Reads and changes the quotas in the cluster metadata.
//!
//! Deleting a user or a virtual host also deletes its limits, such as `max-connections`. Raft entries from below
//! storage level 5 (`storage.version`) still replay with the same result, because no quotas exist at those levels.
use std::sync::Arc;

use super::{QuotaChange, QuotaEntity, QuotaKey, Quotas};
use crate::controller::{Code, Error, Image};
use crate::limits::QUOTAS_MAX;

impl Image {
    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.settings.sections.quotas
    }

    /// Whether a quota change raises or removes a virtual host's limit on its number of queues (`max-queues`).
    pub fn allows_more_queues(&self, change: &QuotaChange) -> bool {
        let Some(before) = self.quotas().get(&change.entity, QuotaKey::MaxQueues) else { return false };
        change.values.get(&QuotaKey::MaxQueues).is_some_and(|after| after.is_none_or(|after| after > before))
    }

    /// Sets or removes quotas of one user, virtual host or other entity. This bypasses Raft, so code outside the
    /// controller's state machine may call it only on its own copy of the metadata.
    ///
    /// # Errors
    /// The virtual host does not exist, or the table is full.
    pub fn set_quota(&mut self, change: QuotaChange) -> Result<(), Error> {
        if let Some(vhost) = change.entity.vhost.as_ref().filter(|vhost| self.topology.vhost(vhost).is_none()) {
            return Err(Error::new(Code::ResourceNotFound, format!("there is no virtual host '{vhost}'")));
        }
        let table = &self.quotas().0;
        if change.sets_any() && table.len() >= QUOTAS_MAX && !table.contains_key(&change.entity) {
            let why = format!("a cluster can have at most {QUOTAS_MAX} quota entries: remove some, or use a default");
            return Err(Error::new(Code::PolicyViolation, why));
        }
        put_quota(self, change);
        Ok(())
    }
}

pub(in crate::controller) fn set_quotas(image: &mut Image, changes: Vec<QuotaChange>) -> Vec<Result<(), Error>> {
    changes.into_iter().map(|change| image.set_quota(change)).collect()
}

/// Removes limits such as `max-connections` when their user or virtual host is deleted, as RabbitMQ does. A user's rate
/// quotas, such as `producer_byte_rate`, stay, as in Kafka.
pub(in crate::controller) fn drop_limits_of(image: &mut Image, entity: QuotaEntity) {
    if image.quotas().0.contains_key(&entity) {
        let values = QuotaKey::ALL.into_iter().filter(|key| key.is_limit()).map(|key| (key, None)).collect();
        put_quota(image, QuotaChange { entity, values });
    }
}

fn put_quota(image: &mut Image, change: QuotaChange) {
    let table = &mut Arc::make_mut(&mut Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections).quotas).0;
    let mut values = table.remove(&change.entity).unwrap_or_default();
    for (key, value) in change.values {
        match value {
            Some(value) => values.insert(key, value),
            None => values.remove(&key),
        };
    }
    if !values.is_empty() {
        table.insert(change.entity, values);
    }
}
