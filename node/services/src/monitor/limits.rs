//! The gauges and the health warning for everything that accumulates toward a limit (ADR 048).
//!
//! A node measures the metadata, itself, and the shards and partitions that it leads. Measuring reads only published
//! state, so it wakes no Raft group. It happens on demand, and a slow measurement is reused for a few seconds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::capacity::{self, Fill};
use model::controller::Image;
use model::controller::capacity::{of_cluster, of_vhost};
use model::controller::internal::STRINGS_TOPIC;
use model::controller::topology::DEFAULT_VHOST;
use model::coordinator::CoordinatorMachine;
use model::coordinator::capacity::of_shard;
use model::coordinator::transaction::eviction;
use model::partition::capacity::{of_message_ids, of_partition};
use model::stream::capacity::of_strings;
use node_base::metrics::LimitLabel;
use node_peer::rpc::limits::LimitUsage;
use node_peer::rpc::requests::NearLimits;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Monitor;
use super::consumer::ConsumedLog;
use super::finding::Finding;

/// A node reports this many scopes for each limit, the fullest first.
const REPORTED_MAX: usize = 8;
/// A measurement is reused for this multiple of its duration, up to `REUSE_MAX`.
const REUSE_FACTOR: u32 = 50;
const REUSE_MAX: Duration = Duration::from_secs(10);

/// The latest measurement, and when it expires.
#[derive(Default)]
pub(super) struct LastMeasurement(Mutex<Option<(Instant, Arc<Measurement>)>>);

/// Both maps are keyed by the name of the limit.
#[derive(Default)]
struct Measurement {
    fullest: BTreeMap<&'static str, Fill>,
    near: BTreeMap<&'static str, Vec<LimitUsage>>,
}

impl Measurement {
    fn add(&mut self, fills: impl IntoIterator<Item = Fill>, scope: impl Fn() -> String) {
        for fill in fills {
            self.add_with_detail(fill, &scope, "");
        }
    }

    fn add_with_detail(&mut self, fill: Fill, scope: &impl Fn() -> String, detail: &str) {
        let Fill { limit, used, max } = fill;
        let fullest = self.fullest.entry(limit.name).or_insert(fill);
        if (fill.percent(), used) > (fullest.percent(), fullest.used) {
            *fullest = fill;
        }
        if !fill.is_near() {
            return;
        }

        let scope = scope();
        let message = format!("{scope} is at {}% of its limit of {max} {}{detail}", fill.percent(), limit.unit);
        let near = self.near.entry(limit.name).or_default();
        near.push(LimitUsage {
            limit: limit.name.to_owned(),
            scope,
            used,
            max,
            message,
            advice: limit.advice.to_owned(),
        });
        near.sort_by_key(|usage| Reverse(usage.used.saturating_mul(100) / usage.max));
        near.truncate(REPORTED_MAX);
    }

    fn add_shard(&mut self, shard: &CoordinatorMachine, index: i32) {
        for fill in of_shard(shard) {
            let has_many_ids = fill.is_near() && *fill.limit == capacity::TRANSACTIONAL_IDS;
            let detail = if has_many_ids { eviction_detail(shard) } else { String::new() };
            self.add_with_detail(fill, &|| format!("coordinator shard {index}"), &detail);
        }
    }

    fn near(&self) -> impl Iterator<Item = LimitUsage> + '_ {
        self.near.values().flatten().cloned()
    }
}

fn eviction_detail(shard: &CoordinatorMachine) -> String {
    let mut detail = String::new();
    if let count @ 1.. = eviction::evicted_count(shard) {
        detail += &format!(", and has evicted {count} finished ids");
    }
    if let Some(example) = eviction::next_victim(shard) {
        detail += &format!("; the application with the most ids uses names like {example:?}");
    }
    detail
}

pub(super) fn log_scope(image: &Image, topic: &str, partition: Option<i32>) -> String {
    let Some(known) = image.topic(topic) else { return topic.to_owned() };
    let log = ConsumedLog::of(image, known, partition);
    let scope = format!("{} {log}", image.kind_of(known));
    if log.vhost == DEFAULT_VHOST { scope } else { format!("{scope} in the virtual host {}", log.vhost) }
}

impl Monitor {
    /// The findings of all nodes that respond. Every node reports the metadata, so duplicates are dropped.
    pub(super) async fn limit_findings(&self) -> Vec<Finding> {
        let mut seen = BTreeSet::new();
        let mut near: Vec<LimitUsage> = self.call_all(NearLimits {}).await.into_iter().flatten().collect();
        near.retain(|usage| seen.insert((usage.limit.clone(), usage.scope.clone())));
        near.into_iter().map(|usage| Finding::LimitNear { usage }).collect()
    }

    #[doc(hidden)]
    pub fn near_limits_here(&self) -> Vec<LimitUsage> {
        self.measurement().near().collect()
    }

    /// Updates the gauges, and returns this node's findings.
    pub(super) fn show_limits(&self) -> Vec<Finding> {
        let measurement = self.measurement();
        let health = &self.metrics().health;
        health.limit_used.clear();
        health.limit_max.clear();
        for fill in measurement.fullest.values() {
            let label = LimitLabel { limit: fill.limit.name };
            health.limit_used.get_or_create(&label).set(fill.used.cast_signed());
            health.limit_max.get_or_create(&label).set(fill.max.cast_signed());
        }
        measurement.near().map(|usage| Finding::LimitNear { usage }).collect()
    }

    fn measurement(&self) -> Arc<Measurement> {
        let mut last = self.last_limits.0.lock();
        let began = Instant::now();
        if let Some((_, measurement)) = last.as_ref().filter(|(expiry, _)| began < *expiry) {
            return measurement.clone();
        }

        let measurement = Arc::new(self.measure_limits());
        let reuse = (began.elapsed() * REUSE_FACTOR).min(REUSE_MAX);
        *last = Some((Instant::now() + reuse, measurement.clone()));
        measurement
    }

    fn measure_limits(&self) -> Measurement {
        let image = self.image();
        let mut measurement = Measurement::default();
        measurement.add(of_cluster(&image), || "the cluster".to_owned());
        for (name, vhost) in &image.topology.vhosts {
            measurement.add(of_vhost(&image, name, vhost), || format!("virtual host {name}"));
        }

        let now_ms = self.clock().wall_ms();
        let mut cursors = 0;
        let mut readers = 0;
        for local in self.router.locals() {
            let placement = local.placement();
            let is_leader = local.role().is_leader;
            local.raft().partition(|partition| {
                cursors += partition.stream().cursor_count();
                readers += partition.stream().readers.iter().len();
                if is_leader {
                    let mut fills = of_partition(partition, now_ms);
                    if &*placement.topic == STRINGS_TOPIC {
                        fills.push(of_strings(partition.stream()));
                    } else {
                        fills.push(of_message_ids(partition, now_ms));
                    }
                    measurement.add(fills, || log_scope(&image, &placement.topic, Some(placement.index.0)));
                }
            });
            if is_leader {
                local.raft().coordinator(|shard| measurement.add_shard(shard, placement.index.0));
            }
        }

        let limits = &self.config().limits;
        let of_node = [
            capacity::REPLICAS.fill(self.router.replicas(), limits.partitions_max),
            capacity::CONNECTIONS.fill(self.cluster.connections().clients_here().len(), limits.connections_max),
            capacity::NODE_CURSORS.fill(cursors, limits.cursors_max),
            capacity::NODE_READERS.fill(readers, limits.cursors_max),
        ];
        measurement.add(of_node, || format!("node {}", self.node_id().0));
        measurement
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_scopes_are_reported_and_hide_no_other_limit() {
        let mut measurement = Measurement::default();
        for used in (0..=95).chain([3]) {
            measurement.add([capacity::POLICIES.fill(used, 100)], || format!("virtual host v{used}"));
        }
        measurement.add([capacity::USERS.fill(8, 10), capacity::ACLS.fill(7, 10)], || "the cluster".to_owned());

        let messages: Vec<String> = measurement.near().map(|usage| usage.message).collect();
        assert_eq!(messages.len(), REPORTED_MAX + 1);
        assert_eq!(messages[0], "virtual host v95 is at 95% of its limit of 100 policies");
        assert_eq!(messages[REPORTED_MAX], "the cluster is at 80% of its limit of 10 users");
        assert_eq!(["policies", "acls"].map(|name| measurement.fullest[name].used), [95, 7]);
    }
}
