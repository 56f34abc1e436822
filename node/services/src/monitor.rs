//! Reports the cluster's health, its consumers, and the history of rates and backlogs to operators. This module works
//! on any node and only reads: it never moves a cursor or wakes an idle partition.
//!
//! `health` is the only place that evaluates the cluster's health. It returns *findings*, each with a severity and a
//! message (`finding`), which the command line, the console and the metrics only display. Whether this particular node
//! can serve clients is decided by `node_cluster::health`.
//!
//! `consumer` converts consumer groups, queues and named cursors into rows of one type. The list of consumers, their
//! findings, the charts and the lag alert all derive from these rows. `jetstream` arranges the same reports by stream
//! for the NATS endpoint `/jsz`. `transactions` combines the reports of partitions and coordinators to identify the
//! open transaction that blocks consumers.

mod access;
mod archive;
mod automation;
mod bounds;
mod consumer;
mod consumers;
mod damage;
mod disk_quotas;
mod finding;
mod health;
mod history;
mod issuers;
mod jetstream;
mod lag;
mod limits;
mod losses;
mod memory;
mod migrations;
mod racks;
mod rules;
mod runbook;
mod sampler;
mod survey;
mod transactions;

use std::ops::Deref;
use std::sync::Arc;

use node_archive::Archiver;
use node_cluster::{Base, Cluster};
use node_groups::Groups;
use node_queues::Queues;
use parking_lot::Mutex;

pub use archive::{archive_findings, archive_lines};
pub use consumer::{ConsumedLog, ConsumerKind, ConsumerStatus};
pub use consumers::ConsumerList;
pub use finding::{AutomationNotice, Backlog, Finding, FindingKind, MigrationNotice, Severity, archive_age};
pub use jetstream::{CountedConsumer, JetStreamReport, StreamStatus};
pub use lag::{Lag, lags_by_member};
pub use losses::Unprocessed;
pub use migrations::migrations_here;
pub use node_peer::rpc::limits::LimitUsage;
pub use node_peer::rpc::tools::{ChartTarget, Point, Span};
pub use survey::Survey;
pub use transactions::HeldPartition;

/// Cheap to clone.
#[derive(Clone)]
pub struct Monitor {
    cluster: Cluster,
    groups: Groups,
    queues: Queues,
    archiver: Archiver,
    history: Arc<Mutex<history::History>>,
    last_jetstream: Arc<jetstream::LastReport>,
    last_limits: Arc<limits::LastMeasurement>,
    last_rule_check: Arc<rules::LastRuleCheck>,
}

impl Deref for Monitor {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.cluster
    }
}

impl Monitor {
    pub(crate) fn new(cluster: Cluster, groups: Groups, queues: Queues, archiver: Archiver) -> Self {
        Self {
            cluster,
            groups,
            queues,
            archiver,
            history: Arc::default(),
            last_jetstream: Arc::default(),
            last_limits: Arc::default(),
            last_rule_check: Arc::default(),
        }
    }
}
