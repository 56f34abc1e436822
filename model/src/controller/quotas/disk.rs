//! Finds the disk quotas that apply to a topic. A *tenant* is a virtual host or a topic prefix that has such a quota.
//! Invariant: no quota applies to `__consumer_offsets`, so offset commits and transaction state are never rejected.
use std::collections::{BTreeMap, BTreeSet};

use super::QuotaEntity;
use crate::controller::topology::DEFAULT_VHOST;
use crate::controller::{Image, Topic};

/// A set of tenants, which are the virtual hosts and topic prefixes that have a disk quota. The set is indexed, so that
/// a lookup does not scan all tenants.
#[derive(Debug, Default)]
pub struct DiskTenants {
    by_vhost: BTreeMap<String, QuotaEntity>,
    by_prefix: BTreeMap<String, QuotaEntity>,
}

impl DiskTenants {
    pub fn new<'a>(entities: impl IntoIterator<Item = &'a QuotaEntity>) -> Self {
        let mut tenants = Self::default();
        for entity in entities {
            if let Some(vhost) = &entity.vhost {
                tenants.by_vhost.insert(vhost.clone(), entity.clone());
            }
            if let Some(prefix) = &entity.topic_prefix {
                tenants.by_prefix.insert(prefix.clone(), entity.clone());
            }
        }
        tenants
    }

    /// All virtual hosts and topic prefixes that have a disk quota.
    pub fn all(image: &Image) -> Self {
        Self::new(image.quotas().disk_limits().map(|(entity, _)| entity))
    }

    pub fn is_empty(&self) -> bool {
        self.by_vhost.is_empty() && self.by_prefix.is_empty()
    }

    /// The virtual hosts and topic prefixes in this set whose disk quotas apply to `topic`.
    pub fn of_topic(&self, image: &Image, topic: &Topic) -> BTreeSet<&QuotaEntity> {
        if topic.is_internal() {
            return BTreeSet::new();
        }
        // The hidden topic stores the values of all Redis string keys together, so no quota for a name prefix can
        // apply. The topic counts toward the disk quota of the default virtual host.
        if topic.is_hidden() {
            return self.by_vhost.get(DEFAULT_VHOST).into_iter().collect();
        }

        let mut tenants = BTreeSet::new();
        match image.queue_of_topic(topic.id) {
            None => tenants.extend(self.prefixes_of(&topic.name)),
            Some(queue) => {
                tenants.extend(self.by_vhost.get(&queue.vhost));
                // Match prefix quotas against the queue's name, because a queue such as `shop:orders` gets a topic with
                // a generated name.
                if queue.vhost == DEFAULT_VHOST {
                    tenants.extend(self.prefixes_of(&queue.name));
                }
                if !queue.made_topic {
                    tenants.extend(self.prefixes_of(&topic.name));
                }
            }
        }
        tenants
    }

    fn prefixes_of(&self, name: &str) -> Vec<&QuotaEntity> {
        (1..=name.len()).filter_map(|end| self.by_prefix.get(name.get(..end)?)).collect()
    }
}
