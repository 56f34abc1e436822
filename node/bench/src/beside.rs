//! Producer latency before and during other work, such as a rebalance.

use serde::Serialize;

use crate::cluster::Target;
use crate::meter::{Interval, Meter};
use crate::report::{Latency, round};

/// The default rate, in records per second.
pub const RATE: u64 = 10_000;

/// Two measurements of one load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Beside {
    /// Latencies before the other work began.
    pub before: Latency,
    /// Latencies during the other work.
    pub meanwhile: Latency,
    /// The p99 of `meanwhile` divided by the p99 of `before`.
    pub p99_ratio: f64,
}

impl Beside {
    pub fn new(before: Latency, meanwhile: Latency) -> Self {
        Self { before, meanwhile, p99_ratio: round(meanwhile.p99_ms / before.p99_ms.max(1e-9)) }
    }

    pub fn rows(&self) -> [(&'static str, String); 2] {
        let waits = |Latency { p50_ms, p99_ms, max_ms, .. }: &Latency| {
            format!("p50 {p50_ms} ms, p99 {p99_ms} ms, max {max_ms} ms")
        };
        let ratio = self.p99_ratio;
        [
            ("before", waits(&self.before)),
            ("meanwhile", format!("{}; {ratio} times the p99 before", waits(&self.meanwhile))),
        ]
    }
}

/// Latencies from now until `until` ends.
pub async fn phase(
    target: &Target,
    meter: &Meter,
    until: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<(Latency, Vec<Interval>)> {
    let window = target.observe(meter, until).await?;
    Ok(((&window.counts.latency).into(), window.intervals))
}
