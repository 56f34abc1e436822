//! Which workloads a run has. A seed draws each by itself, so that every pair of them meets.
//! Invariant: a new workload at the end of [`Workload`] leaves the draw of the others as it is.

use std::collections::BTreeSet;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::entropy::mix;
use crate::fault::LastingFault;
use crate::plan::keeps_a_link_cut;

/// With this value the seeds of `make test-rest` cover every pair, which a test checks.
const SALT: u64 = 0x9040;

/// One seed in so many gets `locks`, and only such other workloads as let [`skews_a_clock`] hold.
const SKEWED_EVERY: u64 = 14;

/// Clients that need no others, with their topics or queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Kafka producers, readers and monitors.
    Log,
    /// Writers and readers of a compacted topic.
    Table,
    /// Clients that create, change and delete topics.
    Admins,
    /// Kafka consumer groups.
    Groups,
    /// AMQP publishers and consumers.
    Queues,
    /// Probes of single rules of queues.
    Probes,
    /// A Redis stream with its groups, and a queue that is ordered by key.
    Redis,
    /// The Rust library.
    Library,
    /// JetStream, a bucket and core NATS.
    Nats,
    /// Users and rules change, and all clients log in.
    Logins,
    /// Backups are taken and restored, also those of a last surviving node.
    Backups,
    /// Leaders that were replaced are asked to read and to trim.
    Deposed,
    /// A Redis stream is loaded from a copy, as `restore --topic` does it.
    Restores,
    /// In a run with logins, the tenant also uses a Redis stream through AMQP.
    Grants,
    /// Locks, deduplication and a stream that expires, at the Redis listener. Beside `nats`, also messages with a TTL.
    Locks,
    /// Kafka's transactions, read through Kafka, a queue and a Redis group.
    Transactions,
    /// Kafka's share groups.
    Shares,
    /// The nodes keep an archive in a store that fails, and its points are verified and restored.
    Archive,
    /// Clients of Redis and AMQP share a quota, and keep reconnecting.
    Quotas,
    /// AMQP publishers exhaust a disk quota. It runs only where `--workloads` names it.
    DiskQuota,
    /// A source with gaps is migrated into a topic and a stream.
    Mirror,
    /// In a run with `log`, the batches of a further producer overtake each other after a failure.
    Overtaking,
    /// In a run with `queues`, a Kafka producer writes to a further queue, whose limits come from a policy.
    QueueRules,
    /// In a run with `redis`, one stream begins as an automatically created topic.
    Adoption,
}

pub type Workloads = BTreeSet<Workload>;

impl Workload {
    /// How many of a hundred seeds draw the workload.
    fn percent(self) -> u64 {
        match self {
            Self::Deposed | Self::Grants | Self::Mirror | Self::Overtaking | Self::QueueRules | Self::Adoption => 100,
            Self::Log => 75,
            Self::Backups => 60,
            Self::Table | Self::Admins | Self::Groups | Self::Queues | Self::Transactions => 50,
            Self::Restores => 40,
            Self::Probes | Self::Redis | Self::Library | Self::Nats | Self::Shares | Self::Archive => 33,
            Self::Locks | Self::Quotas => 25,
            // A run with logins has fewer upgrades, and hardly any damage.
            Self::Logins => 15,
            Self::DiskQuota => 0,
        }
    }

    /// Whether a seed that draws only such workloads gets `log` too.
    fn needs_company(self) -> bool {
        matches!(
            self,
            Self::Backups
                | Self::Deposed
                | Self::Restores
                | Self::Shares
                | Self::Archive
                | Self::Quotas
                | Self::Mirror
                | Self::Overtaking
        )
    }

    /// Whether its checkers hold while clocks differ by most of a minute. The delays and ages of other workloads may
    /// rightly be off by as much, which is longer than a run.
    fn bears_skew(self) -> bool {
        matches!(
            self,
            Self::Locks
                | Self::Log
                | Self::Admins
                | Self::Backups
                | Self::Deposed
                | Self::Archive
                | Self::Quotas
                | Self::Mirror
                | Self::Overtaking
        )
    }
}

/// Other workloads than a seed's own.
#[derive(Clone, clap::Args)]
pub struct DrawOptions {
    /// These workloads instead of the seed's own: `log,redis`.
    #[arg(long, value_enum, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// The workloads that the seed has in release 0.2.0.
    #[arg(long, conflicts_with = "workloads")]
    old_draw: bool,
    /// Runs this lasting fault with its own clients, instead of the seed's workloads and faults.
    #[arg(long, value_enum, conflicts_with_all = ["workloads", "old_draw"])]
    pub lasting: Option<LastingFault>,
    /// Runs the lifecycle simulation, in which operators add, replace and remove nodes.
    #[arg(long, conflicts_with_all = ["workloads", "old_draw", "lasting"])]
    pub lifecycle: bool,
}

impl DrawOptions {
    pub fn workloads(&self, seed: u64) -> Workloads {
        if self.old_draw {
            old(seed)
        } else if self.workloads.is_empty() {
            of(seed)
        } else {
            self.workloads.iter().copied().collect()
        }
    }

    /// The argument that says the same to another process.
    pub fn argument(&self) -> Option<String> {
        if let Some(fault) = self.lasting {
            return fault.to_possible_value().map(|value| format!("--lasting={}", value.get_name()));
        }
        if self.lifecycle {
            return Some("--lifecycle".to_owned());
        }
        if self.old_draw {
            return Some("--old-draw".to_owned());
        }
        (!self.workloads.is_empty()).then(|| format!("--workloads={}", names(&self.workloads)))
    }
}

/// The workloads of `seed`: at least one with clients.
pub fn of(seed: u64) -> Workloads {
    let is_drawn = |workload: &Workload| mix(mix(seed ^ SALT) ^ (*workload as u64)) % 100 < workload.percent();
    let mut drawn: Workloads = Workload::value_variants().iter().copied().filter(is_drawn).collect();
    if !drawn.contains(&Workload::Logins) {
        drawn.remove(&Workload::Grants);
    }
    if !drawn.contains(&Workload::Queues) {
        drawn.remove(&Workload::QueueRules);
    }
    if !drawn.contains(&Workload::Redis) {
        drawn.remove(&Workload::Adoption);
    }
    if keeps_a_link_cut(seed) {
        drawn.insert(Workload::Probes);
    }
    if drawn.iter().all(|workload| workload.needs_company()) {
        drawn.insert(Workload::Log);
    }
    if !drawn.contains(&Workload::Log) {
        drawn.remove(&Workload::Overtaking);
    }
    if seed.is_multiple_of(SKEWED_EVERY) {
        drawn.retain(|workload| workload.bears_skew());
        drawn.insert(Workload::Locks);
    }
    drawn
}

/// Whether the run's one wrong clock is off by less than a minute, which no node notices.
pub fn skews_a_clock(seed: u64, workloads: &Workloads) -> bool {
    seed.is_multiple_of(2) && workloads.contains(&Workload::Locks) && workloads.iter().all(|one| one.bears_skew())
}

/// The workloads of `seed` in release 0.2.0, which its regressions and its schedule files rely on.
pub fn old(seed: u64) -> Workloads {
    let is_closed = seed % 11 == 8;
    let is_drawn = |workload: &Workload| match workload {
        Workload::Log | Workload::Table | Workload::Admins => true,
        Workload::Groups => !seed.is_multiple_of(4),
        Workload::Queues => seed % 3 != 1,
        Workload::Probes => seed % 3 == 1,
        Workload::Redis => seed % 6 == 1 && !is_closed,
        Workload::Library => seed % 6 == 4 && !is_closed,
        Workload::Nats => seed > 1_000_000 && !is_closed,
        Workload::Logins => is_closed,
        Workload::Backups | Workload::Deposed | Workload::Restores | Workload::Grants | Workload::Locks => false,
        Workload::Transactions | Workload::Shares | Workload::Archive | Workload::Quotas => false,
        Workload::DiskQuota | Workload::Mirror | Workload::Overtaking => false,
        Workload::QueueRules | Workload::Adoption => false,
    };
    Workload::value_variants().iter().copied().filter(is_drawn).collect()
}

/// The workloads as `--workloads` takes them.
pub fn names<'a>(workloads: impl IntoIterator<Item = &'a Workload>) -> String {
    let values = workloads.into_iter().filter_map(Workload::to_possible_value);
    values.map(|value| value.get_name().to_owned()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_draw_stays() {
        assert_eq!(names(&old(1)), "log,table,admins,groups,probes,redis");
        assert_eq!(names(&old(8)), "log,table,admins,queues,logins");
        assert_eq!(names(&old(1_000_012)), "log,table,admins,probes,library,nats");
    }

    #[test]
    fn some_seeds_skew_a_clock_but_never_with_the_old_draw() {
        for seed in (1..100).map(|nth| nth * SKEWED_EVERY) {
            assert!(skews_a_clock(seed, &of(seed)) && !skews_a_clock(seed, &old(seed)), "seed {seed}");
        }
    }
}
