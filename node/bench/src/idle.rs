//! `bench idle`: makes partitions, writes nothing, and looks at what they cost: time to ready, CPU, memory, fsyncs.

use std::time::Duration;

use node_client::Client;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cluster::Target;
use crate::load::Load;
use crate::meter::Meter;
use crate::report::{Report, Special, round};

/// What idle partitions cost.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Idle {
    /// Partitions that exist.
    pub partitions: u32,
    /// From the first CreateTopics to a leader of every partition.
    pub ready_s: f64,
    /// CPU of all processes, as a share of one core. `None` unless they run on this machine.
    pub cpu_percent: Option<f64>,
    /// The growth in memory of all processes since before the topics existed, per partition. `None` unless the
    /// processes run on this machine.
    pub kib_per_partition: Option<f64>,
}

/// Runs the benchmark, which creates its own topics.
pub async fn run(load: &Load, target: &Target, client: &Client) -> anyhow::Result<Report> {
    let empty = target.sample().await;
    let started = Instant::now();
    let topics = super::create(client, load).await?;
    let ready_s = round(started.elapsed().as_secs_f64());
    let partitions = load.shape.topics * load.shape.partitions;
    let measured = async {
        sleep(Duration::from_secs(load.pace.warm_up)).await;
        let until = async {
            sleep(Duration::from_secs(load.pace.seconds)).await;
            Ok(())
        };
        target.observe(&Meter::default(), until).await
    };
    let outcome = measured.await;
    super::remove(client, &topics).await;
    let window = outcome?;
    let (before, after) = window.samples;
    let is_sampled = target.nodes() > 0;
    let growth_kib = (after.memory.mib_sum - empty.memory.mib_sum).max(0.0) * 1024.0;
    let idle = Idle {
        partitions,
        ready_s,
        cpu_percent: is_sampled.then(|| round((after.cpu_s - before.cpu_s) / window.seconds * 100.0)),
        kib_per_partition: is_sampled.then(|| round(growth_kib / f64::from(partitions))),
    };
    Ok(Report { special: Some(Special::Idle(idle)), ..Report::new("idle", load, target, window) })
}
