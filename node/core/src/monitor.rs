//! What operators watch: consumers, the history of rates and backlogs, and findings about what is wrong now.
//! Works from any node and only reads: it never moves a cursor and never wakes a partition.

mod archive;
mod bounds;
mod consumer;
mod consumers;
mod finding;
mod health;
mod history;
mod jetstream;
mod lag;
mod runbook;
mod sampler;
mod survey;
mod transactions;

use std::ops::Deref;
use std::sync::Arc;

use model::NodeId;
use parking_lot::Mutex;

use crate::archive::Archiver;
use crate::base::Base;
use crate::cluster::Cluster;
use crate::groups::Groups;
use crate::queues::Queues;
use crate::seams::formats::NODE_STATE;

pub use crate::rpc::tools::{ChartTarget, Point, Span};
pub use archive::{archive_findings, archive_lines};
pub use consumer::{ConsumedLog, ConsumerKind, ConsumerStatus};
pub use consumers::ConsumerList;
pub use finding::{Backlog, Finding, FindingKind, Severity, archive_age};
pub use jetstream::{CountedConsumer, JetStreamReport, StreamStatus};
pub use lag::{Lag, lags_by_member};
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
}

impl Deref for Monitor {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.cluster
    }
}

impl Monitor {
    pub(crate) fn new(cluster: Cluster, groups: Groups, queues: Queues, archiver: Archiver) -> Self {
        Self { cluster, groups, queues, archiver, history: Arc::default(), last_jetstream: Arc::default() }
    }

    /// Whether `node` runs a build that reports no records, log states or history.
    pub fn is_too_old(&self, node: NodeId) -> bool {
        let store = self.image().nodes.get(&node).map(|registered| registered.store);
        let formats = store.and_then(|store| self.peers.directory().formats_of(node, store));
        formats.is_some_and(|formats| formats.newest < NODE_STATE)
    }
}
