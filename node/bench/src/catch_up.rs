//! `bench catch-up`: producer latency before and while consumers read a backlog. The consumers have their own thread,
//! so that they do not delay the producers.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use node_client::Position;
use node_tools::output::bytes;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::beside::{Beside, RATE, phase};
use crate::cluster::Target;
use crate::load::Load;
use crate::meter::{Interval, Meter};
use crate::report::{Report, Special, round};
use crate::{Topic, consume, produce};

/// Time for background work to finish after the topics are filled.
const SETTLE: Duration = Duration::from_secs(5);

/// The effect of backlog reads on producers.
#[derive(Clone, Debug, Serialize)]
pub struct CatchUp {
    /// Bytes of values that were read, by all consumers together.
    pub read_bytes: u64,
    pub took_s: f64,
    /// 10^6 bytes of values a second.
    pub read_mb_per_s: f64,
    /// Producer latency before the consumers start, and while they read the backlog.
    #[serde(flatten)]
    pub beside: Beside,
}

impl CatchUp {
    pub fn rows(&self) -> Vec<(&'static str, String)> {
        let read = format!("{} in {} s, {} MB/s", bytes(self.read_bytes), self.took_s, self.read_mb_per_s);
        [("read", read)].into_iter().chain(self.beside.rows()).collect()
    }
}

pub async fn run(load: &Load, target: &Target, topics: &[Topic]) -> anyhow::Result<Report> {
    let ends = consume::fill(load, None, target, topics).await?;
    sleep(SETTLE).await;
    let meter = Arc::new(Meter::default());
    let mut flow = produce::start(load, Some(load.pace.rate.unwrap_or(RATE)), target, topics, &meter)?;
    let (catch_up, intervals) = tokio::select! {
        measured = measure(load, target, topics, &ends, &meter) => measured?,
        error = flow.failure() => return Err(error),
    };
    let settings = load.into();
    let special = Some(Special::CatchUp(catch_up));
    let retries = flow.stop().await;
    Ok(Report { bench: "catch-up", settings, special, retries, intervals, ..Report::default() })
}

/// Returns the result, and each second before and during the reads: one stall can decide a p99, and they show it.
async fn measure(
    load: &Load,
    target: &Target,
    topics: &[Topic],
    ends: &Arc<Vec<Position>>,
    meter: &Meter,
) -> anyhow::Result<(CatchUp, Vec<Interval>)> {
    sleep(Duration::from_secs(load.pace.warm_up)).await;
    let undisturbed = async {
        sleep(Duration::from_secs(load.pace.seconds)).await;
        Ok(())
    };
    let (before, mut intervals) = phase(target, meter, undisturbed).await?;
    let started = Instant::now();
    let read = Arc::new(Meter::default());
    read.start();
    let (meanwhile, later) = phase(target, meter, elsewhere(load, target, topics, ends, &read)).await?;
    let took = started.elapsed().as_secs_f64();
    let read_bytes = read.stop().0.bytes;
    let reads_began_s = load.pace.seconds as f64;
    intervals.extend(later.into_iter().map(|each| Interval { at_s: round(reads_began_s + each.at_s), ..each }));
    let catch_up = CatchUp {
        read_bytes,
        took_s: round(took),
        read_mb_per_s: round(read_bytes as f64 / took / 1e6),
        beside: Beside::new(before, meanwhile),
    };
    Ok((catch_up, intervals))
}

/// Reads everything up to `ends`, on another thread.
#[expect(clippy::disallowed_methods, reason = "a thread of the bench, not of a node")]
async fn elsewhere(
    load: &Load,
    target: &Target,
    topics: &[Topic],
    ends: &Arc<Vec<Position>>,
    read: &Arc<Meter>,
) -> anyhow::Result<()> {
    let load = load.clone();
    let bootstrap = target.bootstrap.clone();
    let topics = topics.to_vec();
    let ends = ends.clone();
    let read = read.clone();
    let reading = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(consume::drain_all(&load, &bootstrap, &topics, &ends, &read))
    });
    reading.await.context("the consumers' thread failed")?
}
