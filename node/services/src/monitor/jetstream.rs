//! JetStream's streams and their consumers in the whole cluster, for the tools that watch NATS. Like the metrics, it is
//! the same for every caller. Invariant: a consumer is reported with exact counts, or not at all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::NodeId;
use model::controller::topology::Queue;
use model::stream::{StreamLimits, Usage};
use node_cluster::access::Caller;
use node_delivery::CursorDeliveries;
use tokio::time::Instant;

use super::Monitor;
use super::consumer::ConsumerStatus;

/// How long a report answers further requests. An autoscaler asks once for each of its consumers.
const REUSE_INTERVAL: Duration = Duration::from_secs(1);
/// The consumers of one report, which take about 25 MB as JSON.
const CONSUMERS_MAX: usize = 50_000;

/// The last report, and when it was done. Its lock lets one report be made at a time.
pub(super) type LastReport = tokio::sync::Mutex<Option<(Instant, Arc<JetStreamReport>)>>;

pub struct JetStreamReport {
    /// In ms since 1970.
    pub time_ms: i64,
    /// The streams of each virtual host that has some, by name.
    pub vhosts: BTreeMap<String, Vec<StreamStatus>>,
    /// How many streams have no figures, and how many consumers of the others are left out.
    pub unknown: usize,
}

pub struct StreamStatus {
    pub queue: Arc<Queue>,
    pub limits: StreamLimits,
    /// The leader and its figures; `None` if it does not answer.
    pub led: Option<(NodeId, Usage)>,
    /// By name, without readers.
    pub consumers: Vec<CountedConsumer>,
}

pub struct CountedConsumer {
    pub name: String,
    pub waiting: u64,
    pub in_flight: u64,
    pub deliveries: CursorDeliveries,
}

impl Monitor {
    pub async fn jetstream(&self) -> Arc<JetStreamReport> {
        let mut last = self.last_jetstream.lock().await;
        if let Some((_, report)) = last.as_ref().filter(|(at, _)| at.elapsed() < REUSE_INTERVAL) {
            return report.clone();
        }
        let report = Arc::new(Box::pin(self.gather_jetstream()).await);
        *last = Some((Instant::now(), report.clone()));
        report
    }

    async fn gather_jetstream(&self) -> JetStreamReport {
        let logs = self.queues.delivery().reports().gather_reports(&Caller::owner(), None).await;
        let image = self.image();
        let mut report = JetStreamReport { time_ms: self.clock().wall_ms(), vhosts: BTreeMap::new(), unknown: 0 };

        let mut consumers = BTreeMap::<(&str, &str), Vec<CountedConsumer>>::new();
        let mut room = CONSUMERS_MAX;
        for cursor in &logs.cursors {
            let Some(deliveries) = cursor.deliveries else { continue };
            match ConsumerStatus::of_cursor(&image, cursor).filter(|row| !row.partial && room > 0) {
                Some(ConsumerStatus { name, waiting: Some(waiting), in_flight: Some(in_flight), .. }) => {
                    let of_stream = consumers.entry((cursor.vhost.as_str(), cursor.stream.as_str())).or_default();
                    of_stream.push(CountedConsumer { name, waiting, in_flight, deliveries });
                    room -= 1;
                }
                _ => report.unknown += 1,
            }
        }

        for vhost in image.topology.vhosts.keys() {
            for (queue, rules) in image.streams().subject_streams(vhost) {
                let log = queue.partition_group;
                let led = self.leader(log).node.zip(logs.usages.get(&log).copied());
                report.unknown += usize::from(led.is_none());
                let consumers = consumers.remove(&(queue.vhost.as_str(), queue.name.as_str())).unwrap_or_default();
                let stream = StreamStatus { queue: queue.clone(), limits: rules.limits, led, consumers };
                report.vhosts.entry(queue.vhost.clone()).or_default().push(stream);
            }
        }
        report
    }
}
