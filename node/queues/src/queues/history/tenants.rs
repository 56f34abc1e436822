//! Deletes queue history before it exhausts the disk quota of a virtual host or a topic prefix.
//! Invariant: only history that a full disk could delete is deleted, and only from that tenant's queues.
use std::collections::{BTreeMap, BTreeSet};

use model::TopicId;
use model::controller::quotas::{DiskTenants, QuotaEntity};
use node_base::DiskQuotaUsage;
use node_base::log_limit::LogLimit;
use tokio::time::sleep;

use super::{CHECK_INTERVAL, TRIM_DELAY};
use crate::queues::QueueHistory;

/// History is deleted above this share of a quota. It is below the share at which a health finding appears.
const RECLAIM_PERCENT: u64 = 70;

/// Some bytes of history in the queues of one tenant.
#[derive(Default)]
struct TenantHistory {
    topics: BTreeSet<TopicId>,
    bytes: u64,
}

/// All nodes see the same excess, so each deletes only in proportion to the history that it leads.
fn share_of_excess(usage: DiskQuotaUsage, led_bytes: u64) -> u64 {
    let excess = u128::from(usage.bytes_above(RECLAIM_PERCENT));
    let share = (excess * u128::from(led_bytes)).div_ceil(u128::from(usage.used_bytes));
    u64::try_from(share).unwrap_or(led_bytes)
}

impl QueueHistory {
    /// Never returns.
    #[doc(hidden)]
    pub async fn reclaim_tenant_history(self) {
        let logged = LogLimit::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            let deletions = self.plan_deletions();
            if deletions.is_empty() {
                continue;
            }

            for deletion in deletions {
                let reclaimed = self.reclaim(deletion.bytes, Some(&deletion.topics), &logged).await;
                if reclaimed.is_none() && logged.count("").is_some() {
                    tracing::warn!(
                        "a disk quota is nearly reached, but queue history is not deleted: cannot determine which \
                         consumer groups read it"
                    );
                }
            }
            sleep(TRIM_DELAY).await;
        }
    }

    /// The history to delete from the queues that this node leads.
    fn plan_deletions(&self) -> Vec<TenantHistory> {
        let mut usage = self.cluster.disk_quotas().usage();
        usage.retain(|_, usage| usage.is_current && usage.bytes_above(RECLAIM_PERCENT) > 0);
        if usage.is_empty() {
            return Vec::new();
        }

        let image = self.cluster.image();
        let tenants = DiskTenants::new(usage.keys());
        let mut led = BTreeMap::<&QuotaEntity, TenantHistory>::new();
        for (id, stretch) in self.reclaimable(&image) {
            let (Some(topic), Some(queue)) = (image.topic_by_id(id), image.queue_of_topic(id)) else { continue };
            if self.cluster.router.leader(queue.partition_group).node != Some(self.cluster.node_id()) {
                continue;
            }
            for tenant in tenants.of_topic(&image, topic) {
                let history = led.entry(tenant).or_default();
                history.topics.insert(id);
                history.bytes += stretch.bytes;
            }
        }

        led.into_iter()
            .map(|(tenant, history)| TenantHistory { bytes: share_of_excess(usage[tenant], history.bytes), ..history })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leaders_together_delete_the_excess_once() {
        let usage = DiskQuotaUsage { used_bytes: 100 << 40, limit_bytes: 100 << 40, is_current: true };
        assert_eq!([80 << 40, 20 << 40].map(|led| share_of_excess(usage, led)), [24 << 40, 6 << 40]);
        assert_eq!(share_of_excess(usage, 1), 1);
    }
}
